"""Files and values as people write them give the same result as their clean forms."""

import json
import os
import pathlib
import subprocess

import pytest
import redis

from conftest import BINARY, COMMAND_TIMEOUT, Node, http, slipring
from test_tls import issue

PORTS = ("--redis-port", "0", "--http-port", "0", "--peer-port", "0")
LIMITS = "domain: shop\ndescriptors:\n  - key: user\n    rate_limit: {unit: minute, requests_per_unit: 5}\n"


def saved(text):
    """A text as Windows and other editors save it."""
    windows = text.replace("\n", "\r\n")
    return [windows.encode("utf-8-sig"), windows.encode("utf-16"), f"\ufeff\n{text}".encode("utf-16-be")]


def run(*arguments, code=0, data=None, **variables):
    environment = {"PATH": os.environ["PATH"], **variables}
    command = [BINARY, *arguments]
    done = subprocess.run(
        command, input=data, env=environment, capture_output=True, timeout=COMMAND_TIMEOUT, check=False
    )
    assert done.returncode == code, done
    return done.stdout.decode(), done.stderr.decode()


def settings(*arguments, **variables):
    return {one["name"]: one["value"] for one in json.loads(run("config", "--json", *arguments, **variables)[0])}


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("memory_limit", "1.5GB", "1500000000"),
        ("disk_cache", "512Mi", str(512 << 20)),
        ("disk_reserve", "512mb", "512000000"),
        ("replace_after_ms", "1h30m", 5_400_000),
        ("redis_timeout_s", "1w", 604_800),
        ("user_rate", "6000/min", 100),
        ("connections", "5,000", 5_000),
        ("insecure", "YES", True),
        ("tls", "AUTO", "auto"),
        ("bind", "localhost", "127.0.0.1"),
        ("join", "localhost", ["localhost"]),
        ("data", "~/slip", "/home/ada/slip"),
    ],
)
def test_flag_variable_and_file_share_each_grammar(tmp_path, name, text, value):
    flag, file = name.replace("_", "-"), tmp_path / "slipring.toml"
    assert settings(f"--{flag}={text}", HOME="/home/ada")[name] == value
    assert settings(HOME="/home/ada", **{f"SLIPRING_{name.upper()}": text})[name] == value
    for content in saved(f'# A comment\n{flag} = "{text}"\n'):
        file.write_bytes(content)
        assert settings("--config", file, HOME="/home/ada")[name] == value


def test_empty_variables_count_as_missing(tmp_path):
    clean = json.loads(run("config", "--json")[0])
    empty = {one["variable"]: "" for one in clean} | {"SLIPRING_NODE": "", "SLIPRING_CONFIG": ""}
    assert settings(**empty) == settings() | {"join": [""], "announce": [""], "rendezvous": [""]}
    (tmp_path / "a.toml").write_text('memory_limit = 1000000000\njoin = "a"\ntls_cert = ""\n')
    found = settings("--config", tmp_path / "a.toml", **empty)
    assert (found["memory_limit"], found["join"]) == ("1000000000", [""])


def test_wrong_value_names_its_cause_and_its_source(tmp_path):
    file = tmp_path / "a.toml"
    assert "SLIPRING_MEMORY_LIMIT=1,5GB has a comma" in run("config", code=2, SLIPRING_MEMORY_LIMIT="1,5GB")[1]
    assert "(set by SLIPRING_CONNECTIONS)" in run("config", code=1, SLIPRING_CONNECTIONS="1")[1]
    assert "(set by PEER)" in run("start", "--data", tmp_path / "d", code=1, PEER="/some/path")[1]
    assert not (tmp_path / "d").exists()
    assert "did you mean SLIPRING_REDIS_PORT?" in run("config", SLIPRING_REDISPORT="1")[1]
    assert run("config", SLIPRING_PORT="tcp://10.0.0.1:6379", SLIPRING_SERVICE_HOST="10.0.0.1")[1] == ""
    assert "names no level" in run("config", "--log", "verbose")[1]
    file.write_text("secret \n")
    assert "that space counts" in run("config", "--initial-password-file", file)[1]
    for command in (("token", "create"), ("user", "token", "ada")):
        assert "must be a duration" in run(*command, "--expires", "30д", code=2)[1]
    for text, words in [
        ('\nhedge_ms = "1M"', "line 2: hedge_ms has the unit M"),
        ("\n\nconnections = 1", f"(set by {file}, line 3)"),
        ("redis-port = 1\nredis_port = 2", "set twice"),
        ("[server]\nredis_port = 1", "is a section"),
        ("# gr\xfc\xdfe", "save it as UTF-8"),
    ]:
        file.write_bytes(text.encode("latin-1"))
        assert words in run("config", "--config", file, code=1)[1]


def test_no_output_shows_a_secret(tmp_path):
    file = tmp_path / "a.toml"
    file.write_text('token = "hunter2\n')
    secrets = dict.fromkeys(("SLIPRING_TOKEN", "SLIPRING_PASSWORD", "SLIPRING_CLUSTER_KEY"), "hunter2")
    shown = run("start", "--help", **secrets) + run("config", code=1, **secrets)
    shown += run("config", "--config", file, code=1) + run("cli", "-u", "redis://:hunter2@a:x", "ping", code=1)
    shown += run("config", "--join", "etcd://root:hunter2@a:1/p", code=1)
    shown += run("status", "--node", "http://ada:hunter2@127.0.0.1:1", code=1)
    for flag in ("--otlp", "--http-origin"):
        shown += run("config", flag, "ftp://ada:hunter2@a", code=1)
    run("man", tmp_path, **secrets)
    assert "hunter2" not in "".join(shown) + (tmp_path / "slipring-start.1").read_text()


@pytest.mark.parametrize(
    "flag", ["--limits", "--token-file", "--disk-key-file", "--cluster-key-file", "--initial-password-file"]
)
def test_config_refuses_the_files_that_start_refuses(tmp_path, flag):
    (tmp_path / "broken").write_bytes(b"\xfc: [")
    for command in ("config", "start"):
        told = run(command, "--data", tmp_path / command, flag, tmp_path / "broken", *PORTS, code=1)[1]
        assert str(tmp_path / "broken") in told


@pytest.mark.parametrize("form", range(3))
def test_node_reads_its_files_however_they_were_saved(tmp_path, form):
    authority, certificate, key = (pathlib.Path(path).read_text() for path in issue(tmp_path, "one"))
    texts = {
        "--tls-cert": certificate,
        "--tls-key": key,
        "--initial-password-file": "pass word\n",
        "--token-file": run("token", "create", "--founding")[0],
        "--disk-key-file": "ab" * 32 + "\n",
        "--cluster-key-file": "a key of enough bytes\n",
        "--limits": LIMITS,
        "--ca": authority,
    }
    for flag, text in texts.items():
        (tmp_path / flag[2:]).write_bytes(saved(text)[form])
    flags = [f"{flag}={tmp_path / flag[2:]}" for flag in texts]
    node = Node(tmp_path, 0, extra=flags[:-1]).start()
    try:
        assert redis.Redis(port=node.redis_port, password="pass word", ssl=True, ssl_ca_data=authority).ping()
        login = ("--node", f"https://{node.http}", flags[-1], "--password-file", tmp_path / "initial-password-file")
        assert run("cli", *login, data=saved("# A comment\nSET k é\nGET k\n")[form])[0] == "OK\né\n"
        run("user", "add", "ada", *login, data=saved("other\n")[form % 2])
        assert redis.Redis(port=node.redis_port, username="ada", password="other", ssl=True, ssl_ca_data=authority).get(
            "k"
        )
    finally:
        node.kill()


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf16_without_a_mark_is_refused_by_every_reader(cluster, tmp_path, encoding):
    def file(text):
        path = tmp_path / f"file-{len(list(tmp_path.iterdir()))}"
        path.write_bytes(text.encode(encoding))
        return path

    node = ("--node", cluster.nodes[0].http)
    secret, settings_of = "пароль\n", ("config", "--data", tmp_path / "data")
    for arguments, text in [
        ((*settings_of, "--config", file('zone = "a"\n')), None),
        ((*settings_of, "--initial-password-file", file(secret)), None),
        ((*settings_of, "--token-file", file(secret)), None),
        ((*settings_of, "--cluster-key-file", file("k" * 40)), None),
        ((*settings_of, "--disk-key-file", file("ab" * 32)), None),
        (("status", *node, "--password-file", file(secret)), None),
        (("status", *node, "--user-token-file", file(secret)), None),
        (("status", "--node", f"https://{node[1]}", "--ca", file("-----BEGIN CERTIFICATE-----\n")), None),
        (("import", *node, file('{"key": "unmarked", "value": "v"}\n')), None),
        (("user", "add", "unmarked", *node), secret),
        (("federation", "join", "-", *node), secret),
        (("cli", *node), "SET unmarked v\n"),
    ]:
        messages = run(*arguments, code=1, data=text and text.encode(encoding))[1]
        assert "UTF-16 without a byte order mark; save it as UTF-8" in messages, arguments
    assert "unmarked" not in run("user", "list", *node)[0]
    assert not redis.Redis(port=cluster.nodes[0].redis_port).exists("unmarked")


def test_commands_of_the_shell_may_have_any_line_ends(cluster):
    script = "SET lines ä\nAPPEND lines b\nGET lines\n"
    for data in [*saved(script), script.replace("\n", "\r").encode()]:
        assert run("cli", "--node", cluster.nodes[0].http, data=data)[0].split() == ["OK", "3", "äb"]


def test_certificates_work_or_name_their_problem(tmp_path):
    def openssl(line):
        subprocess.run(["openssl", *line.split()], cwd=tmp_path, check=True, capture_output=True)

    for name in ("own", "other"):
        openssl(f"req -x509 -newkey rsa:2048 -nodes -keyout {name}.key -out {name}.pem -subj /CN=localhost")
    openssl("x509 -in own.pem -outform der -out own.der")
    openssl("pkey -in own.key -outform der -out key.der")
    openssl("pkey -in own.key -aes256 -passout pass:1234 -out locked.key")
    openssl("req -new -key own.key -subj /CN=a -out a.csr")
    openssl("x509 -req -in a.csr -signkey own.key -out old.pem")
    files = [("own.pem", "locked.key", "locked.key: the key has a passphrase")]
    # OpenSSL 3.2 and later write version 3 in any case.
    if b"Version: 1" in subprocess.check_output(["openssl", "x509", "-text", "-in", tmp_path / "old.pem"]):
        files.append(("old.pem", "own.key", "old.pem: the certificate has version 1"))
    for certificate, key, words in files:
        assert words in run("config", "--tls-cert", tmp_path / certificate, "--tls-key", tmp_path / key, code=1)[1]
    node = Node(tmp_path, 0, extra=("--tls-cert", tmp_path / "own.der", "--tls-key", tmp_path / "key.der")).start()
    try:
        status = ("status", "--node", f"https://{node.http}", "--ca")
        assert "cluster" in run(*status, tmp_path / "own.pem")[0]
        assert "cannot trust" in run(*status, tmp_path / "other.pem", code=1)[1]
        assert run("cli", "-u", f"rediss://{node.redis}", "--cacert", tmp_path / "own.der", "ping")[0] == "PONG\n"
    finally:
        node.kill()


def test_requests_share_the_grammars(cluster):
    node = cluster.nodes[0]
    for body in saved('{"rate": "100 per minute", "timeout_ms": "20s"}\n'):
        status, answer, _ = http(node, "POST", "/v1/limits/input", data=body)
        assert (status, json.loads(answer)["limit"]) == (200, 100)
    assert http(node, "PUT", "/v1/kv/default/input?ttl_ms=1h30m&timeout_ms=20s", data=b"a")[0] == 204
    assert 5_000 < redis.Redis(port=node.redis_port).ttl("input") <= 5_400
    replaced = http(node, "PUT", "/v1/kv/default/input?return_previous=1", "-H", "Slipring-Ttl-Ms: 5m", data=b"b")
    assert replaced[:2] == (200, b"a")
    status, answer, _ = http(node, "PUT", "/v1/kv/default/input?ttl_ms=1h30", data=b"c")
    assert status == 400 and b"ttl_ms" in answer and b"needs a unit" in answer
    fields = ("--set", "max-bytes=1GB", "--set", "ttl_ms = 5s", "--set", "on_conflict=SIBLINGS")
    made = slipring("bucket", "create", "input", "--preset", "cache", *fields, "--json", node=node)
    policy = json.loads(made.stdout)["policy"]
    assert [policy[name] for name in ("max_bytes", "ttl_ms", "on_conflict")] == [10**9, 5_000, "siblings"]

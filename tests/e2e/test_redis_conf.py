"""`--config redis.conf`: its settings, its users, and the lines that a node rejects."""

import json
import signal

import pytest
import redis

from conftest import PATIENCE, Node, slipring, wait_until
from sources import PROGRAMS, client, servers
from test_tls import issue
from wire import OK, Wire

TLS = "tls-port 7000\ntls-cert-file a\ntls-key-file b\n"


@pytest.fixture
def conf(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("SLIPRING_BINARY", raising=False)
    return tmp_path / "redis.conf"


@pytest.fixture
def node(conf):
    node = Node(conf.parent, 0, extra=("--config", conf))
    yield node
    node.kill()


def read(conf, text, *flags):
    """The settings that come from the file, and the notes."""
    conf.write_text(text)
    done = slipring("config", "--config", conf, "--json", *flags)
    return {row["name"]: row["value"] for row in json.loads(done.stdout) if row["source"] == "file"}, done.stderr


def test_lines_become_settings(conf):
    folder = conf.parent / "my data"
    folder.mkdir()
    for name, text in {"1.conf": "port 7001\ntimeout 5", "2.conf": "port 7002", ".3.conf": "x", "a.rdb": "x"}.items():
        (folder / name).write_text(text)
    text = f"""\ufeff# it's a comment
        PORT 7000
        bind 127.0.0.2 -::1
        dir "{folder}"
        include *.conf
        include absent/*.conf
        dbfilename 'a.rdb'
        maxmemory\t64MB
        maxclients 65000
        databases 4
        save 60 1
        slave-priority 1"""
    settings, notes = read(conf, text.replace("\n", "\r\n"))
    assert settings == {
        "redis_port": 7002,
        "bind": "127.0.0.2",
        "data": f"{folder}/slipring-data",
        "redis_timeout_s": 5,
        "memory_limit": str(64 << 20),
        "connections": 10_000,
        "databases": 4,
        "profile": "redis",
    }
    assert "ignored: replica-priority save\n" in notes and f"{folder}/a.rdb contains data" in notes
    assert read(conf, "maxmemory 64m")[0] == read(conf, "maxmemory 64000000")[0]
    for rest, evicts in {
        "allkeys-lfu\nmaxmemory 1g": True,
        "volatile-lru\nmaxmemory 1g": True,
        "allkeys-lru\nmaxmemory 1g\nappendonly yes": True,
        "allkeys-lru": False,
        "noeviction\nmaxmemory 1g": False,
    }.items():
        settings, notes = read(conf, f"maxmemory-policy {rest}")
        assert "default_preset" not in settings and ("of a new cluster evict by" in notes) == evicts, rest
    assert read(conf, "port 7000\ncluster-enabled yes")[0]["redis_cluster_port"] == 7000
    assert read(conf, "port 0", "--redis-port", "1")[0] == {"profile": "redis"}


def test_read_only_replica_is_rejected(conf):
    join = ("--join", "127.0.0.1:1")
    for rest in ("", "slave-read-only yes"):
        conf.write_text(f"replicaof 127.0.0.1 1\n{rest}")
        done = slipring("config", "--config", conf, *join, check=False)
        assert done.returncode == 1 and "every node accepts them" in done.stderr
    read(conf, "replicaof 127.0.0.1 1\nreplica-read-only no", *join)
    read(conf, "replica-read-only yes")


def test_valid_toml_keeps_its_meaning(conf):
    assert read(conf, 'bind = "127.0.0.2"') == ({"bind": "127.0.0.2"}, "")
    assert read(conf, "# port 7000") == ({}, "")


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("bind = 127.0.0.1", "not valid TOML in line 1"),
        ("port 1\nrequirpass secret", "line 2: the directive is unknown; did you mean requirepass?"),
        ("requirepass a\nsecret", "line 2: the directive is unknown"),
        ('requirepass "secret', "quotes are unbalanced"),
        ("requirepass a secret", "needs one value"),
        ("port 70000", "must be a port"),
        ("port 0", "turns TCP off"),
        ("unixsocket a\nunixsocketperm 778", "line 2: unixsocketperm must be permissions in octal"),
        ("unixsocket a\nunixsocketperm 770\nunixsocketgroup two words", "needs one value"),
        ("unixsocket two words", "needs one value"),
        ("maxmemory 1.5gb", "such as 512mb"),
        ("maxmemory 99999999999gb", "such as 512mb"),
        ("include redis.conf", "includes itself"),
        ("include absent", "correct the path"),
        ("aclfile absent", "correct the path"),
        ("aclfile redis.conf", "must begin with `user`"),
        ("loadmodule a.so", "runs no modules"),
        ("sentinel monitor a 127.0.0.1 1 2", "--sentinel-port"),
        ("slaveof 127.0.0.1 1", "add --join"),
        ("user a on secret", "invalid rule"),
        ("user a -flushal", "-flushal"),
        ("user a\nuser a", "second time"),
        ("user default off", "without an administrator"),
        ('rename-command FLUSHAL ""', "names no command"),
        ("rename-command AUTH secret", "cannot disable auth"),
        ("bind *\nreplica-announce-ip 127.0.0.1\nprotected-mode yes", "add requirepass"),
        ("tls-port 7000", "needs a line tls-cert-file"),
        (TLS + "tls-ca-cert-dir a", "tls-ca-cert-file"),
        (TLS + "tls-protocols TLSv1.3", "excludes a version"),
        (TLS + "tls-ciphers HIGH", "remove the line"),
    ],
)
def test_bad_line_names_the_next_step_and_no_password(conf, text, problem):
    conf.write_text(text)
    done = slipring("config", "--config", conf, "--insecure", check=False)
    assert done.returncode == 1 and problem in done.stderr and conf.name in done.stderr
    assert "secret" not in (done.stdout + done.stderr).replace(str(conf), "")


@pytest.mark.parametrize("name", PROGRAMS)
def test_each_directive_of_a_real_server_is_known(conf, name):
    for start in servers(conf.parent):
        server = start(name)
        words = [word.decode() for word in server.do("CONFIG", "GET", "*")]
        users = server.do("ACL", "LIST")[0].decode()
    lines = [f'{key} "{value}"' for key, value in zip(words[::2], words[1::2], strict=True) if key[-2:] != "of"]
    assert read(conf, "\n".join([*lines, users]))[0]["redis_port"] == server.port


def test_users_follow_the_file_at_each_start(conf, node):
    def ask(user, password, *words):
        try:
            return client(node.redis_port, username=user, password=password, retry=None).execute_command(*words)
        except (redis.AuthenticationError, redis.ResponseError) as error:
            return type(error).__name__

    def restart():
        node.kill()
        return node.start().log.read_text().count("has changed a user")

    (conf.parent / "users.acl").write_text("user app on >it's ~app:* +@read (~* +flushall +set)\n")
    others = 'aclfile users.acl\nrename-command FLUSHALL ""\nnotify-keyspace-events Ex\n'
    conf.write_text(others + r'requirepass "a \x23b"')
    assert restart() == 2
    assert ask(None, None, "PING") == "AuthenticationError"
    assert client(node.redis_port, 15, password="a #b").rpush("list", 1) == 1
    assert ask(None, "a #b", "CONFIG", "GET", "notify*")[1] == b"xE"
    assert ask("app", "it's", "SET", "key", 1) == b"OK"
    assert ask("app", "it's", "GET", "key") == "NoPermissionError"
    assert ask("app", "it's", "FLUSHALL") == ask(None, "a #b", "FLUSHALL") == "NoPermissionError"
    assert ask(None, "a #b", "ACL", "SETUSER", "later", "on", ">later", "~*", "+@all") == b"OK"
    assert ask("later", "later", "FLUSHALL") == "NoPermissionError"
    assert restart() == 2, "an unchanged file proposes nothing"

    conf.write_text(others + "requirepass second")
    node.process.send_signal(signal.SIGHUP)
    wait_until("the node asks for a restart", lambda: "only after a restart" in node.log.read_text())
    assert restart() == 3
    assert [ask(None, password, "PING") for password in ("a #b", "second")] == ["AuthenticationError", b"PONG"]

    conf.write_text("user default on nopass ~* &* +@all -keys")
    assert restart() == 4
    assert [ask(None, None, "PING"), ask(None, "second", "KEYS", "*")] == ["AuthenticationError", "NoPermissionError"]
    assert "a #b" not in node.log.read_text()


def test_user_whose_line_is_removed_cannot_log_in(conf, node):
    def logins_after_start(text):
        node.kill()
        conf.write_text(text)
        port = node.start().redis_port
        return [name for name in ("ada", "bob", "made") if Wire(port, None).ask("AUTH", name, "pw") == OK]

    ada, bob = (f"user {name} on >pw ~* &* +@all\n" for name in ("ada", "bob"))
    assert logins_after_start(ada + bob) == ["ada", "bob"]
    assert Wire(node.redis_port, None).ask("ACL", "SETUSER", "made", "on", ">pw") == OK
    assert logins_after_start(ada) == ["ada", "made"]
    assert logins_after_start("user default off\n" + bob) == ["bob", "made"]

    node.kill()
    conf.write_text("timeout 0")
    node.launch()
    assert node.process.wait(PATIENCE) == 1, "the last administrator cannot be disabled"
    assert "the line of the user bob was removed" in node.log.read_text()
    assert logins_after_start(ada) == ["ada", "made"]


def test_tls_demands_a_client_certificate_by_default(conf, node):
    authority, certificate, key = issue(conf.parent, "one")
    conf.write_text("port 0\ntls-port 7000\ntls-cert-file one.pem\ntls-key-file one.key\ntls-ca-cert-file one-ca.pem")
    tls = {"ssl": True, "ssl_ca_certs": authority}
    assert client(node.start().redis_port, **tls, ssl_certfile=certificate, ssl_keyfile=key).ping() == b"PONG"
    for options in ({}, tls):
        with pytest.raises(redis.RedisError):
            client(node.redis_port, retry=None, **options).ping()


def test_nodes_with_one_file_found_a_cluster_that_evicts(conf, node):
    conf.write_text("maxmemory 32mb\nmaxmemory-policy allkeys-lru\nuser default off\nuser root on >pw ~* &* +@all")
    other = Node(conf.parent, 1, join=node.start().peer, extra=node.extra).start()
    try:
        root = client(other.redis_port, 3, username="root", password="pw")
        assert root.set("key", 1) == b"OK" and b"maxmemory_policy:allkeys-lru" in root.info("memory")
        with pytest.raises(redis.AuthenticationError):
            client(other.redis_port, retry=None).ping()
    finally:
        other.kill()

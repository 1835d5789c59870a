"""Commands do what their users expect, and their output fits a terminal."""

import contextlib
import json
import os
import pty
import socket
import subprocess
import termios

import pytest
import redis

from conftest import BINARY, Node, free_port, http, slipring, wait_until
from test_input import run


@pytest.mark.parametrize("command", ["status", "config", "top --once", "layout show", "bucket list", "start -h"])
def test_output_fits_80_columns(cluster, command):
    lines = run(*command.split(), COLUMNS="80", SLIPRING_NODE=cluster.nodes[0].http)[0].splitlines()
    assert len(lines) > 3 and max(map(len, lines)) <= 80, "\n".join(lines)


@pytest.mark.parametrize("columns", [120, 0])
def test_status_fits_120_columns_on_a_terminal_and_is_whole_in_a_pipe(cluster, columns):
    """A terminal that does not know its size reports 0 columns."""
    command, shown = [BINARY, "status", "--node", cluster.nodes[0].http], b""
    screen, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (0, columns))
    with subprocess.Popen(command, stdout=terminal, env={}):
        os.close(terminal)
        # A terminal without a process fails the read.
        with contextlib.suppress(OSError), open(screen, "rb", buffering=0) as reader:
            while more := reader.read(65536):
                shown += more
    lines = shown.decode().splitlines()
    assert max(map(len, lines)) <= 120, shown.decode()
    assert all(any(node.redis in line and "yes" in line for line in lines) for node in cluster.nodes)
    head = run(*command[1:])[0].splitlines()[1]
    titles = "node redis redis cluster http zone start seen reachable clock layout group primaries keys hints version"
    assert head.strip("│").split() == titles.split()


def test_short_help_has_one_screen_and_the_long_one_headings():
    assert len(run("start", "-h")[0].splitlines()) <= 24
    assert all(f"\n{title}:\n" in run("start", "--help")[0] for title in ("Network", "Security", "Examples"))
    assert "--random" in run("cli", "-h")[0]
    assert " Monitoring\n  status " in run("--help")[0]


def test_restore_of_a_folder_names_the_command_for_backups(cluster, tmp_path):
    done = slipring("restore", tmp_path, node=cluster.nodes[0], check=False)
    assert done.returncode == 1 and f"slipring backup restore {tmp_path}" in done.stderr


def test_password_in_an_address_without_a_scheme_is_not_shown():
    address = f"ada:hush@127.0.0.1:{free_port()}"
    for command, flag in (("config", "--join"), ("config", "--announce"), ("status", "--node")):
        shown = "".join(run(command, flag, address, code=1))
        assert "ada:***@" in shown and "hush" not in shown


@pytest.mark.parametrize(
    ("flag", "right"),
    [
        ("--cert", "--tls-cert"),
        ("--key", "--tls-key"),
        ("--ca", "--tls-client-ca"),
        ("--user", "--initial-password-file"),
        ("--password-file", "--initial-password-file"),
        ("--user-token-file", "--token-file"),
    ],
)
def test_node_refuses_the_flags_of_clients(tmp_path, flag, right):
    for arguments in (("start", flag, "x"), (flag, "x", "join", "localhost"), ("config", flag, "x")):
        messages = run(*arguments, "--data", tmp_path / "data", code=2)[1]
        assert f"does NOT protect this node; use {right}" in messages
    assert not (tmp_path / "data").exists()


def test_put_reads_its_input_and_get_shows_siblings(cluster):
    node = cluster.nodes[0]
    run("put", "piped", "-", "--node", node.http, data=b"\x00\xff\n")
    assert redis.Redis(port=node.redis_port).get("piped") == b"\x00\xff\n"
    slipring("bucket", "create", "carts", "--set", "on_conflict=siblings", node=node)
    tag = http(node, "PUT", "/v1/kv/carts/ada", data=b"")[2]["etag"]
    for value in (b"milk", b"tea"):
        assert http(node, "PUT", "/v1/kv/carts/ada", "-H", f"If-Match: {tag}", data=value)[0] == 204
    shown = slipring("get", "ada", "--bucket", "carts", node=node)
    assert sorted(shown.stdout.split()) == ["milk", "tea"] and "2 values" in shown.stderr
    shown = slipring("get", "ada", "--bucket", "carts", "--json", node=node)
    assert sorted(json.loads(shown.stdout)["siblings"]) == ["milk", "tea"]


def test_shell_takes_the_options_of_redis_cli(cluster):
    node, port = cluster.nodes[1], str(cluster.nodes[1].redis_port)
    for options in (("-p", port), ("-h", "localhost", "-p", port), ("--redis", f"redis://{node.redis}/0")):
        assert f"tcp_port:{port}" in run("cli", "--node", node.http, *options, "info", "server")[0]


@pytest.mark.feature_43
def test_shell_runs_the_commands_of_crustyring(cluster):
    lines = b"Set 777 abc\nSet 777 def\nGet 777\nDelete 777\nEXISTS 777\nMULTI\nSet 777 x\nEXEC\n"
    replies, notes = run("cli", "--node", cluster.nodes[0].http, data=lines)
    assert (replies, notes) == ("OK\nOK\ndef\ndef\n0\nOK\nQUEUED\nOK\n", "previous value: abc\n")


def test_cache_shrinks_and_grows_with_its_policy(tmp_path):
    node = Node(tmp_path, 0).start()
    client = redis.Redis(port=node.redis_port, db=1)

    def fill():
        pipe = client.pipeline(transaction=False)
        for number in range(1_000):
            pipe.set(number, b"x" * 8_000)
        assert all(pipe.execute())
        return client.dbsize()

    try:
        assert fill() == 1_000
        slipring("bucket", "set", "cache", "--set", "max_bytes=4MB", node=node)
        wait_until("the cache shrinks without a write", lambda: 0 < client.dbsize() <= 500)
        node.kill()
        node.start()
        assert 250 < fill() <= 500
        slipring("bucket", "set", "cache", "--set", "max_bytes=1GB", node=node)
        assert fill() == 1_000
        for bucket, fields, words in [
            ("cache", ["ttl_ms=5s"], "only replicas and max_bytes"),
            ("cache", ["max_bytes=2GB", "replicas=1"], "one after the other"),
            ("default", ["max_bytes=2GB"], "needs on_full = evict"),
        ]:
            refused = slipring("bucket", "set", bucket, *(f"--set={one}" for one in fields), node=node, check=False)
            assert refused.returncode == 1 and words in refused.stderr
        assert json.loads(http(node, "GET", "/v1/buckets/cache")[1])["policy"]["max_bytes"] == 10**9
    finally:
        node.kill()


@pytest.mark.feature_33
def test_node_that_waits_for_others_says_so(tmp_path):
    nodes = [Node(tmp_path, index, extra=("--expect", "2")) for index in range(2)]
    for node in nodes:
        node.redis, node.http, node.peer = (f"127.0.0.1:{free_port()}" for _ in range(3))
    for node in nodes:
        node.join = ",".join(one.peer for one in nodes)
    try:
        first = nodes[0].launch()
        with wait_until(
            "the port is open", lambda: socket.create_connection(("127.0.0.1", first.redis_port), 60)
        ) as one:
            one.sendall(b"SET early 1\r\n")
            assert one.recv(200).startswith(b"-LOADING the node is starting")
        assert "waits for other nodes" in slipring("status", node=first, check=False).stderr
        nodes[1].start()
        assert redis.Redis(port=first.wait().redis_port).ping()
    finally:
        for node in nodes:
            node.kill()

"""Values of 64 MiB and a million arguments: in each kind of bucket, in each kind of copy, and beyond the limits."""

import contextlib
import random

import pytest

import strong
from conftest import Cluster, Node, http, slipring, wait_until
from operated import ask
from purging import client, create, described, explain
from wire import OK, Wire, error_of

MIB = 1 << 20
MILLION = 1_000_000
ROOMY = ("--request-timeout-ms", "60000", "--clients-memory", "2GiB")
PRESETS = ["strong", "durable", "cache"]


@pytest.fixture(scope="module")
def largest():
    return random.Random(0).randbytes(64 * MIB)


@contextlib.contextmanager
def roomy_cluster(size, preset):
    with contextlib.closing(Cluster(size, (*ROOMY, "--default-preset", preset))) as cluster:
        strong.wait_until_whole(cluster)
        if preset == "strong":
            strong.let_leaders_settle()
        yield cluster, [Wire(node.redis_port, timeout=120) for node in cluster.nodes]


def check(reply, expected):
    """Compares without a diff, which would take minutes."""
    is_expected = reply == expected
    assert is_expected, error_of(reply)


def wait_for_copy(wire, preset, key):
    """A cache acknowledges a write before its second replica has it."""
    if preset == "cache":
        wait_until("the node reads the key", lambda: wire.ask("EXISTS", key) == 1)


def test_client_reads_the_error_after_sending_too_much(tmp_path):
    node = Node(tmp_path, 0, extra=("--clients-memory", "64MiB")).start()
    try:
        for request, reason in (
            (b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$70000000\r\n" + bytes(70 * MILLION), "at most 67108864 bytes"),
            (b"*5\r\n$4\r\nMSET" + (b"\r\n$1\r\nk\r\n$45000000\r\n" + bytes(45 * MILLION)) * 2, "OVERLOADED"),
            (b"*3000001\r\n$3\r\nDEL\r\n" + b"$1\r\nk\r\n" * 3 * MILLION, "at most 1048576 arguments"),
        ):
            with contextlib.closing(Wire(node.redis_port)) as wire:
                wire.socket.sendall(request + b"\r\nSET after v\r\n")
                assert reason in error_of(wire.read())
        assert ask(node, "PUT", "/v1/kv/default/k", bytes(70 * MILLION))[0] == 413
        assert Wire(node.redis_port).ask("DBSIZE") == 0
    finally:
        node.kill()


@pytest.mark.parametrize("preset", PRESETS)
def test_largest_value_passes_through_each_node(largest, preset):
    with roomy_cluster(3, preset) as (cluster, wires):
        elections = strong.elections(cluster)
        for wire in wires:
            assert wire.ask("SET", "{k}a", largest) == OK
        assert wires[1].ask("RENAME", "{k}a", "{k}b") == OK
        for wire in wires:
            wait_for_copy(wire, preset, "{k}b")
            check(wire.ask("GET", "{k}b"), largest)
        assert "exceeds maximum allowed size" in error_of(wires[0].ask("APPEND", "{k}b", "x"))
        assert wires[0].ask("DEL", "{k}b") == 1
        assert wires[1].ask("MULTI") == OK
        for field in range(64):
            wires[1].ask("HSET", "{h}a", field, largest[:MIB])
        assert wires[1].ask("EXEC") == [1] * 64
        assert wires[2].ask("RENAME", "{h}a", "{h}b") == OK
        for wire in wires:
            wait_for_copy(wire, preset, "{h}b")
            check(wire.ask("HVALS", "{h}b"), [largest[:MIB]] * 64)
        assert strong.elections(cluster) == elections


@pytest.mark.parametrize("preset", PRESETS)
def test_command_has_a_million_arguments(preset):
    with roomy_cluster(3, preset) as (cluster, wires):
        elections = strong.elections(cluster)
        assert wires[1].ask("HSET", "hash", *range(MILLION)) == MILLION // 2
        wait_for_copy(wires[2], preset, "hash")
        assert wires[2].ask("HGET", "hash", MILLION - 2) == b"999999"
        assert wires[2].ask("MSET", *range(140_000)) == OK
        assert wires[1].ask("DEL", *range(MILLION)) == 70_000
        assert strong.elections(cluster) == elections


@pytest.mark.parametrize("preset", ["strong", "durable"])
def test_largest_value_reaches_new_replicas_and_survives_a_kill(largest, preset):
    with roomy_cluster(1, preset) as (cluster, [wire]):
        assert [wire.ask("SET", "text", largest), wire.ask("HSET", "hash", "field", largest)] == [OK, 1]
        for _ in range(2):
            cluster.join(ROOMY)
        cluster.wait_until_whole()
        strong.wait_until_whole(cluster)
        assert "a reply is dropped" not in cluster.nodes[0].log.read_text()
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes[1:]:
            node.launch()
        wait_until("the others have started", lambda: all(node.ready.exists() for node in cluster.nodes[1:]))
        wire = Wire(cluster.nodes[1].redis_port)
        wait_until("the others have a quorum", lambda: wire.ask("EXISTS", "text", "hash") == 2)
        check(wire.ask("GET", "text"), largest)
        check(wire.ask("HGET", "hash", "field"), largest)


@pytest.mark.parametrize("preset", ["strong", "durable"])
@pytest.mark.parametrize("copy", ["backup", "keys.rdb", "keys.jsonl"])
def test_largest_value_returns_from_a_copy(tmp_path, largest, preset, copy):
    path = tmp_path / copy
    with roomy_cluster(1, preset) as (cluster, [wire]):
        assert http(cluster.nodes[0], "PUT", "/v1/kv/default/text", data=largest)[0] == 204
        assert wire.ask("HSET", "hash", "field", largest) == 1
        slipring(*(("backup", "create") if copy == "backup" else ("export",)), path, node=cluster.nodes[0])
    with roomy_cluster(1, preset) as (cluster, _):
        slipring(*(("backup", "restore") if copy == "backup" else ("import",)), path, node=cluster.nodes[0])
        wire = Wire(cluster.nodes[0].redis_port)
        check(wire.ask("GET", "text"), largest)
        check(wire.ask("HGET", "hash", "field"), largest)


def test_siblings_beyond_a_usual_frame_are_repaired_converted_and_restored(tmp_path, largest):
    path = "/v1/kv/carts/large"

    def siblings_on_each(cluster):
        return [len(copy["versions"]) for copy in explain(cluster.nodes[0], "large", "carts")["replicas"]]

    with roomy_cluster(3, "durable") as (cluster, _):
        first, second, away = cluster.nodes
        create(cluster.nodes, "carts", "--set", "on_conflict=siblings")
        outdated = {"If-Match": http(first, "PUT", path, data=b"empty")[2]["etag"]}
        away.kill()
        for value in (largest, largest[::-1]):
            assert ask(first, "PUT", path, value, outdated)[0] == 204
        away.start()
        wait_until("the third replica has both", lambda: siblings_on_each(cluster) == [2, 2, 2])
        cluster.wait_until_whole()
        conversion = ("bucket", "convert", "carts", "--set", "durability=buffered", "--wait")
        wait_until(
            "the node reaches every member",
            lambda: "needs every member" not in slipring(*conversion, node=second, check=False).stderr,
        )
        wait_until("the bucket is converted", lambda: described(second, "carts")["policy"]["durability"] == "buffered")
        slipring("backup", "create", tmp_path / "backup", node=away)
    with roomy_cluster(2, "durable") as (cluster, _):
        slipring("backup", "restore", tmp_path / "backup", node=cluster.nodes[0])
        assert siblings_on_each(cluster) == [2, 2]
        check(client(cluster.nodes[1], "carts").get("large"), largest[::-1])

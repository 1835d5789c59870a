"""What a node tells about its clients: cached keys, subscribers, monitors and pauses."""

import re

import pytest
from test_logins import Line

from conftest import Cluster, http, wait_until


@pytest.fixture(scope="module")
def spread():
    """Two nodes. Bucket 2 has one copy of each key, so each node lacks about half of them."""
    cluster = Cluster(2, ("--request-timeout-ms", "30000"))
    try:
        assert (
            http(
                cluster.nodes[0],
                "POST",
                "/v1/buckets",
                data=b'{"name": "single", "preset": "durable", "policy": {"replicas": 1}}',
            )[0]
            == 201
        )
        cluster.wait_until_whole()
        yield cluster
    finally:
        cluster.close()


def tracking(port, options="", bucket=2):
    line = Line(port)
    line("HELLO 3"), line(f"SELECT {bucket}")
    assert line(f"CLIENT TRACKING ON {options}".strip()) == "+OK"
    return line


def invalidated(line, *commands):
    """The keys in all messages up to the reply to a later PING. `_` stands for all keys."""
    keys = []
    for command in (*commands, "PING"):
        line.send(command)
        while isinstance(reply := line.read(), list) and reply[0] == "invalidate":
            keys += reply[1]
    return keys


def test_write_through_a_node_invalidates_at_once(spread):
    node = spread.nodes[0]
    caching, other = tracking(node.redis_port), Line(node.redis_port)
    other("SELECT 2")
    writes = {
        "own": lambda key: invalidated(caching, f"SET {key} 1"),
        "series": lambda key: other(f"SET {key} 1") and [],
        "several": lambda key: other(f"MSET {key} 1 second 1") and [],
        "http": lambda key: http(node, "PUT", f"/v1/kv/single/{key}", data=b"1") and [],
    }
    for name, write in writes.items():
        for key in (f"{name}{number}" for number in range(12)):
            seen = invalidated(caching, f"GET {key}") + write(key) + invalidated(caching, "PING")
            assert {key, "_"} & set(seen), key


@pytest.mark.parametrize("options", ["NOLOOP", "NOLOOP BCAST"])
def test_noloop_withholds_own_changes_as_in_redis(spread, real_redis, options):
    def messages(port):
        caching = tracking(port, options, bucket=0)
        own, kept = f"own{len(options)}", f"kept{len(options)}"
        seen = invalidated(caching, f"GET {own}", f"SET {own} 1", f"GET {kept}", f"SET {kept} 1 XX")
        Line(port)(f"SET {kept} 2")
        wait_until("the foreign change arrives", lambda: seen.extend(invalidated(caching)) or kept in seen)
        return set(seen)

    assert messages(spread.nodes[0].redis_port) == messages(real_redis)


def test_masters_count_each_subscriber_once(spread):
    listeners = [Line(node.cluster_port) for node in spread.nodes]
    for listener in listeners:
        listener("SUBSCRIBE room"), listener("SSUBSCRIBE shard")
    listeners[0]("PSUBSCRIBE r*")
    masters = [Line(node.cluster_port) for node in spread.nodes]
    assert [master("PUBSUB NUMSUB room")[1] for master in masters] == [":1", ":1"]
    assert [master("PUBSUB NUMPAT") for master in masters] == [":1", ":0"]
    sharded = sorted((master("PUBSUB SHARDNUMSUB shard")[1], master("PUBSUB SHARDCHANNELS")) for master in masters)
    assert sharded == [(":0", []), (":2", ["shard"])]
    assert Line(spread.nodes[0].redis_port)("PUBSUB NUMSUB room")[1] == ":2"


def test_monitor_shows_a_transaction_as_redis_does(spread, real_redis):
    commands = [
        "MULTI",
        "SET a 1",
        "GET a",
        "exec",
        "MULTI",
        "SET a 1",
        "SET b 1",
        "EXEC",
        "MULTI",
        "GET a",
        "DISCARD",
        "ECHO end",
    ]
    seen = []
    for port in (spread.nodes[0].redis_port, real_redis):
        monitor, client, lines = Line(port), Line(port), []
        monitor("MONITOR")
        for command in commands:
            client(command)
        while "ECHO" not in lines:
            lines.append(re.search(r'"(\w+)"', monitor.read())[1])
        seen.append(lines)
    assert seen[0] == seen[1]


def test_paused_clients_are_blocked_clients(spread, real_redis):
    for port in (spread.nodes[1].redis_port, real_redis):
        admin = Line(port)
        admin("CLIENT PAUSE 600000 WRITE")
        waiting = [Line(port).send("SET paused 1") for _ in range(2)]
        wait_until("both wait", lambda admin=admin: "blocked_clients:2" in admin("INFO clients"))
        admin("CLIENT UNPAUSE")
        assert [line.read() for line in waiting] == ["+OK"] * 2
        assert "blocked_clients:0" in admin("INFO clients")

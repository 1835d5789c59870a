"""Tombstones go once every replica has them, and no deleted key returns."""

import contextlib
import json

import pytest

from conftest import Cluster, answered, slipring, wait_until
from operated import metric, metrics
from purging import OFTEN, client, explain, states, tombstones, wait_until_purged

OPTIONS = (*OFTEN, "--request-timeout-ms", "10000")


@pytest.fixture(scope="module")
def three():
    """A test that stops a node starts it again."""
    with contextlib.closing(Cluster(3, OPTIONS)) as cluster:
        cluster.wait_until_three_vote()
        yield cluster


def total(nodes, name):
    return sum(metric(node, name) for node in nodes)


def awaited(nodes):
    """The ids of the nodes that hold the purge up, as the metrics name them."""
    series = [name for node in nodes for name, value in metrics(node).items() if value == 1]
    return {name.split('"')[1] for name in series if name.startswith("slipring_purge_waits_for{")}


@pytest.mark.feature_11
@pytest.mark.feature_57
def test_deleted_removed_and_expired_values_vanish(three):
    nodes, ours = three.nodes, client(three.nodes[0])
    before, keys = total(nodes, "tombstones_purged_total"), [f"login:{number}" for number in range(200)]
    ours.mset(dict.fromkeys([*keys, "stays"], "v"))
    for name in ("part", "emptied", "whole"):
        ours.hset(f"hash:{name}", mapping={"a": 1, "b": 2})
        ours.sadd(f"set:{name}", "a", "b")
        ours.zadd(f"sorted:{name}", {"a": 1, "b": 2})
    for kind, remove in (("hash", ours.hdel), ("set", ours.srem), ("sorted", ours.zrem)):
        assert (remove(f"{kind}:part", "a"), remove(f"{kind}:emptied", "a", "b")) == (1, 2)
        assert ours.delete(f"{kind}:whole") == 1
    assert ours.delete(*keys) == len(keys)
    ours.set("expires", "v", px=50)
    ours.hset("hash:expires", "a", 1)
    ours.pexpire("hash:expires", 50)
    collections = [f"{kind}:{name}" for kind in ("hash", "set", "sorted") for name in ("emptied", "whole")]
    wait_until_purged(nodes, keys[0], keys[-1], "expires", "hash:expires", *collections)

    def members(key):
        return [(copy["members"], copy["removed_members"]) for copy in explain(nodes[1], key)["replicas"]]

    for key in ("hash:part", "set:part", "sorted:part"):
        wait_until(f"{key} has one cell", lambda key=key: members(key) == [(1, 0)] * 3)
    for key in ("hash:expires", *collections):
        wait_until(f"{key} has no cell", lambda key=key: members(key) == [(0, 0)] * 3)
    assert total(nodes, "tombstones_purged_total") - before >= 3 * len(keys)
    assert "tombstones" not in slipring("status", node=nodes[0]).stdout
    for each in map(client, nodes):
        assert each.exists(*keys, "expires", "hash:expires", *collections) == 0 and each.get("stays") == b"v"
        assert each.hgetall("hash:part") == {b"b": b"2"} and each.smembers("set:part") == {b"b"}
        assert each.zrange("sorted:part", 0, -1, withscores=True) == [(b"b", 2)]
    assert ours.hset("hash:whole", "c", 3) == 1 and client(nodes[2]).hgetall("hash:whole") == {b"c": b"3"}


def test_stopped_node_holds_the_purge_up_and_revives_nothing(three):
    (*others, away), ours = three.nodes, client(three.nodes[0])
    identity, keys = three.status(2)["node"], [f"held:{number}" for number in range(50)]
    ours.execute_command("SLIPRING.ACKS", 3, 3)
    ours.mset(dict.fromkeys(keys, "v"))
    ours.sadd("held", "removed", "stays")
    ours = client(others[0])
    assert away.terminate() == 0
    try:
        assert answered(lambda: ours.delete(*keys)) == len(keys) and ours.srem("held", "removed") == 1
        wait_until("the metric names the node", lambda: awaited(others) == {identity})
        told = slipring("status", node=others[1], check=False).stdout
        assert f"copies of tombstones wait for node {identity[:8]}" in told, told
        exchanges = total(others, "exchanges_total")
        wait_until("many rounds were due", lambda: total(others, "exchanges_total") > exchanges + 40)
        assert tombstones(others) >= 2 * (len(keys) + 1)
        assert states(others[0], keys[0]) == ["deleted", "deleted", "unknown"]
    finally:
        away.start()
    wait_until_purged(three.nodes, *keys[:3])
    wait_until("the metric names no node", lambda: not awaited(three.nodes))
    for each in map(client, three.nodes):
        each.execute_command("SLIPRING.ACKS", 3, 3)
        assert answered(lambda each=each: each.exists(*keys)) == 0 and each.smembers("held") == {b"stays"}


def test_counters_begin_again_after_a_purge_and_stay_exact(three):
    three.wait_until_whole()
    clients = [client(node) for node in three.nodes]
    for step, waits in enumerate((True, False, True, False), 1):
        for count, each in enumerate(clients * 3, 1):
            assert each.incrby("count", step) == each.hincrby("counts", "field", step) == count * step
        assert [(each.get("count"), each.hget("counts", "field")) for each in clients] == [
            (b"%d" % (9 * step),) * 2
        ] * 3
        assert clients[step % 3].delete("count") == clients[step % 3].hdel("counts", "field") == 1
        if waits:
            wait_until_purged(three.nodes, "count", "counts")


def test_contexts_do_not_grow_with_restarts():
    restarts = 8
    with contextlib.closing(Cluster(3, OPTIONS)) as cluster:
        nodes, writes = cluster.nodes, 0

        def write():
            nonlocal writes
            for each in map(client, nodes):
                writes += 1
                assert each.set("text", writes) and each.incr("count") == writes

        def longest_context():
            write()
            told = [json.loads(slipring("explain", key, "--json", node=nodes[0]).stdout) for key in ("text", "count")]
            return max(len(copy[part]) for key in told for copy in key["replicas"] for part in ("context", "versions"))

        for _ in range(restarts):
            write()
            for node in nodes:
                node.kill()
            for node in [node.launch() for node in nodes]:
                node.wait()
            cluster.wait_until_whole()
        wait_until("each replica has one old and one current entry", lambda: longest_context() <= 2 * len(nodes))
        assert [client(node).mget("text", "count") for node in nodes] == [[b"%d" % writes] * 2] * 3

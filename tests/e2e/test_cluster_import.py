"""`slipring import` from a running Redis Cluster, while its slots migrate and its masters change."""

import pytest
import redis

from conftest import free_port, wait_until
from sources import LIBRARY, PROGRAMS, Bucket, contents, fill, servers
from test_live_import import Following


class RedisCluster:
    def __init__(self, start, name):
        self.start = lambda: start(name, "--cluster-enabled", "yes", "--cluster-port", str(free_port()))
        self.nodes = []
        self.add(0, 8191)
        self.add(8192, 16383)
        self.wait_for("cluster_state:ok")

    def add(self, *slots):
        new = self.start()
        new.do("CLUSTER", "SET-CONFIG-EPOCH", len(self.nodes) + 1)
        if slots:
            new.do("CLUSTER", "ADDSLOTSRANGE", *slots)
        for node in self.nodes:
            node.do("CLUSTER", "MEET", "127.0.0.1", new.port, new.extra[-1])
        self.nodes.append(new)
        ids = [node.do("CLUSTER", "MYID") for node in self.nodes]
        wait_until(
            "all have met", lambda: all(one in node.do("CLUSTER", "NODES") for node in self.nodes for one in ids)
        )
        return new

    def wait_for(self, line):
        wait_until(line, lambda: all(line.encode() in node.do("CLUSTER", "INFO") for node in self.nodes))


@pytest.fixture
def source(tmp_path):
    yield from servers(tmp_path)


@pytest.mark.parametrize(("name", "flags"), [*((name, ()) for name in PROGRAMS), ("redis-7.0", ("--scan",))])
def test_import_follows_a_migration_and_a_failover(cluster, source, name, flags):
    def is_copied(key, value):
        wait_until(f"{key} is copied", lambda: bucket.do("GET", key) == value)

    origin = RedisCluster(source, name)
    first, second = origin.nodes
    bucket = Bucket(cluster.nodes[0])
    fill(first, prefix="{b}")
    fill(second, 1500, prefix="{a}")
    second.do("FUNCTION", "LOAD", LIBRARY)
    redis.RedisCluster("127.0.0.1", first.port).mset_nonatomic({f"key{number}": number for number in range(1200)})
    with Following(bucket, first.url, *flags) as following:
        following.expect("following")
        third = origin.add()
        origin.wait_for("cluster_state:ok")
        slot = second.do("CLUSTER", "KEYSLOT", "a")
        third.do("CLUSTER", "SETSLOT", slot, "IMPORTING", second.do("CLUSTER", "MYID"))
        second.do("CLUSTER", "SETSLOT", slot, "MIGRATING", third.do("CLUSTER", "MYID"))
        keys = second.do("CLUSTER", "GETKEYSINSLOT", slot, 100)
        second.do("MIGRATE", "127.0.0.1", third.port, "", 0, 60_000, "KEYS", *keys)
        third.do("ASKING")
        third.do("SET", "{a}text", "during")
        is_copied("{a}text", b"during")
        for node in reversed(origin.nodes):
            node.do("CLUSTER", "SETSLOT", slot, "NODE", third.do("CLUSTER", "MYID"))
        third.do("SET", "{a}text", "after")
        is_copied("{a}text", b"after")

        replica = origin.add()
        # A replica takes over only the slots that it has heard of.
        origin.wait_for("cluster_slots_assigned:16384")
        replica.do("CLUSTER", "REPLICATE", first.do("CLUSTER", "MYID"))
        wait_until("the replica is in sync", lambda: b"link_status:up" in replica.do("INFO", "replication"))
        wait_until("all know it", lambda: all(b"slave" in node.do("CLUSTER", "NODES") for node in origin.nodes))
        first.kill()
        replica.do("CLUSTER", "FAILOVER", "TAKEOVER")
        origin.nodes.remove(first)
        for node in origin.nodes:
            node.do("CONFIG", "SET", "cluster-node-timeout", 2000)
        origin.wait_for("cluster_state:ok")
        replica.do("SET", "{b}text", "promoted")
        is_copied("{b}text", b"promoted")
        replica.do("DEL", "{b}list")
        third.do("HSET", "{a}hash", "last", 1)
        report = following.switch_over()
    expected = contents(replica.client) | contents(second.client) | contents(third.client)
    assert not report["ok"] and report["differences"]["count"] == 0 and report["keys"] == len(expected)
    # The new master and the migration are no failover.
    assert len(report["stale"]) == 1 and f"failed over: 127.0.0.1:{replica.port} " in report["stale"][0]
    assert contents(bucket.client) == expected and bucket.do("FCALL", "greet", 0) == b"hello"


def test_planned_failover_can_be_accepted(cluster, source):
    origin = RedisCluster(source, "redis-7.0")
    first, replica, bucket = origin.nodes[0], origin.add(), Bucket(cluster.nodes[0])
    origin.wait_for("cluster_slots_assigned:16384")
    replica.do("CLUSTER", "REPLICATE", first.do("CLUSTER", "MYID"))
    wait_until("the replica is in sync", lambda: b"link_status:up" in replica.do("INFO", "replication"))
    wait_until("all know it", lambda: all(b"slave" in node.do("CLUSTER", "NODES") for node in origin.nodes))
    with Following(bucket, first.url, "--accept-stale") as following:
        following.expect("following")
        replica.do("CLUSTER", "FAILOVER")
        following.expect("failover")
        replica.do("SET", "b", "promoted")
        report = following.switch_over()
    assert report["ok"] and len(report["stale"]) == 1 and bucket.do("GET", "b") == b"promoted"


def test_master_that_restarts_empty_stops_the_import(cluster, source):
    first, second = RedisCluster(source, "redis-7.0").nodes
    bucket = Bucket(cluster.nodes[0])
    fill(first, prefix="{b}")
    second.do("SET", "a", "only copy")
    with Following(bucket, first.url) as following:
        following.expect("following")
        second.kill()
        second.start()
        assert following.process.wait() == 1
        assert "a master of the source has returned without any key" in following.process.stderr.read()
    assert bucket.do("GET", "a") == b"only copy"

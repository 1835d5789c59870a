"""Buckets whose `together` keeps keys in one shard."""

import itertools
import random

import pytest
import redis
from test_shard_splits import scan

import strong
from backups import backup, contents, running
from conftest import PATIENCE, slipring, wait_until
from purging import client
from strong_clients import put, txn
from test_across_shards import multi, pipelined, repeating, total
from test_watch import changes, events
from wire import NO_ARRAY, OK, Wire

pytestmark = pytest.mark.feature_67

ADD_JOB = """
local id = redis.call('INCR', KEYS[1] .. 'id')
redis.call('HSET', KEYS[1] .. id, 'data', ARGV[1])
return redis.call('LPUSH', KEYS[1] .. 'wait', id)
"""


def connect(node, number, **options):
    return Wire(node.redis_port, number, timeout=PATIENCE, **options)


def convert(node, name, *settings):
    slipring("bucket", "convert", name, "--wait", *(word for one in settings for word in ("--set", one)), node=node)


def test_matching_keys_need_no_transaction_across_shards(cluster):
    number = strong.create(cluster, "jobs", "shards=8", "together=bull:*:,queue:|queues")
    wire, other = (connect(node, number) for node in cluster.nodes[:2])
    before = total(cluster, "shard_transactions_total")
    for queue, count in itertools.product(range(20), range(1, 4)):
        assert wire.ask("EVAL", ADD_JOB, 1, f"bull:{queue}:", "mail") == count
    assert multi(wire, ["SADD", "queues", "low"], ["LPUSH", "queue:low", "job"], ["SET", "queue:count", 1]) == [
        1,
        1,
        OK,
    ]
    assert wire.ask("MGET", "queue:count", "queue:count") == [b"1", b"1"]
    assert wire.ask("RENAME", "bull:0:wait", "bull:0:active") == OK
    assert total(cluster, "shard_transactions_total") == before
    assert sum(shard["bytes"] > 0 for shard in strong.bucket(cluster.nodes[0], "jobs")["shards"]) > 4, "queues spread"

    assert len(set(scan(other))) == other.ask("DBSIZE") == 20 * 5 + 3
    other.send("BLPOP", "bull:new:wait", 0)
    assert wire.ask("WATCH", "bull:new:id") == OK
    with events(cluster.nodes[2], "jobs/bull:new:id") as stream:
        assert connect(cluster.nodes[2], number).ask("EVAL", ADD_JOB, 1, "bull:new:", "mail") == 1
        assert changes(stream, 1)[0]["key"] == "bull:new:id"
    assert other.read() == [b"bull:new:wait", b"1"]
    assert multi(wire, ["GET", "bull:new:id"]) == NO_ARRAY
    txn(cluster.nodes[0], put("bull:0:first", "a"), put("bull:1:second", "b"), put("plain", "c"), bucket="jobs")
    assert other.ask("MGET", "bull:0:first", "bull:1:second", "plain") == [b"a", b"b", b"c"]


def test_rules_change_while_clients_write_and_delete(cluster, tmp_path):
    node = cluster.nodes[0]
    number = strong.create(cluster, "moving", "shards=4")
    wire, chance, model = connect(cluster.nodes[1], number), random.Random(1), {}
    assert wire.ask("RPUSH", "bull:a:list", *(f"{item:0200}" for item in range(2000))) == 2000
    assert wire.ask("SET", "bull:a:long", bytes(100_000), "EX", 100_000) == OK
    fixed = contents(client(node, "moving"))

    def write():
        key = f"{chance.choice(['bull:a:', 'bull:b:', 'user:'])}{chance.randrange(100)}".encode()
        if model.pop(key, None):
            assert wire.ask("DEL", key) == 1
        else:
            model[key] = b"%d" % chance.randrange(1, 1000)
            assert pipelined(wire, ["SET", key, model[key]], ["GET", key]) == [OK, model[key]]

    def expected():
        return fixed | {key: (b"string", -1, value) for key, value in model.items()}

    for rules in ["bull:*:", "user:,bull:a", ""]:
        with repeating(write):
            convert(node, "moving", f"together={rules}")
        assert strong.bucket(node, "moving")["policy"].get("together", "") == rules
        assert contents(client(cluster.nodes[2], "moving")) == expected()
        if rules == "bull:*:":
            saved = expected()
            backup("create", tmp_path, "--bucket", "moving", node=node)
    backup("restore", tmp_path, "--bucket", "moving", "--as", "restored", node=node)
    assert strong.bucket(node, "restored")["policy"]["together"] == "bull:*:"
    assert contents(client(node, "restored")) == saved
    strong.create(cluster, "other-rules", "shards=2", "together=user:")
    backup("create", tmp_path, "--bucket", "moving", node=node)
    backup("restore", tmp_path, "--bucket", "moving", "--as", "other-rules", node=node)
    assert contents(client(node, "other-rules")) == expected()


@pytest.mark.parametrize("asks", [["SCAN"], ["EVAL", "return redis.call('SCAN', unpack(ARGV))", 0]])
def test_scan_misses_no_key_that_a_change_of_the_rules_moves(cluster, asks):
    name = f"scanned-{len(asks)}"
    wire = connect(cluster.nodes[1], strong.create(cluster, name, "shards=1"))
    keys = {f"bull:{queue}:{job}".encode() for queue in range(30) for job in range(10)}
    assert wire.ask("MSET", *(word for key in keys for word in (key, 1))) == OK
    for rules in ["bull:*:", ""]:
        cursor, found = wire.ask(*asks, 0, "COUNT", 150)
        assert cursor != b"0"
        convert(cluster.nodes[0], name, f"together={rules}")
        while cursor != b"0":
            cursor, page = wire.ask(*asks, cursor, "COUNT", 50)
            found += page
        assert set(found) == keys


def test_cluster_client_finds_keys_that_a_rule_has_moved():
    with running(3) as cluster:
        convert(cluster.nodes[0], "default", "consistency=strong", "shards=4", "together=bull:*:")
        strong.wait_until_whole(cluster)
        keys = {f"bull:{queue}:{job}".encode() for queue in range(5) for job in range(20)}
        with redis.RedisCluster(port=cluster.nodes[0].cluster_port, host="127.0.0.1") as db:
            for key in keys:
                db.set(key, key)
            assert {db.get(key) for key in keys} == set(db.scan_iter()) == keys
            db.flushdb()
        assert connect(cluster.nodes[0], 0).ask("DBSIZE") == 0


def test_bad_rules_are_rejected_with_the_next_step(cluster):
    node = cluster.nodes[0]
    strong.create(cluster, "plain")
    for command, advice in [
        (["create", "all", "--set", "together=*"], "shards=1"),
        (["create", "long", "--set", "together=" + "a" * 2000], "shorter patterns"),
        (["create", "quorum", "--preset", "durable", "--set", "together=a"], "preset strong"),
        (["set", "plain", "--set", "together=a"], "bucket convert"),
    ]:
        done = slipring("bucket", *command, node=node, check=False)
        assert done.returncode == 1 and advice in done.stderr, done.stderr


@pytest.mark.parametrize("pattern", ["123", "1e3", "null"])
def test_pattern_that_looks_like_json_stays_text(cluster, pattern):
    strong.create(cluster, f"like-{pattern}", f"together={pattern}")
    assert strong.bucket(cluster.nodes[0], f"like-{pattern}")["policy"]["together"] == pattern


def test_split_waits_for_a_job_queue_until_its_keys_are_together():
    with running(4) as cluster:
        node = cluster.nodes[0]
        number = strong.create(cluster, "sessions", "shards=auto")
        worker, loader = connect(node, number), connect(node, number)
        described = lambda: strong.bucket(node, "sessions")
        with repeating(
            lambda: (worker.ask("EVAL", ADD_JOB, 1, "bull:mail:", "x"), worker.ask("RPOP", "bull:mail:wait"))
        ):
            value = random.Random(1).randbytes(4 << 20)
            for session in range(260):
                assert loader.ask("SET", f"session:{session}", value) == OK
            held = wait_until("the split waits", lambda: described().get("held_split"))
            assert held["together"] == "bull:*:" and "bull:mail:wait" in held["keys"]
            assert "bucket convert sessions --set together='bull:*:'" in "".join(
                (done := slipring("status", node=node)).stdout + done.stderr
            )
            assert len(described()["shards"]) == 1
            slipring("bucket", "convert", "sessions", "--set", "together=bull:*:", node=node)
            wait_until("it is converted", lambda: "together" in described()["policy"])
            before = total(cluster, "shard_transactions_total")
            wait_until("it has split", lambda: len(described()["shards"]) == 2 and not described()["is_splitting"])
        assert total(cluster, "shard_transactions_total") == before

"""WATCH in a strong bucket: only a change of a watched key aborts a transaction."""

import itertools

import pytest

from conftest import Cluster, is_passing, wait_until
from strong import client, create, leader
from test_clocks import WrongCluster, metric
from test_watch import events

UNPROVEN = "slipring_shard_unproven_aborts_total"


@pytest.fixture(scope="module")
def number(cluster):
    return create(cluster, "watched")


def watch(node, number, key):
    db = client(node, number, single_connection_client=True)
    db.execute_command("WATCH", key)
    return db


def commits(db):
    db.execute_command("MULTI")
    db.execute_command("SET", "{a}result", 1)
    return db.execute_command("EXEC") is not None


def delete_others(db, count):
    keys = [f"{{a}}other-{index}" for index in range(count)]
    db.mset(dict.fromkeys(keys, 1))
    assert db.delete(*keys) == count


@pytest.mark.parametrize(
    ("before", "after", "is_committed"),
    [
        ([], ["DEL k", "EXPIRE k 9", "LPOP k", "SET k 1 XX"], True),
        (["SET k 1 PXAT 1"], ["GET k"], True),
        (["SET k 1"], ["SET k 2 NX", "PERSIST k"], True),
        (["SET k 1"], ["GETEX k PERSIST"], True),
        (["SET k 1 EX 999"], ["GETEX k PERSIST"], False),
        (["HSET k a 1 b 2", "HEXPIRE k 999 FIELDS 1 a"], ["HGET k a"], True),
        (["SADD k a"], ["SADD k a", "SREM k b"], True),
        (["HSET k f " + "v" * 20_000, "DEL k"], ["DEL k"], True),
        ([], ["SET k 1", "DEL k"], False),
        ([], ["RPUSH k 1", "LPOP k"], False),
        (["SET k 1"], ["EXPIRE k 999"], False),
        (["HSET k f " + "v" * 20_000], ["DEL k"], False),
    ],
)
def test_only_a_change_of_the_watched_key_aborts(cluster, number, before, after, is_committed):
    db = client(cluster.nodes[0], number)
    for command in ["DEL k", *before]:
        db.execute_command(*command.split())
    watcher = watch(cluster.nodes[1], number, "k")
    for command in after:
        db.execute_command(*command.split())
    delete_others(db, 500)
    assert commits(watcher) == is_committed


def outlast(db, ttl_ms):
    """Waits on the shard's clock, without a command on the watched key."""
    db.set("timer", 1, px=ttl_ms)
    wait_until("the timer expires", lambda: not db.exists("timer"))


@pytest.mark.parametrize("command", ["SET result 1", "GET result"])
def test_expiry_of_a_field_aborts(cluster, number, command):
    db = client(cluster.nodes[0], number)

    def watch_before_expiry():
        db.hset("hash", mapping={"brief": 1, "lasting": 2})
        db.execute_command("HPEXPIRE", "hash", 300, "FIELDS", 1, "brief")
        watcher = watch(cluster.nodes[1], number, "hash")
        return db.hexists("hash", "brief") and watcher

    watcher = wait_until("WATCH precedes the expiry", watch_before_expiry)
    outlast(db, 300)
    watcher.execute_command("MULTI")
    watcher.execute_command(*command.split())
    assert watcher.execute_command("EXEC") is None


@pytest.mark.parametrize("count", [1, 1_000])
def test_fields_that_expired_before_watch_do_not_abort(cluster, number, count):
    db = client(cluster.nodes[0], number)
    key = f"hash-{count}"
    db.hset(key, mapping=dict.fromkeys(range(count + 1), 1))
    db.execute_command("HPEXPIRE", key, 50, "FIELDS", count, *range(count))
    outlast(db, 50)
    watcher = watch(cluster.nodes[1], number, key)
    assert db.hlen(key) == 1
    assert commits(watcher)


def test_restarted_single_node_expires_only_new_ttls():
    cluster = WrongCluster("+0")
    try:
        node = cluster.nodes[0]
        number = create(cluster, "watched")
        client(node, number).set("key-old", 1, ex=3_600)
        node.kill()
        cluster.set(node, "+2h")
        node.start()
        db = client(node, number)
        wait_until("the node leads", lambda: db.set("probe", 1), is_passing=is_passing)
        with events(node, "watched/key-?prefix=true") as live:
            assert next(live)["type"] == "progress"
            db.pipeline().set("key-kept", 1, px=50).persist("key-kept").set("key-new", 1, px=50).execute()
            deleted = (event["key"] for event in itertools.islice(live, 10) if event["type"] == "delete")
            assert next(deleted, None) == "key-new"
        with events(node, "watched/key-?prefix=true&after=0") as history:
            assert next(event["key"] for event in history if event["type"] == "delete") == "key-new"
    finally:
        cluster.close()


def test_log_proves_a_key_unchanged_until_it_drops_the_revision():
    cluster = Cluster(3)
    try:
        # Each of 16 shards remembers 4,096 deletions, and has a log of 4 MiB. The tag {a} is in the last shard.
        number = create(cluster, "watched", "shards=16")
        leading = leader(cluster, "watched", 15)
        others = [node for node in cluster.nodes if node is not leading]
        db = client(others[0], number)
        untouched = [watch(others[0], number, "{a}untouched") for _ in range(3)]
        touched = [watch(others[0], number, "{a}touched") for _ in range(2)]
        db.set("{a}touched", 1)
        db.delete("{a}touched")
        delete_others(db, 10_000)
        assert commits(untouched.pop())
        assert not commits(touched.pop())

        leading.kill()
        wait_until("another node leads", lambda: db.set("{a}probe", 1), is_passing=is_passing)
        assert commits(untouched.pop())
        assert not commits(touched.pop())
        assert sum(metric(node, UNPROVEN) for node in others) == 0

        for _ in range(8):
            db.set("{a}large", b"x" * 2**20)
        assert not commits(untouched.pop())
        assert sum(metric(node, UNPROVEN) for node in others) == 1
    finally:
        cluster.close()

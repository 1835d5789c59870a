"""Large keys and many keys in strong buckets: renaming, flushes, counts, and the migration to objects."""

import contextlib
import itertools
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import strong
from backups import backup, contents, running
from conftest import answered, http, slipring, wait_until
from operated import metric
from test_backup_moments import quiet_moment, schedule, wait_until_covered
from test_queues import Queue
from test_watch import events

STRONG = ("--default-preset", "strong")
MIB = 1 << 20
UNORDERED = ("hash", "set", "zset")
LIKE_A_QUEUE = b"\0queue\x01" + b"\x01" * 40


def push(db, key, mebibytes):
    rng = random.Random(key)
    for _ in range(mebibytes):
        db.rpush(key, *(rng.randbytes(1024) for _ in range(1024)))


def fill(db, kinds=(*UNORDERED, "list", "stream"), size=3000):
    """Writes a collection with many pages for each kind, under its name."""
    members = [f"member-{number:020}" for number in range(size)]
    pipeline = db.pipeline(transaction=False)
    writers = {
        "hash": lambda: pipeline.hset("hash", mapping=dict.fromkeys(members, "value")),
        "set": lambda: pipeline.sadd("set", *members),
        "zset": lambda: pipeline.zadd("zset", dict(zip(members, itertools.count()))),
        "list": lambda: pipeline.rpush("list", *members),
        "stream": lambda: [pipeline.xadd("stream", {"field": member}) for member in members],
    }
    for kind in kinds:
        writers[kind]()
    pipeline.execute()
    return kinds


def fill_strings(db, count):
    for first in range(0, count, 5000):
        db.mset(dict.fromkeys(range(first, first + 5000), "old"))


def stored_bytes(node, name="default"):
    return sum(shard["bytes"] for shard in strong.bucket(node, name)["shards"])


def renames_without_a_copy(node, db, key):
    """The node must lead the shard."""
    before = metric(node, "shard_entry_bytes_total")
    db.rename(key, "away")
    db.rename("away", key)
    return metric(node, "shard_entry_bytes_total") - before < 8000


@contextlib.contextmanager
def repeating(step):
    """Calls `step` with rising numbers until the block ends."""
    done = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        calls = pool.submit(
            lambda: [step(n) for n in itertools.takewhile(lambda _: not done.is_set(), itertools.count())]
        )
        try:
            yield
        finally:
            done.set()
        assert calls.result()


@pytest.fixture
def alone():
    with running(1, *STRONG) as cluster:
        yield cluster


def test_rename_moves_no_page_and_deletion_frees_all(alone):
    [node] = alone.nodes
    db = strong.client(node, 0)
    kinds = fill(db)
    db.expire("hash", 1000)
    before = contents(db)
    for kind in kinds:
        assert renames_without_a_copy(node, db, kind)
        db.rename(kind, f"new-{kind}")
    assert contents(db) == {b"new-" + key: value for key, value in before.items()}
    fill(db)
    assert (db.llen("list"), db.llen("new-list"), db.dbsize()) == (3000, 3000, 10)
    db.rename("new-list", "list")
    db.set("hash", "text")
    db.pexpire("set", 1)
    slipring("put", "zset", "text", node=node)
    assert http(node, "DELETE", "/v1/kv/default/stream")[0] < 300
    db.delete(*db.keys())
    wait_until("the space returns", lambda: stored_bytes(node) == 0)


def test_list_above_the_limit_of_a_transaction_is_renamed(alone):
    db = strong.client(alone.nodes[0], 0)
    push(db, "jobs", 100)
    last = db.lindex("jobs", -1)
    assert db.rename("jobs", "old")
    assert (db.keys(), db.llen("old"), db.rpop("old")) == ([b"old"], 102_400, last)


def test_counts_are_there_at_once_after_a_kill_and_in_a_transaction(alone):
    [node] = alone.nodes
    db = strong.client(node, 0)
    fill_strings(db, 20_000)
    fill(db, ["list"])
    db.expire("list", 1000)
    node.kill()
    db = strong.client(node.start(), 0)
    answered(lambda: db.get("1"))
    assert db.info("keyspace")["db0"] == {"keys": 20_001, "expires": 1, "avg_ttl": 0}
    counts = db.pipeline().dbsize().set("new", 1).dbsize().delete("1", "list", "new", "absent").dbsize().execute()
    assert counts[::2] == [20_001, 20_002, 19_999]


def test_flush_is_atomic_and_outlasts_a_kill(alone):
    [node] = alone.nodes
    db = strong.client(node, 0)
    fill_strings(db, 100_000)
    fill(db)
    Queue(node, "mails", "default").send("old")

    def read(_):
        assert len(set(db.mget(range(0, 100_000, 2500)))) == 1
        assert db.dbsize() in (0, 100_006)

    with repeating(read):
        assert db.flushdb(asynchronous=True)
    db.rpush("list", "new")
    node.kill()
    db = strong.client(node.start(), 0)
    assert answered(db.dbsize) == 1
    assert Queue(node, "mails", "default").receive() == []
    assert contents(db) == {b"list": (b"list", -1, [b"new"])}
    wait_until("the space returns", lambda: stored_bytes(node) < 100)


def test_flush_reaches_watches_and_aborts_only_earlier_transactions(alone):
    [node] = alone.nodes
    db = strong.client(node, 0)
    fill_strings(db, 20_000)
    with events(node, "default/777") as watch, db.pipeline() as earlier, db.pipeline() as later:
        earlier.watch("7")
        db.flushdb(asynchronous=True)
        later.watch("8")
        db.set("777", "new")
        changes = (event["type"] for event in watch if "key" in event)
        assert [next(changes), next(changes)] == ["delete", "put"]
        for transaction in (earlier, later):
            transaction.multi()
            transaction.set("other", 1)
        with pytest.raises(redis.WatchError):
            earlier.execute()
        assert later.execute() == [True]


def test_moment_within_a_flush_has_no_flushed_key(alone, tmp_path):
    [node] = alone.nodes
    db = strong.client(node, 0)
    fill_strings(db, 150_000)
    fill(db, ["hash"])
    schedule(node, tmp_path)
    db.flushdb(asynchronous=True)
    fill(db, ["list"], 100)
    moment = quiet_moment()
    wait_until_covered(moment, tmp_path)
    restored = backup("restore", tmp_path, "--bucket", "default", "--as", "then", "--at", moment, node=node)
    assert contents(strong.client(node, restored["buckets"][0]["number"])) == contents(db)


def test_renamed_keys_are_restored_into_other_shards_and_converted(alone, tmp_path):
    [node] = alone.nodes
    db = strong.client(node, 0)
    for kind in fill(db, UNORDERED):
        db.rename(kind, f"new-{kind}")
    expected = contents(db)
    backup("create", tmp_path, node=node)
    wide = strong.client(node, strong.create(alone, "wide", "shards=16"))
    restored = backup("restore", tmp_path, "--bucket", "default", "--as", "wide", node=node)
    assert (restored["buckets"][0]["keys"], contents(wide)) == (3, expected)
    slipring("bucket", "convert", "wide", "--preset", "durable", node=node)
    assert contents(wide) == expected
    # The pages of the same objects may still wait for their sweep.
    fill_strings(db, 20_000)
    db.flushdb(asynchronous=True)
    backup("restore", tmp_path, "--bucket", "default", node=node)
    assert contents(db) == expected


def test_conversion_follows_a_list_that_is_renamed_meanwhile(alone):
    [node] = alone.nodes
    db = strong.client(node, 0)
    push(db, "jobs", 4)
    expected = db.lrange("jobs", 0, -1)
    names = ["{tag}a", "{tag}b"]
    db.rename("jobs", names[0])

    def work(number):
        expected.append(b"%900d" % number)
        assert db.pipeline().rpush(names[0], expected[-1]).lpop(names[0]).execute()[1] == expected.pop(0)
        if number in (5, 30, 31):
            db.rename(*names)
            names.reverse()

    with repeating(work):
        slipring("bucket", "convert", "default", "--set", "shards=8", node=node)
        wait_until("the new bucket migrates", lambda: metric(node, "shard_migrated_bytes_total") > 3 * MIB)
    assert (db.dbsize(), db.lrange(names[0], 0, -1)) == (1, expected)


def test_any_bytes_are_a_string(alone, tmp_path):
    [node] = alone.nodes
    db = strong.client(node, 0)
    for key in ("was-a-queue", "was-one-too", "queue"):
        Queue(node, key, "default").send("message")
    strings = ("fresh", "was-a-queue", "was-one-too")
    db.set("fresh", LIKE_A_QUEUE)
    db.set("was-a-queue", LIKE_A_QUEUE)
    db.pipeline().set("was-one-too", LIKE_A_QUEUE).execute()
    for key in (*strings, "queue"):
        db.expire(key, 1000)
    backup("create", tmp_path / "backup", node=node)
    restored = backup("restore", tmp_path / "backup", "--bucket", "default", "--as", "copy", node=node)
    slipring("export", str(tmp_path / "keys.jsonl"), "--bucket", "default", node=node)
    for client in (db, strong.client(node, restored["buckets"][0]["number"]), None):
        if client is None:
            db.flushdb()
            slipring("import", str(tmp_path / "keys.jsonl"), node=node)
            client = db
        assert client.mget(strings) == [LIKE_A_QUEUE] * 3
        assert list(client.scan_iter(_type="queue")) == [b"queue"]
        for key in strings:
            assert (client.type(key), client.get(key), client.strlen(key)) == (b"string", LIKE_A_QUEUE, 47)
            assert client.copy(key, "other", replace=True) and client.dump(key) == client.dump("other")
    assert http(node, "GET", "/v1/kv/default/was-a-queue")[1] == LIKE_A_QUEUE
    assert http(node, "GET", Queue(node, "fresh", "default").path())[0] in (400, 409)

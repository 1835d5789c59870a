"""Buckets with shards=auto: their shards split while clients use them, and no program notices."""

import itertools
import random
import time

import pytest

import strong
from backups import backup, contents, running
from conftest import PATIENCE, slipring, wait_until
from purging import client
from strong_clients import put, txn
from test_across_shards import KEYS, TRANSFER, multi, pairs, pipelined, repeating, total
from test_backup_moments import wait_until_covered
from test_queues import Queue
from test_watch import changes, events, followed
from wire import NO_ARRAY, OK, Wire

pytestmark = pytest.mark.feature_67

BALLAST = {f"ballast:{number}": "x" * 200 for number in range(1000)}
LOW, HIGH = KEYS[0], KEYS[-1]


def create(cluster, name, *settings):
    """Creates a bucket with one shard and some data. Returns a function that connects through the node with an index."""
    number = strong.create(cluster, name, *settings)
    strong.client(cluster.nodes[0], number).mset(BALLAST)
    return lambda index=0, **options: Wire(cluster.nodes[index].redis_port, number, timeout=PATIENCE, **options)


def scan(wire, cursor=b"0"):
    while True:
        cursor, keys = wire.ask("SCAN", cursor, "COUNT", 100)
        yield from keys
        if cursor == b"0":
            return


def test_sessions_go_on_across_a_split(cluster):
    connect = create(cluster, "sessions", "shards=auto")
    node, writer = cluster.nodes[1], connect(2)
    scanner, blocked, unchanged, changed, tracker = connect(), connect(1), connect(1), connect(), connect(protocol=3)
    cursor, scanned = scanner.ask("SCAN", 0, "COUNT", 300)
    blocked.send("BLPOP", f"{{{LOW}}}queue", f"{{{HIGH}}}queue", 0)
    assert writer.ask("SET", LOW, "before") == OK
    assert unchanged.ask("WATCH", LOW, "absent") == changed.ask("WATCH", HIGH) == OK
    assert tracker.ask("CLIENT", "TRACKING", "ON") == OK
    tracker.ask("GET", HIGH)
    token = txn(node, put(HIGH + "fence", "1"), bucket="sessions")["revision"]
    with events(node, f"sessions/{HIGH}") as of_key, events(node, "sessions/key?prefix=true") as of_prefix:
        assert pipelined(writer, ["SET", HIGH, "before"], ["DEL", HIGH]) == [OK, 1]
        strong.split(cluster, "sessions", 2)
        assert multi(unchanged, ["SET", LOW, "after"]) == [OK]
        assert multi(changed, ["GET", LOW]) == NO_ARRAY
        assert writer.ask("SET", HIGH, "after") == OK
        assert [change.get("value") for change in changes(of_key, 3)] == ["before", None, "after"]
        assert {change.get("value") for change in changes(of_prefix, 4)} == {"before", None, "after"}
    assert txn(node, put(HIGH + "fence", "2"), bucket="sessions")["revision"] > token
    assert tracker.read() == (">", [b"invalidate", [HIGH.encode()]])
    assert sorted(key.decode() for key in [*scanned, *scan(scanner, cursor)] if b"ballast" in key) == sorted(BALLAST)
    assert writer.ask("RPUSH", f"{{{HIGH}}}queue", "job") == 1
    assert blocked.read() == [f"{{{HIGH}}}queue".encode(), b"job"]


def test_clients_get_no_error_and_keep_their_order(cluster, record_property):
    connect = create(cluster, "ordered")
    assert connect().ask("MSET", *pairs(KEYS, 100)) == OK
    pauses, counts = [], [0, 0, 0]
    reader, banker, timer, ways = connect(1), connect(2), connect(1), itertools.cycle(itertools.permutations(KEYS, 2))

    def count(index):
        wire, names = connect(index), [f"{{{key}}}count{index}" for key in (LOW, HIGH)]

        def step():
            counts[index] += 1
            assert pipelined(wire, *(["INCR", name] for name in names)) == [counts[index]] * 2

        return step

    def read_in_order():
        second, first = pipelined(reader, *(["GET", f"{{{key}}}count0"] for key in (HIGH, LOW)))
        assert int(first) >= int(second)

    def transfer():
        assert isinstance(banker.ask("EVAL", TRANSFER, 2, *next(ways), 1), int)
        assert sum(map(int, banker.ask("MGET", *KEYS))) == 100 * len(KEYS)

    def measure():
        began = time.monotonic()
        assert timer.ask("SET", "single", began) == OK
        pauses.append(time.monotonic() - began)

    splits = total(cluster, "shard_splits_total")
    with repeating(*map(count, range(3)), read_in_order, transfer, measure):
        strong.split(cluster, "ordered", 4)
    assert total(cluster, "shard_splits_total") - splits == 3 * 3
    assert connect().ask("DBSIZE") == len(BALLAST) + len(KEYS) + 7
    record_property("figure", f"the slowest of {len(pauses)} writes during two splits took {1000 * max(pauses):.0f} ms")


def test_watch_of_all_shards_has_no_gap_over_splits(cluster):
    wire, node, rounds = create(cluster, "watched")(), cluster.nodes[1], itertools.count(1)

    def write():
        assert wire.ask("MSET", *pairs(KEYS, next(rounds))) == OK
        time.sleep(0.01)

    with followed(node, "watched/key?prefix=true&cursor=now") as take:
        with repeating(write):
            strong.split(cluster, "watched", 4)
        written = [str(number) for number in range(1, next(rounds))]
        seen = take(len(written) * len(KEYS))
    assert {key: [one["value"] for one in seen if one["key"] == key] for key in KEYS} == dict.fromkeys(KEYS, written)
    assert [len(change["cursor"].split(".")) for change in (seen[0], seen[-1])] == [1, 4]
    assert wire.ask("SET", HIGH, "last") == OK
    with events(node, "watched/key?prefix=true&cursor=now", {"Last-Event-ID": seen[-1]["cursor"]}) as stream:
        assert changes(stream, 1)[0]["value"] == "last"


def test_clients_of_a_leader_that_loses_its_replica_get_no_error():
    with running(6) as cluster:
        connect = create(cluster, "spreading")

        def writer(index):
            wire, numbers = connect(index), itertools.count()

            def step():
                assert wire.ask("SET", f"key:{next(numbers) % 100}", index) == OK

            return step

        with repeating(*map(writer, [*range(6)] * 2)):
            strong.split(cluster, "spreading", 16)


def test_renamed_collections_and_a_flush_survive_a_restart_after_splits(fresh):
    cluster = fresh
    connect = create(cluster, "renamed")
    wire, members = connect(), [f"{number:0100}" for number in range(2000)]
    assert wire.ask("FLUSHDB") == OK
    for source, target in zip(KEYS, reversed(KEYS), strict=True):
        assert pipelined(wire, ["RPUSH", source, *members], ["RENAME", source, f"{{{target}}}list"]) == [2000, OK]
    expected = contents(client(cluster.nodes[0], "renamed"))
    size = strong.bucket(cluster.nodes[0], "renamed")["shards"][0]["bytes"]
    fetched = total(cluster, "shard_pages_fetched_total")
    strong.split(cluster, "renamed", 8)
    assert total(cluster, "shard_pages_fetched_total") == fetched, "a split copies no shard"
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.launch()
    for node in cluster.nodes:
        node.wait()
    strong.wait_until_whole(cluster)
    assert len(expected) == len(KEYS) and contents(client(cluster.nodes[1], "renamed")) == expected
    sizes = lambda: [shard["bytes"] for shard in strong.bucket(cluster.nodes[0], "renamed")["shards"]]
    wait_until("each shard has one list", lambda: all(size / 10 < bytes < size / 6 for bytes in sizes()))


def test_busy_leader_splits_its_shard():
    with running(1) as cluster:
        connect = create(cluster, "busy", "shards=auto", "shard_bytes=2GiB")
        work = "for _ = 1, 200000 do end return redis.call('INCR', KEYS[1])"

        def caller():
            wire = connect()
            return lambda: wire.ask("EVAL", work, 1, random.choice(KEYS))

        with repeating(*(caller() for _ in range(16))):
            wait_until("it has split", lambda: len(strong.bucket(cluster.nodes[0], "busy")["shards"]) > 1)


def test_halves_know_the_keys_that_were_in_use(cluster):
    wire = create(cluster, "used", "max_bytes=8MiB", "eviction=allkeys-lru")()
    hot = list(BALLAST)[:100]
    assert wire.ask("MSET", *pairs([f"cold:{number}" for number in range(1000)], "x" * 2000)) == OK
    time.sleep(0.01)
    assert None not in wire.ask("MGET", *hot)
    leader = strong.leader(cluster, "used")
    strong.split(cluster, "used", 2)
    slipring("bucket", "set", "used", "--set", "max_bytes=1MiB", node=leader)
    wait_until("most keys are evicted", lambda: wire.ask("DBSIZE") < 800)
    # The other half may have a new leader by now.
    assert wire.ask("EXISTS", *hot) > 35


@pytest.mark.parametrize("first_name", [LOW, HIGH], ids=["renamed", "in place"])
def test_split_into_unequal_halves_evicts_nothing(cluster, first_name):
    name = f"unequal-{KEYS.index(first_name)}"
    wire = create(cluster, name, "max_bytes=12MiB", "eviction=allkeys-lru")()
    for _ in range(10):
        wire.ask("RPUSH", first_name, *[bytes(1000)] * 1000)
    assert wire.ask("RENAME", first_name, HIGH) == OK
    strong.split(cluster, name, 2)
    assert [wire.ask("DBSIZE"), wire.ask("LLEN", HIGH)] == [len(BALLAST) + 1, 10_000]


def test_conversion_to_a_number_of_shards_ends_the_splitting(cluster):
    node = cluster.nodes[0]
    strong.create(cluster, "fewer", "shards=auto")
    slipring("bucket", "convert", "fewer", "--set", "shards=2", node=node)
    wait_until("it is converted", lambda: len(strong.bucket(node, "fewer")["shards"]) == 2)
    assert strong.bucket(node, "fewer")["shard_bytes"] is None
    assert "bucket set" in slipring("bucket", "convert", "fewer", "--set", "shards=auto", node=node, check=False).stderr


def test_converted_and_restored_buckets_keep_the_order_of_pipelines(cluster, tmp_path):
    node = cluster.nodes[0]
    create(cluster, "ordered")
    slipring("bucket", "convert", "ordered", "--set", "shards=8", "--wait", node=node)
    backup("create", tmp_path, "--bucket", "ordered", node=node)
    backup("restore", tmp_path, "--bucket", "ordered", "--as", "restored", node=node)
    for name in ("ordered", "restored"):
        described = strong.bucket(node, name)
        assert (len(described["shards"]), described["shard_bytes"]) == (8, None)
        writer, reader = (Wire(node.redis_port, described["number"], timeout=PATIENCE) for _ in range(2))
        with repeating(lambda writer=writer: pipelined(writer, *(["INCR", key] for key in KEYS))):
            rows = [[int(count) for count in reader.ask("MGET", *KEYS)] for _ in range(100)]
        assert all(row == sorted(row, reverse=True) for row in rows)


def test_long_pipeline_of_large_values_is_answered_in_order(cluster):
    wire = create(cluster, "pages", "shards=8")()
    slipring("bucket", "set", "pages", "--set", "shards=auto", node=cluster.nodes[0])
    values = [b"%d" % number * 50_000 for number in range(10, 60)]
    assert [wire.ask("SET", number, value) for number, value in enumerate(values)] == [OK] * len(values)
    commands = [words for number in range(len(values)) for words in (["GET", number], ["INCR", "count"])]
    assert pipelined(wire, *commands) == [reply for count, value in enumerate(values, 1) for reply in (value, count)]


def test_one_large_key_splits_a_bucket_only_once(cluster):
    number = strong.create(cluster, "lopsided", "shards=auto", "shard_bytes=64KiB")
    strong.client(cluster.nodes[0], number).set("large", bytes(1 << 20))
    described = lambda: strong.bucket(cluster.nodes[0], "lopsided")
    wait_until("it has split", lambda: len(described()["shards"]) == 2 and not described()["is_splitting"])
    time.sleep(3)
    assert (len(described()["shards"]), described()["is_splitting"]) == (2, False)
    assert "2 (auto)" in slipring("bucket", "list", node=cluster.nodes[0]).stdout


def test_nodes_of_a_large_shard_and_the_leader_of_a_hot_one_get_fewer_others():
    with running(5) as cluster:
        node, wire = cluster.nodes[0], create(cluster, "uneven")()
        strong.split(cluster, "uneven", 8)
        slipring("bucket", "set", "uneven", "--set", "shard_bytes=1MiB", node=node)
        assert wire.ask("SET", LOW, bytes(4 << 20)) == OK

        def holders():
            shards = strong.bucket(node, "uneven")["shards"]
            return [{replica["node"] for replica in shard["replicas"]} for shard in shards]

        def has_room():
            large, *others = holders()
            return all(len(large & nodes) == 1 for nodes in others)

        def leads_alone():
            *others, hot = (shard["leader"] for shard in strong.bucket(node, "uneven")["shards"])
            return hot is not None and None not in others and hot not in others

        wait_until("the other shards have left the nodes of the large one", has_room)
        with repeating(lambda: pipelined(wire, *[["INCR", HIGH]] * 500)):
            wait_until("the hot shard's leader leads no other", leads_alone)


def test_backups_span_a_split_and_keep_the_setting(tmp_path):
    with running(3) as cluster, running(1) as other:
        node, wire = cluster.nodes[0], create(cluster, "saved")()
        backup("schedule", tmp_path, "--every", "1h", node=node)
        wait_until("a backup ends", lambda: backup("status", node=node)["last"])
        assert wire.ask("MSET", *pairs(KEYS, "before")) == OK
        before = int(time.time() * 1000) + 100
        wait_until_covered(before, tmp_path)
        strong.split(cluster, "saved", 2)
        backup("create", tmp_path, node=node)
        assert wire.ask("MSET", *pairs(KEYS, "after")) == OK
        after = int(time.time() * 1000) + 100
        wait_until_covered(after, tmp_path)
        for name, moment in [("before", before), ("after", after)]:
            backup("restore", tmp_path, "--bucket", "saved", "--as", name, "--at", moment, node=other.nodes[0])
            restored = client(other.nodes[0], name)
            assert (restored.mget(KEYS), restored.dbsize()) == ([name.encode()] * len(KEYS), len(BALLAST) + len(KEYS))
        assert strong.bucket(other.nodes[0], "after")["shard_bytes"] == 1 << 30


def test_bucket_of_a_service_splits_while_it_is_used(cluster):
    strong.create(cluster, "mail", "service=queue")
    queues = [Queue(node, key, "mail") for node, key in zip(itertools.cycle(cluster.nodes), KEYS)]
    sent, received = {queue: [] for queue in queues}, {queue: [] for queue in queues}

    def take(queue):
        messages = queue.receive(count=100 if stopped else 1, lease_ms=3_600_000)
        received[queue] += [message["body"] for message in messages]
        return messages and queue("acknowledge", receipts=[message["receipt"] for message in messages]) is not None

    def work():
        for queue in queues:
            bodies = [f"{len(sent[queue]) + number:0500}" for number in range(3)]
            queue.send(*bodies)
            sent[queue] += bodies
            take(queue)

    stopped = False
    with repeating(work):
        strong.split(cluster, "mail", 4)
    stopped = True
    for queue in queues:
        while take(queue):
            pass
    assert received == sent


def test_bad_setting_names_the_next_step(cluster):
    node = cluster.nodes[0]
    strong.create(cluster, "fixed", "shards=1")
    for name, settings, advice in [
        ("cache", ["shards=auto"], "bucket convert"),
        ("fixed", ["shard_bytes=1GiB"], "needs shards=auto"),
        ("fixed", ["shards=auto", "shard_bytes=1"], "at least"),
        ("fixed", ["shards=auto", "shard_bytes=large"], "shard_bytes"),
        ("fixed", ["shards=auto", "reads=lease"], "one after the other"),
    ]:
        fields = [word for setting in settings for word in ("--set", setting)]
        done = slipring("bucket", "set", name, *fields, node=node, check=False)
        assert done.returncode == 1 and advice in done.stderr, done.stderr
    assert strong.bucket(node, "fixed")["shard_bytes"] is None
    slipring("bucket", "set", "fixed", "--set", "shards=auto", node=node)
    slipring("bucket", "set", "fixed", "--set", "shards=1", node=node)
    assert strong.bucket(node, "fixed")["shard_bytes"] is None

"""FLUSHDB: every key acknowledged before is gone, on every replica, fast, and nothing else is."""

import os
import signal
import threading
import time

import pytest
import redis

from conftest import Cluster, answered, freeze, http, is_passing, wait_until
from operated import metric

CACHE, DURABLE = 1, 0


def client(node, db=DURABLE):
    return redis.Redis(port=node.redis_port, db=db, decode_responses=True, socket_timeout=60)


def fill(through, names, **options):
    pipe = through.pipeline(transaction=False)
    for name in names:
        pipe.set(name, "0123456789012345678901234567890123456789", **options)
    pipe.execute()


def left(nodes, db=DURABLE):
    """Every key that any node still shows."""
    return sorted({key for node in nodes for key in client(node, db).scan_iter(count=1000)})


def requests(cluster):
    return sum(metric(node, f"requests_{kind}_total") for node in cluster.nodes for kind in ("alone", "coordinated"))


def create_cache(cluster):
    assert http(cluster.nodes[0], "POST", "/v1/buckets", data=b'{"name": "cache", "preset": "cache"}')[0] in (200, 201)
    for node in cluster.nodes:
        wait_until("the bucket is known", lambda: client(node, CACHE).dbsize() == 0)


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster(3)
    create_cache(cluster)
    yield cluster
    cluster.close()


@pytest.mark.parametrize("db", [DURABLE, CACHE])
def test_flushdb_empties_a_bucket_fast_and_leaves_the_others(cluster, db):
    through, others = client(cluster.nodes[0], db), client(cluster.nodes[0], CACHE - db)
    fill(others, ["other"])
    for first in range(0, 30_000, 1_000):
        fill(through, [f"key-{number}" for number in range(first, first + 1_000)])
    fill(through, [f"short-{number}" for number in range(500)], px=1)
    fill(through, [f"ends-{number}" for number in range(500)], ex=1000)
    through.incr("counter")
    filled = requests(cluster)
    assert through.flushdb() is True
    flushed = requests(cluster)
    # Each node counts its own copy. One of three copies may still lack the last deletions.
    wait_until("no key is counted", lambda: [client(node, db).dbsize() for node in cluster.nodes] == [0] * 3)
    assert left(cluster.nodes, db) == [] and through.get("key-7") is None
    assert others.get("other") is not None
    assert filled >= 30_000 and flushed - filled < 1_000, "a flush deletes whole pages, with no request for each key"
    assert through.incr("counter") == 1, "a counter begins again"
    assert through.set("key-7", "again") and client(cluster.nodes[2], db).get("key-7") == "again"
    through.flushall()
    wait_until("no key is shown", lambda: left(cluster.nodes, db) == [] and others.get("other") is None)


def test_flush_deletes_earlier_keys_and_keeps_later_ones(cluster):
    through = client(cluster.nodes[0])
    acked, stop = [], threading.Event()

    def write(number):
        own, count = client(cluster.nodes[number % 3]), 0
        while not stop.is_set():
            own.set(f"writer-{number}-{count}", "v")
            acked.append((f"writer-{number}-{count}", time.monotonic()))
            count += 1

    fill(through, [f"key-{number}" for number in range(10_000)])
    writers = [threading.Thread(target=write, args=(number,)) for number in range(4)]
    for writer in writers:
        writer.start()
    try:
        for _ in range(3):
            wait_until("clients write", lambda already=len(acked): len(acked) > already + 300)
            began = time.monotonic()
            client(cluster.nodes[1]).flushdb()
            ended = time.monotonic()
            wait_until("clients write on", lambda already=len(acked): len(acked) > already + 300)
            before = {key for key, at in acked if at < began}
            # A scan reads one of three copies, and a busy one may still lack the last deletions.
            wait_until("no earlier key is shown", lambda: not any(
                key in before or key.startswith("key-") for key in left(cluster.nodes)))
            # Those that began after it had ended, which each writer does with its second key from then on.
            after = {key for key, at in acked if at > ended + 0.5}
            assert after <= set(left(cluster.nodes)), "a later write is lost"
    finally:
        stop.set()
        for writer in writers:
            writer.join()
    through.flushdb()


def test_keys_that_one_replica_lacks_go_as_well(fresh):
    """The first node is paused during writes, and clears the bucket as soon as it continues."""
    first, second = fresh.nodes[0], fresh.nodes[1]
    fill(client(first), [f"old-{number}" for number in range(300)])
    wait_until("all are stored", lambda: client(second).dbsize() == 300)
    freeze(first.process)
    try:
        for number in range(300):
            answered(lambda: wait_until("it is acknowledged", lambda: client(second).set(f"new-{number}", "v")))
    finally:
        os.kill(first.process.pid, signal.SIGCONT)
    # Right after its pause, the node closes connections that have sent a command.
    wait_until("the bucket is cleared", lambda: client(first).flushdb())
    wait_until("no key is shown", lambda: left(fresh.nodes) == [])
    fresh.wait_until_repaired()
    assert left(fresh.nodes) == [], "hints and exchanges bring nothing back"


def test_flush_without_quorum_is_refused_and_changes_nothing(fresh):
    nodes = fresh.nodes
    fill(client(nodes[0]), [f"key-{number}" for number in range(500)])
    wait_until("all are stored", lambda: client(nodes[1]).dbsize() == 500)
    nodes[1].kill()
    nodes[2].kill()
    with pytest.raises(redis.ResponseError, match="NOREPLICAS .*nothing was done"):
        wait_until("the first node knows", lambda: client(nodes[0]).flushdb(),
                   is_passing=lambda error: is_passing(error) and not str(error).startswith("NOREPLICAS "))
    nodes[1].start()
    wait_until("a majority is back", lambda: client(nodes[0]).dbsize() == 500)
    answered(lambda: client(nodes[0]).flushdb())
    wait_until("no key is shown", lambda: left(nodes[:2]) == [])
    nodes[2].start()
    fresh.wait_until_whole()
    fresh.wait_until_repaired()
    assert left(nodes) == [] and client(nodes[2]).dbsize() == 0, "the one that was away brings nothing back"


def test_a_node_alone_gives_back_what_it_held():
    cluster = Cluster(1)
    try:
        create_cache(cluster)
        for db in (DURABLE, CACHE):
            through = client(cluster.nodes[0], db)
            for first in range(0, 10_000, 1_000):
                fill(through, [f"key-{number}" for number in range(first, first + 1_000)])
            full = through.info("memory")["used_memory"]
            assert through.flushdb() and through.dbsize() == 0 and left(cluster.nodes, db) == []
            assert db == DURABLE or through.info("memory")["used_memory"] < full / 100
        cluster.nodes[0].kill()
        cluster.nodes[0].start()
        wait_until("it serves", lambda: client(cluster.nodes[0]).dbsize() == 0)
        assert left(cluster.nodes) == []
    finally:
        cluster.close()

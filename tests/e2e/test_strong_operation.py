"""Strong buckets while nodes come and go."""

import contextlib
import signal
import threading
import time

import pytest
import redis

from conftest import Cluster, answered, is_passing, slipring, wait_until
from operated import metric
from strong import bucket, client, create, leader, status, wait_until_whole

MIB = 1024 * 1024


@pytest.fixture
def single():
    cluster = Cluster(1)
    yield cluster
    cluster.close()


@contextlib.contextmanager
def counting(node, number):
    """Increments a key during the block, and checks afterwards that each increment has counted exactly once."""
    db, is_over, seen, unknown = client(node, number), threading.Event(), [], []

    def count():
        while not is_over.is_set():
            try:
                seen.append(db.incr("count"))
            except redis.RedisError as error:
                if not is_passing(error):
                    seen.append(error)
                unknown.extend([] if str(error).startswith("NOREPLICAS") else [error])

    before, thread = int(answered(lambda: db.get("count")) or 0), threading.Thread(target=count)
    thread.start()
    try:
        yield seen
        done = len(seen)
        wait_until("writes go on", lambda: len(seen) > done + 5)
    finally:
        is_over.set()
        thread.join()
    assert seen == sorted(set(seen))
    assert len(seen) <= int(answered(lambda: db.get("count"))) - before <= len(seen) + len(unknown)


def fill(node, number, count=3000):
    assert answered(lambda: client(node, number).mset({f"{{a}}{n}": f"value {n}" for n in range(count)}))


def check_filled(node, number, count=3000):
    values = answered(lambda: client(node, number).mget([f"{{a}}{n}" for n in range(count)]))
    assert values == [f"value {n}".encode() for n in range(count)]


def voters(node, name):
    return [sum(replica["is_voter"] for replica in shard["replicas"]) for shard in bucket(node, name)["shards"]]


def test_bucket_grows_from_one_node_and_shrinks_again(single):
    number, first = create(single, "strong", "shards=4"), single.nodes[0]
    fill(first, number)
    with counting(first, number):
        for _ in range(3):
            single.join()
        single.wait_until_whole()
        wait_until_whole(single)
        assert voters(first, "strong") == [3] * 4
        wait_until("leaders are spread", lambda: len({s["leader"] for s in bucket(first, "strong")["shards"]}) > 1)
        slipring("layout", "commit", "--split", node=first)
        slipring("bucket", "set", "strong", "--replicas", "1", "--force", node=first)
        single.wait_until_whole()
        wait_until(
            "one copy is left", lambda: [len(s["replicas"]) for s in bucket(first, "strong")["shards"]] == [1] * 4
        )
    check_filled(single.nodes[3], number)
    assert client(first, number).dbsize() == 3001
    wait_until("the other copies are gone", lambda: sum(node["own"]["keys"] for node in status(first)["nodes"]) == 3001)


def test_writes_count_once_while_leaders_fail(fresh):
    number = create(fresh, "strong")
    for fault in ("kill", "stop", "pause"):
        leading = leader(fresh, "strong")
        with counting(next(node for node in fresh.nodes if node is not leading), number) as seen:
            wait_until("writes run", lambda seen=seen: len(seen) > 5)
            leading.process.send_signal(
                {"kill": signal.SIGKILL, "stop": signal.SIGTERM, "pause": signal.SIGSTOP}[fault]
            )
        if fault == "pause":
            leading.process.send_signal(signal.SIGCONT)
        else:
            leading.process.wait()
            leading.start()
        wait_until_whole(fresh)
    count = wait_until("the node answers", lambda: client(fresh.nodes[0], number).get("count"))
    for node in fresh.nodes:
        node.kill()
    for node in [node.launch() for node in fresh.nodes]:
        node.wait()
    assert answered(lambda: client(fresh.nodes[1], number).get("count")) == count


def test_minority_answers_only_local_reads(fresh):
    number, left = create(fresh, "strong"), fresh.nodes[0]
    db = client(left, number, single_connection_client=True)
    db.set("key", "value")
    wait_until(
        "all have the write", lambda: all(r["lag"] == 0 for r in bucket(left, "strong")["shards"][0]["replicas"])
    )
    for node in fresh.nodes[1:]:
        node.kill()
    with pytest.raises(redis.ResponseError, match="^NOREPLICAS .*majority"):
        db.get("key")
    db.execute_command("SLIPRING.ACKS", 1, 2)
    assert db.get("key") == b"value"


def test_replica_that_fell_out_of_the_log_fetches_pages(fresh):
    number = create(fresh, "strong", "shards=16")
    away, db = fresh.nodes[2], client(fresh.nodes[0], number)
    fill(fresh.nodes[0], number)
    db.set("{a}gone", "soon")
    away.kill()
    answered(lambda: db.get("{a}gone"))
    db.delete("{a}gone")
    # A leader keeps its log for a follower until that one has been silent for a second.
    time.sleep(2)
    for step in range(12):
        db.set("{a}large", bytes([step]) * MIB)
    away.start()
    wait_until_whole(fresh)
    assert metric(away, "shard_pages_fetched_total") > 0
    own = client(away, number, single_connection_client=True)
    own.execute_command("SLIPRING.ACKS", 1, 2)
    for node in fresh.nodes[:2]:
        node.kill()
    assert own.mget("{a}gone", "{a}large", "{a}7") == [None, bytes([11]) * MIB, b"value 7"]


def test_dead_leader_is_replaced(fresh):
    number = create(fresh, "strong")
    fill(fresh.nodes[0], number)
    dead = leader(fresh, "strong")
    spare = fresh.join(("--spare",))
    fresh.wait_until_whole()
    dead.kill()
    fresh.nodes.remove(dead)
    with counting(spare, number):
        wait_until(
            "the node is replaced",
            lambda: slipring("replace", dead.peer, "--by", spare.peer, node=spare, check=False).returncode == 0,
        )
        fresh.wait_until_whole()
        wait_until_whole(fresh)
    fresh.nodes[0].kill()
    check_filled(spare, number)


def test_survivor_is_recovered(fresh):
    number = create(fresh, "strong", "shards=2")
    fill(fresh.nodes[0], number)
    fresh.wait_until_three_vote()
    wait_until_whole(fresh)
    left, *lost = fresh.nodes
    for node in fresh.nodes:
        node.kill()
    slipring("recover", "--data", str(left.data), *[word for node in lost for word in ("--lost", node.peer)])
    fresh.nodes = [left.start()]
    check_filled(left, number)
    with counting(left, number):
        fresh.wait_until_whole()
    assert min(shard["revision"] for shard in bucket(left, "strong")["shards"]) > 10**15


def test_shard_without_any_copy_begins_again(fresh):
    number = create(fresh, "strong", "replicas=1")
    dead = leader(fresh, "strong")
    fresh.wait_until_three_vote()
    dead.kill()
    fresh.nodes.remove(dead)
    removal = ("remove", dead.peer, "--lost", "--force")
    wait_until("the node is given up", lambda: slipring(*removal, node=fresh.nodes[0], check=False).returncode == 0)
    with counting(fresh.nodes[0], number):
        fresh.wait_until_whole()


def test_deleted_bucket_leaves_no_replica(tmp_path):
    key = tmp_path / "key"
    key.write_bytes(bytes(range(32)))
    cluster = Cluster(1, ("--disk-key-file", str(key)))
    with contextlib.closing(cluster):
        number, node = create(cluster, "strong"), cluster.nodes[0]
        fill(node, number)
        node.kill()
        assert not any(b"value 7" in file.read_bytes() for file in node.data.rglob("*") if file.is_file())
        check_filled(node.start(), number)
        slipring("bucket", "delete", "strong", "--yes", node=node)
        assert metric(node, "shard_replicas") == 0
        assert client(node, create(cluster, "strong")).dbsize() == 0

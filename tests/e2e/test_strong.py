"""Strong buckets through the Redis port: commands, transactions, and their refusals."""

import time
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

import pytest
import redis

from conftest import PATIENCE, http, slipring, wait_until
from strong import client, create, leader
from test_differential import differences, random_commands

MIB = 1024 * 1024


@pytest.fixture(scope="module")
def number(cluster):
    return create(cluster, "one")


@pytest.fixture(scope="module")
def sharded(cluster):
    return create(cluster, "four", "shards=4")


@pytest.fixture(params=["leader", "follower"])
def db(request, cluster, number):
    leading = leader(cluster, "one")
    node = next(node for node in cluster.nodes if (node is leading) == (request.param == "leader"))
    db = client(node, number, decode_responses=True, single_connection_client=True)
    db.flushdb()
    return db


def send(db, *commands):
    """The reply to each command, with errors as text."""
    replies = []
    for command in commands:
        db.connection.send_command(*command.split())
        try:
            replies.append(db.connection.read_response())
        except redis.ResponseError as error:
            replies.append(f"error: {error}")
    return replies


@pytest.mark.feature_28
@pytest.mark.feature_67
def test_every_node_reads_the_last_write(cluster, number):
    clients = [client(node, number) for node in cluster.nodes]
    for step in range(60):
        clients[step % 3].set("last", step)
        assert [int(other.get("last")) for other in clients] == [step] * 3


def test_increments_through_all_nodes_are_distinct(cluster, number):
    def count(node):
        db = client(node, number)
        return [db.incr("distinct") for _ in range(100)]

    with ThreadPoolExecutor(6) as pool:
        assert sorted(n for part in pool.map(count, cluster.nodes * 2) for n in part) == list(range(1, 601))


def test_commands_on_several_keys_need_no_hash_tag(db):
    assert db.msetnx({"a": "1", "b": "2"})
    assert not db.msetnx({"c": "3", "b": "4"})
    assert db.rename("a", "d")
    assert db.copy("d", "e")
    assert db.bitop("OR", "f", "d", "b") == 1
    assert db.mget("a", "b", "c", "d", "e", "f") == [None, "2", None, "1", "1", "3"]
    assert (db.dbsize(), sorted(db.keys()), db.delete("b", "b", "d")) == (4, ["b", "d", "e", "f"], 2)


@pytest.mark.parametrize("protocol", [2, 3])
def test_commands_reply_as_redis_does(cluster, number, real_redis, protocol):
    options = {"decode_responses": True, "encoding_errors": "surrogateescape", "protocol": protocol}
    theirs = redis.Redis(port=real_redis, **options)
    theirs.config_set("rdbcompression", "no")
    # A prefix without braces is no hash tag, so the commands on several keys span slots.
    commands = random_commands(protocol, 1000, "spread")
    assert differences([client(node, number, **options) for node in cluster.nodes], theirs, commands) == []


def test_limiter_counts_exactly(cluster):
    number = create(cluster, "exact", "service=limiter")

    def ask(node):
        db = client(node, number)
        return sum(db.execute_command("CL.THROTTLE", "user", 49, 1, 3600)[0] == 0 for _ in range(30))

    with ThreadPoolExecutor(3) as pool:
        assert sum(pool.map(ask, cluster.nodes)) == 50


def test_thousands_of_keys_are_written_and_cleared(db):
    assert db.mset({f"key{n}": n for n in range(6000)})
    assert db.dbsize() == len(set(db.scan_iter(count=1000))) == 6000
    assert db.flushdb()
    assert (db.dbsize(), db.keys()) == (0, [])


def test_exec_keeps_the_order_of_replies(db):
    queued = ["SET a x", "PING", "INCR a", "MSETNX b 1 a 2", "MSETNX b 1 c 2", "SET a", "MGET a b c", "DBSIZE"]
    assert "EXECABORT" not in str(send(db, "MULTI", *queued[:5], *queued[6:]))
    ok, pong, error, *rest = send(db, "EXEC")[0]
    assert (ok, pong, str(error)) == ("OK", "PONG", "value is not an integer or out of range")
    assert rest == [0, 1, ["x", "1", "2"], 3]
    assert "previous errors" in send(db, "MULTI", "DEL a", queued[5], "EXEC")[-1]
    assert send(db, "MULTI", "EXEC", "GET a") == ["OK", [], "x"]


@pytest.mark.parametrize("change", [["SET a 2"], ["DEL a"], ["SET new 1", "DEL new"], ["PEXPIRE a 60000"], ["FLUSHDB"]])
def test_exec_fails_after_a_change_of_a_watched_key(db, cluster, number, change):
    other = client(cluster.nodes[1], number, single_connection_client=True)
    with other.pubsub() as listener:
        listener.subscribe("news")
        listener.get_message(timeout=PATIENCE)
        send(db, "SET a 1", "WATCH a new")
        send(other, *change)
        assert send(db, "MULTI", "SET b 1", "PUBLISH news early", "EXEC", "GET b")[-2:] == [None, None]
        replies = send(db, "WATCH a new", "MULTI", "SET b 1", "PUBLISH news late", "EXEC")
        assert replies[-1] == ["OK", 1]
        assert listener.get_message(timeout=PATIENCE)["data"] == b"late"


def test_watch_ends_as_in_redis(db):
    for end in (["UNWATCH"], ["MULTI", "DISCARD"], ["MULTI", "EXEC"], ["MULTI", "SET", "EXEC"]):
        assert send(db, "WATCH a", *end, "SET a 1", "MULTI", "GET a", "EXEC")[-1] == ["1"]
    assert send(db, "WATCH a", "SET a 2", "MULTI", "EXEC")[-1] is None
    send(db, "SET a 1 PX 100", "WATCH a")
    time.sleep(0.15)
    assert send(db, "MULTI", "PING", "EXEC")[-1] is None


def test_transfers_keep_the_sum(cluster, number):
    names = [f"account{n}" for n in range(4)]
    client(cluster.nodes[0], number).mset(dict.fromkeys(names, 100))

    def transfer(worker):
        db = client(cluster.nodes[worker % 3], number)
        for step in range(15):
            source, target = names[(worker + step) % 4], names[(worker + step + 1) % 4]

            def move(pipe, source=source, target=target):
                have, has = map(int, pipe.mget(source, target))
                pipe.multi()
                pipe.set(source, have - worker).set(target, has + worker)

            db.transaction(move, source, target)
            assert sum(map(int, db.mget(names))) == 400

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(transfer, range(1, 7)))


def test_set_nx_px_is_a_lock_that_expires(db):
    assert db.set("lock", "first", nx=True, px=300)
    assert not db.set("lock", "second", nx=True, px=300)
    wait_until("the lock is free", lambda: db.set("lock", "second", nx=True, px=100))
    wait_until("the leader removes the expired key", lambda: db.dbsize() == 0)


def test_transaction_spans_two_shards(cluster, sharded):
    db = client(cluster.nodes[0], sharded, decode_responses=True, single_connection_client=True)
    assert send(db, "MSET a 1 b 2", "MSETNX a 3 b 4", "RENAME a b", "MGET a b") == ["OK", 0, "OK", [None, "1"]]
    assert send(db, "WATCH a", "MULTI", "SET a 5", "SET b 6", "EXEC")[-1] == ["OK", "OK"]
    assert db.mget("a", "b") == ["5", "6"]


def test_transaction_that_cannot_be_whole_is_refused(db):
    assert "after all commands with keys" in send(db, "MULTI", "FLUSHALL", "SET a 1", "EXEC")[-1]
    assert "another bucket" in send(db, "WATCH a", "SELECT 0", "MULTI", "SET a 1", "EXEC")[-1]
    assert db.get("a") is None


def test_entry_over_the_limit_does_nothing(db):
    with pytest.raises(redis.ResponseError, match="80 MiB; nothing was done, split it"):
        db.pipeline().set("small", 1).set("one", "x" * 41 * MIB).set("two", "x" * 41 * MIB).execute()
    assert db.dbsize() == 0
    assert db.set("one", "x" * 16 * MIB)
    assert len(db.get("one")) == 16 * MIB


def test_stale_etag_is_refused(cluster, number):
    path, node = "/v1/kv/one/tagged", cluster.nodes[2]
    assert http(node, "PUT", path, "-H", "If-None-Match: *", data=b"1")[0] in (200, 201, 204)
    assert http(node, "PUT", path, "-H", "If-None-Match: *", data=b"1")[0] == 412
    with urlopen(f"http://{node.http}{path}") as response:
        etag = response.headers["ETag"]
    statuses = [http(node, "PUT", path, "-H", f"If-Match: {etag}", data=b"2")[0] for _ in range(2)]
    assert statuses[0] < 300
    assert statuses[1] == 412


@pytest.mark.parametrize(
    ("setting", "words"),
    [
        ("shards=3", "1, 2, 4"),
        ("durability=buffered", "fsync"),
        ("write_acks=1", "majority"),
        ("replicas=all", "3 or 5"),
    ],
)
def test_impossible_policy_is_refused(cluster, setting, words):
    arguments = ("bucket", "create", "wrong", "--preset", "strong", "--set", setting)
    assert words in slipring(*arguments, node=cluster.nodes[0], check=False).stderr

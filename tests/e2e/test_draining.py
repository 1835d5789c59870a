"""Full disks: every service and port can still consume and delete its data, and then writes again."""

import base64
import contextlib
import functools
import itertools
import os
import shutil
import time

import grpc
import pytest
import redis
from botocore.exceptions import ClientError

import blobs
import leases
import s3
import strong
import test_grpc
from backups import backup
from conftest import wait_until
from operated import metric
from test_room import MIB, RESERVE, SmallDisks

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="mounts need root")

BUCKET = "strong"
HOUR = 3_600_000
# The elements of one request that fills or drains.
BATCH = 20
# The store frees its logs at the first rejections. The disk is full if it rejects writes for so long.
FULL_SECONDS = 3


class Rejected(Exception):
    """The request has had no effect for lack of room.

    A full leader hands its shard over. If the next leader rejects a repeated write, the reply is "unknown". That counts as a
    rejection here: the drain would find the data of such a write, and itself accepts no error.
    """


def text(size=4000):
    """A value that the store cannot compress."""
    return base64.urlsafe_b64encode(os.urandom(size * 3 // 4)).decode()


class Ports:
    """Clients of all ports of one node. Each raises `Rejected` if the disk is full."""

    def __init__(self, cluster):
        self.node = cluster.nodes[-1]
        self.strong = strong.client(self.node, strong.create(cluster, BUCKET), decode_responses=True)
        self.quorum = strong.client(self.node, 0, decode_responses=True)
        self.remote = test_grpc.Client(self.node)

    def redis(self, *command, is_strong=True):
        try:
            return (self.strong if is_strong else self.quorum).execute_command(*command)
        except redis.ResponseError as error:
            if str(error).startswith(("OVERLOADED", "UNKNOWN")):
                raise Rejected(command[0], is_strong, error) from error
            raise

    def http(self, method, path, **fields):
        status, body = leases.ask(self.node, method, path, **fields)
        if status in (503, 504):
            raise Rejected(body)
        assert status in (200, 204), (status, body)
        return body

    def queue(self, action, **fields):
        return self.http("POST", f"/v1/queues/queue/{action}?bucket={BUCKET}", **fields)

    def grpc(self, method, **fields):
        try:
            return self.remote(method, bucket=BUCKET, **fields)
        except grpc.RpcError as error:
            if test_grpc.Refusal(error).kind == "overloaded":
                raise Rejected(error) from error
            raise

    @functools.cached_property
    def s3(self):
        client = s3.Port(self.node).s3
        client.create_bucket(Bucket="objects")
        return client


@contextlib.contextmanager
def small_cluster(size):
    with contextlib.closing(SmallDisks(size, (*RESERVE, *s3.FLAGS))) as cluster:
        ports = Ports(cluster)
        with contextlib.closing(ports.remote):
            yield cluster, ports


# Each way stores some data under a number, yields, and then removes that data. The oldest data goes first.


def redis_strings(ports, number, is_strong=True):
    value = text(80_000)
    ports.redis("SET", number, value, is_strong=is_strong)
    yield
    assert ports.redis("GETDEL", number, is_strong=is_strong) == value


def redis_quorum_strings(ports, number):
    return redis_strings(ports, number, is_strong=False)


def redis_long_keys(ports, _):
    keys = [text() for _ in range(4)]
    ports.redis("MSET", *(word for key in keys for word in (key, "value")))
    yield
    assert ports.redis("DEL", *keys) == len(keys)


def redis_hash(ports, number, is_strong=True):
    fields = {f"{number}-{index}": text() for index in range(BATCH)}
    ports.redis("HSET", "hash", *itertools.chain(*fields.items()), is_strong=is_strong)
    yield
    assert ports.redis("HDEL", "hash", *fields, is_strong=is_strong) == BATCH


def redis_quorum_hash(ports, number):
    return redis_hash(ports, number, is_strong=False)


def redis_list(ports, _):
    jobs = [text(1000) for _ in range(4 * BATCH)]
    ports.redis("RPUSH", "list", *jobs)
    yield
    for job in jobs[:4]:
        assert ports.redis("BLMOVE", "list", "taken", "LEFT", "RIGHT", 1) == job
        assert ports.redis("LREM", "taken", 1, job) == 1
    assert ports.redis("LPOP", "list", len(jobs) - 4) == jobs[4:]


def redis_sorted_set(ports, number):
    ports.redis("ZADD", "sorted", *(word for _ in range(BATCH) for word in (number, text(1000))))
    yield
    assert len(ports.strong.zpopmin("sorted", BATCH)) == BATCH


def redis_stream(ports, _):
    entry = ports.redis("XADD", "stream", "*", "job", text(40_000))
    yield
    if not ports.strong.xinfo_groups("stream"):
        ports.strong.xgroup_create("stream", "workers", 0)
    [[_, [(found, _)]]] = ports.strong.xreadgroup("workers", "worker", {"stream": ">"}, count=1)
    assert found == entry
    assert ports.redis("XACK", "stream", "workers", entry) == ports.redis("XDEL", "stream", entry) == 1


def redis_scripts(ports, number):
    add = "redis.call('HSET', 'job:' .. ARGV[1], 'data', ARGV[2]) redis.call('LPUSH', 'waiting', ARGV[1])"
    take = "local id = redis.call('RPOPLPUSH', 'waiting', 'active') redis.call('SET', 'lock:' .. id, ARGV[1]) return id"
    finish = "redis.call('DEL', 'job:' .. ARGV[1], 'lock:' .. ARGV[1]) return redis.call('LREM', 'active', 1, ARGV[1])"
    ports.redis("EVAL", add, 0, number, text(40_000))
    yield
    assert ports.redis("EVAL", take, 0, text(200)) == str(number)
    assert ports.redis("EVAL", finish, 0, number) == 1


def http_values(ports, number):
    ports.http("PUT", f"/v1/kv/{BUCKET}/{number}", job=text(80_000))
    yield
    ports.http("DELETE", f"/v1/kv/{BUCKET}/{number}")


def grpc_values(ports, number):
    ports.grpc("Kv/Put", key=b"%d" % number, value=os.urandom(80_000))
    yield
    assert ports.grpc("Kv/Delete", key=b"%d" % number).deleted


def http_transactions(ports, number):
    ports.http("POST", f"/v1/txn/{BUCKET}", then=[{"op": "put", "key": str(number), "value": text(80_000)}])
    yield
    operations = [{"op": "delete", "key": str(number)}, {"op": "add", "key": "finished", "delta": 1}]
    assert ports.http("POST", f"/v1/txn/{BUCKET}", then=operations)["results"][0]["deleted"]


def grpc_transactions(ports, number):
    ports.grpc("Transactions/Run", then=[{"key": b"%d" % number, "put": {"value": os.urandom(80_000)}}])
    yield
    operations = [{"key": b"%d" % number, "delete": {}}, {"key": b"finished", "add": 1}]
    assert ports.grpc("Transactions/Run", then=operations).results[0].deleted


def http_queue(ports, _):
    bodies = [text() for _ in range(BATCH)]
    ports.queue("send", messages=[{"body": body} for body in bodies])
    yield
    messages = ports.queue("receive", count=BATCH, lease_ms=HOUR)["messages"]
    assert [message["body"] for message in messages] == bodies
    ports.queue("acknowledge", receipts=[message["receipt"] for message in messages])


def grpc_queue(ports, _):
    bodies = [os.urandom(4000) for _ in range(BATCH)]
    ports.grpc("Queues/Send", queue="queue", messages=[{"body": body} for body in bodies])
    yield
    messages = ports.grpc("Queues/Receive", queue="queue", count=BATCH, lease_ms=HOUR).messages
    assert [message.body for message in messages] == bodies
    ports.grpc("Queues/Acknowledge", queue="queue", receipts=[message.receipt for message in messages])


def http_locks(ports, _):
    path = f"/v1/locks/{text()}?bucket={BUCKET}"
    token = ports.http("POST", path, ttl_ms=HOUR, holder=text(256))["token"]
    yield
    ports.http("DELETE", f"{path}&token={token}")


def grpc_locks(ports, _):
    name = text().encode()
    token = ports.grpc("Locks/Acquire", name=name, ttl_ms=HOUR, holder=text(256)).token
    yield
    ports.grpc("Locks/Release", name=name, token=token)


def http_blobs(ports, number):
    status, body, _ = blobs.ask(ports.node, "PUT", str(number), os.urandom(200_000))
    if status == 503:
        raise Rejected(body)
    assert status == 201, body
    yield
    assert blobs.ask(ports.node, "DELETE", str(number))[0] == 204


def s3_objects(ports, number):
    try:
        ports.s3.put_object(Bucket="objects", Key=str(number), Body=os.urandom(200_000))
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (503, 507), error
        raise Rejected(error) from error
    yield
    ports.s3.delete_object(Bucket="objects", Key=str(number))


WAYS = [
    *(redis_strings, redis_hash, redis_list, redis_sorted_set, redis_stream, redis_scripts),
    *(redis_quorum_strings, redis_quorum_hash),
    *(http_values, http_transactions, http_queue, http_locks, http_blobs),
    *(grpc_values, grpc_transactions, grpc_queue, grpc_locks),
    s3_objects,
]


def store(way, ports, number):
    """Returns the way, ready to remove its data, or None if the disk is full."""
    stored = way(ports, number)
    try:
        next(stored)
    except Rejected:
        return None
    return stored


def fill(way, ports):
    backlog = []
    accepted_at = time.monotonic()
    while time.monotonic() < accepted_at + FULL_SECONDS:
        if stored := store(way, ports, len(backlog)):
            backlog.append(stored)
            accepted_at = time.monotonic()
        else:
            time.sleep(0.1)
    return backlog


@pytest.mark.parametrize(
    ("way", "size"),
    [
        *((way, 1) for way in WAYS),
        (redis_list, 3),
        (redis_quorum_hash, 3),
        (http_queue, 3),
        (redis_long_keys, 1),
    ],
)
def test_disk_is_filled_drained_and_written_again(way, size):
    with small_cluster(size) as (_, ports):
        backlog = fill(way, ports)
        assert len(backlog) > 50
        for stored in backlog:
            next(stored, None)
        for number in range(len(backlog) // 3):
            wait_until("there is room again", functools.partial(store, way, ports, number))


def test_log_alone_does_not_keep_the_disk_full():
    with small_cluster(1) as (_, ports):
        # The log would keep 64 MiB of these writes to one key.
        for _ in range(1000):
            wait_until("the write fits", functools.partial(store, redis_strings, ports, 0))


def test_log_held_for_a_broken_archive_does_not_keep_the_disk_full(tmp_path):
    target = tmp_path / "volume"
    target.mkdir()
    with small_cluster(1) as (_, ports):
        backup("schedule", target, "--every", "1h", node=ports.node)
        wait_until("a backup ends", lambda: backup("status", node=ports.node)["last"])
        target.rename(tmp_path / "away")
        # The archive would hold 256 MiB of these writes to one key, for ten minutes.
        for _ in range(2000):
            wait_until("the write fits", functools.partial(store, redis_strings, ports, 0))
        (tmp_path / "away").rename(target)
        wait_until("the archive reports its gap", lambda: "has a gap" in ports.node.log.read_text())


def leave_free(cluster, mib):
    """Fills the disks as another program would."""

    def is_filled(node):
        with open(node.data / "filler", "ab") as filler:
            filler.write(bytes(max(0, shutil.disk_usage(node.data).free - mib * MIB)))
        return metric(node, "disk_free_bytes") < (mib + 0.5) * MIB

    for node in cluster.nodes:
        wait_until("the node knows its free space", functools.partial(is_filled, node))


CONSUMERS = """
    HDEL hash 1; SREM set 1; SPOP set; ZREM sorted 50; ZPOPMIN sorted; ZPOPMAX sorted; ZREMRANGEBYSCORE sorted 0 9;
    ZREMRANGEBYRANK sorted 0 0; HEXPIRE hash 1000 FIELDS 1 2; EXPIRE hash 1000; EXPIRE string 1000; GETEX string EX 500;
    HGETDEL hash FIELDS 1 3; HGETEX hash EX 1000 FIELDS 1 4
"""
STRONG_CONSUMERS = """
    LPOP list; RPOP list 2; BRPOP list 1; LMPOP 1 list LEFT; LTRIM list 1 -1; RPOPLPUSH list taken; BZPOPMIN sorted 1;
    XGROUP CREATE stream group 0; XREADGROUP GROUP group one COUNT 50 STREAMS stream >; XCLAIM stream group two 0 1-0;
    XAUTOCLAIM stream group three 0 0; XACK stream group 2-0; XACKDEL stream group IDS 1 3; XDELEX stream IDS 1 4;
    XTRIM stream MAXLEN 90; XGROUP DESTROY stream group;
    RENAME list renamed; DEL renamed stream
"""


@pytest.mark.parametrize("size", [1, 3])
def test_scarce_room_admits_consumers_and_no_producers(size):
    with small_cluster(size) as (cluster, ports):
        backlog = [store(way, ports, number) for number, way in enumerate(WAYS) if not way.__name__.startswith("redis")]
        for db in (ports.strong, ports.quorum):
            db.set("string", text())
            db.hset("hash", mapping={number: text(200) for number in range(100)})
            db.sadd("set", *range(1000))
            db.zadd("sorted", {number: number for number in range(1000)})
        ports.strong.rpush("list", *(text(200) for _ in range(100)))
        ports.strong.eval("for id = 1, 100 do redis.call('XADD', 'stream', id, 'job', ARGV[1]) end", 0, text(200))
        ports.queue("send", messages=[{"body": "last", "attempts": 1}])
        lock = f"/v1/locks/held?bucket={BUCKET}"
        token = ports.http("POST", lock, ttl_ms=HOUR)["token"]
        # No deletion makes this ample, and it is also too little for copies of other replicas.
        leave_free(cluster, 11)

        assert [way.__name__ for way in WAYS if store(way, ports, 1000)] == []
        mixed = ports.strong.pipeline(transaction=False).lpop("list").rpush("list", text()).lpop("list")
        assert [isinstance(reply, str) for reply in mixed.execute(raise_on_error=False)] == [True, False, True]
        with pytest.raises(redis.ResponseError, match="OVERLOADED"):
            ports.strong.pipeline().delete("absent").rpush("list", text()).expire("list", 1000).execute()
        with pytest.raises(Rejected):
            ports.redis("EVAL", "redis.call('LPOP', 'list') redis.call('SET', 'result', ARGV[1])", 0, text(2 * MIB))
        assert ports.strong.llen("list") == 98

        assert all(ports.strong.pipeline().lpop("list").set("running", text(1000)).execute())
        for line in CONSUMERS.split(";"):
            assert ports.redis(*line.split()) and ports.redis(*line.split(), is_strong=False), line
        for line in STRONG_CONSUMERS.split(";"):
            assert ports.redis(*line.split()), line
        for stored in backlog:
            next(stored, None)
        ports.http("PUT", lock, token=token, ttl_ms=HOUR)
        receipts = [ports.queue("receive", lease_ms=HOUR)["messages"][0]["receipt"]]
        ports.queue("extend", receipts=receipts, lease_ms=HOUR)
        ports.queue("release", receipts=receipts)
        assert ports.queue("redrive", count=1)["moved"] == 1
        ports.s3.delete_bucket(Bucket="objects")
        assert ports.strong.flushdb() and ports.quorum.flushdb()

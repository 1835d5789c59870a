"""The disaster drill: every kind of state is copied under writes, the cluster is destroyed, and clients read the copies."""

import concurrent.futures
import contextlib
import json
import random
import threading
import types

import pytest
import redis

import s3
import sources
from backups import backup, running
from conftest import http, slipring, wait_until
from purging import described
from states import Queue, ask, fill_siblings, siblings
from test_backup_s3 import MINIO, at, serving

pytestmark = [pytest.mark.feature_69, pytest.mark.skipif(not MINIO.exists(), reason="MinIO is not installed")]
TARGET = "s3://backups/drill"
S3_PORT = ("--s3-port", "0")
POLICIES = {
    "strong": ("--preset", "strong"),
    "sharded": ("--preset", "strong", "--set", "shards=4"),
    "settings": ("--preset", "everywhere"),
    "carts": ("--set", "on_conflict=siblings"),
}
STRONG = ("strong", "sharded")
WITH_TYPES = ("default", "settings", *STRONG)
EXPORTED = [word for number, name in enumerate([*WITH_TYPES, "carts"]) for word in ("--bucket", f"{number}={name}")]
PHOTOS = {"Bucket": "photos"}


def client(node, bucket, **login):
    number = wait_until(f"the node has {bucket}", lambda: described(node, bucket))["number"]
    connected = sources.client(node.redis_port, number, **login)
    wait_until(f"{bucket} serves", lambda: connected.get("absent") is None)
    return connected


def create_buckets(node):
    for name, policy in POLICIES.items():
        slipring("bucket", "create", name, *policy, node=node)


def lock(node, name, bucket="locks"):
    return ask(node, "POST", f"/v1/locks/{name}?bucket={bucket}", ttl_ms="1h", holder="ada")["token"]


def holder(node, bucket):
    held = ask(node, "GET", f"/v1/locks/held?bucket={bucket}")
    return held["token"], held["holder"]


def is_allowed(node):
    return json.loads(http(node, "POST", "/v1/limits/ada", data=b'{"rate": "1/24h", "burst": 1}')[1])["allowed"]


def fill_keys(node):
    for name in WITH_TYPES:
        bucket = client(node, name)
        server = types.SimpleNamespace(name=name, client=bucket, do=bucket.execute_command)
        for tag, size in (("{small}", 3), ("{large}", 1200)):
            sources.fill(server, size, name in STRONG, prefix=tag)
        bucket.incrby("counter", 42)
    for name in STRONG:
        client(node, name).function_load(sources.LIBRARY)
        Queue(node, name).fill()
        lock(node, "held", name)
    fill_siblings(node, "carts")


def read_keys(node):
    """The state that both a backup and an export contain, without that of the writers."""
    seen = {"siblings": siblings(node, "carts")}
    for name in (*WITH_TYPES, "carts"):
        keys = sources.contents(client(node, name)).items()
        seen[name] = {key: value for key, value in keys if not key.startswith((b"busy", b"mails"))}
    for name in STRONG:
        seen[name, "function"] = [client(node, name).fcall("greet", 1, key) for key in "abcdefgh"]
        seen[name, "queue"] = Queue(node, name).drain()
        seen[name, "lock"] = holder(node, name)
    return seen


def fill_services(node):
    Queue(node, "queues").fill()
    lock(node, "held")
    assert is_allowed(node)
    slipring("names", "put", "ada", "lovelace", node=node)
    slipring("log", "append", "payments", "ada pays 5", node=node)
    client(node, "default").execute_command("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+get")
    client(node, "default").config_set("notify-keyspace-events", "Ex")
    client(node, "cache").set("cached", 1)


def read_services(node):
    reader = client(node, "default", username="reader", password="secret")
    with pytest.raises(redis.exceptions.NoPermissionError):
        reader.delete("counter")
    return {
        "buckets": {one["name"]: (one["number"], one["policy"]) for one in ask(node, "GET", "/v1/buckets")["buckets"]},
        "queue": Queue(node, "queues").drain(),
        "lock": holder(node, "locks"),
        "limit": is_allowed(node),
        "name": slipring("names", "get", "ada", node=node).stdout,
        "log": slipring("log", "get", "payments", "0", node=node).stdout,
        "user": reader.get("counter"),
        "key events": client(node, "default").config_get("notify-keyspace-events"),
    }


def fill_objects(store):
    store.create_bucket(**PHOTOS)
    for size in (0, 100, 300_000):
        body = random.Random(size).randbytes(size)
        store.put_object(**PHOTOS, Key=f"kept/{size}", Body=body, ContentType="a/b", Metadata={"c": "d"}, Tagging="e=f")
    upload = PHOTOS | {"Key": "kept/parts"}
    upload["UploadId"] = store.create_multipart_upload(**upload)["UploadId"]
    parts = [
        {"PartNumber": number, "ETag": store.upload_part(**upload, PartNumber=number, Body=body)["ETag"]}
        for number, body in [(1, bytes(5 * s3.MIB)), (2, b"tail")]
    ]
    store.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    cors = {"AllowedOrigins": ["https://app.example"], "AllowedMethods": ["GET"]}
    store.put_bucket_cors(**PHOTOS, CORSConfiguration={"CORSRules": [cors]})
    expiry = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 7}}
    store.put_bucket_lifecycle_configuration(**PHOTOS, LifecycleConfiguration={"Rules": [expiry]})
    public = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/kept/*"}
    store.put_bucket_policy(**PHOTOS, Policy=json.dumps({"Version": "2012-10-17", "Statement": [public]}))


def read_objects(store):
    seen = {
        "cors": store.get_bucket_cors(**PHOTOS)["CORSRules"],
        "lifecycle": store.get_bucket_lifecycle_configuration(**PHOTOS)["Rules"],
        "policy": store.get_bucket_policy(**PHOTOS)["Policy"],
        "part": s3.content(store, "photos", "kept/parts", PartNumber=2),
    }
    for key in s3.keys(store, "photos", Prefix="kept/"):
        found = store.get_object(**PHOTOS, Key=key)
        tags = store.get_object_tagging(**PHOTOS, Key=key)["TagSet"]
        seen[key] = (s3.sha256(found["Body"].read()), found["ETag"], found["ContentType"], found["Metadata"], tags)
    return seen


@contextlib.contextmanager
def writing(node, store):
    """Writes in numbered rounds. Yields a function that waits for more rounds, and returns the number of finished ones."""
    buckets = [client(node, name) for name in WITH_TYPES]
    is_over = threading.Event()
    rounds = 0

    def write():
        nonlocal rounds
        while not is_over.wait(0.02):
            for bucket in buckets:
                bucket.set(f"busy:{rounds}", rounds)
                bucket.sadd("busy-set", rounds)
                bucket.incr("busy-count")
            Queue(node, "strong", "busy-queue").post("send", messages=[{"body": str(rounds)}])
            slipring("log", "append", "busy", str(rounds), node=node)
            store.put_object(**PHOTOS, Key=f"busy/{rounds}", Body=str(rounds).encode() * 5000)
            rounds += 1

    def more_rounds():
        goal = rounds + 3
        wait_until("more rounds are written", lambda: rounds >= goal or writer.done())
        return rounds

    with concurrent.futures.ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield more_rounds
        finally:
            is_over.set()
            writer.result()


def check_rounds(node, rounds):
    """Each write that was acknowledged before the copy began has arrived."""
    expected = [str(number).encode() for number in range(rounds)]
    for name in WITH_TYPES:
        bucket = client(node, name)
        assert [bucket.get(b"busy:" + number) for number in expected] == expected
        assert set(bucket.smembers("busy-set")) >= set(expected) and int(bucket.get("busy-count")) >= rounds
    queue = Queue(node, "strong", "busy-queue")
    assert [queue.post("receive", lease_ms="1h")["messages"][0]["body"].encode() for _ in expected] == expected


@pytest.fixture(scope="module")
def lost(tmp_path_factory):
    """The copies of a cluster that no longer exists, and what its clients saw last."""
    folder = tmp_path_factory.mktemp("drill")
    with serving(folder) as minio:
        lost = types.SimpleNamespace(variables=at(minio), export=folder / "all.jsonl")
        with running(3, *S3_PORT) as cluster:
            node = cluster.nodes[0]
            store = s3.Port(node).s3
            create_buckets(node)
            fill_keys(node)
            fill_services(node)
            fill_objects(store)
            with writing(node, store) as more_rounds:
                more_rounds()
                backup("create", TARGET, node=cluster.nodes[1], variables=lost.variables)
                # The increment must carry deletions, and changes that leave the content of an object alone.
                for name in WITH_TYPES:
                    client(node, name).delete("{large}integers")
                store.delete_object_tagging(**PHOTOS, Key="kept/100")
                lost.rounds = more_rounds()
                assert backup("create", TARGET, node=cluster.nodes[2], variables=lost.variables)["increment"] == 1
                slipring("export", lost.export, *EXPORTED, node=cluster.nodes[1])
            lost.token = max(lock(node, f"after-{number}") for number in range(20))
            lost.keys = read_keys(node)
            lost.services = read_services(node)
            lost.objects = read_objects(store)
        yield lost


@pytest.mark.parametrize("size", [1, 4])
def test_restore_at_another_size_shows_clients_the_same(lost, size):
    with running(size, *S3_PORT) as cluster:
        restored = backup("restore", TARGET, node=cluster.nodes[0], variables=lost.variables)
        assert restored["missing"] == [] and any("cache" in line for line in restored["skipped"])
        node = cluster.nodes[-1]
        store = s3.Port(node).s3
        assert read_keys(node) == lost.keys
        assert read_services(node) == lost.services
        assert read_objects(store) == lost.objects
        assert lock(node, "after-19") > lost.token
        check_rounds(node, lost.rounds)
        for number in map(str, range(lost.rounds)):
            assert s3.content(store, "photos", f"busy/{number}") == number.encode() * 5000
            assert slipring("log", "get", "busy", number, node=node).stdout.strip() == number


def test_import_at_another_size_shows_clients_the_same(lost):
    with running(2) as cluster:
        node = cluster.nodes[0]
        create_buckets(node)
        slipring("import", lost.export, *EXPORTED, node=node)
        assert read_keys(node) == lost.keys
        check_rounds(node, lost.rounds)

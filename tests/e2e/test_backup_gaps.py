"""Backups and restores bring everything, or name what they lack: after damage, outages, wrong clocks and mixed targets."""

import json
import signal
import time

import pytest

import blobs
from backups import backup, begin, end, failure, refusal, running, write
from conftest import freeze, http, slipring, wait_until
from operated import metric
from purging import client, create, described
from s3 import serving
from s3_web import public_policy
from test_backup import flip, random_values
from test_clocks import WrongCluster

pytestmark = pytest.mark.feature_69
IMPATIENT = ("--answer-within", 3)


@pytest.fixture
def node():
    with running(1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def successor():
    with running(1) as cluster:
        yield cluster.nodes[0]


def largest_file(target, taken):
    return max((target / "data" / taken["chain"]).iterdir(), key=lambda path: path.stat().st_size)


def load_function(bucket, reply):
    code = f"#!lua name=greetings\nredis.register_function('greet', function() return '{reply}' end)"
    bucket.function_load(code, replace=True)


def token(node, name):
    return json.loads(http(node, "POST", f"/v1/locks/{name}", data=b'{"wait_ms": "30s"}')[1])["token"]


def test_functions_return_unless_the_bucket_has_others(node, tmp_path):
    (bucket,) = create([node], "app", "--preset", "strong", "--set", "shards=4")
    load_function(bucket, "first")
    backup("create", tmp_path, node=node)
    load_function(bucket, "saved")
    backup("create", tmp_path, node=node)
    load_function(bucket, "other")
    (missing,) = failure("restore", tmp_path, "--bucket", "app", node=node)["missing"]
    assert "functions of the bucket app" in missing and bucket.fcall("greet", 0) == b"other"
    bucket.function_flush()
    assert bucket.function_list() == []
    for _ in range(2):
        backup("restore", tmp_path, "--bucket", "app", node=node)
        assert bucket.fcall("greet", 0) == b"saved" and bucket.dbsize() == 0
    load_function(bucket, "later")
    assert bucket.fcall("greet", 0) == b"later"


@pytest.mark.parametrize("place", ["layer", "log", "blob"])
def test_no_backup_builds_on_damage(node, tmp_path, place):
    (bucket,) = create([node], "strong", "--preset", "strong")
    if place == "log":
        backup("create", tmp_path, node=node)
    if place == "blob":
        blobs.put(node, "photo", blobs.content(200_000))
    write(bucket, random_values(100, 100))
    path = largest_file(tmp_path, backup("create", tmp_path, node=node))
    flip(path)
    assert metric(node, "backup_damage_total") == 0
    output, messages = end(begin("create", tmp_path, "--json", node=node))
    taken = json.loads(output)
    assert str(path) in messages and taken["increment"] == 0 and metric(node, "backup_damage_total") == 1
    assert backup("verify", tmp_path, "--backup", taken["id"])["good"] and not backup("list", tmp_path)["unfinished"]


def test_prune_keeps_the_last_good_backup_without_its_key(node, tmp_path):
    target, key = tmp_path / "target", tmp_path / "key"
    key.write_text("ab" * 32)
    write(client(node), random_values(100, 100))
    old, good, flipped, emptied = (backup("create", target, "--full", "--key-file", key, node=node) for _ in range(4))
    assert backup("prune", target, "--keep-within", "1d")["removed"] == []
    flip(largest_file(target, flipped))
    largest_file(target, emptied).unlink()
    pruned = failure("prune", target, "--keep", 1)
    assert pruned["removed"] == [old["id"], flipped["id"]] and len(pruned["problems"]) == 2
    assert failure("verify", target, "--key-file", key)["good"] == [good["id"]]
    for command in (["list"], ["prune", "--keep", 1]):
        assert "is missing" in refusal(*command, tmp_path / "mistyped")


def test_restore_asks_for_the_cluster_and_keeps_numbers(node, successor, tmp_path):
    (shop,) = create([node], "shop")
    shop.set("key", "saved")
    lost = backup("create", tmp_path, node=node)["cluster"][:8]
    backup("create", tmp_path, node=successor)
    messages = refusal("restore", tmp_path, node=successor)
    assert "several clusters" in messages and lost in messages
    assert "no such backup" in refusal("restore", tmp_path, "--cluster", "absent", node=successor)

    create([successor], "early")[0].set("key", "early")
    assert "shop had 2, which now belongs to early" in refusal("restore", tmp_path, "--cluster", lost, node=successor)
    assert described(successor, "shop") is None and backup("status", node=successor)["restores"] == []
    backup("restore", tmp_path, "--cluster", lost, "--renumber", node=successor)
    assert client(successor, "shop").get("key") == b"saved"


def test_wrong_clock_does_not_reorder_backups(tmp_path):
    cluster = WrongCluster("+400d")
    try:
        (node,) = cluster.nodes
        client(node).set("first", "v")
        future = backup("create", tmp_path, node=node)
        node.kill()
        cluster.set(node, "+0")
        node.start()
        wait_until("it writes", lambda: client(node).set("second", "v"))
        assert "a clock is or was wrong" in end(begin("create", tmp_path, node=node))[1]
        last = backup("create", tmp_path, "--full", node=node)
        assert last["started_ms"] < future["started_ms"]
        assert backup("restore", tmp_path, "--bucket", "default", "--as", "copy", node=node)["backup"] == last["id"]
        assert "a clock is or was wrong" in end(begin("prune", tmp_path, "--keep-within", "1d"))[1]
        backup("prune", tmp_path, "--keep", 1)
        assert backup("verify", tmp_path)["good"] == [last["id"]]
    finally:
        cluster.close()


def test_restore_skips_revisions_and_ends_old_watches(node, tmp_path):
    (config,) = create([node], "config", "--preset", "strong")
    config.set("key", "saved")
    token(node, "saved")
    backup("create", tmp_path, node=node)
    highest = max(token(node, f"lost{number}") for number in range(20))
    for _ in range(2):
        with running(1) as cluster:
            (new,) = cluster.nodes
            backup("restore", tmp_path, node=new)
            tokens = [token(new, f"new{number}") for number in range(20)]
            assert highest < tokens[0] and tokens[-1] < 2**53
            highest = tokens[-1]
            write(client(new, "config"), random_values(20, 1))
            watch = slipring("watch", "key", "--prefix", "--bucket", "config", "--after", "9", node=new, check=False)
            assert watch.returncode != 0 and "restored from a backup" in watch.stderr and watch.stdout == ""


def test_restore_brings_settings_and_lists_the_rest(node, successor, tmp_path):
    client(node).config_set("notify-keyspace-events", "Ex")
    slipring("bucket", "set", "cache", "--set", "max_bytes=5MB", node=node)
    slipring("bucket", "set", "default", "--replicas", "5", node=node)
    create([node], "carts", "--set", "ttl_ms=60000")
    create([successor], "carts")
    backup("schedule", tmp_path, "--every", "1h", node=node)
    last = wait_until("a backup ends", lambda: backup("status", node=node)["last"])

    skipped = "\n".join(backup("restore", tmp_path, node=successor)["skipped"])
    for name in ("default", "cache"):
        assert described(successor, name)["policy"] == described(node, name)["policy"]
    assert client(successor).config_get("notify-keyspace-events") == client(node).config_get("notify-keyspace-events")
    for phrase in (f"backup schedule {tmp_path} --every 3600s", "join tokens", "which is a cache", "ttl_ms=60000"):
        assert phrase in skipped
    assert metric(successor, "backup_last_timestamp_seconds") == last["started_ms"] // 1000


def test_chosen_buckets_displace_no_complete_backup(node, successor, tmp_path):
    (orders,) = create([node], "orders")
    client(node).set("key", "v")
    complete = backup("create", tmp_path, node=node)
    orders.set("order", "paid")
    chosen = backup("create", tmp_path, "--bucket", "orders", "--full", node=node)
    assert chosen["id"].endswith("-partial") and "bucket default" in chosen["skipped"][0]
    assert backup("status", node=node)["last"]["id"] == complete["id"]
    assert backup("prune", tmp_path, "--keep", 1)["removed"] == []
    assert backup("restore", tmp_path, node=successor)["backup"] == complete["id"]
    assert backup("restore", tmp_path, "--bucket", "orders", node=successor)["backup"] == chosen["id"]
    assert client(successor).get("key") == b"v" and client(successor, "orders").get("order") == b"paid"
    assert "no bucket absent" in refusal("create", tmp_path, "--bucket", "absent", node=node)


def test_unreadable_bucket_does_not_stop_the_others(successor, tmp_path):
    with running(3, "--membership", "local") as cluster:
        cluster.wait_until_three_vote()
        node = cluster.nodes[0]
        create(cluster.nodes, "fragile", "--set", "write_acks=1")[0].set("key", "early")
        later = create(cluster.nodes, "later")[0]
        complete = backup("create", tmp_path, node=node)
        later.set("key", "v")
        cluster.nodes[2].kill()
        (missing,) = failure("create", tmp_path, "--answer-within", 6, node=node)["missing"]
        assert "bucket fragile" in missing and backup("status", node=node)["last"]["id"] == complete["id"]
    assert failure("restore", tmp_path, node=successor)["missing"] == [missing]
    assert client(successor, "later").get("key") == b"v" and client(successor, "fragile").dbsize() == 0
    assert backup("restore", tmp_path, "--bucket", "fragile", node=successor)["backup"] == complete["id"]
    assert client(successor, "fragile").get("key") == b"early"


def test_lost_blob_does_not_stop_the_others(node, successor, tmp_path):
    blobs.put(node, "lost", blobs.content(200_000))
    blobs.flip(blobs.shards(node)[0], 100)
    blobs.put(node, "sound", blobs.content(200_000, 1))
    (missing,) = failure("create", tmp_path, *IMPATIENT, node=node)["missing"]
    assert 'blob "lost"' in missing
    assert failure("restore", tmp_path, node=successor)["missing"] == [missing]
    assert blobs.get(successor, "sound") == blobs.content(200_000, 1)


def test_blob_that_is_renamed_during_a_backup_keeps_one_name(node, successor, tmp_path):
    for number in range(12):
        blobs.put(node, f"middle{number}", blobs.content(4 * blobs.MIB, number))
    body = blobs.content(200_000)
    blobs.put(node, "source", body)
    process = begin("create", tmp_path, node=node)
    while process.poll() is None and not list(tmp_path.glob("data/*/*")):
        time.sleep(0.001)
    freeze(process)
    try:
        blobs.put(node, "destination", body)
        assert blobs.ask(node, "DELETE", "source")[0] < 300
    finally:
        process.send_signal(signal.SIGCONT)
    end(process)
    backup("restore", tmp_path, node=successor)
    assert blobs.ask(successor, "GET", "source")[1] == body and blobs.ask(successor, "GET", "destination")[0] == 404


def test_restore_refuses_new_lifecycle_rules_and_names_other_settings(tmp_path):
    target = tmp_path / "target"
    rules = [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]
    with serving(tmp_path) as port:
        bucket = port.new_bucket()
        port.s3.put_object(Bucket=bucket, Key="photo", Body=b"x")
        backup("create", target, node=port.node)
        port.s3.delete_object(Bucket=bucket, Key="photo")
        port.s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
        port.s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket))
        assert "lifecycle rules" in refusal("restore", target, "--bucket", bucket, node=port.node)
        port.s3.delete_bucket_lifecycle(Bucket=bucket)
        assert "policy" in str(backup("restore", target, "--bucket", bucket, node=port.node)["skipped"])
        assert port.s3.get_object(Bucket=bucket, Key="photo")["Body"].read() == b"x"


def test_add_only_key_takes_backups(node, tmp_path):
    # Equal buckets give equal files.
    for name in ("one", "two"):
        (bucket,) = create([node], name, "--preset", "strong")
        bucket.set("key", "value")
    with serving(tmp_path) as port:
        target = f"s3://{port.new_bucket()}"
        key = port.create_key("default", "--add-only")
        variables = {"AWS_ACCESS_KEY_ID": key.id, "AWS_SECRET_ACCESS_KEY": key.secret, "AWS_ENDPOINT_URL": port.url}
        taken = [backup("create", target, node=node, variables=variables)["id"] for _ in range(2)]
        assert backup("verify", target, variables=variables)["good"] == taken
        assert backup("list", target, variables=variables)["unfinished"] == []

"""A schedule archives the logs of strong buckets, so that they can be restored to the moments between its backups."""

import datetime
import json
import random
import re
import time

import pytest

import strong
from backups import backup, begin, contents, end, failure, refusal, running, write
from conftest import answered, slipring, wait_until
from operated import metric
from purging import client, create
from test_backup import MIB, flip
from test_watch import changes, events

pytestmark = pytest.mark.feature_69


def schedule(node, *target):
    backup("schedule", *target, "--every", "1h", node=node)
    wait_until("a backup ends", lambda: backup("status", node=node)["last"])


def quiet_moment():
    time.sleep(0.05)
    moment = int(time.time() * 1000)
    time.sleep(0.05)
    return moment


def wait_until_covered(moment, *target):
    def is_covered():
        time.sleep(0.5)
        covers = [cover for taken in backup("list", *target)["backups"] for cover in taken["covers"] or []]
        return any(cover["from_ms"] <= moment <= cover["until_ms"] for cover in covers)

    wait_until("the archive has the moment", is_covered)


def flood(bucket, mebibytes):
    value = random.Random(1).randbytes(MIB)
    for number in range(mebibytes):
        bucket.set(f"ballast:{number % 4}", value)


def test_refusal_does_not_blame_a_bucket_that_was_gone_at_the_moment(tmp_path):
    with running(1) as cluster:
        (node,) = cluster.nodes
        for name in ("ledger", "dropped"):
            create([node], name, "--preset", "strong")[0].set("key", "value")
        backup("create", tmp_path, node=node)
        slipring("bucket", "delete", "dropped", "--yes", node=node)
        moment = quiet_moment()
        backup("create", tmp_path, "--full", node=node)
    with running(1) as cluster:
        message = refusal("restore", tmp_path, "--at", moment, node=cluster.nodes[0])
    assert "dropped" not in message and "one by one: --bucket ledger" in message, message


def test_moment_may_have_any_offset(tmp_path):
    with running(1) as cluster:
        (node,) = cluster.nodes
        (bucket,) = create([node], "ledger", "--preset", "strong")
        bucket.set("key", "then")
        backup("create", tmp_path, node=node)
        moment = quiet_moment()
        bucket.set("key", "now")
        backup("create", tmp_path, node=node)
        for number, hours in enumerate([1, -9.5]):
            zone = datetime.timezone(datetime.timedelta(hours=hours))
            text = datetime.datetime.fromtimestamp(moment / 1000, zone).isoformat()
            restored = backup("restore", tmp_path, "--bucket", "ledger", "--as", f"at{number}", "--at", text, node=node)
            assert restored["buckets"][0]["at_ms"] == moment and client(node, f"at{number}").get("key") == b"then"
    for offset in ("+", "+1", "+26:00", "+01:60", "+01:", "Z+01:00", "+00:00+01:00", "+0é:00"):
        assert "must be a time" in end(begin("restore", tmp_path, "--at", f"2026-12-29T14:30:00{offset}"), 2)[1]


def test_busy_bucket_returns_to_any_moment_after_its_only_backup(tmp_path):
    """The writes are twice as large as the longest log of a shard."""
    with running(1) as cluster:
        (node,) = cluster.nodes
        (bucket,) = create([node], "ledger", "--preset", "strong")
        schedule(node, tmp_path)
        moments = []
        for number in range(4):
            flood(bucket, 128)
            bucket.rpush("list", number)
            moments.append(quiet_moment())
        wait_until_covered(moments[-1], tmp_path)
        last = contents(bucket)
    listed = backup("list", tmp_path)
    assert len(listed["backups"]) == 1 and listed["gaps"] == []
    with running(1) as cluster:
        (node,) = cluster.nodes
        backup("restore", tmp_path, node=node)
        assert contents(client(node, "ledger")) == last
        backup("restore", tmp_path, "--bucket", "ledger", "--as", "then", "--at", moments[1], node=node)
        assert client(node, "then").lrange("list", 0, -1) == [b"0", b"1"]
        alone = ("--bucket", "ledger", "--as", "x", "--backup", listed["backups"][0]["id"])
        assert "--at latest" in backup("restore", tmp_path, *alone, node=node)["skipped"][0]


def test_archive_takes_new_buckets_and_outlasts_its_leader(tmp_path):
    key = tmp_path / "key"
    key.write_text("ab" * 32)
    target = (tmp_path, "--key-file", key)
    with running(3, "--membership", "local") as cluster:
        cluster.wait_until_three_vote()
        ids = [cluster.status(index)["node"] for index in range(3)]
        leader = cluster.nodes[ids.index(wait_until("one leads", lambda: cluster.status()["layout_leader"]))]
        node = next(node for node in cluster.nodes if node is not leader)
        schedule(node, *target)
        create(cluster.nodes, "ledger", "--preset", "strong", "--set", "shards=4")
        wait_until("a backup has the bucket", lambda: backup("list", *target)["backups"][-1]["covers"])
        bucket = client(node, "ledger")
        moments = {}
        for phase in ("before", "after"):
            for number in range(20):
                answered(lambda number=number, phase=phase: bucket.hset(f"key:{number}", phase, number))
            moments[phase] = (quiet_moment(), answered(lambda: contents(bucket)))
            if phase == "before":
                leader.kill()
        wait_until_covered(moments["after"][0], *target)
    assert backup("list", *target)["gaps"] == [] and backup("verify", *target)["problems"] == []
    for moment, expected in moments.values():
        with running(1) as cluster:
            backup("restore", *target, "--at", moment, node=cluster.nodes[0])
            assert contents(client(cluster.nodes[0], "ledger")) == expected


def test_gaps_and_damage_in_the_archive_are_named(tmp_path):
    target, away = tmp_path / "volume", tmp_path / "away"
    target.mkdir()
    with running(1) as cluster:
        (node,) = cluster.nodes
        (bucket,) = create([node], "ledger", "--preset", "strong")
        schedule(node, target)
        target.rename(away)
        flood(bucket, 280)
        lost = quiet_moment()
        bucket.flushdb()
        wait_until("the lag shows", lambda: metric(node, "backup_log_lag_seconds") > 3)
        away.rename(target)
        wait_until("it notices", lambda: "has a gap" in node.log.read_text())
        beside = ("restore", target, "--bucket", "ledger", "--as", "copy")

        def is_named():
            done = slipring("backup", *beside, "--at", "latest", "--json", node=node, check=False)
            slipring("bucket", "delete", "copy", "--yes", node=node)
            return done.returncode == 1 and "has a gap" in json.loads(done.stdout)["missing"][0]

        wait_until("the archive goes on", is_named)
        backup("create", target, node=node)
        (gap,) = backup("list", target)["gaps"]
        assert gap["from_ms"] < lost < gap["until_ms"] and "GAP" in end(begin("list", target))[0]
        assert "no saved log covers" in refusal(*beside, "--at", lost, node=node)

        bucket.set("key", random.Random(2).randbytes(100_000))
        moment = quiet_moment()
        wait_until_covered(moment, target)
        files = [path for segment in target.glob("logs/2*") for path in target.glob(f"data/{segment.name}/*")]
        (path,) = (path for path in files if 100_000 < path.stat().st_size < MIB)
        flip(path)
        assert str(path) in refusal("verify", target) and str(path) in refusal(*beside, "--at", moment, node=node)


@pytest.fixture
def node():
    with running(1) as cluster:
        yield cluster.nodes[0]


def strong_bucket(node, name):
    (bucket,) = create([node], name, "--preset", "strong")
    bucket.set("key", "first")
    return bucket


def end_schedule(node, *target):
    moment = quiet_moment()
    backup("schedule", "--off", node=node)
    wait_until_covered(moment, *target)


def names(restored):
    return {bucket["name"] for bucket in restored["buckets"]}


def test_plain_restore_has_the_archived_writes(node, tmp_path):
    bucket = strong_bucket(node, "ledger")
    (jobs,) = create([node], "jobs", "--preset", "strong")
    schedule(node, tmp_path)
    bucket.set("key", "last")
    jobs.rpush("waiting", "job")
    jobs.lpop("waiting")
    end_schedule(node, tmp_path)
    with running(1) as cluster:
        backup("restore", tmp_path, node=cluster.nodes[0])
        assert client(cluster.nodes[0], "ledger").get("key") == b"last"


@pytest.mark.parametrize(
    ("event", "keys", "shards"), [("flush", 20, 1), ("flush", 3000, 1), ("flush", 20, 4), ("deletion", 20, 1)]
)
def test_plain_restore_offers_the_moment_before_an_accident(node, tmp_path, event, keys, shards):
    (bucket,) = create([node], "ledger", "--preset", "strong", "--set", f"shards={shards}")
    strong_bucket(node, "other")
    schedule(node, tmp_path)
    write(bucket, {f"key:{number}": "value" for number in range(keys)})
    quiet_moment()
    if event == "flush":
        bucket.flushdb()
    else:
        slipring("bucket", "delete", "ledger", "--yes", node=node)
        wait_until("a segment begins", lambda: len(list(tmp_path.glob("logs/2*"))) == 2)
    end_schedule(node, tmp_path)
    with running(1) as cluster:
        (new,) = cluster.nodes
        message = refusal("restore", tmp_path, node=new)
        assert "--at latest" in message and strong.bucket(new, "other") is None
        (moment,) = re.findall(rf"--at (\S+): before the {event} of the bucket ledger\n", message)
        backup("restore", tmp_path, "--at", moment, node=new)
        assert client(new, "ledger").dbsize() == keys


def test_latest_moment_is_never_the_data_that_a_rewind_has_replaced(node, tmp_path):
    bucket = strong_bucket(node, "ledger")
    schedule(node, tmp_path)
    saved = set(tmp_path.glob("manifests/*"))
    early = quiet_moment()
    bucket.set("key", "rewound away")
    slipring("backup", "rewind", "--to", str(early), "--yes", node=node)
    assert answered(lambda: bucket.get("key")) == b"first"
    # A backup follows the switch. Without it, the target is as if the cluster had been lost before its end.
    wait_until("a backup follows", lambda: set(tmp_path.glob("manifests/2*")) - saved)
    end_schedule(node, tmp_path)
    node.kill()
    for manifest in set(tmp_path.glob("manifests/*")) - saved:
        manifest.unlink()
    with running(1) as cluster:
        (new,) = cluster.nodes
        for choice in ([], ["--at", "latest"], ["--at", "latest", "--bucket", "ledger"]):
            message = refusal("restore", tmp_path, *choice, node=new)
            assert "--at latest" not in message and strong.bucket(new, "ledger") is None
        (replaced,) = re.findall(r"--at (\S+): before .*the rewind of the bucket ledger\n", message)
        for moment, name, value in [(replaced, "replaced", b"rewound away"), (early, "rewound", b"first")]:
            backup("restore", tmp_path, "--at", moment, "--bucket", "ledger", "--as", name, node=new)
            assert client(new, name).get("key") == value


def test_deleted_bucket_returns_only_to_its_own_moments(node, tmp_path):
    strong_bucket(node, "ledger")
    strong_bucket(node, "old")
    before = quiet_moment()
    schedule(node, tmp_path)
    moments = []
    for count, name in enumerate(["old", "ledger"], start=2):
        slipring("bucket", "delete", name, "--yes", node=node)
        wait_until("a segment begins", lambda count=count: len(list(tmp_path.glob("logs/2*"))) == count)
        moments.append(quiet_moment())
        if name == "old":
            wait_until_covered(moments[0], tmp_path)
    for moment, expected in [(moments[0], {"default", "ledger"}), (moments[1], {"default"}), ("latest", {"default"})]:
        with running(1) as cluster:
            restored = backup("restore", tmp_path, "--at", moment, node=cluster.nodes[0])
        assert names(restored) == expected and "old, which was deleted" in str(restored["skipped"])
    old = ("restore", tmp_path, "--bucket", "old")
    assert "was deleted" in refusal(*old, "--at", moments[0], node=node)
    assert "its deletion" in backup(*old, "--as", "last", "--at", "latest", node=node)["skipped"][0]
    # An empty bucket of the same name must not hide the deleted one.
    create([node], "old", "--preset", "strong")
    backup("create", tmp_path, node=node)
    backup(*old, "--as", "then", "--at", before, node=node)
    assert client(node, "then").get("key") == b"first"


def test_restore_names_buckets_that_are_newer_than_its_backup(node, tmp_path):
    strong_bucket(node, "ledger")
    schedule(node, tmp_path)
    (first,) = backup("list", tmp_path)["backups"]
    before = quiet_moment()
    wait_until_covered(before, tmp_path)
    create([node], "carts")
    strong_bucket(node, "orders")
    after = quiet_moment()
    wait_until("it is archived", lambda: backup("list", tmp_path)["backups"][0]["covers"][0]["until_ms"] >= after)
    whole = ("restore", tmp_path, "--backup", first["id"], "--at")
    for moment in (after, "latest"):
        with running(1) as cluster:
            restored = failure(*whole, moment, node=cluster.nodes[0])
        assert "--bucket orders" in str(restored["missing"]) and "--bucket carts" in str(restored["skipped"])
    with running(1) as cluster:
        assert "newer" not in str(backup(*whole, before, node=cluster.nodes[0]))


def test_ended_schedule_has_every_write_and_a_lost_segment_shows(node, tmp_path):
    bucket = strong_bucket(node, "ledger")
    schedule(node, tmp_path)
    bucket.set("key", "last")
    end_schedule(node, tmp_path)
    latest = ("restore", tmp_path, "--bucket", "ledger", "--at", "latest", "--as")
    backup(*latest, "copy", node=node)
    assert client(node, "copy").get("key") == b"last"
    (segment,) = tmp_path.glob("logs/2*")
    segment.unlink()
    assert f"{segment} is missing" in refusal("verify", tmp_path)
    assert "gap or damage" in failure(*latest, "short", node=node)["missing"][0]
    assert "gap or damage" in refusal("restore", tmp_path, "--bucket", "ledger", "--as", "plain", node=node)
    assert strong.bucket(node, "plain") is None


def test_other_keys_block_nothing_and_hide_nothing(node, tmp_path):
    (tmp_path / "scheduled").write_text("ab" * 32)
    (tmp_path / "manual").write_text("cd" * 32)
    scheduled = (tmp_path, "--key-file", tmp_path / "scheduled")
    manual = (tmp_path, "--key-file", tmp_path / "manual")
    bucket = strong_bucket(node, "ledger")
    schedule(node, *scheduled)
    (first,) = backup("list", *scheduled)["backups"]
    second = backup("create", *manual, node=node)
    bucket.set("key", "last")
    moment = quiet_moment()
    end_schedule(node, *scheduled)
    latest = ("--bucket", "ledger", "--as", "short", "--at", "latest")
    assert f"--backup {first['id']}" in refusal("restore", *scheduled, *latest, node=node)
    assert "another key" in failure("restore", *manual, *latest, node=node)["missing"][0]
    backup("restore", *scheduled, "--bucket", "ledger", "--as", "copy", "--at", moment, node=node)
    assert client(node, "copy").get("key") == b"last"
    verified = backup("verify", *manual)
    assert verified["good"] == [second["id"]] and verified["locked"] == [first["id"]]
    assert failure("verify", *scheduled)["good"] == [first["id"]]


def test_refusals_name_the_options_that_work(node, tmp_path):
    (bucket,) = create([node], "ledger", "--preset", "strong")
    first = backup("create", tmp_path, node=node)
    assert backup("list", tmp_path)["backups"][0]["covers"][0]["from_ms"] == first["started_ms"]
    bucket.set("key", "value")
    moment = quiet_moment()
    second = backup("create", tmp_path, node=node)
    message = refusal("restore", tmp_path, "--at", moment, node=node)
    assert "--bucket ledger" in message and "no saved log" not in message
    slipring("bucket", "delete", "ledger", "--yes", node=node)
    backup("create", tmp_path, node=node)
    assert f"--backup {second['id']}" in refusal("restore", tmp_path, "--bucket", "ledger", node=node)


def test_deletion_through_any_node_waits_for_the_archive(tmp_path):
    with running(3, "--membership", "local") as cluster:
        cluster.wait_until_three_vote()
        for node in cluster.nodes:
            create(cluster.nodes, f"ledger{node.index}", "--preset", "strong", "--set", "shards=2")
        schedule(cluster.nodes[0], tmp_path)
        for node in cluster.nodes:
            bucket = client(node, f"ledger{node.index}")
            for number in range(10):
                answered(lambda bucket=bucket, number=number: bucket.set(number, "last"))
            slipring("bucket", "delete", f"ledger{node.index}", "--yes", node=node)
        deleted = [f"ledger{node.index}" for node in cluster.nodes]
    with running(1) as cluster:
        (node,) = cluster.nodes
        for name in deleted:
            backup("restore", tmp_path, "--bucket", name, "--as", f"{name}-copy", "--at", "latest", node=node)
            assert client(node, f"{name}-copy").dbsize() == 10


def test_moment_just_before_a_conversion_is_archived(node, tmp_path):
    bucket = strong_bucket(node, "ledger")
    schedule(node, tmp_path)
    bucket.set("key", "last")
    moment = quiet_moment()
    slipring("bucket", "convert", "ledger", "--preset", "durable", "--wait", node=node)
    backup("restore", tmp_path, "--bucket", "ledger", "--as", "then", "--at", moment, node=node)
    assert client(node, "then").get("key") == b"last"


def test_broken_archive_only_delays_a_deletion(node, tmp_path):
    target = tmp_path / "volume"
    target.mkdir()
    bucket = strong_bucket(node, "ledger")
    create([node], "carts")
    schedule(node, target)
    target.rename(tmp_path / "away")
    bucket.set("key", "last")
    moment = quiet_moment()
    slipring("bucket", "delete", "carts", "--yes", node=node)
    assert "may not be archived" not in node.log.read_text()
    slipring("bucket", "delete", "ledger", "--yes", node=node)
    wait_until("the node warns", lambda: "may not be archived" in node.log.read_text())
    (tmp_path / "away").rename(target)
    assert "covers" in refusal("restore", target, "--bucket", "ledger", "--at", moment, node=node)
    backup("restore", target, "--bucket", "ledger", node=node)
    assert client(node, "ledger").get("key") == b"first"


def test_restore_ends_a_watch_that_has_seen_no_change(node, tmp_path):
    bucket = strong_bucket(node, "ledger")
    backup("create", tmp_path, node=node)
    bucket.delete("key")
    with events(node, "ledger/quiet") as stream:
        revision = next(stream)["revision"]
        backup("restore", tmp_path, "--bucket", "ledger", node=node)
        bucket.set("quiet", "after")
        (event,) = changes(stream, 1)
        assert event["type"] == "error" and "restored from a backup" in str(event), event
    resumed = slipring("watch", "quiet", "--bucket", "ledger", "--after", str(revision), node=node, check=False)
    assert resumed.returncode != 0 and "restored from a backup" in resumed.stderr


def test_restore_to_a_moment_reports_a_renamed_bucket(tmp_path):
    with running(1) as cluster:
        (node,) = cluster.nodes
        (bucket,) = create([node], "live", "--preset", "strong")
        schedule(node, tmp_path)
        before = quiet_moment()
        slipring("bucket", "rename", "live", "previous", node=node)
        bucket.set("key", "late")
        wait_until_covered(quiet_moment(), tmp_path)
        wait_until_covered(quiet_moment(), tmp_path)
        for name, moment, is_renamed in [("early", str(before), False), ("late", "latest", True)]:
            restored = backup("restore", tmp_path, "--bucket", "live", "--as", name, "--at", moment, node=node)
            assert ("the renaming of the bucket live to previous" in str(restored["skipped"])) == is_renamed
        assert client(node, "late").get("key") == b"late"


def test_restored_bucket_serves_at_once(tmp_path):
    with running(3) as cluster:
        node = cluster.nodes[0]
        (bucket,) = create([node], "saved", "--preset", "strong", "--set", "shards=4")
        for key in range(20):
            answered(lambda key=key: bucket.set(key, 1))
        backup("create", tmp_path, node=node)
        for number in range(8):
            restored = backup("restore", tmp_path, "--bucket", "saved", "--as", f"copy{number}", node=node)
            copy = strong.client(node, restored["buckets"][0]["number"])
            assert [copy.get(key) for key in range(20)] == [b"1"] * 20

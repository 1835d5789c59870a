"""The directories that releases have written open, whole. A directory that cannot be opened stays as it is."""

import contextlib
import hashlib
import json
import os
import re
import shutil
import subprocess
import time
from functools import partial

import pytest
from unfinished import LISTS, UNFINISHED

import stored_keys
import stored_moments
import strong
from backups import backup, running
from conftest import BINARY, COMMAND_TIMEOUT, answered, keep_logs, slipring, wait_until
from formats import ARCHIVES, CASES, SEALED, check, client, get, nodes_of, start
from operated import metric
from purging import OFTEN, explain, states, wait_until_purged
from releases import (
    RELEASES,
    TABLES,
    UNAPPLIED,
    WAL,
    WAL_OF_FORMAT_1,
    Case,
    conflicts,
    contains,
    differences,
    report,
    start_degraded,
    wait_until_absent,
    wait_until_equal,
    wait_until_witnessed,
    wal_writes,
)
from stored_services import Functions, Names, call
from test_backlogs import renames_without_a_copy
from test_extremes import slow_disk

FORMATS = sorted(int(path.name.split(".")[0]) for path in ARCHIVES.glob("*.tar.xz"))
NEWEST_FORMAT = 4
NEWEST_PROTOCOL = 15
STORED = [(number, case) for number in FORMATS for case in [*CASES, *([SEALED] if number >= 1 else [])]]
# This archive is from a build shortly before its release. The archive `0.1.3-47c1860f` is from the release itself.
PREVIEW = "0.1.3"
RELEASED = sorted({path.name.removesuffix(".tar.xz") for path in RELEASES.glob("*.tar.xz")} - {PREVIEW})
# Encrypted records do not compress. So later releases leave such a node to the preview, and to the archives of formats.
SINGLE_NODES = [("0.1.2", "sealed"), *((name, "stopped") for name in RELEASED)]
with_schedule = pytest.mark.parametrize("release", [name for name in RELEASED if name != "0.1.2"], indirect=True)
with_rewind = pytest.mark.parametrize("release", [name for name in RELEASED if name >= "0.1.4"], indirect=True)
with_unfinished_work = pytest.mark.parametrize("release", [UNFINISHED / "0.1.4.tar.xz"], ids=["0.1.4"], indirect=True)
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a disk")


@pytest.fixture
def unpack(tmp_path):
    """Unpacks a case, and returns its nodes. They are killed after the test."""
    all_nodes = []

    def unpack(number, case):
        subprocess.run(["tar", "-xf", ARCHIVES / f"{number}.tar.xz", "-C", tmp_path, case], check=True)
        nodes = nodes_of(tmp_path, number, case)
        all_nodes.extend(nodes)
        return nodes

    yield unpack
    for node in all_nodes:
        node.kill()
        keep_logs(node.folder)
    shutil.rmtree(tmp_path, ignore_errors=True)


def content(folder):
    """Each name in a folder, with the digest of a file."""
    return {path: path.is_file() and hashlib.sha1(path.read_bytes()).digest() for path in folder.rglob("*")}


def refusal(data):
    """The message of a start that fails and changes nothing."""
    before = content(data)
    ports = ["--redis-port", "0", "--http-port", "0", "--peer-port", "0"]
    command = [BINARY, "start", "--data", data, *ports]
    done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT, check=False)
    assert done.returncode == 1 and content(data) == before, done.stderr
    assert "damaged" not in done.stderr and "away" not in done.stderr
    return done.stderr


@contextlib.contextmanager
def own_disk(data):
    """Moves a directory to a disk of its own. Yields a function that changes the options of that disk."""
    moved = data.rename(data.with_name("moved"))
    data.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=512m,mode=700", "slipring-test", data], check=True)
    try:
        subprocess.run(["cp", "-a", "--sparse=always", f"{moved}/.", data], check=True)
        yield lambda options: subprocess.run(["mount", "-o", f"remount,{options}", data], check=True)
    finally:
        subprocess.run(["umount", "-l", data], check=True)


@pytest.mark.parametrize(("number", "case"), STORED)
def test_directory_of_a_release_opens_whole(unpack, number, case):
    nodes = unpack(number, case)
    start(nodes)
    for node in nodes:
        check(node, case)
        wait_until("the format is raised", lambda node=node: (node.data / "format").read_text() == f"{NEWEST_FORMAT}\n")
        assert ("migrating" in node.log.read_text()) == (number == 0)

    def are_equal():
        own = [node["own"] for node in json.loads(get(nodes[0], "/v1/cluster")[1])["nodes"]]
        return all(own) and sum(one["hints"] for one in own) == 0

    wait_until("all hints are delivered", are_equal)
    assert client(nodes[-1]).incr("counter") == 107
    assert client(nodes[0]).delete(b"a") == 1
    for node in nodes:
        node.kill()
    start(nodes)
    assert client(nodes[0]).mget("counter", b"a") == [b"107", None]
    assert client(nodes[0]).decr("counter") == 106 and client(nodes[0]).set(b"a", b"a".hex())
    check(nodes[-1], case)


@pytest.mark.parametrize("number", FORMATS)
def test_tombstones_of_a_release_are_purged(unpack, number):
    nodes = unpack(number, "cluster-killed")
    for node in nodes:
        node.extra += OFTEN
    start(nodes)
    wait_until_purged(nodes, "deleted", "expired")
    assert metric(nodes[0], "tombstones_purged_total") >= 2
    check(nodes[-1], "cluster-killed")


def test_migrated_cluster_takes_a_new_node(unpack):
    nodes = unpack(0, "cluster-stopped")
    start(nodes)
    new = nodes_of(nodes[0].folder.parent, 0, "stopped")[0]
    new.folder.mkdir()
    new.join = nodes[0].peer
    create = partial(slipring, "token", "create", node=nodes[0], check=False)
    new.extra += ("--token", wait_until("the cluster has an authority", lambda: create().stdout.strip()))
    try:
        start([new])
        wait_until("it has its share", lambda: not json.loads(get(new, "/v1/cluster")[1])["moving"])
        nodes[0].kill()
        wait_until("it serves", lambda: client(new).dbsize() and get(new, "/v1/kv/lasting/k")[0] == 200)
        assert client(new).mget(b"a\xff\x00\x01\x01b", "counter") == [b"61ff00010162", b"106"]
    finally:
        new.kill()


@pytest.mark.parametrize("number", [0, 1])
def test_stopped_cluster_is_upgraded_without_its_dead_member(unpack, number):
    *nodes, late = unpack(number, "cluster-killed")
    start_degraded(*nodes)
    check(nodes[0], "cluster-killed")
    assert json.loads(get(nodes[0], "/v1/cluster/upgrade")[1])["minimum"] == NEWEST_PROTOCOL
    assert client(nodes[0]).hset("hash", "field", "value") == 1
    slipring("bucket", "rename", "lasting", "renamed", node=nodes[1])
    slipring("bucket", "rename", "renamed", "lasting", node=nodes[1])

    start([late])
    nodes[0].kill()
    assert answered(lambda: client(late).hgetall("hash")) == {b"field": b"value"}
    assert client(late).delete("hash") == 1
    # One bucket has only two copies, and needs both.
    assert get(late, "/v1/kv/synced/k")[0] == 503
    start(nodes[:1])
    check(late, "cluster-killed")


def test_kills_during_a_migration_lose_nothing(unpack):
    [node] = unpack(0, "killed")
    for sign in ["data-new", "data-new/copied", "data-new/owner"]:
        node.launch()
        deadline = time.monotonic() + COMMAND_TIMEOUT
        while not (node.data / sign).exists() and not (node.data / "format").exists():
            assert time.monotonic() < deadline and node.process.poll() is None, node.tail()
        node.kill()
    start([node])
    check(node, "killed")
    assert node.log.read_text().count("migrat") >= 3
    assert not any(node.data.glob("data-*"))


class Killer:
    """Kills each node whenever its directory reaches a stage of the migration for the first time."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.stages = {node: {self.stage(node)} for node in nodes}
        self.kills = 0
        self.deadline = time.monotonic() + 3 * COMMAND_TIMEOUT

    @staticmethod
    def stage(node):
        """The format, and the kinds of files."""
        paths = [f"{folder}/{name}" for folder, _, names in os.walk(node.data) for name in names]
        kinds = frozenset(re.sub(r"[0-9a-f]*\d[0-9a-f]*", "", path) for path in paths if "/data/" in path)
        number = node.data / "format"
        return number.exists() and int(number.read_text()), kinds

    def kill_at_new_stage(self, node):
        assert time.monotonic() < self.deadline, node.tail()
        stage = self.stage(node)
        if stage in self.stages[node]:
            time.sleep(0.001)
            return False
        node.kill()
        self.stages[node].add(stage)
        self.kills += 1
        return True

    def start(self):
        """Starts the nodes again and again, until all serve with a WAL of segments."""
        environment, setting = slow_disk(self.nodes[0].data.parent)
        # With fast syncs, all stages can pass between two looks at the directory.
        setting.write_text("20 syncs")
        for node in self.nodes:
            libraries = f"{environment['LD_PRELOAD']} {node.environment.get('LD_PRELOAD', '')}"
            node.environment = node.environment | environment | {"LD_PRELOAD": libraries}
            node.launch()
        while not all(node.ready.exists() and any(node.data.glob("data/*log/*.seg")) for node in self.nodes):
            for node in self.nodes:
                assert node.process.poll() is None, node.tail()
                if self.kill_at_new_stage(node):
                    node.launch()
        for node in self.nodes:
            node.kill()
        setting.unlink()
        start(self.nodes)


@pytest.mark.parametrize(
    ("number", "case"), [(number, case) for number, case in STORED if number < 2 and "stopped" not in case]
)
def test_kills_on_the_way_to_the_newest_format_lose_nothing(unpack, number, case):
    nodes = unpack(number, case)
    killer = Killer(nodes)
    killer.start()
    assert killer.kills >= len(nodes)
    for node in nodes:
        check(node, case)


def test_newer_format_is_refused_as_newer(unpack):
    [node] = unpack(FORMATS[-1], "stopped")
    (node.data / "format").write_text(f"{NEWEST_FORMAT + 1}\n")
    (node.data / "lock").unlink()
    message = refusal(node.data)
    assert f"format {NEWEST_FORMAT + 1}, which is newer than this release" in message and "start the release" in message


@needs_root
def test_migration_waits_for_room_and_for_a_writable_disk(unpack):
    [node] = unpack(0, "killed")
    with own_disk(node.data) as remount:
        remount("ro")
        assert "mount it writable" in refusal(node.data)
        remount(f"rw,size={shutil.disk_usage(node.data).used + 4 * 2**20}")
        assert "MiB of free space, and its disk has 4 MiB" in refusal(node.data)
        remount("size=512m")
        start([node])
        check(node, "killed")
        node.kill()


@needs_root
def test_migration_from_format_1_waits_for_room(unpack):
    [node] = unpack(1, "killed")
    with own_disk(node.data) as remount:
        remount(f"size={shutil.disk_usage(node.data).used + 2**19}")
        assert node.launch().process.wait(COMMAND_TIMEOUT) == 1 and "MiB of free space" in node.tail()
        assert not (node.data / "format").exists(), "its release wrote no number, and could not open a later format"
        remount("size=512m")
        start([node])
        check(node, "killed")
        node.kill()


@pytest.fixture(scope="module", params=RELEASED)
def release(request, tmp_path_factory):
    """The unpacked archive of a release. The parameter is its number, or the path of another archive."""
    archive = RELEASES / f"{request.param}.tar.xz" if isinstance(request.param, str) else request.param
    folder = tmp_path_factory.mktemp("release")
    subprocess.run(["tar", "-xf", archive, "-C", folder], check=True)
    yield folder
    shutil.rmtree(folder)


@pytest.fixture
def open_case(release, tmp_path):
    """Copies a case of a release, and returns it. Its nodes are killed after the test."""
    with contextlib.ExitStack() as stack:

        def open_case(name, model="expected.json"):
            subprocess.run(["cp", "-a", release / name, tmp_path], check=True)
            stack.callback(shutil.rmtree, tmp_path / name)
            stack.callback(keep_logs, tmp_path / name)
            case = stack.enter_context(Case(tmp_path / name))
            case.load(model)
            return case

        yield open_case


def test_archive_contains_unfinished_work(open_case):
    """The files themselves show the last entry, the missed writes, and data that no table has yet."""
    first, second, stale, west = open_case("regions").nodes
    for text in (UNAPPLIED, "missed by a replica", "undelivered from east"):
        for node in (first, second):
            assert contains(node, WAL, text)
            assert not contains(node, TABLES, text)
        for node in (stale, west):
            assert not contains(node, WAL, text)
    assert all(contains(node, TABLES, "Palermo") for node in (first, second, stale, west))


@pytest.mark.parametrize("release", ["0.1.2"], indirect=True)
def test_archive_of_format_1_contains_an_unapplied_entry(open_case):
    """In this format, the WAL also shows what is applied, and keeps nothing that a table has."""
    case = open_case("regions")
    first, second, stale, west = case.nodes
    raft_log = case.expected["services"]["Buckets"]["strong"]["number"] | 1 << 31
    for node in (first, second):
        # Applying the entry would have written its value to the bucket itself.
        assert [write.bucket for write in wal_writes(node) if UNAPPLIED.encode() in write.record] == [raft_log]
        assert contains(node, WAL, "missed by a replica")
        assert contains(node, WAL, "undelivered from east")
        assert not contains(node, WAL, "undelivered from west")
    assert not contains(stale, WAL, "missed by a replica")
    assert contains(west, WAL, "undelivered from west")
    assert not contains(west, WAL, "undelivered from east")
    for node in case.nodes:
        # The WAL reaches back to before the outage, so no table has the values above.
        assert contains(node, WAL, "only in the WAL")
        assert not contains(node, TABLES, "only in the WAL")
        assert contains(node, TABLES, "Palermo")
        assert not contains(node, WAL, "Palermo")


@pytest.mark.parametrize(("release", "name"), SINGLE_NODES, indirect=["release"])
def test_node_of_a_release_keeps_every_kind_of_data(open_case, name):
    case = open_case(name)
    [node] = case.nodes
    start([node])
    case.check(node)
    case.change(node)
    node.kill()
    start([node])
    case.check(node)


def test_regions_of_a_release_keep_every_kind_of_data(open_case):
    case = open_case("regions")
    first, second, stale, west = case.nodes
    model = case.expected["keys"]

    # While the outage lasts, the other nodes cannot replace anything that these two have lost.
    start_degraded(first, second)
    merged = model["world"]
    model["world"] = case.expected["world_in_east"]
    case.check(first)
    assert conflicts(first).items() >= case.expected["conflicts"].items()
    assert any(copy["hints_for"] for copy in explain(first, "sum:plain")["replicas"])
    for bucket in ("default", "world"):
        for key in ("flushed:deleted", "recent:deleted", "recent:string"):
            assert states(first, key, bucket) == ["deleted", "deleted", "unknown"]

    # The returning nodes still have keys and members that were deleted.
    start([stale, west])
    model["world"] = merged
    case.converge()
    wait_until("all hints are delivered", lambda: not any(metric(node, "hints_waiting") for node in case.nodes))
    for bucket in model:
        wait_until_equal(partial(case.key_differences, stale, bucket, is_local=True))
    assert Names(west, case.expected).read() == case.expected["services"]["Names"]

    stored_keys.count(case.keys(west, "world"))
    case.converge()
    call(first, "POST", f"/v1/conflicts/{case.expected['conflicts']['loser']}/restore")
    model["world"]["conflict"]["value"] = "loser"
    case.change(stale)
    wait_until_witnessed(first)
    assert call(west, "GET", "/v1/logs")["witness_key"] == case.expected["witness_key"]

    case.kill()
    case.set_purge_interval(OFTEN)
    start(case.nodes)
    for bucket in ("default", "world"):
        for key in ("flushed:deleted", "recent:string", "recent:set"):
            wait_until_absent(first, key, bucket)
    case.check(second)
    case.converge()


@pytest.mark.parametrize("release", ["0.1.2"], indirect=True)
@pytest.mark.parametrize("name", ["stopped", "sealed", "regions"])
def test_kills_during_the_migration_from_format_1_keep_every_kind_of_data(open_case, name):
    case = open_case(name)
    first = case.nodes[0]
    killer = Killer(case.nodes)
    killer.start()
    assert killer.kills >= len(case.nodes)
    assert not any(path for node in case.nodes for path in node.data.glob(WAL_OF_FORMAT_1))
    case.converge()
    case.check(first)
    # The Raft logs now begin in the tables, and continue in segments.
    case.change(first)
    case.kill()
    start(case.nodes)
    case.converge()
    case.check(first)


def restore(case, *options):
    [node] = case.nodes
    start([node])
    backup("restore", case.folder / "target", "--backup", case.expected["backup"], *options, node=node)
    return node


@pytest.mark.parametrize("model", ["expected-full.json", "expected.json"], ids=["full", "increment"])
def test_backup_of_a_release_is_restored(open_case, model):
    case = open_case("backup", model)
    assert len(backup("verify", case.folder / "target")["good"]) == 2
    node = restore(case)
    case.check(node)
    # The saved cluster was in a federation, and takes no new name without the other region.
    slipring("federation", "leave", "--force", node=node)
    case.change(node)
    node.kill()
    start([node])
    case.check(node)


def test_backup_of_a_quorum_cluster_is_restored_into_a_strong_one(open_case):
    case = open_case("backup")
    [node] = case.nodes
    node.environment |= {"SLIPRING_DEFAULT_PRESET": "strong", "SLIPRING_DATABASES": "16"}
    start([node])
    restored = backup("restore", case.folder / "target", node=node)
    assert (restored["converted"], restored["renumbered"]) == (["default"], {"cache": 1})
    case.check(node)


def test_backup_of_a_release_restores_functions(open_case):
    case = open_case("backup")
    functions = Functions(restore(case, "--bucket", "strong"), case.expected)
    assert functions.read() == functions.state


@pytest.mark.parametrize("release", [PREVIEW], indirect=True)
@pytest.mark.parametrize(
    "scenario",
    [
        partial(test_node_of_a_release_keeps_every_kind_of_data, name="stopped"),
        partial(test_node_of_a_release_keeps_every_kind_of_data, name="sealed"),
        test_regions_of_a_release_keep_every_kind_of_data,
        partial(test_backup_of_a_release_is_restored, model="expected-full.json"),
        partial(test_backup_of_a_release_is_restored, model="expected.json"),
    ],
    ids=["stopped", "sealed", "regions", "full", "increment"],
)
def test_archive_of_a_preview_opens_whole(open_case, scenario):
    scenario(open_case)


def check_moment(case, moment):
    """Restores a moment into a new cluster. Redis clients must find each database as it was."""
    with running(1, "--profile", "redis") as cluster:
        [node] = cluster.nodes
        backup("restore", *stored_moments.target(case), "--at", moment["at_ms"], node=node)
        found = differences(moment["databases"], stored_moments.databases(node), "databases")
    assert not found, report(found)


@with_schedule
@pytest.mark.parametrize("name", stored_moments.MOMENTS)
def test_moment_of_a_release_is_restored(open_case, name):
    case = open_case("scheduled")
    check_moment(case, case.expected["moments"][name])


@with_schedule
def test_encrypted_and_partial_backups_of_a_release_are_restored(open_case):
    case = open_case("scheduled")
    target = stored_moments.target(case)
    verified = backup("verify", *target)
    assert (verified["good"], verified["problems"]) == (case.expected["backups"], [])
    with running(1) as cluster:
        [node] = cluster.nodes
        assert backup("restore", *target, "--bucket", "notes", node=node)["backup"] == case.expected["partial"]
        del case.expected["keys"]["notes"]["huge"]
        assert case.key_differences(node, "notes") == {}


@with_schedule
def test_node_continues_the_schedule_and_the_conversion_of_a_release(open_case):
    case = open_case("scheduled")
    [node] = case.nodes
    start([node])
    case.check(node)
    assert backup("status", node=node)["schedule"].items() >= case.expected["schedule"].items()
    before = stored_moments.last_backup(node)
    case.keys(node, "notes").delete("huge")
    slipring("bucket", "convert", "notes", "--wait", node=node)
    wait_until("the schedule has saved the converted bucket", lambda: stored_moments.last_backup(node) != before)
    assert call(node, "GET", "/v1/buckets/notes")["policy"]["engine"] == "memory"
    case.check(node)

    # A backup has no keys of a cache.
    del case.expected["keys"]["notes"]
    stored_moments.edit(case, "after the upgrade")
    later = stored_moments.note_moment(case)
    for moment in (case.expected["moments"]["edited"], later):
        check_moment(case, moment)


@with_rewind
def test_rewind_of_a_release_can_be_undone(open_case):
    case = open_case("rewound")
    [node] = case.nodes
    start([node])
    case.check(node)
    case.expected["keys"] = case.expected["set_aside"]
    for step in ("--undo", "--finish"):
        slipring("backup", "rewind", step, "--yes", node=node)
        case.check(node)


@with_unfinished_work
def test_held_upgrade_of_a_release_ends_with_every_kind_of_data(open_case):
    case = open_case("held")
    first, second, late = case.nodes
    assert {(node.data / "format").read_text() for node in case.nodes} == {"2\n"}

    # Without a majority, and with a hold, a node changes nothing that the release could not open.
    first.launch()
    wait_until("it names the next step", lambda: "start a majority" in first.log.read_text())
    assert not first.ready.exists() and first.terminate() == 0
    first.environment["SLIPRING_HOLD_UPGRADE"] = "true"
    assert first.launch().process.wait(COMMAND_TIMEOUT) == 1 and "without --hold-upgrade" in first.tail()
    del first.environment["SLIPRING_HOLD_UPGRADE"]
    assert (first.data / "format").read_text() == "2\n"

    start_degraded(first, second)
    upgrade = call(first, "GET", "/v1/cluster/upgrade")
    assert (upgrade["held"], upgrade["minimum"]) == (False, NEWEST_PROTOCOL)
    start([late])
    case.check(late)
    case.change(first)
    wait_until("its pages have moved", lambda: moves_no_page(case, "large:list"))
    case.kill()
    start(case.nodes)
    case.check(second)
    assert {(node.data / "format").read_text() for node in case.nodes} == {f"{NEWEST_FORMAT}\n"}


def moves_no_page(case, key):
    """Whether a collection of the bucket `strong` has the present format."""
    leader = strong.leader(case, "strong")
    return renames_without_a_copy(leader, stored_keys.connect(leader, "strong"), key)


@with_unfinished_work
def test_shard_continues_the_migration_of_a_release(open_case):
    case = open_case("migrating")
    start(case.nodes)

    def migrated_bytes():
        return sum(metric(node, "shard_migrated_bytes_total") for node in case.nodes)

    # The release has moved more than a fifth of the lists, and less than all of them.
    total = sum(len(element) for key in LISTS for element in case.expected["keys"]["strong"][key]["value"])
    wait_until("it goes on", lambda: migrated_bytes() > total / 5)
    wait_until("it ends", lambda: "migrates" not in json.dumps(strong.status(case.nodes[0])))
    assert migrated_bytes() < total
    assert all(moves_no_page(case, key) for key in LISTS)
    case.check(case.nodes[0])


@with_unfinished_work
def test_prepared_transactions_of_a_release_end_as_they_were_decided(open_case):
    case = open_case("prepared")
    model = case.expected["keys"]["sharded"]
    assert sum(entry["value"] == ["old", "decided"] for entry in model.values()) == 2
    assert sum(contains(node, WAL, "open in shard") for node in case.nodes) >= 2
    start(case.nodes)
    case.check(case.nodes[0])
    # No key has kept its lock.
    keys = case.keys(case.nodes[1], "sharded")
    for key in [key for key in model if key.startswith(("open:", "decided:"))]:
        keys.delete(key)
    case.check(case.nodes[2])


def test_comparison_finds_each_loss(open_case):
    case = open_case("stopped")
    [node] = case.nodes
    start([node])
    losses = {
        "default/geo": ["DEL", "geo"],
        "default/doomed": ["SET", "doomed", "back again"],
        "default/huge/value": ["SETRANGE", "huge", 500_000, "!"],
        "default/large:hash/value/member 0599": ["HDEL", "large:hash", "member 0599"],
        "default/small:hash/fields_expire_at_ms": ["HPERSIST", "small:hash", "FIELDS", 1, "expiring"],
        "world/sum:fields/value/plain": ["HINCRBY", "sum:fields", "plain", -5],
        "world/large:set/value/member 0300": ["SADD", "large:set", "member 0300"],
        "world/expiring:set/expires_at_ms": ["PERSIST", "expiring:set"],
        "sharded/geo/value/Palermo": ["ZINCRBY", "geo", 1, "Palermo"],
        "strong/large:list/value": ["RPOP", "large:list"],
        "strong/large:stream/groups/workers/pending/7-99": ["XACK", "large:stream", "workers", "7-99"],
    }
    for path, command in losses.items():
        case.keys(node, path.split("/")[0]).run(*command)
    case.keys(node, "strong").run("FUNCTION", "DELETE", "shop")
    deletions = {
        "Blobs/coded": "/v1/blobs/blobs/coded",
        "Limits/window": "/v1/limits/window",
        "Siblings/values": "/v1/kv/shared/cart",
        "Users/reader": "/v1/users/reader",
    }
    for route in deletions.values():
        call(node, "DELETE", route)
    assert set(case.differences(node)) == {*losses, *deletions, "Functions/shop"}

"""Global buckets: each cluster of a federation reads and writes its own copies, and all converge."""

import collections
import concurrent.futures
import contextlib
import json
import math
import random
import re
import subprocess
import threading
from functools import partial

import pytest
import redis

from conftest import is_passing, slipring, wait_until
from operated import metric, metrics
from purging import OFTEN, client, create, described, explain, states, tombstones, wait_until_purged
from regions import cut_off, regions, wait_until_linked
from test_clocks import HOURS, library
from test_grpc import Client
from test_room import MIB, RESERVE, room, small_disk

GLOBAL = ("--set", "scope=global")
BUCKET = "world"
PARTITION_BITS = {"r0": "5", "r1": "6", "r2": "4"}
WHOLE_RANGE = {"start": 0, "end": -1, "withscores": True}


def prepare(region, node):
    node.extra += (*OFTEN, "--partition-bits", PARTITION_BITS[region], "--request-timeout-ms", "5000")


@pytest.fixture(scope="module")
def world():
    """Clusters that differ in nodes, partitions and copies, with one global bucket."""
    with regions(3, 1, 1, round_trip=0.01, prepare=prepare) as members:
        spread(members, BUCKET)
        yield members


def nodes_of(members):
    return [node for member in members for node in member.nodes]


def clients_of(members, bucket=BUCKET):
    return [client(member.nodes[-1], bucket) for member in members]


def spread(members, bucket):
    """Creates a global bucket in the first cluster. Returns a client for each cluster."""
    create(nodes_of(members), bucket, *GLOBAL)
    return clients_of(members, bucket)


def scan(ours, pattern="*"):
    """The value of each key."""
    keys, kinds, values = list(ours.scan_iter(pattern, count=1000)), ours.pipeline(False), ours.pipeline(False)
    readers = {b"hash": values.hgetall, b"set": values.smembers, b"zset": partial(values.zrange, **WHOLE_RANGE)}
    for key in keys:
        kinds.type(key)
    for key, kind in zip(keys, kinds.execute(), strict=True):
        readers.get(kind, values.get)(key)
    return {key.decode(): value for key, value in zip(keys, values.execute(), strict=True)}


def wait_for_scans(clients, expected, pattern="*"):
    """A failure shows the difference."""
    with contextlib.suppress(AssertionError):
        return wait_until("all converge", lambda: all(scan(each, pattern) == expected for each in clients))
    assert [scan(each, pattern) for each in clients] == [expected] * len(clients)


def lag(member, other, bucket=BUCKET):
    """The line of a cluster's status for one bucket and one other cluster."""
    status = member.federation()
    numbers = [cluster["member"] for cluster in status["clusters"] if cluster["region"] == other.name]
    lags = status.get("global_buckets", [])
    return next((lag for lag in lags if lag["bucket"] == bucket and lag["member"] in numbers), {})


def lag_metric(member, other, name, bucket=BUCKET):
    """The value on each node."""
    series = f'slipring_global_{name}{{bucket="{bucket}",cluster="{other.name}"}}'
    return [metrics(node).get(series, 0) for node in member.nodes]


def wait_for_problem(member, other, words, bucket=BUCKET):
    wait_until(f"{member.name} reports: {words}", lambda: words in (lag(member, other, bucket).get("problem") or ""))


def stale_alerts(member):
    return [alert for alert in member.status()["alerts"] if f'"{BUCKET}" is stale' in alert]


def wait_until_stale(member, step):
    """The status and the gauge report the bucket, and the status names the next step."""
    wait_until(f"{member.name} is stale", lambda: any(step in alert for alert in stale_alerts(member)))
    assert step in slipring("status", node=member.node, check=False).stdout
    wait_until("the gauge is set", lambda: metric(member.node, "global_stale", bucket=BUCKET) == 1)


def wait_until_current(member):
    wait_until(f"{member.name} is not stale", lambda: not stale_alerts(member))
    wait_until("the gauge is clear", lambda: metric(member.node, "global_stale", bucket=BUCKET) == 0)


def test_every_type_reaches_every_cluster(world):
    a, b, c = clients = clients_of(world)
    assert {described(node, BUCKET)["policy"]["scope"] for node in nodes_of(world)} == {"global"}
    assert "global" in slipring("bucket", "list", node=world[2].node).stdout
    for number, each in enumerate(clients):
        each.set(f"all:text{number}", number)
        each.incrby("all:count", 10**number)
        each.hset("all:hash", number, "v")
        each.sadd("all:set", number)
        each.zadd("all:sorted", {number: number})
    expected = {f"all:text{number}": b"%d" % number for number in range(3)} | {
        "all:count": b"111",
        "all:hash": {b"0": b"v", b"1": b"v", b"2": b"v"},
        "all:set": {b"0", b"1", b"2"},
        "all:sorted": [(b"0", 0), (b"1", 1), (b"2", 2)],
    }
    wait_for_scans(clients, expected, "all:*")
    assert [(each.hlen("all:hash"), each.scard("all:set"), each.zcard("all:sorted")) for each in clients] == [
        (3,) * 3
    ] * 3
    told = [explain(member.node, "all:count", BUCKET) for member in world]
    assert [(key["is_global"], len(key["replicas"])) for key in told] == [(True, 3), (True, 1), (True, 1)]
    assert a.delete("all:text1", "all:set") == 2 and b.pexpire("all:text2", 100) and b.hdel("all:hash", 0, 2) == 2
    assert c.expire("all:text0", 3600) and c.zrem("all:sorted", 0, 1) == 2
    left = {"all:text0": b"0", "all:count": b"111", "all:hash": {b"1": b"v"}, "all:sorted": [(b"2", 2)]}
    wait_for_scans(clients, left, "all:*")
    wait_until("all have one expiry", lambda: len({each.pexpiretime("all:text0") for each in clients}) == 1)
    wait_until_purged(nodes_of(world), "all:text1", "all:text2", "all:set", bucket=BUCKET)
    wait_for_scans(clients, left, "all:*")


def test_large_value_crosses(world):
    clients, value = clients_of(world), random.Random(1).randbytes(10 * MIB)
    wait_until("it is written", lambda: clients[1].set("large", value))
    wait_until("all have it", lambda: all(each.exists("large") for each in clients))
    assert all(each.get("large") == value for each in clients)
    clients[0].delete("large")
    wait_for_scans(clients, {}, "large")


def test_cut_shows_as_lag_and_both_sides_converge_after_it(world):
    (a, _, c), (near, _, far) = world, clients_of(world)
    near.mset({"cut:deleted": "v", "cut:count": 100})
    near.sadd("cut:set", "removed")
    wait_for_scans(clients_of(world), {"cut:deleted": b"v", "cut:count": b"100", "cut:set": {b"removed"}}, "cut:*")
    with cut_off(c, world):
        for name, score, each in (("far", 1, far), ("near", 2, near)):
            assert each.set("cut:text", name) and each.get("cut:text") == name.encode()
            assert each.incrby("cut:count", score) == 100 + score
            each.hset("cut:hash", mapping={name: "v", "both": name})
            each.sadd("cut:set", name)
            each.zadd("cut:sorted", {name: score, "both": score + 10})
        assert far.srem("cut:set", "removed") == near.delete("cut:deleted") == 1
        for one, other in ((a, c), (c, a)):
            wait_until("the lag grows", lambda one=one, other=other: lag(one, other)["lag_seconds"] > 2)
            assert lag(one, other)["lag_keys"] >= 8 and sum(lag_metric(one, other, "lag_keys")) >= 8
            assert max(lag_metric(one, other, "lag_seconds")) > 2
        told = slipring("federation", "status", node=a.node, check=False).stdout
        assert re.search(rf"{BUCKET} +r2 +[1-9][\d.]+ s +[1-9]", told), told
        assert states(a.node, "cut:deleted", BUCKET) == ["deleted"] * 3 and far.get("cut:deleted") == b"v"
    expected = {
        "cut:text": b"near",
        "cut:count": b"103",
        "cut:hash": {b"far": b"v", b"near": b"v", b"both": b"near"},
        "cut:set": {b"far", b"near"},
        "cut:sorted": [(b"far", 1), (b"near", 2), (b"both", 12)],
    }
    wait_for_scans(clients_of(world), expected, "cut:*")
    wait_until("no lag is left", lambda: not any(lag_metric(a, c, "lag_keys") + lag_metric(c, a, "lag_seconds")))

    def losers():
        return json.loads(slipring("conflicts", "list", "cut:text", "--json", node=c.node).stdout)["conflicts"]

    assert [lost["value"] for lost in wait_until("the journal has the loser", losers)] == ["far"]


def test_tombstones_wait_for_a_cluster_that_is_cut_off(world):
    (a, b, c), clients = world, clients_of(world)
    keys = {f"held:{number}": b"v" for number in range(20)}
    clients[0].mset(keys)
    wait_for_scans(clients, keys, "held:*")
    with cut_off(c, world):
        assert clients[1].delete(*keys) == len(keys)
        wait_until("r2 holds the purge up", lambda: lag(a, c)["holds_up_purge"])
        assert "wait for cluster r2" in slipring("federation", "status", node=a.node, check=False).stdout
        assert "tombstones wait for another cluster" in slipring("status", node=a.node, check=False).stdout
        assert tombstones(a.nodes) >= 3 * len(keys) and tombstones(b.nodes) >= len(keys)
        assert scan(clients[2], "held:*") == keys
    wait_until_purged(nodes_of(world), "held:0", bucket=BUCKET)
    assert [scan(each, "held:*") for each in clients] == [{}] * 3


def test_deletion_of_a_bucket_spreads_and_frees_its_name(world):
    clients = spread(world[::-1], "brief")
    clients[0].set("old", "v")
    wait_for_scans(clients, {"old": b"v"})
    slipring("bucket", "delete", "brief", "--yes", node=world[1].node)
    wait_until("no cluster has it", lambda: not any(described(node, "brief") for node in nodes_of(world)))
    clients = spread(world, "brief")
    clients[1].set("new", "v")
    wait_for_scans(clients, {"new": b"v"})
    slipring("bucket", "delete", "brief", "--yes", node=world[0].node)


def test_buckets_that_were_made_or_deleted_in_a_cut_merge(world):
    a, b, c = world
    stale = spread(world, "renewed")[2]
    with cut_off(c, world):
        for member in (a, c):
            [twin] = spread([member], "twin")
            assert twin.set(member.name, "v") and twin.incr("count") == 1
        slipring("bucket", "delete", "renewed", "--yes", node=a.node)
        wait_until("r1 has deleted it", lambda: not described(b.node, "renewed"))
        assert spread([a, b], "renewed")[0].set("new", "v") and stale.set("old", "v")
        number = described(c.node, "renewed")["number"]
    wait_for_scans(clients_of(world, "twin"), {"r0": b"v", "r2": b"v", "count": b"2"})
    wait_until("r2 has the new bucket", lambda: (described(c.node, "renewed") or {}).get("number", number) != number)
    wait_for_scans(clients_of(world, "renewed"), {"new": b"v"})
    for bucket in ("twin", "renewed"):
        slipring("bucket", "delete", bucket, "--yes", node=a.node)


def test_local_bucket_of_the_same_name_is_left_alone(world):
    a, b, c = world
    [own] = create(c.nodes, "taken")
    own.set("own", "v")
    shared = spread([a, b], "taken")
    shared[0].set("shared", "v")
    wait_for_scans(shared, {"shared": b"v"})
    wait_for_problem(c, a, "is local here and global there", "taken")
    assert "is local here and global there" in slipring("federation", "status", node=c.node, check=False).stdout
    wait_until("the metric shows it", lambda: any(lag_metric(a, c, "blocked", "taken")))
    assert scan(own) == {"own": b"v"} and "scope" not in described(c.node, "taken")["policy"]
    slipring("bucket", "delete", "taken", "--yes", node=c.node)
    wait_for_scans(clients_of(world, "taken"), {"shared": b"v"})
    slipring("bucket", "delete", "taken", "--yes", node=a.node)


def test_each_cluster_chooses_its_number_of_copies(world):
    clients, keys = spread(world, "thin"), {f"key:{number}": b"v" for number in range(200)}
    clients[1].mset(keys)
    slipring("bucket", "set", "thin", "--replicas", "1", "--wait", node=world[0].node)
    wait_for_scans(clients, keys)
    assert [described(member.node, "thin")["policy"]["replicas"] for member in world] == [1, 3, 3]
    assert clients[0].delete(*keys) == len(keys)
    wait_until_purged(nodes_of(world), "key:0", bucket="thin")
    assert [scan(each) for each in clients] == [{}] * 3
    slipring("bucket", "delete", "thin", "--yes", node=world[0].node)


def test_scope_is_refused_where_it_cannot_hold(world):
    def refusal(*arguments):
        done = slipring("bucket", *arguments, node=world[0].node, check=False)
        assert done.returncode != 0, done.stdout
        return done.stderr

    assert "cannot be global" in refusal("create", "refused", "--preset", "strong", *GLOBAL)
    assert "cannot evict" in refusal("create", "refused", "--preset", "cache", *GLOBAL)
    assert "max_bytes" in refusal("create", "refused", "--set", "max_bytes=1GB", *GLOBAL)
    assert "global" in refusal("create", "refused", "--set", "scope=planet")
    for bucket, scope in (("default", "global"), (BUCKET, "local")):
        assert "create another bucket" in refusal("set", bucket, "--set", f"scope={scope}")
    assert "max_bytes" in refusal("set", BUCKET, "--set", "max_bytes=1GB")
    scopes = [described(world[0].node, name)["policy"].get("scope") for name in ("default", BUCKET)]
    assert scopes == [None, "global"] and not described(world[0].node, "refused")


def test_grpc_creates_and_shows_a_global_bucket(world):
    with contextlib.closing(Client(world[1].node)) as one, contextlib.closing(Client(world[2].node)) as other:
        one("Buckets/Create", name="by-grpc", policy={"scope": "SCOPE_GLOBAL", "on_conflict": "ON_CONFLICT_MERGE"})
        shown = wait_until("it spreads", lambda: described(world[2].node, "by-grpc"))["policy"]
        assert (shown["scope"], shown["on_conflict"]) == ("global", "merge")
        policies = {bucket.name: bucket.policy for bucket in other("Buckets/List").buckets}
        assert "SCOPE_GLOBAL" in str(policies["by-grpc"]) and "SCOPE_LOCAL" in str(policies["default"])
        assert "ON_CONFLICT_MERGE" in str(policies["by-grpc"]) and not policies["by-grpc"].max_bytes
    slipring("bucket", "delete", "by-grpc", "--yes", node=world[1].node)


def test_grpc_shows_the_lag_and_the_waiting_tombstones(world):
    a, b, _ = world
    ours = client(b.node, BUCKET)
    with contextlib.closing(Client(b.node)) as grpc, cut_off(a, world):
        assert ours.set("lagging", "v") and ours.delete("lagging")

        def lagging():
            own = grpc("Cluster/Status").nodes[0].own
            return any(lag.bucket == BUCKET and lag.keys and lag.lag_ms for lag in own.lags) and own

        own = wait_until("the lag shows", lagging)
        assert own.tombstones >= 1 and sum(own.load.writes) >= 2
    wait_until_purged(nodes_of(world), "lagging", bucket=BUCKET)


def test_join_fills_a_new_member_and_spreads_its_buckets():
    with regions(1, 1, linked=False, prepare=prepare) as members:
        a, b = members
        [ours], [theirs] = spread([a], BUCKET), spread([b], "brought")
        keys = {f"key:{number}": b"%d" % number for number in range(3000)}
        ours.mset(keys | {"deleted": "v"})
        ours.hset("hash", mapping=keys)
        ours.delete("deleted")
        wait_until_purged(a.nodes, "deleted", bucket=BUCKET)
        theirs.set("own", "v")
        slipring("federation", "join", a.invite(), node=b.node)
        assert described(b.node, BUCKET), "the command has not waited for the bucket"
        filled = client(b.node, BUCKET)
        assert filled.mget(list(keys)) == list(keys.values()) and filled.hlen("hash") == len(keys)
        assert filled.dbsize() == len(keys) + 1
        wait_for_scans(clients_of(members, "brought"), {"own": b"v"})
        assert filled.delete("key:0", "hash") == 2
        wait_until_purged(nodes_of(members), "key:0", "hash", bucket=BUCKET)


def test_regions_under_cuts_and_kills_end_with_equal_scans():
    # The single node is never killed: it would then keep expired values for ten minutes.
    with regions(3, 2, 1, round_trip=0.02, prepare=prepare) as members:
        a, b, c = members
        clients, stop, turns = spread(members, BUCKET), threading.Event(), collections.Counter()

        def write(member):
            """Returns the keys with acknowledged writes, and the acknowledged and the attempted increments."""
            ours, rng = client(member.node, BUCKET, retry=None), random.Random(member.name)
            written, counted, tried = {}, collections.Counter(), collections.Counter()
            while not stop.wait(0.01):
                key, item = rng.randrange(8), rng.randrange(5)
                changes = [
                    ("SET", f"text:{key}", rng.random()),
                    ("SET", f"text:{key}", "brief", "PX", 50),
                    ("HSET", f"hash:{key}", item, rng.random()),
                    ("HDEL", f"hash:{key}", item),
                    ("SADD", f"set:{key}", item),
                    ("SREM", f"set:{key}", item),
                    ("ZADD", f"sorted:{key}", rng.random(), item),
                    ("ZREM", f"sorted:{key}", item),
                    ("DEL", f"{rng.choice(['text', 'hash', 'set', 'sorted'])}:{key}"),
                ]
                try:
                    ours.execute_command(*rng.choice(changes))
                    own = f"own:{member.name}:{turns[member.name]}"
                    ours.set(own, "v")
                    written[own] = b"v"
                    if turns[member.name] % 2:
                        del written[own]
                        ours.delete(own)
                        written[own] = None
                    tried[f"count:{key}"] += 1
                    ours.incr(f"count:{key}")
                    counted[f"count:{key}"] += 1
                    turns[member.name] += 1
                except redis.RedisError as error:
                    if not is_passing(error):
                        raise
            return written, counted, tried

        def let_write(*writing):
            goal = {member.name: turns[member.name] + 20 for member in writing}
            is_reached = lambda: all(turns[name] >= count for name, count in goal.items())
            wait_until("the writers go on", lambda: is_reached() or any(writer.done() for writer in writers))

        with concurrent.futures.ThreadPoolExecutor() as pool:
            writers = [pool.submit(write, member) for member in members]
            try:
                for cut, killed in ((c, a.nodes[1:2]), (a, b.nodes), (b, b.nodes), (c, a.nodes)):
                    let_write(*members)
                    with cut_off(cut, members):
                        let_write(*members)
                        for node in killed:
                            node.kill()
                        let_write(*(member for member in members if member.node not in killed))
                    for node in [node.launch() for node in killed]:
                        node.wait()
                let_write(*members)
            finally:
                stop.set()
        written, counted, tried = zip(*(writer.result() for writer in writers), strict=True)
        pairs = [(one, other) for one in members for other in members if one is not other]
        wait_until("no lag is left", lambda: all(lag(*pair).get("lag_seconds") == 0 for pair in pairs))
        wait_until_purged(nodes_of(members), bucket=BUCKET)
        found = scan(clients[0])
        wait_for_scans(clients, found)
        for own in written:
            assert {key: found.get(key) for key in own} == own
        least, most = (sum(counters, collections.Counter()) for counters in (counted, tried))
        assert all(least[key] <= int(found[key]) <= most[key] for key in most), (least, most, found)


def test_cluster_from_an_old_copy_brings_nothing_back():
    with regions(1, 1, 1, prepare=prepare) as members:
        a, _, c = members
        clients = spread(members, BUCKET)
        clients[0].mset({"deleted": "v", "stays": "v"})
        wait_for_scans(clients, {"deleted": b"v", "stays": b"v"})
        with c.rolled_back():
            wait_until_linked(members)
            clients[0].delete("deleted")
            wait_until_purged(nodes_of(members), "deleted", bucket=BUCKET)
        wait_for_problem(c, a, "has another history")
        wait_for_problem(a, c, "has another history")
        wait_until_stale(c, "slipring bucket delete")
        assert not stale_alerts(a)
        assert client(c.node, BUCKET).set("deleted", "again")
        assert f"slipring bucket delete {BUCKET}" in slipring("federation", "status", node=c.node, check=False).stdout
        wait_until("the write stays in r2", lambda: lag(c, a)["lag_seconds"] > 2)
        assert [scan(each) for each in clients[:2]] == [{"stays": b"v"}] * 2
        slipring("bucket", "delete", BUCKET, "--yes", node=c.node)
        wait_for_scans(clients_of(members), {"stays": b"v"})
        wait_until_current(c)
        assert client(c.node, BUCKET).delete("stays") == 1
        wait_until_purged(nodes_of(members), "stays", bucket=BUCKET)


def prepare_clock(region, node):
    prepare(region, node)
    if region == "r1":
        monotonic = {"DONT_FAKE_MONOTONIC": "1", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        node.environment = {"LD_PRELOAD": library(), "FAKETIME": "+2h", **monotonic}


def test_clocks_two_hours_apart_lose_nothing():
    with regions(1, 1, prepare=prepare_clock) as members:
        a, b = members
        behind, ahead = clients = spread(members, BUCKET)
        wait_until("r1 notices", lambda: abs(lag(b, a).get("clock_ahead_ms", 0) - HOURS) < 5_000)
        assert "synchronise the clocks" in slipring("federation", "status", node=a.node, check=False).stdout
        behind.set("hour", "v", ex=3600)
        behind.pipeline().hset("hash", "field", "v").expire("hash", 3600).execute()
        ahead.mset({"replaced": "ahead", "deleted": "ahead", "count": 1})
        wait_until("r0 has the writes", lambda: behind.exists("replaced", "deleted", "count") == 3)
        assert behind.set("replaced", "behind") and behind.delete("deleted") == 1 and behind.incr("count") == 2
        wait_until("r1 has the deletion", lambda: not ahead.exists("deleted"))
        # These share a partition with a key of r1, whose clock must reach neither them nor the purge.
        assert behind.set("{deleted}own", "v") and behind.delete("{deleted}own") == 1
        wait_until("it is purged", lambda: all(states(m.node, "{deleted}own", BUCKET) == ["absent"] for m in members))
        assert behind.set("{deleted}later", "v")
        [write] = explain(a.node, "{deleted}later", BUCKET)["replicas"][0]["versions"]
        assert write["written_ms"] < behind.pexpiretime("hour")
        assert states(a.node, "deleted", BUCKET) == ["deleted"]
        assert behind.set("deleted", "again") and behind.get("deleted") == b"again"
        expected = [b"behind", b"again", b"2"]
        wait_until("all converge", lambda: all(e.mget("replaced", "deleted", "count") == expected for e in clients))
        # By the clocks of r1, these have expired. That must not remove them from r0.
        assert behind.hgetall("hash") == {b"field": b"v"}
        assert behind.get("hour") == b"v" and 3000 < behind.ttl("hour") <= 3600
        assert metric(b.node, "global_expiry_wait_seconds", bucket=BUCKET) >= 3000
        assert f"expired values of bucket {BUCKET}" in slipring("federation", "status", node=b.node).stdout


def test_region_without_room_catches_up_when_it_has_some():
    with contextlib.ExitStack() as stack:

        def prepare_disk(region, node):
            prepare(region, node)
            if region == "r1":
                small_disk(node.data)
                stack.callback(subprocess.run, ["umount", "-l", node.data], check=False)
                node.extra += RESERVE

        a, b = members = stack.enter_context(regions(1, 1, prepare=prepare_disk))
        roomy, full = clients = spread(members, BUCKET)
        roomy.set("deleted", "v")
        wait_for_scans(clients, {"deleted": b"v"})
        rng = random.Random(1)
        values = {f"key:{number}": rng.randbytes(MIB) for number in range(70)}
        for key, value in values.items():
            assert roomy.set(key, value)
        wait_until("r1 has no room", lambda: room(b.node))
        wait_until("r0 reports it", lambda: lag(a, b)["lag_seconds"] > 2 and lag(a, b)["problem"])
        assert lag(a, b)["lag_keys"] > 0 and full.dbsize() < len(values)
        assert roomy.delete("deleted") == 1
        wait_until("a deletion still arrives", lambda: not full.exists("deleted"))
        subprocess.run(["mount", "-o", "remount,size=512m", b.node.data], check=True)
        wait_until("r1 has all keys", lambda: full.exists(*values) == len(values))
        assert all(full.get(key) == value for key, value in values.items())
        wait_until("no lag is left", lambda: lag(a, b)["lag_seconds"] == 0 and not lag(a, b)["problem"])


def test_extreme_scores_and_renewed_fields_outlast_a_cut(world):
    near, far = clients_of(world[1:])
    assert near.hset("session", "cart", "tea") and near.expire("session", 1000)
    wait_until("the other region has the session", lambda: far.ttl("session") > 0 and far.hexists("session", "cart"))
    with cut_off(world[2], world):
        assert near.expire("session", 2000) and far.pexpire("session", 1)
        wait_until("the session expires in one region", lambda: not far.exists("session"))
        assert far.hset("session", "seen", 1)
        for each, score in ((near, 900), (far, 20)):
            assert each.zadd("scores", {"high": score}, gt=True) and each.zadd("scores", {"low": -score}, lt=True)
    wait_for_scans([near, far], {"scores": [(b"low", -900), (b"high", 900)]}, "scores")
    wait_for_scans([near, far], {"session": {b"seen": b"1"}}, "session")
    journal = partial(slipring, "conflicts", "list", "--bucket", BUCKET, "session", node=world[1].node)
    wait_until("the journal has the renewed field", lambda: "tea" in journal().stdout)
    assert near.delete("scores", "session") == 2
    wait_until("the keys are gone", lambda: not any(each.exists("scores", "session") for each in clients_of(world)))


def test_concurrent_values_beyond_a_usual_frame_converge_and_move():
    def roomy(_, node):
        node.extra += (*OFTEN, "--request-timeout-ms", "60000")

    with regions(1, 1, prepare=roomy) as members:
        clients, values = spread(members, BUCKET), [random.Random(seed).randbytes(50 * MIB) for seed in (1, 2)]
        with cut_off(members[1], members):
            assert all(each.set("large", value) for each, value in zip(clients, values, strict=True))
        wait_until("both have the later one", lambda: all(each.get("large") == values[1] for each in clients))
        for one, other in (members, members[::-1]):
            wait_until("no lag is left", lambda one=one, other=other: lag(one, other)["lag_seconds"] == 0)
        copies = [explain(member.node, "large", BUCKET)["replicas"][0] for member in members]
        assert copies[0]["versions"] == copies[1]["versions"] and len(copies[0]["versions"]) == 2
        journal = partial(slipring, "conflicts", "list", "--bucket", BUCKET, node=members[0].node)
        wait_until("the journal has the earlier one", lambda: "large" in journal().stdout)
        members[0].join(("--region", "r0"))
        members[0].wait_until_whole()
        moved = explain(members[0].node, "large", BUCKET)["replicas"]
        assert [copy["versions"] for copy in moved] == [copies[0]["versions"]] * 2


def test_cluster_loses_no_write_by_leaving_and_joining_again():
    with regions(1, 1, 1, prepare=prepare) as members:
        (a, _, c), (near, _, far) = members, spread(members, BUCKET)
        with cut_off(c, members):
            assert far.set("unsent", "v")
            wait_until("both are blocked", lambda: all(lag(c, other)["problem"] for other in members[:2]))
            assert "no other cluster has all writes" in slipring("federation", "leave", node=c.node, check=False).stderr
        wait_until("it leaves", lambda: slipring("federation", "leave", node=c.node, check=False).returncode == 0)
        wait_for_scans([near], {"unsent": b"v"})
        slipring("bucket", "delete", BUCKET, "--yes", node=a.node)
        wait_until(
            "both have deleted it", lambda: BUCKET not in slipring("bucket", "list", node=members[1].node).stdout
        )
        assert far.set("alone", "v")
        slipring("federation", "join", a.invite(), node=c.node)
        wait_until("it is reported", lambda: "was deleted here" in slipring("federation", "status", node=a.node).stdout)
        assert scan(far) == {"unsent": b"v", "alone": b"v"}
        assert BUCKET not in slipring("bucket", "list", node=a.node).stdout


def test_link_that_is_slower_than_the_writes_overflows_the_queue_and_loses_nothing():
    with regions(1, 1, prepare=prepare) as members:
        a, b = members
        near, far = spread(members, BUCKET)
        near.set("deleted", "v")
        wait_for_scans([far], {"deleted": b"v"})
        a.links.bytes_per_second = 100_000
        # The queue holds names, so long ones fill it soon.
        batches = []
        while not metric(a.node, "global_overflowed_total"):
            assert len(batches) < 200, "the queue has no limit"
            batches.append([f"{len(batches)}:{number}".ljust(4000, "-") for number in range(200)])
            assert near.mset(dict.fromkeys(batches[-1], "v")) and near.incr("count")
        assert near.delete("deleted") == 1 and lag(a, b)["lag_keys"] > 8000
        a.links.bytes_per_second = math.inf
        wait_until("no lag is left", lambda: lag(a, b)["lag_seconds"] == 0)
        assert all(far.exists(*keys) == len(keys) for keys in batches)
        assert far.mget("count", "deleted") == [b"%d" % len(batches), None]


def is_rejected(ours, *command):
    try:
        ours.execute_command(*command)
    except redis.ResponseError as error:
        return "was removed from its federation" in str(error) and "export --unsent" in str(error)
    return False


def test_removed_region_rejects_writes_and_exports_its_unsent_ones(tmp_path):
    with regions(1, 1, 3, prepare=prepare) as members:
        a, b, c = members
        near, _, far = spread(members, BUCKET)
        assert far.mset({"sent": "v", "deleted": "v", "purged": "v"}) and far.delete("purged")
        wait_until_purged(nodes_of(members), "purged", bucket=BUCKET)
        near.set("foreign", "v")
        wait_for_scans([far], {"foreign": b"v"}, "foreign")
        unsent = {f"{{one}}{number}": b"v" for number in range(600)}
        fields = {b"%d" % number: b"v" * 1000 for number in range(1200)}
        with cut_off(c, members):
            assert far.mset(unsent) and far.hset("hash", mapping=fields) and far.sadd("set", "m")
            assert far.delete("deleted")
            for node in c.nodes:
                node.terminate()
        slipring("federation", "remove", "r2", node=a.node)
        wait_until_linked([a, b])
        c.start()
        for ours in (client(node, BUCKET) for node in c.nodes):
            wait_until("it rejects writes", lambda ours=ours: is_rejected(ours, "SET", "{one}0", "v"))
        for command in ("INCR n", "DEL sent", "EXPIRE sent 9", "HSET hash f v", "SPOP set", "MSET a 1 b 2", "FLUSHDB"):
            assert is_rejected(far, *command.split()), command
        assert is_rejected(far, "EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "sent")
        assert far.get("sent") == b"v" and client(c.node).set("local", "v")
        assert "global buckets reject writes" in slipring("federation", "status", node=c.node).stdout
        wait_until_stale(c, "slipring export --unsent")
        assert not stale_alerts(a)

        file = tmp_path / "unsent.json"
        slipring("export", "--unsent", "--bucket", BUCKET, file, node=c.node)
        lines = [json.loads(line) for line in file.read_text().splitlines()]
        assert sorted(line["key"] for line in lines if "more" not in line) == sorted(
            [*unsent, "hash", "set", "deleted"]
        )
        assert [line["key"] for line in lines if line.get("expires_at_ms") == 10**12] == ["deleted"]
        assert near.get("deleted") == b"v"
        slipring("import", "--merge", "--bucket", BUCKET, file, node=a.node)
        assert near.exists(*unsent) == len(unsent) and near.hgetall("hash") == fields
        assert near.get("deleted") is None
        assert "only a global bucket" in slipring("export", "--unsent", node=c.node, check=False).stderr

        slipring("federation", "join", a.invite(), node=c.node)
        assert client(c.node, BUCKET).set("joined", "v")
        wait_until("the alert ends", lambda: not any("was removed" in alert for alert in stale_alerts(c)))


def test_region_that_was_forced_out_rejects_writes_until_it_leaves():
    with regions(1, 1, prepare=prepare) as members:
        a, b = members
        near, far = spread(members, BUCKET)
        b.kill()
        slipring("federation", "remove", "r1", "--force", node=a.node)
        b.start()
        wait_until("it rejects writes", lambda: is_rejected(far, "SET", "key", "v"))
        assert near.set("key", "v")
        a.kill()
        b.kill()
        b.start()
        assert is_rejected(client(b.node, BUCKET), "SET", "key", "v")
        slipring("federation", "leave", node=b.node)
        assert far.set("key", "alone")

"""Strong buckets with slow disks, narrow links, a cut link and a restored disk."""

import contextlib
import itertools
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from test_strong_disks import HangingDisks

from conftest import Cluster, answered, http, wait_until
from cutting import CuttableCluster, host
from operated import metric
from strong import bucket, client, create, elections, leader, let_leaders_settle, wait_until_whole

MIB = 1024 * 1024
LONG_TIMEOUT = ("--request-timeout-ms", "60000")


def roles(cluster):
    """The leader and then the other nodes, once the preferred replica has taken the lead."""
    let_leaders_settle()
    first = leader(cluster, "strong")
    return first, *(node for node in cluster.nodes if node is not first)


def is_ready(node):
    return http(node, "GET", "/readyz")[0] == 200


def test_slow_disks_keep_their_leader_and_elect_the_next(monkeypatch):
    monkeypatch.setenv("SLIPRING_REQUEST_TIMEOUT_MS", LONG_TIMEOUT[1])
    with contextlib.closing(HangingDisks(3)) as cluster:
        number = create(cluster, "strong")
        first, second, _ = roles(cluster)
        before = elections(cluster)
        db = client(second, number, socket_timeout=None)
        for node in cluster.nodes:
            node.delay.write_text("1000")
        assert [db.incr("count") for _ in range(2)] == [1, 2]
        assert elections(cluster) == before
        first.kill()
        assert db.incr("count") == 3


def test_large_value_on_narrow_links_causes_no_election():
    with contextlib.closing(CuttableCluster(3, LONG_TIMEOUT)) as cluster:
        number = create(cluster, "strong")
        _, second, _ = roles(cluster)
        before = elections(cluster)
        # A proxy carries at most 64 KiB after each call, which makes 50 Mbit/s.
        cluster.links.wait_until_open = lambda _link: time.sleep(0.01)
        db = client(second, number, host=host(second.index), socket_timeout=None)
        value = bytes(range(251)) * (15 * MIB // 251)
        assert db.set("large", value)
        assert db.get("large") == value
        assert elections(cluster) == before


@pytest.mark.parametrize("kind", ["quorum", "strong"])
def test_other_keys_overtake_a_large_value_on_narrow_links(kind):
    with contextlib.closing(CuttableCluster(3, LONG_TIMEOUT)) as cluster, ThreadPoolExecutor() as threads:
        large = create(cluster, "large") if kind == "strong" else 0
        numbers = [0, create(cluster, "strong")]
        first, *_ = roles(cluster)
        others = [client(n, db, host=host(n.index), socket_timeout=None) for n in cluster.nodes for db in numbers]
        before = elections(cluster)
        cluster.links.wait_until_open = lambda _link: time.sleep(0.02)
        db = client(first, large, host=host(first.index), socket_timeout=None)
        value = bytes(range(251)) * (15 * MIB // 251)
        writing = threads.submit(db.pipeline(transaction=False).set("large", value).set("large", "last").execute)
        ends = [time.monotonic()]
        while not writing.done():
            others[len(ends) % len(others)].incr("count")
            ends.append(time.monotonic())
        # A request behind the value would wait for a whole trip, and the value makes at most two.
        longest = max(end - began for began, end in itertools.pairwise(ends))
        print(f"{len(ends)} requests in {ends[-1] - ends[0]:.1f} s, the longest in {longest:.2f} s")
        assert longest < (ends[-1] - ends[0]) / 3
        assert writing.result() == [True, True]
        assert db.get("large") == b"last"
        assert elections(cluster) == before


def test_sleeping_shard_expires_keys_and_replaces_a_frozen_leader():
    with contextlib.closing(Cluster(3)) as cluster:
        number = create(cluster, "strong")
        first, second, _ = roles(cluster)

        def is_asleep():
            return all(metric(n, "shard_replicas_sleeping") == metric(n, "shard_replicas") for n in cluster.nodes)

        db = client(second, number)
        assert db.set("lease", "value", ex=5)
        entries = metric(first, "shard_entries_total")
        wait_until("the expiry has its entry", lambda: metric(first, "shard_entries_total") > entries)
        wait_until("all replicas sleep", is_asleep)
        first.process.send_signal(signal.SIGSTOP)
        try:
            assert answered(lambda: db.get("lease") or b"gone") == b"gone"
        finally:
            first.process.send_signal(signal.SIGCONT)
        wait_until("all replicas sleep again", is_asleep)


def test_node_that_is_cut_from_a_leader_serves_through_a_third_one():
    with contextlib.closing(CuttableCluster(3)) as cluster:
        number = create(cluster, "strong")
        first, second, third = roles(cluster)
        with cluster.cut([(first, second), (second, first)]):
            wait_until("it names the cause", lambda: b"cannot reach the leader" in http(second, "GET", "/readyz")[1])
            assert [is_ready(node) for node in (first, second, third)] == [True, False, True]
            assert client(third, number, host=host(third.index)).set("key", "value")
            cut_off = client(second, number, host=host(second.index))
            assert answered(lambda: cut_off.get("key")) == b"value"
            assert [cut_off.incr("count") for _ in range(100)] == list(range(1, 101))
            assert cut_off.dbsize() == 2 and set(cut_off.scan_iter()) == {b"key", b"count"}
        wait_until("it is ready again", lambda: is_ready(second))
        assert answered(lambda: client(second, number, host=host(second.index)).get("key")) == b"value"


def test_shard_without_a_leader_leaves_the_nodes_ready():
    with contextlib.closing(Cluster(3)) as cluster:
        create(cluster, "strong", "replicas=2")
        first, *others = roles(cluster)
        first.kill()
        for _ in range(20):
            assert all(is_ready(node) for node in others)
            time.sleep(0.2)
        assert bucket(others[0], "strong")["shards"][0]["leader"] is None


def test_writes_after_a_restored_disk_outlast_the_old_leader():
    with contextlib.closing(Cluster(3)) as cluster:
        number = create(cluster, "strong")
        first, restored, away = roles(cluster)
        snapshot = cluster.folder / "snapshot"
        restored.process.send_signal(signal.SIGSTOP)
        subprocess.run(["cp", "-a", "--sparse=always", restored.data, snapshot], check=True)
        restored.process.send_signal(signal.SIGCONT)
        away.kill()
        for step in range(20):
            answered(lambda step=step: client(first, number).set(f"forgotten{step}", 1))
        first.kill()
        restored.kill()
        # A snapshot of a whole disk keeps the inodes, so the node cannot tell that it is a copy.
        for path in list(restored.data.rglob("*")):
            if path.is_file() and not (snapshot / path.relative_to(restored.data)).exists():
                path.unlink()
        subprocess.run(["cp", "-a", "--sparse=always", f"{snapshot}/.", restored.data], check=True)
        for node in [restored.launch(), away.launch()]:
            node.wait()
        later = {f"later{step}".encode() for step in range(40)}
        for key in later:
            answered(lambda key=key: client(away, number).set(key, 1))
        first.start()
        wait_until("the old leader leads again", lambda: leader(cluster, "strong") is first)
        wait_until_whole(cluster)
        assert set(answered(client(first, number).keys)) == later
        assert metric(first, "shard_differences_total") > 0

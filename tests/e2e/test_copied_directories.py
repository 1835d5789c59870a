"""A copy of a data directory never outvotes acknowledged writes, and a cluster can move to new disks."""

import contextlib
import shutil
import time

import pytest
import redis

from backups import backup
from conftest import slipring, wait_until
from fleets import SMALL, Fleet, assert_filled, fill, id_of, members, paused, read, start_together, values
from purging import client
from regions import ask, sockets
from strong import bucket, status

# Longer than an election of the layout group and one of a shard together.
ELECTIONS_S = 6
DOUBTED = "does not answer or runs from a copy"


def copy_of(node):
    copy = node.data.with_name(f"{node.data.name}-copy")
    shutil.copytree(node.data, copy, ignore=sockets)
    return copy


def move_to_new_disks(*nodes):
    for node in nodes:
        assert node.terminate() == 0
    for node in nodes:
        node.data = copy_of(node)
    start_together(nodes)


def replicas_of(fleet, name):
    peers = {node["id"]: node["addresses"]["peer"] for node in status(fleet.nodes[0])["nodes"]}
    (shard,) = bucket(fleet.nodes[0], name)["shards"]
    holders = {peers[replica["node"]] for replica in shard["replicas"]}
    return [node for node in fleet.nodes if node.peer in holders]


@pytest.mark.parametrize("zones", ["aaa", "aaaaa"])
def test_older_copy_waits_for_the_replica_that_has_the_writes(zones):
    """With five nodes, the layout group has a majority without the copy, so that the shard alone must doubt it."""
    with Fleet(zones, *SMALL) as fleet:
        fill(fleet.nodes[0])
        fleet.wait_until_whole()
        witness, behind, copied = replicas_of(fleet, "strong")
        with paused(copied):
            older = copy_of(copied)
        assert behind.terminate() == 0
        fill(witness, "later")
        slipring("bucket", "create", "latest", node=witness)
        witness.kill()
        copied.kill()

        copied.data = older
        start_together([behind, copied])
        end = time.monotonic() + ELECTIONS_S
        while time.monotonic() < end:
            with contextlib.suppress(redis.RedisError):
                assert client(behind, "strong").get("later:0") == b"later 0"
        witness.start()
        fleet.wait_until_whole()
        for node in fleet.nodes:
            assert read(node, "strong", "later") == values("later") and bucket(node, "latest")


def test_node_is_not_given_up_on_the_strength_of_a_copy():
    with Fleet("aa", *SMALL, "--replace-after-ms", "1s") as fleet:
        copied, witness = fleet.nodes
        fill(copied)
        fleet.wait_until_whole()
        with paused(copied):
            older = copy_of(copied)
        fill(copied, "later")
        former = id_of(witness)
        copied.kill()
        fleet.lose(witness)

        copied.data = older
        copied.start()
        fleet.add()
        fleet.add()
        wait_until(
            "the cluster waits", lambda: "is not given up, because ack" in slipring("status", node=copied).stdout
        )
        assert "runs from a copy" in slipring("remove", "--lost", former, node=copied, check=False).stderr

        fleet.nodes.append(witness.start())
        fleet.wait_until_whole()
        assert_filled(fleet.nodes, "later")
        assert id_of(witness) == former
        wait_until(
            "it has caught up", lambda: not any(n["own"].get("may_lack_writes") for n in status(copied)["nodes"])
        )


def test_older_copy_counts_for_no_read_quorum():
    with Fleet("aaaaa", *SMALL) as fleet:
        witness, behind, copied, *others = fleet.nodes
        fill(witness)
        fleet.wait_until_whole()
        with paused(copied):
            older = copy_of(copied)
        assert behind.terminate() == 0
        written = {f"key:{number}".encode(): b"%d" % number for number in range(200)}
        wait_until(
            "the writes are taken", lambda: all(client(witness, "default").set(*pair) for pair in written.items())
        )
        witness.kill()
        copied.kill()

        copied.data = older
        start_together([behind, copied])
        wait_until(
            "the copy has started",
            lambda: any((n["own"] or {}).get("may_lack_writes") for n in status(others[0])["nodes"]),
        )
        rejected = 0
        for node in [behind, copied, *others]:
            reader = client(node, "default")
            for key, value in written.items():
                try:
                    assert reader.get(key) == value
                except redis.RedisError:
                    rejected += 1
            with contextlib.suppress(redis.RedisError):
                assert set(reader.scan_iter("key:*")) == set(written)
            with contextlib.suppress(redis.RedisError):
                assert reader.dbsize() >= len(written)
        assert rejected > 0

        witness.start()
        fleet.wait_until_whole()
        wait_until("it serves", lambda: client(copied, "default").mget(written) == list(written.values()))


def test_node_is_not_given_up_while_another_replica_is_silent():
    """The silent replica may be a copy that lacks the writes."""
    with Fleet("aaaaa", *SMALL) as fleet:
        fill(fleet.nodes[0])
        fleet.wait_until_whole()
        asked, silent, dead = replicas_of(fleet, "strong")
        former = id_of(dead)
        dead.kill()
        with paused(silent):
            wait_until(
                "it objects",
                lambda: DOUBTED in slipring("remove", "--lost", former, node=asked, check=False).stderr,
            )
            assert former in members(asked)


def test_node_does_not_replace_itself_on_the_strength_of_a_copy():
    with Fleet("aaaaa", *SMALL) as fleet:
        fill(fleet.nodes[0])
        fleet.wait_until_whole()
        asked, copied, wiped = replicas_of(fleet, "strong")
        former = id_of(wiped)
        wiped.kill()
        move_to_new_disks(copied)
        shutil.rmtree(wiped.data)
        wiped.join, wiped.extra = asked.peer, (*wiped.extra, "--replace-self")
        wiped.launch()
        wait_until("it objects", lambda: DOUBTED in wiped.log.read_text())
        assert former in members(asked)


def test_one_node_moves_to_a_new_disk_and_the_schedule_goes_on(tmp_path):
    with Fleet("aaa", *SMALL) as fleet:
        fill(fleet.nodes[0])
        backup("schedule", tmp_path, "--every", "1h", node=fleet.nodes[0])
        for node in fleet.nodes:
            move_to_new_disks(node)
            fleet.wait_until_whole()
            wait_until(
                "it is confirmed", lambda: not any(n["own"].get("is_copy") for n in status(fleet.nodes[0])["nodes"])
            )
        assert_filled(fleet.nodes)
        assert "PAUSED" not in slipring("backup", "status", node=fleet.nodes[0]).stdout


@pytest.mark.parametrize("zones", ["a", "aaa"])
def test_cluster_on_new_disks_serves_and_pauses_its_schedule(zones, tmp_path):
    with Fleet(zones, *SMALL) as fleet:
        asked = fleet.nodes[0]
        fill(asked)

        def last():
            return backup("status", node=asked)["last"]

        def check():
            return slipring("backup", "status", "--check", node=asked, check=False)

        backup("schedule", tmp_path, "--every", "1s", node=asked)
        wait_until("a backup is taken", last)
        move_to_new_disks(*fleet.nodes)
        assert_filled(fleet.nodes)
        wait_until(
            "the check fails", lambda: (done := check()).returncode == 1 and "PAUSED" in done.stdout + done.stderr
        )
        before = last(), sorted(tmp_path.rglob("*"))
        fill(asked, "later")
        time.sleep(2)
        assert (last(), sorted(tmp_path.rglob("*"))) == before

        backup("schedule", tmp_path, "--every", "1s", node=asked)
        wait_until("the schedule goes on", lambda: last() != before[0] and check().returncode == 0)


def test_copy_beside_a_lost_node_names_the_command_that_lets_it_serve():
    with Fleet("aaa", *SMALL) as fleet:
        lost, other, moved = fleet.nodes
        fill(other)
        fleet.lose(lost)
        move_to_new_disks(moved)
        code, reason = ask(moved, "GET", "/readyz")
        assert code == 503 and b"--reclaim" in reason

        assert moved.terminate() == 0
        slipring("recover", "--data", moved.data, "--reclaim")
        assert_filled([moved.start(), other])

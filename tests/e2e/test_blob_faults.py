"""Blobs while disks rot and fill, and while nodes come, go and die."""

import contextlib
import json
import shutil
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import backups
import blobs
from blobs import IMPATIENT, MIB, ask, content, shards
from conftest import BINARY, COMMAND_TIMEOUT, Cluster, freeze, slipring, wait_until
from operated import metric
from test_room import SmallDisks

pytestmark = pytest.mark.feature_65


def standings(node, *flags):
    return {
        found["id"]: found for found in json.loads(slipring("credits", "--json", *flags, node=node).stdout)["nodes"]
    }


def test_flipped_bit_is_never_read_and_is_repaired(fresh):
    node, data = fresh.nodes[0], content(600_000)
    blobs.put(node, "blob", data)
    sound = sorted(path.read_bytes() for path in shards(*fresh.nodes))
    # Each shard has its damage in another stripe, so no whole shard is left.
    for stripe, path in enumerate(shards(*fresh.nodes)):
        blobs.flip(path, stripe * 65_536 + 7)
    damaged = set(shards(*fresh.nodes))
    assert all(blobs.get(reader, "blob") == data for reader in fresh.nodes)
    wait_until("all shards are new", lambda: not damaged & set(shards(*fresh.nodes)))
    blobs.whole(node, "2+1")
    assert sorted(path.read_bytes() for path in shards(*fresh.nodes)) == sound


def test_too_many_lost_shards_give_an_error_and_no_bytes(fresh, tmp_path):
    node = fresh.nodes[0]
    blobs.put(node, "blob", content(MIB))
    for path in shards(*fresh.nodes[1:]):
        path.unlink()
    failed = slipring("blob", "get", "blob", str(tmp_path / "copy"), node=node, check=False)
    assert failed.returncode == 1 and "fewer than 2 of the 3 shards" in failed.stderr
    assert not list(tmp_path.iterdir())
    assert "NOT available" in slipring("blob", "sample", "blob", node=node, check=False).stdout
    blobs.census(node, lambda found: found["unreadable"] == 1)
    assert "lack shards" in slipring("ok-to-stop", node=node, check=False).stdout
    assert ask(node, "DELETE", "blob")[0] == 204


def test_upload_outlives_a_holder(fresh):
    (node, _, victim), data = fresh.nodes, content(12 * MIB)
    blobs.put(node, "first", b"x")
    slipring("ok-to-stop", "--wait", node=node)

    def parts():
        yield data[: 6 * MIB]
        wait_until("the holder has a part of its shard", lambda: shards(victim))
        victim.kill()
        # The bucket may need a new leader.
        blobs.put(node, "second", b"x")
        yield data[6 * MIB :]

    assert ask(node, "PUT", "blob", parts())[0] == 201
    assert blobs.whole(node, "1+1")["extents"] == 1 and blobs.get(node, "blob") == data
    victim.start()
    blobs.whole(node, "2+1")
    wait_until("each node has one shard", lambda: [len(shards(one)) for one in fresh.nodes] == [1, 1, 1])


def test_node_leaves_only_after_its_shards():
    with backups.running(4) as cluster:
        node, leaving = cluster.nodes[0], cluster.nodes[3]
        for number in range(4):
            blobs.put(node, str(number), content(MIB, number))
        blobs.whole(node, "2+2")
        slipring("remove", leaving.peer, "--wait", node=node)
        assert leaving.process.wait(COMMAND_TIMEOUT) == 0 and not shards(leaving)
        blobs.whole(node, "2+1")
        assert all(blobs.get(node, str(number)) == content(MIB, number) for number in range(4))


@pytest.mark.feature_71
def test_only_a_node_that_loses_shards_loses_reputation():
    with backups.running(4) as cluster:
        node, _, restarting, losing = cluster.nodes
        for number in range(20):
            blobs.put(node, str(number), content(MIB, number))
        restarting.kill()
        wait_until("it is missed", lambda: standings(node).get(blobs.id_of(restarting), {}).get("presence", 1) < 1)
        restarting.start()
        shutil.rmtree(losing.data / "blobs")
        wait_until("it knows", lambda: metric(losing, "blob_distrusted"))
        blobs.put(node, "later", content(MIB))
        wait_until("it is filled again", lambda: len(shards(losing)) == 21)
        assert blobs.status(node)["code"] == "2+2"
        wait_until("a node earns", lambda: standings(node)[blobs.id_of(node)]["credits"])
        found = standings(node, "--verify")
        assert [found[blobs.id_of(one)]["reputation"] == 1 for one in cluster.nodes] == [True, True, True, False]
        assert "verified: these follow" in slipring("credits", "--verify", node=node).stdout
        assert all(blobs.get(node, str(number)) == content(MIB, number) for number in range(20))


def test_paused_holder_delays_neither_reads_nor_writes_for_long(fresh):
    node, paused = fresh.nodes[0], fresh.nodes[2]
    blobs.put(node, "before", content(8 * MIB))
    slipring("ok-to-stop", "--wait", node=node)
    freeze(paused.process)
    assert blobs.get(node, "before") == content(8 * MIB)
    blobs.put(node, "during", content(8 * MIB, 1))
    paused.process.send_signal(signal.SIGCONT)
    assert blobs.whole(node, "2+1")["extents"] >= 2 and blobs.get(paused, "during") == content(8 * MIB, 1)
    assert {found["reputation"] for found in standings(node).values()} <= {1}


def test_full_disks_refuse_blobs_and_free_their_space():
    with contextlib.closing(SmallDisks(2, ("--disk-reserve", "8MiB"))) as cluster:
        node = cluster.nodes[0]
        blobs.put(node, "0", content(4 * MIB))
        answers = [slipring_put(node, str(number)) for number in range(1, 18)]
        stored = [number for number, answer in enumerate(answers, 1) if answer.returncode == 0]
        assert 3 < len(stored) < 15 and ("room" in answers[-1].stderr.decode() or "full" in answers[-1].stderr.decode())
        assert all(blobs.get(node, str(number)) == content(4 * MIB) for number in stored)
        assert {ask(node, "DELETE", str(number))[0] for number in stored} == {204}
        wait_until("a blob fits again", lambda: slipring_put(node, "again").returncode == 0)


def slipring_put(node, name):
    command = [BINARY, "blob", "put", "-", name, "--node", f"http://{node.http}"]
    return subprocess.run(command, input=content(4 * MIB), capture_output=True, timeout=COMMAND_TIMEOUT, check=False)


def test_cluster_grows_to_six_under_load_and_outlives_two(record_property):
    with contextlib.closing(Cluster(1, IMPATIENT)) as cluster:
        node, count, is_over = cluster.nodes[0], 24, threading.Event()
        for number in range(count):
            blobs.put(node, str(number), content(16 * MIB, number))

        def load():
            turn = 0
            while not is_over.wait(0.5):
                blobs.put(node, str(turn % count), content(16 * MIB, turn % count))
                assert blobs.get(node, str(turn * 7 % count)) == content(16 * MIB, turn * 7 % count)
                turn += 1
            return turn

        with ThreadPoolExecutor() as pool:
            loading = pool.submit(load)
            try:
                for _ in range(5):
                    cluster.join(IMPATIENT)
                    cluster.wait_until_whole()
            finally:
                is_over.set()
        assert loading.result() > 0
        blobs.census(node, lambda found: found["codes"] == {"4+2": count} and found["tolerates"] == 2)
        wait_until("the former shards are gone", lambda: len(shards(*cluster.nodes)) == 6 * count)
        files = [path for one in cluster.nodes for path in one.data.rglob("*") if path.is_file()]
        # Each node has a reserve of the same size without any data.
        ratio = sum(path.stat().st_blocks * 512 for path in files if path.name != "reserve") / (count * 16 * MIB)
        record_property("figure", f"six nodes have {ratio:.3f} times their blobs on disk")
        assert ratio <= 1.6
        slipring("ok-to-stop", "--wait", node=node)
        for destroyed in cluster.nodes[1:3]:
            destroyed.kill()
            shutil.rmtree(destroyed.data)
        assert all(blobs.get(node, str(number)) == content(16 * MIB, number) for number in range(count))
        blobs.whole(node, "2+2")


def test_dead_nodes_are_not_given_up_with_the_last_shards():
    with backups.running(3) as cluster:
        node, rotten, dead = cluster.nodes
        blobs.put(node, "blob", content(MIB))
        slipring("ok-to-stop", "--wait", node=node)
        dead.kill()
        shards(rotten)[0].unlink()
        blobs.census(node, lambda found: found["unreadable"])
        refused = slipring("remove", "--lost", dead.peer, node=node, check=False)
        assert "cannot be read without the nodes that are down" in refused.stderr
        dead.start()
        blobs.whole(node, "2+1")


def test_demo_reads_a_file_after_two_nodes_are_destroyed():
    shown = slipring("demo", "--blobs", "--mebibytes", "70", "--exit").stdout
    assert "1.50 times the file" in shown and "2+2" in shown and "returned every byte" in shown, shown


def test_small_blobs_take_little_more_than_their_code(record_property):
    with backups.running(6) as cluster:
        node = cluster.nodes[0]
        for number in range(50):
            blobs.put(node, str(number), content(60_000, number))
        assert blobs.whole(node, "4+2")["extents"] >= 50
        ratio = sum(path.stat().st_blocks * 512 for path in shards(*cluster.nodes)) / (50 * 60_000)
        record_property("figure", f"the shards of blobs of 60 kB take {ratio:.2f} times their size")
        assert ratio < 2
        for path in shards(*cluster.nodes[:2]):
            path.unlink()
        assert all(blobs.get(node, str(number)) == content(60_000, number) for number in range(50))

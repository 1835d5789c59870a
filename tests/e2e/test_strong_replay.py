"""Strong buckets after a kill: the changes that were only in memory come back from the log."""

import contextlib
import struct

from test_strong_disks import HangingDisks

from conftest import Cluster, answered, wait_until
from strong import client, create, leader, wait_until_whole

KEYS = 200


def fill(db):
    for number in range(KEYS):
        db.set(f"key{number}", number)
        db.zadd("scores", {f"member{number}": number})
        db.incr("steps")
    db.delete("key0")


def check(db, fills):
    assert answered(lambda: db.get("steps")) == str(fills * KEYS).encode()
    assert db.zrange("scores", 0, -1) == [f"member{number}".encode() for number in range(KEYS)]
    assert db.mget("key0", "key1") == [None, b"1"]


def local_reader(node, number):
    db = client(node, number, single_connection_client=True)
    db.execute_command("SLIPRING.ACKS", 1, 2)
    return db


def test_only_node_keeps_values_and_counts_through_kills_and_stops():
    with contextlib.closing(Cluster(1)) as cluster:
        node = cluster.nodes[0]
        number = create(cluster, "strong")
        for fills, stop in enumerate([node.kill, node.terminate, node.kill], start=1):
            fill(client(node, number))
            stop()
            db = client(node.start(), number)
            check(db, fills)
            assert answered(db.dbsize) == KEYS + 1


def test_local_reads_lose_nothing_in_a_kill_of_all_nodes():
    with contextlib.closing(Cluster(3)) as cluster:
        number = create(cluster, "strong")
        fill(client(cluster.nodes[0], number))
        for node in cluster.nodes:
            db = local_reader(node, number)
            wait_until("the last entry is applied", lambda db=db: db.mget("key0", "key1") == [None, b"1"])
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            node.launch()
        for node in cluster.nodes:
            node.wait()
            check(local_reader(node, number), 1)


def damage_from(directory, value):
    """Overwrites the end of the WAL, from a value on."""
    [segment] = [path for path in directory.rglob("*") if path.is_file() and value in path.read_bytes()]
    with segment.open("r+b") as file:
        file.seek(segment.read_bytes().index(value))
        file.write(bytes(4096))


def test_replica_with_a_damaged_last_batch_waits_for_the_other_copy():
    with contextlib.closing(Cluster(3)) as cluster:
        cluster.wait_until_three_vote()
        number = create(cluster, "strong")
        first = leader(cluster, "strong")
        damaged, behind = (node for node in cluster.nodes if node is not first)
        behind.kill()
        answered(lambda: client(first, number).set("key", "old"))
        [mark] = damaged.data.glob("*/mark")
        earlier_mark = mark.read_bytes()
        client(first, number).set("key", "acknowledged by two")
        damaged.kill()
        first.kill()
        mark.write_bytes(earlier_mark)
        damage_from(damaged.data, b"acknowledged by two")
        damaged.launch()
        behind.launch()
        wait_until("the replica has waited for long", lambda: "ends at a torn write" in damaged.log.read_text())
        first.start()
        damaged.wait()
        behind.wait()
        wait_until_whole(cluster)
        assert answered(lambda: client(behind, number).get("key")) == b"acknowledged by two"


def names_no_busy_bucket(mark):
    """Reads the generation and the busy buckets of both slots, and judges by the newer one."""
    _, busy = max(struct.unpack_from("<8xQ40xQ", mark.read_bytes(), slot) for slot in (0, 4096))
    return busy == 0


def test_idle_bucket_serves_after_a_torn_write_while_a_node_is_away():
    with contextlib.closing(Cluster(3)) as cluster:
        cluster.wait_until_three_vote()
        idle = create(cluster, "idle")
        busy = create(cluster, "busy")
        other, damaged, away = cluster.nodes
        away.kill()
        for number in (idle, busy):
            wait_until("two nodes serve", lambda number=number: client(other, number).set("key", "old"))
        [mark] = damaged.data.glob("*/mark")
        wait_until("all buckets are idle", lambda: names_no_busy_bucket(mark))
        client(other, busy).set("key", "first after the pause")
        earlier_mark = mark.read_bytes()
        client(other, busy).set("key", "acknowledged by two")
        damaged.kill()
        other.kill()
        mark.write_bytes(earlier_mark)
        damage_from(damaged.data, b"acknowledged by two")
        damaged.launch()
        other.launch()
        assert wait_until("the idle bucket serves", lambda: client(other, idle).get("key")) == b"old"
        assert "ends with an unreadable write" in damaged.log.read_text()


def test_sync_that_hangs_blocks_no_other_request():
    with contextlib.closing(HangingDisks(1)) as cluster:
        node = cluster.nodes[0]
        db = client(node, create(cluster, "strong"))
        # After many fast syncs, the worker runs the next one itself.
        fill(db)
        node.delay.write_text("60000 syncs")
        connection = db.connection_pool.make_connection()
        connection.send_command("SET", "waits", 1)
        other = client(node, 0, socket_timeout=30)
        assert all(other.ping() for _ in range(1000))
        node.delay.unlink()
        wait_until("the write is committed", lambda: db.get("waits"))

"""Strong buckets on disks that are full or hang, and a shard that is far larger than the memory."""

import contextlib
import os
import random
import time

import pytest
import redis

from conftest import Cluster, Node, answered, is_passing, wait_until
from operated import metric
from strong import client, create, leader, wait_until_whole
from test_bounds import confine, node, value  # noqa: F401
from test_extremes import slow_disk
from test_memory_budget import small_cluster
from test_room import RESERVE, SmallDisks

MIB = 1024 * 1024
# The size of the large shard. Its two copies need about three times as much disk.
LARGE_MIB = int(os.environ.get("LARGE_SHARD_MIB", "1024"))


def is_refused(db, key, data):
    try:
        answered(lambda: db.set(key, data))
    except redis.ResponseError as error:
        assert str(error).startswith("OVERLOADED"), error
        return True
    return False


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts need root")
@pytest.mark.parametrize("size", [1, 3])
def test_full_disks_serve_reads_and_deletions(size):
    with contextlib.closing(SmallDisks(size, RESERVE)) as cluster:
        db = client(cluster.nodes[-1], create(cluster, "strong"))
        count = next(number for number in range(1000) if is_refused(db, f"key{number}", value(number, MIB // 8)))
        assert count > 20
        assert answered(lambda: db.get(f"key{count}")) is None
        assert all(answered(lambda n=n: db.get(f"key{n}")) == value(n, MIB // 8) for n in range(count))
        assert answered(db.flushdb)
        wait_until("there is room again", lambda: not is_refused(db, "later", value(0, MIB // 8)))
        wait_until_whole(cluster)


class HangingDisks(Cluster):
    """A cluster in which the disk of each node can be made to hang."""

    def join(self, extra=()):
        index = len(self.started)
        member, folder = (
            Node(self.folder, index, self.nodes[0].peer if self.nodes else None),
            self.folder / f"slow-{index}",
        )
        folder.mkdir()
        member.environment, member.delay = slow_disk(folder)
        # The log is a file too, and must not hang with the data.
        member.log.symlink_to("/dev/null")
        self.started.append(member)
        self.nodes.append(member.start())
        return member


def test_leader_with_a_hung_disk_is_replaced():
    with contextlib.closing(HangingDisks(3)) as cluster:
        number = create(cluster, "strong")
        hung = leader(cluster, "strong")
        other = client(next(member for member in cluster.nodes if member is not hung), number)
        hung.delay.write_text("60000")
        wait_until("another node leads", lambda: other.set("key", "new"))
        wait_until("the node knows of its disk", lambda: metric(hung, "disk_hung"))
        is_closed = lambda error: is_passing(error) or "stood still" in str(error)
        assert wait_until("it forwards", lambda: client(hung, number).get("key"), is_passing=is_closed) == b"new"
        hung.delay.unlink()
        wait_until_whole(cluster)


def peak_mib(member):
    with open(f"/proc/{member.process.pid}/status") as status:
        return next(int(line.split()[1]) // 1024 for line in status if line.startswith("VmHWM"))


def test_large_shard_catches_up_with_bounded_memory(node, confine):  # noqa: F811
    size, patient = 8192, ("--request-timeout-ms", "30000")
    count = LARGE_MIB * MIB // size
    confine(256)
    # Without a limit, the caches follow the memory of the machine, and grow with each page that the founder reads.
    with small_cluster(1, 512, patient) as cluster:
        number, founder = create(cluster, "strong"), cluster.nodes[0]
        db = client(founder, number)
        for first in range(0, count, 128):
            assert db.mset({f"key{n}": value(n, size) for n in range(first, first + 128)})
        began, before, steps = time.monotonic(), peak_mib(founder), db.incr("steps")
        node.join, node.extra = founder.peer, patient
        cluster.nodes.append(node.start())
        while cluster.status()["moving"]:
            steps = db.incr("steps")
            assert node.process.poll() is None
            assert time.monotonic() < began + LARGE_MIB
            time.sleep(0.2)
        wait_until_whole(cluster)
        print(f"{LARGE_MIB} MiB in {time.monotonic() - began:.0f} s; the newcomer took {peak_mib(node)} MiB of memory")
        assert peak_mib(founder) < before + 128
        own = client(node, number, single_connection_client=True)
        own.execute_command("SLIPRING.ACKS", 1, 2)
        wait_until("the last write is applied", lambda: int(own.get("steps")) == steps)
        founder.kill()
        assert all(own.get(f"key{n}") == value(n, size) for n in random.Random(0).sample(range(count), 2000))

"""Blobs on disks of their own, which are swapped, mounted late, read-only or full."""

import contextlib
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import blobs
from blobs import IMPATIENT, MIB, ask, content, shards
from conftest import slipring, wait_until
from operated import metric, wait_for_line
from test_room import SmallDisks

pytestmark = pytest.mark.feature_65

DISK_MIB = 128
# A long time limit avoids unknown outcomes on a slow machine.
FLAGS = ("--disk-reserve", "8MiB", "--request-timeout-ms", "30000")


def run(*command):
    subprocess.run(command, check=True)


class Disk:
    """A file system that keeps its files while it is not mounted at the folder of a node's shards."""

    def __init__(self, node):
        self.node = node
        self.device = node.folder / f"disk-{node.index}"
        self.mount_point = node.data / "blobs"
        self.device.mkdir()
        self.mount_point.mkdir()
        run("mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m,mode=700", "slipring-test", self.device)
        self.mount()

    def mount(self):
        run("mount", "--bind", self.device, self.mount_point)

    def unmount(self):
        run("umount", "-l", self.mount_point)

    def remount(self, mode):
        run("mount", "-o", f"remount,bind,{mode}", self.mount_point)

    def erase(self):
        for group in self.device.iterdir():
            shutil.rmtree(group)

    def fullness(self):
        return shutil.disk_usage(self.device).used / (DISK_MIB * MIB)

    def close(self):
        for path in (self.mount_point, self.device):
            subprocess.run(["umount", "-lq", path], check=False)


@contextlib.contextmanager
def three_disks(*flags):
    # On a large disk, the store would raise the reserve beyond the size of these disks.
    with contextlib.closing(SmallDisks(3, FLAGS + flags)) as cluster, contextlib.ExitStack() as stack:
        yield [stack.enter_context(contextlib.closing(Disk(node))) for node in cluster.nodes]


def fill(node, count):
    for number in range(count):
        blobs.put(node, str(number), content(MIB, number))
    blobs.whole(node, "2+1")


def assert_readable(node, count):
    assert all(blobs.get(node, str(number)) == content(MIB, number) for number in range(count))


def wait_until_named(node, fault):
    wait_until("the status names the fault", lambda: fault in " ".join(slipring("status", node=node).stdout.split()))


def test_emptied_disk_is_filled_again_while_uploads_go_on(record_property):
    with three_disks() as disks, ThreadPoolExecutor() as pool:
        node = disks[0].node
        swapped = disks[2]
        fill(node, 154)
        assert all(disk.fullness() >= 0.6 for disk in disks)
        slipring("ok-to-stop", "--wait", node=node)
        swapped.node.terminate()
        swapped.erase()
        swapped.node.start()
        is_over = threading.Event()

        def upload():
            fullness = []
            while not is_over.wait(0.25):
                status, answer, _ = ask(node, "PUT", f"new/{len(fullness)}", content(20_000, len(fullness)))
                assert status == 201, answer
                fullness.append(max(disk.fullness() for disk in disks))
            return fullness

        uploading = pool.submit(upload)
        try:
            wait_for_line(swapped.node, "is empty, and will be filled again")
            wait_until("the disk is filled", lambda: swapped.fullness() >= 0.6)
        finally:
            is_over.set()
        fullness = uploading.result()
        record_property("figure", f"{len(fullness)} uploads, and no disk was more than {max(fullness):.0%} full")
        assert max(fullness) < 0.75
        blobs.whole(node, "2+1")
        disks[1].node.kill()
        assert_readable(node, 154)
        assert all(blobs.get(node, f"new/{number}") == content(20_000, number) for number in range(len(fullness)))


@pytest.mark.parametrize("fault", ["nothing is mounted at", "is empty; the node waits"])
def test_late_mount_loses_no_shard(fault):
    with three_disks() as disks:
        node = disks[0].node
        late = disks[2]
        fill(node, 8)
        before = shards(late.node)
        late.node.terminate()
        late.unmount()
        if "empty" in fault:
            # Release 0.1.2 did not note the mount point.
            (late.node.data / "blobs.mount").unlink()
        late.node.start()
        wait_until_named(node, fault)
        blobs.census(node, lambda found: found["degraded"] == 8)
        blobs.put(late.node, "8", content(MIB, 8))
        assert_readable(late.node, 9)
        assert not list(late.mount_point.iterdir())
        late.mount()
        blobs.whole(node, "2+1")
        assert set(before) < set(shards(late.node))
        assert not any(metric(disk.node, "blob_audits_total", result="failed") for disk in disks)


def test_read_only_disk_holds_up_no_repair_and_is_used_again():
    with three_disks() as disks:
        node = disks[0].node
        fill(node, 4)
        disks[2].remount("ro")
        wait_until_named(node, "cannot be written: Read-only file system")
        disks[2].erase()
        blobs.put(node, "4", content(MIB, 4))
        assert_readable(node, 5)
        blobs.whole(node, "1+1")
        disks[1].remount("ro")
        status, answer, _ = ask(node, "PUT", "rejected", content(MIB))
        assert status == 503 and b"Read-only file system" in answer
        for disk in disks:
            disk.remount("rw")
        blobs.whole(node, "2+1")
        assert_readable(node, 5)


def test_long_outage_leaves_room_for_uploads_and_full_disks_recover():
    with three_disks(*IMPATIENT) as disks:
        node = disks[0].node
        fill(node, 100)
        disks[2].unmount()
        blobs.census(node, lambda found: "1+1" in found["codes"] and not found["moving"])
        count = 100
        while ask(node, "PUT", str(count), content(MIB, count))[0] == 201:
            count += 1
        assert count > 110 and disks[0].fullness() > 0.85
        disks[2].erase()
        disks[2].mount()
        blobs.whole(node, "2+1")
        blobs.put(node, str(count), content(MIB, count))
        assert_readable(node, count + 1)

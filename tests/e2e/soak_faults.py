"""The nodes of the soak and their faults.

The rounds never restart or fill the first node of a region, because both would hide a leak.
"""

import contextlib
import errno
import os
import pathlib
import random
import shutil
import signal
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from blobs import id_of
from confined import control_group
from conftest import PATIENCE, free_port, freeze, slipring, wait_until
from cutting import host
from operated import metric
from purging import described
from regions import cut_off

MIB = 1024 * 1024
# Buffers and caches follow these sizes. On a large machine they would grow for hours.
DISK_MIB = 768
# Below 1 GiB, the allocator returns freed memory at once, so the resident size shows even a small leak.
MEMORY_MIB = 960
FLAGS = (
    *("--partition-bits", "4"),
    *("--request-timeout-ms", "5000"),
    *("--exchange-interval-ms", "2000"),
    *("--disk-cache", "16MiB"),
)
FILLER = "filler"
CONVERTED = "converted"


class Machines(contextlib.ExitStack):
    """A small disk and a control group for each node."""

    def __init__(self, report):
        super().__init__()
        self.report = report
        self.set_memory = {}

    def prepare(self, region, node):
        """Lets a node start with the last release."""
        node.binary = pathlib.Path(os.environ["SLIPRING_BINARY_BEFORE"])
        node.extra += (*FLAGS, "--name", f"node-{node.index}")
        node.log = self.report.folder / f"node-{node.index}.log"
        # A port that the system assigns could be taken while the node is down.
        node.redis, node.redis_cluster, node.http = (f"{host(node.index)}:{free_port()}" for _ in range(3))
        node.data = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(prefix="slipring-soak-")))
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m,mode=700", "soak", node.data], check=True)
        self.callback(subprocess.run, ["umount", "-l", node.data], check=False)
        self.set_memory[node] = self.enter_context(control_group(node))

    def upgrade(self, node):
        assert node.terminate() == 0, node.tail()
        # This also selects the new binary.
        self.set_memory[node](MEMORY_MIB)
        node.start()


def start(nodes):
    # A proxy passes no connection until `wait` has returned, and a node may need its peers to get ready.
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda node: node.start(), nodes))


def command(node, *arguments):
    """Repeats a command of an operator until the cluster accepts it."""
    return wait_until(
        f"slipring {arguments[0]} succeeds",
        lambda: slipring(*arguments, node=node),
        is_passing=lambda error: isinstance(error, AssertionError),
    )


def wait_until_healthy(region):
    done = slipring("ok-to-stop", "--wait", "--timeout", str(PATIENCE), node=region.node, check=False)
    assert done.returncode == 0, f"{region.name} does not recover: {done.stdout}{done.stderr[-1000:]}"


class Faults:
    """Each fault lasts up to `longest_s`, and has ended when its method returns."""

    def __init__(self, regions, report, longest_s):
        self.regions = regions
        self.report = report
        self.longest_s = longest_s
        self.random = random.Random(report.seed)

    def round(self):
        """Each fault once, in a random order."""
        faults = [self.kill, self.kill_majority, self.pause, self.cut_node, self.cut_regions]
        faults += [self.fill, self.fill_majority, self.replace, self.convert]
        return self.random.sample(faults, len(faults))

    def region(self):
        # Most workloads run in the first region.
        return self.random.choices(self.regions, weights=(3, 1))[0]

    def victims(self, count):
        return self.random.sample(self.region().nodes[1:], count)

    def announce(self, fault, nodes):
        self.report.event(f"{fault} node {', '.join(str(node.index) for node in nodes)}")

    def hold(self):
        time.sleep(self.random.uniform(0.3, 1) * self.longest_s)

    def kill(self, nodes=None):
        nodes = nodes or self.victims(1)
        self.announce("kill", nodes)
        for node in nodes:
            node.kill()
        self.hold()
        start(nodes)

    def kill_majority(self):
        self.kill(self.victims(2))

    def pause(self):
        node = self.random.choice(self.region().nodes)
        self.announce("pause", [node])
        try:
            freeze(node.process)
            self.hold()
        finally:
            node.process.send_signal(signal.SIGCONT)

    def cut_node(self):
        node = self.random.choice(self.region().nodes)
        self.announce("cut off", [node])
        others = [other.index for region in self.regions for other in region.nodes if other is not node]
        node.links.set_cuts([link for other in others for link in ((node.index, other), (other, node.index))])
        self.hold()
        node.links.set_cuts(())

    def cut_regions(self):
        self.report.event("cut the regions apart")
        with cut_off(self.regions[0], self.regions):
            self.hold()
            # The node loses its queue of writes for the other region.
            self.kill()

    def fill(self, count=1):
        nodes = self.victims(count)
        self.announce("fill the disk of", nodes)
        with contextlib.ExitStack() as fillers:
            for node in nodes:
                fillers.callback((node.data / FILLER).unlink)
                # A node frees space as its disk fills, so one attempt may not be enough.
                wait_until("the node reports a full disk", lambda node=node: fill_disk(node))
            self.hold()

    def fill_majority(self):
        self.fill(2)

    def replace(self):
        region = self.region()
        node = self.random.choice(region.nodes[1:])
        self.announce("replace", [node])
        dead = id_of(node)
        node.kill()
        # The mount point itself stays.
        shutil.rmtree(node.data, ignore_errors=True)
        self.hold()
        if "--spare" not in node.extra:
            node.extra += ("--spare",)
        node.start()
        command(region.node, "replace", dead, "--by", id_of(node))

    def convert(self):
        """Converts a quorum bucket into a strong one, or back, and kills a node meanwhile."""
        region = self.regions[0]

        def is_strong():
            return described(region.node, CONVERTED)["policy"].get("consistency") == "strong"

        was_strong = is_strong()
        preset = "durable" if was_strong else "strong"
        self.report.event(f"convert a bucket to {preset}")
        command(region.node, "bucket", "convert", CONVERTED, "--preset", preset)
        time.sleep(self.random.uniform(0, 3))
        self.kill([self.random.choice(region.nodes[1:])])
        slipring("bucket", "convert", CONVERTED, "--wait", node=region.node)
        assert is_strong() != was_strong, "the bucket has kept its kind"


def fill_disk(node):
    """Takes all free space. Returns whether the node has noticed."""
    with (node.data / FILLER).open("ab", buffering=0) as file:
        try:
            while True:
                file.write(bytes(MIB))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
    return metric(node, "disk_room") > 0


def stored_bytes(node):
    return sum(512 * path.lstat().st_blocks for path in node.data.rglob("*") if path.name != FILLER)

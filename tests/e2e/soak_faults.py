"""The nodes of the soak and their faults.

The rounds never restart, fill or replace the first node of a region, because both would hide a leak.
"""

import contextlib
import errno
import json
import os
import pathlib
import random
import shutil
import signal
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

import strong
from backups import backup, begin, end
from blobs import id_of
from confined import control_group
from conftest import PATIENCE, free_port, freeze, slipring, wait_until
from cutting import ProxiedNode, host
from operated import metric
from operator_run import is_filling
from purging import described
from regions import PER_CLUSTER, DistantLinks, Region, cut_off, wait_until_linked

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
SPLIT = "ledger"
# Each round takes the bucket from the first number of shards to the second.
SHARDS_BEFORE_SPLITS = 2
SHARDS_AFTER_SPLITS = 8
# The zone of each node, for each region. With three copies, a node that is alone in its zone has all data.
ZONES = ("abcb", "abc")
REGION_ROUND_TRIP_S = 0.02
ZONE_ROUND_TRIP_S = 0.004


class ZonedLinks(DistantLinks):
    """Also delays the bytes between the zones of one region."""

    def __init__(self):
        super().__init__(REGION_ROUND_TRIP_S)
        self.zones = {}
        self.connections_between_zones = 0

    def carry(self, link, source, sink):
        first, second = link
        if first // PER_CLUSTER != second // PER_CLUSTER or self.zones[first] == self.zones[second]:
            super().carry(link, source, sink)
            return
        self.connections_between_zones += 1
        # This connection is like one between two close regions, but has the cuts of its real link.
        close = DistantLinks(ZONE_ROUND_TRIP_S)
        close.wait_until_open = lambda _: self.wait_until_open(link)
        close.carry((0, PER_CLUSTER), source, sink)


class Machines(contextlib.ExitStack):
    """The regions, with a zone, a small disk and a control group for each node."""

    def __init__(self, report):
        super().__init__()
        self.report = report
        self.links = ZonedLinks()
        self.set_memory = {}

    @contextlib.contextmanager
    def regions(self):
        """A federation that runs the last release."""
        with contextlib.ExitStack() as stack:
            made = []
            for number, zones in enumerate(ZONES):
                self.links.zones.update(enumerate(zones, start=number * PER_CLUSTER))
                region = Region(f"r{number}", number, len(zones), self.links, lambda _, node: self.prepare(node))
                made.append(stack.enter_context(contextlib.closing(region)))
            for region in made[1:]:
                slipring("federation", "join", made[0].invite(), node=region.node)
            wait_until_linked(made)
            yield made

    def prepare(self, node):
        """Lets a node start with the last release."""
        node.binary = pathlib.Path(os.environ["SLIPRING_BINARY_BEFORE"])
        node.extra += (*FLAGS, "--name", f"node-{node.index}", "--zone", self.links.zones[node.index])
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

    def start_spare(self, region, zone):
        """Starts a new machine with this release. Its ports are new, and so is its host while the region has one."""
        last_started = {node.index: order for order, node in enumerate(region.started)}
        free = set(range(region.first, region.first + PER_CLUSTER)) - {node.index for node in region.nodes}
        index = min(sorted(free), key=lambda index: last_started.get(index, -1))
        self.links.zones[index] = zone
        node = ProxiedNode(region.folder, index, region.node.peer, ("--region", region.name, "--spare"), self.links)
        self.prepare(node)
        self.set_memory[node](MEMORY_MIB)
        region.started.append(node)
        return node.start()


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
    done = slipring("ok-to-stop", "--allow-outage", "--wait", "--timeout", str(PATIENCE), node=region.node, check=False)
    assert done.returncode == 0, f"{region.name} does not recover: {done.stdout}{done.stderr[-1000:]}"


def wait_for_backup(region, since):
    """Waits for a good scheduled backup that began after a Unix time."""
    wait_until(f"{region.name} has a new backup", lambda: metric(region.node, "backup_last_timestamp_seconds") > since)


def check_members(region):
    """The members must be exactly the present machines, each with a share, and in its zone."""
    expected = {id_of(node): (region.links.zones[node.index], "active") for node in region.nodes}

    def are_members():
        found = {member["id"]: (member["zone"], member["state"]) for member in region.status()["nodes"]}
        assert found == expected, found
        return True

    wait_until(f"{region.name} has the members {expected}", are_members, is_passing=lambda error: True)


class Faults:
    """Each fault lasts up to `longest_s`, and has ended when its method returns."""

    def __init__(self, regions, machines, rewound, report, longest_s):
        self.regions = regions
        self.machines = machines
        # The workload whose bucket is rewound.
        self.rewound = rewound
        self.report = report
        self.longest_s = longest_s
        self.random = random.Random(report.seed)

    def round(self):
        """Each fault once, in a random order."""
        faults = [self.kill, self.kill_majority, self.pause, self.cut_node, self.cut_regions]
        faults += [self.fill, self.fill_majority, self.replace_disk, self.replace_machine]
        faults += [self.convert, self.split, self.rewind]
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

    def lose(self, fault):
        """Kills a node, and deletes its data. Returns its region, the node, and its id."""
        region = self.region()
        node = self.random.choice(region.nodes[1:])
        self.announce(fault, [node])
        dead = id_of(node)
        node.kill()
        # The mount point itself stays.
        shutil.rmtree(node.data, ignore_errors=True)
        self.hold()
        return region, node, dead

    def replace_disk(self):
        """A new node takes the place of a dead one, at the same address."""
        region, node, dead = self.lose("replace the disk of")
        if "--spare" not in node.extra:
            node.extra += ("--spare",)
        node.start()
        command(region.node, "replace", dead, "--by", id_of(node))

    def replace_machine(self):
        """A machine dies for good, and one with another address takes its place."""
        region, node, dead = self.lose("replace the machine of")
        spare = self.machines.start_spare(region, region.links.zones[node.index])
        self.report.say(f"node {spare.index} at {spare.peer} replaces node {node.index} at {node.peer}")
        region.nodes[region.nodes.index(node)] = spare
        command(region.node, "replace", dead, "--by", id_of(spare))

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

    def split(self):
        """Lets a bucket split twice, and kills a node meanwhile. A conversion first undoes the earlier splits."""
        region = self.regions[0]

        def shown():
            return strong.bucket(region.node, SPLIT)

        def has_begun():
            bucket = shown()
            return bucket["is_splitting"] or len(bucket["shards"]) > SHARDS_BEFORE_SPLITS

        self.report.event(f"convert a bucket to {SHARDS_BEFORE_SPLITS} shards")
        command(region.node, "bucket", "convert", SPLIT, "--set", f"shards={SHARDS_BEFORE_SPLITS}")
        slipring("bucket", "convert", SPLIT, "--wait", node=region.node)
        assert len(shown()["shards"]) == SHARDS_BEFORE_SPLITS, "the bucket has kept its shards"
        self.report.event("let the shards split")
        command(region.node, "bucket", "set", SPLIT, "--set", "shards=auto", "--set", "shard_bytes=4KiB")
        try:
            wait_until("a split begins", has_begun)
            self.kill([self.random.choice(region.nodes[1:])])
            wait_until("the shards have split twice", lambda: len(shown()["shards"]) >= SHARDS_AFTER_SPLITS)
        finally:
            command(region.node, "bucket", "set", SPLIT, "--set", "shard_bytes=1GiB")
        wait_until("the last split has ended", lambda: not shown()["is_splitting"])
        self.report.say(f"the bucket has {len(shown()['shards'])} shards")

    def rewind(self):
        """Rewinds one bucket, and kills a node meanwhile. The clients of all other buckets go on."""
        region = self.regions[0]
        bucket = self.rewound.bucket
        # An earlier rewind or a full disk may leave a gap in the archive until the next backup.
        wait_for_backup(region, time.time())
        moment_ms = self.rewound.choose_moment()
        self.report.event(f"rewind a bucket to {moment_ms}")
        with self.rewound.rewinding():
            process = begin("rewind", "--to", moment_ms, "--bucket", bucket, "--yes", "--json", node=region.node)
            # The command first waits until the archive has the moment.
            wait_until("the rewind begins", lambda: process.poll() is not None or is_filling(region.node))
            self.kill([self.random.choice(region.nodes[1:])])
            plan = json.loads(end(process)[0])["buckets"]
        backup("rewind", "--finish", "--yes", node=region.node)
        assert [(one["name"], one["effect"]) for one in plan] == [(bucket, "exact")], plan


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

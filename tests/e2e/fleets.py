"""Clusters whose machines come and go, copies of their directories, and the data that must outlast all of that."""

import contextlib
import json
import shutil
import signal

from backups import write
from conftest import PATIENCE, Cluster, Node, free_port, freeze, http, slipring, wait_until
from purging import client
from regions import sockets
from strong import status

# Failures are noticed soon, and few partitions move.
SMALL = ("--membership", "local", "--partition-bits", "5")
BUCKETS = ("default", "strong")
KEYS = 200


class Fleet(Cluster):
    """A cluster with one node for each letter of `zones`. No two of its machines ever share a directory or a port."""

    def __init__(self, zones, *flags):
        self.flags = flags
        self.first_zones = iter(zones)
        super().__init__(len(zones))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def join(self, extra=()):
        return self.add(next(self.first_zones))

    def wait_until_whole(self):
        wait_until_healed(self.nodes)

    def machine(self, zone="a"):
        """A node that has not started yet, with the addresses of the present members to join."""
        node = Node(self.folder, len(self.started), addresses(self.nodes), (*self.flags, "--zone", zone))
        node.zone = zone
        self.started.append(node)
        return node

    def add(self, zone="a"):
        node = self.machine(zone).start()
        self.nodes.append(node)
        return node

    def lose(self, *nodes):
        for node in nodes:
            node.kill()
            self.nodes.remove(node)


def addresses(nodes):
    """The value of --join for these nodes."""
    return ",".join(node.peer for node in nodes)


def id_of(node):
    """The id of a node that has been ready since its last launch."""
    return json.loads(node.ready.read_text())["node"]


def members(node):
    return {member["id"] for member in status(node)["nodes"]}


def is_ready(node):
    return http(node, "GET", "/readyz")[0] == 200


def wait_until_healed(nodes):
    """Waits until each of these nodes is ready, knows no other members, and finds the cluster whole."""
    expected = {id_of(node) for node in nodes}
    obstacles = []

    def is_healed(node):
        assert node.process.poll() is None, node.tail()
        seen = status(node)
        obstacles[:] = seen["wholeness"]["reasons"] + seen["waits"]
        obstacles.extend(expected ^ {member["id"] for member in seen["nodes"]})
        return not obstacles and is_ready(node)

    for node in nodes:
        try:
            wait_until(f"node {node.index} finds the cluster whole", lambda node=node: is_healed(node))
        except AssertionError as error:
            error.add_note(f"the obstacles: {obstacles}")
            raise


def wait_for_reason(node, words):
    """The wait of the cluster whose reason contains these words. `slipring status` must print it with its remedy."""

    def find():
        found = next((wait for wait in status(node)["waits"] if words in wait["reason"]), None)
        printed = " ".join(slipring("status", node=node).stdout.split()) if found else ""
        return found if words in printed and found["remedy"] in printed else None

    return wait_until(f"the cluster waits because of {words!r}", find)


def last_words(node, code):
    """The last line of a node that ends by itself with this exit code."""
    assert node.process.wait(timeout=PATIENCE) == code, node.tail()
    return node.tail().splitlines()[-1]


def values(batch):
    return {f"{batch}:{number}": f"{batch} {number}".encode() for number in range(KEYS)}


def fill(node, batch="first"):
    """Writes a batch of keys to a quorum bucket and to a strong one, which the first batch creates."""
    if batch == "first":
        slipring("bucket", "create", "strong", "--preset", "strong", node=node)
    for bucket in BUCKETS:
        ours = client(node, bucket)
        wait_until(f"{bucket} has taken the keys", lambda ours=ours: (write(ours, values(batch)),))


def read(node, bucket, batch):
    """The keys of a batch that exist, with their values."""

    def attempt():
        pipeline = client(node, bucket).pipeline(transaction=False)
        for key in values(batch):
            pipeline.get(key)
        return (pipeline.execute(),)

    (found,) = wait_until(f"node {node.index} reads {bucket}", attempt)
    return {key: value for key, value in zip(values(batch), found, strict=True) if value is not None}


def assert_filled(nodes, *later_batches):
    for node in nodes:
        for bucket in BUCKETS:
            for batch in ("first", *later_batches):
                assert read(node, bucket, batch) == values(batch), f"{bucket} on node {node.index}"


@contextlib.contextmanager
def paused(*nodes):
    try:
        for node in nodes:
            freeze(node.process)
        yield
    finally:
        for node in nodes:
            node.process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def snapshots(originals, *flags, first=50):
    """Nodes on copies of these nodes' directories, all from one moment. They have new ports, and join only each other."""
    copies = [Node(node.folder, first + place, extra=flags) for place, node in enumerate(originals)]
    with paused(*originals):
        for original, copy in zip(originals, copies, strict=True):
            shutil.copytree(original.data, copy.data, ignore=sockets)
            copy.peer = f"127.0.0.1:{free_port()}"
    for copy in copies:
        copy.join = addresses(other for other in copies if other is not copy)
    try:
        yield copies
    finally:
        for copy in copies:
            copy.kill()


def start_together(nodes):
    """Starts nodes that may need each other to become ready."""
    for node in [node.launch() for node in nodes]:
        node.wait()

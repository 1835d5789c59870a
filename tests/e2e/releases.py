"""Data directories and a backup with every kind of data, and the program that writes them.

    SLIPRING_BINARY=BINARY python tests/e2e/releases.py RELEASE [OMITTED CASE]...

packs what the binary of a release writes into `tests/formats/releases/RELEASE.tar.xz`. An archive never changes
afterwards. Each of its cases has the model of its data in `expected.json`, so this program may grow with the product.
"""

import contextlib
import copy
import io
import json
import pathlib
import reprlib
import signal
import socket
import struct
import sys
import tempfile
import time
from typing import NamedTuple

import stored_keys
import stored_moments
import strong
from backups import backup
from conftest import PATIENCE, Node, freeze, slipring, wait_until
from formats import ARCHIVES, DISK_KEY, FAR_MS, compress, start
from operated import metric
from purging import OFTEN, states
from stored_keys import LARGE, SMALL, Keys, connect
from stored_services import SERVICES, Grown, Limits, Relabelled, Sloppy, call
from test_clocks import library

RELEASES = ARCHIVES / "releases"
# The region of each node of a case. The node of the case `backup` is new, and restores it.
REGIONS = {"regions": ["east", "east", "east", "west"], "stopped": ["east"], "sealed": ["east"], "backup": ["east"]}
REGIONS |= {"scheduled": ["east"], "rewound": ["east"]}
# The cases that `unfinished.py` writes.
UNFINISHED_CASES = {name: ["east"] * 3 for name in ("held", "migrating", "prepared")}
ALL_CASES = REGIONS | UNFINISHED_CASES
STRONG_BUCKETS = ("strong", "sharded")
KEY_BUCKETS = ("default", "world", *STRONG_BUCKETS)
# No tombstone purge begins within an hour.
RARELY = ("--exchange-interval-ms", "3600000")
# The files of a data directory.
WAL = "data/*log/*"
WAL_OF_FORMAT_1 = "data/*log/*.log"
TABLES = "data/records/keyspaces/1/tables/*"
# A value that only the last Raft entry of the bucket `strong` contains.
UNAPPLIED = "committed, but not applied"


class Data:
    """The model of all data in a cluster."""

    def __init__(self):
        self.expected = {"keys": {}, "services": {}, "issued": {}}
        # The keys that other clients write meanwhile.
        self.unmodelled = set()

    def keys(self, node, bucket):
        return Keys(connect(node, bucket), self.expected["keys"].setdefault(bucket, {}))

    def fill(self, node, is_sealed=False, omitted=()):
        """Writes every kind of data. Encrypted records do not compress, so a node with a disk key gets less bulk."""
        for kind in SERVICES:
            if kind not in omitted and not (is_sealed and kind in (Relabelled, Grown, Sloppy)):
                kind(node, self.expected).fill()
        for bucket in KEY_BUCKETS:
            keys = self.keys(node, bucket)
            is_strong = bucket in STRONG_BUCKETS
            stored_keys.fill(keys, "small", SMALL, is_strong)
            stored_keys.fill_edge_cases(keys, is_strong)
            stored_keys.count(keys)
            stored_keys.bury(keys, "oldest")
            if bucket == "strong" or not is_sealed:
                stored_keys.fill_pages(keys, "small")
            if bucket == "strong" or (bucket != "sharded" and not is_sealed):
                stored_keys.fill(keys, "large", LARGE // 4 if is_sealed else LARGE, is_strong)
            if bucket != "sharded" and not is_sealed:
                keys.set("huge", "0123456789abcdefg" * 65_000)

    def services(self, node):
        return [kind(node, self.expected) for kind in SERVICES if kind.__name__ in self.expected["services"]]

    def saved(self):
        """The part of the model that a backup contains."""
        saved = copy.copy(self)
        names = {kind.__name__ for kind in SERVICES if kind.is_in_backup}
        services = {name: state for name, state in self.expected["services"].items() if name in names}
        saved.expected = self.expected | {"services": services}
        return saved

    def key_differences(self, node, bucket, is_local=False):
        connection = connect(node, bucket)
        if is_local:
            connection.execute_command("SLIPRING.ACKS", 1, 2)
        [found] = wait_until(f"{bucket} is read", lambda: [stored_keys.read(connection)])
        found = {key: entry for key, entry in found.items() if key not in self.unmodelled}
        return differences(self.expected["keys"][bucket], found, bucket)

    def differences(self, node):
        """Compares all data that a node serves with the model."""
        found = {}
        for bucket in self.expected["keys"]:
            found |= self.key_differences(node, bucket)
        for service in self.services(node):
            found |= differences(service.state, service.read(), service.name)
        return found

    def check(self, node):
        found = self.differences(node)
        assert not found, report(found)

    def change(self, node):
        """Writes on top of all data."""
        for bucket in self.expected["keys"]:
            stored_keys.change(self.keys(node, bucket), "after the upgrade")
        for service in self.services(node):
            service.change()


class CaseNode(Node):
    def launch(self):
        """Runs in the folder of its case, where a schedule finds its target."""
        self.binary = self.binary.resolve()
        with contextlib.chdir(self.folder):
            return super().launch()


class Case(Data):
    """The nodes of a case, and the data that they must serve."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        # The directories know their addresses. Other tests use none of these.
        self.network = f"127.99.{list(ALL_CASES).index(folder.name)}"
        self.nodes = [self.node(index, region) for index, region in enumerate(ALL_CASES[folder.name])]
        self.reservation = socket.socket(type=socket.SOCK_DGRAM)

    def node(self, index, region):
        host = f"{self.network}.{index + 1}"
        node = CaseNode(self.folder, index)
        node.redis = f"{host}:9701"
        node.redis_cluster = f"{host}:9702"
        node.http = f"{host}:9703"
        node.peer = f"{host}:9704"
        if index > 0 and region == "east":
            node.join = f"{self.network}.1:9704"
        node.extra = ("--bind", host, "--name", f"{region}-{index}", "--region", region, "--partition-bits", "3")
        node.extra += ("--s3-port", "9705", "--request-timeout-ms", "60000", "--disk-reserve", "16MiB")
        if self.folder.name == "sealed":
            node.extra += ("--disk-key-file", self.folder / "key")
        if self.folder.name == "scheduled":
            node.extra += ("--profile", "redis")
        # The cluster's authority derives from the loopback token. The user's own token must not get into an archive.
        node.environment = {"XDG_STATE_HOME": str(self.folder.parent / f"state-{self.folder.name}-{region}")}
        node.clock_lag_s = 0
        return node

    def __enter__(self):
        # Cases take turns on one machine. Even a restored backup knows the addresses of another case.
        wait_until("no other case runs", lambda: self.reservation.bind(("127.99.0.1", 9700)) is None)
        self.set_purge_interval(RARELY)
        return self

    def __exit__(self, *_):
        self.kill()
        self.reservation.close()

    def kill(self):
        for node in self.nodes:
            node.kill()

    def set_purge_interval(self, interval):
        """Sets the pace of the tombstone purge, from the next start on."""
        for node in self.nodes:
            node.environment["SLIPRING_EXCHANGE_INTERVAL_MS"] = interval[1]

    def load(self, name="expected.json"):
        """Reads the model, and sets the clocks to a minute after it. Leases end in a day, and uploads in a week."""
        self.expected = json.loads((self.folder / name).read_text())
        lag_s = int(time.time()) - self.expected["written_at_s"] - 60
        for node in self.nodes:
            node.clock_lag_s = lag_s
            node.environment |= {"LD_PRELOAD": library(), "FAKETIME": f"{-lag_s:+}"}
            node.environment |= {"DONT_FAKE_MONOTONIC": "1", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}

    def converge(self):
        """Waits until both regions serve the model of the global bucket."""
        for node in dict.fromkeys([self.nodes[0], self.nodes[-1]]):
            wait_until_equal(lambda node=node: self.key_differences(node, "world"))


def differences(expected, found, path):
    """The path of each value that differs, with a description."""
    if expected == found:
        return {}
    if not (isinstance(expected, dict) and isinstance(found, dict)):
        return {path: f"expected {reprlib.repr(expected)}, found {reprlib.repr(found)}"}
    result = {}
    for name in expected | found:
        result |= differences(expected.get(name), found.get(name), f"{path}/{name[:40]}")
    return result


def report(found):
    lines = [f"{path!r}: {description}" for path, description in found.items()]
    return "\n".join([f"{len(lines)} differences:", *lines[:40]])


def wait_until_equal(compare):
    """Waits until a comparison finds no difference. A failure shows the differences."""
    deadline = time.monotonic() + PATIENCE
    while found := compare():
        assert time.monotonic() < deadline, report(found)
        # A comparison reads a whole bucket, and would compete with the repair.
        time.sleep(1)


class WalWrite(NamedTuple):
    bucket: int
    position: int
    key: bytes
    record: bytes


def wal_writes(node):
    """The writes in an unencrypted WAL of format 1, as `storage/src/disk/batch.rs` encodes them."""
    for path in sorted(node.data.glob("data/log/*.log")):
        file = io.BytesIO(path.read_bytes())
        while header := file.read(24):
            batch = io.BytesIO(file.read(int.from_bytes(header[:4], "little")))
            while lengths := batch.read(6):
                key_bytes, record_bytes = struct.unpack("<HI", lengths)
                bucket, position = struct.unpack(">IQ", batch.read(12))
                yield WalWrite(bucket, position, batch.read(key_bytes - 12), batch.read(record_bytes))


def contains(node, pattern, text):
    return any(text.encode() in path.read_bytes() for path in node.data.glob(pattern))


def stop(*nodes):
    for node in nodes:
        assert node.terminate() == 0


def start_degraded(*nodes):
    """Starts nodes whose cluster cannot become whole."""
    for node in [node.launch() for node in nodes]:
        node.wait()


def wait_until_absent(node, key, bucket):
    wait_until(f"{key} is purged from {bucket}", lambda: set(states(node, key, bucket)) == {"absent"})


def wait_until_witnessed(node):
    """Waits until the other region has signed the whole log `payments`."""

    def is_witnessed():
        log = call(node, "GET", "/v1/logs/payments")
        return f"\n{log['size']}\n" in (log["witnessed"] or "")

    wait_until("the witness has signed", is_witnessed)


def conflicts(node):
    """The losing values of the key `conflict` in the journal, with their ids."""
    listed = call(node, "GET", "/v1/conflicts?bucket=world&key=conflict")["conflicts"]
    return {conflict["value"]: conflict["id"] for conflict in listed}


def write_and_flush(case):
    """Moves all data so far into tables, with tombstones."""
    for bucket in KEY_BUCKETS:
        keys = case.keys(case.nodes[0], bucket)
        stored_keys.bury(keys, "flushed")
        keys.set("doomed", "in a table")
        change_samples(keys, "before the flush")
    case.converge()
    # A segment of the WAL may stay for its Raft entries, so only a new table shows the flush.
    tables = {path for node in case.nodes for path in node.data.glob(TABLES)}
    for node in dict.fromkeys([case.nodes[0], case.nodes[-1]]):
        flush(case, node)
    wait_until("the WAL is flushed", lambda: all(set(node.data.glob(TABLES)) - tables for node in case.nodes))


def flush(case, node):
    """A node flushes once it has 16 MiB and writes pause, and at a stop after changes in a strong bucket."""
    if case.folder.name == "sealed":
        # Encrypted filler would stay in a segment, and does not compress.
        stop(node)
        start([node])
        return
    filler = Keys(connect(node, "default"), {})
    for _ in range(17):
        filler.set("filler", "x" * 2**20)
    filler.delete("filler")


def change_samples(keys, label):
    """Changes the sums, and small and large keys of each type. The other keys stay only in the tables."""
    stored_keys.count(keys)
    for key in keys.model:
        if key.startswith(("small:", "large:")) and key not in ("large:string", "large:hyperloglog"):
            stored_keys.change_key(keys, key, label)


def write_to_wal(case):
    for bucket in KEY_BUCKETS:
        keys = case.keys(case.nodes[0], bucket)
        keys.run("SET", "expired", "soon", "PX", 1)
        stored_keys.fill(keys, "recent", SMALL, bucket in STRONG_BUCKETS)
        stored_keys.bury(keys, "recent")
        keys.delete("doomed")
        if bucket == "strong":
            stored_keys.fill_pages(keys, "recent")
        keys.delete("sum:reset")
        keys.remove("sum:fields", "reset")
        change_samples(keys, "only in the WAL")
    case.converge()


def write_single_node(case):
    [node] = case.nodes
    if case.folder.name == "sealed":
        (case.folder / "key").write_text(DISK_KEY)
    start([node])
    case.fill(node, is_sealed=case.folder.name == "sealed")
    if case.folder.name == "stopped":
        stop(node)
        start([node])
    write_and_flush(case)
    write_to_wal(case)
    case.check(node)
    if case.folder.name == "stopped":
        stop(node)


def write_regions(case):
    *east, west = case.nodes
    # Some rounds of the purge come first, so that the partitions have GC watermarks.
    case.set_purge_interval(OFTEN)
    for node in case.nodes:
        start([node])
    wait_until("nothing moves", lambda: not call(east[0], "GET", "/v1/cluster")["moving"])
    slipring("federation", "join", slipring("federation", "invite", node=east[0]).stdout.strip(), node=west)
    case.fill(east[0])
    for bucket in ("default", "world"):
        wait_until_absent(east[0], "oldest:deleted", bucket)
    case.set_purge_interval(RARELY)
    wait_until_witnessed(east[0])
    case.expected["witness_key"] = call(west, "GET", "/v1/logs")["witness_key"]
    write_conflict(case)
    count_on_all_nodes(case)
    write_and_flush(case)
    save_backup(case, "expected-full.json")
    write_to_wal(case)
    save_backup(case, "expected.json")
    case.check(east[0])
    write_outage(case)


def write_concurrently(case, node, label):
    """Writes that merge with those of the other region."""
    keys = case.keys(node, "world")
    stored_keys.count_integers(keys)
    for key in ("small:hash", "small:set", "small:zset", "large:hash", "large:set", "large:zset"):
        stored_keys.change_key(keys, key, label)
    keys.set(label, label)
    keys.set("conflict", label)


def write_conflict(case):
    *east, west = case.nodes
    case.converge()
    stop(west)
    write_concurrently(case, east[0], "loser")
    stop(*east)
    start([west])
    write_concurrently(case, west, "winner")
    start(east)
    case.converge()
    case.expected["conflicts"] = wait_until("the journal has the loser", lambda: conflicts(east[0]))
    assert list(case.expected["conflicts"]) == ["loser"]


def count_on_all_nodes(case):
    """A key's first healthy replica runs its increments. So another node adds to a sum only during an outage."""
    *east, west = case.nodes
    for absent in east:
        stop(absent)
        node = east[absent.index - 1]
        for bucket in ("default", "world"):
            stored_keys.count(case.keys(node, bucket))
        Limits(node, case.expected).change()
        start([absent])
    case.converge()
    stored_keys.count(case.keys(west, "world"))
    case.converge()


def save_backup(case, name):
    folder = case.folder.with_name("backup")
    (folder / "target").mkdir(parents=True, exist_ok=True)
    taken = backup("create", folder / "target", node=case.nodes[0])
    save(case.saved().expected | {"backup": taken["id"]}, folder / name)


def write_outage(case):
    """Leaves work that the next start must finish: hints, stand-ins, a follower that lags, and writes for the other region."""
    first, second, stale, west = case.nodes
    stop(west, stale)
    for bucket in ("default", *STRONG_BUCKETS):
        keys = case.keys(first, bucket)
        change_samples(keys, "missed by a replica")
        keys.delete("recent:string")
        keys.delete("recent:set")
    wait_until("the outage is known", lambda: not all(node["is_connected"] for node in strong.status(first)["nodes"]))
    Sloppy(first, case.expected).write("on a stand-in")
    write_concurrently(case, first, "undelivered from east")
    case.keys(first, "world").delete("recent:string")
    case.expected["world_in_east"] = copy.deepcopy(case.expected["keys"]["world"])
    wait_until("hints wait", lambda: all(metric(node, "hints_waiting") for node in (first, second)))
    case.check(second)
    write_unapplied_entry(case)
    start([west])
    write_concurrently(case, west, "undelivered from west")
    case.keys(west, "world").delete("recent:set")
    stop(west)


def write_unapplied_entry(case):
    """Kills two of three replicas after both have stored an entry, and before the leader hears of that majority.

    Every later leader has this entry, so it must take effect.
    """
    case.keys(case.nodes[0], "strong").sadd("many pages", [f"member {number}" for number in range(LARGE)])
    leader = strong.leader(case, "strong")
    follower = case.nodes[1 - leader.index]
    link = connect(leader, "strong").connection_pool.get_connection("MULTI")
    # No reply will come, so a pipeline only collects the commands.
    transaction = connect(leader, "strong").pipeline()
    keys = Keys(transaction, case.expected["keys"]["strong"])
    keys.set("unapplied", UNAPPLIED)
    keys.expire("unapplied", FAR_MS)
    keys.delete("recent:hash")
    keys.delete("many pages")
    keys.rpush("large:list", [UNAPPLIED])
    stored_keys.count(keys)
    for key in ("small:hash", "large:hash", "large:set", "large:zset", "large:stream"):
        stored_keys.change_key(keys, key, UNAPPLIED)
    commands = [["MULTI"], *(arguments for arguments, _ in transaction.command_stack), ["EXEC"]]
    freeze(follower.process)
    link.send_packed_command(link.pack_commands(commands))
    wait_until("the leader has the entry", lambda: contains(leader, WAL, UNAPPLIED))
    # Nothing shows when the entry is in the follower's socket. If it is not, the next wait fails.
    time.sleep(0.2)
    freeze(leader.process)
    follower.process.send_signal(signal.SIGCONT)
    wait_until("the follower has the entry", lambda: contains(follower, WAL, UNAPPLIED))
    case.kill()


def save(expected, path):
    path.write_text(json.dumps(expected | {"written_at_s": int(time.time())}))


def write(folder):
    folder.mkdir()
    with Case(folder) as case:
        if folder.name == "regions":
            write_regions(case)
        elif folder.name == "scheduled":
            start(case.nodes)
            stored_moments.write(case)
        elif folder.name == "rewound":
            start(case.nodes)
            stored_moments.write_rewind(case)
        else:
            write_single_node(case)
    save(case.expected, folder / "expected.json")


def pack(release, *omitted):
    archive = RELEASES / f"{release}.tar.xz"
    assert not archive.exists(), "the archive of a release never changes"
    names = [name for name in REGIONS if name not in omitted]
    with tempfile.TemporaryDirectory() as folder:
        for name in names:
            # The case `regions` writes that one.
            if name != "backup":
                write(pathlib.Path(folder, name))
        compress(folder, names, archive)


if __name__ == "__main__":
    pack(*sys.argv[1:])

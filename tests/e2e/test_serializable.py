"""Transactions across the shards of a strong bucket are strictly serializable under kills, pauses, cuts and power loss.

`SLIPRING_ROUNDS` makes the run longer. The last history stays in target/histories.
"""

import collections
import concurrent.futures
import contextlib
import functools
import itertools
import json
import os
import random
import threading
import time

import pytest
import redis

import cycles
import strong
import test_storage
from conftest import ROOT, slipring, wait_until
from cutting import CuttableCluster
from cycles import Append, Read, Transaction
from operated import metric
from strong_faults import FAULTS

BUCKET = "lists"
SHARDS = 8
KEPT = ROOT / "target" / "histories" / "transactions.jsonl"
# Each round has every fault once. In every second one, the leaders have leases.
ROUNDS = int(os.environ.get("SLIPRING_ROUNDS", "2"))
# The keys in use. There are few, so that transactions conflict.
KEYS = 16
# The acknowledged appends after which a new key takes the place of a key. A key that stays locked is never replaced.
KEY_APPENDS = 60
# Writers wait longer than a node does. Readers give up early, so a paused leader finds recent reads when it continues.
WRITER_TIMEOUT, READER_TIMEOUT = 3, 0.7
# The acknowledged writes of several keys between two faults.
WRITES_BETWEEN = 50
# The seconds that a client waits after a failure.
BACKOFF = 0.05
# The script declares no key. Its argument is a list of commands.
SCRIPT = """
local replies = {}
for index, command in ipairs(cjson.decode(ARGV[1])) do replies[index] = redis.call(unpack(command)) end
return replies
"""

shim = test_storage.shim

# Each bad history, with a pattern for its anomaly.
BAD = {
    "write skew": (
        "(?s)cycle.*read-write.*read-write",
        [Transaction([Read("a", []), Append("b", 1)], 1, 4), Transaction([Read("b", []), Append("a", 2)], 2, 3)],
    ),
    "stale read": (
        "(?s)cycle.*real-time",
        [Transaction([Append("a", 1)], 1, 9), Transaction([Read("a", [1])], 2, 3), Transaction([Read("a", [])], 4, 5)],
    ),
    "half a transaction": (
        "(?s)cycle.*read-write on b",
        [Transaction([Append("a", 1), Append("b", 2)], 1, 4), Transaction([Read("a", [1]), Read("b", [])], 2, 3)],
    ),
    "half a transaction with an unknown outcome": (
        "(?s)cycle.*read-write on b",
        [
            Transaction([Append("a", 1), Append("b", 2)], 1),
            Transaction([Read("a", [1])], 2, 3),
            Transaction([Read("b", [])], 4, 5),
        ],
    ),
    "lost append": (
        "(?s)cycle.*real-time",
        [Transaction([Append("a", 1)], 1, 2), Transaction([Append("a", 2)], 3, 4), Transaction([Read("a", [2])], 5, 6)],
    ),
    "opposite orders of writes": (
        "(?s)cycle.*write-write.*write-write",
        [
            Transaction([Append("a", 1), Append("b", 2)], 1, 4),
            Transaction([Append("a", 3), Append("b", 4)], 2, 3),
            Transaction([Read("a", [1, 3]), Read("b", [4, 2])], 5, 6),
        ],
    ),
    "read from the future": (
        "(?s)cycle.*write-read",
        [Transaction([Read("a", [1])], 1, 2), Transaction([Append("a", 1)], 3)],
    ),
    "read of a rejected write": (
        "aborted read",
        [Transaction([Append("a", 1)], 1, is_rejected=True), Transaction([Read("a", [1])], 2, 3)],
    ),
    "intermediate read": (
        "intermediate read",
        [Transaction([Append("a", 1), Append("a", 2)], 1, 4), Transaction([Read("a", [1])], 2, 3)],
    ),
    "repeated append": ("duplicate", [Transaction([Append("a", 1)], 1), Transaction([Read("a", [1, 1])], 2, 3)]),
    "invented element": ("no transaction", [Transaction([Read("a", [1])], 1, 2)]),
    "diverged replicas": (
        "incompatible orders",
        [
            Transaction([Append("a", 1)], 1),
            Transaction([Append("a", 2)], 2),
            Transaction([Read("a", [1, 2])], 3, 6),
            Transaction([Read("a", [2, 1])], 4, 5),
        ],
    ),
    "missed own append": ("inconsistent steps", [Transaction([Append("a", 1), Read("a", [])], 1, 2)]),
    "unrepeatable read": (
        "inconsistent steps",
        [Transaction([Append("a", 1)], 1, 4), Transaction([Read("a", []), Read("a", [1])], 2, 3)],
    ),
}


@pytest.mark.parametrize("name", BAD)
def test_checker_rejects_a_bad_history(name):
    anomaly, history = BAD[name]
    with pytest.raises(cycles.Anomaly, match=anomaly):
        cycles.check(history)


def test_checker_accepts_a_good_history():
    late = Transaction([Append("a", 1), Append("b", 2)], 1)
    never = Transaction([Append("a", 3), Append("b", 4)], 2)
    rejected = Transaction([Append("a", 5)], 3, is_rejected=True)
    writer = Transaction([Read("a", []), Append("a", 6), Read("a", [6]), Append("a", 7), Append("b", 8)], 4, 6)
    concurrent_reader = Transaction([Read("a", []), Read("b", [])], 5, 7)
    next_reader = Transaction([Read("a", [6, 7]), Read("b", [8])], 8, 9)
    last_reader = Transaction([Read("a", [6, 7, 1]), Read("b", [8, 2])], 10, 11)
    cycles.check([late, never, rejected, writer, concurrent_reader, next_reader, last_reader])


def in_multi(commands):
    return [["MULTI"], *commands, ["EXEC"]]


def in_script(commands):
    return [["EVAL", SCRIPT, 0, json.dumps(commands)]]


def alone(commands):
    """A single command uses only its own shard, and must still respect the transactions that span shards."""
    return commands


class Client:
    """One connection, which never sends a request twice."""

    def __init__(self, node, number, timeout):
        host, port = node.redis.rsplit(":", 1)
        self.node = node
        self.connection = redis.Connection(host=host, port=int(port), db=number, socket_timeout=timeout)

    def connect(self):
        try:
            self.connection.connect()
        except redis.RedisError:
            return False
        return True

    def send(self, commands):
        """Returns the last reply, or the error in its place."""
        try:
            self.connection.send_packed_command(self.connection.pack_commands(commands))
            return [self.receive() for _ in commands][-1]
        except (redis.ConnectionError, redis.TimeoutError) as error:
            self.connection.disconnect()
            return error

    def receive(self):
        try:
            return self.connection.read_response()
        except redis.ResponseError as error:
            return error


def written_keys(transaction):
    return {step.key for step in transaction.steps if isinstance(step, Append)}


class History:
    """The transactions of all clients, and the keys in use."""

    def __init__(self):
        self.transactions = []
        self.rejections = collections.Counter()
        self.lock = threading.Lock()
        self.numbers = itertools.count()
        self.keys = [self.new_key() for _ in range(KEYS)]
        self.appends = collections.Counter()

    def new_key(self):
        return f"list-{next(self.numbers)}"

    def append_to(self, key):
        return Append(key, next(self.numbers))

    def perform(self, client, form, steps):
        """Runs and records a transaction. Returns whether it was acknowledged."""
        if not client.connect():
            return False
        commands = [
            ["RPUSH", step.key, str(step.element)] if isinstance(step, Append) else ["LRANGE", step.key, "0", "-1"]
            for step in steps
        ]
        appends = [step for step in steps if isinstance(step, Append)]
        transaction = Transaction(appends, time.monotonic_ns(), client=f"{form.__name__} on node {client.node.index}")
        reply = client.send(form(commands))
        if not isinstance(reply, redis.RedisError):
            transaction.end = time.monotonic_ns()
            replies = [reply] if form is alone else reply
            assert not any(isinstance(one, redis.RedisError) for one in replies), (commands, replies)
            transaction.steps = [
                step if isinstance(step, Append) else Read(step.key, [int(element) for element in one])
                for step, one in zip(steps, replies, strict=True)
            ]
        elif isinstance(reply, redis.ResponseError):
            transaction.is_rejected = not str(reply).startswith("UNKNOWN")
        with self.lock:
            self.transactions.append(transaction)
            if transaction.is_rejected:
                self.rejections[str(reply)] += 1
            if transaction.end:
                self.appends.update(step.key for step in appends)
                self.keys = [key if self.appends[key] < KEY_APPENDS else self.new_key() for key in self.keys]
        return transaction.end is not None

    def work(self, client, write_share, stop):
        while not stop.is_set():
            form = random.choice([in_multi, in_multi, in_script, in_script, alone])
            if form is alone:
                keys = [random.choice(self.keys)]
            else:
                keys = random.sample(self.keys, random.randint(2, 4))
                # A second step on a key shows whether a transaction sees its own writes, and hides them from others.
                keys += random.sample(keys, random.randint(0, 2))
            steps = [self.append_to(key) if random.random() < write_share else Read(key, []) for key in keys]
            if not self.perform(client, form, steps):
                stop.wait(BACKOFF)

    def write_all_keys(self, client):
        return self.perform(client, in_multi, [self.append_to(key) for key in self.keys])

    def keep(self):
        KEPT.parent.mkdir(parents=True, exist_ok=True)
        KEPT.write_text("".join(json.dumps(vars(transaction)) + "\n" for transaction in self.transactions))


def boot(disks):
    """Starts the nodes as after a reboot. A later restart keeps the unsynced data, as the page cache does."""
    for node, disk in disks.items():
        node.environment = disk.environment()
        node.launch()
        node.environment = disk.environment(GOES_ON=1)
    for node in disks:
        node.wait()


def move_to_disks(cluster, shim):
    """Restarts each node on a disk that can lose its power. Returns the disk of each node."""
    disks = {}
    for node in cluster.nodes:
        assert node.terminate() == 0
        folder = cluster.folder / f"disk-{node.index}"
        folder.mkdir()
        disks[node] = test_storage.Disk(folder, shim)
        node.data = node.data.rename(disks[node].data)
    boot(disks)
    return disks


def lose_power(disks):
    # All nodes get the signal before the first wait, so that no node has time to react.
    for node in disks:
        node.process.kill()
    for node, disk in disks.items():
        node.process.wait()
        disk.lose_power()
    boot(disks)


def split_once(cluster):
    """Returns while the parents still run, so that the next fault hits the split."""
    node = cluster.nodes[0]
    described = lambda: strong.bucket(node, BUCKET)
    before = len(described()["shards"])
    if before < SHARDS:
        slipring("bucket", "set", BUCKET, "--set", "shards=auto", "--set", "shard_bytes=4KiB", node=node)
        wait_until("the shards have doubled", lambda: len(described()["shards"]) > before)
        slipring("bucket", "set", BUCKET, "--set", "shard_bytes=1GiB", node=node)
    return len(described()["shards"])


def inject_faults(cluster, faults, history, workers, probes):
    def wait_for_writes():
        since = len(history.transactions)

        def are_enough():
            for worker in workers:
                if worker.done():
                    worker.result()
            recent = history.transactions[since:]
            return sum(one.end is not None and len(written_keys(one)) > 1 for one in recent) >= WRITES_BETWEEN

        wait_until("writes of several keys succeed", are_enough)
        for probe in probes:
            wait_until(f"node {probe.node.index} writes all keys", functools.partial(history.write_all_keys, probe))

    wait_for_writes()
    for number in range(ROUNDS):
        strong.wait_until_whole(cluster)
        reads = "lease" if number % 2 else "quorum"
        slipring("bucket", "set", BUCKET, "--set", f"reads={reads}", node=cluster.nodes[0])
        for name in random.sample(list(faults), len(faults)):
            strong.wait_until_whole(cluster)
            leader = strong.leader(cluster, BUCKET, random.randrange(split_once(cluster)))
            followers = random.sample([node for node in cluster.nodes if node is not leader], 2)
            print(f"{time.monotonic_ns()}: {name}; node {leader.index} leads, {followers[0].index} follows first")
            faults[name](cluster, leader, *followers)
            wait_for_writes()


def record(cluster, faults, history, first_shards):
    """Each node has two writers and a reader. A reader is never stuck in a write on an old leader."""
    number = strong.create(cluster, BUCKET, f"shards={first_shards}")
    probes = [Client(node, number, WRITER_TIMEOUT) for node in cluster.nodes]
    with redis.Redis(probes[0].connection.host, probes[0].connection.port, db=number) as filler:
        filler.mset({f"ballast:{key}": bytes(200) for key in range(1000)})
    roles = [(WRITER_TIMEOUT, 0.6), (WRITER_TIMEOUT, 0.6), (READER_TIMEOUT, 0)]
    clients = {Client(node, number, timeout): share for node in cluster.nodes for timeout, share in roles}
    stop = threading.Event()
    with concurrent.futures.ThreadPoolExecutor(len(clients)) as pool:
        workers = [pool.submit(history.work, client, share, stop) for client, share in clients.items()]
        try:
            inject_faults(cluster, faults, history, workers, probes)
        finally:
            stop.set()
    for worker in workers:
        worker.result()
    # The last reads show the loss of an append to a key that was no longer in use.
    keys = sorted(set().union(*map(written_keys, history.transactions)))
    for first in range(0, len(keys), KEYS):
        steps = [Read(key, []) for key in keys[first : first + KEYS]]
        wait_until("the keys are read", functools.partial(history.perform, random.choice(probes), in_multi, steps))
    for client in [*clients, *probes]:
        client.connection.disconnect()


@pytest.mark.parametrize("first_shards", [SHARDS, 1])
def test_transactions_across_shards_are_strictly_serializable_under_faults(first_shards, shim, record_property):
    history = History()
    with contextlib.closing(CuttableCluster(3)) as cluster:
        disks = move_to_disks(cluster, shim)
        faults = {**FAULTS, "cut the power of all": lambda *_: lose_power(disks)}
        try:
            record(cluster, faults, history, first_shards)
        finally:
            history.keep()
            print(f"the history is in {KEPT}; rejections: {history.rejections.most_common(10)}")
        cycles.check(history.transactions)
        strong.wait_until_whole(cluster)
        assert sum(shard["revision"] > 0 for shard in strong.bucket(cluster.nodes[0], BUCKET)["shards"]) == SHARDS
        for node in cluster.nodes:
            assert metric(node, "shard_transactions_total") > 0
            assert "panicked at" not in node.log.read_text(errors="replace"), node.tail()
    done = [one for one in history.transactions if one.end]
    kinds = {(one.client.split()[0], bool(written_keys(one))) for one in done}
    assert kinds == set(itertools.product(("in_multi", "in_script", "alone"), (True, False)))
    unknown = sum(not one.end and not one.is_rejected and len(written_keys(one)) > 1 for one in history.transactions)
    assert unknown > 0, "no fault has hit a write of several keys"
    figure = f"{ROUNDS * len(faults)} faults, {len(done)} acknowledged, {history.rejections.total()} rejected"
    record_property("figure", f"transactions: {figure}, {unknown} writes of several keys with an unknown outcome")

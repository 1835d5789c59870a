"""Quorum buckets under overlapping faults, before the simulator's checkers. `cargo xtask histories` runs these tests.

After the faults every node must serve again, and the replicas on disk must become equal byte for byte. The last history
stays in `target/histories`, and the output of a failed test has its faults.
"""

import contextlib
import json
import os
import random
import subprocess
import threading
import time

import pytest

from conftest import ROOT, http, slipring, wait_until
from operated import metric
from purging import described
from storm_clients import BUCKETS, Client, History, is_answered
from storm_faults import KINDS, Fault, FaultyCluster, Storm, draw, own_network

CHECKER = os.environ["SLIPRING_CHECKER"]
SEEDS = [int(seed) for seed in os.environ.get("SLIPRING_SEEDS", "1").split()]
SECONDS = int(os.environ.get("SLIPRING_SECONDS", "60"))
KEPT = ROOT / "target" / "histories" / "storm.jsonl"
FLAGS = ("--exchange-interval-ms", "500", "--request-timeout-ms", "1500", "--workers", "2", "--partition-bits", "5")
CLIENTS_PER_NODE = 2
# The time that each step of the recovery may take.
HEALING_SECONDS = 30
# Several exchanges between replicas.
QUIET_SECONDS = 2.5


def check(*arguments):
    done = subprocess.run([CHECKER, *map(str, arguments)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


class Run(History):
    """A storm and the recovery from it. Fails if the cluster does not recover, or breaks a promise."""

    def __init__(self, size, plan, seed, has_cables=False):
        super().__init__()
        with contextlib.closing(FaultyCluster(size, FLAGS)) as self.cluster:
            self.nodes = self.cluster.nodes
            self.storm = Storm(self.cluster, has_cables)
            slipring(
                "bucket", "create", "fsync", "--preset", "durable", "--set", "durability=fsync", node=self.nodes[0]
            )
            for node in self.nodes:
                assert (
                    wait_until("the bucket exists", lambda n=node: described(n, "fsync"))["number"] == BUCKETS["fsync"]
                )
            try:
                self.work_during(plan, seed)
                self.wait_until_serving()
                self.records = self.wait_until_equal()
                self.read_everything()
            finally:
                self.write(self.operations, KEPT)
            for node in self.nodes:
                assert "panicked" not in node.log.read_text(errors="replace"), f"node {node.index} has panicked"
        assert check("quorum", KEPT, "--skew-ms", self.skew_ms()) == "ok"
        assert {index for link in self.cluster.links.seen for index in link} == set(range(size))

    @staticmethod
    def write(operations, path):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(json.dumps(operation) + "\n" for operation in operations))

    def verdict(self, operations, folder):
        """`ok`, or the name of the checker that rejects a changed history."""
        self.write(operations, folder / "changed.jsonl")
        return check("quorum", folder / "changed.jsonl", "--skew-ms", self.skew_ms()).partition(":")[0]

    def work_during(self, plan, seed):
        stop = threading.Event()
        clients = [Client(f"client-{n}", node, self) for node in self.nodes for n in range(CLIENTS_PER_NODE)]
        threads = [threading.Thread(target=c.work, args=(random.Random(f"{seed} {c.name}"), stop)) for c in clients]
        for thread in threads:
            thread.start()
        try:
            self.storm.run(plan, self.now_ms)
        finally:
            stop.set()
            for thread in threads:
                thread.join()

    def heals(self, condition, is_so):
        # A node may notice only now that its disk was full, and must then be started again.
        wait_until(condition, lambda: self.storm.supervise() and is_so(), HEALING_SECONDS)

    def are_connected(self):
        seen = [self.cluster.status(node.index)["nodes"] for node in self.nodes]
        return all(member["is_connected"] and member["own"] for members in seen for member in members)

    def wait_until_serving(self):
        self.heals("every node reaches every other", self.are_connected)
        for node in self.nodes:
            client = Client("prober", node, self)
            key = f"register-probe-{node.index}"
            for bucket in BUCKETS:
                self.heals(f"node {node.index} writes to {bucket}", lambda c=client, b=bucket, k=key: c.set(b, k))

    def wait_until_quiet(self):
        """Waits until no hint is left and no key was repaired for a while, or until the time for that has passed."""
        deadline = time.monotonic() + HEALING_SECONDS
        last = None
        while time.monotonic() < deadline:
            repaired = sum(metric(node, "exchanged_keys_total") for node in self.nodes)
            if repaired == last and not any(metric(node, "hints_waiting") for node in self.nodes):
                return
            last = repaired
            time.sleep(QUIET_SECONDS)

    def wait_until_equal(self):
        """Stops all nodes for each comparison of their files. Returns the number of records."""
        deadline = time.monotonic() + HEALING_SECONDS
        described_cluster = self.cluster.folder / "stopped.json"
        while True:
            self.wait_until_quiet()
            layout = json.loads(http(self.nodes[0], "GET", "/v1/layout")[1])
            nodes = [(self.cluster.status(node.index)["node"], str(node.data)) for node in self.nodes]
            described_cluster.write_text(json.dumps({"layout": layout, "nodes": nodes}))
            for node in self.nodes:
                assert node.terminate() == 0, node.tail()
            verdict = check("copies", described_cluster, "--now-ms", int(time.time() * 1000))
            for node in self.nodes:
                node.launch()
            self.heals("every node reaches every other", self.are_connected)
            if verdict.startswith("ok "):
                return int(verdict.removeprefix("ok "))
            assert verdict.startswith("convergence") and time.monotonic() < deadline, verdict

    def read_everything(self):
        keys = sorted({(operation["bucket"], operation["key"]) for operation in self.operations})
        for node in self.nodes:
            client = Client("reader", node, self)
            for bucket, key in keys:
                self.heals(f"node {node.index} reads {key}", lambda c=client, b=bucket, k=key: c.read(b, k, True))

    def of_key(self, read):
        return [other for other in self.operations if (other["bucket"], other["key"]) == (read["bucket"], read["key"])]

    def final_reads(self, call):
        reads = [read for read in self.operations if read["is_final"] and read["call"] == call and is_answered(read)]
        return [read for read in reads if read["bucket"] != "cache" and read["reply"] is not None]

    def with_reply(self, read, reply):
        return [{**other, "reply": reply} if other is read else other for other in self.operations]


def check_that_losses_are_seen(run, folder):
    """Falsifies the real history in three ways."""

    def has_only_acknowledged_lasting_writes(read):
        writes = [other for other in run.of_key(read) if other["call"] != "get"]
        return all(write["call"] == "set" and write["expires_at"] is None and is_answered(write) for write in writes)

    read = next(filter(has_only_acknowledged_lasting_writes, run.final_reads("get")))
    assert run.verdict(run.with_reply(read, None), folder) == "no_lost_write"
    assert (
        run.verdict([other for other in run.operations if other.get("value") != read["reply"]], folder) == "no_phantom"
    )

    def acknowledged_sum(total):
        return sum(other["delta"] for other in run.of_key(total) if other["call"] == "add" and is_answered(other))

    total = next(filter(acknowledged_sum, run.final_reads("total")))
    assert run.verdict(run.with_reply(total, str(acknowledged_sum(total) - 1)), folder) == "counters"


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("size", [3, 5])
def test_storm_with_every_kind_of_fault_breaks_no_promise(tmp_path, record_property, size, seed):
    run = Run(size, draw(random.Random(f"{seed} {size}"), size, SECONDS), seed)
    answered = sum(map(is_answered, run.operations))
    record_property("figure", f"{size} nodes: {answered} of {len(run.operations)} answered, {run.records} records")
    assert run.storm.happened == set(KINDS)
    links = run.cluster.links
    assert links.held.total() > 0 and set(links.affected) == {"drop", "delay", "throttle", "reset"}
    assert answered > 500 and run.records > 100
    check_that_losses_are_seen(run, tmp_path)


def test_only_the_cache_loses_writes_when_all_nodes_are_killed(tmp_path):
    run = Run(3, [Fault("kill all", 4, 4.2)], seed=2)

    def as_if_synced(bucket):
        return [{**operation, "bucket": "fsync"} for operation in run.operations if operation["bucket"] == bucket]

    assert run.verdict(as_if_synced("default"), tmp_path) == "ok"
    assert run.verdict(as_if_synced("cache"), tmp_path) in ("no_lost_write", "counters")


def test_packets_that_the_kernel_loses_break_no_promise(record_property):
    plan = [Fault("isolate", 0.5, 2), Fault("drop", 2.5, 3.5, node=1, other=2), Fault("kill", 4, 4.3, node=2)]
    with own_network() as has_netem:
        run = Run(3, plan, seed=3, has_cables=True)
    record_property("figure", f"own network: {'with' if has_netem else 'this kernel has no'} netem")
    assert run.storm.happened == {"isolate", "drop", "kill"}
    assert not all(is_answered(operation) for operation in run.operations if operation["client"] == "client-0@0")

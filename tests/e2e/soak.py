"""The soak: all features together in two regions, through an upgrade and rounds of faults, and then a restore.

Run by `cargo xtask soak`, which builds the last release too.
"""

import contextlib
import os
import re
import shutil
import threading
import time

import pytest

import audit_logs
import soak_workloads as workloads
from backups import backup, contents, running
from conftest import ROOT, slipring, wait_until
from operated import metrics
from purging import client, tombstones
from regions import wait_until_linked
from soak_checkers import DRIFT_S, growth, stalled
from soak_faults import (
    CONVERTED,
    MIB,
    SPLIT,
    Faults,
    Machines,
    check_members,
    command,
    start,
    stored_bytes,
    wait_for_backup,
    wait_until_healthy,
)
from soak_report import Report
from test_bounds import bytes_in
from upgrading_regions import wait_until_upgraded

MINUTES = int(os.environ.get("SOAK_MINUTES", "60"))
SEED = int(os.environ.get("SOAK_SEED", "1"))
FAULT_S = min(20, 4 + 2 * MINUTES)
SAMPLE_S = 5
SAMPLES_PER_PROGRESS = 6
# In a shorter run, Raft logs and caches are still filling when the comparison begins.
GROWTH_MINUTES_MIN = 30
# Audit logs grow by design, and Raft logs of small writes need hours to reach their limit.
# The backups vary by a few chains. Without pruning, they would gain 20 MiB each minute.
GROWTH_MAX = {"memory-mib": 32, "disk-mib": 32, "open-files": 16, "backups-mib": 192, "tombstones": 500}
# The faults of the soak damage no data, so these counters must stay at zero.
INCIDENTS = (
    'slipring_logs_incidents_total{reason="fork"}',
    'slipring_logs_incidents_total{reason="rewritten"}',
    "slipring_backup_damage_total",
    "slipring_shard_differences_total",
)
# These counters must rise on some node, or the soak has missed a mechanism.
EXERCISED = {
    "slipring_tombstones_purged_total",
    "slipring_hints_delivered_total",
    "slipring_handed_off_keys_total",
    "slipring_global_purge_rounds_total",
    "slipring_shard_lease_reads_total",
    "slipring_shard_splits_total",
    "slipring_shard_transactions_total",
    "slipring_evicted_keys_total",
}
BACKUP_AGE_MAX_S = 300
STRONG = ("--preset", "strong")
# A single shard would leave one of the four nodes without a replica.
SHARDED = (*STRONG, "--set", "shards=4")
# With two copies, the loss of one node already needs a stand-in.
SLOPPY = ("--set", "quorum=sloppy", "--set", "replicas=2")
LOG = "payments"
# The other strong buckets keep their quorum reads.
LEASED = ("bank", SPLIT, "pages")


class Soak:
    def __init__(self, members, machines, report, folder):
        self.regions = members
        self.home, self.far = members
        self.machines = machines
        self.report = report
        self.targets = {region: folder / region.name for region in members}
        self.workloads = []
        self.rewound = None
        self.evicted = None
        self.risen = set()
        self.threads = []
        self.stop = threading.Event()

    @property
    def nodes(self):
        return [node for region in self.regions for node in region.nodes]

    def spawn(self, function, *arguments):
        self.threads.append(threading.Thread(target=function, args=arguments, daemon=True))
        self.threads[-1].start()

    def add(self, workload, name, bucket, *members):
        self.workloads.append(workload(name, bucket, members or [self.home], self.report))
        self.spawn(self.workloads[-1].run, self.stop)
        return self.workloads[-1]

    def begin(self):
        self.report.event("start the workloads on the last release")
        buckets = {
            "bank": STRONG,
            "work": SHARDED,
            SPLIT: SHARDED,
            "pages": SHARDED,
            "drafts": SHARDED,
            CONVERTED: ("--preset", "durable"),
            "world": ("--set", "scope=global"),
            "baskets": SLOPPY,
        }
        for name, policy in buckets.items():
            slipring("bucket", "create", name, *policy, node=self.home.node)
        command(self.home.node, "blob", "create-bucket", "files")
        for region, target in self.targets.items():
            command(region.node, "log", "enable")
            target.mkdir()
            backup("schedule", target, "--every", "30s", "--keep", 3, node=region.node)
            wait_until_healthy(region)
        self.add(workloads.QueueJobs, "queue-jobs", "work")
        self.add(workloads.ListJobs, "list-jobs", "bank")
        self.add(workloads.Logins, "logins", "default")
        self.add(workloads.Logins, "global-logins", "world", self.far)
        self.add(workloads.ScriptTransfers, "script-transfers", "bank")
        self.add(workloads.WatchTransfers, "watch-transfers", "bank")
        self.add(workloads.Lock, "lock", "work")
        self.add(workloads.LargeValues, "large-strong", "work")
        self.add(workloads.LargeValues, "large-quorum", "default", self.far)
        self.add(workloads.Blobs, "blobs", "files")
        self.add(workloads.AuditLog, LOG, "audit-logs")
        self.add(workloads.Values, "converted-values", CONVERTED)
        self.add(workloads.Counter, "converted-counter", CONVERTED)
        self.add(workloads.GlobalCounter, "global-counter", "world", *self.regions)
        self.add(workloads.GlobalFields, "global-fields", "world", *self.regions)
        self.add(workloads.SloppyValues, "sloppy", "baskets")
        self.add(workloads.SplitValues, "split-values", SPLIT)
        self.rewound = self.add(workloads.RewoundValues, "rewound-values", "drafts")
        self.spawn(self.monitor)
        self.recover()
        (self.report.folder / "first.checkpoint").write_bytes(audit_logs.get(self.home.node, f"{LOG}/checkpoint"))
        self.log_key = command(self.home.node, "log", "key", LOG).stdout.strip()

    def upgrade(self):
        for region in self.regions:
            for node in region.nodes:
                self.report.event(f"upgrade node {node.index}")
                self.machines.upgrade(node)
                with self.report.checking("upgrade"):
                    wait_until_healthy(region)
            wait_until_upgraded(region)
        self.recover()

    def use_new_features(self):
        """Starts what the last release cannot do."""
        self.report.event("turn on leases, eviction and transactions across shards")
        for bucket in LEASED:
            command(self.home.node, "bucket", "set", bucket, "--set", "reads=lease")
        limit = f"max_bytes={workloads.EvictedValues.MAX_BYTES}"
        command(self.home.node, "bucket", "set", "pages", "--set", limit, "--set", "eviction=volatile-lru")
        self.evicted = self.add(workloads.EvictedValues, "evicted-values", "pages")
        self.add(workloads.ScriptTransfers, "spanning-script-transfers", SPLIT)
        self.add(workloads.WatchTransfers, "spanning-watch-transfers", SPLIT)
        self.recover()

    def inject_faults(self):
        """Runs until the time is over, but at least one round."""
        faults = Faults(self.regions, self.machines, self.rewound, self.report, FAULT_S)
        faults.kill(self.nodes)
        self.recover()
        for fault in faults.round():
            self.inject(fault)
        pending = []
        while self.report.now() < 60 * MINUTES:
            pending = pending or faults.round()
            self.inject(pending.pop())
        # The last moment must be restorable, and those between a split or a rewind and the next backup are not.
        with self.report.checking("backups"):
            wait_for_backup(self.home, time.time())

    def inject(self, fault):
        with self.report.checking(fault.__name__):
            fault()
        self.recover()
        with self.report.checking("backups"):
            for region in self.regions:
                wait_for_backup(region, time.time() - BACKUP_AGE_MAX_S)

    def recover(self):
        """Waits until the regions are healthy, each workload makes progress, and the replicas have converged."""
        counts = {workload: workload.done.copy() for workload in self.workloads}
        with self.report.checking("recovery"):
            ended = [node for node in self.nodes if node.process.poll() is not None]
            for node in ended:
                self.report.violation("nodes", f"node {node.index} ended with {node.process.poll()}: {node.tail()}")
            start(ended)
            for region in self.regions:
                wait_until_healthy(region)
                check_members(region)
            wait_until_linked(self.regions)
            self.sample_metrics()

        def idle():
            return [(one, kind) for one in self.workloads for kind in stalled(one.kinds, counts[one], one.done)]

        with contextlib.suppress(AssertionError):
            wait_until("all workloads make progress", lambda: not idle())
        for workload, kind in idle():
            self.report.violation(workload.name, f"no {kind} succeeds")
        for workload in self.workloads:
            for region in workload.regions if workload.is_eventual else ():
                workload.verify(region)

    def sample_metrics(self):
        for node in self.nodes:
            found = metrics(node)
            self.report.sample("tombstones", f"node {node.index}", found["slipring_tombstones_waiting"])
            risen = {series for series, value in found.items() if value}
            for series in risen.intersection(INCIDENTS) - self.risen:
                self.report.violation("metrics", f"node {node.index} has {series} {found[series]}")
            self.risen |= risen

    def monitor(self):
        samples = 0
        while not self.stop.wait(SAMPLE_S):
            with self.report.checking("samples"):
                for node in self.nodes:
                    # The node may be down.
                    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                        self.sample(node)
                for region, target in self.targets.items():
                    self.report.sample("backups-mib", region.name, bytes_in(target) / MIB)
                samples += 1
                if samples % SAMPLES_PER_PROGRESS == 0:
                    self.report.progress()

    def sample(self, node):
        name = f"node {node.index}"
        self.report.sample("memory-mib", name, node.resident_bytes() / MIB)
        self.report.sample("open-files", name, len(os.listdir(f"/proc/{node.process.pid}/fd")))
        self.report.sample("disk-mib", name, stored_bytes(node) / MIB)

    def stop_workloads(self):
        self.stop.set()
        for thread in self.threads:
            thread.join()

    def check_growth(self):
        if MINUTES < GROWTH_MINUTES_MIN:
            self.report.say(f"growth is no violation in a run of under {GROWTH_MINUTES_MIN} minutes")
        # The other nodes begin again at each restart or replacement.
        lasting = {name for region in self.regions for name in (region.name, f"node {region.node.index}")}
        for quantity, most in GROWTH_MAX.items():
            for source in sorted(lasting & set(self.report.samples[quantity])):
                grown = growth([value for _, value in self.report.samples[quantity][source]])
                self.report.say(f"growth of {quantity} of {source}: {grown:+.0f}")
                if grown > most and MINUTES >= GROWTH_MINUTES_MIN:
                    self.report.violation("growth", f"{quantity} of {source} has grown by more than {most}")

    def finish(self):
        # The clock of a shard may be a little ahead.
        stopped_ms = int(1000 * (time.time() + DRIFT_S))
        self.report.event("read all data")
        for workload in self.workloads:
            for region in workload.regions:
                workload.verify(region)
        with self.report.checking("growth"):
            self.check_growth()
        with self.report.checking(LOG):
            audit_logs.wait_until_witnessed(self.home.node, LOG)
            self.verify_log(self.home.node)
        with self.report.checking("global bucket"):
            compare(self.home.node, "world", self.far.node, "world")
        for region in self.regions:
            with self.report.checking("restore"):
                self.restore(region, stopped_ms)
        self.report.event("wait for the purge")
        with self.report.checking("purge"):
            wait_until("no tombstone is left", lambda: tombstones(self.nodes) == 0)
        self.check_exercised()
        self.check_node_logs()

    def check_exercised(self):
        counts = {
            "connections between zones": self.machines.links.connections_between_zones,
            "evictions that the client saw": self.evicted.checker.evictions,
            "checked rewinds": self.rewound.done["rewind"],
            "new machines": sum(len(region.started) - len(region.nodes) for region in self.regions),
        }
        self.report.say(", ".join(f"{count} {what}" for what, count in counts.items()))
        missed = (EXERCISED - self.risen) | {what for what, count in counts.items() if not count}
        for what in sorted(missed):
            self.report.violation("coverage", f"the count of {what} has stayed at zero under the workloads")

    def check_node_logs(self):
        for region in self.regions:
            gone = re.findall(r"no longer a member peer=(\w+)", region.node.log.read_text(errors="replace"))
            if len(set(gone)) < len(gone):
                self.report.violation("nodes", f"{region.node.log} keeps reporting the same former members")
        for log in sorted({node.log for region in self.regions for node in region.started}):
            if "panicked" in log.read_text(errors="replace"):
                self.report.violation("nodes", f"{log} contains a panic")

    def verify_log(self, node):
        """Proves that the audit log has only grown since the last release signed it."""
        key = command(node, "log", "key", LOG).stdout.strip()
        since = ("--since", self.report.folder / "first.checkpoint", "--since-key", self.log_key)
        slipring("log", "verify", LOG, "--log-key", key, *since, node=node)

    def restore(self, region, stopped_ms):
        """Restores the scheduled backup of a region into a new cluster, and compares both."""
        self.report.event(f"restore {region.name}")
        target = self.targets[region]
        wait_for_backup(region, stopped_ms / 1000)
        backup("schedule", "--off", node=region.node)
        backup("verify", target)
        own = [workload for workload in self.workloads if region in workload.regions]
        with running(1) as restored, contextlib.ExitStack() as logs:
            node = restored.nodes[0]
            logs.callback(shutil.copy, node.log, self.report.folder / f"restored-{region.name}.log")
            assert backup("restore", target, node=node)["missing"] == []
            for workload in own:
                workload.verify(restored)
            # Reads of the queue and the lock change them, and the other two buckets have no Redis keys.
            for bucket in sorted({workload.bucket for workload in own} - {"work", "files", "audit-logs"}):
                compare(region.node, bucket, node, bucket)
            if region is self.home:
                self.verify_log(node)
                # This moment needs an earlier backup and the archived Raft log.
                for bucket in ("bank", SPLIT):
                    replayed = f"{bucket}-replayed"
                    backup("restore", target, "--bucket", bucket, "--as", replayed, "--at", stopped_ms, node=node)
                    compare(region.node, bucket, node, replayed)


def compare(node, bucket, other_node, other_bucket):
    """Waits until two buckets have the same keys, values and deadlines. Short TTLs may end between their reads."""

    def are_equal():
        ours = contents(client(node, bucket))
        theirs = contents(client(other_node, other_bucket))
        different = sorted(key for key in {*ours, *theirs} if ours.get(key) != theirs.get(key))
        assert not different, f"these keys differ: {different[:10]}"
        return True

    wait_until(f"both copies of {bucket} are equal", are_equal, is_passing=lambda error: True)


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts need root")
def test_nothing_is_lost_and_nothing_grows(tmp_path):
    report = Report(ROOT / "target" / "soak", SEED)
    report.say(f"soak of {MINUTES} minutes with seed {SEED}")
    with Machines(report) as machines, machines.regions() as members:
        soak = Soak(members, machines, report, tmp_path)
        try:
            soak.begin()
            soak.upgrade()
            soak.use_new_features()
            soak.inject_faults()
            soak.stop_workloads()
            soak.finish()
        finally:
            soak.stop_workloads()
            report.summary()
    report.say(f"the nodes and their clients took {sum(os.times()[:4]) / report.now():.2f} CPUs on average")
    assert not report.violations, f"see {report.folder / 'soak.log'}"

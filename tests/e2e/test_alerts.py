"""Each alert fires when real nodes have its fault, and not before.

The tests read the metrics of the nodes, and promtool runs the unchanged rules on them. Each reading counts as one minute.
"""

import contextlib
import json
import os
import re
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

import audit_logs
import backups
import blobs
import regions
import strong
import test_global
from conftest import ROOT, Cluster, freeze, slipring, wait_until
from operated import certify, hang_up, metric, metrics, running, wait_for_line
from test_clocks import WrongCluster
from test_extremes import slow_disk
from test_half_alive import each, flip_bit_in_table, random_values

FOLDER = ROOT / "docs" / "monitoring"
RULES = FOLDER / "alerts.yaml"
USED = set(re.findall(r"\bslipring_\w+", RULES.read_text()))
# The metrics with a Unix time. The time of promtool begins at 0.
TIMES = re.compile(r"slipring_(last_panic|certificate_valid_\w+)_seconds")


class History:
    """The readings of some nodes."""

    def __init__(self, *nodes):
        self.nodes, self.minutes = nodes, []
        self.read(20)
        self.check()

    def read(self, minutes, work=lambda: None):
        for _ in range(minutes):
            work()
            self.minutes.append({series: value for node in self.nodes for series, value in self.of(node)})

    @staticmethod
    def of(node):
        is_up = node.process.poll() is None
        for series, value in {"up": int(is_up), **(metrics(node) if is_up else {})}.items():
            name, _, labels = series.rstrip("}").partition("{")
            if name in USED | {"up"}:
                yield f'{name}{{job="slipring",instance="{node.index}",{labels}}}', value

    def check(self, *alerts):
        """Exactly these alerts fire in the last minute."""
        last = len(self.minutes) - 1
        shift = time.time() - last * 60

        def values(series):
            found = (minute.get(series) for minute in self.minutes)
            found = (value - shift if value and TIMES.match(series) else value for value in found)
            return " ".join("_" if value is None else f"{value:f}" for value in found)

        firing = [{"labels": f'{{alertname="Slipring{alert}"}}', "value": 1} for alert in alerts]
        query = 'group by (alertname) (ALERTS{alertstate="firing"})'
        test = {
            "interval": "1m",
            "input_series": [{"series": one, "values": values(one)} for one in set().union(*self.minutes)],
            "promql_expr_test": [{"expr": query, "eval_time": f"{last}m", "exp_samples": firing}],
        }
        file = self.nodes[0].folder / "alerts.json"
        file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
        done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr


def attempt(node, *command, bucket=0):
    """The reply, or the error."""
    try:
        return redis.Redis(port=node.redis_port, db=bucket).execute_command(*command)
    except redis.ResponseError as error:
        return error


def test_dead_node_fires_its_alerts():
    cluster = Cluster(3, ("--membership", "local", "--exchange-interval-ms", "200"))
    try:
        node, history = cluster.nodes[0], History(*cluster.nodes)
        cluster.nodes[2].kill()
        wait_until("a hint waits", lambda: attempt(node, "SET", time.time(), 1) and metric(node, "hints_waiting"))
        wait_until("the member is gone", lambda: metric(node, "gossip_members", state="gone"))
        history.read(75)
        history.check("NodeDown", "MemberGone", "HintsRemain")
        assert attempt(node, "SET", "gone", 1) and attempt(node, "DEL", "gone") == 1
        wait_until("the purge waits", lambda: any("waits_for{" in "".join(metrics(one)) for one in cluster.nodes[:2]))
        history.read(125)
        history.check("NodeDown", "MemberGone", "HintsRemain", "PurgeHeldUp")
    finally:
        cluster.close()


def test_other_cluster_at_a_join_address_fires_its_alert():
    with contextlib.closing(Cluster(1)) as own, contextlib.closing(Cluster(1)) as other:
        (node,) = own.nodes
        history = History(node)
        node.terminate()
        node.join = other.nodes[0].peer
        node.start()
        wait_until("it meets the other cluster", lambda: metric(node, "rival_clusters"))
        history.read(7)
        history.check("RivalCluster")


def test_only_a_long_wait_for_an_operator_fires_its_alert():
    with contextlib.closing(Cluster(1)) as cluster:
        history = History(*cluster.nodes)
        # The causes of a wait have alerts of their own, so only the value of the node's series is changed.
        (series,) = [one for one in history.minutes[-1] if one.startswith("slipring_reconciler_waits{")]
        waiting = history.minutes[-1] | {series: 1}
        history.minutes += [waiting] * 14
        history.check()
        history.minutes += [waiting] * 3
        history.check("OperatorNeeded")


def test_missing_backups_fire_their_alerts(tmp_path):
    with backups.running(1) as cluster:
        (node,) = cluster.nodes
        history = History(node)
        assert attempt(node, "SET", "key", 1)
        backups.backup("create", tmp_path, node=node)
        backups.schedule_to_lost_folder(tmp_path / "absent", "1s", node)
        wait_until("it fails", lambda: metric(node, "backup_failing"))
        history.read(20)
        history.check("BackupFailing")
        for path in tmp_path.glob("data/*/*"):
            path.write_bytes(bytes(path.stat().st_size))
        backups.refusal("restore", tmp_path, "--bucket", "default", "--as", "copy", node=node)
        history.read(65)
        # The age is in real seconds, and the minutes of the history are not.
        for number, minute in enumerate(history.minutes[20:]):
            minute.update({series: 60 * number for series in minute if series.startswith("slipring_backup_age")})
        history.check("BackupFailing", "BackupOld", "RestoreUnfinished")


def test_damaged_backup_and_late_log_fire_their_alerts(tmp_path):
    with backups.running(1, "--default-preset", "strong") as cluster:
        (node,) = cluster.nodes
        wait_until("the shard has a leader", lambda: attempt(node, "SET", "key", 1) is True)
        history = History(node)
        backups.backup("create", tmp_path, node=node)
        for path in tmp_path.glob("data/*/*"):
            path.write_bytes(bytes(path.stat().st_size))
        backups.backup("create", tmp_path, node=node)
        backups.schedule_to_lost_folder(tmp_path / "absent", "1h", node)
        wait_until("the archive lags", lambda: metric(node, "backup_log_lag_seconds") > 1)
        history.read(10)
        # A real second stands for a minute.
        for minute in history.minutes:
            minute.update({series: 60 * lag for series, lag in minute.items() if "backup_log_lag" in series})
        history.check("BackupDamaged", "BackupLogLate")


def test_lost_shards_fire_their_alerts():
    with backups.running(3) as cluster:
        node, losing = cluster.nodes[0], cluster.nodes[1:]
        for number in range(12):
            blobs.put(node, str(number), blobs.content(blobs.MIB, number))
        history = History(*cluster.nodes)
        for path in blobs.shards(*losing):
            path.unlink()
        blobs.census(node, lambda found: found["unreadable"] == 12)
        wait_until("both lose their reputation", lambda: all(metric(one, "blob_distrusted") for one in losing))
        history.read(65)
        history.check("BlobsUnreadable", "BlobsDegraded", "NodeLosesShards")


def test_absent_disk_of_shards_fires_its_alert():
    with backups.running(1) as cluster:
        (node,) = cluster.nodes
        blobs.put(node, "small", b"x")
        history = History(node)
        (node.data / "blobs").symlink_to(node.folder / "absent")
        wait_until("the node notices it", lambda: metric(node, "blob_disk_fault"))
        history.read(5)
        history.check("BlobDiskUnusable")


def test_replaced_audit_log_fires_the_alert_of_its_witness():
    with regions.regions(1, 1) as (home, away):
        audit_logs.append(home.node, "shared", "first")
        audit_logs.wait_until_witnessed(home.node, "shared")
        history = History(away.node)
        slipring("bucket", "delete", "audit-logs", "--yes", node=home.node)
        audit_logs.append(home.node, "shared", "another history")
        audit_logs.wait_until_witnessed(home.node, "shared")
        history.read(2)
        history.check("AuditLogRewritten")


def test_paused_replica_fires_the_alerts_of_requests():
    cluster = Cluster(2, ("--request-timeout-ms", "1200"))
    try:
        node, paused = cluster.nodes
        history = History(node)

        def write_during_a_pause():
            cluster.wait_until_whole()
            freeze(paused.process)
            with ThreadPoolExecutor(80) as pool:
                list(pool.map(lambda key: attempt(node, "SET", key, 1), range(80)))
            paused.process.send_signal(signal.SIGCONT)

        for _ in range(4):
            history.read(1, write_during_a_pause)
            history.read(2)
        history.check("OutcomesUnknown", "RequestsSlow")
    finally:
        cluster.close()


def test_lack_of_room_fires_its_alerts(tmp_path):
    config = tmp_path / "config.toml"
    config.write_text('memory_limit = "1MiB"\n')
    with running(tmp_path, "--config", config) as node:
        history = History(node)
        made = slipring("bucket", "create", "held", "--preset=cache", "--set=on_full=refuse", "--json", node=node)

        def is_refused():
            return attempt(node, "SET", time.time(), "x" * 50_000, bucket=json.loads(made.stdout)["number"]) is not True

        wait_until("the memory is full", is_refused)
        history.read(13, is_refused)
        history.check("MemoryFull", "RequestsRejected")
        config.write_text('disk_reserve = "1000000GiB"\n')
        hang_up(node)
        history.read(3, is_refused)
        history.check("DiskScarce")


def test_wrong_clock_fires_its_alert():
    cluster = WrongCluster("+0", "+0", "+0")
    try:
        history = History(*cluster.nodes)
        cluster.jump(2, "+5s", 5_000)
        history.read(12)
        history.check("ClocksDiffer")
    finally:
        cluster.close()


def test_panic_fires_its_alert_after_a_restart(tmp_path):
    library, trigger = tmp_path / "failing_clock.so", tmp_path / "fail"
    source = Path(__file__).with_name("failing_clock.c")
    subprocess.run(["cc", "-std=c23", "-shared", "-fPIC", "-o", library, source], check=True)
    with running(tmp_path, LD_PRELOAD=str(library), FAILING_CLOCK=str(trigger)) as node:
        history = History(node)
        trigger.touch()
        wait_for_line(node, "panicked")
        wait_until("the panic is recorded", lambda: (node.data / "last-panic").read_text())
        node.kill()
        node.start()
        history.read(1)
        history.check("TaskPanicked")


def test_certificate_fires_its_alerts(tmp_path):
    certificate, key = certify(tmp_path, "node", -3_600)
    with running(tmp_path, "--tls-cert", certificate, "--tls-key", key) as node:
        history = History(node)
        key.write_text("broken")
        hang_up(node)
        history.read(7)
        history.check("FileBroken")
        certify(tmp_path, "node", -36_000, 3_600)
        wait_for_line(node, "certificate for clients expires soon")
        history.read(1)
        history.check("CertificateExpiresSoon")
        certify(tmp_path, "node", -36_000, 3)
        hang_up(node)
        history.read(1)
        wait_for_line(node, "certificate for clients has expired")
        # Prometheus reads nothing more from a node with an expired certificate.
        node.kill()
        history.read(10)
        history.check("CertificateExpired", "NodeDown")


def test_hung_disk_fires_its_alert(tmp_path):
    environment, setting = slow_disk(tmp_path)
    # The log is a file too, and must not hang with the data.
    (tmp_path / "log-0").symlink_to("/dev/null")
    with running(tmp_path, **environment) as node, ThreadPoolExecutor(1) as pool:
        history = History(node)
        setting.write_text("60000")
        pool.submit(attempt, node, "SET", "key", 1)
        wait_until("the disk hangs", lambda: metric(node, "disk_hung"))
        history.read(1)
        setting.unlink()
        history.check("DiskHung")


def test_damage_that_cannot_heal_fires_its_alert():
    cluster = Cluster(1)
    try:
        (node,), values = cluster.nodes, random_values()
        history = History(node)
        flip_bit_in_table(cluster, node, values)
        each(redis.Redis(port=node.start().redis_port), "STRLEN", keys=values)
        history.read(1)
        history.check("DataDamaged")
    finally:
        cluster.close()


def test_shard_without_a_majority_fires_its_alert():
    cluster = Cluster(3)
    try:
        strong.create(cluster, "accounts")
        node, history = cluster.nodes[0], History(cluster.nodes[0])
        for other in cluster.nodes[1:]:
            other.kill()
        wait_until("the shard has no leader", lambda: metric(node, "shard_replicas_leaderless"))
        history.read(4)
        history.check("ShardWithoutLeader")
    finally:
        cluster.close()


def change_memory(node, old, new):
    """Replaces some bytes everywhere in the memory of a node, as a bad chip would."""
    freeze(node.process)
    process = Path(f"/proc/{node.process.pid}")
    with (process / "mem").open("r+b", buffering=0) as memory:
        for line in (process / "maps").read_text().splitlines():
            addresses, access, _, _, inode, *_ = line.split()
            start, end = (int(address, 16) for address in addresses.split("-"))
            if access == "rw-p" and inode == "0":
                for piece in range(start, end, 1 << 24):
                    content = os.pread(memory.fileno(), min(end - piece, (1 << 24) + len(old)), piece)
                    for found in re.finditer(re.escape(old), content):
                        os.pwrite(memory.fileno(), new, piece + found.start())
    node.process.send_signal(signal.SIGCONT)


def test_replica_with_bad_memory_is_repaired_and_fires_its_alert():
    cluster = Cluster(3)
    try:
        number, key = strong.create(cluster, "accounts"), os.urandom(32).hex().encode()
        strong.client(cluster.nodes[0], number).set(key, "value")
        leader = strong.leader(cluster, "accounts")
        follower = next(node for node in cluster.nodes if node is not leader)
        own, history = strong.client(follower, number, single_connection_client=True), History(follower)
        own.execute_command("SLIPRING.ACKS", 1, 2)
        wait_until("the follower has the value", lambda: own.get(key) == b"value")
        # A changed value would fail its checksum, and count as damage. The engine stores the begin of a key apart.
        change_memory(follower, key[32:], b"x" * 32)
        wait_until("the difference is found", lambda: metric(follower, "shard_differences_total"))
        wait_until("the follower is repaired", lambda: own.get(key) == b"value")
        history.read(1)
        history.check("ReplicasDiffer")
    finally:
        cluster.close()


def test_absent_and_removed_cluster_fire_their_alerts():
    with regions.regions(1, 1, 1) as (a, _, c):
        wait_until("no cluster is away", lambda: metric(a.node, "federation_clusters_away") == 0)
        history = History(a.node)
        c.kill()
        wait_until("the cluster is away", lambda: metric(a.node, "federation_clusters_away"))
        history.read(12)
        history.check("ClusterAway")
        slipring("federation", "remove", "r2", node=a.node)
        c.start()
        wait_until("the cluster learns of its removal", lambda: metric(c.node, "federation_excluded"))
        history.nodes = [c.node]
        history.read(7)
        history.check("ClusterExcluded")


def test_global_bucket_of_a_removed_cluster_fires_its_alert():
    with regions.regions(1, 1, 1, prepare=test_global.prepare) as members:
        a, _, c = members
        test_global.spread(members, "shared")
        wait_until("no cluster is away", lambda: metric(c.node, "federation_clusters_away") == 0)
        wait_until("nothing is blocked", lambda: "BLOCKED" not in slipring("federation", "status", node=c.node).stdout)
        history = History(c.node)
        c.kill()
        slipring("federation", "remove", "r2", node=a.node)
        c.start()
        wait_until("the cluster learns of its removal", lambda: metric(c.node, "federation_excluded"))
        wait_until("the bucket is stale", lambda: metric(c.node, "global_stale", bucket="shared"))
        history.read(7)
        history.check("ClusterExcluded", "GlobalBucketStale")


def test_global_bucket_of_an_absent_cluster_fires_its_alerts():
    def prepare(_, node):
        node.extra += ("--exchange-interval-ms", "200")

    with regions.regions(1, 1, 1, prepare=prepare) as (a, _, c):
        slipring("bucket", "create", "shared", "--set", "scope=global", node=a.node)
        labels = {"bucket": "shared", "cluster": "r2"}
        wait_until("all have the bucket", lambda: "shared" in slipring("bucket", "list", node=c.node).stdout)
        wait_until("nothing is blocked", lambda: "BLOCKED" not in slipring("federation", "status", node=a.node).stdout)
        history = History(a.node)
        c.kill()
        slipring("put", "--bucket", "shared", "k", "v", node=a.node)
        slipring("del", "--bucket", "shared", "k", node=a.node)
        wait_until("the lag is a minute", lambda: metric(a.node, "global_lag_seconds", **labels) > 61, timeout=90)
        history.read(125)
        history.check("ClusterAway", "GlobalBucketLags", "GlobalBucketBlocked", "GlobalPurgeHeldUp")


def test_expired_value_that_waits_for_a_slower_clock_fires_its_alert():
    with regions.regions(1, 1, prepare=test_global.prepare_clock) as members:
        behind, _ = test_global.spread(members, "shared")
        ahead = members[1].node
        wait_until("it sends", lambda: "sends" in slipring("federation", "status", node=ahead).stdout)
        history = History(ahead)
        behind.set("key", "v", ex=600)
        wait_until("it waits", lambda: metric(ahead, "global_expiry_wait_seconds", bucket="shared") > 3600)
        history.read(12)
        history.check("GlobalExpiryHeldUp")


@pytest.mark.feature_37
def test_name_with_two_owners_fires_its_alert_and_is_repaired():
    with regions.regions(1, 1, 1) as (a, b, c):
        history = History(b.node)
        # The only cluster that has seen the lost vote is away, so the restore goes unnoticed.
        c.kill()
        with a.rolled_back():
            assert regions.take(b.node, "twice", "first")
            b.kill()
        c.start()
        assert regions.take(c.node, "twice", "second")
        wait_until("two clusters store it", lambda: regions.read(a.node, "twice", "local/stored"))
        b.start()
        wait_until("the value of the majority wins", lambda: regions.read(b.node, "twice") == "second")
        assert slipring("names", "list", "--lost", node=b.node).stdout == "twice\n"
        history.read(1)
        history.check("NamesDiffer")


def test_every_alert_has_a_case():
    alerts = set(re.findall(r"alert: Slipring(\w+)", RULES.read_text()))
    sources = "".join(file.read_text() for file in Path(__file__).parent.glob("test_*.py"))
    checks = " ".join(re.findall(r"history\.check\((.*)\)", sources))
    assert alerts <= set(re.findall(r'"(\w+)"', checks))

"""Nodes of the last release become nodes of this build, one after the other, while clients work. A held upgrade can be
taken back, and the command line of the last release works with this build.

Run by `cargo xtask upgrade`, which builds both.
"""

import contextlib
import itertools
import json
import os
import pathlib
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import stored_keys
import strong
from backups import backup
from conftest import BINARY, COMMAND_TIMEOUT, PATIENCE, Cluster, Node, answered, http, is_passing, slipring, wait_until
from purging import described
from releases import Data
from stored_services import Relabelled
from test_backup_moments import quiet_moment, wait_until_covered
from test_history import History

BEFORE = pathlib.Path(os.environ["SLIPRING_BINARY_BEFORE"])
# The newest protocol versions of the last release and of this build.
OLD_PROTOCOL = 14
NEW_PROTOCOL = 15
HOLD = "--hold-upgrade"
# The kinds of data that the last release does not know.
NEW_SERVICES = ()
# The flags of a node that `Data` fills.
FOR_ALL_DATA = ("--s3-port", "0", "--partition-bits", "3", "--request-timeout-ms", "60000", "--disk-reserve", "16MiB")
FILLED = 5_000
WHOLE = ("ok-to-stop", "--allow-outage", "--wait", "--timeout", str(PATIENCE))


class Earlier(Cluster):
    """Nodes of the earlier build."""

    def join(self, extra=(), binary=BEFORE):
        node = Node(self.folder, len(self.started), self.nodes[0].peer if self.nodes else None, extra)
        node.binary = binary
        node.clock_lag_s = 0
        self.started.append(node)
        self.nodes.append(node.start())
        return node


@pytest.fixture
def earlier():
    cluster = Earlier(3)
    yield cluster
    cluster.close()


def spoken(cluster, node=0):
    """The newest version that each member speaks, as one node's layout says."""
    nodes = json.loads(http(cluster.nodes[node], "GET", "/v1/layout")[1])["nodes"]
    return sorted(entry["versions"]["newest"] for entry in nodes.values())


def split(cluster):
    return slipring("layout", "commit", "--split", node=cluster.nodes[0], check=False)


def partitions(cluster):
    return json.loads(http(cluster.nodes[0], "GET", "/v1/layout/moves")[1])["partitions"]


def restart_with(binary, node, *flags):
    """Restarts a node with its directory and its addresses. The flags count only for this start."""
    assert node.terminate() == 0
    usual = node.extra
    node.binary = binary
    node.extra += flags
    node.start()
    node.extra = usual
    slipring(*WHOLE, node=node)


def old_slipring(*arguments, node=None):
    """The output of a command of the last release, which must succeed."""
    command = [BEFORE, *map(str, arguments), *(["--node", f"http://{node.http}"] if node else [])]
    done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def old_backup(*arguments, node=None):
    return json.loads(old_slipring("backup", *arguments, "--json", node=node))


def upgrade_status(node):
    status = json.loads(slipring("upgrade", "status", "--json", node=node).stdout)
    return {name: status[name] for name in ("held", "protocol", "minimum")}


def assert_held(cluster):
    for node in cluster.nodes:
        assert strong.status(node)["level"] == OLD_PROTOCOL
        if node.binary == BINARY:
            wait_until("it knows of the hold", lambda: upgrade_status(node)["held"])
            assert upgrade_status(node) == {"held": True, "protocol": OLD_PROTOCOL, "minimum": OLD_PROTOCOL}


def wait_until_finished(cluster):
    finished = {"held": False, "protocol": NEW_PROTOCOL, "minimum": NEW_PROTOCOL}
    for node in cluster.nodes:
        wait_until("the upgrade has finished", lambda: upgrade_status(node) == finished)
        assert strong.status(node)["level"] == NEW_PROTOCOL


def assert_refused(node):
    """Starts a node with the last release, which must end and name the cause."""
    logged = node.log.stat().st_size if node.log.exists() else 0
    node.binary = BEFORE
    assert node.launch().process.wait(PATIENCE) == 1, node.tail()
    message = node.log.read_bytes()[logged:].decode().splitlines()[-1]
    assert "newer" in message and "remove it" not in message, message


def light_load(cluster):
    """Checked clients that leave the processors to a test with much work of its own."""
    history = History(cluster, writers=1, readers=1)
    for client in [*history.writers, *history.readers]:
        client.pause_s = 0.02
    return history


def let_work(history):
    before = history.acknowledged()
    wait_until("clients go on", lambda: all(now > then + 200 for now, then in zip(history.acknowledged(), before)))


def assert_filled(cluster):
    keys = [f"filled:{index}" for index in range(FILLED)]
    for node in cluster.nodes:
        client = redis.Redis(port=node.redis_port, decode_responses=True)
        assert answered(lambda: client.mget(keys)) == [f"value-{index}" for index in range(FILLED)]


def are_counted_once(cluster):
    """Whether every node lists every other one at its port for cluster clients, and their masters have each key once."""
    views = [redis.Redis(port=node.cluster_port, decode_responses=True) for node in cluster.nodes]
    ports = {str(node.cluster_port) for node in cluster.nodes}
    listed = [{address.rsplit(":", 1)[1] for address in view.execute_command("CLUSTER NODES")} for view in views]
    total = redis.Redis(port=cluster.nodes[0].redis_port).dbsize()
    return all(each == ports for each in listed) and sum(view.dbsize() for view in views) == total


def test_rolling_upgrade_loses_no_write_and_finishes_by_itself(earlier):
    client = redis.Redis(port=earlier.nodes[0].redis_port)
    wait_until("the keys are written", lambda: client.mset({f"filled:{i}": f"value-{i}" for i in range(FILLED)}))
    assert spoken(earlier) == [OLD_PROTOCOL] * 3
    with History(earlier) as history:
        second, first, last = earlier.nodes
        for node in (first, second):
            restart_with(BINARY, node)
        count = partitions(earlier)
        let_work(history)
        assert upgrade_status(first) == {"held": False, "protocol": OLD_PROTOCOL, "minimum": OLD_PROTOCOL}
        restart_with(BINARY, last)
        wait_until_finished(earlier)
        assert spoken(earlier) == [NEW_PROTOCOL] * 3
        wait_until("the split is accepted", lambda: split(earlier).returncode == 0)
        wait_until("it is split once", lambda: partitions(earlier) == 2 * count)
        earlier.join(binary=BINARY)
        earlier.wait_until_whole()
    print(f"{history.acknowledged()} writes and reads on the way")
    assert min(history.acknowledged()) > 500
    history.check()
    assert_filled(earlier)
    wait_until("cluster clients see each key once", lambda: are_counted_once(earlier))


def test_buckets_change_their_names_and_numbers_during_an_upgrade(earlier):
    """Each step goes through the first node, which is upgraded, and then through the last, which is upgraded last."""
    first, _, last = earlier.nodes
    slipring("bucket", "create", "name-0", "--number", "5", "--preset", "durable", node=first)
    slipring("bucket", "create", "other", "--number", "6", "--preset", "strong", node=first)
    values = {5: b"renamed", 6: b"other"}
    for number, value in values.items():
        wait_until("the bucket is known", lambda: described(first, "other"))
        answered(lambda: strong.client(first, number).set("key", value))
    steps = itertools.count()
    for upgraded in earlier.nodes:
        restart_with(BINARY, upgraded)
        for node in (first, last):
            step = next(steps)
            name = f"name-{step + 1}"
            slipring("bucket", "rename", f"name-{step}", name, node=node)
            assert strong.client(node, 0).swapdb(5, 6)
            values = {5: values[6], 6: values[5]}
            for reader in earlier.nodes:
                assert {number: answered(lambda: strong.client(reader, number).get("key")) for number in values} == values
                assert values[described(reader, name)["number"]] == b"renamed"


@pytest.mark.parametrize("upgraded", [0, -1], ids=["first", "last"])
def test_conversion_waits_for_the_end_of_an_upgrade(earlier, upgraded):
    """The node with the lowest index usually leads the layout group, so each release drives the conversion once."""
    node = earlier.nodes[upgraded]
    slipring("bucket", "create", "orders", "--number", "5", "--preset", "durable", node=node)
    answered(lambda: strong.client(node, 5).set("before", "1"))
    restart_with(BINARY, node)
    slipring("bucket", "convert", "orders", "--preset", "strong", node=node)
    wait_until("it waits", lambda: "finished its upgrade" in slipring("bucket", "convert", "orders", node=node).stdout)
    answered(lambda: strong.client(node, 5).set("during", "2"))
    for other in earlier.nodes:
        if other is not node:
            restart_with(BINARY, other)
    wait_until("it has switched", lambda: described(node, "orders")["policy"].get("consistency") == "strong")
    assert answered(lambda: strong.client(node, 5).mget("before", "during")) == [b"1", b"2"]


def test_upgraded_cluster_stores_the_settings_on_which_its_members_agree(earlier):
    def stored():
        listed = json.loads(slipring("settings", "--json", node=first).stdout)["settings"]
        return {setting["name"]: setting["value"] for setting in listed if setting["is_stored"]}

    first, *others = earlier.nodes
    restart_with(BINARY, first, "--redeliver-pops", "--sentinel-master", "jobs")
    assert "upgrade" in slipring("settings", "replace_after_ms=30m", node=first, check=False).stderr
    for node in others:
        restart_with(BINARY, node, "--redeliver-pops")
    wait_until_finished(earlier)
    wait_until("the common values are stored", lambda: stored().get("redeliver_pops"))
    assert stored()["replace_after_ms"] == 0 and "sentinel_master" not in stored()
    assert ["disagree on sentinel_master" in alert for alert in earlier.status()["alerts"]] == [True]

    slipring("settings", "sentinel_master=jobs", "replace_after_ms=30m", node=first)
    assert stored()["sentinel_master"] == "jobs" and earlier.status()["alerts"] == []


def test_upgraded_nodes_may_go_back_until_the_last_one_is_upgraded(earlier):
    first, second, last = earlier.nodes
    for node in (first, second):
        restart_with(BINARY, node)
        slipring("bucket", "create", f"by-{node.index}", node=node)
    for node in (first, second):
        restart_with(BEFORE, node)
    buckets = slipring("bucket", "list", node=first).stdout
    assert f"by-{first.index}" in buckets and f"by-{second.index}" in buckets
    slipring("bucket", "create", "afterwards", node=last)


def test_both_builds_read_and_change_all_types_during_an_upgrade():
    with contextlib.closing(Earlier(3, ("--request-timeout-ms", "30000"))) as cluster:
        strong.create(cluster, "strong", "shards=4")
        models = {"default": {}, "strong": {}}
        for bucket, model in models.items():
            keys = stored_keys.Keys(stored_keys.connect(cluster.nodes[0], bucket), model)
            stored_keys.fill(keys, "small", stored_keys.SMALL, bucket == "strong")
            stored_keys.fill(keys, "large", stored_keys.LARGE, bucket == "strong")
            stored_keys.fill_edge_cases(keys, bucket == "strong")
            stored_keys.count(keys)
        for upgraded in cluster.nodes:
            restart_with(BINARY, upgraded)
            for bucket, model in models.items():
                connections = [stored_keys.connect(node, bucket) for node in cluster.nodes]
                # The middle node writes once as the earlier build, and then as this one.
                stored_keys.change(stored_keys.Keys(connections[1], model), f"after node {upgraded.index}")
                for connection in connections:
                    assert answered(lambda: stored_keys.read(connection)) == model


# Notes a number in three types at once. The string is long, so that a build may log only its change.
NOTE = """redis.call('RPUSH', KEYS[1], ARGV[1]) redis.call('ZADD', KEYS[2], ARGV[1], ARGV[1])
return redis.call('SETBIT', KEYS[3], 80000 + ARGV[1], 1)"""


def write_numbers(clients, acknowledged, done):
    """Notes rising numbers, each with one attempt on the next node."""
    for number, client in enumerate(itertools.cycle(clients)):
        if done.wait(0.01):
            return
        try:
            client.eval(NOTE, 3, "list", "scores", "bits", number)
            acknowledged.append(number)
        except redis.RedisError as error:
            assert is_passing(error), error


def assert_noted_once(client, acknowledged):
    noted = [int(number) for number in answered(lambda: client.lrange("list", 0, -1))]
    wanted = set(acknowledged)
    assert [number for number in noted if number in wanted] == acknowledged
    assert [int(number) for number in client.zrange("scores", 0, -1)] == sorted(noted)
    bits = "".join(f"{byte:08b}" for byte in client.get("bits"))[80_000:]
    assert [number for number, bit in enumerate(bits) if bit == "1"] == sorted(noted)


def test_strong_bucket_and_its_backup_survive_an_upgrade_by_kills(earlier, tmp_path):
    first, second, last = earlier.nodes
    number = strong.create(earlier, "strong")
    clients = [strong.client(node, number, socket_timeout=PATIENCE) for node in earlier.nodes]
    acknowledged = []
    done = threading.Event()

    def wait_for_writes():
        wanted = len(acknowledged) + 100
        wait_until("the writes go on", lambda: len(acknowledged) >= wanted or writer.done())

    def replace(nodes, binary):
        for node in nodes:
            node.kill()
            node.binary = binary
        for node in [node.launch() for node in nodes]:
            node.wait()
        slipring(*WHOLE, node=nodes[0])
        wait_for_writes()

    with ThreadPoolExecutor() as threads:
        writer = threads.submit(write_numbers, clients, acknowledged, done)
        try:
            wait_for_writes()
            backup("create", tmp_path, node=first)
            replace([first], BINARY)
            replace([second], BINARY)
            # The earlier build must read the WAL and the Raft log that this one has left.
            replace([first, second], BEFORE)
            for node in (first, second, last):
                replace([node], BINARY)
            wait_until_finished(earlier)
            wait_for_writes()
            replace(earlier.nodes, BINARY)
        finally:
            done.set()
        writer.result()
    for client in clients:
        assert_noted_once(client, acknowledged)
    backup("create", tmp_path, node=last)
    backup("restore", tmp_path, "--bucket", "strong", "--as", "copy", node=last)
    assert_noted_once(strong.client(last, strong.bucket(last, "copy")["number"]), acknowledged)


def check_restored_by_last_release(data, target, *options):
    """The last release must verify a target, and restore all of its data into a cluster of its own."""
    verified = old_backup("verify", target)
    assert verified["good"] and verified["problems"] == []
    with contextlib.closing(Earlier(1, FOR_ALL_DATA)) as successor:
        old_backup("restore", target, *options, node=successor.nodes[0])
        data.saved().check(successor.nodes[0])


def test_held_upgrade_is_taken_back_with_every_kind_of_data(tmp_path):
    data = Data()
    manual, scheduled = tmp_path / "manual", tmp_path / "scheduled"
    scheduled.mkdir()
    with contextlib.closing(Earlier(3, FOR_ALL_DATA)) as cluster:
        first = cluster.nodes[0]
        with light_load(cluster) as history:
            data.unmodelled = {*history.keys, "total"}
            # A conversion waits for the end of an upgrade, so the last release converts these buckets.
            Relabelled(first, data.expected).create_and_convert()
            for node in cluster.nodes:
                restart_with(BINARY, node, HOLD)
                assert_held(cluster)
            # The hold belongs to the cluster, and not to the flags of its nodes.
            for node in cluster.nodes:
                restart_with(BINARY, node)
                assert_held(cluster)
            joined = cluster.join(FOR_ALL_DATA, BINARY)
            cluster.wait_until_whole()
            assert_held(cluster)

            backup("schedule", scheduled, "--every", "1h", node=first)
            data.fill(first, omitted=(*NEW_SERVICES, Relabelled))
            Relabelled(first, data.expected).relabel()
            data.check(joined)
            backup("create", manual, node=first)
            check_restored_by_last_release(data, manual)

            # The nodes have written this target themselves. Only its archived log has these changes.
            backup("create", scheduled, node=first)
            stored_keys.change(data.keys(first, "strong"), "archived")
            moment = quiet_moment()
            backup("schedule", "--off", node=first)
            wait_until_covered(moment, scheduled)
            check_restored_by_last_release(data, scheduled, "--at", "latest")

            assert_held(cluster)
            for node in cluster.nodes:
                restart_with(BEFORE, node)
                let_work(history)
                data.check(node)
            assert spoken(cluster) == [OLD_PROTOCOL] * 4
            data.change(joined)

            # No member holds the next attempt.
            for node in cluster.nodes:
                restart_with(BINARY, node)
            wait_until_finished(cluster)
            let_work(history)
        history.check()
        data.check(first)


def test_finish_ends_the_hold_and_refuses_the_last_release(earlier):
    first, second, last = earlier.nodes
    with History(earlier) as history:
        for node in (first, second):
            restart_with(BINARY, node, HOLD)
        early = slipring("upgrade", "finish", node=first, check=False)
        assert early.returncode == 1 and "upgrade" in early.stderr, early.stderr
        restart_with(BINARY, last, HOLD)
        let_work(history)
        assert_held(earlier)

        slipring("upgrade", "finish", node=second)
        assert strong.status(second)["level"] == NEW_PROTOCOL
        wait_until_finished(earlier)
        slipring("upgrade", "finish", node=last)

        stranger = Node(earlier.folder, len(earlier.started), first.peer)
        earlier.started.append(stranger)
        assert_refused(stranger)
        assert last.terminate() == 0
        assert_refused(last)
        # A flag that stays in the configuration holds nothing.
        last.binary = BINARY
        last.extra += (HOLD,)
        last.start()
        earlier.wait_until_whole()
        wait_until_finished(earlier)
        let_work(history)
    history.check()


@pytest.fixture
def current():
    """A cluster that this build has founded, so it uses every feature."""
    with contextlib.closing(Cluster(3, FOR_ALL_DATA)) as cluster:
        for node in cluster.nodes:
            node.clock_lag_s = 0
        yield cluster


def test_last_command_line_manages_buckets(current):
    first, second, _ = current.nodes
    with light_load(current) as history:
        assert len(json.loads(old_slipring("status", "--json", node=first))["nodes"]) == 3
        assert f"protocol {NEW_PROTOCOL}" in old_slipring("status", node=first)
        old_slipring("ok-to-stop", "--wait", "--timeout", PATIENCE, node=first)
        old_slipring("bucket", "create", "jobs", "--number", 5, node=first)
        old_slipring("put", "--bucket", "jobs", "key", "value", node=first)
        old_slipring("bucket", "set", "jobs", "--replicas", 2, node=first)
        old_slipring("bucket", "rename", "jobs", "work", node=first)
        current.wait_until_whole()
        old_slipring("bucket", "convert", "work", "--preset", "strong", "--wait", node=first)
        assert "work" in old_slipring("bucket", "list", node=second)
        assert old_slipring("get", "--bucket", "work", "key", node=second) == "value\n"
        bucket = described(first, "work")
        assert (bucket["number"], bucket["policy"]["consistency"]) == (5, "strong")
        old_slipring("bucket", "delete", "work", node=first)
        assert described(first, "work") is None
        let_work(history)
    history.check()


def test_last_command_line_takes_and_restores_backups(current, tmp_path):
    first, second, _ = current.nodes
    data = Data()
    with light_load(current) as history:
        data.unmodelled = {*history.keys, "total"}
        data.fill(first, omitted=NEW_SERVICES)
        pruned = old_backup("create", tmp_path, node=first)
        full = old_backup("create", tmp_path, "--full", node=first)
        for bucket in data.expected["keys"]:
            stored_keys.change(data.keys(first, bucket), "in the increment")
        increment = old_backup("create", tmp_path, node=second)
        assert (increment["chain"], increment["increment"]) == (full["chain"], 1)
        assert old_backup("status", node=second)["last"]["id"] == increment["id"]
    history.check()
    assert old_backup("prune", tmp_path, "--keep", 1)["removed"] == [pruned["id"]]
    assert [taken["id"] for taken in old_backup("list", tmp_path)["backups"]] == [full["id"], increment["id"]]
    assert old_backup("verify", tmp_path)["good"] == backup("verify", tmp_path)["good"] == [full["id"], increment["id"]]
    for restore in (old_backup, backup):
        with contextlib.closing(Cluster(1, FOR_ALL_DATA)) as successor:
            [node] = successor.nodes
            node.clock_lag_s = 0
            restore("restore", tmp_path, node=node)
            data.saved().check(node)


def test_last_command_line_sets_a_schedule(current, tmp_path):
    first, second, _ = current.nodes
    number = strong.create(current, "ledger")
    old_backup("schedule", tmp_path, "--every", "1h", "--keep", 3, node=first)
    last = wait_until("a backup ends", lambda: old_backup("status", node=second)["last"])
    assert old_backup("status", node=second)["schedule"]["keep"] == 3
    assert last["id"] in old_slipring("backup", "status", node=second)
    strong.client(first, number).set("key", "archived")
    moment = quiet_moment()
    assert old_backup("schedule", "--off", node=first)["schedule"] is None
    wait_until_covered(moment, tmp_path)
    backup("restore", tmp_path, "--bucket", "ledger", "--as", "copy", "--at", moment, node=first)
    assert strong.client(first, described(first, "copy")["number"]).get("key") == b"archived"


@pytest.mark.parametrize("suffix", ["jsonl", "rdb"])
@pytest.mark.parametrize("preset", ["durable", "strong"])
def test_last_command_line_exports_and_imports(current, tmp_path, preset, suffix):
    first, second, _ = current.nodes
    for name in ("source", "copy"):
        slipring("bucket", "create", name, "--preset", preset, node=first)
    keys = Data().keys(first, "source")
    stored_keys.fill(keys, "small", stored_keys.SMALL, preset == "strong")
    stored_keys.fill(keys, "large", stored_keys.LARGE, preset == "strong")
    stored_keys.fill_edge_cases(keys, preset == "strong")
    stored_keys.fill_pages(keys, "small")
    stored_keys.count(keys)
    file = tmp_path / f"keys.{suffix}"
    old_slipring("export", file, "--bucket", "source", node=second)
    old_slipring("import", file, "--bucket", "copy", node=first)
    assert stored_keys.read(stored_keys.connect(second, "copy")) == keys.model


def test_rewind_to_a_moment_of_the_last_release(tmp_path):
    with contextlib.closing(Earlier(1)) as cluster:
        [node] = cluster.nodes
        old_slipring("bucket", "create", "orders", "--preset", "strong", node=node)
        old_slipring("backup", "schedule", str(tmp_path), "--every", "1d", node=node)
        wait_until("a backup covers the present", lambda: json.loads(http(node, "GET", "/v1/backups")[1])["last"])
        assert http(node, "PUT", "/v1/kv/orders/key", data=b"then")[0] < 300
        moment = quiet_moment()
        wait_until_covered(moment, tmp_path)
        restart_with(BINARY, node)
        wait_until_finished(cluster)
        assert http(node, "PUT", "/v1/kv/orders/key", data=b"later")[0] < 300
        slipring("backup", "rewind", "--to", str(moment), "--yes", node=node)
        slipring("backup", "rewind", "--finish", "--yes", node=node)
        assert http(node, "GET", "/v1/kv/orders/key")[:2] == (200, b"then")


def test_this_command_line_takes_and_restores_backups_of_the_last_release(tmp_path):
    data = Data()
    with contextlib.closing(Earlier(1, FOR_ALL_DATA)) as cluster:
        data.fill(cluster.nodes[0], omitted=NEW_SERVICES)
        backup("create", tmp_path, node=cluster.nodes[0])
    check_restored_by_last_release(data, tmp_path)
    with contextlib.closing(Earlier(1, FOR_ALL_DATA)) as successor:
        backup("restore", tmp_path, node=successor.nodes[0])
        data.saved().check(successor.nodes[0])

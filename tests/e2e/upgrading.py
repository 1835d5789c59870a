"""Nodes of the last release become nodes of this build, one after the other, while clients work.

Run by `cargo xtask upgrade`, which builds both.
"""

import contextlib
import itertools
import json
import os
import pathlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import stored_keys
import strong
from backups import backup
from conftest import BINARY, PATIENCE, Cluster, Node, answered, http, is_passing, slipring, wait_until
from test_history import History

BEFORE = pathlib.Path(os.environ["SLIPRING_BINARY_BEFORE"])
FILLED = 5_000
WHOLE = ("ok-to-stop", "--wait", "--timeout", str(PATIENCE))


class Earlier(Cluster):
    """Nodes of the earlier build."""

    def join(self, extra=()):
        node = Node(self.folder, len(self.started), self.nodes[0].peer if self.nodes else None, extra)
        node.binary = BEFORE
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


def renew(node, earlier):
    """The same directory and addresses, this build."""
    restart_with(Node(earlier.folder, 0).binary, node)


def restart_with(binary, node):
    assert node.terminate() == 0
    node.binary = binary
    node.start()
    slipring(*WHOLE, node=node)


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


def test_rolling_upgrade_loses_no_write(earlier):
    client = redis.Redis(port=earlier.nodes[0].redis_port)
    wait_until("the keys are written", lambda: client.mset({f"filled:{i}": f"value-{i}" for i in range(FILLED)}))
    old = spoken(earlier)
    print(f"the earlier build speaks {old}")
    with History(earlier) as history:
        second, first, last = earlier.nodes
        for node in (first, second):
            renew(node, earlier)
        count = partitions(earlier)
        before = history.acknowledged()
        wait_until("clients go on", lambda: all(now > then + 200 for now, then in zip(history.acknowledged(), before)))
        renew(last, earlier)
        assert spoken(earlier)[0] >= old[-1]
        wait_until("the split is accepted", lambda: split(earlier).returncode == 0)
        wait_until("it is split once", lambda: partitions(earlier) == 2 * count)
        joined = Node(earlier.folder, len(earlier.started), earlier.nodes[0].peer)
        earlier.started.append(joined)
        earlier.nodes.append(joined.start())
        earlier.wait_until_whole()
    print(f"{history.acknowledged()} writes and reads on the way")
    assert min(history.acknowledged()) > 500
    history.check()
    assert_filled(earlier)
    wait_until("cluster clients see each key once", lambda: are_counted_once(earlier))


def test_database_numbers_change_only_after_the_upgrade(earlier):
    first, *others = earlier.nodes
    renew(first, earlier)
    client = strong.client(first, 0)
    answered(lambda: client.set("key", "value"))
    for line in ("SWAPDB 0 1", "MOVE key 1", "COPY key key DB 1"):
        with pytest.raises(redis.ResponseError, match="older release"):
            client.execute_command(*line.split())
    for line in ("create jobs --number 5", "rename cache pages"):
        assert "upgrade it first" in slipring("bucket", *line.split(), node=first, check=False).stderr
    for node in others:
        renew(node, earlier)
    assert client.swapdb(0, 1)
    assert [strong.client(node, 1).get("key") for node in earlier.nodes] == [b"value"] * 3


def test_export_rejects_the_messages_that_an_overwrite_has_left(tmp_path):
    with contextlib.closing(Earlier(1)) as earlier:
        (node,) = earlier.nodes
        number = strong.create(earlier, "jobs")
        slipring("queue", "send", "--bucket", "jobs", "mail", "hello", node=node)
        strong.client(node, number).set("other", "text")
        strong.client(node, number).set("mail", "text")
        renew(node, earlier)
        export = ("export", str(tmp_path / "keys.jsonl"), "--bucket", "jobs")
        rejected = slipring(*export, node=node, check=False)
        assert rejected.returncode == 1 and "mail" in rejected.stderr, rejected.stderr
        assert strong.client(node, number).getdel("mail") == b"text"
        assert "exported 1 key" in slipring(*export, node=node).stdout


def test_upgraded_nodes_may_go_back_until_the_last_one_is_upgraded(earlier):
    first, second, last = earlier.nodes
    for node in (first, second):
        renew(node, earlier)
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
            renew(upgraded, cluster)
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
            for node in earlier.nodes:
                wait_until("it writes segments", lambda node=node: any(node.data.glob("data/log/*.seg")))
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

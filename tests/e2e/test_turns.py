"""Commands of a pipeline share messages and writes to the disk, and keep the promises of single commands."""

import os
import re
import signal
import subprocess

import redis
from conftest import PATIENCE, Cluster, Node, answered, http, wait_until

KEYS = [f"turn:{number}" for number in range(600)]


def client(node):
    return redis.Redis(port=node.redis_port, decode_responses=True, socket_timeout=PATIENCE)


def write_all(node, value):
    with client(node).pipeline(transaction=False) as pipe:
        [pipe.set(key, value + key) for key in KEYS]
        return pipe.execute()


def is_lost_write(error):
    return re.search("UNKNOWN|NOREPLICAS", str(error))


def check_all(node, value):
    assert answered(lambda: client(node).mget(KEYS)) == [value + key for key in KEYS]


def groups_of(nodes):
    """The groups on all nodes, and their requests."""
    text = "\n".join(http(node, "GET", "/metrics")[1].decode() for node in nodes)
    total = lambda name: sum(map(int, re.findall(rf"^slipring_{name}_total (\d+)", text, re.MULTILINE)))
    return total("request_groups"), total("requests_grouped")


def test_pipeline_runs_in_few_groups(cluster):
    before = groups_of(cluster.nodes)
    write_all(cluster.nodes[0], "a")
    check_all(cluster.nodes[1], "a")
    groups, requests = (now - then for now, then in zip(groups_of(cluster.nodes), before))
    assert requests >= 2 * len(KEYS) and groups < requests / 2


def test_last_write_to_a_key_wins_within_one_command(cluster):
    pairs = [word for key in KEYS for value in "xyz" for word in (key, value + key)]
    assert client(cluster.nodes[0]).execute_command("MSET", *pairs)
    check_all(cluster.nodes[2], "z")


def test_groups_go_on_without_one_replica_and_repair_it(cluster):
    first, second, third = cluster.nodes
    cluster.wait_until_three_vote()
    write_all(first, "old")
    third.process.send_signal(signal.SIGSTOP)
    check_all(first, "old")
    third.kill()
    wait_until("two replicas take the writes", lambda: write_all(first, "new"), is_passing=is_lost_write)
    third.start()
    check_all(third, "new")
    check_all(second, "new")


def test_acknowledged_batches_survive_a_kill():
    alone = Cluster(1)
    try:
        [node] = alone.nodes
        write_all(node, "a")
        groups, requests = groups_of([node])
        assert requests > len(KEYS) / 2 > groups
        write_all(node, "b")
        node.kill()
        check_all(node.start(), "b")
    finally:
        alone.close()


def test_space_of_many_pipelines_returns_in_a_pause(tmp_path):
    node = Node(tmp_path, 0).start()
    megabytes = lambda: int(subprocess.run(["du", "-sm", node.data], capture_output=True).stdout.split()[0])
    try:
        # With so many bytes, the engine also prefetches.
        value = os.urandom(32 << 10).hex()
        write_all(node, value)
        with client(node).pipeline(transaction=False) as pipe:
            [pipe.get(key) for key in KEYS]
            assert pipe.execute() == [value + key for key in KEYS]
        assert megabytes() > 30
        client(node).flushall()
        wait_until("the space is free", lambda: megabytes() < 8)
    finally:
        node.kill()

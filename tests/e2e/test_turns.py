"""Commands of a pipeline share messages and writes to the disk, and keep the promises of single commands."""

import os
import re
import signal
import socket
import subprocess

import pytest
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


def together(node, connections, command_of):
    """Sends one command on each connection while the node is paused, so that all are ready at once."""
    node.process.send_signal(signal.SIGSTOP)
    try:
        for number, connection in enumerate(connections):
            connection.sendall(command_of(number).encode() + b"\r\n")
    finally:
        node.process.send_signal(signal.SIGCONT)


@pytest.fixture
def connections(cluster):
    opened = [socket.create_connection(("127.0.0.1", cluster.nodes[0].redis_port), PATIENCE) for _ in range(48)]
    for connection in opened:
        connection.sendall(b"PING\r\n")
        assert connection.recv(99) == b"+PONG\r\n"
    yield opened
    for connection in opened:
        connection.close()


def test_connections_without_pipelines_share_groups(cluster, connections):
    node, before, rounds = cluster.nodes[0], groups_of(cluster.nodes), 10
    for turn in range(rounds):
        together(node, connections, lambda number: f"SET {KEYS[number]} {turn}:{number:02}")
        assert {connection.recv(99) for connection in connections} == {b"+OK\r\n"}
        together(node, connections, lambda number: f"GET {KEYS[number]}")
        for number, connection in enumerate(connections):
            assert connection.recv(99) == f"$4\r\n{turn}:{number:02}\r\n".encode()
    groups, requests = (now - then for now, then in zip(groups_of(cluster.nodes), before))
    assert requests >= 2 * rounds * len(connections) and groups < requests / 3


def test_shared_turn_outlives_its_first_connection(cluster, connections):
    # Each connection that may lead the turn is killed before it runs again.
    readers, killers = connections[0::2], connections[1::2]
    ids = []
    for reader in readers:
        reader.sendall(b"CLIENT ID\r\n")
        ids.append(int(reader.recv(99)[1:]))
    doomed = len(readers) // 2
    kill = lambda at: f"CLIENT KILL ID {ids[at]}" if at < doomed else "PING"
    together(cluster.nodes[0], connections, lambda at: kill(at // 2) if at % 2 else "GET missing")
    assert {killer.recv(99) for killer in killers[:doomed]} == {b":1\r\n"}
    assert {reader.recv(99) for reader in readers[doomed:]} == {b"$-1\r\n"}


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

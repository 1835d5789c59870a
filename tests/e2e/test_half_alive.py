"""Nodes that are paused, or have a hung or damaged disk: they run no write late, harm no other node, and say what is wrong."""

import json
import os
import signal
import socket
import time

import pytest
import redis

from backups import backup
from conftest import PATIENCE, Cluster, Node, answered, freeze, http, slipring, wait_until
from test_extremes import slow_disk

KEYS = [f"key:{number}" for number in range(120)]
# Longer than the time limit of a request.
STALL_SECONDS = 3


def client(node, db=0):
    return redis.Redis(port=node.redis_port, db=db, socket_timeout=PATIENCE)


def each(connection, *command, keys=KEYS):
    """The reply to a command on each key, from one pipeline."""
    pipeline = connection.pipeline(transaction=False)
    for key in keys:
        pipeline.execute_command(command[0], key, *command[1:])
    return pipeline.execute(raise_on_error=False)


def set_all(connection, value, keys=KEYS):
    wait_until(
        "every key is written", lambda: all(reply is True for reply in each(connection, "SET", value, keys=keys))
    )


def metric(node, name):
    lines = http(node, "GET", "/metrics")[1].decode().splitlines()
    return sum(float(line.split()[1]) for line in lines if line.startswith(f"slipring_{name} "))


def reasons(cluster):
    return " ".join(cluster.status()["wholeness"]["reasons"])


def wait_until_ok_to_stop(cluster):
    wait_until(
        "the cluster is whole", lambda: http(cluster.nodes[0], "GET", "/v1/cluster/ok-to-stop?strict=false")[0] == 200
    )


def test_paused_node_runs_no_write_from_its_sockets(fresh):
    paused, other = fresh.nodes[2], client(fresh.nodes[0])
    host, port = paused.http.rsplit(":", 1)
    resp = socket.create_connection(("127.0.0.1", paused.redis_port), PATIENCE)
    with resp, socket.create_connection((host, port), PATIENCE) as web:
        resp.sendall(b"PING\r\n")
        assert resp.recv(64) == b"+PONG\r\n"
        freeze(paused.process)
        resp.sendall(b"".join(f"SET {key} older\r\n".encode() for key in KEYS))
        put = f"PUT /v1/kv/default/{KEYS[0]} HTTP/1.1\r\nHost: {paused.http}\r\nContent-Length: 5\r\n\r\nolder"
        web.sendall(put.encode())
        time.sleep(STALL_SECONDS)
        set_all(other, "newer")
        paused.process.send_signal(signal.SIGCONT)
        replies = resp.makefile("rb").read()
        assert replies.startswith(b"-NOREPLICAS this node stood still") and replies.count(b"\r\n") == 1
        assert web.recv(4096).startswith(b"HTTP/1.1 503")
    wait_until_ok_to_stop(fresh)
    assert set(each(other, "GET")) == {b"newer"}
    assert metric(paused, "pauses_total") >= 1 and metric(paused, "requests_stalled_total") >= 2
    assert wait_until("the node serves again", lambda: client(paused).set("later", 1))


@pytest.fixture
def hanging(tmp_path):
    """Three nodes, and the file that makes the disk of the last one slow."""
    cluster = Cluster(2)
    try:
        node = Node(cluster.folder, 2, cluster.nodes[0].peer)
        node.environment, setting = slow_disk(tmp_path)
        # The log is a file too, and must not hang with the data.
        node.log = tmp_path / "log"
        os.mkfifo(node.log)
        reader = os.open(node.log, os.O_RDONLY | os.O_NONBLOCK)
        cluster.nodes.append(node)
        node.start()
        wait_until_ok_to_stop(cluster)
        yield cluster, setting, lambda: os.read(reader, 1 << 16).decode()
        os.close(reader)
    finally:
        cluster.close()


def test_hung_disk_is_reported_and_runs_no_write_late(hanging):
    cluster, setting, read_log = hanging
    hung, healthy = cluster.nodes[2], client(cluster.nodes[0])
    # A node forwards no write before it knows the clock of the coordinator.
    set_all(healthy, "first")
    setting.write_text("600000")
    replies = each(healthy, "SET", "older")
    assert any(str(reply).startswith("UNKNOWN") for reply in replies), set(map(str, replies))
    set_all(healthy, "newer")

    wait_until("the node is not ready", lambda: b"disk of this node hangs" in http(hung, "GET", "/readyz")[1])
    wait_until("the others know why", lambda: "its disk hangs" in reasons(cluster))
    assert http(cluster.nodes[0], "GET", "/v1/cluster/ok-to-stop")[0] == 503
    assert "its disk hangs" in slipring("status", node=cluster.nodes[0]).stdout
    assert (metric(hung, "disk_hung"), metric(hung, "ready")) == (1, 0)
    assert "the disk hangs" in read_log()
    # No request waits for the hung node, and it still passes those of its own clients on.
    other_keys = [f"other:{key}" for key in KEYS]
    assert all(reply is True for reply in each(healthy, "SET", "value", keys=other_keys))
    wait_until("the node forwards", lambda: set(each(client(hung), "GET", keys=other_keys)) == {b"value"})

    setting.unlink()
    wait_until_ok_to_stop(cluster)
    assert http(hung, "GET", "/readyz")[0] == 200
    assert set(each(client(hung), "GET")) == {b"newer"}


def test_backup_through_a_node_with_a_hung_disk_is_complete(hanging, tmp_path):
    cluster, setting, _ = hanging
    healthy, _, hung = cluster.nodes
    set_all(client(healthy), "older")
    setting.write_text("600000")
    set_all(client(healthy), "newer")
    target = tmp_path / "backups"
    backup("create", target, "--bucket", "default", node=hung)
    setting.unlink()
    wait_until_ok_to_stop(cluster)
    backup("restore", target, "--bucket", "default", "--as", "copy", node=healthy)
    assert set(each(client(healthy, db=2), "GET")) == {b"newer"}


def test_only_node_refuses_while_its_disk_hangs(tmp_path):
    node = Node(tmp_path, 0)
    node.environment, setting = slow_disk(tmp_path)
    node.log = tmp_path / "log"
    node.log.symlink_to("/dev/null")
    node.start()
    try:
        setting.write_text("600000")
        with socket.create_connection(("127.0.0.1", node.redis_port), PATIENCE) as first:
            first.sendall(b"SET first 1\r\nINCR first\r\n")
            wait_until("the node is not ready", lambda: http(node, "GET", "/readyz")[0] == 503)
            with pytest.raises(redis.ResponseError, match=r"NOREPLICAS .*hangs"):
                client(node).set("second", 1)
            setting.unlink()
            replies = first.makefile("rb")
            assert replies.readline() == b"+OK\r\n"
            # More of the pipeline may have waited in the socket, so the node also closes the connection.
            assert replies.read().startswith(b"-NOREPLICAS this node stood still")
        assert answered(lambda: client(node).get("first")) == b"1"
    finally:
        node.kill()


def flip_bit_in_table(cluster, node, values):
    """Fills a table of a node, and flips one of its bits while the node is stopped."""
    pipeline = client(cluster.nodes[0]).pipeline(transaction=False)
    for key, value in values.items():
        pipeline.set(key, value)
    pipeline.execute()
    wait_until(
        "the log is in a table", lambda: sum(log.stat().st_size for log in node.data.glob("data/log/*")) < 1 << 20, 90
    )
    assert node.terminate() == 0
    table = max(node.data.glob("data/records/keyspaces/1/tables/*"), key=lambda path: path.stat().st_size)
    content = bytearray(table.read_bytes())
    content[len(content) // 2] ^= 1
    table.write_bytes(content)


def random_values():
    return {f"key:{number}": os.urandom(10_000) for number in range(2_000)}


def test_damaged_table_is_rebuilt_from_other_nodes(fresh):
    damaged, values = fresh.nodes[2], random_values()
    flip_bit_in_table(fresh, damaged, values)
    damaged.start()
    wait_until("the table is rebuilt", lambda: metric(damaged, "rebuilt_tables_total") == 1)
    wait_until_ok_to_stop(fresh)
    assert metric(damaged, "damage_unrepaired") == 0
    assert damaged.terminate() == 0
    damaged.start()
    wait_until_ok_to_stop(fresh)
    assert metric(damaged, "exchanged_keys_total") == 0
    own = client(damaged)
    own.execute_command("SLIPRING.ACKS", 1, 1)
    assert each(own, "GET", keys=values) == list(values.values())


def test_damage_of_the_only_copy_is_refused_and_reported():
    cluster = Cluster(1)
    try:
        (node,), values = cluster.nodes, random_values()
        flip_bit_in_table(cluster, node, values)
        node.start()
        found = dict(zip(values, each(client(node), "GET", keys=values), strict=True))
        refused = [key for key, reply in found.items() if reply != values[key]]
        assert 0 < len(refused) < 50 and all(str(found[key]).startswith("CORRUPT") for key in refused)
        wait_until("the log says why", lambda: "could not be rebuilt yet" in node.log.read_text())
        assert metric(node, "damage_unrepaired") > 0 and "damaged data" in reasons(cluster)
        assert client(node).set("new", 1)
    finally:
        cluster.close()


def test_full_cache_serves_no_replaced_value(fresh):
    policy = {"replicas": 2, "read_acks": 1, "write_acks": 1, "engine": "memory", "durability": "none"}
    bucket = {"name": "small", "policy": {**policy, "on_full": "evict", "max_bytes": 2_000_000}}
    assert http(fresh.nodes[0], "POST", "/v1/buckets", data=json.dumps(bucket).encode())[0] == 201
    wait_until_ok_to_stop(fresh)
    away, writer = fresh.nodes[2], client(fresh.nodes[0], db=2)
    set_all(writer, "first")
    wait_until_ok_to_stop(fresh)
    freeze(away.process)
    wait_until("the node is away", lambda: not all(node["is_connected"] for node in fresh.status()["nodes"]))
    set_all(writer, "second", KEYS[::2])
    assert not any(isinstance(reply, Exception) for reply in each(writer, "DEL", keys=KEYS[1::2]))
    for turn in range(40):
        fillers = [f"filler:{turn}:{number}" for number in range(100)]
        set_all(writer, "x" * 2000, fillers)
        for reader in [writer, client(fresh.nodes[1], db=2)] * 3:
            each(reader, "STRLEN", keys=fillers)
    away.process.send_signal(signal.SIGCONT)
    wait_until_ok_to_stop(fresh)
    for node in fresh.nodes:
        assert set(wait_until("it answers", lambda node=node: each(client(node, db=2), "GET"))) <= {None, b"second"}
    assert metric(away, "invalidated_keys_total") > 0

"""Commands of a pipeline share messages and writes to the disk, and keep the promises of single commands."""

import itertools
import json
import os
import random
import re
import signal
import socket
import subprocess
import threading
import time
from http.client import HTTPConnection

import pytest
import redis
from conftest import PATIENCE, Cluster, Node, answered, freeze, http, slipring, wait_until
from operated import metric
from test_grpc import Client as GrpcClient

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
    # The first writes to a partition wait for its tenure, outside of any group.
    write_all(cluster.nodes[0], "first")
    before = groups_of(cluster.nodes)
    write_all(cluster.nodes[0], "a")
    check_all(cluster.nodes[1], "a")
    groups, requests = (now - then for now, then in zip(groups_of(cluster.nodes), before))
    assert requests >= 2 * len(KEYS) and groups < requests / 2


def bucket_of(cluster, name, *settings):
    """A client of a new bucket."""
    options = ["--preset", "durable", *(word for setting in settings for word in ("--set", setting))]
    number = json.loads(slipring("bucket", "create", name, "--json", *options, node=cluster.nodes[0]).stdout)["number"]
    cluster.wait_until_whole()
    return redis.Redis(port=cluster.nodes[0].redis_port, db=number, decode_responses=True, socket_timeout=PATIENCE)


def pipelined(connection, commands):
    with connection.pipeline(transaction=False) as pipe:
        [pipe.execute_command(*command) for command in commands]
        return pipe.execute()


@pytest.mark.parametrize("durability", ["buffered", "fsync"])
def test_changes_that_read_first_run_in_few_groups(cluster, durability):
    counters = bucket_of(cluster, f"turn-{durability}", f"durability={durability}")
    assert pipelined(counters, [("DEL", key) for key in KEYS + ["missing"]]) == [0] * (len(KEYS) + 1)
    before = groups_of(cluster.nodes)
    for total in (1, 2):
        assert pipelined(counters, [("INCR", key) for key in KEYS]) == [total] * len(KEYS)
    assert pipelined(counters, [("DEL", key) for key in KEYS + ["missing"]]) == [1] * len(KEYS) + [0]
    groups, requests = (now - then for now, then in zip(groups_of(cluster.nodes), before))
    assert requests >= 3 * len(KEYS) and groups < requests / 4
    assert counters.mget(KEYS) == [None] * len(KEYS)


def test_increments_of_one_key_in_one_group_all_count(cluster, connections):
    for turn in range(5):
        together(cluster.nodes[0], connections, lambda _: "INCR turn:shared")
        sums = sorted(int(connection.recv(99)[1:]) for connection in connections)
        assert sums == list(range(turn * len(connections) + 1, (turn + 1) * len(connections) + 1))


def test_forwarded_group_returns_large_and_small_responses(cluster):
    # With one copy, other nodes coordinate most keys, also for reads.
    single, keys = bucket_of(cluster, "turn-single", "replicas=1"), KEYS[:48]
    values = [key * (300_000 if number % 4 else 1) for number, key in enumerate(keys)]
    [single.set(key, value) for key, value in zip(keys, values)]
    assert pipelined(single, [("GET", key) for key in keys]) == values
    assert pipelined(single, [("GETDEL", key) for key in keys]) == values
    assert single.exists(*keys) == 0


@pytest.mark.parametrize("settings", [["replicas=3"], ["replicas=1"], ["replicas=3", "read_acks=1"]], ids="-".join)
def test_pipeline_has_the_replies_of_its_single_commands(cluster, settings):
    draw, keys = random.Random(1), KEYS[:40]
    kinds = [("GET",), ("SET", "7"), ("SET", "text"), ("INCR",), ("DEL",), ("STRLEN",), ("PEXPIRE", 0), ("SET", "v", "EX", "no"), ("GET", "more")]
    # Only a quorum read is sure to see the write before it.
    if "read_acks=1" in settings:
        kinds = [("GET",), ("STRLEN",), ("SET", "v", "EX", "no")]
    commands = [(kind[0], draw.choice(keys), *kind[1:]) for kind in draw.choices(kinds, k=1500)]
    bucket, replies = bucket_of(cluster, "-".join(["turn", *settings]).replace("=", "").replace("_", ""), *settings), []
    for size in (1, len(commands)):
        bucket.execute_command("MSET", *[word for key in keys for word in (key, "1")])
        wait_until("this node has the values", lambda: bucket.mget(keys) == ["1"] * len(keys))
        replies.append([])
        for start in range(0, len(commands), size):
            with bucket.pipeline(transaction=False) as pipe:
                [pipe.execute_command(*command) for command in commands[start:start + size]]
                replies[-1] += map(repr, pipe.execute(raise_on_error=False))
    assert replies[0] == replies[1]


def hot_bucket(cluster, name, preset):
    created = slipring("bucket", "create", f"{name}-{preset}", "--json", "--preset", preset, node=cluster.nodes[0])
    cluster.wait_until_whole()
    bucket = redis.Redis(port=cluster.nodes[0].redis_port, db=json.loads(created.stdout)["number"], socket_timeout=PATIENCE)
    answered(lambda: bucket.set("hot", 0))
    return bucket


@pytest.mark.parametrize("others", [0, 2])
def test_commands_on_a_hot_key_share_their_log_entries(cluster, others):
    def entries():
        return sum(metric(node, "shard_entries_total") for node in cluster.nodes)

    bucket = hot_bucket(cluster, f"entries{others}", "strong")
    commands = [command for key in KEYS for command in [("INCR", "hot"), *[("SET", f"{key}:{n}", "v") for n in range(others)]]]
    before = entries()
    assert pipelined(bucket, commands)[:: others + 1] == list(range(1, len(KEYS) + 1))
    assert 0 < entries() - before < len(KEYS) / 4


@pytest.mark.parametrize("preset", ["durable"])
@pytest.mark.parametrize("others", [0, 2])
def test_commands_on_a_hot_key_share_their_round_trips(cluster, preset, others):
    def requests():
        text = http(cluster.nodes[0], "GET", "/metrics")[1].decode()
        return sum(map(int, re.findall(r"^slipring_requests_coordinated_total (\d+)", text, re.MULTILINE)))

    bucket, count = hot_bucket(cluster, f"shared{others}", preset), 600
    commands = [command for key in KEYS for command in [("INCR", "hot"), *[("SET", f"{key}:{n}", "v") for n in range(others)]]]
    before = requests()
    assert pipelined(bucket, commands)[:: others + 1] == list(range(1, count + 1))
    assert 0 < requests() - before - others * count < count / 4


@pytest.mark.parametrize("preset", ["durable", "strong"])
def test_commands_on_hot_keys_have_the_replies_of_single_ones(cluster, preset):
    draw, keys = random.Random(2), ["hot", "warm", *KEYS[:8]]
    kinds = [
        ("GET",), ("SET", "7"), ("SET", "8", "NX", "GET"), ("SET", "text", "EX", 1000), ("INCR",), ("DECRBY", 5), ("APPEND", "1"),
        ("DEL",), ("PERSIST",), ("TYPE",), ("GETDEL",), ("HSET", "field", 1), ("SET", "v", "EX", "no"), ("GET", "more"),
        ("SET", "long" * 9000), ("INCRBYFLOAT", 0.5), ("SETRANGE", 2, "9"), ("SET", "9", "KEEPTTL"),
    ]  # fmt: skip
    commands = [(kind[0], *draw.choices(keys, [30, 6, *[1] * 8]), *kind[1:]) for kind in draw.choices(kinds, k=700)]
    for at in draw.sample(range(len(commands)), 60):
        commands[at] = ("EVAL", "return redis.call('append', KEYS[1], '2')", 1, "hot")
    bucket, replies = hot_bucket(cluster, "replies", preset), []
    for size in (1, len(commands)):
        [bucket.delete(key) for key in keys]
        replies.append([])
        for start in range(0, len(commands), size):
            with bucket.pipeline(transaction=False) as pipe:
                [pipe.execute_command(*command) for command in commands[start : start + size]]
                replies[-1] += map(repr, pipe.execute(raise_on_error=False))
    assert replies[0] == replies[1]


def test_commands_of_a_pipeline_are_counted_and_logged_each(cluster):
    connection, keys = redis.Redis(port=cluster.nodes[0].redis_port), [key.encode() for key in KEYS[:50]]
    connection.config_resetstat()
    connection.config_set("slowlog-log-slower-than", 0)
    try:
        connection.slowlog_reset()
        with connection.pipeline(transaction=False) as pipe:
            [pipe.set(key, "text") for key in keys]
            [pipe.incr(key) for key in keys[:5]]
            [pipe.execute_command("SET", key, "v", "unknown") for key in keys[:3]]
            pipe.execute(raise_on_error=False)
        logged = [entry["command"].split()[:2] for entry in connection.slowlog_get(128)]
    finally:
        connection.config_set("slowlog-log-slower-than", 10_000)
    assert sorted(key for name, key in logged if name == b"SET") == sorted(keys + keys[:3])
    stats = connection.info("commandstats")
    assert [(stats[name]["calls"], stats[name]["failed_calls"]) for name in ("cmdstat_set", "cmdstat_incrby")] == [(53, 3), (5, 5)]


def together(node, connections, command_of):
    """Sends one command on each connection while the node is paused, so that all are ready at once."""
    freeze(node.process)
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
    write_all(cluster.nodes[0], "first")
    node, before, rounds = cluster.nodes[0], groups_of(cluster.nodes), 10
    for turn in range(rounds):
        together(node, connections, lambda number: f"SET {KEYS[number]} {turn}:{number:02}")
        assert {connection.recv(99) for connection in connections} == {b"+OK\r\n"}
        together(node, connections, lambda number: f"GET {KEYS[number]}")
        for number, connection in enumerate(connections):
            assert connection.recv(99) == f"$4\r\n{turn}:{number:02}\r\n".encode()
    groups, requests = (now - then for now, then in zip(groups_of(cluster.nodes), before))
    assert requests >= 2 * rounds * len(connections) and groups < requests / 3


def in_few_groups(cluster, send, receive, count=48):
    """Sends requests to a paused node, and returns their answers. Most of them must have run in groups."""
    node, before = cluster.nodes[0], groups_of(cluster.nodes)
    freeze(node.process)
    try:
        sent = [send(number) for number in range(count)]
        # A client may send in another thread.
        time.sleep(0.2)
    finally:
        node.process.send_signal(signal.SIGCONT)
    answers = [receive(one) for one in sent]
    groups, requests = (now - then for now, then in zip(groups_of(cluster.nodes), before))
    return answers, requests >= count and groups < requests / 3


def check_shared(cluster, write, read):
    """A node that has had no company tries to share only rarely, so the first attempts may fail."""
    def are_shared():
        prefix = os.urandom(4).hex()
        value_of = lambda number: f"{prefix}:{number}".encode()
        are_writes_shared = in_few_groups(cluster, lambda number: write[0](number, value_of(number)), write[1])[1]
        values, are_reads_shared = in_few_groups(cluster, *read)
        assert values == [value_of(number) for number in range(len(values))]
        return are_writes_shared and are_reads_shared

    wait_until("reads and writes share groups", are_shared, is_passing=lambda _: False)


def test_http_connections_share_groups(cluster):
    opened = [HTTPConnection(cluster.nodes[0].http, timeout=PATIENCE) for _ in range(48)]

    def send(number, value=None):
        opened[number].request("PUT" if value else "GET", f"/v1/kv/default/http:{number}", value)
        return opened[number]

    receive = lambda connection: connection.getresponse().read()
    check_shared(cluster, (send, receive), (send, receive))
    [connection.close() for connection in opened]


@pytest.mark.parametrize("limit_ms, grouped", [(99, 0), (100, 1)])
def test_request_with_a_short_time_limit_runs_alone(cluster, limit_ms, grouped):
    before = groups_of(cluster.nodes)[1]
    http(cluster.nodes[0], "GET", f"/v1/kv/default/short?timeout_ms={limit_ms}")
    assert groups_of(cluster.nodes)[1] - before == grouped


def test_grpc_calls_of_one_connection_share_groups(cluster):
    caller = GrpcClient(cluster.nodes[0])
    caller.value(b"grpc:0")
    put = lambda number, value: caller("Kv/Put", waits=False, key=b"grpc:%d" % number, value=value)
    get = lambda number: caller("Kv/Get", waits=False, key=b"grpc:%d" % number)
    check_shared(cluster, (put, lambda call: call.result()), (get, lambda call: call.result().values[0]))
    caller.close()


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


def test_only_copy_answers_each_of_many_ready_connections(tmp_path):
    node = Node(tmp_path, 0).start()
    try:
        write_all(node, "a")
        readers = [redis.Connection(port=node.redis_port, socket_timeout=PATIENCE) for _ in range(100)]
        ids = [reader.send_command("CLIENT", "ID") or reader.read_response() for reader in readers]
        # The first connection may lead the prefetch, and is killed before it runs again.
        for _ in range(5):
            (first, killer, *readers), (doomed, _, *ids) = readers, ids
            freeze(node.process)
            first.send_command("GET", KEYS[0])
            killer.send_command("CLIENT", "KILL", "ID", doomed)
            [reader.send_command("GET", key) for reader, key in zip(readers, KEYS)]
            node.process.send_signal(signal.SIGCONT)
            assert killer.read_response() == 1
            assert [reader.read_response().decode() for reader in readers] == ["a" + key for key in KEYS[:len(readers)]]
    finally:
        node.kill()


def test_last_write_to_a_key_wins_within_one_command(cluster):
    pairs = [word for key in KEYS for value in "xyz" for word in (key, value + key)]
    assert client(cluster.nodes[0]).execute_command("MSET", *pairs)
    check_all(cluster.nodes[2], "z")


def test_groups_go_on_without_one_replica_and_repair_it(cluster):
    first, second, third = cluster.nodes
    cluster.wait_until_three_vote()
    write_all(first, "old")
    freeze(third.process)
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


@pytest.mark.parametrize("preset", ["durable", "strong"])
def test_commands_on_hot_keys_run_at_most_once_while_nodes_fail(fresh, preset):
    fresh.wait_until_three_vote()
    bucket, numbers, replies = hot_bucket(fresh, "faults", preset), itertools.count(), {}
    keys = KEYS[:6]

    def are_all_done():
        """Adds each power of four to new counters, so that each sum shows the commands that it contains."""
        turn = next(numbers)
        commands = [("INCRBY", f"{key}:{turn}", 1 << bit) for key in keys for bit in range(0, 60, 2)]
        with bucket.pipeline(transaction=False) as pipe:
            [pipe.execute_command(*command) for command in commands]
            answers = pipe.execute(raise_on_error=False)
        for (_, key, bit), answer in zip(commands, answers):
            replies.setdefault(key, []).append((bit, answer))
        return all(isinstance(answer, int) for answer in answers)

    for node, fault in zip(fresh.nodes[1:], [signal.SIGKILL, signal.SIGSTOP]):
        blow = threading.Timer(0.2, node.process.send_signal, [fault])
        blow.start()
        while blow.is_alive():
            are_all_done()
        wait_until("two nodes serve all keys", are_all_done)
        node.process.send_signal(signal.SIGCONT)
        are_all_done()
        node.kill()
        node.start()
        fresh.wait_until_whole()
    for key, answers in replies.items():
        done = sum(bit for bit, answer in answers if isinstance(answer, int))
        unknown = sum(bit for bit, answer in answers if "UNKNOWN" in str(answer))
        assert int(answered(lambda key=key: bucket.get(key)) or 0) & ~unknown == done, (key, answers)

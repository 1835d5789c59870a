"""More than a node can do, and input at the limits: other clients are served, memory is bounded, and no acknowledged write is lost."""

import contextlib
import signal
import socket
import subprocess
import threading
import time

import pytest
import redis

import load
from conftest import PATIENCE, ROOT, Cluster, Node, freeze, is_passing, wait_until
from operated import metric

LARGE_BYTES = 16 * 1024 * 1024
MEMORY = 64 * 1024 * 1024

pytestmark = pytest.mark.usefixtures("many_files")


class Writer(threading.Thread):
    """Writes increasing numbers to its keys, one after the other, and notes the acknowledged ones."""

    def __init__(self, node, keys):
        super().__init__()
        self.client = redis.Redis(port=node.redis_port, socket_timeout=PATIENCE)
        self.keys, self.stored, self.errors, self.is_over = keys, {}, set(), False
        self.answered = self.acknowledged = 0
        self.unknown = set()
        self.node = node
        self.start()

    def run(self):
        number = 0
        while not self.is_over:
            key, number = self.keys[number % len(self.keys)], number + 1
            try:
                self.client.set(key, number)
                self.stored[key] = number
                self.acknowledged += 1
            except redis.ResponseError as error:
                self.errors.add(str(error).split(" ", 1)[0])
                if str(error).startswith("UNKNOWN"):
                    self.unknown.add((key, number))
            except redis.ConnectionError:
                self.errors.add("closed")
                self.unknown.add((key, number))
                if self.node.process.poll() is not None:
                    raise
                continue
            self.answered += 1

    def wait_for_writes(self, count=20):
        """Waits for more acknowledgements. The caller keeps up its load or fault meanwhile, so they cannot wait for its end."""
        wanted = self.acknowledged + count
        wait_until(f"{count} more writes are acknowledged", lambda: self.acknowledged >= wanted)

    def finish(self):
        self.is_over = True
        self.join()
        self.client.close()
        return self

    def check(self, node):
        """Each key has its last acknowledged value, or that of an unknown write, which may win at any later time."""
        client = redis.Redis(port=node.redis_port)
        for key, number in self.stored.items():
            found = wait_until(f"{key} is read", lambda: (client.get(key),), is_passing=is_passing)[0]
            assert found is not None and (int(found) == number or (key, int(found)) in self.unknown), (key, number, found)


def growth_during(node, before, is_over):
    """The most bytes by which the memory of a node exceeds `before`, until `is_over`."""
    most = node.resident_bytes()
    while not is_over():
        time.sleep(0.1)
        most = max(most, node.resident_bytes())
    return most - before


def check_beside_load(node, before, prefix="load", beside=None):
    """Sends more pipelines than a node starts at once. Its memory must stay near `before`, and its refusals must have a type."""
    under_way = load.start([node], 64, 100, 0, 3, prefix, until_result=True)
    try:
        ends = time.monotonic() + 3
        assert growth_during(node, before, lambda: time.monotonic() > ends) < 4 * MEMORY
        if beside:
            beside.wait_for_writes()
    finally:
        replies = load.result(under_way)["replies"]
    assert set(replies) <= {"OK", "-OVERLOADED", "-UNKNOWN", "-NOREPLICAS"}, replies
    return replies


@pytest.fixture(scope="module")
def busy():
    cluster = Cluster(3)
    yield cluster
    cluster.close()


def test_overload_leaves_the_rate_of_answers(busy):
    run = lambda rate, seconds, each=32: load.result(load.start(busy.nodes, 1000, each, rate, seconds))
    run(0, 1, 4)

    def keeps_its_rate():
        peak = run(0, 3, 4)
        beyond = run(4 * peak["per_second"], 5)
        wait_until("it is as before", lambda: set(run(peak["per_second"] / 8, 0.5, 1)["replies"]) == {"OK"})
        print(f"{peak}, beyond: {beyond}")
        assert "closed" not in peak["replies"]
        assert set(beyond["replies"]) <= {"OK", "-OVERLOADED", "-UNKNOWN", "dropped"}
        assert beyond["replies"].get("-UNKNOWN", 0) <= beyond["replies"]["OK"] / 20
        return beyond["per_second"] > peak["per_second"] / 4

    wait_until("overload leaves a quarter of the peak rate", keeps_its_rate)


def first_word(connection):
    try:
        return connection.read_response().decode()
    except redis.ResponseError as error:
        return str(error).split()[0]


def test_pipelines_that_wait_too_long_are_refused_without_effect():
    cluster = Cluster(3, ("--request-timeout-ms", "500"))
    try:
        node, replies = cluster.nodes[0], {}
        client, single = redis.Redis(port=node.redis_port, socket_timeout=PATIENCE), Writer(node, ["single"])
        # Their first pipelines alone are the work of many seconds.
        under_way = load.start([node], 4000, 128, 0, 4, until_result=True)
        probes = [redis.Connection(port=node.redis_port, socket_timeout=PATIENCE) for _ in range(50)]

        def probe_once():
            sent = {}
            pipelines = [[f"late:{len(replies)}:{index}:{number}" for number in range(5)] for index in range(len(probes))]
            for probe, keys in zip(probes, pipelines):
                replies.update(dict.fromkeys(keys, "closed"))
                with contextlib.suppress(redis.ConnectionError):
                    probe.send_packed_command(probe.pack_commands([("SET", key, "v") for key in keys]))
                    sent[probe] = keys
            for probe, keys in sent.items():
                with contextlib.suppress(redis.ConnectionError):
                    for key in keys:
                        replies[key] = first_word(probe)
            return set(replies.values())

        wait_until("some pipelines are refused", lambda: "OVERLOADED" in probe_once())
        answered = single.answered
        wait_until("a single client gets replies during the load", lambda: single.answered >= answered + 3)
        outcome = load.result(under_way)["replies"]
        # On a busy machine, the node can stall for longer than its short timeout. It then closes connections.
        assert outcome.pop("closed", 0) <= metric(node, "redis_disconnections_total", reason="stalled")
        assert {"OK", "-OVERLOADED"} <= set(outcome) <= {"OK", "-OVERLOADED", "-UNKNOWN", "-NOREPLICAS"}, outcome
        wait_until("some pipelines run", lambda: "OK" in probe_once())
        single.wait_for_writes()
        single.finish()
        for word, value in (("OVERLOADED", None), ("OK", b"v")):
            keys = [key for key, reply in replies.items() if reply == word][:500]
            assert set(wait_until("all are read", lambda: client.mget(keys), is_passing=is_passing)) == {value}
    finally:
        cluster.close()


def test_transactions_run_beside_a_full_load(busy):
    """Their requests are sent together, so none of them may wait for an answer before."""
    under_way = load.start(busy.nodes, 1000, 32, 0, 4)
    client, ends = redis.Redis(port=busy.nodes[0].redis_port, socket_timeout=PATIENCE), time.monotonic() + 3
    keys = [f"{{t}}:{number}" for number in range(100)]
    while time.monotonic() < ends:
        with client.pipeline() as pipe, contextlib.suppress(redis.ResponseError):
            assert pipe.mset(dict.fromkeys(keys, "v")).delete(*keys).execute() == [True, 100]
    replies = load.result(under_way)["replies"]
    assert replies["OK"] > 0 and "closed" not in replies


def test_huge_and_tiny_values_share_a_pipeline(cluster):
    client, beside = (redis.Redis(port=cluster.nodes[0].redis_port) for _ in range(2))
    before = [node.resident_bytes() for node in cluster.nodes]
    other = Writer(cluster.nodes[1], ["beside"])
    huge = b"h" * LARGE_BYTES
    for _ in range(3):
        with client.pipeline(transaction=False) as pipe:
            for key in ("a", "b"):
                pipe.set(f"huge:{key}", huge).set(f"tiny:{key}", "t").get(f"huge:{key}").get(f"tiny:{key}")
            assert pipe.execute() == [True, True, huge, b"t"] * 2
    assert beside.get("tiny:a") == b"t"
    unread = redis.Connection(port=cluster.nodes[0].redis_port, socket_timeout=PATIENCE)
    unread.send_packed_command(unread.pack_commands([("GET", "huge:a"), ("GET", "tiny:a"), ("GET", "huge:b")]))
    assert unread.can_read(PATIENCE)
    other.wait_for_writes()
    assert [unread.read_response() for _ in range(3)] == [huge, b"t", huge]
    unread.disconnect()
    assert not other.finish().errors
    grown = [node.resident_bytes() - bytes_before for node, bytes_before in zip(cluster.nodes, before)]
    assert max(grown) < 24 * LARGE_BYTES, grown


@pytest.mark.parametrize("key_bytes", [3, 300], ids=["within the limit", "beyond it"])
def test_million_commands_without_a_reader_are_bounded(tmp_path, key_bytes):
    node, key = Node(tmp_path, 0, extra=("--clients-memory", str(MEMORY))).start(), b"k" * key_bytes
    try:
        client = redis.Redis(port=node.redis_port)
        client.set(key, "v" * 1000)
        before, other = node.resident_bytes(), Writer(node, ["beside"])
        with socket.create_connection(("127.0.0.1", node.redis_port)) as deaf:
            deaf.settimeout(2)
            commands = b"GET %s\r\n" % key * 1_000_000
            with contextlib.suppress(OSError):
                deaf.sendall(commands)
            ends = time.monotonic() + 2
            assert growth_during(node, before, lambda: time.monotonic() > ends) < 3 * MEMORY
            other.wait_for_writes()
            assert not other.finish().errors
        wait_until("the connection is gone", lambda: len(client.client_list()) == 1)
    finally:
        node.kill()


def test_keys_of_one_partition_leave_the_others_their_time(cluster):
    """The load begins right after values of 16 MiB, which must not slow it or stall a connection between nodes."""
    nodes = cluster.nodes
    with redis.Redis(port=nodes[0].redis_port) as client:
        for key in ("huge:a", "huge:b", "{hot}:huge") * 2:
            assert client.set(key, b"h" * LARGE_BYTES)
    hot = [f"{{hot}}:{number}" for number in range(50)]
    writers = [Writer(nodes[index % 3], hot) for index in range(12)]
    other = Writer(nodes[0], [f"cold:{number}" for number in range(50)])
    assert set(check_beside_load(nodes[0], nodes[0].resident_bytes(), "{hot}", other)) == {"OK"}
    other.finish().check(nodes[1])
    assert not other.errors
    wait_until("each writer has had its turns", lambda: all(len(writer.stored) == len(hot) for writer in writers))
    for writer in writers:
        assert not writer.finish().errors


def test_writes_go_on_beside_a_silent_node():
    cluster = Cluster(3)
    silent = cluster.nodes[2].process
    try:
        # The silent node finds some of their writes in its socket when it goes on. By then there are later ones.
        writers = [Writer(cluster.nodes[index % 2], [f"{index}:{number}" for number in range(10)]) for index in range(8)]
        before = cluster.nodes[0].resident_bytes()
        wait_until("all write", lambda: all(writer.stored for writer in writers))
        freeze(silent)
        time.sleep(8)
        for writer in writers:
            writer.wait_for_writes()
            writer.finish()
        assert cluster.nodes[0].resident_bytes() < before + MEMORY
        silent.send_signal(signal.SIGCONT)
        cluster.wait_until_whole()
        for writer in writers:
            assert writer.errors <= {"UNKNOWN", "NOREPLICAS", "OVERLOADED"}
            writer.check(cluster.nodes[2])
    finally:
        cluster.close()


def slow_disk(folder):
    """The environment of a node with a slow disk, and the file with the milliseconds of each write."""
    library, setting = folder / "slow_disk.so", folder / "milliseconds"
    source = ROOT / "tests" / "e2e" / "slow_disk.c"
    subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", library, source, "-ldl"], check=True)
    return {"LD_PRELOAD": str(library), "SLOW_DISK": str(setting)}, setting


def test_only_worker_answers_while_a_write_waits(tmp_path):
    node = Node(tmp_path, 0, None, ("--workers", "1"))
    node.environment, setting = slow_disk(tmp_path)
    node.start()
    try:
        # Each write is too short to release the spare thread.
        setting.write_text("8")
        writer, client, pings = Writer(node, ["key"]), redis.Redis(port=node.redis_port, socket_timeout=PATIENCE), 0
        wait_until("the writer has begun", lambda: writer.answered > 10)
        before, began = writer.answered, time.monotonic()
        while writer.answered < before + 50 and time.monotonic() < began + PATIENCE:
            pings += client.ping()
        writer.finish().check(node)
        # If the thread waited for each write, it would answer about once between two of them.
        assert pings > 5 * 50
    finally:
        node.kill()


@pytest.mark.parametrize("milliseconds, seconds", [(500, 5), (60_000, 60)], ids=["slow", "no acknowledgement for a minute"])
def test_writes_go_on_beside_a_slow_disk(tmp_path, milliseconds, seconds):
    environment, setting = slow_disk(tmp_path)
    cluster = Cluster(3)
    try:
        slow = cluster.nodes[2]
        assert slow.terminate() == 0
        slow.environment = environment
        slow.start()
        cluster.wait_until_whole()
        writers = [Writer(node, [f"{node.index}:{number}" for number in range(50)]) for node in cluster.nodes]
        (healthy_before, _, slow_before), ends = [node.resident_bytes() for node in cluster.nodes], time.monotonic() + seconds
        setting.write_text(str(milliseconds))
        stored = 0
        while time.monotonic() < ends:
            stored += check_beside_load(cluster.nodes[0], healthy_before).get("OK", 0)
            time.sleep(4)
        assert slow.resident_bytes() < slow_before + 4 * MEMORY and stored > 0
        # A healthy node avoids the slow one after a few writes that waited for their whole time limit, and tries it again later.
        for writer in writers[:2]:
            writer.wait_for_writes(200)
        setting.unlink()
        for writer in writers:
            writer.finish()
        for writer in writers:
            assert writer.errors <= {"UNKNOWN", "NOREPLICAS", "OVERLOADED"}
            writer.check(cluster.nodes[0])
    finally:
        cluster.close()

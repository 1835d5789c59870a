"""With `--redeliver-pops`, an element returns to its list if a failure may have kept it from its worker."""

import contextlib
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import strong
from conftest import wait_until
from strong_clients import strong_cluster, wait_until_led
from wire import Wire

# More than the buffers of a socket hold.
LARGE = b"x" * 6_000_000


@pytest.fixture(scope="module")
def cluster():
    with strong_cluster(
        3, "--redeliver-pops", "--redeliver-keys=*jobs", "--redeliver-keys=}?", "--request-timeout-ms", "30000"
    ) as cluster:
        yield cluster


def test_delivered_elements_leave_nothing_behind(cluster):
    number = strong.create(cluster, "sharded", "shards=4")
    for node, key in zip(cluster.nodes, (b"jobs", b"{tag}jobs", b"}{"), strict=True):
        with closing(Wire(node.redis_port, number)) as wire:
            wire.ask("RPUSH", key, "left", "")
            assert [wire.ask(pop, key, 0) for pop in ("BRPOP", "BLPOP")] == [[key, b""], [key, b"left"]]
            assert wire.ask("KEYS", "*") == []


@pytest.mark.parametrize("push, pop", [("LPUSH", "BRPOP"), ("RPUSH", "BLPOP")])
def test_overdue_element_returns_to_its_end(cluster, push, pop):
    port = cluster.nodes[0].redis_port
    with closing(Wire(port)) as wire:
        assert wire.ask(push, "jobs", LARGE, "second", "third") == 3
        with socket.create_connection(("127.0.0.1", port)) as worker:
            worker.sendall(f"{pop} jobs 0\r\n".encode())
            assert worker.recv(200).startswith(b"*2")
        assert wire.ask(pop, "jobs", 0)[1] == b"second"
        [unsent] = wire.ask("KEYS", "slipring:unsent:*")
        [field] = wire.ask("HKEYS", unsent)
        # An earlier time in the field spares the wait.
        wire.ask("HSET", unsent, b"0:" + field.partition(b":")[2], wire.ask("HGET", unsent, field))
        wire.ask("HDEL", unsent, field)
        assert [len(wire.ask(pop, "jobs", 0)[1]) for _ in range(2)] == [len(LARGE), len("third")]
        assert wire.ask("KEYS", "*") == []


def test_only_lists_with_a_pattern_keep_their_elements(cluster):
    number = strong.create(cluster, "patterns", "shards=1")
    for node in cluster.nodes:
        for lists, kept in [(["semaphore"], 0), (["jobs", "semaphore"], 0), (["semaphore", "jobs"], 1)]:
            with closing(Wire(node.redis_port, number)) as wire, closing(Wire(node.redis_port, number)) as worker:
                wire.ask("FLUSHDB")
                wire.ask("RPUSH", lists[-1], LARGE)
                # The worker does not read the reply, so nothing confirms the element.
                worker.send("BLPOP", *lists, 0)
                assert worker.socket.recv(2) == b"*2"
                assert len(wire.ask("KEYS", "slipring:unsent:*")) == kept, lists


def test_silent_worker_is_confirmed(cluster):
    node = cluster.nodes[0]
    with closing(Wire(node.redis_port)) as worker:
        worker.ask("LPUSH", "jobs", "long")
        assert worker.ask("BRPOP", "jobs", 0)[1] == b"long"
        wait_until("no element is kept", lambda: not strong.client(node, 0).keys())


def test_job_returns_if_its_worker_could_not_record_it(cluster):
    """Celery writes a popped job into a hash, and forgets the job if that fails."""
    node = cluster.nodes[0]
    with closing(Wire(node.redis_port)) as worker:
        worker.ask("LPUSH", "jobs", "unrecorded")
        assert worker.ask("BRPOP", "jobs", 0)[1] == b"unrecorded"
        time.sleep(0.1)
        node.kill()
    node.start()
    wait_until_led(cluster)
    client = strong.client(node, 0)
    assert client.keys("slipring:unsent:*")
    wait_until("the job returns", lambda: client.brpop("jobs", 1) == (b"jobs", b"unrecorded"))
    wait_until("no element is kept", lambda: not client.keys())


def pop_until_closed(node, received):
    with closing(Wire(node.redis_port)) as wire, contextlib.suppress(OSError):
        while True:
            received.append(int(wire.ask("BRPOP", "busy-jobs", 0)[1]))


def test_busy_queue_loses_no_job_with_its_node(cluster, record_property):
    jobs, received = range(4000), []
    strong.client(cluster.nodes[0], 0).lpush("busy-jobs", *jobs)
    for node in cluster.nodes:
        with ThreadPoolExecutor(8) as pool:
            for _ in range(8):
                pool.submit(pop_until_closed, node, received)
            goal = len(received) + 100
            wait_until("the workers are busy", lambda goal=goal: len(received) > goal)
            node.kill()
        node.start()
        wait_until_led(cluster)
    client = strong.client(cluster.nodes[0], 0)
    received += map(int, client.rpop("busy-jobs", len(jobs)))
    swallowed = len(set(jobs) - set(received))

    def is_drained():
        if popped := client.brpop("busy-jobs", 1):
            received.append(int(popped[1]))
        return not client.keys()

    wait_until("no element is kept", is_drained)
    assert set(received) == set(jobs)
    record_property("figure", f"3 kills swallowed {swallowed} replies; {len(received) - len(jobs)} jobs came twice")

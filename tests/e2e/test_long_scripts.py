"""Scripts that outlast the request timeout: they finish or can be killed, and disturb only their own shard or partition."""

import contextlib
import select
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import strong
from conftest import Cluster, wait_until
from wire import NO_STRING, OK, Wire, error_of

ENDLESS = "redis.call('SET', KEYS[1], 'half') while true do end"
LASTING = "local began = os.clock() while os.clock() - began < 3 do end return redis.call('INCR', KEYS[1])"
LIBRARY = f"#!lua name=long\nredis.register_function('endless', function(KEYS) {ENDLESS} end)"
FILL = "for id = ARGV[1], ARGV[1] + 4999 do redis.call('HSET', 'job:' .. id, 'data', id) redis.call('LPUSH', 'wait', id) end"
DRAIN = """for _, id in ipairs(redis.call('LRANGE', 'wait', 0, -1)) do
  redis.call('HGET', 'job:' .. id, 'parent') redis.call('DEL', 'job:' .. id, 'job:' .. id .. ':logs')
end return redis.call('DEL', 'wait')"""


@pytest.fixture(scope="module")
def numbers(ring):
    created = [strong.create(ring, name) for name in ("busy", "other")]
    strong.let_leaders_settle()
    return created


def troubles(ring):
    return strong.elections(ring), [node.log.read_text().count("disconnected") for node in ring.nodes]


@pytest.fixture
def nodes(ring, numbers):
    """The leader of the busy bucket, and then its followers. No test may cause an election or drop a connection."""
    leader = strong.leader(ring, "busy")
    assert Wire(leader.redis_port, numbers[0]).ask("FLUSHDB") == OK
    before = troubles(ring)
    yield sorted(ring.nodes, key=lambda node: node is not leader)
    assert troubles(ring) == before


def has_reply(wire):
    return bool(select.select([wire.socket], [], [], 0.05)[0])


def wait_until_busy(node, number=0):
    """A request in the batch of the script waits for its end, so each probe has its own connection."""
    probes = []

    def is_rejected():
        probes.append(Wire(node.redis_port, number))
        probes[-1].send("GET", "k")
        return any(error_of(probe.read()) for probe in probes if has_reply(probe))

    wait_until("the shard is busy", is_rejected)


def kill(wire, command="SCRIPT"):
    wait_until("a script is killed", lambda: wire.ask(command, "KILL") == OK)


@pytest.mark.parametrize("via", [0, 1], ids=["leader", "follower"])
def test_script_outlasts_the_request_timeout_beside_other_shards(nodes, numbers, via):
    wire = Wire(nodes[via].redis_port, numbers[0])
    others = [Wire(node.redis_port, number) for node in nodes for number in (0, numbers[1])]
    wire.socket.sendall(f'INCR k\r\nEVAL "{LASTING}" 1 k\r\nINCR k\r\n'.encode())
    with ThreadPoolExecutor(1) as thread:
        replies = thread.submit(lambda: [wire.read() for _ in range(3)])
        while not replies.done():
            assert [other.ask("SET", "k", "v") for other in others] == [OK] * len(others)
    assert replies.result() == [1, 2, 3]


def test_any_node_kills_a_script_or_function_without_effect(nodes, numbers):
    wire = Wire(nodes[1].redis_port, numbers[0])
    assert wire.ask("FUNCTION", "LOAD", "REPLACE", LIBRARY) == b"long"
    for command, run, via in (("SCRIPT", ["EVAL", ENDLESS], 2), ("FUNCTION", ["FCALL", "endless"], 0)):
        killer = Wire(nodes[via].redis_port)
        wire.send(*run, 1, "k")
        kill(killer, command)
        assert f"killed by {command} KILL; nothing was done" in error_of(wire.read())
        assert error_of(killer.ask(command, "KILL")).startswith("NOTBUSY")
        assert wire.ask("GET", "k") == NO_STRING
    wire.socket.sendall(f'RPUSH l a\r\nEVAL "{ENDLESS}" 1 k\r\nRPUSH l b\r\n'.encode())
    kill(killer)
    assert [wire.read(), "killed" in error_of(wire.read()), wire.read()] == [1, True, 2]


def test_clients_wait_for_a_script_of_three_seconds_and_the_slow_log_names_only_it(nodes, numbers):
    wire, other_shard = Wire(nodes[0].redis_port, numbers[0]), Wire(nodes[0].redis_port, numbers[1])
    waiting = [Wire(node.redis_port, numbers[0]) for node in nodes]
    assert [one.ask("SLOWLOG", "RESET") for one in waiting] == [OK] * len(nodes)
    wire.send("EVAL", LASTING, 1, "k")
    time.sleep(0.5)
    for one in waiting:
        one.send("INCR", "k")
    assert other_shard.ask("SET", "k", "v") == OK and not has_reply(wire), "the script delays no other shard"
    assert wire.read() == 1
    assert sorted(one.read() for one in waiting) == list(range(2, 2 + len(nodes)))
    logged = [entry for one in waiting for entry in one.ask("SLOWLOG", "GET") if entry[2] > 1_000_000]
    assert [entry[3][0] for entry in logged] == [b"EVAL"]


def test_busy_shard_rejects_requests_and_foreign_kills(nodes, numbers):
    wire, tenant = Wire(nodes[0].redis_port, numbers[0]), Wire(nodes[0].redis_port, numbers[0])
    waiting = [Wire(node.redis_port, numbers[0]) for node in nodes]
    assert wire.ask("ACL", "SETUSER", "tenant", "on", ">secret", "~own:*", "+@all") == OK
    assert tenant.ask("AUTH", "tenant", "secret") == OK
    worker = Wire(nodes[1].redis_port, numbers[0])
    worker.send("BLPOP", "jobs", 0)
    wait_until("the worker waits", lambda: b"blocked_clients:1" in waiting[1].ask("INFO", "clients"))
    wire.send("EVAL", ENDLESS, 1, "k")
    wait_until_busy(nodes[0], numbers[0])
    for other in waiting:
        other.send("SET", "late", "v")
    for other in waiting:
        assert error_of(other.read()).startswith("BUSY the shard is busy with a long script")
    assert error_of(tenant.ask("SCRIPT", "KILL")).startswith("NOTBUSY")
    assert error_of(waiting[1].ask("FUNCTION", "KILL")).startswith("NOTBUSY")
    assert not has_reply(wire)
    kill(waiting[1])
    assert ["killed" in error_of(wire.read()), wire.ask("DBSIZE")] == [True, 0]
    assert [wire.ask("RPUSH", "jobs", "next"), worker.read()] == [1, [b"jobs", b"next"]]
    tenant.send("EVAL", ENDLESS, 1, "own:k")
    assert wire.ask("AUTH", "tenant", "secret") == OK
    kill(wire)
    assert "killed" in error_of(tenant.read())


def test_one_script_drains_a_backlog(nodes, numbers):
    wire = Wire(nodes[1].redis_port, numbers[0])
    for first in range(0, 100_000, 5000):
        assert wire.ask("EVAL", FILL, 0, first) == NO_STRING
    assert [wire.ask("EVAL", DRAIN, 0), wire.ask("EXISTS", "wait", "job:0", "job:99999")] == [1, 0]


def test_endless_scripts_in_a_quorum_bucket_are_rejected_beside_the_shards(nodes, numbers):
    wires = [Wire(node.redis_port) for node in nodes * 8]
    others = [Wire(node.redis_port, numbers[1]) for node in nodes]
    for index, wire in enumerate(wires):
        wire.send("EVAL", ENDLESS, 1, f"endless{index}")
    while not all(map(has_reply, wires)):
        assert [other.ask("SET", "k", "v") for other in others] == [OK] * len(others)
    errors = [error_of(wire.read()) for wire in wires]
    assert [error for error in errors if "nothing was" not in error] == []
    assert wires[0].ask("EXISTS", *(f"endless{index}" for index in range(len(wires)))) == 0


def test_long_script_neither_ends_its_node_nor_delays_a_stop():
    # With this timeout, a node ends if a request is stuck for 15 s.
    flags = ("--default-preset", "strong", "--request-timeout-ms", "1000", "--script-timeout-ms", "600000")
    with contextlib.closing(Cluster(1, flags)) as cluster:
        [node] = cluster.nodes
        wire = Wire(node.redis_port)
        assert wire.ask("EVAL", LASTING.replace("< 3", "< 18"), 1, "k") == 1
        wire.send("EVAL", ENDLESS, 1, "k")
        wait_until_busy(node)
        assert node.terminate() == 0
        assert "nothing was done" in error_of(wire.read())


@pytest.mark.parametrize("kind", ["strong", "quorum"])
def test_time_rises_from_script_to_script_and_stands_still_in_each(ring, numbers, kind):
    script = """local first = redis.call('TIME') redis.call('INCR', KEYS[1]) local last = redis.call('TIME')
    return {first[1] * 1000000 + first[2], last[1] * 1000000 + last[2]}"""
    pipeline = strong.client(ring.nodes[0], numbers[1] if kind == "strong" else 0).pipeline(transaction=False)
    for _ in range(500):
        pipeline.eval(script, 1, "calls")
    firsts, lasts = zip(*pipeline.execute(), strict=True)
    assert firsts == lasts and list(firsts) == sorted(set(firsts))

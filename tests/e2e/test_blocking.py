"""Blocking commands on three nodes: the order of waiters, clients that vanish, a node that stops, and a leader that dies."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import strong
from conftest import http, wait_until
from wire import NO_ARRAY, OK, Wire, encoded, error_of

pytestmark = pytest.mark.usefixtures("many_files")


@pytest.fixture(scope="module")
def number(ring):
    return strong.create(ring, "jobs")


@pytest.fixture
def connect(ring, number):
    opened = []

    def on(node, protocol=2):
        opened.append(Wire(ring.nodes[node % 3].redis_port, number, protocol))
        return opened[-1]

    assert on(0).ask("FLUSHDB") == OK
    yield on
    for wire in opened:
        wire.close()


def request(*words):
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(encoded(word)), encoded(word)) for word in words)


def blocked(wire):
    return int(wire.ask("INFO", "clients").split(b"blocked_clients:")[1].split()[0])


def block(connect, node, *words):
    """A client that waits in a command."""
    wire, observer = connect(node), connect(node)
    name = wire.ask("CLIENT", "ID")
    wire.send(*words)
    wait_until("the client waits", lambda: b"flags=b" in observer.ask("CLIENT", "LIST", "ID", name))
    return wire


@pytest.mark.parametrize(
    ("waiting", "waking", "reply"),
    [
        ("BLPOP other k 0", "RPUSH k a b", [b"k", b"a"]),
        ("BRPOPLPUSH k target 0", "RPUSH k a b", b"b"),
        ("BLMPOP 0 1 k RIGHT COUNT 5", "RPUSH k a b", [b"k", [b"b", b"a"]]),
        ("BZPOPMAX k 0", "ZADD k 1 a 2 b", [b"k", b"b", b"2"]),
        ("BZMPOP 0 1 k MIN", "ZADD k 1 a 2 b", [b"k", [[b"a", b"1"]]]),
        ("XREAD BLOCK 0 STREAMS k $", "XADD k 5-1 f v", [[b"k", [[b"5-1", [b"f", b"v"]]]]]),
    ],
)
def test_change_on_another_node_ends_the_wait(connect, waiting, waking, reply):
    wire = block(connect, 1, *waiting.split())
    wire.send("PING")
    connect(2).ask(*waking.split())
    assert [wire.read(), wire.read()] == [reply, ("+", "PONG")]


@pytest.mark.parametrize(
    ("waiting", "adding", "removing", "reply"),
    [
        ("BLPOP k 0", "LPUSH k a", "DEL k", [b"k", b"a"]),
        ("BLPOP k 0", "LPUSH k a", "LPOP k", [b"k", b"a"]),
        ("BLPOP k 0", "LPUSH k a", "SET k text", [b"k", b"a"]),
        ("BLPOP k 0", "LPUSH k a", "LTRIM k 1 0", [b"k", b"a"]),
        ("BLPOP k 0", "LPUSH k a", "PEXPIRE k 0", [b"k", b"a"]),
        ("BLPOP k 0", "LPUSH k a", "RENAME k other", [b"k", b"a"]),
        ("BLPOP k 0", "LPUSH k a", "EVAL redis.call('DEL',KEYS[1]) 1 k", [b"k", b"a"]),
        ("BZPOPMIN k 0", "ZADD k 1 a", "ZREM k a", [b"k", b"a", b"1"]),
        ("XREAD BLOCK 0 STREAMS k $", "XADD k 5-1 f v", "DEL k", [[b"k", [[b"5-1", [b"f", b"v"]]]]]),
        ("XREAD BLOCK 0 STREAMS k $", "XADD k 5-1 f v", "XTRIM k MAXLEN 0", [[b"k", [[b"5-1", [b"f", b"v"]]]]]),
    ],
)
def test_waiter_is_served_before_the_next_command_empties_its_key(connect, waiting, adding, removing, reply):
    for node in range(3):
        other = connect(node + 1)
        other.ask("DEL", "k")
        wire = block(connect, node, *waiting.split())
        other.socket.sendall(request(*adding.split()) + request(*removing.split()))
        assert wire.read() == reply
        other.read(), other.read()


def test_all_waiters_are_served_before_a_deletion_and_pushes_do_not_wait(ring, connect):
    def entries():
        pages = [http(node, "GET", "/metrics")[1] for node in ring.nodes]
        return sum(int(page.split(b"\nslipring_shard_entries_total ")[1].split()[0]) for page in pages)

    waiters = [block(connect, node, "BRPOP", "k", 0) for node in range(3)]
    other, before = connect(0), entries()
    other.socket.sendall(b"".join(request("LPUSH", "k", number) for number in range(200)) + request("DEL", "k"))
    assert sorted(wire.read() for wire in waiters) == [[b"k", b"0"], [b"k", b"1"], [b"k", b"2"]]
    assert [other.read() for _ in range(201)][-1] == 1
    assert entries() - before < 20


def test_transaction_that_adds_and_removes_data_serves_no_waiter(connect):
    wire, other = block(connect, 1, "BLPOP", "k", 0), connect(2)
    for words in (["MULTI"], ["LPUSH", "k", "hidden"], ["DEL", "k"]):
        other.ask(*words)
    assert other.ask("EXEC") == [1, 1]
    assert other.ask("EVAL", "redis.call('LPUSH', KEYS[1], 'hidden') return redis.call('DEL', KEYS[1])", 1, "k") == 1
    other.ask("LPUSH", "k", "shown")
    assert wire.read() == [b"k", b"shown"]


def test_clients_wake_each_other_on_every_node(connect):
    def echo(wire):
        for _ in range(100):
            wire.ask("LPUSH", "pong", wire.ask("BRPOP", "ping", 0)[1])

    with ThreadPoolExecutor() as pool:
        for node in range(3):
            done, wire = pool.submit(echo, connect(node)), connect(node + 1)
            # `crates/sim/src/strong/latency.rs` asserts that a wake-up precedes the retry after a second.
            for turn in range(100):
                wire.ask("LPUSH", "ping", turn)
                assert wire.ask("BRPOP", "pong", 0) == [b"pong", b"%d" % turn]
            done.result()


def test_time_limit_and_unblock_end_the_wait(connect):
    began = time.monotonic()
    assert connect(0).ask("BLPOP", "k", 0.2) == NO_ARRAY and time.monotonic() - began >= 0.2
    assert connect(1, 3).ask("BLMOVE", "k", "l", "LEFT", "LEFT", 0.003) == ("_", "")
    wire, other = connect(2), connect(2)
    name = wire.ask("CLIENT", "ID")
    for reason, reply in [("TIMEOUT", NO_ARRAY), ("ERROR", ("-", "UNBLOCKED client unblocked via CLIENT UNBLOCK"))]:
        wire.send("BLPOP", "k", 0)
        wait_until("the wait ends", lambda reason=reason: other.ask("CLIENT", "UNBLOCK", name, reason) == 1)
        assert wire.read() == reply


def test_each_entry_of_a_group_goes_to_one_consumer(connect):
    writer = connect(0)
    writer.ask("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    readers = [
        block(connect, node, "XREADGROUP", "GROUP", "g", node, "COUNT", 1, "BLOCK", 0, "STREAMS", "s", ">")
        for node in range(3)
    ]
    added = {writer.ask("XADD", "s", "*", "f", "v") for _ in readers}
    assert {reader.read()[0][1][0][0] for reader in readers} == added
    last = block(connect, 1, "XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "s", ">")
    writer.ask("DEL", "s")
    assert error_of(last.read()).startswith("NOGROUP")


def serve_half(connect, count):
    """Blocks clients on all nodes, and closes every second one. Each of the others must get one element."""
    observers, waiters = [connect(node) for node in range(3)], [connect(node) for node in range(count)]
    half = count // 2
    for wire in waiters:
        wire.send("BLPOP", "k", 0)
    wait_until("all wait", lambda: sum(map(blocked, observers)) == count)
    for wire in waiters[::2]:
        wire.close()
    wait_until("half have gone", lambda: sum(map(blocked, observers)) == half)
    # Single pushes wake one client each, and the last push wakes all others.
    singles = half // 2
    for element in range(singles):
        assert observers[element % 3].ask("RPUSH", "k", element) > 0
    assert observers[0].ask("RPUSH", "k", *range(singles, half + 50)) > 0
    replies = [wire.read() for wire in waiters[1::2]]
    assert [reply for reply in replies if not isinstance(reply, list)] == []
    assert sorted(int(element) for _, element in replies) == list(range(half))
    assert observers[1].ask("LRANGE", "k", 0, -1) == [b"%d" % element for element in range(half, half + 50)]
    assert sum(map(blocked, observers)) == 0


def test_clients_that_vanish_take_no_element(connect):
    serve_half(connect, 300)


def test_ten_thousand_clients_wait_and_half_vanish(ring, connect, record_property):
    strong.let_leaders_settle()
    before, peaks = strong.elections(ring), [node.peak_bytes() for node in ring.nodes]
    serve_half(connect, 10_000)
    grown = max(node.peak_bytes() - peak for node, peak in zip(ring.nodes, peaks, strict=True))
    record_property("figure", f"10,000 blocked clients on three nodes: a node grows by {grown >> 20} MiB at most")
    assert strong.elections(ring) == before and grown < 256 * 2**20


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_node_that_stops_ends_the_waits_of_its_clients(fresh, role):
    number = strong.create(fresh, "jobs")
    leader = strong.leader(fresh, "jobs")
    stopped = leader if role == "leader" else next(node for node in fresh.nodes if node is not leader)
    other = next(node for node in fresh.nodes if node not in (leader, stopped))
    connect = lambda node: Wire(fresh.nodes[node].redis_port, number)
    commands = ["BLPOP k 0", "BLMOVE k taken LEFT LEFT 0", "BZPOPMIN z 3600", "XREAD BLOCK 0 STREAMS s $"]
    waiters = [block(connect, stopped.index, *words.split()) for words in commands]
    survivor = block(connect, other.index, "BLPOP", "k", 0)
    assert stopped.terminate() == 0
    for wire in waiters:
        with contextlib.suppress(ConnectionError):
            assert error_of(wire.read())
        with pytest.raises(ConnectionError):
            wire.read()
    writer = connect(other.index)
    assert [writer.ask("RPUSH", "k", "a", "b"), survivor.read()] == [2, [b"k", b"a"]]
    assert [writer.ask("LRANGE", "k", 0, -1), writer.ask("EXISTS", "taken")] == [[b"b"], 0]


def test_no_acknowledged_job_is_lost_with_the_leader(fresh):
    number = strong.create(fresh, "jobs")
    leader = strong.leader(fresh, "jobs")
    producer, consumer = (Wire(node.redis_port, number) for node in fresh.nodes if node is not leader)

    def consume():
        while consumer.ask("BLMOVE", "jobs", "done", "LEFT", "RIGHT", 0) != b"end":
            pass

    with ThreadPoolExecutor() as pool:
        consumed, acknowledged = pool.submit(consume), []
        for job in range(400):
            if job == 200:
                pool.submit(leader.kill)
            if not error_of(producer.ask("RPUSH", "jobs", job)):
                acknowledged.append(job)
        wait_until("the end is sent", lambda: not error_of(producer.ask("RPUSH", "jobs", "end")))
        consumed.result()
    done = [int(job) for job in producer.ask("LRANGE", "done", 0, -1) if job != b"end"]
    assert done == sorted(set(done)) and set(acknowledged) <= set(done) and len(acknowledged) > 390

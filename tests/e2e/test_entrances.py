"""Commands keep their order and their effects within a pipeline, a transaction or a script.

Each test with `connect` also runs on Redis 7.4, which proves its expectations.
"""

import json
import select

import pytest

import strong
from command_cases import SHA, commands
from command_effects import Client
from conftest import Cluster, http, wait_until
from wire import NO_STRING, OK, Wire


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster(2, ("--default-preset", "strong", "--request-timeout-ms", "30000"))
    strong.wait_until_whole(cluster)
    yield cluster
    cluster.close()


@pytest.fixture(params=["redis", "leader", "follower"])
def connect(request, cluster, redis_7_4):
    """Opens a connection to an empty database."""
    leader = strong.leader(cluster, "default")
    follower = next(node for node in cluster.nodes if node is not leader)
    port = {"redis": redis_7_4, "leader": leader.redis_port, "follower": follower.redis_port}[request.param]
    clients = []

    def connect(protocol=2):
        clients.append(Client(port, 0, protocol))
        return clients[-1]

    assert connect().ask("FLUSHDB") == OK
    yield connect
    for client in clients:
        client.close()


def test_pipeline_keeps_its_order_on_keys_that_a_script_does_not_declare(connect):
    steps = commands("""INCR n; EVAL "return redis.call('GET', 'n')" 0; EVAL "return redis.call('INCR', 'n')" 0
        GET n; MGET n other""")
    expected = []
    for odd in range(1, 100, 2):
        even = b"%d" % (odd + 1)
        expected += [odd, b"%d" % odd, odd + 1, even, [even, NO_STRING]]
    assert connect().pipeline(*steps * 50) == expected


@pytest.mark.parametrize("form", ["{}", "MULTI; {}; EXEC"])
def test_flushall_in_a_script_clears_all_buckets_and_spares_later_writes(connect, form):
    client = connect()
    client.pipeline(*commands("SELECT 1; SET other 1; SELECT 0; SET before 1"))
    for arguments, own, others in [("'FLUSHALL', 'x'", 2, 1), ("'FLUSHALL'", 1, 0)]:
        script = f"""EVAL "redis.pcall({arguments}) return redis.call('SET', 'after', 1)" 0"""
        steps = commands(form.format(script) + "; GET after; DBSIZE; SELECT 1; EXISTS other; SELECT 0")
        assert client.pipeline(*steps)[-5:] == [b"1", own, OK, others, OK]


def test_revisions_follow_the_order_of_a_pipeline(cluster):
    writes = commands("APPEND a x;" * 10 + "SET b 1; SET c 1 EX 1000; MSET d 1 e 1; INCR f; INCR f; SET g 1")
    body = json.dumps({"then": [{"op": "get", "key": key} for key in "abcdefg"]}).encode()
    for node in cluster.nodes:
        Client(node.redis_port, 0, 2).pipeline(*writes)
        results = json.loads(http(node, "POST", "/v1/txn/default", data=body)[1])["results"]
        revisions = [result["revision"] for result in results]
        assert revisions == sorted(revisions)


def test_publish_in_a_script_counts_its_receivers(connect):
    listener = connect()
    listener.ask("SUBSCRIBE", "events")
    connect().ask("PSUBSCRIBE", "ev*")
    client = connect()
    wait_until("the subscribers of earlier tests have left", lambda: client.ask("PUBLISH", "events", "x") == 2)
    assert client.ask("EVAL", "return redis.call('PUBLISH', 'events', 'script')", 0) == 2
    while listener.read() != [b"message", b"events", b"script"]:
        pass


def test_waitaof_replies_with_two_numbers_on_the_cluster_port(cluster):
    """Redisson sends this before it takes a lock."""
    reply = Wire(cluster.nodes[0].cluster_port).ask("WAITAOF", 0, 0, 0)
    assert [type(item) for item in reply] == [int, int]


def test_transaction_runs_commands_on_the_whole_database_in_their_place(connect):
    client = connect()
    steps = commands("MULTI; SET a 1; KEYS *; HSET b f 1; DBSIZE; FLUSHDB; GET a; SET c 1; DBSIZE; EXEC; KEYS *")
    assert client.pipeline(*steps)[-2:] == [[OK, [b"a"], 1, 2, OK, NO_STRING, OK, 1], [b"c"]]


def test_transaction_runs_a_script_that_it_has_loaded(connect):
    steps = commands(f"SCRIPT FLUSH; MULTI; SET a 1; SCRIPT LOAD $script; EVALSHA {SHA} 1 a; EXEC")
    assert connect().pipeline(*steps)[-1] == [OK, SHA.encode(), b"1"]


def test_monitor_shows_the_calls_of_a_script_in_their_place(connect):
    client = connect()
    monitor = connect()
    assert monitor.ask("MONITOR") == OK
    client.pipeline(*commands("EVAL $script 1 a; SET a 1; PING"))
    lines = [monitor.read()[1] for _ in range(3)]
    assert [line.split('"')[1] for line in lines] == ["EVAL", "GET", "SET"]
    assert lines[1].endswith('[0 lua] "GET" "a"')


def test_later_pause_neither_prolongs_nor_shortens_an_earlier_one(connect):
    admin = connect()
    writer = connect()
    try:
        for words in commands("CLIENT PAUSE 100 ALL; CLIENT PAUSE 600000 WRITE; CLIENT PAUSE 0 WRITE"):
            assert admin.ask(*words) == OK
        writer.send("SET", "held", 1)
        assert not select.select([writer.socket], [], [], 0.1)[0]
        assert admin.ask("GET", "held") == NO_STRING
    finally:
        admin.ask("CLIENT", "UNPAUSE")
    assert writer.read() == OK


def test_broadcast_tracking_reports_one_command_in_one_message(connect):
    tracker = connect(protocol=3)
    # A follower may still be applying the deletion of an earlier test's keys.
    prefix = b"%d:" % tracker.socket.getpeername()[1]
    assert tracker.ask("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", prefix) == OK
    assert connect().ask("MSET", prefix + b"a", 1, "other", 1, prefix + b"b", 1) == OK
    _, [name, keys] = tracker.read()
    assert (name, sorted(keys)) == (b"invalidate", [prefix + b"a", prefix + b"b"])


def test_clock_of_a_script_advances(connect):
    script = "local start = os.clock() while os.clock() == start do end return os.clock() > start"
    assert connect().ask("EVAL", script, 0) == 1


def test_later_commands_follow_the_rest_of_a_batch_with_large_replies(connect):
    client = connect()
    page = b"x" * 40_000
    client.ask("RPUSH", "pages", *[page] * 6)
    steps = commands("LPOP pages;" * 6 + "EXISTS pages other; SET pages text; GET pages")
    assert client.pipeline(*steps) == [page] * 6 + [0, OK, b"text"]


def test_long_pause_of_writes_does_not_prolong_a_pause_of_reads(connect):
    admin = connect()
    try:
        assert admin.pipeline(*commands("CLIENT PAUSE 20 ALL; CLIENT PAUSE 600000 WRITE; GET a")) == [OK, OK, NO_STRING]
    finally:
        admin.ask("CLIENT", "UNPAUSE")


def test_pause_within_a_transaction_begins_after_it(connect):
    steps = commands("MULTI; CLIENT PAUSE 600000 WRITE; UNWATCH; PUBLISH nobody x; EXEC; CLIENT UNPAUSE")
    assert connect().pipeline(*steps)[-2:] == [[OK, OK, 0], OK]


def test_commands_of_an_aborted_transaction_leave_no_trace(connect):
    client = connect()
    monitor = connect()
    client.pipeline(*commands("SCRIPT FLUSH; WATCH a; SET a 1; CONFIG RESETSTAT"))
    assert monitor.ask("MONITOR") == OK
    client.pipeline(*commands("MULTI; SCRIPT LOAD $script; INCR a; EXEC"))
    assert [monitor.read()[1].split('"')[1] for _ in range(2)] == ["MULTI", "EXEC"]
    assert client.ask("SCRIPT", "EXISTS", SHA) == [0]
    assert b"cmdstat_incr" not in client.ask("INFO", "commandstats")


def test_client_tracks_a_key_that_its_script_reads_undeclared(connect):
    tracker = connect(protocol=3)
    assert tracker.ask("CLIENT", "TRACKING", "ON") == OK
    assert tracker.ask("EVAL", "return redis.call('EXISTS', 'cached')", 0) == 0
    assert connect().ask("SET", "cached", 1) == OK
    assert tracker.read() == (">", [b"invalidate", [b"cached"]])

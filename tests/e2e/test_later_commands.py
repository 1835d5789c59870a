"""Commands that Redis 7.4 lacks, beside Redis 8.8 and Valkey 9.1. test_command_table.py compares their side effects."""

import random
from contextlib import closing

import pytest
import redis
from test_commands import described

import strong
from backups import running
from command_cases import DIGEST, commands
from conftest import http
from sources import Bucket, servers
from states import fill_siblings, siblings
from test_types import comparable
from typed_commands import command
from wire import NO_ARRAY, NO_STRING, OK, Wire, error_of

OF_REDIS = ["HGETDEL", "HGETEX", "HSETEX", "XACKDEL", "XDELEX", "DELEX", "DIGEST"]
OF_VALKEY = ["DELIFEQ", "MSETEX", "SCRIPT|SHOW"]
LIBRARY = "#!lua name=later\nserver.register_function('ping', function() return server.call('PING') end)"


@pytest.fixture
def source(tmp_path):
    yield from servers(tmp_path)


@pytest.mark.parametrize(("peer", "names"), [("redis-8.8", OF_REDIS), ("valkey-9.1", OF_VALKEY)])
def test_rows_are_those_of_the_peer(cluster, source, peer, names):
    def rows(port):
        client = redis.Redis(port=port, protocol=3, decode_responses=True)
        client.response_callbacks.clear()
        return [described(entry) for entry in client.execute_command("COMMAND", "INFO", *names)]

    assert rows(cluster.nodes[0].redis_port) == rows(source(peer).port)


@pytest.mark.parametrize(
    ("kind", "is_strong"), [("hash", False), ("hash", True), ("stream", True), ("str", False), ("str", True)]
)
def test_random_commands_reply_as_redis_does(ring, source, kind, is_strong):
    database = strong.create(ring, kind) if is_strong else 0
    ours = [Wire(node.redis_port, database) for node in ring.nodes]
    theirs = Wire(source("redis-8.8").port)
    for seed in range(20):
        rng = random.Random(seed)
        assert ours[0].ask("FLUSHDB") == theirs.ask("FLUSHDB") == OK
        for _ in range(120):
            wrong = 1 if rng.random() < 0.2 else 0
            words = command(rng, [f"later {kind}"], wrong)
            # The other commands have the errors of Redis 7.4.
            if not wrong or words[0] in OF_REDIS:
                found, expected = (comparable(words, wire.ask(*words)) for wire in (rng.choice(ours), theirs))
                assert found == expected, (seed, words)


def test_conditional_deletion_compares_the_whole_value(ring):
    for database in (0, strong.create(ring, "locks")):
        one, other = (Wire(node.redis_port, database) for node in ring.nodes[:2])
        long = "x" * 200_000
        assert [one.ask("SET", "long", long), one.ask("APPEND", "long", "y"), one.ask("INCR", "count")] == [
            OK,
            200_001,
            1,
        ]
        assert [other.ask("DELIFEQ", "long", long + end) for end in "zyy"] == [0, 1, 0]
        assert [other.ask("DELIFEQ", "count", value) for value in ("01", "1")] == [0, 1]
        assert one.ask("EXISTS", "long", "count") == 0


def replies(wire, text):
    return [(words, wire.ask(*words)) for words in commands(text)]


@pytest.fixture(scope="module")
def node():
    """One node, whose databases are strong."""
    with running(1, "--profile", "redis") as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def wire(node):
    with closing(Wire(node.redis_port)) as wire:
        assert wire.ask("FLUSHALL") == OK
        yield wire


MALFORMED = {
    "redis-8.8": """SET a 1; SET a 2 IFNE; SET a 2 NX IFNE 1; SET a 2 XX IFDNE 1; SET a 2 IFEQ 1 IFNE 2; SET a 2 IFNE 3 IFNE 1
        SET a 2 IFDEQ 1 EX 0; SET a 2 IFNE 3 PERSIST; SET b 2 IFDNE 1; GETEX a IFNE 1; DELEX a X 1; DELEX c X 1; DELEX a IFDEQ 1
        DELEX a IFEQ 1 2; BITOP ANDOR c a; BITOP DIFF2 c a b; XADD s ACKED ACKED 1 f v; XTRIM s DELREF ACKED MAXLEN 1
        XTRIM s ACKED LIMIT 0; XADD s IDMP p 1 1-1 f v; XADD s IDMPAUTO p 1-* f v; XADD s IDMP '' 1 * f v
        XADD s IDMP p '' * f v; XADD s IDMPAUTO '' * f v; XADD s IDMPAUTO p IDMP p 1 * f v; XADD s NOMKSTREAM IDMP p
        XTRIM s IDMPAUTO p MAXLEN 1; XREAD CLAIM 1 STREAMS s 0; XREADGROUP GROUP g c CLAIM -1 STREAMS s >
        XREADGROUP GROUP g c CLAIM x STREAMS s >; MGET a b c; COMMAND GETKEYSANDFLAGS DELEX a
        COMMAND GETKEYSANDFLAGS DELEX a IFEQ 1; COMMAND GETKEYSANDFLAGS SET a 1 IFNE 2""",
    "valkey-9.1": """MSETEX 0 a 1; MSETEX -1 a 1; MSETEX x a 1; MSETEX 9999999999 a 1; MSETEX 2 a 1 b; MSETEX 1 a 1 b
        MSETEX 1 a 1 NX XX; MSETEX 1 a 1 GET; MSETEX 1 a 1 IFEQ 1; MSETEX 1 a 1 PERSIST; MSETEX 1 a 1 EX x; MSETEX 1 a 1 EX
        MSETEX 1 a 1 EX 9 KEEPTTL; MSETEX 1 a 1 XX EX 9223372036854775807; EXISTS a; MSETEX 1 a 1 EX 1 EX 1000; TTL a
        MSETEX 2 b 1 b 2 NX; GET b; COMMAND GETKEYSANDFLAGS MSETEX 2 a 1 nx 2 NX""",
}


@pytest.mark.parametrize("peer", MALFORMED)
def test_wrong_arguments_get_the_replies_of_the_peer(wire, source, peer):
    assert replies(wire, MALFORMED[peer]) == replies(Wire(source(peer).port), MALFORMED[peer])


def test_claim_delivers_idle_entries_first_as_redis_does(wire, source):
    def run(wire):
        for number in range(1, 8):
            wire.ask("XADD", "s", number, "f", number)
        found = []
        for words, reply in replies(
            wire,
            """XGROUP CREATE s g 0; XREADGROUP GROUP g a COUNT 4 STREAMS s >; XCLAIM s g a 0 1 IDLE 200000
            XCLAIM s g a 0 2 IDLE 400000; XCLAIM s g a 0 3 IDLE 300000; XDEL s 2
            XREADGROUP GROUP g b COUNT 1 CLAIM 100000 STREAMS s >; XREADGROUP GROUP g c COUNT 2 CLAIM 100000 STREAMS s >
            XREADGROUP GROUP g c CLAIM 0 STREAMS s 0; XCLAIM s g a 0 4 IDLE 200000
            XREADGROUP GROUP g d NOACK CLAIM 100000 STREAMS s >; XREADGROUP GROUP g d CLAIM 100000 STREAMS s >
            XPENDING s g - + 9; XINFO GROUPS s""",
        ):
            if words[0] == "XREADGROUP" and reply != NO_ARRAY:
                for entry in reply[0][1]:
                    entry[2:3] = [idle_ms // 100_000 for idle_ms in entry[2:3]]
            found.append((words, comparable(words, reply)))
        return found

    assert run(wire) == run(Wire(source("redis-8.8").port))


def test_blocked_claim_gets_an_entry_that_becomes_idle(wire):
    replies(wire, "XADD s 1 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g a STREAMS s >")
    reply = wire.ask("XREADGROUP", "GROUP", "g", "b", "BLOCK", 0, "CLAIM", 200, "STREAMS", "s", ">")
    [[_, [[entry, _, idle_ms, deliveries]]]] = reply
    assert (entry, deliveries) == (b"1-0", 1) and idle_ms >= 200


def test_repeated_message_of_a_producer_adds_no_entry_as_in_redis(wire, source):
    messages = """IDMP p 1 * f v; IDMP p 1 * f w; IDMP q 1 * f v; MAXLEN 0 IDMP p 1 * f v; IDMPAUTO p * a 1 b 2
        IDMPAUTO p * b 2 a 1; IDMPAUTO p * a 2 b 1; IDMPAUTO p * a 1 a 1; IDMPAUTO p * b 1 b 1; IDMPAUTO p * ab c
        IDMPAUTO p * a bc; MAXLEN 0 * f v; IDMP p 1 * f v"""
    # A stream remembers the last 100 messages of each producer.
    many = [("IDMP", "many", number, "*", "f", "v") for number in [*range(101), 1, 100, 0, 1]]

    def run(wire):
        assert wire.ask("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM") == OK
        ids = [wire.ask("XADD", "s", *words) for words in [*commands(messages), *many, ("IDMP", "q", 1, "*", "f", "v")]]
        assert all(isinstance(one, bytes) for one in ids), ids
        return [ids.index(one) for one in ids], wire.ask("XLEN", "s"), wire.ask("XPENDING", "s", "g")

    assert run(wire) == run(Wire(source("redis-8.8").port))


def test_lua_has_the_name_server_as_in_valkey(wire, source):
    def run(wire):
        script = "return {server == redis, server.call('ECHO', 'x'), (pcall(function() server.call = 1 end))}"
        return [
            wire.ask("EVAL", script, 0),
            wire.ask("FUNCTION", "LOAD", "REPLACE", LIBRARY),
            wire.ask("FCALL", "ping", 0),
        ]

    assert run(wire) == run(Wire(source("valkey-9.1").port))


def test_permissions_cover_each_key_and_name_each_command(node, wire):
    rules = ["on", "nopass", "~own:*", "%R~read:*", "+@string", "+bitop", "+script|show", "-digest"]
    assert wire.ask("ACL", "SETUSER", "later", *rules) == OK
    with closing(Wire(node.redis_port)) as user:
        assert user.ask("AUTH", "later", "any") == OK
        denied = """MSETEX 2 own:a 1 other 2; MSETEX 1 read:a 1; DELEX read:a IFNE x; SET read:a 1 IFNE x; DIGEST own:a
            BITOP ONE own:a other; BITOP ONE read:a own:a"""
        assert [words for words, reply in replies(user, denied) if "NOPERM" not in error_of(reply)] == []
        allowed = "MSETEX 2 own:a other own:b other NX; BITOP DIFF own:c own:a read:a; DELEX own:a; SCRIPT SHOW x"
        assert [reply for _, reply in replies(user, allowed)] == [1, 5, 1, ("-", "NOSCRIPT No matching script.")]


def test_script_show_finds_the_script_of_another_node(cluster):
    one, other = (Wire(node.redis_port) for node in cluster.nodes[:2])
    sha = one.ask("EVAL", "return redis.sha1hex(ARGV[1])", 0, "return 'shown'")
    assert one.ask("EVAL", "return 'shown'", 0) == b"shown"
    assert other.ask("SCRIPT", "SHOW", sha) == b"return 'shown'"


def test_msetex_needs_a_hash_tag_only_for_a_condition_even_with_siblings(cluster):
    siblings = Bucket(cluster.nodes[0], "durable", "--set", "on_conflict=siblings").number
    for database in (0, siblings):
        wire = Wire(cluster.nodes[0].redis_port, database)
        lines = """MSETEX 2 later:a hello later:b 2 EX 1000; DIGEST later:a; MSETEX 2 {later}a 1 {later}b 2 NX
            MSETEX 2 {later}a 3 {later}c 4 XX; MGET {later}a {later}c"""
        assert [reply for _, reply in replies(wire, lines)] == [1, DIGEST.encode(), 1, 0, [b"1", NO_STRING]]
        assert 900 < wire.ask("TTL", "later:b") <= 1000
        assert error_of(wire.ask("MSETEX", 2, "later:a", 1, "later:b", 2, "XX")).startswith("CROSSSLOT")


def test_conditions_use_the_latest_sibling_and_replace_all(cluster):
    node = cluster.nodes[0]
    bucket = Bucket(node, "durable", "--set", "on_conflict=siblings")
    wire = Wire(node.redis_port, bucket.number)

    def ask(lines):
        return [reply for _, reply in replies(wire, lines)]

    fill_siblings(node, bucket.name)
    before = siblings(node, bucket.name)
    failing = f"SET three x IFNE a; SET three x IFDEQ {DIGEST}; DELEX three IFEQ b; DELIFEQ revived a"
    assert ask(failing) == [NO_STRING, NO_STRING, 0, 0]
    # A copy would lose siblings, even in a batch or a transaction with such a command.
    copying = [["DELEX", "three", "IFEQ", "b"], ["RENAME", "three", "{three}2"]]
    client = redis.Redis(port=node.redis_port, db=bucket.number)
    for is_transaction in (False, True):
        pipeline = client.pipeline(transaction=is_transaction)
        for words in copying:
            pipeline.execute_command(*words)
        deleted, renamed = pipeline.execute(raise_on_error=False)
        assert deleted == 0 and "CONFLICT" in str(renamed)
    assert siblings(node, bucket.name) == before

    passing = f"BITOP ONE {{three}}c three; GET {{three}}c; SET three x IFDNE {DIGEST} GET; DELEX revived IFNE a"
    assert ask(passing) == [1, b"a", b"a", 1]
    assert http(node, "GET", f"/v1/kv/{bucket.name}/three")[:2] == (200, b"x")
    assert http(node, "GET", f"/v1/kv/{bucket.name}/revived")[0] == 404
    transaction = "MULTI; SET {t}a 1 IFNE 2; INCR {t}a; DELIFEQ {t}a 2; DELEX {t}a; GET {t}a; EXEC"
    assert ask(transaction)[-1] == [OK, 2, 1, 0, NO_STRING]
    assert "on_conflict=latest" in error_of(wire.ask("HSET", "hash", "field", 1))

"""Hashes, lists, sets, sorted sets and streams in a strong bucket, beside Redis 7.4 and at large sizes."""

import random
import time

import pytest

import strong
from conftest import Cluster, http, wait_until
from typed_commands import KINDS, command
from wire import NO_STRING, OK, Wire, error_of

# Their order is not defined.
UNORDERED = {"SMEMBERS", "SINTER", "SUNION", "SDIFF", "SPOP", "SRANDMEMBER", "HKEYS", "HVALS"}
PAIRED = {"HGETALL", "HRANDFIELD", "ZRANDMEMBER"}
# Fields of XINFO with times, or with the inner structure of Redis.
VARYING = {b"idle", b"inactive", b"seen-time", b"active-time", b"radix-tree-keys", b"radix-tree-nodes"}


@pytest.fixture(scope="module")
def cluster():
    """One node, with a time limit for a slow machine."""
    cluster = Cluster(1, ("--request-timeout-ms", "30000"))
    yield cluster
    cluster.close()


@pytest.fixture(scope="module")
def on_one(cluster):
    return strong.create(cluster, "types")


@pytest.fixture(scope="module", params=[1, 8], ids=["one_shard", "eight_shards"])
def on_three(request, ring):
    return strong.create(ring, f"types{request.param}", f"shards={request.param}")


@pytest.fixture
def client(cluster, on_one):
    wire = Wire(cluster.nodes[0].redis_port, on_one)
    assert wire.ask("FLUSHDB") == OK
    yield wire
    wire.close()


def leaves(reply):
    if isinstance(reply, tuple) and isinstance(reply[1], list):
        return [reply[0], *leaves(reply[1])]
    return [len(reply), *(leaf for item in reply for leaf in leaves(item))] if isinstance(reply, list) else [reply]


def comparable(words, reply):
    """A reply without the parts that may differ."""
    name, flat = words[0], leaves(reply)
    if name == "ZSCAN" and isinstance(reply, list):
        # Redis prints the scores of a large set with 17 digits.
        return reply[0], sorted(zip(reply[1][::2], map(float, reply[1][1::2]), strict=True))
    if name.startswith("GEO") and "COUNT" in words and isinstance(reply, list):
        # Redis chooses any of the places with one distance.
        return [place[1:] if isinstance(place, list) else None for place in reply]
    if name in UNORDERED | PAIRED | {"SSCAN", "HSCAN"}:
        return sorted(flat, key=repr)
    if name == "XINFO":
        is_time = [
            before in VARYING or (isinstance(leaf, int) and leaf > 10**12)
            for before, leaf in zip([0, *flat], flat, strict=False)
        ]
        return [leaf if leaf == -1 or not varies else "varies" for leaf, varies in zip(flat, is_time, strict=True)]
    if name == "XPENDING" and len(words) > 3 and isinstance(reply, list):
        return [[entry, owner, count] for entry, owner, _, count in reply]
    return reply


def is_comparable(words):
    """Some wrong arguments give a random or endless reply, or a time to live that has run on."""
    third = words[2] if len(words) > 2 else None
    draws = words[0] in {"SPOP", "SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER"} and third not in ("100", "0", "x")
    lives = words[0] in {"HEXPIRE", "HPEXPIRE"} and third == "1"
    # Redis adds with more digits than a double has, and prints the error of that.
    rounds = "INCRBYFLOAT" in words[0] and len(words[-1]) > 10
    # A range of names has a meaning only if all scores are equal.
    is_lexical = words[1].startswith("lexset")
    is_mixed = (is_lexical and words[0] == "ZADD" and set(words[2::2]) != {"0"}) or (
        not is_lexical and "LEX" in " ".join(words)
    )
    # Redis 7.4 cuts this index to 32 bits, and checks the range of BITCOUNT earlier than Redis 7.0.
    is_quirk = (words[0] in {"LSET", "LINDEX"} and len(third or "") > 10) or (
        words[0] == "BITCOUNT" and third is not None
    )
    # A cursor has its meaning only on its server.
    return not (draws or lives or rounds or is_mixed or is_quirk or (words[0].endswith("SCAN") and third != "0"))


def together(wire, commands):
    for words in [["MULTI"], *commands, ["EXEC"]]:
        wire.send(*words)
    return [wire.read() for _ in range(len(commands) + 2)]


def run(wire, words, form):
    """Runs a command alone, in a script or in a transaction. A blocking command does not wait in the last two."""
    if form == "script":
        return wire.ask("EVAL", "return redis.pcall(unpack(ARGV))", 0, *words)
    if form == "transaction" or (words[0].startswith("B") and not words[0].startswith("BIT")):
        _, queued, done = together(wire, [words])
        return done[0] if isinstance(done, list) else (queued, done)
    return wire.ask(*words)


def first_difference(ours, theirs, seed, count, first=("PING",)):
    rng = random.Random(seed)
    kinds = rng.choice([KINDS, ["stream"], ["zset", "lexset", "set"], ["hash", "str"], ["list", "str"], ["geo", "hll"]])
    assert [ours[0].ask("FLUSHDB"), theirs.ask("FLUSHDB")] == [OK, OK]
    assert ours[0].ask(*first) == theirs.ask(*first)
    history = []
    while len(history) < count:
        words, form = command(rng, kinds, wrong=0.15), rng.choice(["alone"] * 4 + ["script", "transaction"])
        if len(words) > 1 and not is_comparable(words):
            continue
        history.append(words)
        replies = [comparable(words, run(wire, words, form)) for wire in (rng.choice(ours), theirs)]
        if replies[0] != replies[1]:
            return (
                seed,
                form,
                words,
                *replies,
                [earlier for earlier in history if words[1:2] and words[1] in earlier][-12:],
            )
    return None


@pytest.mark.parametrize("shards", [1, 8])
@pytest.mark.parametrize("protocol", [2, 3])
def test_random_commands_reply_as_redis_does(cluster, redis_7_4, protocol, shards):
    # These rules move many of the keys, which must change no reply.
    together = "*1,*a|*2" * (protocol == 3)
    number = strong.create(cluster, f"random{protocol}-{shards}", f"shards={shards}", f"together={together}")
    ours, theirs = [Wire(cluster.nodes[0].redis_port, number, protocol)], Wire(redis_7_4, 0, protocol)
    for seed in range(12 * protocol, 12 * protocol + 12):
        assert first_difference(ours, theirs, seed, 400) is None


@pytest.mark.parametrize("protocol", [2, 3])
def test_random_commands_reply_alike_on_three_nodes(ring, on_three, redis_7_4, protocol):
    ours, theirs = [Wire(node.redis_port, on_three, protocol) for node in ring.nodes], Wire(redis_7_4, 0, protocol)
    for seed in range(100 * protocol, 100 * protocol + 4):
        assert first_difference(ours, theirs, seed, 300) is None


def events_of(port, database, commands):
    wire, listener = Wire(port, database), Wire(port, database)
    assert [wire.ask("FLUSHDB"), wire.ask("CONFIG", "SET", "notify-keyspace-events", "EAn")] == [OK, OK]
    listener.ask("PSUBSCRIBE", f"__keyevent@{database}__:*")
    for words in [*commands, ["SET", "end", "1"]]:
        run(wire, words, "alone")
    events = []
    while events[-1:] != [(b"set", b"end")]:
        _, _, channel, key = listener.read()
        events.append((channel.split(b":")[1], key))
    assert wire.ask("CONFIG", "SET", "notify-keyspace-events", "") == OK
    return events


def test_key_events_are_those_of_redis(cluster, on_one, redis_7_4):
    rng = random.Random(1)
    commands = [command(rng, KINDS[1:], wrong=0) for _ in range(1500)]
    # Redis reports these in other ways, which docs/reference/redis.md lists.
    commands = [
        words
        for words in commands
        if "STORE" not in " ".join(words) and "MOVE" not in words[0] and "POPLPUSH" not in words[0]
    ]
    assert events_of(cluster.nodes[0].redis_port, on_one, commands) == events_of(redis_7_4, 0, commands)


def fill(wire, size):
    for first in range(0, size, 1000):
        numbers = range(first, min(first + 1000, size))
        pairs = [word for number in numbers for word in (number, f"member {number}")]
        for words in (["HSET", "h", *pairs], ["ZADD", "z", *pairs], ["SADD", "s", *numbers], ["RPUSH", "l", *numbers]):
            assert not error_of(wire.ask(*words))
    assert (
        wire.ask("EVAL", "for i = 1, ARGV[1] do redis.call('XADD', 'x', i, 'field', i) end", 0, min(size, 2000))
        == NO_STRING
    )


def content(wire):
    reads = [
        ["HGETALL", "h"],
        ["ZRANGE", "z", 0, -1, "WITHSCORES"],
        ["SMEMBERS", "s"],
        ["LRANGE", "l", 0, -1],
        ["XINFO", "STREAM", "x", "FULL", "COUNT", 0],
    ]
    return [comparable(words, wire.ask(*words)) for words in [*reads, ["HPEXPIRETIME", "h", "FIELDS", 2, 1, 2]]]


@pytest.mark.parametrize("size", [5, 3000])
def test_dumps_of_each_type_go_to_redis_and_back(client, redis_7_4, size):
    theirs = Wire(redis_7_4)
    theirs.ask("FLUSHDB")
    fill(client, size)
    client.ask("XGROUP", "CREATE", "x", "group", 0)
    client.ask("XREADGROUP", "GROUP", "group", "worker", "COUNT", 3, "STREAMS", "x", ">")
    assert client.ask("HEXPIREAT", "h", 4_000_000_000, "FIELDS", 1, 2) == [1]
    before = content(client)
    for source, target in [(client, theirs), (theirs, client)]:
        for key in "hzslx":
            assert target.ask("RESTORE", key, 0, source.ask("DUMP", key), "REPLACE") == OK
        assert content(target) == before
    damaged = client.ask("DUMP", "z")[:-12] + bytes(12)
    assert error_of(client.ask("RESTORE", "new", 0, damaged)) == "ERR DUMP payload version or checksum are wrong"


def test_large_keys_survive_renaming_and_a_restart(cluster):
    node, number = cluster.nodes[0], strong.create(cluster, "large")
    wire = Wire(node.redis_port, number)
    fill(wire, 20_000)
    before = content(wire)
    for key in "hzslx":
        assert [wire.ask("RENAME", key, "other"), wire.ask("COPY", "other", key), wire.ask("DEL", "other")] == [
            OK,
            1,
            1,
        ]
    node.kill()
    node.start()
    strong.wait_until_whole(cluster)
    wire = Wire(node.redis_port, number)
    assert content(wire) == before
    assert [wire.ask("DBSIZE"), wire.ask("SCAN", 0, "COUNT", 1000, "TYPE", "zset")] == [5, [b"0", [b"z"]]]
    assert [wire.ask("DEL", "h", "z", "s"), wire.ask("SET", "l", "v"), wire.ask("PEXPIRE", "x", 1)] == [3, OK, 1]
    # After a restart, a single node removes an expired key only when a client asks for it.
    wait_until("the stream has expired", lambda: wire.ask("EXISTS", "x") == 0)
    wait_until("their pages are gone", lambda: strong.bucket(node, "large")["shards"][0]["bytes"] < 1000)


def test_members_of_a_megabyte_work_and_replies_have_a_limit(client):
    members = [bytes([65 + number]) * 2**22 for number in range(20)]
    for member in members:
        assert [
            client.ask("SADD", "s", member),
            client.ask("ZADD", "z", 1, member),
            client.ask("HSET", "h", member, 1),
        ] == [1, 1, 1]
    assert [client.ask("ZRANK", "z", members[7]), client.ask("SISMEMBER", "s", members[9])] == [7, 1]
    for words in (["SMEMBERS", "s"], ["HRANDFIELD", "h", -(2**62)], ["ZPOPMIN", "z", 20]):
        assert "more than 72 MiB; nothing was done" in error_of(client.ask(*words))
    assert [client.ask("ZCARD", "z"), error_of(client.ask("ZADD", "z", "nan", "m"))] == [
        20,
        "ERR value is not a valid float",
    ]


def test_set_beyond_the_reply_limit_is_read_in_parts(record_property):
    # Each member takes 56 bytes of a reply, so all take a little more than 72 MiB.
    size, step = 1_350_000, 50_000
    cluster = Cluster(3, ("--request-timeout-ms", "60000"))
    try:
        number = strong.create(cluster, "huge")
        wires = [Wire(node.redis_port, number) for node in cluster.nodes]
        strong.let_leaders_settle()
        elections = strong.elections(cluster)
        for first in range(0, size, step):
            assert wires[0].ask("SADD", "s", *(b"%049d" % member for member in range(first, first + step))) == step
        peaks = [node.peak_bytes() for node in cluster.nodes]
        for wire in wires * 5:
            assert "the reply has more than 72 MiB; nothing was done" in error_of(wire.ask("SMEMBERS", "s"))
        grown = max(node.peak_bytes() - peak for node, peak in zip(cluster.nodes, peaks, strict=True))
        record_property("figure", f"15 refused SMEMBERS raise the peak memory of a node by {grown >> 20} MiB at most")
        assert grown < 7 * 72 * 2**20
        cursor, members = None, []
        while cursor != b"0":
            cursor, part = wires[1].ask("SSCAN", "s", cursor or 0, "COUNT", step)
            members += map(int, part)
        assert sorted(members) == list(range(size))
        assert [wires[2].ask("SCARD", "s"), wires[2].ask("SADD", "s", "more")] == [size, 1]
        assert strong.elections(cluster) == elections
    finally:
        cluster.close()


def test_hash_goes_with_its_last_field(client):
    client.ask("HSET", "h", "a", 1, "b", 2)
    assert client.ask("HPEXPIRE", "h", 50, "FIELDS", 1, "a") == [1]
    time.sleep(0.06)
    assert [client.ask("HGETALL", "h"), client.ask("HPEXPIRE", "h", 50, "FIELDS", 1, "b")] == [[b"b", b"2"], [1]]
    wait_until("the key is gone", lambda: client.ask("DBSIZE") == 0)


def test_watch_sees_a_change_of_any_member(cluster, on_one, client):
    client.ask("HSET", "h", *range(2000))
    assert client.ask("WATCH", "h") == OK
    Wire(cluster.nodes[0].redis_port, on_one).ask("HSET", "h", 500, "new")
    assert together(client, [["HDEL", "h", 0]])[-1] == ("*", "-1")
    assert client.ask("HLEN", "h") == 1000


def test_other_ports_refuse_a_collection_and_can_replace_it(cluster, client):
    client.ask("RPUSH", "list", *range(2000))
    status, body, _ = http(cluster.nodes[0], "GET", "/v1/kv/types/list")
    assert status == 400 and b"is a hash, list" in body
    assert http(cluster.nodes[0], "PUT", "/v1/kv/types/list", data=b"text")[0] < 300
    assert client.ask("GET", "list") == b"text"


def test_quorum_bucket_names_the_way_to_a_strong_one(cluster):
    wire = Wire(cluster.nodes[0].redis_port)
    for words in (["LPUSH", "l", 1], ["XADD", "x", "*", "f", "v"], ["FCALL", "f", 0], ["FUNCTION", "LIST"]):
        assert "slipring bucket convert default --preset strong" in error_of(wire.ask(*words))
    assert error_of(together(wire, [["SET", "k", 1], ["LPUSH", "l", 1]])[-1]).startswith("EXECABORT")
    assert wire.ask("GET", "k") == NO_STRING

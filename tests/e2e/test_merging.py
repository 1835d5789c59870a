"""Hashes, sets, sorted sets, HyperLogLogs and scripts in quorum buckets and caches."""

import json
import random
import re
import time

import pytest

import strong
from conftest import SOON, Cluster, http, slipring, wait_until, with_preset
from cutting import CuttableCluster, host
from test_types import comparable, is_comparable, run, together
from typed_commands import KINDS, command
from wire import NO_STRING, OK, Wire, error_of

MERGING = [kind for kind in KINDS if kind not in ("list", "stream")]
KEY = re.compile(f"({'|'.join(KINDS)})[12]")


@pytest.fixture(scope="module")
def alone():
    cluster = Cluster(1, ("--request-timeout-ms", "30000"))
    yield cluster
    cluster.close()


def create(cluster, name, *arguments):
    slipring("bucket", "create", name, *with_preset(arguments), node=cluster.nodes[0])
    for node in cluster.nodes:
        wait_until("each node knows the bucket", lambda node=node: strong.bucket(node, name))
    cluster.wait_until_whole()
    return strong.bucket(cluster.nodes[0], name)["number"]


def is_for_quorum(words):
    """Whether a command needs no order of writes, and uses only the keys that it names."""
    blocks = words[0].startswith("BZ")
    return not (blocks or (words[0].startswith("SORT") and {"BY", "GET", "STORE"} & set(words)))


def first_difference(ours, theirs, seed, count):
    rng = random.Random(seed)
    kinds = rng.choice([MERGING, ["zset", "lexset", "set"], ["hash", "str"], ["geo", "hll"], ["set", "str"]])
    tag, history = f"{{{seed}}}", []
    assert theirs.ask("FLUSHDB") == OK
    while len(history) < count:
        words, form = command(rng, kinds, wrong=0.15), rng.choice(["alone"] * 4 + ["script", "transaction"])
        if not is_for_quorum(words) or (len(words) > 1 and not is_comparable(words)):
            continue
        words = [tag + word if KEY.fullmatch(word) else word for word in words]
        keys = theirs.ask("COMMAND", "GETKEYS", *words)
        keys = keys if isinstance(keys, list) else []
        if not all(key.startswith(tag.encode()) for key in keys):
            continue
        history.append(words)
        script = ["EVAL", "return redis.pcall(unpack(ARGV))", len(keys), *keys, *words]
        replies = [
            comparable(
                words, wire.ask(*script) if form == "script" and keys else run(wire, words, form.replace("script", ""))
            )
            for wire in (rng.choice(ours), theirs)
        ]
        if replies[0] != replies[1]:
            return seed, form, words, *replies, [earlier for earlier in history if words[1] in earlier][-12:]
    return None


@pytest.mark.parametrize("database", [0, 1], ids=["default", "cache"])
def test_random_commands_reply_as_redis_does(alone, redis_7_4, database):
    protocol = 2 + database
    ours, theirs = [Wire(alone.nodes[0].redis_port, database, protocol)], Wire(redis_7_4, 0, protocol)
    for seed in range(12 * database, 12 * database + 12):
        assert first_difference(ours, theirs, seed, 400) is None


@pytest.mark.parametrize("protocol", [2, 3])
def test_random_commands_reply_alike_on_three_nodes(cluster, redis_7_4, protocol):
    ours, theirs = [Wire(node.redis_port, 0, protocol) for node in cluster.nodes], Wire(redis_7_4, 0, protocol)
    for seed in range(100 * protocol, 100 * protocol + 6):
        assert first_difference(ours, theirs, seed, 300) is None


def ask_until_done(wire, *words):
    """Repeats a command while it is refused without an effect."""
    replies = []

    def is_answered():
        replies.append(wire.ask(*words))
        return not error_of(replies[-1]).startswith("NOREPLICAS")

    wait_until(f"{words[0]} is answered", is_answered)
    assert not error_of(replies[-1]), words
    return replies[-1]


def content(wire):
    return {
        "hash": dict(zip(*[iter(wire.ask("HGETALL", "h"))] * 2, strict=True)),
        "set": sorted(wire.ask("SMEMBERS", "s")),
        "ranks": wire.ask("ZRANGE", "z", 0, -1),
        "emptied": wire.ask("SMEMBERS", "emptied"),
        "deleted": wire.ask("HGETALL", "deleted"),
        "visitors": wire.ask("PFCOUNT", "visitors"),
        "places": wire.ask("GEOSEARCH", "places", "FROMLONLAT", 14, 38, "BYRADIUS", 500, "km", "ASC"),
        "mixed": [wire.ask("TYPE", "mixed"), wire.ask("SMEMBERS", "mixed")],
    }


def test_both_sides_of_a_cut_keep_their_writes():
    cluster = CuttableCluster(2)
    try:
        number = create(cluster, "both", "--set", "replicas=2", "--set", "read_acks=1", "--set", "write_acks=1")
        one, other = (Wire(node.redis_port, number, host=host(node.index)) for node in cluster.nodes)
        before = [
            ["HSET", "h", "kept", 1, "gone", 1, "n", 10],
            ["SADD", "s", "again", "gone"],
            ["ZADD", "z", 2, "b"],
            ["SADD", "emptied", "old"],
            ["HSET", "deleted", "old", 1],
            ["PFADD", "visitors", "a"],
        ]
        on_one = [
            ["HSET", "h", "left", 1],
            ["HINCRBY", "h", "n", 3],
            ["SADD", "s", "again"],
            ["ZADD", "z", 3, "c"],
            ["SADD", "emptied", "new"],
            ["HSET", "deleted", "new", 1],
            ["PFADD", "visitors", "b", "c"],
            ["GEOADD", "places", 13.36, 38.11, "Palermo"],
            ["HSET", "mixed", "field", 1],
        ]
        on_other = [
            ["HDEL", "h", "gone"],
            ["EVAL", "return redis.call('HINCRBY', KEYS[1], 'n', 4)", 1, "h"],
            ["SREM", "s", "again", "gone"],
            ["ZADD", "z", 1, "a"],
            ["SREM", "emptied", "old"],
            ["DEL", "deleted"],
            ["PFADD", "visitors", "c", "d"],
            ["GEOADD", "places", 15.08, 37.5, "Catania"],
            ["SADD", "mixed", "member"],
        ]
        for words in before:
            ask_until_done(one, *words)
        cluster.wait_until_repaired()
        with cluster.cut([cluster.nodes, cluster.nodes[::-1]]):
            for node in cluster.nodes:
                nodes = lambda node=node: json.loads(http(node, "GET", "/v1/cluster")[1])["nodes"]
                wait_until(
                    "the other node is away", lambda nodes=nodes: not all(peer["is_connected"] for peer in nodes())
                )
            for wire, commands in [(one, on_one), (other, on_other)]:
                for words in commands:
                    ask_until_done(wire, *words)
            assert [one.ask("HGET", "h", "n"), other.ask("HGET", "h", "n")] == [b"13", b"14"]
        merged = {
            "hash": {b"kept": b"1", b"left": b"1", b"n": b"17"},
            "set": [b"again"],
            "ranks": [b"a", b"b", b"c"],
            "emptied": [b"new"],
            "deleted": [b"new", b"1"],
            "visitors": 4,
            "places": [b"Palermo", b"Catania"],
            "mixed": [("+", "set"), [b"member"]],
        }
        cluster.wait_until_whole()
        wait_until("the copies have merged", lambda: content(one) == content(other) == merged)
    finally:
        cluster.close()


def test_counts_of_large_keys_follow_each_failover(fresh):
    size, wire = 20_000, Wire(fresh.nodes[0].redis_port)
    for first in range(0, size, 1000):
        assert wire.ask("ZADD", "z", *(word for n in range(first, first + 1000) for word in (n, f"m{n}"))) == 1000
    for turn, node in enumerate(fresh.nodes):
        wire = Wire(fresh.nodes[turn - 1].redis_port)
        assert ask_until_done(wire, "ZCARD", "z") == size - turn
        node.kill()
        assert ask_until_done(wire, "ZPOPMIN", "z") == [b"m%d" % turn, b"%d" % turn]
        assert ask_until_done(wire, "ZRANK", "z", "m10000") == 10_000 - turn - 1
        node.start()
        fresh.wait_until_whole()
    assert ask_until_done(wire, "ZRANGE", "z", -2, -1) == [b"m19998", b"m19999"]
    assert [wire.ask("DEL", "z"), wire.ask("ZADD", "z", 1, "new")] == [1, 1]
    # The replicas first compare the deleted members, which can outlast one request on a busy machine.
    assert ask_until_done(wire, "ZCARD", "z") == 1


def test_cache_counts_a_small_hash_as_one_record(alone):
    wire = Wire(alone.nodes[0].redis_port, create(alone, "packed", "--preset", "cache", "--set", "max_bytes=1MiB"))
    for key in range(1500):
        assert wire.ask("HSET", key, *(word for field in range(10) for word in (field, f"value {field}"))) == 10
    assert wire.ask("DBSIZE") == 1500


def test_keys_grow_and_shrink_across_the_packed_size_and_restarts(alone):
    [node] = alone.nodes
    number = create(alone, "resized")
    expected = {key: set() for key in range(40)}
    rng = random.Random(1)
    for stop in (node.terminate, node.kill, node.terminate):
        wire = Wire(node.redis_port, number)
        for key in rng.choices(list(expected), k=300):
            members = set(rng.sample(range(60), rng.randint(1, 25)))
            name = rng.choice(["SADD", "SREM"])
            changed = members - expected[key] if name == "SADD" else members & expected[key]
            assert ask_until_done(wire, name, key, *members) == len(changed)
            expected[key] ^= changed
        stop()
        node.start()
        wire = Wire(node.redis_port, number)
        assert {key: set(map(int, ask_until_done(wire, "SMEMBERS", key))) for key in expected} == expected


def test_cache_evicts_whole_keys(alone):
    wire = Wire(alone.nodes[0].redis_port, create(alone, "small", "--preset", "cache", "--set", "max_bytes=2MB"))
    for key in range(400):
        assert wire.ask("HSET", key, *(word for field in range(20) for word in (field, "x" * 500))) == 20
    sizes = [wire.ask("HLEN", key) for key in range(400)]
    assert set(sizes) == {0, 20}
    assert [wire.ask("EXISTS", key) for key in range(400)] == [size // 20 for size in sizes]


@pytest.mark.parametrize("replicas", [2, 3])
def test_replica_serves_no_part_of_an_evicted_key(fresh, replicas):
    """Each write adds five fields. A reply may lack the writes before an eviction, but no later one and no part of one."""
    number = create(fresh, "small", "--preset", "cache", "--set", "max_bytes=1MiB", "--set", f"replicas={replicas}")
    wires, rng = [Wire(node.redis_port, number) for node in fresh.nodes], random.Random(replicas)
    written, lacking = dict.fromkeys(range(60), 0), set()

    def is_current(wire, key):
        count = written[key]
        listed = sorted(map(int, ask_until_done(wire, "HKEYS", key)))
        values = ask_until_done(wire, "HMGET", key, *range(count + 1))
        replies = [listed, [field for field, value in enumerate(values) if value != NO_STRING]]
        for fields in replies:
            first = min(fields, default=0)
            assert fields == list(range(first, first + len(fields))) and first % 5 == len(fields) % 5 == 0, key
            lacking.add("earlier" if first else "none" if fields else "all")
        return all(fields[-1] == count - 1 for fields in replies if fields)

    def check(key):
        for wire in wires:
            # One replica acknowledges a write, so the others may have it later.
            wait_until("the reply has the last write", lambda wire=wire: is_current(wire, key), timeout=SOON)

    def work(turns):
        for key in rng.choices(list(written), k=turns):
            pairs = [word for field in range(5) for word in (written[key] + field, "x" * 1500)]
            assert ask_until_done(rng.choice(wires), "HSET", key, *pairs) == 5
            written[key] += 5
            check(rng.choice(list(written)))

    work(600)
    # Other replicas now run the commands of this node, with the keys that they have kept.
    assert fresh.nodes[2].terminate() == 0
    wires.pop()
    # A gap needs two evictions of one key after the change of its coordinator.
    work(2500)
    for key in written:
        check(key)
    assert lacking == {"none", "earlier", "all"}


HASH, COUNTER = (["HSET", "old", 1], ["HGET", "old"]), (["INCRBY", 7], ["GET"])
ENDINGS = {
    "hash, DEL": (*HASH, [["DEL"]], NO_STRING),
    "hash, DEL and HSET": (*HASH, [["DEL"], ["HSET", "new", 1]], NO_STRING),
    "hash, SET and DEL": (*HASH, [["SET", "new"], ["DEL"]], NO_STRING),
    "counter, DEL": (*COUNTER, [["DEL"]], NO_STRING),
    "counter, SET": (*COUNTER, [["SET", 5]], b"5"),
}


@pytest.mark.parametrize(("write", "read", "ending", "new"), ENDINGS.values(), ids=ENDINGS)
def test_new_coordinator_ends_a_key_that_it_has_evicted(fresh, write, read, ending, new):
    """Reads keep the keys on one node, and the other node evicts them. It has then forgotten the writes of the third one."""
    number = create(fresh, "small", "--preset", "cache", "--set", "max_bytes=1MiB", "--set", "replicas=3")
    forgetting, keeping = (Wire(node.redis_port, number) for node in fresh.nodes[:2])

    def each(wire, name, *words):
        return [ask_until_done(wire, name, key, *words) for key in range(60)]

    each(keeping, *write)
    wait_until("a replica has all keys", lambda: NO_STRING not in each(keeping, *read))
    assert fresh.nodes[2].terminate() == 0
    for filler in range(300):
        assert ask_until_done(keeping, "SET", f"filler:{filler}", "x" * 10_000) == OK
        if filler % 10 == 0:
            each(keeping, *read)
    assert each(forgetting, *read).count(NO_STRING) > 10 + each(keeping, *read).count(NO_STRING)
    for words in ending:
        each(forgetting, *words)

    def is_ended():
        return all(reply in (new, NO_STRING) for wire in (keeping, forgetting) for reply in each(wire, *read))

    wait_until("no node has an old value", is_ended, timeout=SOON)


def test_long_members_work_and_move_with_their_key(cluster):
    wire, members = Wire(cluster.nodes[0].redis_port), [b"x" * size for size in (4000, 4001, 5000, 2**20)]
    for score, member in enumerate(members):
        assert [wire.ask("ZADD", "{l}z", score, member), wire.ask("HINCRBY", "{l}h", member, score)] == [1, score]
    assert [wire.ask("RENAME", "{l}z", "{l}moved"), wire.ask("ZREM", "{l}moved", members[2])] == [OK, 1]
    assert wire.ask("ZRANGE", "{l}moved", 0, -1) == [members[0], members[1], members[3]]
    assert wire.ask("HMGET", "{l}h", *members) == [b"0", b"1", b"2", b"3"]


def test_keys_and_fields_expire(cluster):
    wire = Wire(cluster.nodes[1].redis_port)
    assert [wire.ask("HSET", "fields", "a", 1, "b", 2), wire.ask("SADD", "brief", "old")] == [2, 1]
    assert [wire.ask("HPEXPIRE", "fields", 50, "FIELDS", 1, "a"), wire.ask("PEXPIRE", "brief", 50)] == [[1], 1]
    time.sleep(0.1)
    assert [wire.ask("HGETALL", "fields"), wire.ask("HINCRBY", "fields", "a", 5)] == [[b"b", b"2"], 5]
    assert [wire.ask("SADD", "brief", "new"), wire.ask("SMEMBERS", "brief"), wire.ask("TTL", "brief")] == [
        1,
        [b"new"],
        -1,
    ]


def test_transaction_and_script_are_all_or_nothing(cluster):
    wire = Wire(cluster.nodes[2].redis_port)
    commands = [["SET", "{t}s", 1], ["HSET", "{t}h", "f", 1], ["EXPIRE", "{t}h", 100], ["SMOVE", "{t}none", "{t}a", 1]]
    assert together(wire, commands)[-1] == [OK, 1, 1, 0]
    refused = [
        ("redis.call('GET', 'undeclared')", "only the keys that it declares"),
        ("redis.call('KEYS', '*')", "only the keys that it declares"),
        ("redis.call('LPUSH', KEYS[2], 1)", "slipring bucket convert NAME --preset strong"),
        ("while true do end", "stopped after"),
    ]
    for script, reason in refused:
        assert reason in error_of(wire.ask("EVAL", "redis.call('HDEL', KEYS[1], 'f') " + script, 2, "{t}h", "{t}l"))
    assert "preset strong" in error_of(wire.ask("BZPOPMIN", "{t}z", 1))
    assert error_of(wire.ask("EVAL", "return 1", 2, "a", "b")).startswith("CROSSSLOT")
    assert [wire.ask("HGET", "{t}h", "f"), wire.ask("GET", "{t}l")] == [b"1", NO_STRING]


def test_bucket_with_siblings_says_why_it_has_none(alone):
    wire = Wire(alone.nodes[0].redis_port, create(alone, "siblings", "--set", "on_conflict=siblings"))
    assert "because it keeps siblings" in error_of(wire.ask("HSET", "h", "f", 1))


def test_transaction_reads_and_deletes_a_set_that_is_too_large_for_single_removals():
    cluster = Cluster(2, ("--request-timeout-ms", "30000"))
    try:
        one, other = (Wire(node.redis_port) for node in cluster.nodes)
        for first in range(0, 51_000, 1_000):
            assert one.ask("SADD", "large", *range(first, first + 1_000)) == 1_000
        assert one.ask("MULTI") == OK
        one.ask("SCARD", "large")
        one.ask("DEL", "large")
        assert one.ask("EXEC") == [51_000, 1]
        assert other.ask("EXISTS", "large") == 0
        assert other.ask("SADD", "large", 7) == 1
        assert one.ask("SMEMBERS", "large") == [b"7"]
    finally:
        cluster.close()

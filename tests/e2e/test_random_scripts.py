"""Random Lua scripts in a strong bucket beside Redis 7.4: the same replies, the same errors and the same data."""

import pytest

import strong
from conftest import Cluster
from random_scripts import HEAD, Scripts
from test_types import comparable, is_comparable
from wire import OK, Wire, error_of

READS = {
    "string": ["GET"],
    "hash": ["HGETALL"],
    "list": ["LRANGE", 0, -1],
    "set": ["SMEMBERS"],
    "zset": ["ZRANGE", 0, -1, "WITHSCORES"],
}


@pytest.fixture(scope="module", params=[(1, 1), (3, 1), (3, 8)], ids=["one_node", "three_nodes", "eight_shards"])
def bucket(request):
    """The ports of all nodes, and the number of a strong bucket."""
    nodes, shards = request.param
    settings = [f"shards={shards}", "together=*1,*s|*h" if shards > 1 else "together="]
    cluster = Cluster(nodes, ("--request-timeout-ms", "30000"))
    try:
        yield [node.redis_port for node in cluster.nodes], strong.create(cluster, "random", *settings)
    finally:
        cluster.close()


def value_of(wire, key):
    kind = wire.ask("TYPE", key)[1]
    if kind == "stream":
        words = ["XINFO", "STREAM", key, "FULL", "COUNT", 0]
    elif key.startswith(b"hll") and not error_of(wire.ask("PFCOUNT", key)):
        # The bytes of a HyperLogLog have a cached count.
        words = ["PFCOUNT", key]
    else:
        words = [READS[kind][0], key, *READS[kind][1:]]
    return kind, wire.ask("PEXPIRETIME", key), comparable(words, wire.ask(*words))


def data_of(wire):
    return {key: value_of(wire, key) for key in wire.ask("KEYS", "*")}


def compare(bucket, redis_port, protocol, seeds):
    ports, number = bucket
    ours, theirs = [Wire(port, number, protocol) for port in ports], Wire(redis_port, 0, protocol)
    errors = keys = 0
    for seed in seeds:
        assert [ours[0].ask("FLUSHDB"), theirs.ask("FLUSHDB")] == [OK, OK]
        scripts = Scripts(seed, is_comparable)
        for turn in range(100):
            script = scripts.script()
            found, expected = (
                wire.ask("EVAL", script, 1, "key", "argument") for wire in (ours[turn % len(ours)], theirs)
            )
            assert found == expected, f"seed {seed}, script {turn}:\n{script.removeprefix(HEAD)}"
            errors += bool(error_of(expected))
        data = data_of(theirs)
        assert data_of(ours[-1]) == data, f"seed {seed}"
        keys += len(data)
    # A mistake in the generator could make all scripts fail alike.
    assert 0 < errors < 50 * len(seeds) and keys > len(seeds)


@pytest.mark.parametrize("protocol", [2, 3])
def test_random_scripts_reply_as_in_redis(bucket, redis_7_4, protocol):
    first = 10 * protocol + 100 * len(bucket[0])
    compare(bucket, redis_7_4, protocol, range(first, first + 3))


@pytest.mark.parametrize("protocol", [2, 3])
def test_many_random_scripts_reply_as_in_redis(bucket, redis_7_4, protocol):
    first = 1000 * protocol + 10_000 * len(bucket[0])
    compare(bucket, redis_7_4, protocol, range(first, first + 50))

"""Commands that Redis 7.4 lacks, beside Redis 8.8 and Valkey 9.1. test_command_table.py compares their side effects."""

import random

import pytest
import redis
from test_commands import described

import strong
from sources import servers
from test_types import comparable
from typed_commands import command
from wire import OK, Wire

OF_REDIS = ["HGETDEL", "HGETEX", "HSETEX", "XACKDEL", "XDELEX"]


@pytest.fixture
def source(tmp_path):
    yield from servers(tmp_path)


@pytest.mark.parametrize(("peer", "names"), [("redis-8.8", OF_REDIS), ("valkey-9.1", ["DELIFEQ"])])
def test_rows_are_those_of_the_peer(cluster, source, peer, names):
    def rows(port):
        client = redis.Redis(port=port, protocol=3, decode_responses=True)
        client.response_callbacks.clear()
        return [described(entry) for entry in client.execute_command("COMMAND", "INFO", *names)]

    assert rows(cluster.nodes[0].redis_port) == rows(source(peer).port)


@pytest.mark.parametrize(("kind", "is_strong"), [("hash", False), ("hash", True), ("stream", True)])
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

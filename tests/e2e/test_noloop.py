"""With NOLOOP, a client hears of no change of its own, and of each change of another client, on leaders and followers alike."""

import itertools
import time
from contextlib import closing

import pytest

import strong
from conftest import SOON, wait_until
from wire import Wire, error_of

RENEW = "redis.call('pexpire', KEYS[1], ARGV[1]) return redis.call('get', KEYS[1])"
ACQUIRE = "redis.call('set', KEYS[1], 'me', 'nx', 'px', 900000) return redis.call('get', KEYS[1])"
STRING, HASH, LIST = ("SET", "$", "1"), ("HSET", "$", "a", "1"), ("RPUSH", "$", "a", "b", "c")
# The first content of the key `$`, and the client's own commands, which it sends at once.
WRITES = {
    "renewal": (STRING, [("EVAL", RENEW, 1, "$", 900_000)]),
    "acquisition": (("DEL", "$"), [("EVAL", ACQUIRE, 1, "$")]),
    "failed acquisition": (STRING, [("EVAL", ACQUIRE, 1, "$")]),
    "condition": (STRING, [("SET", "$", "2", "XX")]),
    "failed condition": (STRING, [("SET", "$", "2", "NX")]),
    "expiry": (STRING, [("EXPIRE", "$", 900)]),
    "deletion": (STRING, [("DEL", "$")]),
    "pipeline": (STRING, [("INCR", "$"), ("INCR", "$"), ("GET", "$")]),
    "hash": (HASH, [("HSET", "$", "b", "2")]),
    "known member": (("SADD", "$", "a"), [("SADD", "$", "a")]),
}
STRONG_WRITES = {
    "transaction": (STRING, [("MULTI",), ("SET", "$", "2", "XX"), ("INCR", "$"), ("GET", "$"), ("EXEC",)]),
    "hash and read": (HASH, [("HSET", "$", "b", "2"), ("HGETALL", "$")]),
    "large hash": (("HSET", "$", *range(4000)), [("HSET", "$", 0, 2)]),
    "blocking pop": (LIST, [("BLPOP", "$", 1)]),
    "stream": (("XADD", "$", "*", "a", 1), [("XADD", "$", "*", "a", 2)]),
}
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def buckets(cluster):
    return {"quorum": 0, "strong": strong.create(cluster, "tracked", "shards=1")}


class Caching:
    """A client with NOLOOP."""

    def __init__(self, node, bucket, *options):
        self.wire, self.heard = Wire(node.redis_port, bucket, protocol=3), []
        self.run(("CLIENT", "TRACKING", "ON", "NOLOOP", *options))

    def run(self, *commands):
        for command in commands:
            self.wire.send(*command)
        for _ in commands:
            while isinstance(reply := self.wire.read(), tuple) and reply[0] == ">":
                self.heard += reply[1][1]
            assert not error_of(reply)

    def hears(self, key):
        wait_until(f"{key} is invalidated", lambda: self.run(("PING",)) or key.encode() in self.heard, SOON)

    def close(self):
        self.wire.close()


def on(key, command):
    return [key if word == "$" else word for word in command]


def catch_up(client, other):
    """Waits until the client's node has stored the writes so far."""
    marker = f"marker{next(NUMBERS)}"
    client.run(("GET", marker))
    other.ask("SET", marker, 1)
    client.hears(marker)


@pytest.mark.parametrize("options", [(), ("BCAST",)], ids=["reads", "broadcast"])
@pytest.mark.parametrize("kind", ["quorum", "strong"])
def test_client_hears_only_of_foreign_changes(cluster, buckets, kind, options):
    writes = WRITES | (STRONG_WRITES if kind == "strong" else {})
    for node, far in zip(cluster.nodes, cluster.nodes[1:] + cluster.nodes[:1], strict=True):
        keys = {name: f"{name} {next(NUMBERS)}" for name in writes}
        with closing(Wire(far.redis_port, buckets[kind])) as other:
            for name, (first, _) in writes.items():
                assert not error_of(other.ask(*on(keys[name], first)))
            with closing(Caching(node, buckets[kind], *options)) as client:
                catch_up(client, other)
                client.run(*(("EXISTS", key) for key in keys.values()))
                client.heard.clear()
                for name, (_, commands) in writes.items():
                    client.run(*(on(keys[name], command) for command in commands))
                catch_up(client, other)
                assert [key for key in client.heard if not key.startswith(b"marker")] == []
                for name, key in keys.items():
                    client.run(("EXISTS", key))
                    other.ask("SET", key, f"foreign {name}")
                    client.hears(key)


def test_foreign_change_that_races_with_a_renewal_is_not_lost(cluster, buckets):
    for node in cluster.nodes:
        with (
            closing(Caching(node, buckets["strong"])) as holder,
            closing(Wire(cluster.nodes[0].redis_port, buckets["strong"])) as other,
        ):
            for round in range(20):
                key = f"lock{next(NUMBERS)}"
                holder.run(("EVAL", ACQUIRE, 1, key))
                other.send("DEL", key)
                holder.run(("EVAL", RENEW, 1, key, 900_000 + round))
                assert other.read() == 1
                holder.hears(key)


def test_failed_attempts_wake_no_other_client(cluster, buckets):
    node, bucket = cluster.nodes[0], buckets["strong"]
    with closing(Caching(node, bucket)) as holder, closing(Caching(node, bucket)) as waiter:
        for client in (holder, waiter, waiter):
            client.run(("EVAL", ACQUIRE, 1, "contended"))
        holder.run(("PING",))
        assert holder.heard == []
        holder.run(("DEL", "contended"))
        waiter.hears("contended")


def test_sweep_of_a_deleted_key_invalidates_nothing(cluster, buckets):
    node, bucket = cluster.nodes[0], buckets["strong"]
    with closing(Wire(node.redis_port, bucket)) as other:
        assert other.ask("HSET", "swept", *range(4000)) == 2000
        with closing(Caching(node, bucket, "BCAST")) as client:
            catch_up(client, other)
            client.heard.clear()
            assert other.ask("DEL", "swept") == 1
            # The sweep begins within a tick, and may need a second one for the header.
            time.sleep(0.5)
            catch_up(client, other)
            assert client.heard.count(b"swept") == 1

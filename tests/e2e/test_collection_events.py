"""Events of collections in each kind of bucket, beside Redis 7.4."""

import itertools
import random
import signal
import threading
import time
from collections import defaultdict

import pytest

import strong
from conftest import freeze
from test_key_events import select
from test_merging import KEY, MERGING, is_for_quorum
from test_types import is_comparable, together
from typed_commands import command
from wire import OK, Wire

WRITES = ["HSET k f 1", "HINCRBY k f 1", "SADD k m", "ZADD k 1 m", "PFADD k m", "SET k 1"]
TAGS = itertools.count()


class Side:
    """A client that writes keys with one hash tag, and a subscriber to their events on another node."""

    def __init__(self, ports, database, tag):
        self.wire, self.listener, self.tag = Wire(ports[0], database), Wire(ports[-1], database), tag
        self.listener.ask("PSUBSCRIBE", f"__keyspace@{database}__:{tag}*")

    def run(self, words, keys, form):
        if form == "script":
            return self.wire.ask("EVAL", "return redis.pcall(unpack(ARGV))", len(keys), *keys, *words)
        return together(self.wire, [words]) if form == "transaction" else self.wire.ask(*words)

    def events(self):
        """The events of each key so far, in their order."""
        assert self.wire.ask("SET", f"{self.tag}end", 1) == OK
        events = defaultdict(list)
        while "set" not in events.get("end", []):
            _, _, channel, event = self.listener.read()
            events[channel.decode().partition(self.tag)[2]].append(event.decode())
        del events["end"]
        return dict(events)


@pytest.fixture(params=["default", "cache", "strong"])
def sides(request, cluster, redis_7_4):
    select(cluster, "KAn")
    known = strong.bucket(cluster.nodes[0], request.param)
    database = known["number"] if known else strong.create(cluster, request.param)
    tag = f"{{{next(TAGS)}}}"
    both = Side([node.redis_port for node in cluster.nodes], database, tag), Side([redis_7_4], 0, tag)
    assert both[1].wire.ask("CONFIG", "SET", "notify-keyspace-events", "KAn") == OK
    return both


@pytest.mark.parametrize("form", ["alone", "script", "transaction"])
def test_random_commands_have_the_events_of_redis(sides, form):
    rng, (ours, theirs), count, names = random.Random(form), sides, 0, set()
    while count < 400:
        words = command(rng, MERGING, wrong=0)
        # With one key twice, this command has one event.
        if not is_for_quorum(words) or not is_comparable(words) or words[0] == "MSETNX":
            continue
        words = [ours.tag + word if KEY.fullmatch(word) else word for word in words]
        keys, count = [word for word in words if word.startswith(ours.tag)], count + 1
        for side in sides:
            side.run(words, keys, form)
        found, expected = ours.events(), theirs.events()
        assert found == expected, words
        names.update(*expected.values())
    assert len(names) > 15


@pytest.mark.parametrize("form", ["alone", "script", "transaction"])
def test_write_over_an_expired_key_reports_the_expiry(sides, form):
    tag = sides[0].tag
    cases = {f"{old}, {new}": (old, new) for old in WRITES[1:] for new in WRITES}
    named = lambda text, key: [tag + key if word == "k" else word for word in text.split()]
    for side in sides:
        for key, (old, new) in cases.items():
            side.wire.ask(*named(old, key))
            assert side.wire.ask("PEXPIRE", tag + key, 20) == 1
            time.sleep(0.03)
            side.run(named(new, key), [tag + key], form)
    found, expected = (side.events() for side in sides)
    assert found == expected and all("expired" in expected[key] for key in cases)


@pytest.mark.parametrize("text", ["PEXPIRE k 20", "GETEX k PX 20"])
def test_time_that_passes_before_its_command_runs_is_an_expiry(cluster, text):
    select(cluster, "KA")
    tag, others = f"{{{next(TAGS)}}}", cluster.nodes[1:]
    side = Side([cluster.nodes[0].redis_port], 0, tag)
    assert side.wire.ask("SET", f"{tag}k", 1) == OK
    # The command waits for a quorum, which takes longer than the life of the value.
    for node in others:
        freeze(node.process)
    threading.Timer(0.3, lambda: [node.process.send_signal(signal.SIGCONT) for node in others]).start()
    assert side.wire.ask(*(tag + word if word == "k" else word for word in text.split())) in (1, b"1")
    assert side.wire.ask("EXISTS", f"{tag}k") == 0 and side.wire.ask("SET", f"{tag}k", 2) == OK
    assert side.events() == {"k": ["set", "expire", "expired", "set"]}

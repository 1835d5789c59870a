"""Events of collections in quorum buckets and caches, beside Redis 7.4."""

import itertools
import random
from collections import defaultdict

import pytest

from test_key_events import select
from test_merging import KEY, MERGING, is_for_quorum
from test_types import is_comparable, together
from typed_commands import command
from wire import OK, Wire

SELECTION = "KA"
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


@pytest.fixture(params=[0, 1], ids=["default", "cache"])
def sides(request, cluster, redis_7_4):
    select(cluster, SELECTION)
    tag = f"{{{next(TAGS)}}}"
    both = Side([node.redis_port for node in cluster.nodes], request.param, tag), Side([redis_7_4], 0, tag)
    assert both[1].wire.ask("CONFIG", "SET", "notify-keyspace-events", SELECTION) == OK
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

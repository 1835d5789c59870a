"""Applications that write the same keys in three regions. Each knows its exact result."""

import collections
import concurrent.futures
import contextlib
import json
import random

import pytest
import redis

from conftest import answered, slipring, wait_until
from purging import client, wait_until_purged
from regions import cut_off, regions
from test_global import BUCKET, clients_of, nodes_of, prepare, spread, wait_for_scans

HOUR = 3600
LOGINS = 60
STEPS = 25


@pytest.fixture(scope="module")
def world():
    with regions(3, 1, 1, round_trip=0.1, prepare=prepare) as members:
        spread(members, BUCKET)
        yield members


def atomically(connection, *commands):
    transaction = connection.pipeline()
    for command in commands:
        transaction.execute_command(*command)
    return transaction.execute()


def test_commands_on_both_sides_of_a_cut_keep_their_effects(world):
    near, _, far = clients = clients_of(world)
    largest = 2**63 - 1
    long_name = b"n" * 5000
    near.mset({"pair:logout": "v", "pair:changed": "old"})
    near.sadd("pair:both-leave", "a", "b")
    near.sadd("pair:last", "a")
    far.hincrby("pair:deleted", "n", 100)
    start = {
        "pair:logout": b"v",
        "pair:changed": b"old",
        "pair:both-leave": {b"a", b"b"},
        "pair:last": {b"a"},
        "pair:deleted": {b"n": b"100"},
    }
    wait_for_scans(clients, start, "pair:*")
    with cut_off(world[2], world):
        assert near.delete("pair:logout") and far.expire("pair:logout", HOUR)
        assert near.set("pair:changed", "new", ex=60) and far.getex("pair:changed", ex=HOUR) == b"old"
        assert near.srem("pair:both-leave", "a") and far.srem("pair:both-leave", "b")
        assert far.sadd("pair:last", "b") and near.srem("pair:last", "a") and not near.exists("pair:last")
        assert near.delete("pair:deleted") and far.hincrby("pair:deleted", "n", 1) == 101
        assert near.hset("pair:type", "field", "displaced") and far.set("pair:type", "text")
        for each, amount in ((near, 0.1), (far, 0.2)):
            each.incrbyfloat("pair:decimal", amount)
            each.hincrbyfloat("pair:long", long_name, amount)
            each.zincrby("pair:huge", 1.5e308, "m")
            each.incrby("pair:wide", largest)
    merged = {
        "pair:changed": b"new",
        "pair:last": {b"b"},
        "pair:deleted": {b"n": b"1"},
        "pair:type": b"text",
        "pair:decimal": b"0.3",
        "pair:long": {long_name: b"0.3"},
        "pair:huge": [(b"m", float("inf"))],
        "pair:wide": b"%d" % (2 * largest),
    }
    wait_until("all have the text", lambda: all(each.type("pair:type") == b"string" for each in clients))
    wait_for_scans(clients, merged, "pair:*")
    wait_until("all have the longer TTL", lambda: all(each.ttl("pair:changed") > 60 for each in clients))
    with pytest.raises(redis.ResponseError, match="out of range"):
        near.incr("pair:wide")

    def journal():
        listed = slipring("conflicts", "list", "pair:type", "--json", node=world[0].node)
        return [lost["value"] for lost in json.loads(listed.stdout)["conflicts"]]

    assert wait_until("the journal has the field", journal) == ["displaced"]
    near.delete(*merged)
    wait_until_purged(nodes_of(world), *start, *merged, bucket=BUCKET)


def test_hash_ends_with_its_last_field(world):
    clients = [*clients_of(world[:1]), *clients_of(world[:2], "default"), *clients_of(world[:1], "cache")]
    for each in clients:
        each.hset("fields", mapping={"a": 1, "b": 2})
        assert each.execute_command("HPEXPIRE", "fields", 50, "FIELDS", 2, "a", "b") == [1, 1]
    wait_until("the key is gone", lambda: not any(each.exists("fields") for each in clients))
    assert not any(each.eval("return redis.call('EXISTS', KEYS[1])", 1, "fields") for each in clients)
    assert [each.set("fields", "text", nx=True) for each in clients] == [True] * len(clients)


def test_field_that_expires_in_a_cut_invalidates_its_key_and_is_no_expired_key(world):
    writer, listener = (client(world[2].node, BUCKET, protocol=2) for _ in range(2))
    reader = writer.client()
    messages = listener.pubsub(ignore_subscribe_messages=True)
    reader.client_tracking_on(clientid=listener.client_id())
    messages.subscribe("__redis__:invalidate")
    with cut_off(world[2], world):
        writer.hset("cached", mapping={"brief": 1, "lasting": 2})
        writer.execute_command("HPEXPIRE", "cached", 2000, "FIELDS", 1, "brief")
        while reader.hlen("cached") == 2:
            wait_until("the key is invalidated", messages.get_message)
        assert writer.dbsize() == len(list(writer.scan_iter()))


class Shop:
    """The requests of one region, and their sum."""

    def __init__(self, name, collects):
        self.name = name
        self.collects = collects
        self.random = random.Random(name)
        self.logged_out = set()
        self.requests = collections.Counter()
        self.points = collections.Counter()
        self.added = set()
        self.removed = set()
        self.collected = 0

    def serve(self, connection):
        for _ in range(STEPS):
            self.step(lambda *commands: answered(lambda: atomically(connection, *commands)))

    def step(self, run):
        login = f"shop:login:{self.random.randrange(LOGINS)}"
        if self.random.random() < 0.05:
            run(("DEL", login))
            self.logged_out.add(login)
        else:
            run(("EXPIRE", login, HOUR))
        counter = f"shop:rate:{self.random.randrange(3)}"
        run(("INCR", counter), ("EXPIRE", counter, HOUR))
        self.requests[counter] += 1
        player = b"player%d" % self.random.randrange(4)
        points = self.random.randrange(-8, 40) / 4
        run(("ZINCRBY", "shop:board", points, player))
        self.points[player] += points
        item = f"{self.name}:{len(self.added)}".encode()
        run(("SADD", "shop:cart", item))
        self.added.add(item)
        run(("HINCRBY", "views", "n", 1))
        if self.random.random() < 0.3 and (items := run(("SMEMBERS", "shop:cart"))[0]):
            run(("SREM", "shop:cart", *items))
            self.removed.update(items)
        if self.collects:
            self.collected += int(run(("HGET", "views", "n"), ("DEL", "views"))[0] or 0)


def test_totals_are_exact_under_cuts_and_kills(world):
    clients = clients_of(world)
    logins = {f"shop:login:{number}": {b"user": b"v"} if number % 2 else b"v" for number in range(LOGINS)}
    for key, value in logins.items():
        write = ("HSET", key, "user", "v") if isinstance(value, dict) else ("SET", key, "v")
        atomically(clients[0], write, ("EXPIRE", key, HOUR))
    wait_for_scans(clients, logins, "shop:*")
    shops = [Shop(member.name, collects=member is world[1]) for member in world]
    a, b, c = world
    for cut, killed in ((None, None), (c, c), (None, b), (a, a), (b, None), (None, None)):
        with cut_off(cut, world) if cut else contextlib.nullcontext(), concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(Shop.serve, shops, clients_of(world)))
            # No request is open, so every outcome is known. The queues for the other regions die unsent.
            if killed:
                killed.kill()
                killed.start()
                killed.wait_until_whole()

    requests = collections.Counter()
    points = collections.Counter()
    for shop in shops:
        requests.update(shop.requests)
        points.update(shop.points)
    expected = {key: value for key, value in logins.items() if not any(key in shop.logged_out for shop in shops)}
    expected |= {key: b"%d" % count for key, count in requests.items()}
    expiring = list(expected)
    expected["shop:board"] = sorted(points.items(), key=lambda entry: entry[::-1])
    if cart := {item for shop in shops for item in shop.added}.difference(*(shop.removed for shop in shops)):
        expected["shop:cart"] = cart
    clients = clients_of(world)
    wait_for_scans(clients, expected, "shop:*")
    assert all(0 < each.ttl(key) <= HOUR for each in clients for key in expiring)
    left = requests.total() - shops[1].collected
    wait_until("each view counts once", lambda: all(int(each.hget("views", "n") or 0) == left for each in clients))

"""Regions of the last release become regions of this build, node by node, while clients write to a global bucket.

Run by `cargo xtask upgrade`, which builds both.
"""

import concurrent.futures
import json
import pathlib
import threading

import redis
from upgrading_held import upgrade_together

from conftest import BINARY, PATIENCE, Node, http, is_passing, slipring, wait_until
from purging import client, states
from regions import cut_off, regions
from test_global import BUCKET, clients_of, nodes_of, scan, spread, wait_for_problem, wait_for_scans
from upgrading import BEFORE, HOLD, NEW_PROTOCOL, OLD_PROTOCOL, assert_refused

DEADLINE_MS = 4_000_000_000_000
STORED = {
    "stored:text": b"v",
    "stored:count": b"11",
    "stored:hash": {b"field": b"v", b"count": b"11"},
    "stored:set": {b"1", b"10"},
    "stored:sorted": [(b"1", 1), (b"10", 10)],
}


def earlier_in(*names, flags=()):
    """Lets the regions with these names start with the last release, and with these flags."""

    def prepare(region, node):
        node.extra += ("--exchange-interval-ms", "500", "--partition-bits", "4", "--request-timeout-ms", "5000")
        if region in names:
            node.binary = BEFORE
            node.extra += flags

    return prepare


def restart_with(binary: pathlib.Path, node: Node) -> None:
    assert node.terminate() == 0
    node.binary = binary
    node.start()


def minimum_protocol(node: Node) -> int:
    return json.loads(http(node, "GET", "/v1/layout")[1])["floor"]


def wait_until_upgraded(member) -> None:
    wait_until("the region requires the release", lambda: minimum_protocol(member.node) == NEW_PROTOCOL)


class Writer:
    """Raises a counter and a field, and adds members, through the first node of a region."""

    def __init__(self, member):
        self.name = member.name
        self.client = client(member.node, BUCKET, retry=None)
        self.attempts = 0
        self.acknowledged = []

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(0.02):
            try:
                # A node that is down must not widen the range of possible sums.
                self.client.exists("live:count")
                self.attempts += 1
                member = f"{self.name}:{self.attempts}".encode()
                self.client.incr("live:count")
                self.client.hincrby("live:hash", "count")
                self.client.sadd("live:set", member)
                self.client.set("brief", "v")
                self.client.delete("brief")
                self.acknowledged.append(member)
            except redis.RedisError as error:
                if not is_passing(error):
                    raise


def store(clients) -> None:
    for amount, each in zip((1, 10), clients, strict=True):
        each.incrby("stored:count", amount)
        each.hincrby("stored:hash", "count", amount)
        each.sadd("stored:set", amount)
        each.zadd("stored:sorted", {amount: amount})
    clients[0].set("stored:text", "v")
    clients[0].hset("stored:hash", "field", "v")
    wait_for_scans(clients, STORED, "stored:*")
    assert clients[0].hpexpireat("stored:hash", DEADLINE_MS - 1, "field") == [1]
    assert all(clients[0].pexpireat(key, DEADLINE_MS) for key in STORED)


def check_stored(clients, expected) -> None:
    wait_for_scans(clients, expected, "stored:*")
    for each in clients:
        wait_until("all TTLs are there", lambda each=each: {each.pexpiretime(key) for key in expected} == {DEADLINE_MS})
        assert each.hpexpiretime("stored:hash", "field", "count") == [DEADLINE_MS - 1, -1]


def raise_scores(clients, score: int) -> None:
    """A region that holds its upgrade to protocol 14 cannot read the merge rule of these writes. Each must reach every region."""
    for writer in clients:
        score += 1
        assert writer.zadd("record:high", {"ada": score}, gt=True, ch=True) == 1
        assert writer.zadd("record:low", {"ada": -score}, lt=True, ch=True) == 1
        wait_for_scans(clients, {"record:high": [(b"ada", score)], "record:low": [(b"ada", -score)]}, "record:*")


def let_write(writers) -> None:
    goals = [(writer, len(writer.acknowledged) + 20) for writer in writers]
    wait_until("the writers go on", lambda: all(len(writer.acknowledged) >= goal for writer, goal in goals))


def test_regions_keep_values_sums_and_ttls_through_a_rolling_upgrade():
    with regions(3, 1, prepare=earlier_in("r0", "r1")) as members, concurrent.futures.ThreadPoolExecutor() as pool:
        store(spread(members, BUCKET))
        stop = threading.Event()
        writers = [Writer(member) for member in members]
        running = [pool.submit(writer.run, stop) for writer in writers]
        try:
            for member in members:
                for node in member.nodes:
                    let_write(writers)
                    check_stored(clients_of(members), STORED)
                    assert minimum_protocol(node) == OLD_PROTOCOL
                    restart_with(BINARY, node)
                    if len(member.nodes) > 1:
                        slipring("ok-to-stop", "--wait", "--timeout", str(PATIENCE), node=node)
                wait_until_upgraded(member)
            let_write(writers)
        finally:
            stop.set()
            for writer in running:
                writer.result()

        clients = clients_of(members)
        acknowledged = {member for writer in writers for member in writer.acknowledged}
        possible = range(len(acknowledged), sum(writer.attempts for writer in writers) + 1)
        wait_until("both regions agree", lambda: scan(clients[0], "live:*") == scan(clients[1], "live:*"))
        assert acknowledged <= clients[0].smembers("live:set")
        assert int(clients[0].get("live:count")) in possible
        assert int(clients[0].hget("live:hash", "count")) in possible
        check_stored(clients, STORED)
        clients[0].delete("brief")
        for node in nodes_of(members):
            wait_until("the purge goes on", lambda node=node: set(states(node, "brief", BUCKET)) == {"absent"})

        # The stored counter and its TTL still merge.
        with cut_off(members[1], members):
            assert [each.incrby("stored:count", 100) for each in clients] == [111, 111]
        check_stored(clients, STORED | {"stored:count": b"211"})


def test_held_region_shares_a_new_bucket_that_is_created_after_its_join():
    with regions(1, 1, prepare=earlier_in("r1", flags=(HOLD,))) as members:
        clients = spread(members, BUCKET)
        store(clients)
        check_stored(clients, STORED)
        raise_scores(clients, 10)


def test_held_region_cannot_join_a_bucket_with_the_new_rules():
    with regions(1, 1, linked=False, prepare=earlier_in("r1", flags=(HOLD,))) as (new, old):
        spread([new], BUCKET)[0].set("key", "v")
        refused = slipring("federation", "join", new.invite(), node=old.node, check=False)
        assert "upgrade all nodes of the joining cluster" in refused.stderr
        upgrade_together([old.node])
        wait_until_upgraded(old)
        slipring("federation", "join", new.invite(), node=old.node)
        wait_for_scans(clients_of([old]), {"key": b"v"})


def test_held_region_gets_no_cell_of_a_newcomer_until_it_is_upgraded():
    with regions(1, 1, linked=False, prepare=earlier_in("r1", flags=(HOLD,))) as members:
        new, old = members
        for member in members:
            spread([member], BUCKET)[0].set(member.name, "v")
        slipring("federation", "join", old.invite(), node=new.node)
        wait_for_problem(new, old, f"protocol version {OLD_PROTOCOL}")
        assert [scan(each) for each in clients_of(members)] == [{"r0": b"v"}, {"r1": b"v"}]
        upgrade_together([old.node])
        wait_for_scans(clients_of(members), {"r0": b"v", "r1": b"v"})


def test_held_region_goes_back_after_another_region_has_finished():
    with regions(1, 1, prepare=earlier_in("r0", "r1")) as members:
        finished, held = members
        clients = spread(members, BUCKET)
        usual = held.node.extra
        held.node.extra += (HOLD,)
        for member in members:
            restart_with(BINARY, member.node)
        wait_until_upgraded(finished)
        store(clients)
        raise_scores(clients, 10)
        assert minimum_protocol(held.node) == OLD_PROTOCOL
        held.node.extra = usual
        restart_with(BEFORE, held.node)
        check_stored(clients, STORED)
        raise_scores(clients, 20)


def test_node_cannot_go_back_after_the_upgrade():
    with regions(1, prepare=earlier_in("r0")) as [member]:
        node = member.node
        client(node).set("key", "v")
        restart_with(BINARY, node)
        wait_until_upgraded(member)
        assert node.terminate() == 0
        assert_refused(node)
        node.binary = BINARY
        assert client(node.start()).get("key") == b"v"

"""Placement: weights, zones, previews of failures, and the progress of moves."""

import fcntl
import json
import os
import pty
import re
import struct
import subprocess
import termios
from collections import Counter

import pytest

from conftest import BINARY, COMMAND_TIMEOUT, Cluster, Node, slipring, wait_until
from test_history import History
from test_moving import SLOWLY, assert_balanced, assert_filled, came, fill, layout, loads, moving, placed, plan_node

FILLED = 2_000
PARTITIONS = 256
# Copies that move for each one that a node has more than before, at most. Where nodes shared many partitions, what one gets
# must first be elsewhere: 1.32 was seen. That no table with the same loads takes fewer moves is shown for small ones, against
# all there are, in crates/logic/ring/tests/properties.rs; that what moves is what was planned, here.
MOVED_MAX = 1.5


@pytest.fixture
def five():
    cluster = Cluster(5)
    yield cluster
    cluster.close()


def commit(cluster, *changes):
    """Makes changes and waits until their moves are over: as many copies moved as planned, few for nothing."""
    before = placed(cluster)
    planned = json.loads(slipring("layout", "plan", *changes, "--json", node=cluster.nodes[0]).stdout)
    slipring("layout", "commit", "--epoch", str(planned["plan"]["epoch"]), *changes, "--wait", node=cluster.nodes[1])
    cluster.wait_until_whole()
    after = placed(cluster)
    moved = came(before, after)
    print(f"{changes}: {sum(map(Counter.total, moved.values()))} copies moved")
    assert sum(map(Counter.total, moved.values())) == planned["copies"]
    for table, counts in loads(after).items():
        gained = counts - loads(before)[table]
        assert moved[table].total() <= gained.total() * MOVED_MAX, f"table {table}: {moved[table]} for {gained}"
    held = sum(loads(after).values(), Counter())
    assert {node: load["replicas"] for node, load in planned["plan"]["load_after"].items()} == held
    return loads(after)


def zones_of(cluster):
    """The zones of each partition's copies, and how many copies."""
    zones = {node: entry["role"]["zone"] for node, entry in layout(cluster)["nodes"].items()}
    return [({zones[node] for node in copies}, len(copies)) for copies in placed(cluster).values()]


@pytest.mark.feature_2
@pytest.mark.feature_3
def test_shares_follow_weights_and_copies_spread_over_zones(five):
    fill(five, FILLED)
    heavy, apart, second = (plan_node(five, five.nodes[index]) for index in (2, 3, 4))
    others = lambda *named: [node for node in layout(five)["nodes"] if node not in named]
    with History(five, writers=1, readers=1) as history:
        held = commit(five, "--weight", f"{heavy}=300")
        # Three sevenths of all copies of two; with three copies that would be more than one of each partition.
        assert held[2][heavy] in (219, 220) and held[3][heavy] == PARTITIONS, held
        assert all(held[2][node] in (73, 74) and held[3][node] == 128 for node in others(heavy)), held
        commit(five, "--weight", f"{heavy}=100")
        assert_balanced(five)
        assert {len(zones) for zones, _ in zones_of(five)} == {1}

        held = commit(five, "--zone", f"{apart}=elsewhere")
        assert all(zones == {"default", "elsewhere"} for zones, _ in zones_of(five))
        assert held[2][apart] == held[3][apart] == PARTITIONS, "it holds a copy of everything, as the only node in its zone"
        assert all(held[2][node] == 64 and held[3][node] == 128 for node in others(apart)), held

        held = commit(five, "--zone", f"{second}=third")
        assert all(len(zones) == min(copies, 3) for zones, copies in zones_of(five))
        assert held[3][apart] == held[3][second] == PARTITIONS, held
        # With two copies each zone holds one of a partition at most, so three nodes of one zone share as many.
        assert held[2][apart] == held[2][second] == PARTITIONS // 2, held
        assert all(held[table][node] in (85, 86) for table in held for node in others(apart, second)), held
    history.check()
    for node in five.nodes:
        assert_filled(node, FILLED)


def test_a_plan_names_what_a_failure_would_take_then(fresh):
    drained, *left = [plan_node(fresh, node) for node in fresh.nodes]
    planned = json.loads(slipring("layout", "plan", "--drain", drained, "--json", node=fresh.nodes[1]).stdout)
    named = {entry["failure"]: (entry["without_quorum"], entry["without_copy"]) for entry in planned["plan"]["exposed"]}
    nodes = {f"node {node[:8]}": (PARTITIONS, 0) for node in left}
    assert named == nodes | {"zone default": (2 * PARTITIONS, 2 * PARTITIONS)}
    told = slipring("layout", "plan", "--drain", drained, node=fresh.nodes[1]).stdout
    assert all(f"after a failure of {node}: {PARTITIONS} partitions without a quorum, 0 without a copy" in told for node in nodes)
    assert "refuses this without --force" in told
    refused = slipring("layout", "commit", "--drain", drained, node=fresh.nodes[1], check=False)
    assert refused.returncode == 1 and planned["objection"] in refused.stderr
    assert moving(fresh) == 0


class Terminal:
    """A command in a terminal."""

    def __init__(self, *command):
        self.end, theirs = pty.openpty()
        fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 40, 120, 0, 0))
        environment = os.environ | {"TERM": "xterm"}
        self.process = subprocess.Popen([BINARY, *command], stdin=theirs, stdout=theirs, stderr=theirs, env=environment)
        os.close(theirs)

    def read(self):
        """All that it shows, until it ends."""
        told = b""
        try:
            while part := os.read(self.end, 4096):
                told += part
        except OSError:
            # A terminal reports the end of its process with this error.
            pass
        os.close(self.end)
        self.process.wait(timeout=COMMAND_TIMEOUT)
        return told.decode()


def test_moves_are_watched_until_they_are_over():
    cluster = Cluster(3, SLOWLY)
    try:
        fill(cluster, FILLED)
        address = ("--node", f"http://{cluster.nodes[0].http}")
        joiner = Node(cluster.folder, 3, cluster.nodes[0].peer, SLOWLY)
        cluster.started.append(joiner)
        with History(cluster, writers=2, readers=1):
            joiner.launch()
            most = wait_until("data moves", lambda: moving(cluster))
            plain = subprocess.Popen([BINARY, "layout", "watch", "--json", *address], stdout=subprocess.PIPE, text=True)
            told = Terminal("layout", "watch", *address)
            seen = told.read()
            assert told.process.returncode == 0 and moving(cluster) == 0, seen
            last = json.loads(plain.communicate(timeout=COMMAND_TIMEOUT)[0])
        shown = [tuple(map(int, found)) for found in re.findall(r"(\d+)/(\d+) partitions moved, epoch", seen)]
        done = [moved for moved, _ in shown]
        print(f"{most} partitions moved, shown as {shown}")
        assert done == sorted(done) and len(set(done)) > 1, shown
        assert all(moved < of <= most for moved, of in shown), shown
        assert f"epoch {layout(cluster)['epoch']}, {PARTITIONS} partitions, none moving" in seen
        assert plain.returncode == 0 and last["moving"] == 0 and last["under_replicated"] == 0
        joiner.wait()
    finally:
        cluster.close()

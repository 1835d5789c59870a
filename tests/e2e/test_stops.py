"""Planned stops: their reservation, the moment at which they are allowed, and nodes that leave when they stop."""

import concurrent.futures
import os

import strong
from conftest import PATIENCE, http, slipring, wait_until
from fleets import SMALL, Fleet, assert_filled, fill, id_of, members, paused, start_together
from purging import client

LEAVING = (*SMALL, "--leave-on-stop")
HAS_LEFT = "this node has left its cluster"
STAYS = "stays a member"
MIB = 1 << 20


def reserve(node, *options):
    return slipring("ok-to-stop", "--reserve", *options, node=node, check=False)


def test_one_of_two_reservations_is_granted_until_its_release_or_restart():
    with Fleet("abc", *SMALL) as fleet:
        asking = fleet.nodes[1:]
        with concurrent.futures.ThreadPoolExecutor() as pool:

            def race():
                granted = [done.returncode == 0 for done in pool.map(reserve, asking)]
                return any(granted) and granted

            granted = wait_until("a stop is granted", race)
        assert sorted(granted) == [False, True]
        winner, loser = asking if granted[0] else reversed(asking)
        wait_until("both know it", lambda: {strong.status(node)["reserved_stop"] for node in asking} == {id_of(winner)})
        refused = reserve(loser)
        assert refused.returncode == 1 and "--release" in refused.stdout
        assert slipring("ok-to-stop", node=loser, check=False).returncode == 1

        slipring("ok-to-stop", "--release", node=loser)
        assert strong.status(loser)["reserved_stop"] == id_of(winner), "a node releases only its own reservation"
        assert reserve(winner, "--wait").returncode == 0, "a hook may run twice"
        slipring("ok-to-stop", "--release", node=winner)
        assert reserve(loser, "--wait").returncode == 0

        assert loser.terminate() == 0
        assert reserve(winner).returncode == 1
        loser.start()
        assert reserve(winner, "--wait").returncode == 0


def test_stop_is_allowed_only_when_a_crashed_node_has_its_missed_writes():
    with Fleet("abc", *SMALL) as fleet:
        number = strong.create(fleet, "reports", "shards=1")
        leader = strong.leader(fleet, "reports")
        crashed, stopped = (node for node in fleet.nodes if node is not leader)
        writer = client(leader, "reports")
        crashed.kill()
        # Few entries, and many bytes.
        for report in range(80):
            wait_until("a report is written", lambda report=report: writer.set(f"report:{report}", os.urandom(MIB)))
        wait_until("the last write is taken", lambda: writer.set("last", "missed"))

        crashed.launch()
        wait_until("a stop is allowed", lambda: http(stopped, "GET", "/v1/cluster/ok-to-stop")[0] == 200)
        # Without its peers, the node cannot fetch anything after the advice.
        with paused(leader, stopped):
            local = strong.client(crashed.wait(), number, single_connection_client=True)
            local.execute_command("SLIPRING.ACKS", 1, 2)
            assert local.get("last") == b"missed"
        fleet.wait_until_whole()
        assert stopped.terminate() == 0
        assert wait_until("two nodes take a write", lambda: writer.set("after", "the stop"))


def test_founder_leaves_on_its_stop_and_the_last_node_stays():
    with Fleet("ab", *LEAVING) as fleet:
        founder, last = fleet.nodes
        fill(founder)
        assert founder.terminate() == 0 and HAS_LEFT in founder.tail()
        wait_until("one member is left", lambda: members(last) == {id_of(last)})
        assert_filled([last])

        assert last.terminate() == 0 and STAYS in last.tail()
        assert_filled([last.start()])


def test_nodes_that_all_leave_at_once_keep_the_data_on_one():
    with Fleet("abcab", *LEAVING) as fleet:
        fill(fleet.nodes[0])
        fleet.wait_until_whole()
        for node in fleet.nodes:
            node.process.terminate()
        for node in fleet.nodes:
            assert node.process.wait(timeout=PATIENCE) == 0, node.tail()
        staying = [node for node in fleet.nodes if HAS_LEFT not in node.log.read_text()]
        assert len(staying) == 1, [node.tail() for node in staying]
        assert "keeps the data in its directory" in staying[0].log.read_text()

        fleet.nodes[:] = [staying[0].start()]
        fleet.add("b")
        fleet.wait_until_whole()
        assert_filled(fleet.nodes)


def test_node_that_cannot_leave_says_why_and_stays_a_member():
    with Fleet("abc", *LEAVING) as fleet:
        fill(fleet.nodes[0])
        alone, *others = fleet.nodes
        for node in others:
            node.kill()
        assert alone.terminate() == 0
        assert "cannot leave" in alone.log.read_text() and STAYS in alone.log.read_text()

        start_together(fleet.nodes)
        fleet.wait_until_whole()
        assert_filled(fleet.nodes)

"""Copies of data directories and other clusters meet a live cluster. It keeps its data, and each side says what to do."""

import contextlib
import re

import pytest

from conftest import PATIENCE, Node, http, slipring, wait_until
from cutting import CuttableCluster
from fleets import (
    SMALL,
    Fleet,
    addresses,
    assert_filled,
    fill,
    is_ready,
    last_words,
    paused,
    snapshots,
    start_together,
    wait_until_healed,
)
from operated import wait_for_line
from purging import client
from strong import status

RECLAIM = "slipring recover --data DIR --reclaim"


def assert_refused_as_copy(copy, original):
    told = last_words(copy, 1)
    assert original.peer in told and "slipring clone" in told


def assert_never_told_to_empty(nodes):
    for node in nodes:
        assert not re.search(r"empty (data )?directory", node.log.read_text()), f"node {node.index}"


def reclaim(original, copy):
    """Follows the advice that the original has given."""
    for node in (copy, original):
        if node.process.poll() is None:
            assert node.terminate() == 0
    slipring("recover", "--data", original.data, "--reclaim")
    original.start()


def test_copies_are_refused_while_their_originals_run():
    with Fleet("abc", *SMALL) as fleet:
        fill(fleet.nodes[0])
        with snapshots(fleet.nodes, *SMALL) as copies:
            fill(fleet.nodes[0], "newer")
            for copy in copies:
                copy.launch()
            for copy, original in zip(copies, fleet.nodes, strict=True):
                assert_refused_as_copy(copy, original)
        # A restart shows that the directory has not been marked.
        assert fleet.nodes[0].terminate() == 0
        fleet.nodes[0].start()
        fleet.wait_until_whole()
        assert_filled(fleet.nodes, "newer")
        assert_never_told_to_empty(fleet.nodes)


def test_copy_waits_while_its_original_is_paused():
    with Fleet("abc", *SMALL) as fleet:
        witness, _, original = fleet.nodes
        fill(witness)
        with snapshots([original], *SMALL) as (copy,):
            fill(witness, "newer")
            with paused(original):
                wait_until("it is missed", lambda: status(witness)["waits"])
                copy.launch()
                assert "resume it or end it" in wait_for_line(copy, "this node waits", original.peer)
                assert copy.peer not in str(status(witness)["nodes"])
            assert_refused_as_copy(copy, original)
        fleet.wait_until_whole()
        assert_filled(fleet.nodes, "newer")
        assert_never_told_to_empty(fleet.nodes)


@pytest.mark.parametrize("copy_runs", [False, True])
def test_original_that_was_stopped_reclaims_its_id(copy_runs):
    with Fleet("abc", *SMALL) as fleet:
        witness, _, original = fleet.nodes
        fill(witness)
        fleet.wait_until_whole()
        with snapshots([original], *SMALL) as (copy,):
            fill(original, "newer")
            assert original.terminate() == 0
            copy.start()
            fill(witness, "meanwhile")
            if not copy_runs:
                assert copy.terminate() == 0
            # Neither directory can know which is the newer one. So the advice names both cases, also at a second start.
            for _ in range(2):
                told = last_words(original.launch(), 1)
                assert "has the newer data" in told and RECLAIM in told
            reclaim(original, copy)
            fleet.wait_until_whole()
            assert_filled(fleet.nodes, "newer", "meanwhile")

            assert copy.launch().process.wait(timeout=PATIENCE) == 1, "the copy does not take the id again"
        witness.kill()
        assert_filled(fleet.nodes[1:], "newer", "meanwhile")


@pytest.mark.parametrize("copy_runs", [False, True])
def test_original_that_was_cut_off_keeps_running_and_reclaims_its_id(copy_runs):
    with contextlib.closing(CuttableCluster(3, SMALL)) as cluster:
        witness, other, original = cluster.nodes
        fill(witness)
        wait_until_healed(cluster.nodes)
        with snapshots([original], *SMALL) as (copy,):
            fill(original, "newer")
            pairs = [pair for peer in (witness, other) for pair in ((peer, original), (original, peer))]
            with cluster.cut(pairs):
                # Its proxy now closes new connections, so the copy finds no process there.
                target, original.target = original.target, None
                wait_until("it is missed", lambda: status(witness)["waits"])
                copy.start()
                fill(witness, "meanwhile")
                if not copy_runs:
                    assert copy.terminate() == 0
                original.target = target
            told = wait_until("the original learns of the copy", lambda: status(original)["rival"])
            assert "Keep this directory" in told and RECLAIM in told
            assert not is_ready(original)
            assert http(original, "GET", "/v1/kv/default/first:0")[0] == 503
            reclaim(original, copy)
        wait_until_healed(cluster.nodes)
        assert_filled(cluster.nodes, "newer", "meanwhile")
        assert_never_told_to_empty(cluster.nodes)


@pytest.mark.parametrize("has_token", [False, True])
def test_empty_node_that_has_founded_a_second_cluster_gives_way(has_token):
    token = ("--token", slipring("token", "create", "--founding").stdout.strip()) if has_token else ()
    with Fleet("abc", *SMALL, "--replace-self", *token) as fleet:
        emptied, *others = fleet.nodes
        fill(emptied)
        fleet.wait_until_whole()
        first = status(emptied)["cluster"]
        for node in fleet.nodes:
            node.kill()

        emptied.data = fleet.folder / "second"
        if has_token:
            # As in a StatefulSet that was installed with one replica.
            emptied.join = addresses(fleet.nodes)
            emptied.extra += ("--expect", "1")
        assert status(emptied.start())["cluster"] != first
        client(emptied).set("stray", "write")
        start_together(others)
        told = wait_until("it learns of the first cluster", lambda: status(emptied)["rival"])
        assert "--join" in told and "keeps the writes" in told
        assert not is_ready(emptied)
        assert http(emptied, "GET", "/v1/kv/default/first:0")[0] == 503
        assert_filled(others)

        assert emptied.terminate() == 0
        second = emptied.data
        emptied.data = fleet.folder / "third"
        emptied.join = addresses(others)
        emptied.start()
        fleet.wait_until_whole()
        assert_filled(fleet.nodes)

        elsewhere = Node(fleet.folder, 50, extra=SMALL)
        elsewhere.data = second
        fleet.started.append(elsewhere)
        assert client(elsewhere.start()).get("stray") == b"write"


def test_unrelated_cluster_at_a_join_address_is_an_alert_until_it_is_dismissed():
    with Fleet("ab", *SMALL) as own, Fleet("a", *SMALL) as unrelated, Fleet("a", *SMALL) as later:
        asked, misled = own.nodes

        def meet(*fleets):
            """The alerts after a restart with these clusters among the join addresses, once the last one is found."""
            assert misled.terminate() == 0
            misled.join = addresses([asked, *(fleet.nodes[0] for fleet in fleets)])
            misled.start()
            remedy = f"slipring dismiss {fleets[-1].status()['cluster']}"
            wait_until("another member has the alert", lambda: remedy in str(status(asked)["alerts"]))
            return status(asked)["alerts"]

        (alert,) = meet(unrelated)
        assert unrelated.nodes[0].peer in alert
        rival = unrelated.status()["cluster"]
        assert rival in slipring("status", node=asked).stdout
        for fleet in (own, unrelated):
            fleet.wait_until_whole()

        for wrong in (own.status()["cluster"], rival[:8], "nonsense"):
            refused = slipring("dismiss", wrong, node=asked, check=False)
            assert refused.returncode == 1 and "slipring status" in refused.stderr
        for _ in range(2):
            slipring("dismiss", rival, node=asked)
        wait_until("the alert has ended", lambda: not status(asked)["alerts"])
        assert rival not in str(meet(unrelated, later))

"""`slipring clone` makes a cluster of its own from copied directories, and that cluster leaves its original alone."""

import collections
import contextlib
import json
import socket
import threading

import pytest

import audit_logs
import blobs
from backups import backup
from conftest import Node, free_port, slipring, wait_until
from cutting import host
from fleets import (
    BUCKETS,
    SMALL,
    Fleet,
    addresses,
    assert_filled,
    fill,
    id_of,
    last_words,
    read,
    snapshots,
    start_together,
    wait_until_healed,
)
from purging import client, create
from regions import ask, regions, wait_until_linked
from strong import status

BLOB = blobs.content(3 * blobs.MIB)


def clone(copy, name="staging"):
    """The id of the clone."""
    return json.loads(slipring("clone", name, "--data", copy.data, "--yes", "--json").stdout)["cluster"]


def move_to_own_host(node):
    """Lets the proxies of the original recognise this node."""
    node.extra += ("--bind", host(node.index))
    node.peer = f"{host(node.index)}:{free_port()}"


@contextlib.contextmanager
def callers_of(nodes):
    """The hosts that connect to these nodes' ports for peers, or send datagrams there, each with what it has sent."""
    callers = collections.defaultdict(set)
    ending = threading.Event()

    def note_datagrams(node):
        node.datagrams.settimeout(0.1)
        while not ending.is_set():
            with contextlib.suppress(socket.timeout):
                callers[node.datagrams.recvfrom(1)[1][0]].add("datagram")

    def note_connections(node):
        serve = node.serve

        def noting(caller, address):
            callers[address[0]].add("connection")
            serve(caller, address)

        node.serve = noting
        # The proxy has chosen its handler for the next connection already.
        socket.create_connection(node.listener.getsockname(), source_address=(host(node.index), 0)).close()

    threads = [threading.Thread(target=note_datagrams, args=(node,)) for node in nodes]
    for node, thread in zip(nodes, threads, strict=True):
        note_connections(node)
        thread.start()
    try:
        yield callers
    finally:
        ending.set()
        for thread in threads:
            thread.join()


def files(folder):
    return {path: path.stat().st_mtime_ns for path in folder.rglob("*")}


def schedule(node, target):
    """Waits for the first backup of a new schedule."""
    target.mkdir()
    backup("schedule", target, "--every", "3s", "--keep", 1, node=node)
    wait_until("a backup is taken", lambda: (backup("status", node=node)["last"] or {}).get("target") == str(target))


def test_clone_of_one_node_runs_beside_it_and_the_command_can_be_repeated():
    with Fleet("a", *SMALL) as fleet:
        (original,) = fleet.nodes
        fill(original)
        assert slipring("clone", "staging", "--data", original.data, "--yes", check=False).returncode == 1
        with snapshots([original], *SMALL) as (copy,):
            cluster = clone(copy)
            assert clone(copy) == cluster != status(original)["cluster"]
            assert status(copy.start())["cluster"] == cluster
            fill(copy, "staged")
            assert copy.terminate() == 0
            assert clone(copy) == cluster
            assert status(copy.start())["cluster"] == cluster
            assert_filled([copy], "staged")
        assert_filled([original])
        assert [read(original, bucket, "staged") for bucket in BUCKETS] == [{}, {}]


def test_clone_has_all_data_and_never_contacts_its_original(tmp_path):
    with regions(3, 1) as (live, far), contextlib.ExitStack() as stack:
        everyone = [*live.nodes, *far.nodes]
        fill(live.node)
        (tmp_path / "password").write_text("a secret")
        slipring("user", "add", "ada", "--new-password-file", tmp_path / "password", node=live.node)
        slipring("blob", "create-bucket", "blobs", node=live.node)
        blobs.put(live.node, "film", BLOB)
        audit_logs.append(live.node, "payments", "before")
        create(everyone, "world", "--set", "scope=global")
        client(far.node, "world").set("far", "before")
        wait_until("the far write has arrived", lambda: client(live.node, "world").get("far"))
        schedule(live.node, tmp_path / "first")
        wait_until_healed(live.nodes)
        before = status(live.node)
        payments = audit_logs.entries(live.node, "payments")

        copies = stack.enter_context(snapshots(live.nodes))
        (uncloned,) = stack.enter_context(snapshots([live.node], first=60))
        # From now on, only the clone could write to the first target.
        schedule(live.node, tmp_path / "second")
        backups = files(tmp_path / "first")
        fill(live.node, "live")
        callers = stack.enter_context(callers_of(everyone))
        for node in (*copies, uncloned):
            move_to_own_host(node)
        assert "is a copy" in last_words(uncloned.launch(), 1)
        assert host(uncloned.index) in callers, "a contact would be seen"

        (cluster,) = {clone(copy) for copy in copies}
        for copy in copies:
            copy.join = addresses(copies)
        start_together(copies)
        wait_until_healed(copies)
        staging = copies[0]
        assert status(staging)["cluster"] == cluster != before["cluster"]
        assert_filled(copies)
        assert client(staging, username="ada", password="a secret").acl_whoami() == "ada"
        assert blobs.get(staging, "film") == BLOB
        assert audit_logs.entries(staging, "payments") == payments
        assert client(staging, "world").get("far") == b"before"

        fill(staging, "staged")
        blobs.put(staging, "staged", BLOB)
        audit_logs.append(staging, "payments", "staged")
        keys = {audit_logs.state(node, "payments")["key"] for node in (staging, live.node)}
        assert len(keys) == 2, "one key must not sign two histories"
        client(staging, "world").set("staged", "write")
        newcomer = Node(live.folder, 70, staging.peer)
        stack.callback(newcomer.kill)
        move_to_own_host(newcomer)
        grown = [*copies, newcomer.start()]
        wait_until_healed(grown)
        for node in grown:
            assert node.terminate() == 0
        start_together(grown)
        wait_until_healed(grown)
        assert_filled(grown, "staged")
        assert [blobs.get(newcomer, name) for name in ("film", "staged")] == [BLOB, BLOB]
        assert audit_logs.entries(newcomer, "payments")[-1] == b"staged"
        assert backup("status", node=staging)["schedule"] is None
        assert "r1" not in ask(staging, "GET", "/v1/federation")[1].decode()
        assert status(staging)["alerts"] == []

        wait_until_linked([live, far])
        wait_until_healed(live.nodes)
        client(live.node, "world").set("live", "write")
        wait_until("the regions still replicate", lambda: client(far.node, "world").get("live"))
        assert client(far.node, "world").get("staged") is None and client(staging, "world").get("live") is None
        for bucket in BUCKETS:
            assert read(live.node, bucket, "staged") == read(staging, bucket, "live") == {}
        assert_filled(live.nodes, "live")
        assert audit_logs.entries(live.node, "payments") == payments
        after = status(live.node)
        assert [node["incarnation"] for node in after["nodes"]] == [node["incarnation"] for node in before["nodes"]]
        assert after["alerts"] == [] and backup("status", node=live.node)["failure"] is None
        assert files(tmp_path / "first") == backups
        assert {node.index: callers[host(node.index)] for node in grown if host(node.index) in callers} == {}


@pytest.mark.parametrize("is_cloned_first", [True, False])
def test_one_copy_of_three_becomes_a_clone(is_cloned_first):
    with Fleet("abc", *SMALL) as fleet:
        *uncopied, original = fleet.nodes
        fill(original)
        fleet.wait_until_whole()
        with snapshots([original], *SMALL) as (copy,):
            if is_cloned_first:
                assert "recover --lost" in slipring("clone", "staging", "--data", copy.data, "--yes").stdout
            slipring("recover", "--data", copy.data, *(f"--lost={id_of(node)}" for node in uncopied))
            cluster = clone(copy)
            assert status(copy.start())["cluster"] == cluster != fleet.status()["cluster"]
            wait_until_healed([copy])
            fill(copy, "staged")

            newcomer = fleet.machine()
            newcomer.join = copy.peer
            wait_until_healed([copy, newcomer.start()])
            assert_filled([copy, newcomer], "staged")
        fleet.wait_until_whole()
        assert fleet.status()["alerts"] == []
        assert_filled(fleet.nodes)
        assert [read(original, bucket, "staged") for bucket in BUCKETS] == [{}, {}]

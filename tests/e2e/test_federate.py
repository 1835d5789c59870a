"""With `--federate`, nodes that know a region, one peer and a shared token form clusters, and those form a federation."""

import json
import shutil

import pytest

from conftest import PATIENCE, Node, free_port, keep_logs, slipring, wait_until
from regions import ask, read, sockets, take

pytestmark = pytest.mark.feature_76

WAITING = "waiting for a place in the federation"


def founding_token():
    return slipring("token", "create", "--founding").stdout.strip()


class World:
    def __init__(self, folder):
        self.folder, self.token, self.nodes = folder, founding_token(), []

    def node(self, region, peer=None, token=None, extra=()):
        """A node that has not started. Its peer address is known already."""
        flags = ("--federate", "--region", region, "--token", token or self.token, *extra)
        node = Node(self.folder, len(self.nodes), peer and peer.peer, flags)
        node.region, node.peer = region, f"127.0.0.1:{free_port()}"
        self.nodes.append(node)
        return node


@pytest.fixture
def world(tmp_path):
    world = World(tmp_path)
    yield world
    for node in world.nodes:
        node.kill()
    keep_logs(tmp_path)


def start_at_once(*nodes):
    for node in [node.launch() for node in nodes]:
        node.wait()


def federation(node):
    status, body = ask(node, "GET", "/v1/federation")
    return json.loads(body) if status == 200 else {"clusters": []}


def wait_until_formed(nodes):
    """Waits until each node is linked with exactly one cluster for each region, which has exactly the nodes of that region."""
    regions = {node.region for node in nodes}
    expected = sorted((region, sorted(node.peer for node in nodes if node.region == region)) for region in regions)

    def is_formed(status):
        clusters = status["clusters"]
        found = sorted((cluster["region"], sorted(node["peer"] for node in cluster["nodes"])) for cluster in clusters)
        return found == expected and all(cluster["is_connected"] for cluster in clusters) and not status["is_changing"]

    wait_until("the clusters have formed", lambda: all(is_formed(federation(node)) for node in nodes))


def last_words(node):
    """The output of a node that does not start."""
    assert node.launch().process.wait(timeout=PATIENCE) != 0
    assert not node.ready.exists()
    return node.log.read_text()


@pytest.mark.feature_82
def test_replicator_gets_its_ids_its_addresses_and_its_copies(world):
    def multiaddress(node):
        return "/ip4/{}/tcp/{}".format(*node.peer.split(":"))

    profile = ("--profile", "replicator")
    first = world.node("cluster-1", extra=profile)
    second = world.node("cluster-2", extra=(*profile, "--join", multiaddress(first) + "/p2p/QmPeer"))
    start_at_once(first, second)
    wait_until_formed([first, second])
    for node in (first, second):
        assert sorted(json.loads(ask(node, "GET", "/clusters")[1])) == ["cluster-1", "cluster-2"]
        peers = {peer["cluster_id"]: peer["addresses"] for peer in json.loads(ask(node, "GET", "/peers")[1])}
        assert peers == {"cluster-1": [multiaddress(first)], "cluster-2": [multiaddress(second)]}
        assert json.loads(ask(node, "GET", "/v1/buckets/names")[1])["policy"]["replicas"] == 7


def test_three_regions_form_through_one_peer(world):
    first = world.node("eu")
    others = [world.node(region, first) for region in ("eu", "us", "us", "asia", "asia")]
    start_at_once(*others, first)
    # A node serves only in the federation, so even its first name is unique.
    assert [take(node, "ada", f"node {node.index}") for node in reversed(world.nodes)] == [True] + [False] * 5
    wait_until_formed(world.nodes)
    assert {read(node, "ada") for node in world.nodes} == {"node 5"}
    assert not any(world.token in node.log.read_text() for node in world.nodes)


def test_nodes_of_a_new_region_race_at_different_peers(world):
    eu = world.node("eu").start()
    us = world.node("us", eu).start()
    start_at_once(world.node("asia", eu), world.node("asia", us))
    wait_until_formed(world.nodes)


def test_wrong_token_is_refused_and_changes_nothing(world):
    eu = world.node("eu").start()
    for region in ("eu", "us"):
        assert "different tokens" in last_words(world.node(region, eu, founding_token()))
    assert ask(eu, "GET", "/v1/buckets/names")[0] == 404
    stranger = world.nodes[-1]
    stranger.extra = ("--federate", "--region", "us", "--token", world.token)
    wait_until_formed([eu, stranger.start()])


def test_only_a_new_node_waits_for_its_peer(world):
    eu = world.node("eu")
    us = world.node("us", eu).launch()
    wait_until("the node says why it waits", lambda: WAITING in us.log.read_text())
    assert not us.ready.exists()
    eu.start()
    us.wait()
    assert take(us, "ada", "us")
    eu.kill()
    us.kill()
    us.start()
    eu.start()
    wait_until_formed([eu, us])
    assert read(eu, "ada") == "us"


def test_removed_region_stays_out(world):
    eu = world.node("eu").start()
    us = world.node("us", eu).start()
    wait_until_formed([eu, us])
    slipring("federation", "remove", "us", node=eu)
    wait_until_formed([eu])
    us.kill()
    us.start()
    assert "does not return by itself" in last_words(world.node("us", eu))
    wait_until_formed([eu])


def test_two_federations_do_not_merge(world):
    eu, us = world.node("eu"), world.node("us")
    start_at_once(eu, us)
    assert take(eu, "ada", "eu") and take(us, "ada", "us")
    us.kill()
    us.join = eu.peer
    # A cluster that joins by itself does so before it serves.
    us.start()
    assert [[cluster["region"] for cluster in federation(node)["clusters"]] for node in (eu, us)] == [["eu"], ["us"]]
    assert (read(eu, "ada"), read(us, "ada")) == ("eu", "us")


def test_clone_neither_joins_nor_places_nodes(world):
    eu = world.node("eu").start()
    us = world.node("us", eu).start()
    assert us.terminate() == 0
    clone = world.node("us", eu)
    shutil.copytree(us.data, clone.data, ignore=sockets)
    slipring("clone", "staging", "--data", clone.data, "--yes")
    start_at_once(us, clone)
    assert "belongs to a clone" in last_words(world.node("asia", clone))
    wait_until_formed([eu, us])


def test_invalid_settings_name_the_remedy(world):
    assert "remove expect" in last_words(world.node("eu", world.node("us"), extra=("--expect", "3")))
    nameless = world.node("eu")
    nameless.extra = ("--federate", "--token", world.token)
    assert "federate needs a region" in last_words(nameless)
    of_cluster = slipring("token", "create", node=world.node("eu").start()).stdout.strip()
    assert "needs a founding token" in last_words(world.node("us", token=of_cluster))

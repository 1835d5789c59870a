"""Nodes and clusters that meet in their own Kademlia table on loopback, and talk over libp2p.

The binary needs the feature libp2p, so `cargo xtask sources` runs these tests.
"""

import os
import socket
from contextlib import closing

import pytest
import redis

from conftest import PATIENCE, Cluster, Node, answered, free_port, freeze, wait_until
from test_rendezvous import check_clusters_find_each_other

pytestmark = pytest.mark.feature_32

LIBP2P = ("--transport", "libp2p", "--membership", "local", "--partition-bits", "4", "--request-timeout-ms", "10000")


@pytest.fixture
def bootstrap():
    return f"/ip4/127.0.0.1/tcp/{free_port()}"


@pytest.fixture
def founded(bootstrap):
    """A cluster whose only node is the bootstrap peer."""
    with closing(Cluster(1, (*LIBP2P, "--announce", f"libp2p://ring?listen={bootstrap}"))) as cluster:
        yield cluster


def source(name, bootstrap):
    return f"libp2p://{name}?listen=/ip4/127.0.0.1/tcp/0&bootstrap={bootstrap}"


def test_nodes_replicate_and_detect_failures(founded, bootstrap):
    for index in (1, 2):
        founded.nodes.append(Node(founded.folder, index, source("ring", bootstrap), LIBP2P).start())
    founded.wait_until_whole()
    first, second, third = founded.nodes
    states = lambda: sorted(node["seen"]["state"] for node in founded.status(2)["nodes"] if node["seen"])
    wait_until("gossip hears both peers", lambda: states() == ["alive", "alive"])

    large = os.urandom(1 << 20)
    assert answered(lambda: redis.Redis(port=first.redis_port).set("large", large))
    freeze(first.process)
    wait_until("gossip finds the silent node", lambda: states() == ["alive", "down"])
    assert answered(lambda: redis.Redis(port=third.redis_port).get("large")) == large
    assert answered(lambda: redis.Redis(port=second.redis_port).set("missed", "value"))
    first.kill()
    first.start()
    wait_until("the node is back", lambda: states() == ["alive", "alive"])
    founded.wait_until_repaired()
    assert redis.Redis(port=first.redis_port).get("missed") == b"value"


def test_clusters_find_each_other(founded, bootstrap):
    check_clusters_find_each_other((*LIBP2P, "--rendezvous", source("world", bootstrap)))


def test_peer_port_speaks_libp2p_and_ends_an_unfinished_handshake(founded):
    address = ("127.0.0.1", int(founded.nodes[0].peer.split(":")[1]))
    proposal = b"\x13/multistream/1.0.0\n\x07/noise\n"
    with socket.create_connection(address, PATIENCE) as peer, socket.socket(type=socket.SOCK_DGRAM) as unused:
        unused.bind(address)
        peer.sendall(proposal)
        assert peer.makefile("rb").read() == proposal


@pytest.mark.parametrize("member, newcomer", [("libp2p", "tcp"), ("tcp", "libp2p")])
def test_node_with_another_transport_logs_the_cause(member, newcomer):
    with closing(Cluster(1, ("--transport", member))) as cluster:
        node = Node(cluster.folder, 1, cluster.nodes[0].peer, ("--transport", newcomer)).launch()
        cluster.started.append(node)
        wait_until("it names the transport", lambda: "the same transport" in node.log.read_text())

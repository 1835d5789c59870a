"""Clusters that find each other at a rendezvous. over_libp2p.py runs the same scenario on libp2p."""

import json
from contextlib import closing

import pytest

from conftest import Cluster, slipring, wait_until
from regions import ask, read, take


def move(*nodes):
    """Gives these nodes new peer addresses at the same time."""
    for node in nodes:
        node.kill()
        node.peer = None
    for node in nodes:
        node.start()


def check_clusters_find_each_other(flags):
    with closing(Cluster(1, flags)) as one, closing(Cluster(1, flags)) as other, closing(Cluster(1, flags)) as third:
        [east], [west], [uninvited] = one.nodes, other.nodes, third.nodes
        assert take(uninvited, "ada", "uninvited")
        invitation = slipring("federation", "invite", node=east).stdout.strip()
        move(east)
        join = lambda: slipring("federation", "join", invitation, node=west, check=False).returncode == 0
        wait_until("the inviting cluster is found", join)
        assert take(east, "ada", "east") and read(west, "ada") == "east"

        move(east, west)
        assert take(west, "grace", "west") and not take(east, "grace", "east")
        assert len(json.loads(ask(east, "GET", "/v1/federation")[1])["clusters"]) == 2
        assert [read(uninvited, name) for name in ("ada", "grace")] == ["uninvited", None]


@pytest.mark.feature_32
def test_clusters_find_each_other_at_new_addresses():
    with closing(Cluster(1)) as registry:
        check_clusters_find_each_other(("--rendezvous", f"registry://{registry.nodes[0].http}/world"))


@pytest.mark.parametrize(
    "flag, advice", [("--transport=udp", "must be tcp or libp2p"), ("--rendezvous=gopher://a:1", "use one of: dns://")]
)
def test_invalid_setting_names_the_next_step(flag, advice):
    done = slipring("config", flag, check=False)
    assert done.returncode == 1 and advice in done.stderr

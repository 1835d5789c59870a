"""With --replace-self, a node that has lost its data directory takes the place of the member with its address."""

import json
import shutil

import pytest
from test_membership import identity
from test_moving import assert_filled, fill, layout, placed
from test_replacing import LOCAL, assert_replaced

from conftest import Cluster, Node, slipring, wait_until

KEYS = 1_000
SETTINGS = (*LOCAL, "--replace-self")
WAITS = "stays a spare and replaces no member yet"


@pytest.fixture
def start():
    """Starts a cluster with keys. Its first node has no --join."""
    clusters = []

    def start(size):
        cluster = Cluster(size, SETTINGS)
        clusters.append(cluster)
        fill(cluster, KEYS)
        slipring("ok-to-stop", "--allow-outage", "--wait", node=cluster.nodes[0])
        return cluster

    yield start
    for cluster in clusters:
        cluster.close()


def wipe(node):
    """Kills a node and removes its directory. Returns the id that it had."""
    former = identity(node)
    node.kill()
    shutil.rmtree(node.data)
    return former


def states(cluster, asked=0):
    return {id_: entry["role"]["state"] for id_, entry in layout(cluster, asked)["nodes"].items()}


def wait_for_log(node, text):
    wait_until(f"node {node.index} logs {text!r}", lambda: text in node.log.read_text())


def assert_whole(cluster, former):
    """The running nodes are the only members, all hold a share, and no key is missing."""
    wanted = {identity(node): "active" for node in cluster.nodes}
    assert former not in wanted
    wait_until("the new node has the place", lambda: states(cluster) == wanted)
    cluster.wait_until_whole()
    slipring("ok-to-stop", "--allow-outage", "--wait", node=cluster.nodes[0])
    held = lambda: sum((node["own"] or {}).get("keys", 0) for node in cluster.status()["nodes"])
    wait_until("each key has all its copies", lambda: held() == min(3, len(cluster.nodes)) * KEYS)
    for node in cluster.nodes:
        assert_filled(node, KEYS)


def test_node_gets_zone_weight_and_only_its_former_copies(start):
    cluster = start(4)
    victim, asked = cluster.nodes[2], cluster.nodes[0]
    id_ = identity(victim)
    slipring("layout", "commit", "--zone", f"{id_}=east", "--weight", f"{id_}=70", "--wait", node=asked)
    cluster.wait_until_whole()
    before, former = placed(cluster), wipe(victim)
    victim.start()
    assert_whole(cluster, former)
    assert layout(cluster)["nodes"][identity(victim)]["role"] == {"zone": "east", "weight": 70, "state": "active"}
    assert_replaced(before, placed(cluster), former, identity(victim))

    slipring("drain", identity(victim), "--wait", node=asked)
    victim.kill()
    victim.start()
    slipring("ok-to-stop", "--allow-outage", "--wait", node=asked)
    assert states(cluster)[identity(victim)] == "drained", "a finished replacement does not run again"


@pytest.mark.parametrize("is_told", [False, True], ids=["alone", "found"])
def test_founder_and_leader_founds_no_second_cluster(start, is_told):
    cluster = start(3)
    founder, name = cluster.nodes[0], layout(cluster)["cluster"]
    if is_told:
        founder.join, founder.extra = cluster.nodes[1].peer, (*SETTINGS, "--found")
    former = wipe(founder)
    founder.start()
    assert layout(cluster)["cluster"] == name
    assert_whole(cluster, former)


def test_second_of_two_nodes_replaces_itself(start):
    cluster = start(2)
    former = wipe(cluster.nodes[1])
    cluster.nodes[1].start()
    assert_whole(cluster, former)


def test_replacement_survives_kills_and_further_losses(start):
    cluster = start(3)
    victim = cluster.nodes[1]
    # This bucket is an objection, so each of these nodes stays a spare until it is lost, too.
    slipring("bucket", "create", "single", "--preset", "durable", "--set", "replicas=1", node=cluster.nodes[0])
    former = wipe(victim)
    for _ in range(3):
        victim.start()
        assert sorted(states(cluster).values()) == ["active", "active", "active", "drained"]
        wipe(victim)
    slipring("bucket", "delete", "single", "--yes", node=cluster.nodes[0])
    known = set(states(cluster))
    victim.launch()
    wait_until("it is admitted", lambda: set(states(cluster)) - known)
    victim.kill()
    victim.launch()
    wait_until("the former node is given up", lambda: states(cluster).get(former) != "active")
    victim.kill()
    victim.start()
    assert_whole(cluster, former)


def test_last_copy_is_not_given_up(start):
    cluster = start(3)
    victim, asked = cluster.nodes[1], cluster.nodes[0]
    slipring("bucket", "create", "single", "--preset", "durable", "--set", "replicas=1", node=asked)
    former = wipe(victim)
    victim.start()
    wait_for_log(victim, WAITS)
    assert "may lose writes that were acknowledged" in victim.log.read_text()
    assert (states(cluster)[former], states(cluster)[identity(victim)]) == ("active", "drained")
    assert_filled(victim, KEYS)

    victim.kill()
    victim.start()
    slipring("bucket", "delete", "single", "--yes", node=asked)
    assert_whole(cluster, former)


def test_member_that_answers_is_not_replaced(start):
    cluster = start(3)
    alive, before = cluster.nodes[1], states(cluster)
    twin = Node(cluster.folder, 3, cluster.nodes[0].peer, (*SETTINGS, "--advertise", alive.peer))
    cluster.started.append(twin.launch())
    wait_for_log(twin, "which still answers")
    assert states(cluster) == before


def test_node_in_another_zone_waits_outside(start):
    cluster = start(3)
    victim, before = cluster.nodes[1], states(cluster)
    former = wipe(victim)
    victim.extra = (*SETTINGS, "--zone", "elsewhere")
    wait_for_log(victim.launch(), "the node is in zone elsewhere")
    assert states(cluster) == before
    slipring("remove", "--lost", former, "--force", node=cluster.nodes[0])
    victim.wait()
    assert_whole(cluster, former)


def test_new_token_admits_after_a_rotation(start):
    cluster = start(3)
    victim, asked = cluster.nodes[1], cluster.nodes[0]
    slipring("ca", "rotate", node=asked)
    token = slipring("token", "create", "--uses", "1000", "--expires", "365d", node=asked).stdout.strip()
    former = wipe(victim)
    victim.extra = (*SETTINGS, "--expect", "3", "--token", token)
    victim.start()
    assert_whole(cluster, former)


def test_token_for_spares_replaces_no_member(start):
    cluster = start(3)
    victim = cluster.nodes[1]
    made = json.loads(slipring("token", "create", "--role", "spare", "--json", node=cluster.nodes[0]).stdout)
    before = states(cluster)
    wipe(victim)
    victim.extra = (*SETTINGS, "--token", made["token"])
    assert victim.launch().process.wait(60) == 1
    assert "a token for members" in victim.tail()
    assert states(cluster) == before

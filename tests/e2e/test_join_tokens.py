"""Connections between nodes need certificates, and new nodes need tokens.

Nodes of one user on one machine share a token. Here each node has a folder of its own for it, as on a machine of its own.
"""

import json
import shutil
import subprocess
import threading
import time

import pytest
import redis

from conftest import PATIENCE, Node, http, slipring, wait_until
from test_clocks import library

SMALL = ("--partition-bits", "4", "--membership", "local")


@pytest.fixture
def machines(tmp_path):
    """Starts nodes as if each had a machine of its own."""
    made = []

    def make(join=None, token=None, extra=()):
        node = Node(tmp_path, len(made), join.peer if join else None, (*SMALL, *extra))
        node.environment = {"XDG_STATE_HOME": str(tmp_path / f"state-{len(made)}")}
        if token:
            node.environment["SLIPRING_TOKEN"] = token
        made.append(node)
        return node

    yield make
    for node in made:
        node.kill()


def token(node, *options):
    return slipring("token", "create", *options, node=node).stdout.strip()


def clock(offset):
    """The variables for a node with a wrong clock."""
    return {"LD_PRELOAD": library(), "FAKETIME": offset, "DONT_FAKE_MONOTONIC": "1", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def members(node):
    return json.loads(slipring("status", "--json", node=node).stdout)["nodes"]


def refusal(node):
    """The last lines of a node that must not start."""
    node.launch()
    assert node.process.wait(timeout=PATIENCE) != 0
    return node.tail()


def test_five_nodes_join_at_once_with_five_uses(machines):
    founder = machines().start()
    text = token(founder, "--uses", "5")
    joining = [machines(founder, text).launch() for _ in range(5)]
    for node in joining:
        node.wait()
    wait_until("all are connected", lambda: len(members(founder)) == 6 and all(n["is_connected"] for n in members(founder)))
    assert "as often as it may" in refusal(machines(founder, text))
    assert len(members(founder)) == 6
    listed = json.loads(slipring("token", "list", "--json", node=founder).stdout)["tokens"]
    assert 0 in [each["uses_left"] for each in listed]
    assert text.split(".")[1] not in json.dumps(listed) and "hash" not in json.dumps(listed)


def test_one_use_admits_one_of_two_nodes(machines):
    founder = machines().start()
    text = token(founder)
    both = [machines(founder, text).launch() for _ in range(2)]
    ended = lambda: [node for node in both if node.process.poll() is not None]
    wait_until("one is refused and the other one serves", lambda: ended() and any(node.ready.exists() for node in both))
    assert len(ended()) == 1 and "as often as it may" in ended()[0].tail()
    assert len(members(founder)) == 2


@pytest.mark.parametrize("offset", ["+1d", "-1d"])
def test_spare_joins_by_a_token_file_with_a_wrong_clock(machines, tmp_path, offset):
    founder = machines().start()
    (tmp_path / "token").write_text(token(founder, "--role", "spare"))
    spare = machines(founder, extra=("--token-file", tmp_path / "token"))
    spare.environment |= clock(offset)
    spare.start()
    wait_until("both are connected", lambda: [node["is_connected"] for node in members(founder)] == [True, True])
    listed = json.loads(slipring("layout", "show", "--json", node=founder).stdout)["nodes"]
    assert sorted(node["role"]["state"] for node in listed.values()) == ["active", "drained"]


def test_node_refuses_an_expired_certificate_of_a_peer(machines):
    founder = machines().start()
    late = machines(founder, token(founder))
    late.environment |= clock("+100d")
    late.launch()
    wait_until("the node names the reason", lambda: "set the clocks" in late.tail())
    assert len(members(founder)) == 1


def test_wrong_tokens_are_refused_with_the_next_step(machines):
    founder, other = machines().start(), machines().start()
    client = redis.Redis(port=founder.redis_port)
    revoked, expired = token(founder), token(founder, "--expires", "1s")
    listed = json.loads(slipring("token", "list", "--json", node=founder).stdout)["tokens"]
    by_end = sorted((each["expires_in_s"], each["id"]) for each in listed if each["expires_in_s"] is not None)
    slipring("token", "revoke", by_end[-1][1], node=founder)
    time.sleep(1.1)
    for text, reason in [
        (None, "different authorities"),
        (revoked, "revoked"),
        (expired, "expired"),
        (token(other), "different authorities"),
    ]:
        told = refusal(machines(founder, text))
        assert reason in told and "slipring token create" in told, told
    whole = token(founder)
    assert "copy the whole line" in refusal(machines(founder, whole[: len(whole) // 2]))
    assert "this is no token" in refusal(machines(founder, "secret"))
    assert len(members(founder)) == 1 and client.set("key", "value")


def test_three_nodes_found_a_cluster_with_a_founding_token(machines):
    text = slipring("token", "create", "--founding").stdout.strip()
    first = machines(token=text, extra=("--expect", "3"))
    first.join = "127.0.0.1:1"
    first.launch()
    wait_until("it listens", lambda: "waiting" in first.tail())
    listens = subprocess.run(["ss", "-tlnp"], capture_output=True, text=True).stdout
    command = first.process.args
    first.peer = f"127.0.0.1:{command[command.index('--peer-port') + 1]}"
    assert first.peer in listens
    others = [machines(first, text, extra=("--expect", "3")).launch() for _ in range(2)]
    for node in [first, *others]:
        node.wait()
    wait_until("it is one cluster", lambda: len(members(first)) == 3)


class Load(threading.Thread):
    """Writes through one node, and notes each error."""

    def __init__(self, node):
        super().__init__()
        self.client = redis.Redis(port=node.redis_port, socket_timeout=30, retry=None)
        self.errors, self.done, self.is_over = [], 0, False

    def run(self):
        while not self.is_over:
            try:
                self.client.set(f"key:{self.done % 100}", self.done)
                self.done += 1
            except redis.RedisError as error:
                self.errors.append(str(error))


def test_rotation_fails_no_request_and_absent_nodes_return(machines):
    founder = machines().start()
    text = token(founder, "--uses", "3")
    nodes = [founder, *(machines(founder, text).start() for _ in range(3))]
    wait_until("nothing moves", lambda: not json.loads(slipring("status", "--json", node=founder).stdout)["moving"])
    absent = nodes.pop()
    assert absent.terminate() == 0
    before = slipring("ca", "show", node=founder).stdout
    load = [Load(node) for node in nodes]
    for each in load:
        each.start()
    try:
        after = slipring("ca", "rotate", node=nodes[1]).stdout
        done = [each.done for each in load]
        wait_until("writes go on", lambda: all(each.done > then + 50 for each, then in zip(load, done)))
    finally:
        for each in load:
            each.is_over = True
        for each in load:
            each.join()
    assert [each.errors for each in load] == [[], [], []]
    assert "authority" in after and after != before
    assert "slipring token create" in refusal(machines(founder, text)), "a rotation ends all tokens"
    absent.start()
    wait_until("the absent node is back", lambda: all(node["is_connected"] for node in members(founder)))
    nodes[2].terminate()
    nodes[2].start()
    machines(founder, token(nodes[2])).start()
    wait_until("all are connected", lambda: len(members(founder)) == 5 and all(n["is_connected"] for n in members(founder)))


def settled(node, count):
    """The cluster has one authority, and all its members are connected."""
    is_changing = json.loads(slipring("ca", "show", "--json", node=node).stdout)["is_changing"]
    seen = members(node)
    return not is_changing and len(seen) == count and all(each["is_connected"] for each in seen)


def test_rotation_survives_the_death_of_the_leader_at_each_step(machines):
    founder = machines().start()
    text = token(founder, "--uses", "2")
    nodes = [founder, *(machines(founder, text).start() for _ in range(2))]
    wait_until("all are connected", lambda: settled(founder, 3))
    seen = {slipring("ca", "show", node=founder).stdout}
    # A step takes about 0.3 seconds.
    for delay in (0, 0.3, 0.6):
        leader = wait_until("there is a leader", lambda: json.loads(slipring("status", "--json", node=founder).stdout)["layout_leader"])
        dying = next(node for node in nodes if json.loads(node.ready.read_text())["node"] == leader)
        # There may be an election.
        wait_until("it begins", lambda: http(dying, "POST", "/v1/authority/replace", data=b"{}")[0] in (202, 409))
        time.sleep(delay)
        dying.kill()
        dying.start()
        wait_until("the rotation is done", lambda: all(settled(node, 3) for node in nodes))
        seen.add(slipring("ca", "show", node=founder).stdout)
    assert len(seen) == 4, "each rotation has an authority of its own"
    machines(nodes[1], token(nodes[2])).start()


def test_removed_node_is_refused_until_it_joins_as_a_new_one(machines):
    founder = machines().start()
    text = token(founder, "--uses", "2")
    leaving = machines(founder, text).start()
    identity = json.loads(leaving.ready.read_text())["node"]
    machines(founder, text).start()
    wait_until("nothing moves", lambda: not json.loads(slipring("status", "--json", node=founder).stdout)["moving"])
    leaving.kill()
    slipring("remove", "--lost", "--force", "--wait", identity, node=founder)
    wait_until("it is gone", lambda: identity not in [each["id"] for each in members(founder)])
    for again in (None, token(founder)):
        leaving.environment["SLIPRING_TOKEN"] = again or text
        leaving.launch()
        assert leaving.process.wait(timeout=PATIENCE) != 0, "it may not return with its data"
        assert identity not in [each["id"] for each in members(founder)]
    shutil.rmtree(leaving.data)
    leaving.start()
    assert len(members(founder)) == 3


def test_stranger_at_an_old_address_does_not_stop_a_founder(machines):
    """The members of another cluster dial the address of the founder."""
    other = machines().start()
    gone = machines(other, token(other)).start()
    gone.kill()
    founder = machines()
    founder.peer = gone.peer
    founder.start()
    wait_until("it reports the stranger", lambda: "a node of another cluster dials this node" in founder.log.read_text())
    assert redis.Redis(port=founder.redis_port).set("key", "value")


@pytest.mark.feature_34
def test_peer_port_speaks_tls_and_clients_see_no_secret(machines):
    founder = machines().start()
    connect = ["openssl", "s_client", "-connect", founder.peer, "-showcerts"]
    told = subprocess.run([*connect, "-tls1_3"], input=b"", capture_output=True, timeout=PATIENCE).stdout.decode()
    assert "TLSv1.3" in told and "slipring authority" in told, told
    older = subprocess.run([*connect, "-tls1_2"], input=b"", capture_output=True, timeout=PATIENCE)
    assert older.returncode != 0
    layout = slipring("layout", "show", "--json", node=founder).stdout
    assert "sealed" not in layout and "hash" not in layout and "trust" not in layout

"""An attacker has the key of the gossip datagrams and the ids of the members, but no certificate."""

import hmac
import itertools
import os
import select
import socket

import pytest
import redis
from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV

from conftest import Cluster, answered, wait_until
from test_membership import LOCAL, identity, seen, status, wait_until_all_alive
from test_moving import layout

SECRET = b"a stolen key of the datagrams"
REPLACE_AFTER_MS = 2000
# The variants of `Message` and `Claim` in crates/logic/membership/src/message.rs.
GOSSIP, DOWN = 4, 2


def numbers(*values):
    """Encodes numbers as postcard does."""
    one = lambda value: bytes([value]) if value < 128 else bytes([value & 127 | 128]) + one(value >> 7)
    return b"".join(map(one, values))


def sealed(cluster_id, plain):
    extracted = hmac.digest(b"slipring cluster secret", SECRET, "sha256")
    key, nonce = hmac.digest(extracted, b"gossip datagrams, version 1\x01", "sha256"), os.urandom(12)
    return b"\x01" + nonce + AESGCMSIV(key).encrypt(nonce, plain, b"slipring-gossip\0" + bytes.fromhex(cluster_id) + b"\x01")


def forgery(victim, port, counter):
    """The victim announces another port, and then that it is down. The counter makes its refutations look like replays."""
    node, incarnation = bytes.fromhex(identity(victim)), numbers(1, counter)
    address, metadata = numbers(0, 127, 0, 0, 1, port), numbers(1 << 40, 0, 0)
    return numbers(counter) + node + address + incarnation + metadata + numbers(GOSSIP, DOWN) + node + incarnation


@pytest.fixture
def four(tmp_path):
    (tmp_path / "key").write_bytes(SECRET)
    replacing = ("--replace-after-ms", str(REPLACE_AFTER_MS), "--request-timeout-ms", "30000")
    cluster = Cluster(4, (*LOCAL, *replacing, "--partition-bits", "4", "--cluster-key-file", tmp_path / "key"))
    yield cluster
    cluster.close()


def test_gossip_key_neither_evicts_nor_replaces_a_member(four):
    wait_until_all_alive(four.nodes)
    before, told = layout(four)["nodes"], status(four.nodes[0])
    victim = next(node for node in four.nodes[1:] if identity(node) != told["layout_leader"])
    others = [node for node in four.nodes if node is not victim]
    with socket.create_server(("127.0.0.1", 0)) as impostor, socket.socket(type=socket.SOCK_DGRAM) as sender:
        rising = itertools.count(1 << 40, 1000)

        def is_deceived(node):
            # A refutation or a new connection may undo a forgery, so each attempt sends a later one.
            datagram = sealed(told["cluster"], forgery(victim, impostor.getsockname()[1], next(rising)))
            view = seen(node, victim)
            if view["state"] != "down":
                for each in others:
                    sender.sendto(datagram, ("127.0.0.1", int(each.peer.rsplit(":", 1)[1])))
            return view["state"] == "down" and view["for_ms"] > 2 * REPLACE_AFTER_MS

        wait_until("the forgery is believed", lambda: all(map(is_deceived, others)))
        assert not select.select([impostor], [], [], 0)[0], "no member dials the forged address"
    assert layout(four)["nodes"] == before
    values = {f"key:{index}": b"v" for index in range(50)}
    answered(lambda: redis.Redis(port=victim.redis_port).mset(values))
    assert answered(lambda: redis.Redis(port=others[0].redis_port).mget(list(values))) == list(values.values())
    # Only the connection of the victim has prevented its replacement.
    victim.kill()
    wait_until("the victim is given up", lambda: layout(four)["nodes"] != before)

"""Requests on several keys, and small commands with large results."""

import json

import pytest
import redis

from conftest import http

VALUE_BYTES = 16 * 1024 * 1024
ROOM = 600_000_000


@pytest.fixture
def watched(cluster):
    """A node. Its memory must not grow much during the test."""
    node = cluster.nodes[0]
    before = node.resident_bytes()
    yield node
    assert node.resident_bytes() < before + ROOM


def test_transaction_with_huge_results_has_no_effect(watched):
    client = redis.Redis(port=watched.redis_port)
    pipe = client.pipeline(transaction=True)
    for number in range(2000):
        pipe.setbit(f"{{huge}}{number}", VALUE_BYTES * 8 - 1, 1)
    with pytest.raises(redis.ResponseError, match="80 MiB|too large"):
        pipe.execute()
    assert client.exists("{huge}0", "{huge}1") == 0


def test_repeated_large_operand_is_refused(watched):
    client = redis.Redis(port=watched.redis_port)
    client.setrange("{op}a", 8_000_000, b"x")
    assert client.bitop("OR", "{op}b", "{op}a", "{op}a") == 8_000_001
    with pytest.raises(redis.ResponseError, match="exceeds maximum allowed size"):
        client.bitop("OR", "{op}b", *["{op}a"] * 1000)
    client.delete("{op}a", "{op}b")


def test_large_value_is_moved_onto_another(watched):
    client = redis.Redis(port=watched.redis_port)
    client.setrange("{move}a", 8_000_000, b"a")
    client.setrange("{move}b", 9_000_000, b"b")
    assert client.rename("{move}a", "{move}b") and client.strlen("{move}b") == 8_000_001
    client.delete("{move}b")


def test_value_survives_a_move_onto_itself(cluster):
    node = cluster.nodes[1]
    client = redis.Redis(port=node.redis_port)
    client.set("self", "kept")
    assert client.rename("self", "self") and client.get("self") == b"kept"
    move = {"CopyTo": {"key": list(b"self"), "condition": "Always", "moves": True}}
    status, body, _ = http(node, "POST", "/v1/services/kv/default/self", data=json.dumps(move).encode())
    assert (status, client.get("self")) == (400, b"kept"), body

"""The bytes that a plan reports, for each kind of data and from each node."""

import json
import os

import pytest
import redis

from conftest import Cluster, slipring

NODES = 4
COPIES = 3
KEYS, PARTS, PART_BYTES = 20, 100, 1_000
DATA_BYTES = KEYS * PARTS * PART_BYTES


def write_strings(client, key):
    client.set(key, os.urandom(PARTS * PART_BYTES))


def write_hashes(client, key):
    client.hset(key, mapping={field: os.urandom(PART_BYTES) for field in range(PARTS)})


@pytest.mark.parametrize(("preset", "write"), [("strong", write_strings), ("durable", write_hashes)])
def test_every_node_plans_with_the_true_bytes(preset, write):
    cluster = Cluster(NODES, ("--default-preset", preset))
    try:
        slipring("layout", "watch", node=cluster.nodes[0])
        client = redis.Redis("127.0.0.1", cluster.nodes[0].redis_port)
        for key in range(KEYS):
            write(client, key)
        for asked in cluster.nodes:
            plans = [slipring("layout", "plan", "--json", "--drain", node.peer, node=asked) for node in cluster.nodes]
            # Each copy moves in exactly one of these plans.
            planned = sum(json.loads(plan.stdout)["bytes"] for plan in plans)
            assert 0.8 < planned / (COPIES * DATA_BYTES) < 1.5
    finally:
        cluster.close()

"""The copies of keys on each replica, and the purge of their tombstones."""

import json
import urllib.parse
from collections.abc import Iterable, Sequence
from typing import Any

import redis

from conftest import PATIENCE, Node, slipring, wait_until, with_preset
from operated import ask, metric

# A round of the purge takes three of these intervals.
OFTEN = ("--exchange-interval-ms", "100")


def client(node: Node, bucket: str = "default", **options: Any) -> redis.Redis:
    """A client of a bucket. Waits until the node knows that bucket."""
    number = wait_until(f"node {node.index} has {bucket}", lambda: described(node, bucket))["number"]
    host = node.redis.rsplit(":", 1)[0]
    return redis.Redis(host=host, port=node.redis_port, db=number, socket_timeout=PATIENCE, **options)


def described(node: Node, bucket: str) -> dict[str, Any] | None:
    """The number and the policy of a bucket, if the node has it."""
    status, body = ask(node, "GET", f"/v1/buckets/{bucket}")
    return json.loads(body) if status == 200 else None


def create(nodes: Sequence[Node], bucket: str, *options: str) -> list[redis.Redis]:
    """Creates a bucket through the first node, by default with quorums. Returns a client for each node."""
    slipring("bucket", "create", bucket, *with_preset(options), node=nodes[0])
    return [client(node, bucket) for node in nodes]


def explain(node: Node, key: str, bucket: str = "default") -> dict[str, Any]:
    status, body = ask(node, "GET", f"/v1/explain/{bucket}/{urllib.parse.quote(key)}")
    assert status == 200, body
    return json.loads(body)


def states(node: Node, key: str, bucket: str = "default") -> list[str]:
    """The state of a key on each of its replicas, in alphabetical order."""
    return sorted(copy["state"] for copy in explain(node, key, bucket)["replicas"])


def tombstones(nodes: Iterable[Node]) -> float:
    return sum(metric(node, "tombstones_waiting") for node in nodes)


def wait_until_purged(nodes: Sequence[Node], *keys: str, bucket: str = "default") -> None:
    """Waits until no replica has a record of these keys, and no node has any tombstone."""
    for key in keys:
        wait_until(f"{key} is purged", lambda key=key: all(set(states(n, key, bucket)) == {"absent"} for n in nodes))
    wait_until("no tombstone waits", lambda: tombstones(nodes) == 0)

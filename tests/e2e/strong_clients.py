"""Clusters with a strong default bucket, and their HTTP clients."""

import contextlib
import json

from conftest import Cluster, http, wait_until

STRONG = ("--default-preset", "strong")


def shards(cluster, bucket="default", node=0):
    return next((one["shards"] for one in cluster.status(node)["buckets"] if one["name"] == bucket), [])


def wait_until_led(cluster, bucket="default"):
    """Waits until every node sees a leader and all replicas in each shard of a bucket."""
    size = len(cluster.nodes)
    is_ready = lambda shard: (
        shard["leader"] and sum(one["is_voter"] and one["is_whole"] for one in shard["replicas"]) == size
    )
    sees_it = lambda node: (found := shards(cluster, bucket, node)) and all(map(is_ready, found))
    wait_until(f"the shards of {bucket} have all their replicas", lambda: all(map(sees_it, range(size))))


@contextlib.contextmanager
def strong_cluster(size, *extra):
    cluster = Cluster(size, (*STRONG, *extra))
    try:
        wait_until_led(cluster)
        yield cluster
    finally:
        cluster.close()


def txn(node, *then, when=(), otherwise=(), bucket="default", query="", status=200):
    """The response to a transaction, or its error."""
    body = json.dumps({"if": when, "then": then, "else": otherwise}).encode()
    got, answer, _ = http(node, "POST", f"/v1/txn/{bucket}{query}", data=body)
    assert got == status, answer
    return json.loads(answer) if status == 200 else json.loads(answer)["error"]


def get(key):
    return {"op": "get", "key": key}


def put(key, value, **more):
    return {"op": "put", "key": key, "value": value, **more}


def add(key, delta):
    return {"op": "add", "key": key, "delta": delta}


def delete(key):
    return {"op": "delete", "key": key}

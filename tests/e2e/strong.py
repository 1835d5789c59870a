"""Strong buckets as tests use them."""

import json
import re
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from conftest import http, slipring, wait_until


def status(node):
    return json.loads(http(node, "GET", "/v1/cluster")[1])


def bucket(node, name):
    return next((one for one in status(node)["buckets"] if one["name"] == name), None)


def create(cluster, name, *settings):
    """Creates a strong bucket, and waits until all its shards have a leader. Returns its number."""
    fields = [argument for setting in settings for argument in ("--set", setting)]
    slipring("bucket", "create", name, "--preset", "strong", *fields, node=cluster.nodes[0])
    wait_until_whole(cluster)
    return bucket(cluster.nodes[0], name)["number"]


def wait_until_whole(cluster):
    for node in cluster.nodes:
        wait_until("every copy counts", lambda node=node: status(node)["wholeness"]["is_whole"])


def client(node, number, **options):
    """A Redis client that repeats no command."""
    return redis.Redis(port=node.redis_port, db=number, retry=Retry(NoBackoff(), 0), **options)


def leader(cluster, name, shard=0):
    """The node that leads a shard."""

    def find():
        running = [node for node in cluster.nodes if node.process.poll() is None]
        seen = status(running[0])
        leading = next(one for one in seen["buckets"] if one["name"] == name)["shards"][shard]["leader"]
        address = next((one["addresses"]["peer"] for one in seen["nodes"] if one["id"] == leading), None)
        return next((node for node in running if node.peer == address), None)

    return wait_until("the shard has a leader", find)


def let_leaders_settle():
    """Gives the preferred replicas of new shards the time to take the lead, which counts as an election.

    No status names the preferred replica, so there is no condition to wait for.
    """
    time.sleep(4)


def elections(cluster):
    """How often a node has begun to lead a shard."""
    pages = [http(node, "GET", "/metrics")[1] for node in cluster.nodes]
    return sum(int(re.search(rb"\nslipring_shard_elections_total (\d+)", page)[1]) for page in pages)


def split(cluster, name, count):
    """Lets a bucket with some data split until it has so many shards, and waits for the end of the last split."""
    node = cluster.nodes[0]
    slipring("bucket", "set", name, "--set", "shards=auto", "--set", "shard_bytes=4KiB", node=node)
    wait_until(f"the bucket has {count} shards", lambda: len(bucket(node, name)["shards"]) >= count)
    # The next split begins seconds later.
    slipring("bucket", "set", name, "--set", "shard_bytes=1GiB", node=node)
    wait_until("the split has ended", lambda: not bucket(node, name)["is_splitting"])
    wait_until_whole(cluster)
    assert len(bucket(node, name)["shards"]) == count

"""A paused node: requests that were never sent to it are refused, and had no effect."""

import itertools
import json
import signal
import socket
import threading

import pytest
import redis
from conftest import Cluster, freeze, http, slipring, wait_until
from redis.crc import key_slot

# All values are for the paused node: 64 MB. The buffers of the system take no more than SENT_MAX of them.
KEYS, VALUE_BYTES = 32, 2 * 1024 * 1024
SENT_MAX = 16 * 1024 * 1024
REFUSALS = ("OVERLOADED ", "NOREPLICAS ")


def write(port, bucket, key):
    """Writes a large value. Returns the reply."""
    value = b"v" * VALUE_BYTES
    with socket.create_connection(("127.0.0.1", port), timeout=60) as client:
        client.sendall(b"SELECT %d\r\n*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n" % (bucket, len(key), key, len(value), value))
        replies = client.makefile("rb")
        assert replies.readline() == b"+OK\r\n"
        return replies.readline().decode()


def keys_of(cluster, index):
    """Keys of the new bucket "lone" with one copy each, on this node. Also returns the number of the bucket."""
    slipring("bucket", "create", "lone", "--preset", "durable", "--set", "replicas=1", node=cluster.nodes[0])
    layout = json.loads(http(cluster.nodes[0], "GET", "/v1/layout")[1])
    [bucket] = [int(number) for number, bucket in layout["buckets"].items() if bucket["name"] == "lone"]
    holders, me = layout["tables"]["1"], cluster.status(index)["node"]
    holder = lambda key: holders[key_slot(key) >> (14 - layout["bits"])]["replicas"][0]["node"]
    names = (b"key:%d" % number for number in itertools.count())
    return bucket, list(itertools.islice((name for name in names if holder(name) == me), KEYS))


@pytest.mark.parametrize("timeout_ms", [1_000, 10_000], ids=["until_the_deadline", "until_it_is_disconnected"])
def test_requests_unsent_to_a_paused_node_are_not_done(timeout_ms):
    cluster = Cluster(3, ("--request-timeout-ms", str(timeout_ms)))
    try:
        check(cluster)
    finally:
        cluster.close()


def check(cluster):
    """Writes to a paused node through another one, and checks the outcomes."""
    bucket, keys = keys_of(cluster, 1)
    paused, port = cluster.nodes[1].process, cluster.nodes[0].redis_port
    replies = {}
    writers = [threading.Thread(target=lambda key=key: replies.update({key: write(port, bucket, key)})) for key in keys]
    freeze(paused)
    try:
        [writer.start() for writer in writers]
        [writer.join() for writer in writers]
    finally:
        paused.send_signal(signal.SIGCONT)
    assert len(replies) == KEYS
    refused = [key for key, reply in replies.items() if reply[1:].startswith(REFUSALS)]
    unknown = [key for key, reply in replies.items() if reply[1:].startswith("UNKNOWN ")]
    print(f"{len(refused)} refused, {len(unknown)} unknown")
    assert len(refused) + len(unknown) == KEYS, set(replies.values())
    assert len(unknown) * VALUE_BYTES <= SENT_MAX
    cluster.wait_until_whole()
    client = redis.Redis(port=port, db=bucket)
    there = [key for key in refused if wait_until("it is read", lambda: (client.exists(key),))[0]]
    assert not there

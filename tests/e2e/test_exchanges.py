"""Exchanges between replicas read only the records that differ."""

import itertools

import pytest
import redis

from conftest import Cluster, wait_until
from operated import metric

KEYS = 30_000


@pytest.fixture(scope="module")
def filled():
    cluster = Cluster(3, ("--exchange-interval-ms", "100", "--request-timeout-ms", "10000"))
    client = redis.Redis(port=cluster.nodes[0].redis_port)
    for first in range(0, KEYS, 500):
        client.mset({f"key:{number}": number for number in range(first, first + 500)})
    yield cluster
    cluster.close()


def total(cluster, name):
    return sum(metric(node, name) for node in cluster.nodes)


def reads_of_exchanges(cluster, between=lambda: None):
    """The records that the next 30 exchanges read."""
    reads, exchanges = total(cluster, "exchange_reads_total"), total(cluster, "exchanges_total")

    def have_run():
        between()
        return total(cluster, "exchanges_total") >= exchanges + 30

    wait_until("exchanges have run", have_run)
    return total(cluster, "exchange_reads_total") - reads


def test_equal_replicas_read_nothing_and_writes_add_little(filled):
    wait_until("the replicas are equal", lambda: reads_of_exchanges(filled) == 0)
    client, numbers = redis.Redis(port=filled.nodes[0].redis_port), itertools.count()
    reads = reads_of_exchanges(filled, lambda: [client.set(f"new:{next(numbers)}", 1) for _ in range(50)])
    # A write that a busy replica delays looks like a difference.
    assert reads < KEYS / 30


@pytest.mark.feature_20
def test_returning_node_costs_as_much_as_it_has_missed(filled):
    away, client = filled.nodes[2], redis.Redis(port=filled.nodes[0].redis_port)
    wait_until("the replicas are equal", lambda: reads_of_exchanges(filled) == 0)
    assert away.terminate() == 0
    before = sum(metric(node, "exchange_reads_total") for node in filled.nodes[:2])
    missed = {f"key:{number}": b"later" for number in range(10)}
    client.mset(missed)
    away.start()
    filled.wait_until_whole()
    wait_until("the replicas are equal", lambda: reads_of_exchanges(filled) == 0)
    assert total(filled, "exchange_reads_total") - before <= 4 * 64 * len(missed)
    own = redis.Redis(port=away.redis_port)
    own.execute_command("SLIPRING.ACKS", 1, 1)
    assert own.mget(missed) == list(missed.values())

"""Leases of a strong bucket while one clock is wrong and another node is down. The simulator checks their exact length."""

import pytest

from conftest import http, is_passing, wait_until
from strong import client, create
from test_clocks import HOURS, WrongCluster, metric

LEASE_MS = 3_600_000


def take_leases(node, number, name):
    """Takes a lease in each way that has its own path. Returns their keys."""
    db = client(node, number)
    wait_until("the shard serves", lambda: db.set("probe", 1), is_passing=is_passing)
    keys = [f"{name}-{way}" for way in ("set", "multi", "expire", "http", "lock")]
    assert db.set(keys[0], 1, nx=True, px=LEASE_MS)
    assert db.pipeline().psetex(keys[1], LEASE_MS, 1).execute() == [True]
    assert db.set(keys[2], 1)
    assert db.pexpire(keys[2], LEASE_MS)
    assert http(node, "PUT", f"/v1/kv/leases/{keys[3]}?ttl_ms={LEASE_MS}", data=b"1")[0] == 204
    assert http(node, "POST", f"/v1/locks/{keys[4]}?bucket=leases", data=b'{"ttl_ms": %d}' % LEASE_MS)[0] == 200
    return keys


def assert_held(nodes, number, keys):
    for node in nodes:
        db = client(node, number, decode_responses=True)
        wait_until("the shard serves", lambda db=db: db.set("probe", 1), is_passing=is_passing)
        left_ms = {key: db.pttl(key) for key in keys}
        assert all(LEASE_MS / 2 < ms <= LEASE_MS for ms in left_ms.values()), left_ms
        assert set(keys) <= set(db.keys())


@pytest.mark.parametrize(("offset", "by_ms"), [("+2h", HOURS), ("-2h", -HOURS)])
def test_wrong_clock_neither_ends_nor_stops_leases_with_a_node_down(offset, by_ms):
    cluster = WrongCluster("+0", "+0", "+0")
    try:
        right, wrong, away = cluster.nodes
        number = create(cluster, "leases")
        cluster.wait_until_three_vote()
        keys = take_leases(right, number, "before")
        cluster.jump(1, offset, by_ms)
        away.kill()
        wait_until("only two clocks are known", lambda: not cluster.status()["clocks_agree"])
        keys += take_leases(wrong, number, "away")
        assert_held([right, wrong], number, keys)
        restart([right, wrong])
        keys += take_leases(wrong, number, "wrong") + take_leases(right, number, "right")
        away.start()
        assert_held(cluster.nodes, number, keys)
    finally:
        cluster.close()


def test_shard_that_has_followed_a_slow_clock_keeps_its_leases():
    cluster = WrongCluster("+0", "+0", "+0")
    try:
        right, slow, away = cluster.nodes
        number = create(cluster, "leases")
        cluster.wait_until_three_vote()
        before = take_leases(right, number, "before")
        for node in cluster.nodes:
            node.kill()
        # The cluster was down for four hours, and one clock has missed two of them.
        for node, offset in ((right, "+4h"), (slow, "+2h"), (away, "+4h")):
            cluster.set(node, offset)
        restart([right, slow])
        keys = take_leases(slow, number, "lagging")
        assert client(right, number).exists(*before) == 0
        away.start()
        wait_until(
            "the leader reports its lag",
            lambda: any(metric(node, "slipring_shard_clock_lag_seconds") > 7_000 for node in cluster.nodes),
        )
        keys += take_leases(away, number, "returned")
        assert_held(cluster.nodes, number, keys)
        restart(cluster.nodes)
        assert_held(cluster.nodes, number, keys)
    finally:
        cluster.close()


def restart(nodes):
    for node in nodes:
        node.kill()
    for node in nodes:
        node.launch()
    for node in nodes:
        node.wait()

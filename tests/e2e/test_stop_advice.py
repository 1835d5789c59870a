"""`ok-to-stop` and `status` tell a stop that is an outage from one that clients do not notice."""

import contextlib
import json

import strong
from conftest import Cluster, http, slipring


def assert_outage(cluster, buckets):
    strong.wait_until_whole(cluster)
    node = cluster.nodes[0]
    assert json.loads(slipring("ok-to-stop", "--wait", "--json", node=node).stdout)["outage"] == buckets
    assert cluster.status()["wholeness"]["outage"] == buckets
    for command in ("ok-to-stop", "status"):
        assert ("a stop is an outage" in slipring(command, node=node).stdout) == bool(buckets)
    assert slipring("ok-to-stop", "--strict", node=node, check=False).returncode == (1 if buckets else 0)
    assert http(node, "GET", "/v1/cluster/ok-to-stop")[0] == 200
    assert http(node, "GET", "/v1/cluster/ok-to-stop?strict=true")[0] == (503 if buckets else 200)


def test_stop_is_an_outage_of_the_buckets_that_need_every_copy():
    with contextlib.closing(Cluster(1)) as cluster:
        strong.create(cluster, "strong")
        assert_outage(cluster, ["default", "cache", "strong"])
        for buckets in (["default", "strong"], []):
            cluster.join()
            cluster.wait_until_whole()
            assert_outage(cluster, buckets)
        slipring("bucket", "create", "all", "--set", "write_acks=3", node=cluster.nodes[0])
        assert_outage(cluster, ["all"])

"""`ok-to-stop` and `status` tell a stop that is an outage from one that clients do not notice."""

import contextlib
import json

import strong
from conftest import Cluster, http, slipring


def assert_outage(cluster, buckets):
    strong.wait_until_whole(cluster)
    node = cluster.nodes[0]
    advice = slipring("ok-to-stop", "--wait", "--allow-outage", "--json", node=node).stdout
    assert json.loads(advice)["outage"] == cluster.status()["wholeness"]["outage"] == buckets
    for command in ("ok-to-stop", "status"):
        assert ("a stop is an outage" in slipring(command, node=node, check=False).stdout) == bool(buckets)
    for flags, query, is_refused in [
        ([], "", bool(buckets) and len(cluster.nodes) > 1),
        (["--strict"], "?strict=true", bool(buckets)),
        (["--allow-outage"], "?strict=false", False),
    ]:
        assert http(node, "GET", f"/v1/cluster/ok-to-stop{query}")[0] == (503 if is_refused else 200)
        done = slipring("ok-to-stop", "--reserve", "--wait", *flags, node=node, check=False)
        assert done.returncode == int(is_refused) and ("--allow-outage" in done.stderr) == is_refused
        assert (cluster.status()["reserved_stop"] is None) == is_refused
        slipring("ok-to-stop", "--release", node=node)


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

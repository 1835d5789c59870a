"""The routes behind the dashboard: the load of each node, hot and large keys, counts, and the holders of partitions."""

import base64
import concurrent.futures
import contextlib
import json

import pytest

from conftest import Cluster, http, wait_until
from purging import client, create, explain
from test_dashboard import repeated


@pytest.fixture(scope="module")
def four():
    """No node has all partitions."""
    with contextlib.closing(Cluster(4, ("--request-timeout-ms", "30000", "--partition-bits", "5"))) as cluster:
        create(cluster.nodes, "orders", "--preset", "strong", "--set", "shards=2")
        yield cluster


def get(node, path, *arguments):
    status, body, _ = http(node, "GET", path, *arguments)
    assert status == 200, body
    return json.loads(body)


def largest(node, bucket, *arguments):
    """The keys of all pages, the largest first, and the number of measured keys."""
    keys, measured, cursor, done = [], 0, "0", 0
    while done < 1:
        page = get(node, f"/v1/cluster/large-keys/{bucket}?cursor={cursor}", *arguments)
        assert page["done"] > done and (page["cursor"] == "0") == (page["done"] == 1)
        keys, measured, cursor, done = keys + page["keys"], measured + page["measured"], page["cursor"], page["done"]
    return sorted(keys, key=lambda key: -key["bytes"]), measured


def test_status_counts_the_requests_of_each_node(four):
    def counts():
        load = next(n["own"]["load"] for n in four.status()["nodes"] if n["addresses"]["http"] == four.nodes[1].http)
        return sum(load["reads"]), sum(load["writes"])

    reads, writes = counts()
    for path in ("/", "/dashboard/main.js", "/v1/cluster", "/v1/federation", "/v1/cluster/key-counts"):
        assert http(four.nodes[1], "GET", path)[0] == 200
    for method in ("PUT", "GET", "GET"):
        assert http(four.nodes[1], method, "/v1/kv/cache/counted")[0] < 300
    assert counts() == (reads + 2, writes + 1), "the dashboard's own requests are neither reads nor writes"


def test_hot_keys_come_from_all_nodes_and_kinds_of_requests(four):
    plain, strong, cache = client(four.nodes[1]), client(four.nodes[2], "orders"), client(four.nodes[3], "cache")

    def use():
        plain.pipeline(transaction=False).get("hot").get("hot").get("hot").set("hot", 1).execute()
        plain.hset("hash", "field", 1)
        plain.pipeline().set("together", 1).execute()
        strong.set("strong", 1)
        cache.get(b"\xff")

    def complete():
        with concurrent.futures.ThreadPoolExecutor() as pool:
            reports = list(pool.map(lambda node: get(node, "/v1/cluster/hot-keys"), four.nodes * 2))
        return all(len(report["keys"]) == 5 and not report["silent_nodes"] for report in reports) and reports[0]["keys"]

    with repeated(use):
        first, *others = wait_until("all callers see all keys", complete)
    assert first["key"] == "hot" and abs(first["reads"] - 3 * first["writes"]) <= 3
    assert all(abs(key["reads"] + key["writes"] - first["writes"]) <= 2 for key in others), (first, others)
    found = {(key["bucket"], key.get("key") or key["key_base64"], key["reads"] > 0) for key in others}
    written = {("default", "hash", False), ("default", "together", False), ("orders", "strong", False)}
    assert found == {*written, ("cache", "_w", True)}
    wait_until("an idle cluster has no hot key", lambda: get(four.nodes[0], "/v1/cluster/hot-keys")["keys"] == [])


@pytest.mark.parametrize("options", [("--set", "write_acks=3"), ("--preset", "strong")])
def test_large_keys_sum_their_members_and_skip_deleted_ones(four, options):
    bucket = f"large{options[0]}"
    writer = create(four.nodes, bucket, *options)[0]
    writer.mset({f"{{small}}:{number}": "v" for number in range(600)})
    writer.set(b"string\xff", "v" * 50_000)
    writer.hset("hash", mapping={f"field:{number}": "v" * 100 for number in range(1000)})
    writer.hset("deleted", mapping={f"field:{number}": "v" * 900 for number in range(300)})
    writer.delete("deleted")
    for node in four.nodes[:2]:
        (collection, string, small, *_), measured = largest(node, bucket)
        assert collection["key"] == "hash" and 100_000 < collection["bytes"] < 250_000 and collection["records"] > 1
        assert base64.urlsafe_b64decode(string["key_base64"] + "==") == b"string\xff"
        assert 50_000 < string["bytes"] < 50_200 and small["bytes"] < 200 and measured == 602
    assert {"name": bucket, "keys": 602} in get(four.nodes[3], "/v1/cluster/key-counts")["buckets"]


def test_user_sees_only_the_keys_that_it_may_read(four):
    admin = create(four.nodes, "mixed", "--set", "write_acks=3")[0]
    admin.execute_command("ACL", "SETUSER", "app", "on", ">app", "+info", "+get", "+scan", "~app:*", "%W~secret")
    admin.execute_command("ACL", "SETUSER", "monitor", "on", ">monitor", "+info")
    node, app, monitor = four.nodes[0], ("-u", "app:app"), ("-u", "monitor:monitor")
    with repeated(lambda: (admin.set("secret", "v" * 999), admin.set("app:1", "v"))):
        hot = wait_until("a key is hot", lambda: get(node, "/v1/cluster/hot-keys", *app)["keys"])
    assert [key["key"] for key in hot] == [key["key"] for key in largest(node, "mixed", *app)[0]] == ["app:1"]
    for path in ("hot-keys", "large-keys/mixed"):
        assert http(node, "GET", f"/v1/cluster/{path}", *monitor)[0] == 403
    assert all("keys" not in bucket for bucket in get(node, "/v1/cluster/key-counts", *monitor)["buckets"])


@pytest.mark.parametrize("bucket", ["default", "cache", "orders"])
def test_partitions_have_the_replicas_that_explain_names(four, bucket):
    placement = get(four.nodes[0], f"/v1/layout/partitions/{bucket}")
    assert len(placement["partitions"]) == 32
    for key in "abcdefgh":
        told = explain(four.nodes[1], key, bucket)
        replicas = placement["partitions"][told["partition"]]["replicas"]
        assert [placement["nodes"][index] for index in replicas] == [copy["node"] for copy in told["replicas"]]


def test_wrong_buckets_and_cursors_are_refused(four):
    for path, status in (
        ("layout/partitions/nosuch", 404),
        ("cluster/large-keys/nosuch", 404),
        ("cluster/large-keys/default?cursor=x", 400),
        (f"cluster/large-keys/default?cursor={2**53}", 400),
    ):
        assert http(four.nodes[0], "GET", f"/v1/{path}")[0] == status, path

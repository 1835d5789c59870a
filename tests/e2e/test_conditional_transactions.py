"""Strong buckets over HTTP, gRPC and the command line: policies, status, conditional writes and transactions."""

import concurrent.futures
import json
import re
import time

import grpc
import pytest
import redis

from conftest import PATIENCE, Node, http, slipring, wait_until
from strong_clients import STRONG, add, delete, get, put, shards, strong_cluster, txn, wait_until_led
from test_grpc import Client, is_unchanged, refused


@pytest.fixture(scope="module")
def strong():
    with strong_cluster(3, "--request-timeout-ms", "30000") as cluster:
        yield cluster


@pytest.fixture(scope="module")
def remote(strong):
    client = Client(strong.nodes[1])
    yield client
    client.close()


@pytest.fixture(scope="module")
def sharded(strong, remote):
    remote("Buckets/Create", name="sharded", preset="strong", policy={"shards": 4})
    wait_until_led(strong, "sharded")
    return "sharded"


def row(text, name):
    return next(line.split()[1:-1] for line in text.splitlines() if f" {name} " in line)


def test_policy_is_shown_and_cannot_change(strong, remote, sharded):
    node = strong.nodes[0]
    listed = slipring("bucket", "list", node=node).stdout
    assert [row(listed, name)[2:4] for name in ("default", "cache", sharded)] == [
        ["strong", "1"],
        ["quorum", "-"],
        ["strong", "4"],
    ]
    policies = {bucket.name: bucket.policy for bucket in remote("Buckets/List").buckets}
    assert [(policies[name].consistency, policies[name].shards) for name in ("cache", sharded)] == [(1, 0), (2, 4)]
    for name, field in (
        (sharded, "shards=8"),
        (sharded, "consistency=quorum"),
        ("cache", "consistency=strong"),
        ("cache", "shards=2"),
    ):
        assert (
            "changes only with `slipring bucket convert`"
            in slipring("bucket", "set", name, "--set", field, node=node, check=False).stderr
        )
    slipring("bucket", "set", sharded, "--set", "shards=4", "--set", "consistency=strong", "--replicas", "3", node=node)
    for preset, policy in (
        ("strong", {"shards": 3}),
        ("strong", {"shards": 257}),
        ("durable", {"shards": 2}),
        ("strong", {"on_conflict": 2}),
    ):
        assert is_unchanged(
            refused(remote, "Buckets/Create", name="bad", preset=preset, policy=policy),
            grpc.StatusCode.INVALID_ARGUMENT,
        )


def test_status_shows_leader_lag_and_size(strong, remote, sharded):
    node = strong.nodes[0]
    revision = txn(node, put("sized", "x" * 10_000))["revision"]
    wait_until("no replica lags", lambda: not any(one["lag"] for one in shards(strong)[0]["replicas"]))
    [described] = remote("Cluster/Status").buckets[0].shards
    assert (described.revision, len(described.replicas)) == (revision, 3) and described.bytes > 10_000
    shown = slipring("status", node=node).stdout
    assert re.search(rf"default +0 +{described.leader[:6]}\w* +3 of 3 +0 +{revision} +[\d.]+ KiB", shown), shown
    assert shown.count(f" {sharded} ") == 5, "a row for the database, and one for each shard"
    slipring("bucket", "create", "many", "--preset", "strong", "--set", "shards=16", node=node)
    wait_until(
        "many shards share a row",
        lambda: re.search(r"many +all 16 +on \d nodes +3 of 3", slipring("status", node=node).stdout),
    )
    slipring("bucket", "delete", "many", "--yes", node=node)


def test_default_preset_warns_in_another_cluster(tmp_path):
    node = Node(tmp_path, 0).start()
    try:
        assert node.terminate() == 0 and "default_preset =" not in node.log.read_text()
        node.environment["SLIPRING_DEFAULT_PRESET"] = "strong"
        node.start()
        assert "default_preset = strong has no effect" in node.log.read_text()
        assert "strong" in txn(node, get("k"), status=400)["message"]
    finally:
        node.kill()
    assert "must be strong or durable" in slipring("config", STRONG[0], "strongest", check=False).stderr


def test_one_branch_runs_and_sees_its_own_changes(strong):
    a, b, c = strong.nodes
    claim = {"when": [{"key": "name", "exists": False}], "otherwise": [get("name"), get("none")]}
    first = txn(a, put("name", "ada"), add("users", 2), add("users", 3), get("users"), delete("none"), **claim)
    assert first["succeeded"] and first["results"] == [
        {},
        {"sum": 2},
        {"sum": 5},
        {"found": True, "value": "5"},
        {"deleted": False},
    ]
    second = txn(b, put("name", "bob"), **claim)
    name, none = second["results"]
    assert (second["succeeded"], second["revision"], name["value"], none) == (
        False,
        first["revision"],
        "ada",
        {"found": False, "revision": 0},
    )
    for revision, succeeded in ((name["revision"] + 1, False), (name["revision"], True), (name["revision"], False)):
        when = [{"key": "users", "value": "5"}, {"key": "name", "revision": revision}]
        assert txn(c, put("name", "eve", ttl_ms="1h"), when=when)["succeeded"] == succeeded
    client = redis.Redis(port=a.redis_port)
    assert (client.get("name"), client.incr("users")) == (b"eve", 6) and 3_000 < client.ttl("name") <= 3_600
    assert txn(b, add("users", 1))["results"] == [{"sum": 7}]
    txn(a, {"op": "put", "key_base64": "_wA", "value_base64": "/v8="})
    assert (
        client.get(b"\xff\0") == b"\xfe\xff"
        and txn(b, {"op": "get", "key_base64": "_wA"})["results"][0]["value_base64"] == "_v8"
    )


def test_transaction_over_grpc(remote):
    ask = {
        "conditions": [{"key": b"g:a", "revision": 0}, {"key": b"g:b", "exists": False}],
        "then": [
            {"key": b"g:a", "put": {"value": b"", "ttl_ms": 600_000}},
            {"key": b"g:b", "add": -4},
            {"key": b"g:c", "delete": {}},
        ],
        "otherwise": [{"key": b"g:a", "get": {}}, {"key": b"g:c", "get": {}}],
    }
    first, second = remote("Transactions/Run", **ask), remote("Transactions/Run", **ask)
    assert first.succeeded and first.results[1].sum == -4 and first.results[2].HasField("deleted")
    found, missing = second.results
    assert not second.succeeded and found.HasField("value") and not missing.HasField("value")
    assert found.revision in (first.revision - 1, first.revision) and found.expires_at_ms > time.time() * 1000
    for operation, code in (({"add": 1}, grpc.StatusCode.FAILED_PRECONDITION), ({}, grpc.StatusCode.INVALID_ARGUMENT)):
        assert is_unchanged(
            refused(remote, "Transactions/Run", then=[{"key": b"g:b", "delete": {}}, {"key": b"g:a", **operation}]),
            code,
        )
    assert remote.value(b"g:b") == b"-4"


def test_one_conditional_write_wins_over_http(strong):
    def race(header):
        write = lambda number: http(
            strong.nodes[number % 3], "PUT", "/v1/kv/default/raced", "-H", header, data=b"%d" % number
        )[0]
        with concurrent.futures.ThreadPoolExecutor(9) as pool:
            statuses = list(pool.map(write, range(9)))
        assert sorted(statuses) == [204] + [412] * 8
        _, value, headers = http(strong.nodes[0], "GET", "/v1/kv/default/raced")
        assert int(value) == statuses.index(204)
        return headers["etag"]

    tag = race(f"If-Match: {race('If-None-Match: *')}")
    node = strong.nodes[1]
    assert http(node, "DELETE", "/v1/kv/default/raced", "-H", f"If-Match: {tag}")[0] == 204
    assert race("If-None-Match: *") != tag
    assert http(node, "PUT", "/v1/kv/default/raced", "-H", f"If-Match: {tag}", data=b"late")[0] == 412


def test_one_conditional_write_wins_over_grpc(remote):
    def race(**condition):
        calls = [
            remote.start("Kv/Put", waits=False, key=b"g:raced", value=b"%d" % number, **condition)
            for number in range(9)
        ]
        codes = [call.code() for call in calls]
        found = remote("Kv/Get", key=b"g:raced")
        assert codes.count(grpc.StatusCode.OK) == 1 and int(found.values[0]) == codes.index(grpc.StatusCode.OK)
        return found.context

    race(context=race(condition="CONDITION_IF_ABSENT"))


def test_transaction_publishes_key_events(strong):
    client = redis.Redis(port=strong.nodes[2].redis_port, decode_responses=True)
    client.config_set("notify-keyspace-events", "KA")
    with client.pubsub(ignore_subscribe_messages=True) as events:
        events.psubscribe("__keyspace@0__:e:*")
        wait_until(
            "events arrive", lambda: txn(strong.nodes[0], put("e:ready", "")) and events.get_message(timeout=0.2)
        )
        txn(strong.nodes[0], put("e:a", "1"), add("e:b", 1), delete("e:ready"))
        seen = []
        while ("e:ready", "del") not in seen:
            message = wait_until("the next event arrives", lambda: events.get_message(timeout=PATIENCE))
            seen.append((message["channel"].split(":", 1)[1], message["data"]))
    assert seen[-3:] == [("e:a", "set"), ("e:b", "incrby"), ("e:ready", "del")]


def test_bad_transaction_changes_nothing(strong, sharded):
    node, first = strong.nodes[2], put("untouched", "x")
    before = txn(node, put("text", "x"), put("largest", str(2**63 - 1)), put("large", "x" * 90_000))["revision"]
    for operations, advice in [
        ([add("text", 1)], "write an integer"),
        ([add("largest", 1)], "exceeds 64 bits"),
        ([get("")], "1 to 4096 bytes"),
        ([put("k", "v", ttl_ms=0)], "at least 1 ms"),
        ([get("k")] * 1024, "split it"),
        ([get("large")] * 1000, "read fewer keys"),
        ([{"op": "put", "key": "k"}], "then[1] needs value"),
        ([{"op": "get", "key_base64": "?"}], "not base64"),
        ([{"op": "swap"}], "`put`"),
    ]:
        error = txn(node, first, *operations, status=400)
        assert (
            error["kind"] == "invalid" and advice in error["message"] and "nothing was changed" in error["message"]
        ), error
    assert "exactly one" in txn(node, first, when=[{"key": "k", "exists": True, "revision": 1}], status=400)["message"]
    assert "add a condition" in txn(node, status=400)["message"]
    txn(node, first, put("k", "x" * (65 << 20)), status=413)
    assert txn(node, get("untouched")) == {
        "succeeded": True,
        "revision": before,
        "results": [{"found": False, "revision": 0}],
    }
    keys = [f"key:{number}" for number in range(8)]
    writes = [put(key, "x") for key in keys]
    assert "integer" in txn(node, *writes, add(keys[0], 1), bucket=sharded, status=400)["message"]
    assert json.loads(http(node, "GET", f"/v1/kv/{sharded}")[1])["keys"] == []
    assert txn(node, *writes, bucket=sharded)["succeeded"]


def test_local_read_needs_no_majority():
    with strong_cluster(3) as cluster:
        alone, *others = cluster.nodes
        revision = txn(alone, put("k", "v"))["revision"]
        wait_until("the replica has the value", lambda: http(alone, "GET", "/v1/kv/default/k?read_acks=1")[0] == 200)
        for node in others:
            node.kill()
        assert http(alone, "GET", "/v1/kv/default/k?timeout_ms=300")[0] == 503
        assert http(alone, "GET", "/v1/kv/default/k?read_acks=1")[:2] == (200, b"v")
        local = txn(alone, get("k"), get("other"), query="?read_acks=1")
        assert (local["revision"], local["results"][0]["value"]) == (revision, "v")
        client = Client(alone)
        assert client.value(b"k", options={"read_acks": 1}) == b"v"
        client.close()
        wait_until(
            "status names the shard", lambda: "has no leader in shard 0" in slipring("status", node=alone).stdout
        )


def test_demonstration_keeps_the_sum():
    done = slipring("demo", "--strong", "--exit", "--transfers", "200")
    assert (
        "killed with SIGKILL" in done.stderr and "The sum of the 100 accounts was 100000 in every audit." in done.stdout
    )
    assert int(row(done.stdout, "stored")[1]) >= int(row(done.stdout, "acknowledged")[1]) >= 200


def test_context_of_another_value_is_refused(strong):
    node = strong.nodes[0]
    http(node, "PUT", "/v1/kv/default/older", data=b"1")
    newer = http(node, "PUT", "/v1/kv/default/newer", data=b"1")[2]["etag"]
    assert http(node, "PUT", "/v1/kv/default/older", "-H", f"If-Match: {newer}", data=b"2")[0] == 412


def test_context_of_a_deleted_value_is_refused(remote):
    remote("Kv/Put", key=b"gone", value=b"1")
    context = remote("Kv/Get", key=b"gone").context
    assert remote("Kv/Delete", key=b"gone", context=context).deleted
    assert is_unchanged(refused(remote, "Kv/Put", key=b"gone", value=b"late", context=context), grpc.StatusCode.ABORTED)


def test_get_of_a_queue_rejects_the_transaction(strong):
    node = strong.nodes[0]
    slipring("queue", "send", "mails", "hello", "--bucket", "default", node=node)
    body = json.dumps({"then": [get("mails"), delete("mails")]}).encode()
    status, error, _ = http(node, "POST", "/v1/txn/default", data=body)
    assert status == 400 and b"reads a queue" in error
    assert json.loads(http(node, "GET", "/v1/queues/mails?bucket=default")[1])["waiting"] == 1

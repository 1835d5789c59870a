"""The HTTP routes of older systems: /kv, /cache, /peers, /clusters and /health."""

import json
import subprocess

import pytest
import redis

from conftest import COMMAND_TIMEOUT, http, wait_until


def told(node, path):
    status, body, _ = http(node, "GET", path)
    assert status == 200, body
    return json.loads(body)


@pytest.mark.feature_12
@pytest.mark.feature_53
def test_json_values_return_as_they_were_written(cluster):
    a, b, c = cluster.nodes
    for value in (b'{"b": [1, 2.50],  "a": null}', b"null", b'"text"', b"123456789012345678901234567890"):
        for method, reply in (("PUT", b""), ("POST", b"OK")):
            assert http(a, method, "/kv/some/key", data=value)[:2] == (200, reply)
            status, body, headers = http(b, "GET", "/kv/some/key")
            assert (status, body, headers["content-type"]) == (200, value, "application/json")
        assert http(c, "POST", "/kv", data=b'{"key": "made", "value": ' + value + b"}")[:2] == (201, b"{}")
        assert http(a, "GET", "/kv/made", "-H", "Accept: text/html, Application/JSON;q=0.9")[1] == value
    plain = redis.Redis(port=b.redis_port)
    assert plain.get("made") == value and plain.set("raw", b"\xff<b>")
    assert http(a, "GET", "/kv/raw")[2]["content-type"] == "application/octet-stream"
    assert http(b, "DELETE", "/kv/made")[0] == 200 and http(c, "DELETE", "/kv/made")[0] == http(a, "GET", "/kv/made")[0] == 404


@pytest.mark.feature_12
@pytest.mark.parametrize("query", ["", "?replicationFactor=1", "?replicationFactor=3&quorumCount=2", "?replicationFactor=30&quorumCount=30"])
def test_clients_of_peer_ring_read_strings_as_text(cluster, query):
    a, b, c = cluster.nodes
    for value in ("123", 'a "b"\t', "", {"a": "1"}, [1, 2], None):
        status, body, headers = http(a, "POST", "/kv" + query, data=json.dumps({"key": "123", "value": value}).encode())
        assert (status, body, headers["slipring-copies"]) == (201, b"{}", "3")
        assert headers["slipring-acks"] == ("3" if "quorumCount=30" in query else "2")
        status, body, headers = http(b, "GET", "/kv/123" + query)
        expected = (value, "text/plain; charset=utf-8") if isinstance(value, str) else (json.dumps(value), "application/json")
        assert (status, body.decode(), headers["content-type"]) == (200, *expected)
        assert json.loads(redis.Redis(port=c.redis_port).get("123")) == value, "other clients read JSON"
        assert http(c, "DELETE", "/kv/123" + query)[:2] == (200, b"")


@pytest.mark.feature_53
def test_clients_of_dnd_need_no_content_type(cluster):
    node = cluster.nodes[0]
    command = ["curl", "-s", "-X", "POST", f"{node.http}/kv/user1", "-d", '{"name": "Jack"}']
    assert subprocess.run(command, capture_output=True, timeout=COMMAND_TIMEOUT, check=True).stdout == b"OK"
    for origin, status in ((f"http://{node.http}", 415), ("http://page.example", 403), ("null", 403)):
        form = ("-H", f"Origin: {origin}", "-H", "Content-Type: application/x-www-form-urlencoded")
        assert http(node, "POST", "/kv/user1", *form, data=b"1")[0] == status, "the same request of a web page"
    assert http(cluster.nodes[1], "GET", "/kv/user1")[:2] == (200, b'{"name": "Jack"}')


@pytest.mark.feature_4
@pytest.mark.feature_12
def test_quorum_is_as_requested_or_the_request_is_refused(cluster):
    node, entry = cluster.nodes[0], {"key": "counted", "value": 1}
    for query, fields, expected in (
        ("?replicationFactor=3&quorumCount=3", {}, b""), ("", {"replicationFactor": 3, "quorumCount": 1}, b""),
        ("?replicationFactor=2", {}, b""), ("", {"replicationFactor": 300, "quorumCount": 300}, b""),
        ("?replicationFactor=0", {}, b"above 0"), ("?replicationFactor=4&quorumCount=5", {}, b"must be 1 to 3"),
        ("?quorumCount=4", {}, b"must be 1 to 3"), ("", {"quorumCount": 0}, b"must be 1 to 3"), ("?quorumCount=-1", {}, b"invalid"),
        ("?quorumCount=300", {}, b"must be 1 to 3"),
    ):
        status, body, _ = http(node, "POST", "/kv" + query, data=json.dumps(entry | fields).encode())
        assert status == (400 if expected else 201) and expected in body, (query, fields, body)
        if query:
            for method, data in (("PUT", b"1"), ("GET", None), ("DELETE", None)):
                status, body, _ = http(node, method, "/kv/counted" + query, data=data)
                assert status == (400 if expected else 200) and expected in body, (method, query, body)


@pytest.mark.feature_59
@pytest.mark.feature_62
def test_cached_values_expire(cluster):
    a, b, c = cluster.nodes
    body = lambda value, duration: json.dumps({"value": value, "duration": duration}).encode()
    for duration in ("9000000000000", 9_000_000_000_000, "150m"):
        assert http(a, "PUT", "/cache/John10", data=body("test", duration))[:2] == (200, b"")
        # One copy acknowledges, and the other one follows.
        left_ms = wait_until("the copy arrives", lambda: max(0, redis.Redis(port=b.redis_port, db=1).pttl("John10")))
        assert 8_000_000 < left_ms <= 9_000_000, duration
    wait_until("each node has it", lambda: http(b, "GET", "/cache/John10")[:2] == (200, b"test"))
    wait_until("each node has it", lambda: redis.Redis(port=c.redis_port, db=1).get("John10") == b"test")
    for duration in (1_000_000, "60ns", "1ms"):
        assert http(c, "PUT", "/cache/brief", data=body({"a": [1]}, duration))[0] == 200
    wait_until("the value has expired", lambda: http(a, "GET", "/cache/brief")[0] == 404)
    assert http(b, "DELETE", "/cache/John10")[0] == 200
    wait_until("the deletion arrives", lambda: http(c, "GET", "/cache/John10")[0] == 404)


@pytest.mark.feature_60
def test_request_for_one_node_works_on_every_node(cluster):
    own = ("-H", "X-Is-Sync: true")
    # The bucket has two copies, so one of the three nodes has none.
    for node in cluster.nodes:
        for key in range(3):
            path, body = f"/cache/local-{key}", b'{"value": "here", "duration": "1h"}'
            assert http(node, "PUT", path, *own, data=body)[:2] == (200, b"")
            assert http(node, "GET", path, *own)[:2] == (200, b"here")
            assert http(node, "DELETE", path, *own)[0] == 200
            assert http(node, "GET", path, *own)[0] == 404


@pytest.mark.feature_31
@pytest.mark.feature_53
@pytest.mark.feature_61
@pytest.mark.feature_58
def test_members_are_listed(cluster):
    node, status = cluster.nodes[1], cluster.status()
    ids = sorted(member["id"] for member in status["nodes"])
    assert sorted(peer["id"] for peer in told(node, "/peers") if peer["is_connected"]) == ids
    assert told(node, "/clusters") == {status["cluster"]: ids}
    ports = {(member["addr"], f"127.0.0.1:{member['http_port']}") for member in told(node, "/cache/members")}
    assert ports == {(one.peer, one.http) for one in cluster.nodes}
    assert http(node, "GET", "/health")[:2] == (200, b"ok\n")


@pytest.mark.parametrize("method, path, body, status, advice", [
    ("PUT", "/kv/k", b"{", 400, "must be a JSON value"), ("PUT", "/kv/k", b"", 400, "must be a JSON value"),
    ("POST", "/kv/k", b"hello", 400, "must be a JSON value"), ("PUT", "/kv/k", b"1 2", 400, "must be a JSON value"),
    ("POST", "/kv", b'{"key": "k"}', 400, "missing field `value`"), ("POST", "/kv", b'{"key": 1, "value": 1}', 400, "expected a string"),
    ("POST", "/kv", b'{"key": "k", "value": 1, "ttl": 5}', 400, "unknown field `ttl`"),
    ("POST", "/kv", json.dumps({"key": "k" * 5120, "value": 1}).encode(), 400, "1 to 4096 bytes, not 5120"),
    ("PUT", "/kv/" + "k" * 5120, b"1", 414, "1 to 4096 bytes, not 5120"), ("GET", "/cache/" + "k" * 5120, None, 414, "not 5120"),
    ("PUT", "/cache/k", b'{"value": "v", "duration": -1}', 400, "duration must be above 0"),
    ("PUT", "/cache/k", b'{"value": "v", "duration": "soon"}', 400, "duration must be above 0"),
    ("PUT", "/cache/k", b'{"value": "v"}', 400, "missing field `duration`"), ("PUT", "/cache/k", b"[", 400, "the body must be"),
    ("POST", "/cache/k", b"{}", 405, "does not support POST"), ("GET", "/kv", None, 405, "does not support GET"),
    ("PATCH", "/kv/k", b"1", 405, "does not support PATCH"), ("DELETE", "/peers", None, 405, "does not support DELETE"),
    ("GET", "/cache", None, 404, "/openapi.json"), ("GET", "/kv/k?ttl=1", None, 400, "replicationFactor, quorumCount"),
])
def test_wrong_request_gets_a_reason(cluster, method, path, body, status, advice):
    found, answer, headers = http(cluster.nodes[0], method, path, data=body)
    assert (found, headers["content-type"]) == (status, "application/json"), answer
    assert advice in json.loads(answer)["error"]["message"] and ("allow" in headers) == (status == 405), answer

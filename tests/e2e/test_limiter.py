"""The rate limiter over three nodes: through Redis, HTTP, gRPC, Envoy's protocol and the command line."""

import json

import grpc
import pytest
import redis

from conftest import Cluster, answered, http, slipring, wait_until
from test_grpc import Client

LIMITS = """
domain: web
descriptors:
  - key: address
    rate_limit: {unit: hour, requests_per_unit: 3, name: per_address}
  - key: address
    value: 10.0.0.9
    rate_limit: {unit: DAY, requests_per_unit: 0}
  - key: plan
    value: free
    descriptors:
      - key: user
        shadow_mode: true
        rate_limit: {unit: minute, requests_per_unit: 1}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    limits = tmp_path_factory.mktemp("limits") / "web.yaml"
    limits.write_text(LIMITS)
    cluster = Cluster(3, ("--request-timeout-ms", "30000", "--limits", str(limits)))
    yield cluster
    cluster.close()


def throttle(node, *arguments):
    client = redis.Redis(port=node.redis_port)
    return answered(lambda: client.execute_command("CL.THROTTLE", *arguments))


def take(node, key, expected=200, **question):
    status, body, headers = http(node, "POST", f"/v1/limits/{key}", data=json.dumps(question).encode())
    assert status == expected, body
    return json.loads(body), headers


@pytest.mark.feature_14
def test_replies_are_those_of_redis_cell(cluster):
    # The example in the documentation of redis-cell.
    assert throttle(cluster.nodes[0], "user123", 15, 30, 60) == [0, 16, 15, -1, 2]
    verdicts = [throttle(cluster.nodes[number % 3], "shared", 9, 10, 1000) for number in range(15)]
    assert [verdict[:4] for verdict in verdicts[:10]] == [[0, 10, left, -1] for left in range(9, -1, -1)]
    assert all(verdict[:3] == [1, 10, 0] and 90 <= verdict[3] <= 100 for verdict in verdicts[10:])
    assert throttle(cluster.nodes[0], "shared", 9, 10, 1000, 0)[0:3] == [0, 10, 0], "a look counts nothing"
    client = redis.Redis(port=cluster.nodes[1].redis_port)
    with client.pipeline(transaction=True) as both:
        both.set("{one}value", "v").execute_command("CL.THROTTLE", "{one}limit", 0, 1, 1000)
        assert both.execute() == [True, [0, 1, 0, -1, 1000]]


@pytest.mark.parametrize("arguments", [
    (), (1,), (1, 1), (-1, 1, 1), (1, 0, 1), (1, 1, 0), (1, 1, 1, -1), (1, 1, 1, 1, 1), ("x", 1, 1), (2**63, 1, 1),
])
def test_wrong_arguments_are_refused(cluster, arguments):
    with pytest.raises(redis.ResponseError):
        throttle(cluster.nodes[0], "wrong", *arguments)


def test_extreme_numbers_are_taken(cluster):
    assert throttle(cluster.nodes[0], "extreme", 2**63 - 1, 2**63 - 1, 2**63 - 1)[0] == 0
    assert throttle(cluster.nodes[0], "none", 0, 1, 2**63 - 1)[0] == 0
    assert throttle(cluster.nodes[0], "none", 0, 1, 2**63 - 1)[0] == 1


def test_http_and_the_command_line_share_a_count(cluster):
    a, b, c = cluster.nodes
    told, headers = take(a, "login/ada", rate="6/1h", burst=2)
    assert (told["allowed"], told["limit"], told["remaining"], told["decided_by"]) == (True, 2, 1, "quorum")
    assert told["over_admission_max"] == 16, "eight in an hour, for each of two other copies"
    assert [headers[f"ratelimit-{name}"] for name in ("limit", "remaining", "reset")] == ["2", "1", "600"]
    rule = ("login/ada", "--rate", "6/1h", "--burst", "2")
    assert slipring("limit", *rule, node=b).stdout == "allowed: 0 of 2 remain\n"
    done = slipring("limit", *rule, node=c, check=False)
    assert done.returncode == 1 and "refused: 0 of 2 remain; try again in" in done.stdout, done
    told, headers = take(b, "login/ada", 429, rate="6/1h", burst=2, use_status=True)
    assert not told["allowed"] and 500 < int(headers["retry-after"]) <= 600
    assert take(c, "login/ada", rate="6/1h", burst=2, take=-1)[0]["remaining"] == 1
    assert slipring("limit", *rule, "--peek", node=a, check=False).returncode == 0
    slipring("limit", "login/ada", "--reset", node=a)
    assert take(b, "login/ada", rate="2/1h", algorithm="window", take=0)[0]["remaining"] == 2
    for wrong in ({}, {"rate": "5"}, {"rate": "0/s"}, {"rate": "1/s", "burst": 0}, {"rate": "1/s", "take": 2**63}, {"rate": "1/s", "x": 1}):
        assert "error" in take(a, "wrong", 400, **wrong)[0]
    assert http(a, "POST", "/v1/limits/k?bucket=default", data=b'{"rate":"1/s"}')[0] == 400
    assert http(a, "POST", "/v1/limits/k?bucket=none", data=b'{"rate":"1/s"}')[0] == 404


@pytest.mark.feature_14
def test_grpc_and_envoy_have_limits(cluster):
    one, other = Client(cluster.nodes[0]), Client(cluster.nodes[1])
    rule = {"key": b"calls", "count": 3, "period_ms": 3_600_000, "algorithm": 1}
    assert [client("Limits/Take", take=2, **rule).allowed for client in (one, other)] == [True, False]
    one("Limits/Reset", key=b"calls")
    assert other("Limits/Take", **rule).remaining == 2
    with pytest.raises(grpc.RpcError) as caught:
        one("Limits/Take", key=b"calls")
    assert caught.value.code() == grpc.StatusCode.INVALID_ARGUMENT

    def ask(client, *descriptors, **fields):
        descriptors = [{"entries": [{"key": key, "value": value} for key, value in entries]} for entries in descriptors]
        service = "envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit"
        told = client(service, domain="web", descriptors=descriptors, **fields)
        return told.overall_code, [(status.code, status.limit_remaining) for status in told.statuses]

    ok, over = 1, 2
    address = [("address", "10.0.0.1")]
    assert [ask(client, address) for client in (one, other, one)] == [(ok, [(ok, left)]) for left in (2, 1, 0)]
    assert ask(other, [("address", "10.0.0.2")], address) == (over, [(ok, 3), (over, 0)])
    assert ask(one, [("address", "10.0.0.9")]) == (over, [(over, 0)])
    assert ask(one, [("address", "10.0.0.3")], hits_addend=4) == (over, [(over, 0)])
    user = [("plan", "free"), ("user", "ada")]
    assert [ask(one, user) for _ in range(2)] == [(ok, [(ok, 0)])] * 2, "in shadow mode"
    assert ask(one, [("plan", "free")], [("other", "x")]) == (ok, [(ok, 0)] * 2), "without a limit"
    one.close()
    other.close()


@pytest.mark.feature_14
def test_limit_survives_the_death_of_nodes(fresh):
    a, b, c = fresh.nodes
    rule = {"rate": "3/1000h", "burst": 3}
    for left in (2, 1):
        assert take(a, "user", **rule)[0]["remaining"] == left
    c.kill()
    wait_until("two nodes decide", lambda: http(b, "POST", "/v1/limits/user", data=json.dumps(rule).encode())[0] == 200)
    assert not take(a, "user", **rule)[0]["allowed"]
    b.kill()
    wait_until("the last node is alone", lambda: http(a, "POST", "/v1/limits/user", data=json.dumps(rule).encode())[0] == 503)
    told = take(a, "user", fail_open=True, **rule)[0]
    assert (told["allowed"], told["decided_by"]) == (False, "one_replica"), "it knows the count"
    told = take(a, "another", fail_open=True, **rule)[0]
    assert (told["allowed"], told["remaining"], told["over_admission_max"]) == (True, 2, 12)

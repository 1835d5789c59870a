"""Acknowledgements that a request names: given as asked for, or refused with nothing done."""

import grpc
import pytest
import redis

from conftest import Cluster, http, slipring, wait_until
from test_grpc import Client, Refusal

KEY = "/v1/kv/default/k"
INVALID = (400, grpc.StatusCode.INVALID_ARGUMENT)
TOO_FEW_COPIES = (503, grpc.StatusCode.UNAVAILABLE)


@pytest.fixture(scope="module")
def cluster():
    """One node at first; `default` is to have three copies."""
    cluster = Cluster(1)
    yield cluster
    cluster.close()


def by_http(node, kind, acks, value=None):
    """The status of a request with a header. The parameter in the URL has the same effect."""
    method, query = "GET" if value is None else "PUT", f"?{kind.lower()}_acks={acks}"
    by_header = http(node, method, KEY, "-H", f"Slipring-{kind}-Acks: {acks}", data=value)[0]
    assert http(node, method, KEY + query, data=value)[0] == by_header
    return by_header


def by_redis(client, acks, *command):
    """The first word of the reply to a command on a connection that needs so many acknowledgements."""
    try:
        client.execute_command("SLIPRING.ACKS", acks, acks)
        client.execute_command(*command)
        return "OK"
    except redis.ResponseError as error:
        return "NOREPLICAS" if str(error).startswith("NOREPLICAS") else "ERR"
    finally:
        client.execute_command("SLIPRING.ACKS", "default")


def by_grpc(client, method, kind, acks, **fields):
    try:
        client(f"Kv/{method}", key=b"k", options={f"{kind}_acks": acks}, **fields)
        return grpc.StatusCode.OK
    except grpc.RpcError as error:
        refusal = Refusal(error)
        assert refusal.outcome == "unchanged"
        return refusal.code


def assert_acks(node, client, expected):
    plain = redis.Redis(port=node.redis_port, single_connection_client=True)
    for acks, (status, code) in expected.items():
        reply = {200: "OK", 400: "ERR", 503: "NOREPLICAS"}[status]
        assert by_redis(plain, acks, "SET", "k", "by redis") == by_redis(plain, acks, "GET", "k") == reply, acks
        assert by_redis(plain, acks, "MSETNX", "{k}1", "x", "{k}2", "x") == reply, acks
        assert slipring("put", "k", "by command", "--write-acks", str(acks), node=node, check=False).returncode == (status != 200)
        written, read = (204, 200) if status == 200 else (status, status)
        assert by_http(node, "Write", acks, b"by http") == written, acks
        assert by_http(node, "Read", acks) == read, acks
        assert by_grpc(client, "Put", "write", acks, value=b"by grpc") == code, acks
        assert by_grpc(client, "Get", "read", acks) == code, acks
        is_looked_at = grpc.StatusCode.FAILED_PRECONDITION if status == 200 else code
        assert by_grpc(client, "Increment", "write", acks, delta=1) == is_looked_at, acks


@pytest.mark.feature_4
def test_acks_beyond_the_copies_are_refused(cluster):
    node, done = cluster.nodes[0], (200, grpc.StatusCode.OK)
    client = Client(node)
    expected = {0: INVALID, 1: done, 2: TOO_FEW_COPIES, 3: TOO_FEW_COPIES, 4: INVALID, 8: INVALID}
    assert_acks(node, client, expected)
    assert http(node, "PUT", KEY, data=b"kept")[0] == 204
    assert by_http(node, "Write", 3, b"lost") == 503 and by_http(node, "Write", 4, b"lost") == 400
    status, body, _ = http(node, "GET", KEY)
    assert (status, body) == (200, b"kept"), "a refused write changes nothing"
    _, body, _ = http(node, "GET", KEY, "-H", "Slipring-Read-Acks: 4")
    assert b"must be 1 to 3" in body
    cluster.join()
    cluster.join()
    cluster.wait_until_whole()
    wait_until("three copies acknowledge", lambda: by_http(node, "Write", 3, b"x") == 204)
    assert_acks(node, client, {0: INVALID, 1: done, 2: done, 3: done, 4: INVALID, 8: INVALID})
    cluster.nodes.pop().kill()
    wait_until("a dead copy is missed", lambda: by_http(node, "Write", 3, b"x") == 503)
    assert by_http(node, "Write", 2, b"two") == 204 and by_http(node, "Read", 2) == 200
    client.close()


@pytest.mark.feature_4
def test_redis_connection_keeps_its_acknowledgements(cluster):
    ask = redis.Redis(port=cluster.nodes[0].redis_port, single_connection_client=True).execute_command
    assert ask("SLIPRING.ACKS") == [None, None] and ask("SLIPRING.ACKS", 1, 2) == b"OK" and ask("SLIPRING.ACKS") == [1, 2]
    assert ask("WAIT", 0, 0) == 1, "a write has reached one replica beside its coordinator"
    for wrong in ((0, 1), (1, 8), ("x", 1), (1,), ("DEFAULT", 1), (1, 1, 1)):
        with pytest.raises(redis.ResponseError):
            ask("SLIPRING.ACKS", *wrong)
    ask("MULTI")
    with pytest.raises(redis.ResponseError, match="not allowed inside a transaction"):
        ask("SLIPRING.ACKS", 1, 1)
    ask("DISCARD")
    assert ask("SLIPRING.ACKS") == [1, 2] and ask("RESET") and ask("SLIPRING.ACKS") == [None, None]


@pytest.mark.feature_40
def test_change_returns_the_previous_value(cluster):
    node, path = cluster.nodes[0], "/v1/kv/default/changed?return_previous=true"
    status, _, told = http(node, "PUT", path, data=b"one")
    assert status == 204 and http(node, "PUT", path, "-H", f"If-Match: {told['etag']}", data=b"")[:2] == (200, b"one")
    assert http(node, "PUT", path, "-H", f"If-Match: {told['etag']}", data=b"late")[0] == 412
    assert http(node, "PUT", path, data=b"two")[:2] == (200, b""), "an empty value is a value"
    client = Client(node)
    assert client("Kv/Put", key=b"changed", value=b"three", return_previous=True).previous == b"two"
    assert slipring("put", "changed", "four", "--previous", node=node).stdout == "three\n"
    assert slipring("del", "changed", "--previous", "--json", node=node).stdout == '{"previous":"four"}\n'
    assert slipring("put", "changed", "five", "--previous", node=node).stdout == ""
    deleted = client("Kv/Delete", key=b"changed", return_previous=True)
    assert (deleted.deleted, deleted.previous) == (True, b"five")
    deleted = client("Kv/Delete", key=b"changed", return_previous=True)
    assert (deleted.deleted, deleted.HasField("previous")) == (False, False)
    assert http(node, "PUT", "/v1/kv/default/changed", data=b"six")[:2] == (204, b"")
    assert http(node, "DELETE", path)[:2] == (200, b"six") and http(node, "DELETE", path)[0] == 404
    client.close()


def test_bucket_of_an_unknown_service_is_refused(cluster):
    node = cluster.nodes[0]
    wish = b'{"name": "odd", "policy": {"service": "kvv"}}'
    status, body, _ = http(node, "POST", "/v1/buckets", data=wish)
    assert status == 400 and b"kvv" in body and b"choose one of " in body and b" kv, " in body, body
    client = Client(node)
    with pytest.raises(grpc.RpcError) as caught:
        client("Buckets/Create", name="odd", policy={"service": "kvv"})
    assert Refusal(caught.value).code == grpc.StatusCode.INVALID_ARGUMENT
    assert http(node, "GET", "/v1/buckets/odd")[0] == 404
    client.close()

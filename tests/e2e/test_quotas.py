"""The limits of each user: connections, requests a second and memory. Other users keep their share."""

import base64
import socket
import time

import grpc
import pytest
import redis
from conftest import PATIENCE, Cluster, Node, http, wait_until

RATE = 5


@pytest.fixture(scope="module")
def node():
    cluster = Cluster(1)
    [node] = cluster.nodes
    for name in ("many", "fast", "web", "large", "queued", "remote", "other"):
        redis.Redis(port=node.redis_port).execute_command("ACL", "SETUSER", name, "on", f">{name}", "+@all", "~*")
    redis.Redis(port=node.redis_port).set("large", b"v" * 2_000_000)
    node.terminate()
    node.extra = ("--user-connections", "2", "--user-rate", str(RATE), "--user-memory", "1MiB")
    yield node.start()
    cluster.close()


def client(node, user):
    return redis.Redis(port=node.redis_port, username=user, password=user, socket_timeout=PATIENCE)


def get(node, user, key):
    return http(node, "GET", f"/v1/kv/default/{key}", "-u", f"{user}:{user}")[:2]


def channel_to(node):
    return grpc.insecure_channel(node.http, options=[("grpc.enable_http_proxy", 0)])


def grpc_refusal(channel, user=None, request=b"\x12\x04none"):
    """The text with which a limit refuses `Get`, or an empty one. By default, the request names the key `none`."""
    login = [("authorization", "Basic " + base64.b64encode(f"{user}:{user}".encode()).decode())] if user else []
    try:
        channel.unary_unary("/slipring.v1.Kv/Get")(request, metadata=login, timeout=PATIENCE)
    except grpc.RpcError as error:
        assert error.code() == grpc.StatusCode.RESOURCE_EXHAUSTED, error
        return error.details()
    return ""


def test_connections_of_a_user_are_limited(node):
    first, second = client(node, "many"), client(node, "many")
    assert first.ping() and second.ping()
    with pytest.raises(redis.ResponseError, match="OVERLOADED .*user_connections"):
        client(node, "many").ping()
    assert (get(node, "many", "none")[0], get(node, "other", "none")[0]) == (503, 404)
    first.close()
    wait_until("the place is free", lambda: get(node, "many", "none")[0] == 404)


def test_requests_beyond_the_rate_are_not_done(node):
    fast, began = client(node, "fast"), time.monotonic()
    with fast.pipeline(transaction=False) as pipe:
        [pipe.incr("count") for _ in range(1000)]
        refused = [str(reply) for reply in pipe.execute(raise_on_error=False) if not isinstance(reply, int)]
    done = 1000 - len(refused)
    assert RATE <= done <= RATE * (1 + time.monotonic() - began)
    assert refused[0].startswith("OVERLOADED ") and "user_rate" in refused[0]
    assert get(node, "other", "count") == (200, b"%d" % done)


def test_rate_also_limits_http(node):
    wait_until("a request is refused", lambda: b"user_rate" in get(node, "web", "none[1-20]")[1])
    assert http(node, "GET", "/healthz", "-u", "web:web")[0] == 200


def test_transaction_counts_once_and_runs_whole_or_not_at_all(node):
    with client(node, "queued").pipeline() as pipe:
        [pipe.incr("whole") for _ in range(RATE)]
        assert pipe.execute()[-1] == RATE
        [pipe.incr("whole") for _ in range(1000)]
        with pytest.raises(redis.ResponseError, match="user_rate"):
            pipe.execute()
    assert get(node, "other", "whole") == (200, b"%d" % RATE)


def test_memory_of_a_user_is_limited(node):
    large = client(node, "large")
    with pytest.raises(redis.ResponseError, match="OVERLOADED .*user_memory"):
        large.get("large")
    assert large.set("small", "v")
    status, body = get(node, "large", "large")
    assert status == 503 and b"user_memory" in body


def test_first_command_counts_before_it_is_complete(node):
    with socket.create_connection(("127.0.0.1", node.redis_port), timeout=PATIENCE) as anonymous:
        anonymous.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$9000000\r\n" + b"v" * 1_100_000)
        assert b"user_memory" in anonymous.makefile("rb").readline()


def test_limits_of_a_user_apply_to_grpc(node):
    with channel_to(node) as channel:
        assert "user_memory" in grpc_refusal(channel, "remote", b"\x12\x80\x80\x80\x01" + bytes(2 << 20))
        wait_until("a call is refused", lambda: "user_rate" in grpc_refusal(channel, "remote"))
        seated = [client(node, "remote"), client(node, "remote")]
        assert all(each.ping() for each in seated)
        assert "user_connections" in grpc_refusal(channel, "remote")
        assert grpc_refusal(channel, "other") == ""


def test_unsent_http_response_counts_for_its_user(tmp_path):
    node = Node(tmp_path, 0, extra=("--user-memory", "40MiB", "--request-timeout-ms", "30000")).start()
    status = lambda: http(node, "GET", "/v1/kv/default/large")[0]
    try:
        with redis.Redis(port=node.redis_port) as admin:
            admin.execute_command("ACL", "SETUSER", "other", "on", ">other", "+@all", "~*")
        # The value is larger than the buffers of a socket.
        assert http(node, "PUT", "/v1/kv/default/large", data=bytes(15 << 20))[0] == 204
        with socket.socket() as first, socket.socket() as second:
            for silent in (first, second):
                silent.settimeout(PATIENCE)
                silent.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
                silent.connect(("127.0.0.1", int(node.http.rsplit(":", 1)[1])))
                silent.sendall(b"GET /v1/kv/default/large HTTP/1.1\r\nHost: localhost\r\n\r\n")
                assert silent.recv(12) == b"HTTP/1.1 200"
            assert (status(), get(node, "other", "large")[0]) == (503, 200)
            with channel_to(node) as channel:
                assert "user_memory" in grpc_refusal(channel, request=b"\x12\x05large")
        wait_until("the memory is free", lambda: status() == 200)
    finally:
        node.kill()

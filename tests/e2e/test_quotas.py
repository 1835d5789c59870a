"""The limits of each user: connections, requests a second and memory. Other users keep their share."""

import socket
import time

import pytest
import redis
from conftest import PATIENCE, Cluster, http, wait_until

RATE = 5


@pytest.fixture(scope="module")
def node():
    cluster = Cluster(1)
    [node] = cluster.nodes
    for name in ("many", "fast", "web", "large", "queued", "other"):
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

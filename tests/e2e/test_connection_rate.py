"""The requests a second of one connection. Other connections of the same user keep their share."""

import time
from http.client import HTTPConnection

import pytest
import redis

from conftest import PATIENCE, Node, http, wait_until
from test_quotas import channel_to, grpc_refusal

RATE = 2


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("rate"), 0, extra=("--connection-rate", str(RATE))).start()
    yield node
    node.kill()


def test_redis_commands_beyond_the_rate_are_not_done(node):
    fast, began = redis.Redis(port=node.redis_port), time.monotonic()
    with fast.pipeline(transaction=False) as pipe:
        [pipe.incr("count") for _ in range(1000)]
        refused = [str(reply) for reply in pipe.execute(raise_on_error=False) if not isinstance(reply, int)]
    done = 1000 - len(refused)
    assert RATE <= done <= RATE * (1 + time.monotonic() - began)
    assert refused[0].startswith("OVERLOADED ") and "connection_rate" in refused[0]
    assert fast.ping() and redis.Redis(port=node.redis_port).get("count") == b"%d" % done


def test_http_connection_is_limited_besides_health(node):
    connection = HTTPConnection(node.http, timeout=PATIENCE)

    def ask(path):
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, b"connection_rate" in response.read()

    wait_until("a request is refused", lambda: ask("/v1/kv/default/none") == (503, True))
    assert ask("/healthz")[0] == 200 and http(node, "GET", "/v1/kv/default/none")[0] == 404


def test_grpc_connection_is_limited_besides_health(node):
    with channel_to(node) as channel:
        wait_until("a call is refused", lambda: "connection_rate" in grpc_refusal(channel))
        assert channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=PATIENCE) == b"\x08\x01"

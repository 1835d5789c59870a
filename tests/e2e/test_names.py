"""Unique names in a single cluster, through each surface."""

import base64
import contextlib
import http.server
import json
import threading
import time

import grpc
import pytest
import redis

from conftest import free_port, slipring
from regions import ask, take
from test_grpc import Client
from test_grpc import refused as grpc_refused


@pytest.mark.feature_27
@pytest.mark.feature_29
@pytest.mark.feature_30
def test_store_has_raw_values_and_names_the_owner(cluster):
    a, b, c = cluster.nodes
    assert ask(a, "GET", "/store/raw")[0] == 404
    value = bytes(range(256))
    assert ask(a, "PUT", "/store/raw", value) == (200, b"{}")
    status, body = ask(b, "PUT", "/store/raw", value)
    refusal, own = json.loads(body), cluster.status()
    assert (status, refusal["outcome"], refusal["error"]["kind"]) == (409, "stored", "conflict")
    assert refusal["errors"] == [{"peerId": own["node"], "clusterID": own["cluster"], "error": "duplicate key"}]
    assert ask(c, "GET", "/store/raw") == ask(c, "GET", "/local/stored/raw") == (200, value)
    assert ask(c, "GET", "/local/proposed/raw")[0] == 404
    assert "value_base64" in json.loads(ask(c, "GET", "/v1/names/raw")[1])


def test_repeated_request_learns_its_own_outcome(cluster):
    a, b, _ = cluster.nodes
    assert [ask(node, "PUT", "/v1/names/again?request_id=1", "x")[0] for node in (a, b)] == [201, 201]
    assert ask(b, "PUT", "/v1/names/again?request_id=2", "x")[0] == 409
    assert ask(b, "PUT", "/v1/names/again?request_id=1", "y")[0] == 409


def test_bad_requests_change_nothing(cluster):
    node = cluster.nodes[0]
    status, body = ask(node, "PUT", "/store/large", b"x" * 65537)
    assert status == 413 and b"65536" in body
    assert ask(node, "PUT", "/store/large", b"x" * 65536)[0] == 200
    assert ask(node, "PUT", "/store/%00slipring/gate", "x")[0] == 400
    assert ask(node, "GET", "/v1/names?limit=0")[0] == ask(node, "GET", "/v1/names?state=other")[0] == 400
    forged = json.dumps({"page": 0, "request": "Load"})
    status, body = ask(node, "POST", "/v1/services/unique-names/names/k", forged, {"Content-Type": "application/json"})
    assert status == 400 and b"only the federation" in body
    assert ask(node, "GET", "/v1/watch/names")[0] == 400


def test_list_has_each_name_once_over_its_pages(cluster):
    names = [f"listed-{number}-{'x' * 100}" for number in range(60)]
    assert all(take(cluster.nodes[number % 3], name, "v") for number, name in enumerate(names))
    found, cursor = [], 0
    while cursor is not None:
        page = json.loads(ask(cluster.nodes[1], "GET", f"/v1/names?limit=7&cursor={cursor}")[1])
        assert len(page["names"]) <= 7
        found, cursor = found + page["names"], page["cursor"]
    assert [name for name in found if name.startswith("listed-")] == names


def test_redis_takes_names_and_cannot_delete_them(cluster):
    node = cluster.nodes[0]
    assert take(node, "of-http", "one")
    number = json.loads(ask(node, "GET", "/v1/federation")[1])["bucket"]
    client = redis.Redis(port=node.redis_port, db=number, decode_responses=True)
    assert [client.setnx("of-redis", "two"), client.setnx("of-redis", "three")] == [True, False]
    assert [client.set("of-http", "x", nx=True), client.get("of-http"), client.get("free")] == [None, "one", None]
    for command in (["SET", "of-redis", "x"], ["DEL", "of-redis"], ["EXPIRE", "of-redis", 1], ["FLUSHDB"], ["SCAN", 0]):
        with pytest.raises(redis.ResponseError, match="nothing was done"):
            client.execute_command(*command)
    assert client.flushall()
    names = slipring("names", "list", node=node).stdout.splitlines()
    assert client.dbsize() == len(names)
    assert (client.exists("of-redis"), ask(node, "GET", "/store/of-redis")) == (1, (200, b"two"))


def test_grpc_tells_the_winner_from_the_loser(cluster):
    one, other = Client(cluster.nodes[0]), Client(cluster.nodes[2])
    assert one("Names/Put", name=b"of-grpc", value=b"1").outcome == 1
    lost = other("Names/Put", name=b"of-grpc", value=b"2")
    assert (lost.outcome, lost.owner.value, lost.owner.node) == (2, b"1", cluster.status()["node"])
    assert other("Names/Get", name=b"of-grpc").owner == other("Names/Inspect", name=b"of-grpc").stored == lost.owner
    assert b"of-grpc" in other("Names/List").names
    assert grpc_refused(one, "Names/Put", value=b"1").code == grpc.StatusCode.INVALID_ARGUMENT


def test_command_line_passes_over_a_dead_address(cluster):
    nodes = ("--node", f"127.0.0.1:{free_port()},{cluster.nodes[1].http}")
    assert slipring("names", "put", "of/cli", "mine", *nodes).stdout == "ok\n"
    taken = slipring("names", "put", "of/cli", "other", *nodes, check=False)
    assert taken.returncode == 1 and "is stored" in taken.stderr
    assert slipring("names", "get", "of/cli", *nodes).stdout == "mine\n"
    assert slipring("names", "get", "free", *nodes, check=False).returncode == 1
    assert "mine" in slipring("names", "inspect", "of/cli", *nodes).stdout
    assert "of/cli" in slipring("names", "list", *nodes).stdout.splitlines()


def test_command_line_keeps_an_unknown_outcome():
    def port(delay, status):
        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self, status=200):
                time.sleep(delay)
                self.send_response(status)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def do_PUT(self):
                self.do_GET(status)

        server = stack.enter_context(http.server.HTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        return f"127.0.0.1:{server.server_port}"

    with contextlib.ExitStack() as stack:
        done = slipring("names", "put", "a", "", "--node", f"{port(1, 403)},{port(0, 504)}", check=False)
    assert done.returncode == 1 and "to learn the outcome, add --request-id" in done.stderr.splitlines()[-1]


def test_user_reaches_only_the_names_of_its_rules(cluster):
    node = cluster.nodes[0]
    assert take(node, "secret", "v")
    redis.Redis(port=node.redis_port).execute_command(
        "ACL", "SETUSER", "some", "on", ">pw", "~own-*", "+@all", "-@admin"
    )
    login = {"Authorization": f"Basic {base64.b64encode(b'some:pw').decode()}"}
    status = lambda method, path: ask(node, method, path, "v" if method == "PUT" else None, login)[0]
    assert [status("PUT", "/store/own-1"), status("GET", "/v1/names/own-1")] == [200, 200]
    refused = [("PUT", "/store/other"), ("GET", "/store/secret"), ("GET", "/local/stored/secret")]
    assert [status(*request) for request in [*refused, ("GET", "/v1/names/secret?inspect=true")]] == [403] * 4
    assert json.loads(ask(node, "GET", "/v1/names", None, login)[1])["names"] == ["own-1"]
    assert ask(node, "GET", "/store/other")[0] == 404

"""The release number, and the behaviours in which the releases 0.1.1 and 0.1.2 differ. CHANGELOG.md lists them."""

import hashlib
import json
import pathlib
import re
import subprocess
import tomllib

import pytest
import redis

from conftest import BINARY, COMMAND_TIMEOUT, Node, http, slipring, wait_until
from test_grpc import grpcurl, text
from test_input import run, settings

ROOT = pathlib.Path(__file__).parents[2]
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
BYTE_ORDER_MARK = "\ufeff"


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


def test_node_reports_its_release(node):
    assert slipring("--version").stdout.removesuffix("built for tests\n") == f"slipring {VERSION}\n"
    assert redis.Redis(port=node.redis_port).info()["slipring_version"] == VERSION
    assert f'\nslipring_build_info{{version="{VERSION}"}} 1\n' in http(node, "GET", "/metrics")[1].decode()
    assert json.loads(slipring("status", "--json", node=node).stdout)["version"] == VERSION
    assert f"this node runs slipring {VERSION}" in slipring("status", node=node).stdout


def test_status_reports_the_release_of_each_member(cluster, node):
    def in_json():
        return [member["version"] for member in cluster.status()["nodes"]]

    def in_table():
        rows = slipring("status", node=node).stdout.splitlines()
        return [row.strip("│ ").split()[-1] for row in rows if "127.0.0.1:" in row]

    # On a busy machine, a member can miss the timeout of one status request.
    wait_until("each member reports its release", lambda: in_json() == in_table() == [VERSION] * 3)


def test_chart_and_changelog_name_the_release():
    chart = (ROOT / "packaging/helm/slipring/Chart.yaml").read_text().splitlines()
    assert f"version: {VERSION}" in chart
    assert f"appVersion: {VERSION}" in chart
    assert re.search(r"\n## (\S+)", (ROOT / "CHANGELOG.md").read_text())[1] == VERSION


def test_port_with_http_port_is_the_redis_port_if_the_peer_port_is_set():
    assert settings(PORT="7000", HTTP_PORT="7001")["peer_port"] == 7000
    assert settings(PORT="7000", HTTP_PORT="7001", SLIPRING_PEER_PORT="7946")["redis_port"] == 7000


def test_kv_gives_the_earlier_replies_to_put_and_accept(node):
    assert http(node, "POST", "/kv/reply", data=b"1")[:2] == (200, b"OK")
    assert http(node, "PUT", "/kv/reply", data=b'"text"')[:2] == (200, b"")
    assert redis.Redis(port=node.redis_port).get("reply") == b'"text"'

    assert http(node, "POST", "/kv", data=b'{"key": "reply", "value": "text"}')[0] == 201
    assert http(node, "GET", "/kv/reply")[1] == b"text"
    assert http(node, "GET", "/kv/reply", "-H", "Accept: application/json")[1] == b'"text"'


def test_quorum_count_requires_copies_and_replication_factor_does_not(node):
    status, _, headers = http(node, "PUT", "/kv/copies?replicationFactor=5&quorumCount=5", data=b"1")
    assert status == 200
    assert headers["slipring-copies"] == "3"
    assert http(node, "PUT", "/kv/copies?quorumCount=5", data=b"1")[0] == 400


def test_node_without_a_copy_forwards_a_sync_request(cluster):
    # The cache has two copies, so one of the three nodes has none.
    for member in cluster.nodes:
        body = b'{"value": "v", "duration": "1h"}'
        assert http(member, "PUT", "/cache/sync", "-H", "X-Is-Sync: true", data=body)[0] == 200


@pytest.mark.parametrize("duration", [60, "999999"])
def test_small_duration_means_nanoseconds(node, duration):
    body = json.dumps({"value": "v", "duration": duration}).encode()
    assert http(node, "PUT", "/cache/brief", data=body)[0] == 200
    wait_until("the value expires", lambda: http(node, "GET", "/cache/brief")[0] == 404)
    wait_until("the node warns", lambda: "without a unit means nanoseconds" in node.log.read_text())


@pytest.mark.parametrize(
    ("arguments", "source", "stored"),
    [
        ("-- dash -", {"stdin": subprocess.DEVNULL}, b""),
        ("-- dash -", {"input": b"piped"}, b"piped"),
        ("-- dash -", {"input": b"-"}, b"-"),
        ("dash -- -", {"stdin": subprocess.DEVNULL}, b""),
        ("dash -", {"stdin": subprocess.DEVNULL}, b""),
    ],
)
def test_put_reads_its_input_also_for_an_escaped_dash(node, arguments, source, stored):
    command = [BINARY, "put", "--node", node.http, *arguments.split()]
    subprocess.run(command, **source, timeout=COMMAND_TIMEOUT, check=True)
    assert redis.Redis(port=node.redis_port).get("dash") == stored


@pytest.mark.parametrize(
    "rule",
    [">secret", f">{BYTE_ORDER_MARK}secret", "#" + hashlib.sha256(f"{BYTE_ORDER_MARK}secret".encode()).hexdigest()],
    ids=["plain", "marked", "marked-sha256"],
)
def test_password_works_with_and_without_a_byte_order_mark(node, tmp_path, rule):
    def log_in(password):
        return redis.Redis(port=node.redis_port, username="ada", password=password, retry=None).ping()

    admin = redis.Redis(port=node.redis_port)
    admin.execute_command("ACL", "SETUSER", "ada", "reset", "on", "~*", "+@all", rule)
    password_file = tmp_path / "password"
    password_file.write_text("secret\n", encoding="utf-8-sig")
    run("status", "--node", node.http, "--user", "ada", "--password-file", password_file)
    assert log_in("secret")
    assert log_in(BYTE_ORDER_MARK + "secret")
    with pytest.raises(redis.AuthenticationError):
        log_in(BYTE_ORDER_MARK + "wrong")

    admin.execute_command("ACL", "SETUSER", "ada", ">secret", "<secret")
    for removed in ("secret", BYTE_ORDER_MARK + "secret"):
        with pytest.raises(redis.AuthenticationError):
            log_in(removed)


def test_byte_order_mark_of_a_file_is_no_part_of_the_cluster_key(tmp_path):
    def has_gossip():
        members = json.loads(http(first, "GET", "/v1/cluster")[1])["nodes"]
        return any(member["seen"] and member["seen"]["start"] > 0 for member in members)

    key = "a key of enough bytes"
    (tmp_path / "key").write_text(key, encoding="utf-8-sig")
    first = Node(tmp_path, 0, extra=("--cluster-key-file", tmp_path / "key")).start()
    second = Node(tmp_path, 1, join=first.peer)
    second.environment["SLIPRING_CLUSTER_KEY"] = key
    try:
        second.start()
        wait_until("the first node can read the gossip of the second", has_gossip)
    finally:
        second.kill()
        first.kill()


def test_call_without_a_bucket_uses_default_if_the_service_can_run_there(node):
    method = "slipring.v1.Services/Call"
    grpcurl(node, method, data={"service": "kv", "key": text(b"called"), "request": '{"Add":{"delta":5}}'})
    assert http(node, "GET", "/v1/kv/default/called")[1] == b"5"

    reset = {"service": "limiter", "key": text(b"called"), "request": '"Reset"'}
    assert "limiter" in grpcurl(node, method, data={**reset, "bucket": "default"}, check=False)
    grpcurl(node, method, data=reset)
    assert "limits" in slipring("bucket", "list", node=node).stdout

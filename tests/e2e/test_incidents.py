"""Refusals and disconnections have counters and lines in the log, and no input swells or reaches a terminal."""

import contextlib
import json
import os
import pty
import socket
import subprocess
import sys

import grpc
import pytest
import redis

from conftest import BINARY, Cluster, free_port, slipring, wait_until
from operated import ask, certify, metric, running, wait_for_line

RATE_LIMIT = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit"


def connect(address):
    host, port = address.rsplit(":", 1)
    return socket.create_connection((host, int(port)), timeout=60)


def call(node, method, message):
    """The code and the message of a gRPC call."""
    with grpc.insecure_channel(node.http, options=[("grpc.enable_http_proxy", 0)]) as channel:
        try:
            channel.unary_unary(method)(message, timeout=60)
        except grpc.RpcError as error:
            return error.code().name, error.details()
    return "OK", ""


def field(number, content):
    length, digits = len(content), b""
    while length > 127:
        length, digits = length >> 7, digits + bytes([length & 127 | 128])
    return bytes([number << 3 | 2]) + digits + bytes([length]) + content


def check(node, name, reason, *words):
    wait_until(f"{reason} is counted", lambda: metric(node, f"{name}_total", reason=reason))
    wait_for_line(node, f'reason="{reason}"', *words)


def test_refused_requests_are_counted_and_logged(tmp_path):
    with running(tmp_path) as node:
        assert ask(node, "GET", "/v1/kv/default/missing")[0] == 404
        assert ask(node, "PUT", "/v1/users/a", '{"rules": ">hidden"}')[0] == 400
        assert ask(node, "POST", "/v1/join-tokens", '{"uses": "hidden"}')[0] == 400
        assert call(node, RATE_LIMIT, b"")[0] == "INVALID_ARGUMENT"
        assert metric(node, "http_refusals_total", reason="invalid") == 3
        wait_for_line(node, "invalid", "127.0.0.1", "the domain is empty")
        for _ in range(100):
            assert ask(node, "GET", "/v1/cluster", headers={"Host": "a.example"})[0] == 403
        assert metric(node, "http_refusals_total", reason="forbidden") == 100
        assert 1 <= node.log.read_text().count('reason="forbidden"') < 50
        assert ask(node, "GET", "/v1/cluster", headers={"Authorization": "Bearer hidden"})[0] == 401
        check(node, "http_refusals", "unauthenticated")
        assert ask(node, "PUT", "/v1/kv/default/a", headers={"Content-Length": str(1 << 30)})[0] == 413
        check(node, "http_refusals", "too_large")
        assert "hidden" not in node.log.read_text()


def test_closed_connections_are_counted_and_logged(tmp_path):
    with running(tmp_path, "--connections", "16") as node, contextlib.ExitStack() as stack:
        for address in (node.http, node.peer):
            stack.enter_context(connect(address)).sendall(b"\x01 nonsense\r\n\r\n")
        check(node, "http_disconnections", "broken", "127.0.0.1")
        check(node, "peer_incidents", "handshake", "does not use TLS")
        for _ in range(17):
            stack.enter_context(connect(node.http))
        check(node, "http_disconnections", "replaced")


def test_refused_handshakes_are_counted_and_logged(tmp_path):
    certificate, key = certify(tmp_path, "node")
    with running(tmp_path, "--tls-cert", certificate, "--tls-key", key) as node:
        for options, reason in (({}, "plain"), ({"ssl": True}, "handshake")):
            with pytest.raises(redis.RedisError):
                redis.Redis("127.0.0.1", node.redis_port, **options).ping()
            check(node, "tls_refusals", reason, "127.0.0.1")


def test_lost_peer_and_failed_source_are_counted():
    cluster = Cluster(1)
    try:
        node = cluster.join(("--announce", f"registry://127.0.0.1:{free_port()}/ring"))
        cluster.wait_until_whole()
        cluster.nodes[0].kill()
        check(node, "peer_incidents", "disconnected")
        check(node, "peer_incidents", "unreachable", cluster.nodes[0].peer)
        assert metric(node, "discovery_incidents_total", reason="not_announced")
    finally:
        cluster.close()


def test_decoded_size_of_a_request_counts(tmp_path):
    with running(tmp_path, "--clients-memory", "64MiB") as node:
        many, array = b"\x0a\x00" * 1_500_000, b"[" + b"[0]," * 500_000 + b"0]"
        service = field(1, b"kv") + field(3, b"key") + field(4, array)
        for method, message in (
            (RATE_LIMIT, field(2, many)),
            ("/slipring.v1.Channels/Subscribe", many),
            ("/slipring.v1.Services/Call", service),
        ):
            code, text = call(node, method, message)
            assert code == "INVALID_ARGUMENT" and "too many elements" in text, method
        status, body = ask(node, "POST", "/v1/buckets", b'{"name": "a", "policy": {"a": %b}}' % array)
        assert status == 413 and b"too many elements" in body
        # The same bytes as values are not decoded.
        assert call(node, "/slipring.v1.Kv/Put", field(2, b"key") + field(3, many))[0] == "OK"
        assert ask(node, "POST", "/kv", b'{"key": "a", "value": %b}' % array)[0] < 300
        wait_until("the memory is free", lambda: metric(node, "clients_memory_bytes") == 0)


def on_terminal(*arguments):
    ours, theirs = pty.openpty()
    process, text = subprocess.Popen([BINARY, *arguments], stdin=subprocess.DEVNULL, stdout=theirs, stderr=theirs), b""
    os.close(theirs)
    with contextlib.suppress(OSError), open(ours, "rb", buffering=0) as terminal:
        while part := terminal.read(4096):
            text += part
    process.wait()
    return text.decode()


def test_no_command_passes_control_characters_on(tmp_path):
    text = "z\x1b]0;T\x07\x9b\u202e"
    with running(tmp_path, "--zone", text) as node:
        client = redis.Redis(port=node.redis_port)
        client.execute_command("ACL", "SETUSER", "pat", f"~{text}*")
        client.set("key", text)
        shown = ["status", "layout show", "user list", "get key", f"config --zone {text}", f"drain {text}"]
        for command in shown:
            for form in ([], ["--json"]):
                output = on_terminal(*command.split(" "), *form, "--node", node.http)
                assert "]0;T" in output and not set(output) & set("\x1b\x07\x9b\u202e"), (command, output)
        assert json.loads(slipring("status", "--json", node=node).stdout)["nodes"][0]["zone"] == text
        assert slipring("get", "key", node=node).stdout == text + "\n", "a pipe gets the value itself"
        assert not set(node.log.read_text()) & set("\x1b\x07\x9b\u202e")


# In a network and with mounts of its own: a name server, a founder, and a node that finds it by name.
JOIN_BY_NAME = """
import pathlib, subprocess, sys
from conftest import Node
folder = pathlib.Path(sys.argv[1])
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
subprocess.run(["mount", "--bind", folder / "resolv.conf", "/etc/resolv.conf"], check=True)
options = ["--no-daemon", "--no-resolv", "--conf-file=/dev/null", "--local=/#/", "--host-record=seed.ring.test,127.0.0.1"]
server, nodes = subprocess.Popen(["dnsmasq", *options]), [Node(folder, 0)]
try:
    nodes.append(Node(folder, 1, f"dns://{sys.argv[2]}:{nodes[0].start().peer.split(':')[1]}"))
    nodes[1].start()
finally:
    for process in (server, *nodes):
        process.kill()
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="it needs root")
def test_names_resolve_with_a_flawed_resolv_conf(tmp_path):
    (tmp_path / "resolv.conf").write_text("nameserver x\nnameserver 127.0.0.1\noptions odd\nsearch ring.test\n")
    command = ["unshare", "--net", "--mount", sys.executable, "-c", JOIN_BY_NAME, tmp_path, "seed"]
    subprocess.run(command, cwd=os.path.dirname(__file__), check=True)

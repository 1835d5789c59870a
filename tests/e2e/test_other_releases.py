"""The command line refuses a node or a backup that it would misread, before it has any effect."""

import contextlib
import copy
import hashlib
import http.server
import json
import threading
import urllib.request

import pytest

from backups import backup, refusal, running
from conftest import slipring, wait_until
from purging import client, create

PROBES = ("/healthz", "/openapi.json")
ROUTES_BEFORE_0_1_4 = ["/healthz", "/v1/cluster"]
ROUTES_OF_0_1_4 = [*ROUTES_BEFORE_0_1_4, "/v1/cluster/upgrade"]


@contextlib.contextmanager
def mock_node(routes, protocol=None, may_answer=True):
    """Yields the address of a node that describes these routes, and its requests other than probes."""
    requests, is_over = [], threading.Event()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if self.path not in PROBES or "Authorization" in self.headers:
                requests.append(f"{self.command} {self.path}")
                if not may_answer:
                    is_over.wait()
                    return
            body = json.dumps({"paths": {route: {} for route in routes}} if self.path == "/openapi.json" else {})
            self.send_response(200)
            if protocol:
                self.send_header("Slipring-Protocol", protocol)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body.encode())

        do_PUT = do_POST = do_DELETE = do_GET

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}", requests
        finally:
            is_over.set()
            server.shutdown()


@pytest.fixture(scope="module")
def node():
    with running(1) as cluster:
        yield cluster.nodes[0]


@pytest.mark.parametrize(
    ("routes", "protocol", "step"),
    [
        (ROUTES_BEFORE_0_1_4, None, "upgrade the cluster to 0.1.4 first"),
        (ROUTES_OF_0_1_4, "200-201", "binary of the node's release"),
        (ROUTES_OF_0_1_4, "another form", "binary of the node's release"),
    ],
)
def test_node_of_another_release_gets_no_command(node, tmp_path, routes, protocol, step):
    saved, keys, password = tmp_path / "saved", tmp_path / "keys.json", tmp_path / "password"
    backup("create", saved, node=node)
    keys.write_text('{"key": "k", "value": "v"}\n')
    password.write_text("secret\n")
    commands = [
        "status",
        "get k",
        f"put k v --password-file {password}",
        "watch k",
        f"blob put {keys} files/k",
        "bucket create carts",
        "ok-to-stop --reserve",
        f"export {tmp_path}/export.json",
        f"import {keys}",
        f"backup create {tmp_path}/new",
        f"backup restore {saved}",
        "backup rewind --to 2026-12-29T14:30:00Z",
    ]
    with mock_node(routes, protocol) as (address, requests):
        for command in commands:
            done = slipring(*command.split(), "--node", address, check=False)
            assert done.returncode == 1 and step in done.stderr, (command, done.stderr)
        done = slipring("cli", "--node", address, "ping", check=False)
        assert done.returncode == 1 and step in done.stderr, done.stderr
        assert not requests
        slipring("health", "--node", address)
    assert not (tmp_path / "export.json").exists() and not list(tmp_path.glob("new/*"))


def test_nodes_that_can_share_a_cluster_with_this_release_get_commands(node):
    with urllib.request.urlopen(f"http://{node.http}/healthz") as response:
        own = response.headers["Slipring-Protocol"]
    newest = int(own.split("-")[1])
    for protocol in (None, own, f"{newest}-{newest + 1}"):
        with mock_node(ROUTES_OF_0_1_4, protocol) as (address, requests):
            slipring("put", "k", "v", "--node", address)
        assert requests == ["PUT /v1/kv/default/k?"]


def test_only_a_command_that_was_sent_may_have_taken_effect():
    with mock_node(ROUTES_OF_0_1_4, may_answer=False) as (address, _):
        done = slipring("put", "k", "v", "--node", address, "--answer-within", "1", check=False)
    assert done.returncode == 1 and "may still have taken effect" in done.stderr, done.stderr


def write_manifest(path, lines):
    text = "".join(json.dumps(line) + "\n" for line in lines)
    path.write_text(f"{text}{hashlib.sha256(text.encode()).hexdigest()}\n")


def read_manifest(path):
    return [json.loads(line) for line in path.read_text().splitlines()[:2]]


def test_backup_of_a_later_release_is_not_restored_in_part(node, tmp_path):
    (bucket,) = create([node], "ledger", "--preset", "strong", "--set", "max_bytes=1GiB")
    bucket.set("key", "value")
    backup("create", tmp_path, node=node)
    (manifest,) = (tmp_path / "manifests").iterdir()
    lines = read_manifest(manifest)
    ledger = (1, "buckets", [saved["name"] for saved in lines[1]["buckets"]].index("ledger"))
    part = (*ledger, "parts", 0)
    changes = [((0,), {"format": lines[0]["format"] + 1}), ((*ledger, "policy"), {"engine": "novelty"})]
    changes += [(place, {"novelty": 1}) for place in ((0,), (1,), ledger, (*ledger, "policy"), part, (*part, "log"))]
    restore = ("restore", tmp_path, "--bucket", "ledger", "--as", "copy")
    for place, fields in changes:
        changed = later = copy.deepcopy(lines)
        for step in place:
            changed = changed[step]
        changed |= fields
        write_manifest(manifest, later)
        assert "use a newer one" in refusal(*restore, node=node), place
    assert "copy" not in slipring("bucket", "list", node=node).stdout
    write_manifest(manifest, lines)
    backup(*restore, node=node)
    assert client(node, "copy").get("key") == b"value"


def test_latest_moment_is_refused_if_a_later_release_has_archived_the_log(tmp_path):
    with running(1) as cluster:
        (node,) = cluster.nodes
        (bucket,) = create([node], "ledger", "--preset", "strong")
        bucket.set("key", "value")
        backup("schedule", tmp_path, "--every", "1h", node=node)
        wait_until("it has saved", lambda: list(tmp_path.glob("manifests/2*")) and list(tmp_path.glob("logs/2*")))
    segment = max(tmp_path.glob("logs/2*[0-9a-f]"))
    summary, content = read_manifest(segment)
    write_manifest(segment, [summary, content | {"novelty": 1}])
    with running(1) as cluster:
        (node,) = cluster.nodes
        assert "use a newer one" in refusal("restore", tmp_path, "--at", "latest", node=node)
        assert "ledger" not in slipring("bucket", "list", node=node).stdout

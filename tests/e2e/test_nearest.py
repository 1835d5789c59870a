"""With several addresses in --node, data commands use the nearest node, and repeat only what had no effect."""

import contextlib
import http.server
import json
import subprocess
import threading
import time

import pytest

from conftest import BINARY, COMMAND_TIMEOUT, free_port, slipring, wait_until
from purging import described
from regions import regions

pytestmark = pytest.mark.feature_68

NO_EFFECT = json.dumps({"error": {"kind": "unavailable", "message": "nothing was done"}}).encode()
FAR_SECONDS = 1.5
# All mock nodes belong to one cluster.
ANSWERS = {"/v1/buckets": {"buckets": []}, "/v1/layout": {"cluster": "one"}}


@contextlib.contextmanager
def mock_node(distance, status, body=b""):
    """Yields the address of a ready node, and the methods of its requests. Without a status, it drops the connection."""
    methods = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            is_probe = self.path in ("/readyz", "/healthz", "/openapi.json", *ANSWERS)
            reply = json.dumps(ANSWERS[self.path]).encode() if self.path in ANSWERS else body
            if self.path == "/readyz":
                time.sleep(distance)
            elif not is_probe:
                methods.append(self.command)
            with contextlib.suppress(OSError):
                if is_probe or status:
                    self.send_response(200 if is_probe else status)
                    self.send_header("Content-Length", str(len(reply)))
                    self.end_headers()
                    self.wfile.write(reply)

        do_PUT = do_POST = do_DELETE = do_GET

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}", methods
        finally:
            server.shutdown()


@pytest.mark.parametrize(("status", "body"), [(None, b""), (504, b""), (503, b"of a proxy"), (503, NO_EFFECT)])
def test_write_moves_on_only_if_it_had_no_effect(status, body):
    writes = ["PUT", "DELETE", "POST", "POST"]
    with mock_node(FAR_SECONDS, 200, b"{}") as (far, at_far), mock_node(0, status, body) as (near, at_near):
        nodes = ("--node", f"{far},{near}")
        assert slipring("put", "k", "v", *nodes, check=False).returncode == (0 if body == NO_EFFECT else 1)
        for command in ("del k", "queue send q m", "limit k --rate 1/s"):
            slipring(*command.split(), *nodes, check=False)
        assert slipring("get", "k", *nodes).stdout == "{}\n"
    assert at_near == [*writes, "GET"]
    assert at_far == (at_near if body == NO_EFFECT else ["GET"])


def test_wrong_lists_reach_no_node():
    with mock_node(0, 200) as (node, methods):
        for command, nodes, advice in (
            ("bucket delete carts --yes", f"{node},{node}", "name one node"),
            ("put k v", f"{node},ftp://{node}", "must begin with http://"),
            ("put k v", " , ", "has no address"),
        ):
            assert advice in slipring(*command.split(), "--node", nodes, check=False).stderr
    assert not methods


def test_commands_outlive_a_region_and_local_writes_stay_in_one(tmp_path):
    with regions(1, 1) as (east, west):

        def command(words, *, check=True, first=east.node.http):
            return slipring("--node", f"{first},{west.node.http}", *words.split(), check=check)

        def has_cart(region):
            return slipring("get", "--bucket", "carts", "ada", node=region.node, check=False).stdout == "tea\n"

        slipring("bucket", "create", "carts", "--set", "scope=global", node=east.node)
        wait_until("both have the bucket", lambda: "carts" in slipring("bucket", "list", node=west.node).stdout)
        command("put --bucket carts ada tea")
        wait_until("both have the value", lambda: has_cart(east) and has_cart(west))
        assert "different clusters" in command("lock job -- true", check=False).stderr
        command("lock job -- true", first=west.node.http.replace("127.", "http://127."))

        east.kill()
        done = command("get --bucket carts ada")
        assert done.stdout == "tea\n" and f"using the node at {west.node.http}" in done.stderr
        command("put --bucket carts ada coffee")
        carts = described(west.node, "carts")["number"]
        assert command(f"cli -n {carts} incr visits").stdout == "1\n"
        # After RESET, an UNSUBSCRIBE makes the shell connect again.
        lines = [
            "select 0",
            "set k v",
            f"select {carts}",
            "incr visits",
            "reset",
            "set k v",
            "unsubscribe",
            "set k v",
            "dbsize",
        ]
        shell = [BINARY, "--node", f"{east.node.http},{west.node.http}", "cli", "-n", str(carts)]
        done = subprocess.run(
            shell, input="\n".join(lines), capture_output=True, text=True, timeout=COMMAND_TIMEOUT, check=False
        )
        assert (done.stdout + done.stderr).count("database 0 is not global") == 3 and done.returncode == 1
        assert "\n2\n" in done.stdout and done.stdout.endswith("\n0\n")
        (tmp_path / "up").write_text("content")
        writes = ["put k v", "del k", "cli incr visits", "queue send jobs first", "queue receive jobs --ack"]
        writes += [f"blob put {tmp_path / 'up'} a", "log append events first", "limit ada --rate 5/min"]
        for words in writes:
            done = command(words, check=False)
            assert done.returncode == 1 and "nodes of one cluster" in done.stdout + done.stderr, words
        assert slipring("--node", west.node.http, "cli", "dbsize").stdout == "0\n"
        for words in writes:
            command(words, first=west.node.http.replace("127.", "http://127."))
        command(f"blob get a {tmp_path / 'down'}")
        assert (tmp_path / "down").read_text() == "content"
        command("explain visits")
        for words in ("lock job -- true", "queue ack jobs 1", "watch k --after 1"):
            assert "another cluster" in command(words, check=False, first=f"127.0.0.1:{free_port()}").stderr

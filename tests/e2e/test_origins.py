"""Web pages of other origins: only those that an operator allows, and only with a login."""

import base64
import functools
import json
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
import redis
from conftest import Cluster, http, slipring, wait_until
from test_explorer import CHROMIUM, Browser

LOGIN = "Basic " + base64.b64encode(b"page:secret").decode()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The port of an empty web site."""
    handler = functools.partial(SimpleHTTPRequestHandler, directory=tmp_path_factory.mktemp("site"))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


@pytest.fixture(scope="module")
def node(site):
    cluster = Cluster(1, ("--http-origin", f"https://App.example:443,http://127.0.0.1:{site}"))
    redis.Redis(port=cluster.nodes[0].redis_port).execute_command("ACL", "SETUSER", "page", "on", ">secret", "+@all", "~*")
    yield cluster.nodes[0]
    cluster.close()


def test_page_needs_an_allowed_origin_and_a_login(node):
    def ask(origin, *more):
        status, _, headers = http(node, "GET", "/v1/buckets", "-H", f"Origin: {origin}", *more)
        assert "access-control-allow-credentials" not in headers
        return status, headers.get("access-control-allow-origin")

    allowed = "https://app.example"
    assert ask(allowed, "-u", "page:secret") == (200, allowed)
    assert ask(allowed, "-u", "page:wrong") == (401, allowed)
    assert ask(allowed) == (403, allowed)
    assert ask(allowed, "-u", "page:secret", "-H", "Host: evil.example")[0] == 403
    for other in ("http://app.example", "https://app.example:8443", "https://app.example.evil.example", "null"):
        assert ask(other, "-u", "page:secret") == (403, None)


@pytest.mark.parametrize("origin", ["*", "null", "app.example", "https://app.example/", "https://*.example"])
def test_invalid_origin_is_refused(origin):
    done = slipring("config", "--http-origin", origin, check=False)
    assert done.returncode != 0 and "such as https://app.example" in done.stderr


@pytest.mark.skipif(not CHROMIUM, reason="Chromium is not installed")
def test_browser_writes_only_from_the_allowed_origin(node, site, tmp_path):
    browser = Browser(tmp_path)
    try:
        for host, expected in (("127.0.0.1", True), ("localhost", "blocked")):
            browser.ask("Page.navigate", url=f"http://{host}:{site}/")
            wait_until("the page is open", lambda: browser.run("location.hostname") == host)
            options = json.dumps({"method": "PUT", "body": host, "headers": {"Authorization": LOGIN}})
            sent = f"fetch('http://{node.http}/v1/kv/default/page', {options})"
            assert browser.run(f"{sent}.then(answer => answer.ok && answer.headers.has('etag'), () => 'blocked')") == expected
    finally:
        browser.close()
    assert http(node, "GET", "/v1/kv/default/page")[1] == b"127.0.0.1"

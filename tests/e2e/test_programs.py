"""Programs and frameworks that use Redis, each at its usual work: on a node without data, and as clients of a Redis Cluster."""

import asyncio
import json
import os
import re
import subprocess
import urllib.request

import pytest
import redis
import redis.asyncio
import redis.asyncio.cluster

from conftest import Cluster, free_port, wait_until
from matrix import BUILT, SOURCES

TIMEOUT = 120
EXPORTER = BUILT / "redis_exporter"


@pytest.fixture(scope="module")
def nodes():
    """Three nodes with data, and a spare that forwards every command."""
    cluster = Cluster(3)
    try:
        cluster.join(("--spare",))
        cluster.wait_until_whole()
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def plain(nodes):
    """The address of the node without data."""
    redis.Redis(port=nodes.nodes[0].redis_port).flushall()
    return nodes.nodes[3].redis


def run(*command, **options):
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=TIMEOUT, **options)
    output = done.stdout + done.stderr
    assert done.returncode == 0 and not re.search(r"\bERR\b|Error|NOREPLICAS|UNKNOWN", output), output
    return output


def at(address):
    host, port = address.rsplit(":", 1)
    return ["-h", host, "-p", port]


@pytest.mark.parametrize("options", [[], ["--cluster"], ["-3", "--enable-tracking", "-r", "100"], ["-P", "16", "-r", "1000"]])
def test_redis_benchmark_finishes(nodes, plain, options):
    address = nodes.nodes[1].redis_cluster if "--cluster" in options else plain
    output = run("redis-benchmark", *at(address), "-n", "500", "-c", "10", "-t", "ping,set,get,incr,mset", "--csv", *options)
    measured = [line.split(",")[0].strip('"').split(" ")[0] for line in output.splitlines() if re.match(r'"[A-Z]', line)]
    assert {"SET", "GET", "INCR", "MSET"} <= set(measured), output


def test_redis_cli_shows_and_checks_everything(nodes, plain):
    redis.Redis(port=nodes.nodes[0].redis_port).mset({f"cli:{number}": "x" * number for number in range(100)})
    keys = run("redis-cli", *at(plain), "--scan", "--pattern", "cli:*").split()
    assert len(keys) == len(set(keys)) == 100
    assert "Biggest string found" in run("redis-cli", *at(plain), "--bigkeys")
    assert "Biggest string found" in run("redis-cli", *at(plain), "--memkeys")
    loaded = run("redis-cli", *at(plain), "--pipe", input="".join(f"SET piped:{number} x\r\n" for number in range(1000)))
    assert "errors: 0, replies: 1000" in loaded
    assert "All 16384 slots covered" in run("redis-cli", "--cluster", "check", nodes.nodes[1].redis_cluster)
    assert "1100 keys in 4 masters" in run("redis-cli", "--cluster", "info", nodes.nodes[1].redis_cluster)
    assert run("redis-cli", "-c", *at(nodes.nodes[2].redis_cluster), "GET", "cli:3").strip() == "xxx"


def test_exporter_reads_every_metric(nodes, plain):
    port = free_port()
    exporter = subprocess.Popen([EXPORTER, "-web.listen-address", f"127.0.0.1:{port}", "-redis.addr", f"redis://{plain}", "-check-keys", "shown*"],
                                stderr=subprocess.DEVNULL)
    try:
        redis.Redis(port=nodes.nodes[0].redis_port).set("shown", "four")
        read = lambda path: urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=10).read().decode()
        metrics = wait_until("the exporter serves", lambda: read("/metrics"))
        for line in ("redis_up 1", 'redis_exporter_last_scrape_error{err=""} 0', 'redis_key_size{db="db0",key="shown"} 4'):
            assert line in metrics, line
        metrics = read(f"/scrape?target=redis://{nodes.nodes[0].redis_cluster}&is-cluster=true")
        assert "redis_cluster_slots_ok 16384" in metrics and "redis_up 1" in metrics
    finally:
        exporter.kill()
        exporter.wait()


def test_web_server_keeps_sessions_in_connect_redis(plain):
    modules = {**os.environ, "NODE_PATH": str(BUILT / "node" / "node_modules")}
    pages = json.loads(run("node", SOURCES / "node" / "sessions.js", plain, env=modules))
    assert pages == ["1", "2", 1, "out", 0, "1"]


def test_flask_keeps_sessions(plain):
    flask, flask_session = pytest.importorskip("flask"), pytest.importorskip("flask_session")
    app = flask.Flask("sessions")
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis.from_url(f"redis://{plain}"))
    flask_session.Session(app)

    @app.route("/")
    def count():
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    @app.route("/out")
    def leave():
        flask.session.clear()
        return "out"

    browser, other = app.test_client(), app.test_client()
    assert [browser.get(path).text for path in ("/", "/", "/out", "/")] == ["1", "2", "out", "1"]
    assert other.get("/").text == "1"


def test_django_keeps_its_cache(plain):
    pytest.importorskip("django")
    from django.core.cache.backends.redis import RedisCache

    cache = RedisCache(f"redis://{plain}", {"TIMEOUT": 100})
    cache.set("page", {"title": "one"})
    assert cache.get("page") == {"title": "one"} and not cache.add("page", 2) and cache.touch("page", 50)
    cache.set_many({"a": 1, "b": 2})
    assert cache.incr("a", 4) == 5 and cache.get_many(["a", "b", "c"]) == {"a": 5, "b": 2}
    cache.delete_many(["a"])
    assert not cache.has_key("a") and cache.get_or_set("c", lambda: 3) == 3
    cache.clear()
    assert cache.get("page") is None


@pytest.mark.parametrize("protocol", [2, 3])
def test_tasks_share_an_asynchronous_client(nodes, plain, protocol):
    async def work(client):
        await asyncio.gather(*(client.set(f"task:{number}", number) for number in range(200)))
        assert [await client.get(f"task:{number}") for number in range(0, 200, 20)] == [str(number) for number in range(0, 200, 20)]
        await asyncio.gather(*(client.incr("shared") for _ in range(200)))
        assert await client.get("shared") == "200"
        await client.delete("shared")

    async def work_with_both():
        async with redis.asyncio.from_url(f"redis://{plain}", protocol=protocol, decode_responses=True) as client:
            async with client.pubsub() as pubsub:
                await pubsub.subscribe("news")
                await work(client)
                await client.publish("news", "one")
                while (message := await pubsub.get_message(timeout=TIMEOUT))["type"] == "subscribe":
                    pass
                assert message["data"] == "one"
        host, port = nodes.nodes[1].redis_cluster.rsplit(":", 1)
        async with redis.asyncio.cluster.RedisCluster(host=host, port=int(port), protocol=protocol, decode_responses=True) as client:
            await work(client)

    asyncio.run(work_with_both())

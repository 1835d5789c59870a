"""What the tools of a Redis team rely on: `redis-cli --rdb`, the figures of INFO, and the user of an application."""

import base64
import json
import subprocess
import urllib.request

import pytest
import redis

from conftest import Node, slipring, wait_until
from sources import LIBRARY, Bucket, client, contents, fill, servers
from wire import OK, Wire, error_of


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path, 0, extra=("--default-preset", "strong", "--request-timeout-ms", "30000")).start()
    yield node
    node.kill()


@pytest.fixture
def source(tmp_path):
    yield from servers(tmp_path)


def redis_cli(port, *arguments):
    return subprocess.run(
        ["redis-cli", "-p", str(port), *arguments], capture_output=True, text=True, check=False, timeout=120
    )


def test_redis_loads_the_file_of_redis_cli(ring, source, tmp_path):
    buckets = [Bucket(ring.nodes[0], "strong", "--set", "shards=2"), Bucket(ring.nodes[0], "durable")]
    for bucket in buckets:
        fill(bucket, 200, bucket is buckets[0], "{a}")
        bucket.client.mset({f"{{b}}{number}": f"{number:0100}" for number in range(1500)})
    buckets[0].do("FUNCTION", "LOAD", LIBRARY)
    for flag in ("--rdb", "--functions-rdb"):
        done = redis_cli(ring.nodes[1].redis_port, flag, tmp_path / "file")
        assert done.returncode == 0, done.stderr
        reader = source("redis-8.8", snapshot=tmp_path / "file")
        assert reader.do("FCALL", "greet", 0) == b"hello"
        for bucket in buckets:
            assert contents(client(reader.port, bucket.number)) == (contents(bucket.client) if flag == "--rdb" else {})


def test_redis_cli_fails_unless_its_file_is_whole(node, tmp_path):
    def failure(port, *login):
        done = redis_cli(port, *login, "--rdb", tmp_path / "file")
        assert done.returncode != 0
        return done.stderr

    wire = Wire(node.redis_port)
    assert "feeds no replicas" in error_of(wire.ask("SYNC"))
    assert "plain Redis port" in failure(node.cluster_port)
    assert wire.ask("ACL", "SETUSER", "app", "on", "nopass", "+@all", "~app:*") == OK
    assert "NOPERM" in failure(node.redis_port, "--user", "app", "--pass", "any")
    Bucket(node, "durable", "--set", "on_conflict=siblings").do("SET", "key", 1)
    assert "slipring export" in failure(node.redis_port)
    assert wire.ask("RPUSH", "first chunk", *range(10**9, 10**9 + 30_000)) == 30_000
    assert "I/O Error" in failure(node.redis_port)


def test_info_counts_expired_keys_and_backlogs(node):
    admin = redis.Redis(port=node.redis_port)
    admin.eval("for key = 1, 100 do redis.call('SET', key, 1, 'PX', 50) end", 0)
    subscriber = Wire(node.redis_port)
    subscriber.ask("SUBSCRIBE", "news")
    for _ in range(300):
        assert admin.publish("news", bytes(100_000)) == 1
    # The system's buffers take the rest.
    assert 15e6 < int(admin.client_list("pubsub")[0]["omem"]) < 31e6
    of_strong, of_cache = (redis.Redis(port=node.redis_port, db=number).info("memory") for number in (0, 1))
    assert of_strong["used_memory"] == of_strong["used_memory_rss"]
    assert of_cache["used_memory"] > 15e6 > of_cache["used_memory_dataset"]
    for _ in range(300):
        subscriber.read()
    wait_until("the backlog is gone", lambda: admin.client_list("pubsub")[0]["omem"] == "0")
    wait_until("each key counts once", lambda: admin.info("stats")["expired_keys"] == 100)


def test_new_user_with_limits_gets_only_the_channels_of_its_prefix(node, tmp_path):
    password = tmp_path / "password"
    password.write_text("pw")
    asked = [("SUBSCRIBE", "shop:news"), ("PSUBSCRIBE", "shop:*"), ("SUBSCRIBE", "billing"), ("PSUBSCRIBE", "*")]
    for name, flags, allowed in [
        ("everything", ["--read-only"], asked),
        ("prefix", ["--prefix", "shop:"], asked[:2]),
        ("bucket", ["--bucket", "default"], []),
    ]:
        slipring("user", "add", name, *flags, "--new-password-file", password, node=node)
        wire = Wire(node.redis_port)
        assert wire.ask("AUTH", name, "pw") == OK
        assert [words for words in asked if "NOPERM" not in str(wire.ask(*words))] == allowed, name


def test_new_user_runs_programs_within_its_prefix(node, tmp_path):
    password = tmp_path / "password"
    password.write_text("pw")
    admin, app, listener = (Wire(node.redis_port) for _ in range(3))
    admin.ask("SET", "app:1", 1)
    for name, *flags in [("plain",), ("reader", "--read-only"), ("app", "--prefix", "app:")]:
        slipring("user", "add", name, *flags, "--new-password-file", password, node=node)
        assert "app:1" in slipring("--user", name, "--password-file", password, "export", node=node).stdout
    token = slipring("user", "token", "plain", "--prefix", "app:", node=node).stdout.strip()
    for login in [("plain", token), ("app", "pw")]:
        assert app.ask("AUTH", *login) == OK
        for words in [("LOAD", LIBRARY), ("FLUSH",), ("DELETE", "a"), ("RESTORE", "a")]:
            assert error_of(app.ask("FUNCTION", *words)).startswith("NOPERM")
    assert b"redis_version" in app.ask("INFO") and app.ask("EVAL", "return 1", 0) == 1

    admin.ask("CONFIG", "SET", "notify-keyspace-events", "KEA")
    admin.ask("ACL", "SETUSER", "listener", "on", "nopass", "&*", "+@pubsub")
    assert listener.ask("AUTH", "listener", "any") == OK
    listener.ask("SUBSCRIBE", "__keyevent@0__:set")
    admin.ask("ACL", "SETUSER", "app", "allchannels")
    app.ask("PSUBSCRIBE", "*")
    login = {"Authorization": f"Basic {base64.b64encode(b'app:pw').decode()}"}
    request = urllib.request.Request(f"http://{node.http}/v1/channels/__keyevent@0__:set", headers=login)
    with urllib.request.urlopen(request, timeout=60) as events:
        assert admin.ask("SET", "other", 1) == admin.ask("SET", "app:1", 2) == OK
        assert json.loads(next(line for line in events if line.startswith(b"data:"))[5:])["message"] == "app:1"
    assert [app.read()[2:], app.read()[3]] == [[b"__keyspace@0__:app:1", b"set"], b"app:1"]
    assert listener.read()[2] == b"other", "only its channels limit a user without keys"
    admin.ask("ACL", "SETUSER", "app", "resetkeys", "~other")
    assert admin.ask("SET", "app:1", 3) == admin.ask("SET", "other", 2) == OK
    assert app.read()[2] == b"__keyspace@0__:other"

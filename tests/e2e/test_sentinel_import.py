"""A live import whose source has Sentinels, and the state of a source that no import copies."""

import json
import subprocess

import pytest
import redis

from conftest import Node, free_port, slipring, wait_until
from sources import Bucket, client, contents, fill, servers
from test_live_import import Following


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("sentinels"), 0, extra=("--request-timeout-ms", "30000")).start()
    yield node
    node.kill()


@pytest.fixture
def source(tmp_path):
    yield from servers(tmp_path)


@pytest.fixture
def sentinel(tmp_path):
    """Starts a Sentinel for a master, and returns its process and its port."""
    processes = []

    def start(master, quorum=1, password=None):
        port = free_port()
        lines = [f"port {port}", "bind 127.0.0.1", f"sentinel monitor main 127.0.0.1 {master.port} {quorum}"]
        lines += ["sentinel down-after-milliseconds main 1000", "sentinel failover-timeout main 3000"]
        lines += [f"requirepass {password}"] if password else []
        conf = tmp_path / f"sentinel-{port}.conf"
        conf.write_text("\n".join(lines) + "\n")
        processes.append(
            subprocess.Popen(["redis-server", conf, "--sentinel"], stdout=subprocess.DEVNULL, cwd=tmp_path)
        )
        wait_until("the Sentinel serves", client(port, password=password).ping)
        return processes[-1], port

    yield start
    for process in processes:
        process.kill()
        process.wait()


def wait_until_informed(ask):
    wait_until("the Sentinel knows the others", lambda: len(ask("SENTINEL", "SENTINELS", "main")) == 2)
    wait_until("it knows the replica", lambda: any(b"ok" in fields for fields in ask("SENTINEL", "REPLICAS", "main")))


@pytest.mark.parametrize("cause", ["kill", "command"])
def test_import_follows_a_failover(node, source, sentinel, cause):
    old, bucket = source(), Bucket(node)
    new = source("redis-7.0", "--replicaof", "127.0.0.1", str(old.port))
    fill(old)
    wait_until("the replica has all keys", lambda: old.do("WAIT", 1, 100) == 1)
    (first, port), *others = [sentinel(old, quorum=2) for _ in range(3)]
    for number in (port, *(number for _, number in others)):
        wait_until_informed(client(number).execute_command)
    with Following(bucket, f"redis://127.0.0.1:{port}", "--sentinel-master", "main") as following:
        following.expect("following")
        first.kill()
        if cause == "kill":
            old.kill()
        else:
            client(others[0][1]).execute_command("SENTINEL", "FAILOVER", "main")
        following.expect("failover")
        new.do("DEL", "text")
        new.do("INCRBY", "after", 7)
        report = following.switch_over()
    assert report["ok"] and report["stale"] == []
    assert bucket.do("GET", "after") == b"7" and contents(bucket.client) == contents(new.client)


def test_mistakes_about_the_sentinel_name_the_next_step(node, source, sentinel, tmp_path):
    master, bucket = source(), Bucket(node)
    master.do("SET", "key", "value")
    url, guarded = (f"redis://127.0.0.1:{sentinel(master, password=word)[1]}" for word in (None, "hidden"))
    locked = source()
    locked.do("CONFIG", "SET", "requirepass", "hidden")
    for arguments, advice in [
        ((url.replace("//", "//:hidden@"),), "name its master with --sentinel-master"),
        ((locked.url.replace("//", "//:hidden@"), "--sentinel-master", "main"), "name a Sentinel"),
        ((locked.url,), "--source-password-file"),
        ((url, "--sentinel-master", "other"), "one of its masters: main"),
        ((url,), "name its master with --sentinel-master"),
        ((master.url, "--sentinel-master", "main"), "name a Sentinel"),
        ((guarded, "--sentinel-master", "main"), "--sentinel-password-file"),
    ]:
        done = bucket.run("import", *arguments, "--once", check=False)
        assert done.returncode == 1 and advice in done.stderr and "nothing was imported" in done.stderr, done.stderr
    (tmp_path / "password").write_text("hidden")
    bucket.run("import", guarded, "--once", "--sentinel-master=main", "--sentinel-password-file", tmp_path / "password")
    assert bucket.do("GET", "key") == b"value"


def test_import_names_what_it_leaves_behind(node, source):
    plain, bucket = source(), Bucket(node)
    check = lambda url: json.loads(bucket.run("import", url, "--check", "--json").stdout.splitlines()[-1])
    assert check(plain.url)["left_behind"] == []
    plain.do("CONFIG", "SET", "notify-keyspace-events", "Ex")
    plain.do("ACL", "SETUSER", "billing", "on", ">secret", "~*", "+@all", "-acl", "-config")
    plain.do("ACL", "SETUSER", "default", ">secret")
    said = bucket.run("import", f"redis://:secret@127.0.0.1:{plain.port}", "--once").stderr
    assert "the users billing;" in said and "notify-keyspace-events xE" in said and "the user default" in said
    hidden = check(f"redis://billing:secret@127.0.0.1:{plain.port}")["left_behind"]
    assert len(hidden) == 2 and all("does not show" in text for text in hidden)


def test_replace_without_the_right_to_flush_names_the_cause(tmp_path):
    (tmp_path / "redis.conf").write_text('rename-command FLUSHDB ""')
    (tmp_path / "keys.json").write_text('{"key": "new", "value": "1"}')
    node = Node(tmp_path, 0, extra=("--config", tmp_path / "redis.conf")).start()
    try:
        replace = ("import", tmp_path / "keys.json", "--replace", "--redis", node.redis)
        slipring(*replace, node=node)
        done = slipring(*replace, node=node, check=False)
        assert done.returncode == 1 and "+flushdb" in done.stderr and "nothing was imported" in done.stderr
        assert "repeat it with --replace" not in done.stderr
        assert redis.Redis(port=node.redis_port).get("new") == b"1"
    finally:
        node.kill()

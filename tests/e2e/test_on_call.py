"""What the owner of a database needs on call: its figures, its limit, its users, its audit, and the causes of load."""

import contextlib
import json
import re
import subprocess
import urllib.request

import pytest
import redis

from backups import backup
from conftest import ROOT, Cluster, Node, free_port, http, slipring, wait_until
from operated import metric, running
from test_alerts import RULES, History
from test_dashboard import repeated

VALKEY = ROOT / "target" / "tools" / "valkey-9.1" / "bin" / "valkey-server"
MIB = 1 << 20
HOSTILE, SHOWN = b"\x1b[2J\xff\n", r'"\x1b[2J\xff\n"'


@pytest.fixture(scope="module")
def three():
    with contextlib.closing(Cluster(3, ("--profile", "redis", "--request-timeout-ms", "30000"))) as cluster:
        yield cluster


@pytest.fixture
def node(tmp_path):
    with running(tmp_path, "--profile", "redis") as started:
        yield started


def client(node: Node, database=0, **options):
    return redis.Redis(port=node.redis_port, db=database, **options)


def answer(node, *words):
    return json.loads(slipring(*words, "--json", node=node).stdout)


def figures(cluster, name):
    return next(bucket["figures"] for bucket in cluster.status()["buckets"] if bucket["name"] == name)


def fill(database):
    """Writes until the database rejects a write."""

    def is_full():
        try:
            database.set(database.dbsize(), bytes(100_000))
        except redis.OutOfMemoryError:
            return True
        return False

    wait_until("the database is full", is_full)


def test_each_key_and_command_counts_once_for_its_database(three):
    first, second, third = three.nodes
    client(first, 3).mset({f"key:{number}": "value" for number in range(50)})
    with client(second, 4).pipeline(transaction=False) as both:
        both.set("a", "text").select(3).get("key:1").lpop("key:1").ping().execute(raise_on_error=False)
    assert http(third, "GET", "/v1/kv/db3/key:2")[0] == 200

    def total(name, **labels):
        return sum(metric(node, name, bucket="db3", **labels) for node in three.nodes)

    wait_until("all keys count", lambda: total("bucket_keys") == figures(three, "db3")["keys"] == 50)
    found = figures(three, "db3")
    assert sum(found["commands"]) == total("bucket_command_duration_seconds_count") == 4
    assert sum(figures(three, "db4")["commands"]) == 1
    assert found["errors"]["other"] == total("bucket_errors_total", kind="other") >= 1
    assert found["bytes"] == total("bucket_bytes") > 500
    shown = slipring("status", node=first).stdout
    assert re.search(r"3 +db3 +50 +[\d.]+ KiB +- +4 ", shown), shown
    assert not any(word in shown for word in ("partitions", "hints", "primaries")), shown
    assert re.search(r"default +0 .* \w{8}, \w{8}, \w{8}", shown), "the shard names its nodes"


def test_full_database_shows_in_the_status_and_fires_its_alerts(node):
    slipring("bucket", "set", "2", "--set", "max_bytes=1MiB", node=node)
    database, history = client(node, 2), History(node)
    database.set("large", bytes(MIB * 95 // 100))
    wait_until("status warns", lambda: 'bucket "db2" is at 9' in slipring("status", node=node).stdout)
    history.read(3)
    history.check("BucketNearlyFull")
    fill(database)
    history.read(1)
    history.check("BucketNearlyFull", "BucketFull")
    assert "1 oom" in slipring("status", node=node).stdout

    database.config_set("maxmemory-policy", "allkeys-lru")
    wait_until("it evicts", lambda: metric(node, "bucket_evicted_keys_total", bucket="db2"))
    assert "size limit" not in slipring("status", node=node).stdout
    slipring("bucket", "delete", "db2", "--yes", node=node)
    assert b"db2" not in http(node, "GET", "/metrics")[1]


def test_running_prometheus_fires_the_alerts_of_a_full_database(node, tmp_path):
    settings = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(RULES)],
        "scrape_configs": [{"job_name": "slipring", "static_configs": [{"targets": [node.http]}]}],
    }
    (tmp_path / "prometheus.yml").write_text(json.dumps(settings))
    address = f"127.0.0.1:{free_port()}"

    def firing():
        with urllib.request.urlopen(f"http://{address}/api/v1/alerts", timeout=10) as reply:
            alerts = json.load(reply)["data"]["alerts"]
        labels = [alert["labels"] for alert in alerts if alert["state"] == "firing"]
        return {one["alertname"] for one in labels if one.get("bucket") == "db2"}

    slipring("bucket", "set", "2", "--set", "max_bytes=1MiB", node=node)
    client(node, 2).set("large", bytes(MIB * 95 // 100))
    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=series"]
    with subprocess.Popen([*command, f"--web.listen-address={address}"], cwd=tmp_path) as prometheus:
        try:
            is_starting = lambda error: isinstance(error, OSError)
            assert wait_until("it warns", firing, is_passing=is_starting) == {"SlipringBucketNearlyFull"}
            fill(client(node, 2))
            wait_until("it reports the rejections", lambda: "SlipringBucketFull" in firing())
        finally:
            prometheus.kill()


def test_maxmemory_limits_all_databases_together(node):
    client(node, 1).set("key", "value")
    assert client(node).config_get("maxmemory") == {"maxmemory": "0"}
    assert client(node, 2).config_set("maxmemory", "2mb", "maxmemory-policy", "volatile-lru")
    expected = {"maxmemory": str(2 * MIB), "maxmemory-policy": "volatile-lru"}
    for number in range(4):
        assert client(node, number).config_get("maxmemory", "maxmemory-policy") == expected
    fill(client(node))
    wait_until("the limit is shared", lambda: client(node, 1).info("memory")["used_memory"] >= 2 * MIB)
    for name, value in (("maxmemory", "1"), ("maxmemory", "much"), ("maxmemory-policy", "oldest")):
        with pytest.raises(redis.ResponseError, match="must be"):
            client(node).config_set(name, value)
    assert client(node, 1).config_set("maxmemory", 0)
    assert client(node).config_get("maxmemory") == {"maxmemory": "0"}
    assert "slipring bucket list" in slipring("bucket", "delete", "1", "--yes", node=node, check=False).stderr


def test_info_tells_what_is_saved(node, tmp_path):
    cache = answer(node, "bucket", "create", "pages", "--preset", "cache")["number"]
    for number, is_saved in ((0, True), (5, True), (cache, False)):
        assert client(node, number).info("persistence")["aof_enabled"] == is_saved
        assert client(node, number).config_get("appendonly") == {"appendonly": "yes" if is_saved else "no"}
    assert client(node).info("persistence")["rdb_last_save_time"] == 0
    backup("create", tmp_path / "backups", node=node)
    started_ms = backup("status", node=node)["last"]["started_ms"]
    assert client(node).info("persistence")["rdb_last_save_time"] == started_ms // 1000
    assert metric(node, "bucket_restorable_age_seconds", bucket="default") < 60


@pytest.mark.skipif(not VALKEY.exists(), reason="Valkey is not installed; `cargo xtask e2e` installs it")
def test_users_move_to_valkey_and_back(node, tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    old.write_text("old")
    new.write_text("new")
    slipring("user", "add", "app", "--bucket", "db2", "--new-password-file", old, node=node)
    client(node).execute_command("ACL", "SETUSER", "app", "+cluster|migrateslots", "+slipring.acks")
    slipring("user", "passwd", "app", "--add", "--new-password-file", new, node=node)
    assert all(client(node).auth(password, "app") for password in ("old", "new"))
    exported = slipring("user", "export", node=node)
    assert "append >PASSWORD" in exported.stderr
    (tmp_path / "users.acl").write_text(re.sub(r"(user app .*)", r"\1 >new", exported.stdout))

    port = free_port()
    command = [VALKEY, "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--aclfile", "users.acl"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL) as valkey:
        try:
            wait_until("Valkey serves", redis.Redis(port=port).ping)
            assert redis.Redis(port=port, db=2, username="app", password="new").set("key", 1)
            redis.Redis(port=port).acl_save()
        finally:
            valkey.kill()

    (tmp_path / "back").mkdir()
    (tmp_path / "valkey.conf").write_text(f"aclfile {tmp_path}/users.acl\n")
    with running(tmp_path / "back", "--config", tmp_path / "valkey.conf") as back:
        assert client(back, 2, username="app", password="new").set("key", 1)
        with pytest.raises(redis.exceptions.NoPermissionError):
            client(back, 1, username="app", password="new").set("key", 1)


def test_audit_has_each_change_that_replaces_data(node, tmp_path):
    client(node).acl_setuser("ada", enabled=True, nopass=True, keys=["*"], commands=["+@all"])
    ada = client(node, 1, username="ada", password="any")
    ada.flushdb()
    ada.flushall()
    client(node, 2).pipeline().flushdb().set("key", 1).execute()
    client(node, 3).eval("return redis.call('flushdb')", 0)
    ada.swapdb(1, 2)
    backup("create", tmp_path / "backups", node=node)
    slipring("bucket", "delete", "db3", "--yes", node=node)
    backup("restore", tmp_path / "backups", "--bucket", "db2", "--as", "copy", node=node)
    authors = [record["author"] for record in backup("rewind", "--list", node=node)["changes"]]
    assert [(author["user"], author["change"].partition(" from ")[0]) for author in authors] == [
        ("ada", "flush database 1, bucket db1"),
        ("ada", "flush all databases"),
        ("default", "flush database 2, bucket db2"),
        ("default", "flush database 3, bucket db3"),
        ("ada", "swap databases 1 and 2"),
        (authors[-2]["user"], "delete bucket db3"),
        (authors[-2]["user"], "restore bucket copy"),
    ]
    shown = slipring("audit", node=node).stdout
    assert re.search(r"\d{4}-\d\d-\d\dT[\d:.]+Z +\d+ +ada +127\.0\.0\.1:\d+ +flush all databases", shown), shown
    assert "flush all databases" in (node.data / "audit.log").read_text()


def test_one_node_shows_the_causes_of_load_on_the_others(three):
    asked, busy, idle = three.nodes
    worker, sleeper = client(busy, 7, client_name="worker"), client(idle, 8, client_name="sleeper")
    worker.set(HOSTILE, 1)
    sleeper.execute_command("DEBUG", "SLEEP", "0.02")
    sleeper.set(HOSTILE, bytes(300_000))
    sleeper.eval("for i = 1, 2e6 do end", 1, HOSTILE)
    with repeated(lambda: worker.get(HOSTILE)):
        hot, clients = slipring("hot-keys", node=asked).stdout, answer(asked, "clients")["clients"]
        assert "worker" in slipring("clients", "--limit", "1", node=asked).stdout
    assert [SHOWN, "db7"] == hot.splitlines()[3].strip("│").split()[:2], hot
    assert clients[0]["name"] == "worker" and clients[0]["commands_per_second"] > 0
    assert [one["commands_per_second"] for one in clients if one["name"] == "sleeper"] == [0]
    large, slow = slipring("large-keys", node=asked).stdout, slipring("slow-log", node=asked).stdout
    assert [SHOWN, "db8"] == large.splitlines()[3].strip("│").split()[:2], large
    assert SHOWN in slow and "sleeper" in slow and "\x1b" not in hot + large + slow
    durations = [command["duration_us"] for command in answer(asked, "slow-log")["commands"]]
    assert durations == sorted(durations, reverse=True)
    assert "no bucket" in slipring("large-keys", "--bucket", "absent", node=asked, check=False).stderr


def test_flush_during_a_held_upgrade_is_only_in_the_file(tmp_path):
    with running(tmp_path, "--hold-upgrade") as held:
        assert client(held).flushall()
        assert backup("rewind", "--list", node=held)["changes"] == []
        assert "flush all databases" in (held.data / "audit.log").read_text()
        assert answer(held, "status")["level"] == 14

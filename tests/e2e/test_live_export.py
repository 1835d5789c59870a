"""Exports have one moment of a strong database, and a running Redis can follow it until its clients switch."""

import json
import random
import subprocess
import threading

import pytest

import strong
from backups import backup, running, write
from conftest import free_port, slipring, wait_until
from exporting import CURSOR, Exporting
from sources import LATER, LIBRARY, Bucket, client, contents, fill, servers
from states import Queue

ACCOUNTS = [f"account:{number}" for number in range(50)]
# The keys of `fill` are large, and those with {n} are small.
WRITES = [
    "SET string:{n} {m}",
    "SET string:{n} {m} PXAT {later}",
    "DEL string:{n} small:{m}",
    "SADD small:{n} {m} {big}",
    "SUNIONSTORE small:{n} small:{m} small:{n}",
    "SETBIT bitmap {big}{m}0 1",
    "SADD set new-{big}",
    "SPOP set",
    "SREM integers {big}",
    "ZINCRBY zset {m}.5 new-{n}",
    "ZPOPMAX zset",
    "HSET hash new-{n} {m}",
    "HDEL hash new-{n}",
    "PERSIST hash",
    "PEXPIREAT set {later}",
    "LPUSH list {big}",
    "RPOP list 2",
    "LSET list {big} {m}",
    "LREM list 1 {m}",
    "LINSERT list BEFORE {m} {n}",
    "XADD stream * field {m}",
    "XREADGROUP GROUP workers worker-{n} COUNT 2 STREAMS stream >",
    "XACK stream workers {big}-1",
    "XAUTOCLAIM stream workers worker-{n} 0 {big}-0 COUNT 2",
    "XGROUP DELCONSUMER stream workers worker-{n}",
]
FIELD_WRITES = ["HPEXPIREAT hash {later} FIELDS 1 new-{n}", "HPERSIST hash FIELDS 1 new-{n}"]


@pytest.fixture(scope="module")
def node():
    with running(1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def server(tmp_path):
    yield from servers(tmp_path)


class Writer(threading.Thread):
    """Transfers between accounts, and other random writes, until the end of its block."""

    def __init__(self, bucket, writes=()):
        super().__init__()
        self.client, self.writes = client(bucket.node.redis_port, bucket.number), writes
        self.count, self.ends = 0, threading.Event()

    def __enter__(self):
        self.start()
        self.write_more(10)
        return self

    def __exit__(self, *_):
        self.ends.set()
        self.join()

    def run(self):
        chance = random.Random(1)
        while not self.ends.wait(0.001):
            payer, payee = chance.sample(ACCOUNTS, 2)
            self.client.pipeline().decrby(payer, self.count).incrby(payee, self.count).execute()
            if self.writes:
                numbers = {"n": chance.randrange(9), "m": chance.randrange(9), "big": chance.randrange(1, 1500)}
                self.client.execute_command(*chance.choice(self.writes).format(later=LATER, **numbers).split())
            self.count += 1

    def write_more(self, count=150):
        goal = self.count + count
        wait_until("more writes have run", lambda: self.count > goal)


def total(connected):
    return sum(int(balance or 0) for balance in connected.mget(ACCOUNTS))


def pad(bucket, count=3000):
    write(bucket.client, {f"session:{number}": "x" * 300 for number in range(count)})


def exporting(bucket, target, *extra):
    return Exporting(bucket.node, target.url, "--bucket", bucket.name, *extra)


def failure(bucket, *arguments):
    done = bucket.run("export", *arguments, check=False)
    assert done.returncode == 1, done
    return done.stdout + done.stderr


@pytest.mark.parametrize("shards", [1, 4])
def test_files_have_each_transaction_whole(server, tmp_path, shards):
    with running(1) as cluster:
        bucket = Bucket(cluster.nodes[0], "strong", "--set", f"shards={shards}")
        pad(bucket)
        fill(bucket, 1200)
        with Writer(bucket):
            bucket.run("export", tmp_path / "export.rdb")
            port = str(bucket.node.redis_port)
            subprocess.run(["redis-cli", "-p", port, "--rdb", tmp_path / "sync.rdb"], check=True, capture_output=True)
        expected = {
            key: value for key, value in contents(bucket.client).items() if key.decode("latin1") not in ACCOUNTS
        }
        for name, database in (("export.rdb", 0), ("sync.rdb", bucket.number)):
            loaded = client(server("redis-8.8", "--databases", "64", snapshot=tmp_path / name).port, database)
            assert total(loaded) == 0 and loaded.delete(*ACCOUNTS) > 0
            assert contents(loaded) == expected


def test_user_of_some_keys_learns_that_writers_may_have_torn_the_file(node, tmp_path):
    bucket = Bucket(node)
    pad(bucket)
    bucket.do("ACL", "SETUSER", "teller", "on", ">a long password", "~account:*", "~session:*", "+@all", "-@admin")
    (tmp_path / "password").write_text("a long password")
    login = ("--user", "teller", "--password-file", tmp_path / "password")
    with Writer(bucket):
        assert "only a part of a transaction" in failure(bucket, *login)
    bucket.run("export", *login)


def test_backup_becomes_an_rdb_file_without_a_cluster(server, tmp_path):
    with running(1, "--default-preset", "strong", "--databases", "16") as cluster:
        (node,) = cluster.nodes
        buckets = [Bucket(node, "strong", "--set", "shards=2"), Bucket(node, "durable")]
        for bucket in buckets:
            bucket.do("SADD", "flushed", *range(600))
            bucket.do("FLUSHDB")
            fill(bucket, 1200, bucket is buckets[0], "{a}")
            bucket.do("SET", "long", "x" * 100_000)
            bucket.do("APPEND", "long", "y")
        buckets[0].do("FUNCTION", "LOAD", LIBRARY)
        client(node.redis_port).set("in the first database", 1)
        backup("create", tmp_path / "backups", node=node)
        expected = [contents(bucket.client) for bucket in buckets]
    export = ("backup", "export", tmp_path / "backups", tmp_path / "dump.rdb")
    for bucket, keys in zip(buckets, expected, strict=True):
        slipring(*export, "--bucket", bucket.name)
        loaded = server("redis-8.8", snapshot=tmp_path / "dump.rdb")
        assert contents(loaded.client) == keys
        assert bucket is buckets[1] or loaded.do("FCALL", "greet", 0) == b"hello"
    slipring(*export)
    assert server(snapshot=tmp_path / "dump.rdb").do("KEYS", "*") == [b"in the first database"]
    assert "has no bucket" in slipring(*export, "--bucket", "absent", check=False).stderr


@pytest.mark.parametrize(("name", "shards"), [("redis-7.0", 1), ("redis-8.8", 4), ("valkey-9.1", 2)])
def test_target_follows_through_a_kill_and_ends_equal(node, server, name, shards):
    bucket, target = Bucket(node, "strong", "--set", f"shards={shards}"), server(name)
    fill(bucket, 1500)
    bucket.do("SET", "bitmap", "\1" * 40_000)
    bucket.do("FUNCTION", "LOAD", "REPLACE", LIBRARY)
    has_field_expiry = name != "redis-7.0"
    if not has_field_expiry:
        bucket.do("HPERSIST", "hash", "FIELDS", 2, "member 0", "-7")
    with Writer(bucket, WRITES + FIELD_WRITES * has_field_expiry) as writer:
        with exporting(bucket, target) as export:
            export.expect("following")
            for _ in range(10):
                writer.write_more(20)
                assert total(target.client) == 0
        writer.write_more(30)
        export = exporting(bucket, target)
        export.expect("resumed")
        export.expect("following")
        writer.write_more()
    with export:
        report = export.switch_over()
    assert report["ok"] and report["keys"] == bucket.do("DBSIZE"), report
    assert contents(target.client) == contents(bucket.client)
    assert target.do("FCALL", "greet", 0) == b"hello"
    assert b"cmdstat_flushdb" not in target.do("INFO", "commandstats")


def test_change_to_a_large_key_sends_only_that_change(node, server):
    bucket, target = Bucket(node), server("valkey-9.1")
    fill(bucket, 5000)
    bucket.do("SET", "bitmap", "\1" * 400_000)
    bucket.do("SETBIT", "bitmap", 0, 1)

    def received():
        info = target.do("INFO", "stats").decode()
        return int(info.partition("total_net_input_bytes:")[2].split()[0])

    with exporting(bucket, target) as export:
        export.expect("following")
        before = received()
        for line in WRITES:
            bucket.do(*line.format(n=1, m=1, big=1200, later=LATER).split())
        assert export.switch_over()["ok"]
    # Each of these keys has over 100 kB.
    assert received() - before < 50_000
    assert contents(target.client) == contents(bucket.client)


@pytest.mark.parametrize("shards", ["1", "4"])
def test_flushes_and_expiry_reach_the_target(node, server, shards):
    bucket, target = Bucket(node, "strong", "--set", f"shards={shards}"), server()
    pad(bucket, 500)
    with exporting(bucket, target) as export:
        export.expect("following")
        bucket.client.pipeline(transaction=False).flushdb().set("after", 1).sadd("brief", *range(200)).execute()
        bucket.do("PEXPIRE", "brief", 300)
        wait_until("the key has expired", lambda: not bucket.do("EXISTS", "brief"))
        assert export.switch_over()["ok"]
    assert target.do("KEYS", "*") == [b"after"]


def test_keys_of_a_rule_and_scripts_reach_a_target_with_a_login(node, server):
    bucket, target = Bucket(node, "strong", "--set", "shards=4", "--set", "together=bull:*:"), server("valkey-9.1")
    target.do("ACL", "SETUSER", "mover", "on", ">secret", "~*", "+@all", "-@admin")
    bucket.do("FUNCTION", "LOAD", "REPLACE", LIBRARY)
    bucket.do("RPUSH", "bull:mail:wait", *range(2000))
    bucket.do("MSET", "bull:mail:id", 1, "other", 2)
    url = f"redis://mover:secret@127.0.0.1:{target.port}"
    with Exporting(node, url, "--bucket", bucket.name) as export:
        export.expect("following")
        script = "redis.call('LMOVE', KEYS[1], KEYS[2], 'RIGHT', 'LEFT') return redis.call('INCR', KEYS[3])"
        assert bucket.do("EVAL", script, 3, "bull:mail:wait", "bull:mail:active", "other") == 3
        bucket.do("DEL", "bull:mail:id")
        assert export.switch_over()["ok"]
    assert contents(target.client) == contents(bucket.client)


def test_export_outlasts_its_target_a_split_and_new_databases(server):
    with running(1, "--default-preset", "strong", "--databases", "16") as cluster:
        (node,) = cluster.nodes
        target, first = server("valkey-9.1"), client(node.redis_port)
        write(first, {f"key:{number}": "x" * 300 for number in range(1000)})
        with Exporting(node, target.url) as export:
            export.expect("following")
            target.saved()
            first.set("after the save", 1)
            wait_until("the target has the key", lambda: target.do("EXISTS", "after the save"))
            target.kill()
            export.expect("waiting")
            first.delete("key:1")
            target.start()
            export.expect("resumed")
            export.expect("following")
            slipring("bucket", "set", "default", "--set", "shards=auto", "--set", "shard_bytes=200KiB", node=node)
            wait_until("it has split", lambda: len(strong.bucket(node, "default")["shards"]) == 2)
            export.expect("following")
            flushes = export.events().count("refilling")
            client(node.redis_port, 3).set("new", 3)
            wait_until("the target has the database", lambda: client(target.port, 3).exists("new"))
            export.expect("following")
            assert export.switch_over()["ok"] and export.events().count("refilling") == flushes
        assert contents(target.client) == contents(first) and client(target.port, 3).get("new") == b"3"


def test_export_outlasts_the_node_that_it_has_named(server):
    with running(3) as cluster:
        named, other, _ = cluster.nodes
        cluster.wait_until_three_vote()
        bucket, target = Bucket(other, "strong", "--set", "shards=4"), server()
        with Exporting(named, target.url, "--bucket", bucket.name) as export:
            export.expect("following")
            named.kill()
            for account in ACCOUNTS:
                wait_until("the shard has a leader", lambda account=account: bucket.client.set(account, 1))
            assert export.switch_over()["ok"]
        assert total(target.client) == len(ACCOUNTS)


def test_nothing_of_the_target_is_replaced_unasked(node, server):
    bucket, other, target = Bucket(node), Bucket(node), server()
    bucket.do("SET", "key", "ours")
    target.do("SET", "key", "theirs")
    assert "has 1 key; empty it, or add --replace" in failure(bucket, target.url)
    client(target.port, 1).set("bystander", 1)
    assert "no difference" in bucket.run("export", target.url, "--replace").stdout
    assert contents(target.client) == contents(bucket.client) and client(target.port, 1).exists("bystander")
    with exporting(bucket, target, "--replace") as export:
        export.expect("following")
    target.do("MSET", "key", "theirs", b"\x1b[2J\xff", "theirs")
    assert "cannot be resumed" in failure(other, target.url)
    message = failure(bucket, target.url)
    assert "KEYS DIFFER: 2" in message and "\x1b" not in message and target.do("GET", "key") == b"theirs"
    with exporting(bucket, target, "--replace") as first:
        first.expect("following")
        with exporting(bucket, target) as second:
            second.expect("following")
            bucket.do("SET", "key", "later")
            assert "another export" in first.failure()
            assert second.switch_over()["ok"]


def test_switch_fails_while_clients_write(node, server):
    bucket, target = Bucket(node), server()
    with Writer(bucket), exporting(bucket, target) as export:
        export.expect("following")
        assert export.switch_over()["overtaken"] and target.do("EXISTS", CURSOR)
    assert "no difference" in bucket.run("export", target.url).stdout and not target.do("EXISTS", CURSOR)


def test_keys_that_the_target_cannot_take_are_named(node, server):
    bucket, target = Bucket(node), server("redis-7.0")
    fill(bucket)
    Queue(node, bucket.name).fill(0)
    bucket.do("SET", CURSOR, "a key of the user")
    with exporting(bucket, target) as export:
        message = export.expect("unfit")["message"]
        assert all(name in message for name in ('"mails"', '"hash"', "Redis 7.4", CURSOR.decode()))
        export.expect("following")
        assert not export.switch_over()["ok"]
    report = json.loads(bucket.run("export", target.url, "--skip-unfit", "--json").stdout.splitlines()[-1])
    assert report["keys"] == bucket.do("DBSIZE") - 3


def test_unsuitable_targets_get_the_next_step(node, server):
    bucket = Bucket(node)
    pad(bucket, 8000)
    locked, replica = server("valkey-9.1"), server("valkey-9.1")
    replica.do("REPLICAOF", "127.0.0.1", server("valkey-9.1").port)
    locked.do("CONFIG", "SET", "requirepass", "secret")
    for target, advice in [
        (
            server("valkey-9.1", "--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"),
            "maxmemory-policy noeviction",
        ),
        (server("valkey-9.1", "--cluster-enabled", "yes", "--cluster-port", str(free_port())), "is a cluster"),
        (locked, "--target-password-file"),
        (replica, "is a replica"),
    ]:
        message = failure(bucket, target.url)
        assert advice in message and "the target is unchanged" in message
    target = server("valkey-9.1", "--maxmemory", "2500kb")
    assert "--bucket DATABASE=NAME" in failure(bucket, f"{target.url}/99")
    assert "bucket convert" in failure(Bucket(node, "durable"), target.url)
    assert "slipring import" in failure(bucket, f"redis://{node.redis}")
    assert "must begin with redis://" in failure(bucket, f"127.0.0.1:{target.port}")
    assert "raise its maxmemory" in failure(bucket, target.url)
    target.do("CONFIG", "SET", "maxmemory", "1gb")
    assert "resumed" in bucket.run("export", target.url).stderr and target.do("DBSIZE") == 8000

"""An export or an import that succeeds lacks nothing: queues, siblings, functions, and keys that one replica has missed."""

import json

import pytest
import redis

from backups import running, write
from conftest import answered, http, slipring
from sources import LATER, LIBRARY, Bucket, client, contents, fill, servers
from states import Queue, fill_siblings, siblings

KEEPS_SIBLINGS = ("durable", "--set", "on_conflict=siblings")


@pytest.fixture(scope="module")
def node():
    with running(1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def source(tmp_path):
    yield from servers(tmp_path)


def failure(bucket, *arguments):
    done = bucket.run(*arguments, check=False)
    assert done.returncode == 1, done
    return done.stdout + done.stderr


def test_queue_arrives_in_a_bucket_with_more_shards(node, tmp_path):
    old, new, path = Bucket(node), Bucket(node, "strong", "--set", "shards=4"), tmp_path / "all.jsonl"
    # The first queue spans several pages.
    Queue(node, old.name).fill(300, padding=6000)
    Queue(node, old.name, "small").fill(0)
    old.do("PEXPIREAT", "small", LATER)
    assert "exported 2 keys" in old.run("export", path).stdout
    Queue(node, new.name).fill(0)
    assert "imported 2 keys" in new.run("import", path, "--merge").stdout
    for name in ("mails", "small"):
        assert Queue(node, new.name, name).drain() == Queue(node, old.name, name).drain()
    assert new.do("PEXPIRETIME", "small") == LATER
    assert "a queue needs a strong bucket" in failure(Bucket(node, "durable"), "import", path)


def test_ways_that_cannot_carry_a_queue_name_it(node, tmp_path):
    old, new, path = Bucket(node), Bucket(node), tmp_path / "all.rdb"
    Queue(node, old.name).fill(0)
    old.do("FUNCTION", "LOAD", LIBRARY)
    live = ("import", f"redis://{node.redis}/{old.number}", "--once")
    for message in (failure(old, "export", path), failure(old, "export", "--scan"), failure(new, *live)):
        assert "queues travel only in JSON lines" in message and '"mails"' in message
    assert json.loads(old.run("export", path, "--skip-unfit", "--json").stdout)["unfit"][0]["count"] == 1
    new.run(*live, "--skip-unfit")
    assert new.do("DBSIZE") == 0 and new.do("FCALL", "greet", 0) == b"hello"


def test_empty_queue_travels_through_the_redis_port(node):
    old, new = Bucket(node), Bucket(node)
    queue = Queue(node, old.name)
    live = ("import", f"redis://{node.redis}/{old.number}", "--once")
    queue.post("send", messages=[{"body": "only", "attempts": 1}])
    # The message is waiting, then leased, then dead.
    assert '"mails"' in failure(new, *live)
    (message,) = queue.post("receive", lease_ms="1h")["messages"]
    assert '"mails"' in failure(new, *live)
    queue.post("release", receipts=[message["receipt"]])
    assert '"mails"' in failure(new, *live)
    (message,) = queue.post("receive", lease_ms="1h", dead=True)["messages"]
    queue.post("acknowledge", receipts=[message["receipt"]])
    with pytest.raises(redis.ResponseError, match="is a queue"):
        old.do("MOVE", "mails", 0)
    new.run(*live)
    assert Queue(node, new.name).drain() == queue.drain()


def test_siblings_arrive_or_are_named(node, tmp_path):
    old, new, plain = Bucket(node, *KEEPS_SIBLINGS), Bucket(node, *KEEPS_SIBLINGS), Bucket(node, "durable")
    path = tmp_path / "all.jsonl"
    fill_siblings(node, old.name)
    assert "siblings" in failure(new, "import", f"redis://{node.redis}/{old.number}", "--once")
    assert '"hidden"' in failure(old, "export", tmp_path / "all.rdb")
    old.run("export", path)
    for _ in range(2):
        new.run("import", path, "--merge")
        assert siblings(node, new.name) == siblings(node, old.name)
    assert "on_conflict=siblings" in failure(plain, "import", path)
    plain.run("import", path, "--skip-unfit")
    assert contents(new.client) == contents(plain.client) == contents(old.client)


@pytest.mark.parametrize("preset", ["strong", "durable"])
def test_replaced_and_deleted_keys_leave_nothing_behind(node, preset):
    bucket = Bucket(node, preset)
    for key in ("replaced", "deleted", "emptied"):
        bucket.do("SADD", key, *range(600))
    bucket.do("SET", "replaced", 1)
    bucket.do("INCR", "replaced")
    bucket.do("DEL", "deleted")
    bucket.do("SREM", "emptied", *range(600))
    assert json.loads(bucket.run("export").stdout) == {"key": "replaced", "type": "string", "value": "2"}


def test_rights_limit_both_commands(node, tmp_path):
    bucket, path = Bucket(node), tmp_path / "all.jsonl"
    bucket.do("MSET", "own:key", 1, "secret", 2)
    Queue(node, bucket.name, "secrets").fill(0)
    bucket.do("ACL", "SETUSER", "narrow", "on", ">a long password", "~own:*", "+@all", "-@admin")
    (tmp_path / "password").write_text("a long password")
    login = ("--user", "narrow", "--password-file", tmp_path / "password")
    message = failure(bucket, "export", *login)
    assert "own:key" in message and "may not read" in message and "secret" not in message
    path.write_text('{"key": "secret", "type": "siblings", "value": [{"value": "a"}, {"value": "b"}]}')
    other = Bucket(node, *KEEPS_SIBLINGS)
    assert "must not" in failure(other, "import", path, *login) and other.do("DBSIZE") == 0


@pytest.mark.parametrize("preset", ["strong", "durable"])
def test_live_import_reports_keys_hidden_from_its_user(node, preset):
    old, new = Bucket(node, preset), Bucket(node, preset)
    old.do("SET", "own:key", 1)
    old.do("ACL", "SETUSER", "tenant", "on", ">a-long-password", "~own:*", "+@all")
    live = ("import", f"redis://tenant:a-long-password@{node.redis}/{old.number}", "--once", "--replace")
    new.run(*live)
    old.do("MSET", "own:key", 2, "secret", 3)
    message = failure(new, *live)
    assert "may read all keys" in message and "secret" not in message
    new.run(*live, "--skip-unfit")
    assert new.do("MGET", "own:key", "secret") == [b"2", None]


def test_invalid_input_changes_nothing(node, tmp_path):
    bucket, path = Bucket(node), tmp_path / "edited.jsonl"
    for kind, value, cause in [
        ("siblings", [], "1 to 64 siblings"),
        ("siblings", [None], "must not be null"),
        ("queue", {"sent": 1}, "missing field"),
        ("queue", {"sent": 1, "acknowledged": 1, "messages": [], "taken_ids": {"": LATER}}, "is invalid"),
    ]:
        path.write_text(json.dumps({"key": "k", "type": kind, "value": value}))
        message = failure(bucket, "import", path)
        assert cause in message and "nothing was imported" in message
    assert http(node, "POST", "/v1/transfers/steps", data=b"\xff")[0] == 400


def test_export_has_the_keys_that_its_node_has_missed(tmp_path):
    with running(3, "--exchange-interval-ms", "3600000") as cluster:
        writer, _, stale = cluster.nodes
        cluster.wait_until_three_vote()
        bucket = Bucket(writer, "durable")
        settings = Bucket(stale, "everywhere")
        settings.do("SET", "key", "value")
        stale.kill()
        write(bucket.client, {f"key:{number}": "value" for number in range(500)})
        # The writer takes its hints with it.
        writer.kill()
        export = ("export", "--bucket", bucket.name)
        assert len(slipring(*export, node=stale.start()).stdout.splitlines()) == 500
        # In this bucket, the dead node alone may have acknowledged a write.
        failed = settings.run("export", "--answer-within", "5", check=False)
        assert failed.returncode == 1 and "--scan" in failed.stderr
        (tmp_path / "piped").write_text(failed.stdout)
        assert "cut short" in failure(settings, "import", tmp_path / "piped", "--merge")
        assert json.loads(settings.run("export", "--scan").stdout)["key"] == "key"


def test_stale_node_hides_no_key(node):
    with running(3, "--exchange-interval-ms", "3600000") as cluster:
        writer, _, stale = cluster.nodes
        cluster.wait_until_three_vote()
        imported = Bucket(writer, "durable")
        exported = Bucket(writer, "durable")
        settings = Bucket(writer, "everywhere")
        stale.kill()
        for bucket in (imported, exported):
            write(bucket.client, {f"key:{number}": "value" for number in range(500)})
            bucket.do("SADD", "set", *range(2000))
            bucket.do("DEL", "key:0")
        expected = contents(imported.client)
        # The writer takes its hints with it.
        writer.kill()
        new = Bucket(node, "durable")
        stale.start()
        assert "500 keys" in new.run("import", f"redis://{stale.redis}/{imported.number}", "--check").stdout
        # In this bucket, the dead node alone may have acknowledged a write.
        unsure = ("import", f"redis://{stale.redis}/{settings.number}", "--once", "--answer-within", "5")
        assert "needs 3 replicas" in failure(new, *unsure)
        new.run("import", f"redis://{stale.redis}/{imported.number}", "--once")
        assert contents(new.client) == expected
        done = slipring("export", "--bucket", exported.name, node=stale)
        assert len({json.loads(line)["key"] for line in done.stdout.splitlines()}) == 500


def test_quorum_scan_returns_each_key_once(node):
    bucket = Bucket(node, "durable")
    values = {f"{{tag}}{number}": "v" * 10_000 for number in range(400)}
    write(bucket.client, values)
    bucket.do("HSET", "hash", *(word for pair in values.items() for word in pair))
    keys, cursors = [], [0]
    while len(cursors) == 1 or cursors[-1]:
        cursor, page = bucket.do("SCAN", cursors[-1], "REPLICAS", "QUORUM")
        cursors.append(int(cursor))
        keys += [key.decode() for key in page]
    assert sorted(keys) == sorted([*values, "hash"]) and len(cursors) > 3


@pytest.mark.parametrize("size", [3, 2500])
def test_valkey_loads_fields_that_expire(node, source, tmp_path, size):
    original, old, new = source("valkey-9.1"), Bucket(node), Bucket(node)
    fill(original, size)
    old.run("import", original.saved())
    assert "--format valkey" in old.run("export", tmp_path / "redis.rdb").stderr
    assert old.run("export", tmp_path / "valkey.rdb", "--format", "valkey").stderr == ""
    loaded = source("valkey-9.1", snapshot=tmp_path / "valkey.rdb")
    new.run("import", tmp_path / "valkey.rdb")
    assert contents(loaded.client) == contents(new.client) == contents(original.client)


def test_all_databases_travel_unless_some_are_chosen(source, tmp_path):
    server, path = source(), tmp_path / "all.jsonl"
    for number in (0, 3, 15):
        client(server.port, number).set("key", number)
    with running(1, "--default-preset", "strong", "--databases", "16") as cluster:
        (node,) = cluster.nodes
        databases = [client(node.redis_port, number) for number in (0, 3, 15)]
        bystander = client(node.redis_port, 5)
        answered(lambda: bystander.set("key", "own"))
        slipring("import", server.saved(), node=node)
        assert "exported 4 keys" in slipring("export", path, node=node).stdout
        assert "exported 1 key " in slipring("export", tmp_path / "one", "--bucket", "default", node=node).stdout
        for origin in ([server.url, "--once"], [path]):
            assert [database.getset("key", "changed") for database in databases] == [b"0", b"3", b"15"]
            slipring("import", *origin, "--replace", node=node)
            assert bystander.get("key") == b"own"
        assert [database.get("key") for database in databases] == [b"0", b"3", b"15"]


def test_only_a_complete_export_replaces_a_file_and_only_an_export(node, source, tmp_path):
    bucket, snapshot = Bucket(node), source().saved()
    original = snapshot.read_bytes()
    assert "no export has written it" in failure(bucket, "export", snapshot) and snapshot.read_bytes() == original
    for name, options in (("json", []), ("valkey", ["--format", "valkey"]), ("own.rdb", [])):
        path = tmp_path / name
        for value in ("first", "second"):
            bucket.do("SET", "key", value)
            bucket.run("export", path, *options)
            assert value.encode() in path.read_bytes()
    complete = path.read_bytes()
    bucket.do("SET", "key", "third")
    Queue(node, bucket.name).fill(0)
    assert "keeps the earlier export" in failure(bucket, "export", path) and path.read_bytes() == complete
    assert not list(tmp_path.rglob("*.partial"))

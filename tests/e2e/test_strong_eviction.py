"""Strong buckets with a size limit. The unit tests of the evictor compare the order of each policy with a model."""

import itertools
import json
import subprocess
import time

import pytest
import redis

import strong
from backups import backup, running
from conftest import answered, http, slipring, wait_until
from operated import ask, metric

MIB = 1 << 20
VALUE = b"v" * 4000
OOM = "command not allowed when used memory > 'maxmemory'"
JSON = {"Content-Type": "application/json"}
NAMES = (f"limited{number}" for number in itertools.count())
CONF = "maxmemory 2mb\nmaxmemory-policy allkeys-lru\n"


@pytest.fixture(scope="module")
def alone():
    with running(1) as cluster:
        yield cluster


def limited(cluster, eviction, *settings, max_bytes=MIB):
    """The name of a new bucket, and a client for it."""
    name = next(NAMES)
    number = strong.create(cluster, name, f"max_bytes={max_bytes}", f"eviction={eviction}", *settings)
    return name, strong.client(cluster.nodes[0], number)


def fill(db, prefix, count, **options):
    for first in range(0, count, 10):
        pipeline = db.pipeline(transaction=False)
        for number in range(first, min(first + 10, count)):
            pipeline.set(f"{prefix}:{number}", VALUE, **options)
        pipeline.execute()


def fill_until_rejected(db):
    """Returns the number of keys that were admitted."""
    for number in range(1000):
        try:
            db.set(f"kept:{number}", VALUE)
        except redis.ResponseError as error:
            assert OOM in str(error)
            return number
    raise AssertionError("the limit rejects nothing")


def count(db, prefix):
    return len(db.keys(f"{prefix}:*"))


def wait_until_keys_fit(db, max_bytes=MIB):
    wait_until("the keys fit", lambda: db.dbsize() * len(VALUE) <= max_bytes)


def each(db, prefix, count, *words, transaction=False):
    """Runs a command on each key, and returns the replies."""
    pipeline = db.pipeline(transaction=transaction)
    for number in range(count):
        pipeline.execute_command(*words, f"{prefix}:{number}")
    return pipeline.execute()


def limit_of(node, name):
    policy = json.loads(http(node, "GET", f"/v1/buckets/{name}")[1])["policy"]
    return policy.get("max_bytes"), policy.get("eviction"), policy.get("limit_scope")


@pytest.mark.parametrize("order", ["lru", "lfu", "random"])
def test_allkeys_policy_keeps_the_limit_and_the_keys_in_use(alone, order):
    _, db = limited(alone, f"allkeys-{order}")
    before = db.info("stats")["evicted_keys"]
    fill(db, "hot", 10)
    hot = [f"hot:{number}" for number in range(10)]
    for turn in range(20):
        fill(db, f"cold:{turn}", 30)
        db.mget(hot)
    wait_until("each missing key is counted", lambda: db.info("stats")["evicted_keys"] - before == 610 - db.dbsize())
    wait_until_keys_fit(db)
    assert db.dbsize() > 230 and (order == "random" or count(db, "hot") == 10)
    wait_until("INFO has the size", lambda: 0.9 * MIB < db.info("memory")["used_memory"] <= MIB)
    assert db.config_get("maxmemory") == {"maxmemory": str(MIB)}
    assert db.config_get("maxmemory-policy") == {"maxmemory-policy": f"allkeys-{order}"}


@pytest.mark.parametrize("order", ["lru", "lfu", "random", "ttl"])
def test_volatile_policy_takes_only_keys_with_a_ttl(alone, order):
    _, db = limited(alone, f"volatile-{order}")
    fill(db, "plain", 100)
    db.hset("fields", "only", 1)
    db.execute_command("HEXPIRE", "fields", 600, "FIELDS", 1, "only")
    fill(db, "late", 20, ex=9000)
    fill(db, "soon", 400, ex=900)
    wait_until("the keys fit", lambda: count(db, "soon") < 163)
    assert count(db, "plain") == 100 and (order != "ttl" or count(db, "late") == 20)

    admitted = fill_until_rejected(db)
    assert 140 < admitted < 170 and db.dbsize() == 101 + admitted and db.exists("fields")


def test_full_bucket_rejects_growth_and_admits_the_rest(alone):
    name, db = limited(alone, "noeviction")
    db.rpush("jobs", 1, 2)
    admitted = fill_until_rejected(db)
    assert 250 < admitted < 265
    for command in (
        ("RPUSH", "jobs", 3),
        ("HSET", "hash", "field", 1),
        ("APPEND", "kept:0", "more"),
        ("EVAL", "return redis.call('set', KEYS[1], 1)", 1, "new"),
    ):
        with pytest.raises(redis.ResponseError, match=OOM):
            db.execute_command(*command)
    with pytest.raises(redis.ResponseError, match=OOM):
        db.pipeline().set("one", 1).set("two", 2).execute()
    assert db.dbsize() == admitted + 1

    assert db.expire("kept:0", 100) and db.expire("kept:0", 200) and db.persist("kept:0")
    assert db.lpop("jobs") == b"1" and db.delete("kept:1", "kept:2") == 2 and db.set("new", 1)
    slipring("bucket", "set", name, "--set", "max_bytes=null", node=alone.nodes[0])
    fill(db, "more", 50)


def test_one_command_of_a_pipeline_may_cross_the_limit(alone):
    _, db = limited(alone, "noeviction")
    pipeline = db.pipeline(transaction=False)
    for number in range(400):
        pipeline.set(f"kept:{number}", VALUE).exists("kept:0")
    replies = pipeline.execute(raise_on_error=False)
    admitted = replies[::2].count(True)
    assert 250 < admitted < 265 and db.dbsize() == admitted
    assert all(OOM in str(reply) for reply in replies[2 * admitted :: 2])
    assert replies[1::2] == [1] * 400


def test_space_of_a_trim_returns_after_a_kill():
    with running(1) as cluster:
        _, db = limited(cluster, "noeviction", max_bytes=24 * MIB)
        for _ in range(20):
            db.rpush("jobs", *[bytes(1000)] * 1000)
        db.ltrim("jobs", 0, 9)
        cluster.nodes[0].kill()
        cluster.nodes[0].start()
        assert answered(lambda: db.llen("jobs")) == 10
        wait_until("the pages are freed", lambda: db.info("memory")["used_memory"] < MIB)


@pytest.mark.parametrize(
    "removal", [("DEL", "jobs"), ("LTRIM", "jobs", 0, 9), ("FLUSHDB",)], ids=lambda words: words[0]
)
def test_write_right_after_a_large_removal_is_admitted(alone, removal):
    name, db = limited(alone, "noeviction", max_bytes=24 * MIB)
    if removal == ("FLUSHDB",):
        db.mset({f"key:{number}": bytes(1000) for number in range(12_000)})
    else:
        db.rpush("jobs", *[bytes(1000)] * 12_000)
    slipring("bucket", "set", name, "--set", "max_bytes=4MiB", node=alone.nodes[0])
    assert fill_until_rejected(db) == 0
    db.execute_command(*removal)
    assert db.set("new", VALUE)


def test_all_types_are_evicted_whole_by_scripts_and_transactions_too(alone):
    _, db = limited(alone, "allkeys-lru")
    members = [b"%03d" % number + b"m" * 200 for number in range(100)]
    db.rpush("list", *members)
    db.sadd("set", *members)
    db.hset("hash", mapping=dict.fromkeys(members, 1))
    db.zadd("zset", dict.fromkeys(members, 1))
    db.xadd("stream", {"field": VALUE})
    db.setrange("paged", 0, b"p" * 100_000)
    db.setrange("paged", 5, b"q")
    for number in range(60):
        db.eval("return redis.call('rpush', KEYS[1], unpack(ARGV))", 1, f"scripted:{number}", *members)
        db.pipeline().rpush(f"queued:{number}", *members).expire(f"queued:{number}", 900).execute()
    wait_until("the lists fit", lambda: db.dbsize() <= 52)
    assert db.exists("list", "set", "hash", "zset", "stream", "paged") == 0
    keys = db.keys()
    assert len(keys) >= 40 and all(db.lrange(key, 0, -1) in (members, []) for key in keys)
    db.flushdb()
    wait_until("no page is left", lambda: db.info("memory")["used_memory"] < 1000)


def test_value_above_the_limit_costs_no_other_key(alone):
    _, db = limited(alone, "allkeys-lru")
    fill(db, "small", 20)
    for command in ("SET", "RPUSH"):
        with pytest.raises(redis.ResponseError, match=OOM):
            db.execute_command(command, "large", b"x" * 2 * MIB)
    assert db.set("next", 1) and db.dbsize() == 21


def test_limit_lowered_to_a_tenth_evicts_with_events_and_aborts_a_watch(alone):
    name, db = limited(alone, "allkeys-lrm", max_bytes=10 * MIB)
    db.config_set("notify-keyspace-events", "Ee")
    db.set("watched", VALUE)
    fill(db, "key", 2000)
    channel = f"__keyevent@{strong.bucket(alone.nodes[0], name)['number']}__:evicted"
    with db.pubsub() as events, db.pipeline() as transaction:
        events.subscribe(channel)
        assert events.get_message(timeout=30)["type"] == "subscribe"
        transaction.watch("watched")
        slipring("bucket", "set", name, "--set", "max_bytes=1MiB", node=alone.nodes[0])
        wait_until("the size is reached", lambda: 0 < db.info("memory")["used_memory"] <= MIB)
        kept = set(db.keys())
        evicted = {events.get_message(timeout=30)["data"] for _ in range(2001 - len(kept))}
        assert len(kept) > 250 and len(evicted | kept) == 2001 and b"watched" in evicted
        transaction.multi()
        transaction.set("result", 1)
        with pytest.raises(redis.WatchError):
            transaction.execute()


def test_locks_queues_and_functions_stay(alone):
    name, db = limited(alone, "allkeys-lru")
    node = alone.nodes[0]
    lock = ("POST", f"/v1/locks/leader?bucket={name}", b'{"ttl_ms": 600000}')
    send = ("POST", f"/v1/queues/jobs/send?bucket={name}", b'{"messages": [{"body": "job"}]}')
    for request in (lock, send):
        status, answer = ask(node, *request, JSON)
        assert status < 300, answer
    db.function_load("#!lua name=kept\nredis.register_function('one', function() return 1 end)")
    fill(db, "key", 700)
    wait_until_keys_fit(db)
    assert db.get("leader").startswith(b"lock:") and db.type("jobs") == b"queue" and db.fcall("one", 0) == 1


def test_string_that_looks_like_a_lock_is_evicted(alone):
    name, db = limited(alone, "volatile-lru")
    node = alone.nodes[0]
    status, answer = ask(node, "POST", f"/v1/locks/leader?bucket={name}", b'{"ttl_ms": 600000}', JSON)
    assert status < 300, answer
    lock = db.get("leader")
    db.expire("leader", 700)
    db.set("set", lock, ex=600)
    db.set("later", lock)
    db.expire("later", 600)
    db.copy("leader", "copy")
    db.setex("renewed", 600, lock)
    db.expire("renewed", 700)
    assert http(node, "PUT", f"/v1/kv/{name}/put?ttl_ms=600000", data=lock)[0] < 300 and db.ttl("put") > 0
    fill(db, "key", 700, ex=600)
    wait_until("the strings are gone", lambda: db.exists("set", "later", "copy", "renewed", "put") == 0)
    assert db.get("leader") == lock


def test_shards_share_the_limit_whatever_their_skew(alone):
    _, db = limited(alone, "allkeys-lru", "shards=4")
    fill(db, "{one}", 240)
    assert db.dbsize() == 240
    fill(db, "spread", 600)
    wait_until_keys_fit(db)
    wait_until("the older keys are gone", lambda: count(db, "{one}") == 0)
    assert db.dbsize() > 230


def test_large_values_in_many_shards_leave_oldest_first(alone):
    _, db = limited(alone, "allkeys-lru", "shards=16", max_bytes=4 * MIB)
    for number in range(24):
        db.set(f"large:{number:02}", bytes(500_000))
    wait_until("the values fit", lambda: db.dbsize() <= 8)
    assert sorted(db.keys()) == [b"large:%02d" % number for number in range(16, 24)]


def test_transaction_that_needs_several_runs_uses_each_key_once(alone):
    _, db = limited(alone, "allkeys-lfu", "shards=4", max_bytes=4 * MIB)
    keys = [f"key:{number}" for number in range(40)]
    db.mset(dict.fromkeys(keys, "value"))
    db.hset("large", mapping={field: "x" * 100 for field in range(3000)})
    with db.pipeline() as transaction:
        assert len(transaction.mget(keys).hgetall("large").execute()[1]) == 3000
    assert max(each(db, "key", 40, "OBJECT FREQ")) == 6


def test_inspection_is_no_use_of_a_key(alone):
    name, db = limited(alone, "allkeys-lfu", "shards=4")
    keys = [f"key:{number}" for number in range(8)]
    db.mset(dict.fromkeys([*keys, "untouched"], "value"))
    quiet = strong.client(alone.nodes[0], strong.bucket(alone.nodes[0], name)["number"], single_connection_client=True)
    quiet.execute_command("CLIENT", "NO-TOUCH", "ON")
    for transaction in (False, True):
        for command in ("EXISTS", "TYPE", "PTTL", "EXPIRETIME", "MEMORY USAGE", "OBJECT REFCOUNT"):
            each(db, "key", 8, command, transaction=transaction)
    assert db.exists(*keys) == 8 and db.eval("return redis.call('type', KEYS[1])", 1, keys[0]) == b"string"
    with db.pipeline() as watching:
        watching.watch(*keys)
    assert quiet.mget(keys) == [b"value"] * 8 and quiet.get(keys[0]) == b"value"
    assert quiet.eval("return redis.call('get', KEYS[1])", 1, keys[0]) == b"value"
    assert max(each(db, "key", 8, "OBJECT FREQ")) <= 5

    db.get(keys[0])
    db.mget(keys[1:5])
    quiet.touch(keys[5])
    db.set(keys[6], "other")
    db.strlen(keys[7])
    # All counters lose a step at the full minute, so the untouched key is read last.
    assert min(each(db, "key", 8, "OBJECT FREQ")) > db.object("freq", "untouched")
    with pytest.raises(redis.ResponseError, match="idle time not tracked"):
        db.object("idletime", keys[0])
    assert db.object("freq", "absent") is None


def test_redis_cli_finds_the_hot_key_and_its_dump_uses_none(fresh, tmp_path):
    name, db = limited(fresh, "allkeys-lfu")
    node = fresh.nodes[0]
    fill(db, "key", 20)
    db.eval("for _ = 1, 1000 do redis.call('strlen', KEYS[1]) end", 1, "key:7")
    program = ("redis-cli", "-p", str(node.redis_port), "-n", str(strong.bucket(node, name)["number"]))
    subprocess.run((*program, "--rdb", tmp_path / "dump.rdb"), check=True, capture_output=True)
    assert sorted(each(db, "key", 20, "OBJECT FREQ"))[-2] <= 5
    report = subprocess.run((*program, "--hotkeys"), check=True, capture_output=True, text=True).stdout
    assert "key:7" in next(line for line in report.splitlines() if line.startswith("hot key found"))


def test_idle_time_counts_reads_without_a_limit(alone):
    db = strong.client(alone.nodes[0], strong.create(alone, next(NAMES)))
    db.mset({"read": 1, "dumped": 1, "idle": 1})
    db.hset("hash", "field", 1)
    wait_until("the keys are idle", lambda: db.object("idletime", "hash") >= 2)
    began = time.monotonic()
    assert db.get("read") and db.dump("dumped") and db.hget("hash", "field") and db.type("idle")
    *used, idle = (db.object("idletime", key) for key in ("read", "dumped", "hash", "idle"))
    assert max(used) <= time.monotonic() - began and idle >= 2
    with pytest.raises(redis.ResponseError, match="frequency not tracked"):
        db.object("freq", "read")


def test_script_with_allow_oom_writes_to_a_full_bucket(fresh):
    name, db = limited(fresh, "noeviction")
    db.function_load(
        "#!lua name=tidy\nredis.register_function{function_name='claim', flags={'allow-oom'},"
        " callback=function(keys) return redis.call('incr', keys[1]) end}"
    )
    fill_until_rejected(db)
    number = strong.bucket(fresh.nodes[0], name)["number"]
    body = "\nreturn redis.call('incr', KEYS[1])"
    for node in fresh.nodes:
        db = strong.client(node, number)
        assert db.eval("#!lua flags=allow-oom" + body, 1, "runs") + 1 == db.fcall("claim", 1, "runs")
        with pytest.raises(redis.ResponseError, match=OOM):
            db.eval("#!lua" + body, 1, "other")


def test_fields_expire_by_themselves_and_cost_no_key(alone):
    name, db = limited(alone, "allkeys-lru", "shards=2")
    db.config_set("notify-keyspace-events", "Eh")
    fields = [f"token:{number}" for number in range(100)]
    channel = f"__keyevent@{strong.bucket(alone.nodes[0], name)['number']}__:hexpired"
    with db.pubsub() as events:
        events.subscribe(channel)
        assert events.get_message(timeout=30)["type"] == "subscribe"
        for key in ("a", "{b}:old"):
            db.hset(key, mapping={"name": "Ada", **dict.fromkeys(fields, VALUE)})
            db.execute_command("HPEXPIRE", key, 2000, "FIELDS", len(fields), *fields)
        # The slots of a and b are in different halves.
        db.rename("{b}:old", "{a}:new")
        assert {events.get_message(timeout=30)["data"] for _ in range(2)} == {b"a", b"{a}:new"}
    wait_until("the fields are freed", lambda: db.info("memory")["used_memory"] < 50_000)
    fill(db, "page", 230)
    assert db.dbsize() == 232 and db.hgetall("a") == {b"name": b"Ada"}


def test_fields_expire_by_themselves_on_a_single_node_after_a_restart():
    with running(1) as cluster:
        _, db = limited(cluster, "noeviction")
        cluster.nodes[0].terminate()
        cluster.nodes[0].start()
        fields = [f"token:{number}" for number in range(2000)]
        db.hset("a", mapping={"name": "Ada", **dict.fromkeys(fields, "v" * 200)})
        wait_until("the fields count", lambda: db.info("memory")["used_memory"] > 400_000)
        db.execute_command("HPEXPIRE", "a", 1000, "FIELDS", len(fields), *fields)
        wait_until("the fields are freed", lambda: db.info("memory")["used_memory"] < 50_000)
        assert db.hgetall("a") == {b"name": b"Ada"}


def fill_and_read_the_oldest(db):
    fill(db, "hot", 50)
    fill(db, "cold", 190)
    for _ in range(300):
        each(db, "hot", 50, "GET")


def assert_that_only_cold_keys_leave(db):
    wait_until("the leader takes a write", lambda: db.set("probe", 1))
    fill(db, "new", 120)
    wait_until_keys_fit(db)
    assert count(db, "hot") == 50 and count(db, "cold") < 100


@pytest.mark.parametrize("order", ["lru", "lfu"])
def test_restart_keeps_the_keys_in_use(order):
    with running(1) as cluster:
        _, db = limited(cluster, f"allkeys-{order}")
        fill_and_read_the_oldest(db)
        cluster.nodes[0].terminate()
        cluster.nodes[0].start()
        assert_that_only_cold_keys_leave(db)


def test_next_leader_keeps_the_keys_in_use(fresh):
    name, db = limited(fresh, "allkeys-lfu")
    fill_and_read_the_oldest(db)
    number = strong.bucket(fresh.nodes[0], name)["number"]
    leader = strong.leader(fresh, name)
    others = [node for node in fresh.nodes if node is not leader]

    def knows_uses(local):
        return all(local.object("freq", f"hot:{number}") > 6 for number in range(50))

    for node in others:
        local = strong.client(node, number, single_connection_client=True)
        local.execute_command("SLIPRING.ACKS", 1, 2)
        wait_until("the follower has the uses", lambda local=local: knows_uses(local))
    leader.kill()
    assert_that_only_cold_keys_leave(strong.client(others[0], number))


def test_next_leader_goes_on_evicting_the_oldest_keys(fresh):
    name, db = limited(fresh, "allkeys-lru")
    fill(db, "old", 300)
    wait_until_keys_fit(db)
    number = strong.bucket(fresh.nodes[0], name)["number"]
    leader = strong.leader(fresh, name)
    leader.kill()
    others = [node for node in fresh.nodes if node is not leader]
    db = strong.client(others[0], number)
    wait_until("the next leader takes a write", lambda: db.set("probe", 1))
    fill(db, "new", 100)
    wait_until("the old keys make room", lambda: count(db, "old") <= 162)
    assert count(db, "new") == 100 and sum(metric(node, "evicted_keys_total") for node in others) >= 95


def test_databases_of_a_configuration_share_its_limit_and_a_restore_keeps_it(tmp_path):
    (tmp_path / "redis.conf").write_text(CONF)
    saved = tmp_path / "backup"
    with running(1, "--config", str(tmp_path / "redis.conf")) as cluster:
        (node,) = cluster.nodes
        first, second = strong.client(node, 0), strong.client(node, 3)
        fill(first, "key", 480)
        assert first.dbsize() == 480
        # The first database is idle, and must still make room.
        fill(second, "key", 600)
        wait_until("both databases fit", lambda: (first.dbsize() + second.dbsize()) * len(VALUE) <= 2 * MIB)
        wait_until("the older keys are gone", lambda: first.dbsize() == 0)
        assert second.dbsize() > 490 and second.rpush("jobs", 1) == 1

        slipring("bucket", "set", "default", "--set", "max_bytes=3MiB", node=node)
        assert limit_of(node, "db3") == (3 * MIB, "allkeys-lru", "shared")
        backup("create", saved, node=node)
        backup("restore", saved, "--bucket", "default", "--as", "copy", node=node)
        assert limit_of(node, "copy") == (3 * MIB, "allkeys-lru", None)

        slipring("export", tmp_path / "dump.rdb", node=node)
        checked = slipring("import", tmp_path / "dump.rdb", "--check", node=node, check=False)
        assert "evicts keys by allkeys-lru" in checked.stderr
    with running(1, "--profile", "redis") as cluster:
        (node,) = cluster.nodes
        backup("restore", saved, node=node)
        assert limit_of(node, "default") == limit_of(node, "db3") == (3 * MIB, "allkeys-lru", "shared")


def test_configuration_changes_no_existing_cluster(tmp_path):
    conf = tmp_path / "redis.conf"
    conf.write_text("databases 16\n")
    with running(1, "--config", str(conf)) as cluster:
        (node,) = cluster.nodes
        node.terminate()
        conf.write_text(CONF)
        node.start()
        wait_until("the node serves", lambda: strong.client(node, 2).set("key", 1))
        assert limit_of(node, "default") == limit_of(node, "db2") == (None, None, None)


@pytest.mark.parametrize(
    ("settings", "advice"),
    [
        (("--preset=cache", "--set=eviction=allkeys-lfu"), "only a strong bucket"),
        (("--preset=strong", "--set=on_full=evict"), "eviction = allkeys-lru"),
        (("--preset=strong", "--set=eviction=lru"), "`allkeys-lru`"),
        (("--preset=strong", "--set=max_bytes=1000"), "at least"),
        (("--preset=strong", "--set=service=queue", "--set=max_bytes=1GB"), "the service kv"),
    ],
)
def test_impossible_limits_are_rejected(alone, settings, advice):
    done = slipring("bucket", "create", "refused", *settings, node=alone.nodes[0], check=False)
    assert done.returncode != 0 and advice in done.stderr

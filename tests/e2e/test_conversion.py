"""`slipring bucket convert`: the keys, the clients that use them meanwhile, failures, and bad input."""

import contextlib
import itertools
import json
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import strong
from backups import backup, contents, running, write
from conftest import freeze, http, slipring, wait_until, with_preset
from test_backup_moments import schedule
from test_extremes import slow_disk

LIBRARY = "#!lua name=answers\nredis.register_function('answer', function() return 42 end)"
LONG_MEMBER = "m" * 5000


@pytest.fixture(scope="module")
def node():
    with running(1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def three():
    with running(3) as cluster:
        strong.wait_until_whole(cluster)
        yield cluster


def create(node, line):
    made = slipring("bucket", "create", *with_preset(line.split()), "--json", node=node)
    return strong.client(node, json.loads(made.stdout)["number"])


def convert(node, line):
    return json.loads(slipring("bucket", "convert", *line.split(), "--json", node=node).stdout)


def refused(node, line):
    done = slipring("bucket", *line.split(), node=node, check=False)
    assert done.returncode != 0, line
    return done.stderr


def call(node, method, path, body=None):
    status, reply, _ = http(node, method, path, data=None if body is None else json.dumps(body).encode())
    assert status < 300, reply
    return json.loads(reply or "null")


def state(node):
    return call(node, "GET", "/v1/buckets/default/conversion")


def fill(client):
    """Keys of each form that both kinds of bucket have."""
    write(client, {f"text:{number}": str(number) for number in range(300)})
    client.set(b"escaped\xff\x00\x01\x01", "", ex=3600)
    client.incrby("sum", 7)
    client.pfadd("visitors", *range(100))
    client.set("bitmap", "x" * 100_000)
    client.sadd("numbers", *range(20))
    client.sadd("long", LONG_MEMBER, "short")
    client.zadd("scores", {f"player:{number}": number / 3 for number in range(5000)})
    client.expire("scores", 3600)
    client.hset("fields", mapping={"a": 1, "b": 2})
    client.hincrby("fields", "a", 5)
    client.execute_command("HEXPIRE", "fields", 3600, "FIELDS", 2, "a", "b")
    client.hset("replaced", "a", 1)
    client.set("replaced", "text")


class Writer:
    """Adds and removes items of its own, and knows which must exist."""

    def __init__(self, node, name):
        self.client = strong.client(node, 0)
        self.name = name
        self.present = set()
        self.absent = set()
        self.errors = []
        self.rounds = 0
        self.longest = 0

    def step(self, number):
        item = f"{self.name}:{number}"
        old = f"{self.name}:{number // 2}"
        pipeline = self.client.pipeline(transaction=number % 5 == 0)
        pipeline.set(item, 1).hset("hash", item, 1).zadd("scores", {item: 1}).incr(self.name)
        removes = old in self.present
        if removes:
            self.present.remove(old)
            pipeline.delete(old).hdel("hash", old).zrem("scores", old)
        began = time.monotonic()
        try:
            pipeline.execute()
        except redis.RedisError as error:
            self.errors.append(error)
            time.sleep(0.05)
            return
        self.longest = max(self.longest, time.monotonic() - began)
        self.rounds += 1
        self.present.add(item)
        if removes:
            self.absent.add(old)

    def check(self, client):
        for found in (client.scan_iter(count=5000), client.hkeys("hash"), client.zrange("scores", 0, -1)):
            items = {item.decode(errors="replace") for item in found}
            assert not self.present - items and not self.absent & items
        assert 0 < self.rounds <= int(client.get(self.name)) <= self.rounds + len(self.errors)


@contextlib.contextmanager
def repeating(*steps):
    """Calls each step with rising numbers, on a thread of its own."""
    ended = threading.Event()

    def repeat(step):
        for number in itertools.count():
            step(number)
            if ended.wait(0.005):
                return

    with ThreadPoolExecutor(len(steps)) as threads:
        results = [threads.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            ended.set()
    for result in results:
        result.result()


def test_keys_and_ttls_stay_in_every_kind(node):
    client = strong.client(node, 1)
    fill(client)
    field_ttls = ("HPEXPIRETIME", "fields", "FIELDS", 2, "a", "b")
    for step, (line, field, value) in enumerate(
        [
            ("--preset strong", "consistency", "strong"),
            ("--set shards=4", "shards", 4),
            ("--preset durable --set durability=fsync", "durability", "fsync"),
            ("--preset cache", "engine", "memory"),
        ]
    ):
        client.setrange("bitmap", 9000 * step, "changed")
        before = contents(client), client.execute_command(*field_ttls)
        assert convert(node, f"cache {line} --wait")["policy"][field] == value
        assert (contents(client), client.execute_command(*field_ttls)) == before, line
        assert client.dbsize() == len(before[0])
        assert client.incr("sum") == 8 + step
        assert client.zrem("scores", f"player:{step}") == 1


def test_errors_name_the_command(node):
    client = strong.client(node, 0)
    for line in ("LPUSH l 1", "RENAME a b", "WATCH a"):
        with pytest.raises(redis.ResponseError, match="slipring bucket convert"):
            client.execute_command(*line.split())
    assert b"slipring bucket convert default" in http(node, "GET", "/v1/watch/default/a")[1]


def test_bad_requests_name_the_next_step(node):
    create(node, "worldwide --set scope=global")
    call(node, "POST", "/v1/locks/any", {"ttl_ms": 1000})
    for line, message in (
        ("nothing --preset strong", "there is no bucket"),
        ("default --preset fast", "choose durable"),
        ("default --set shards=2", "preset strong"),
        ("default --preset strong --set shards=3", "1, 2, 4"),
        ("default --set service=limiter", "keeps the service"),
        ("default --set scope=global", "slipring export"),
        ("worldwide --preset strong", "slipring export"),
        ("locks --preset durable", "linearizable"),
        ("default --cancel", "not being converted"),
        ("default --wait", "--preset"),
    ):
        assert message in refused(node, f"convert {line}"), line
    assert convert(node, "default --preset durable --wait")["state"] == "done"


def test_unfit_keys_leave_the_bucket_whole(node):
    client = create(node, "unfit --preset strong")
    client.set("text", "stays")
    for add, target, message in (
        (lambda: client.rpush("odd", 1), "", '"odd" is a list'),
        (lambda: client.xadd("odd", {"a": 1}), "", '"odd" is a stream'),
        (lambda: call(node, "POST", "/v1/queues/odd/send?bucket=unfit", {"messages": [{"body": "a"}]}), "", "a queue"),
        (lambda: client.sadd("odd", 1), "--set on_conflict=siblings", "on_conflict = latest"),
        (lambda: client.function_load(LIBRARY), "", "FUNCTION FLUSH"),
    ):
        add()
        before = contents(client)
        queues = call(node, "GET", "/v1/queues?bucket=unfit")
        assert message in refused(node, f"convert unfit --preset durable {target} --wait")
        assert contents(client) == before
        assert call(node, "GET", "/v1/queues?bucket=unfit") == queues
        client.delete("odd")
    client.function_flush()
    slipring("log", "enable", "--bucket", "unfit", node=node)
    assert "log disable" in refused(node, "convert unfit --preset durable")
    slipring("log", "disable", "--bucket", "unfit", node=node)
    convert(node, "unfit --preset durable --wait")
    assert client.get("text") == b"stays"


def test_siblings_stay_or_stop_the_conversion(node):
    create(node, "carts --set on_conflict=siblings")
    path = "/v1/kv/carts/ada"
    tag = http(node, "PUT", path, data=b"empty")[2]["etag"]
    for value in (b"milk", b"tea"):
        http(node, "PUT", path, "-H", f"If-Match: {tag}", data=value)
    convert(node, "carts --set durability=buffered --wait")
    assert http(node, "GET", path)[0] == 300
    assert '"ada" has siblings' in refused(node, "convert carts --preset strong --wait")


def test_old_etags_fail_and_rights_stay(node):
    client = create(node, "tagged --set ttl_ms=1h")
    client.execute_command("ACL", "SETUSER", "ada", "on", ">secret", "~*", "+@all", "bucket=tagged")
    ada = strong.client(node, client.get_connection_kwargs()["db"], username="ada", password="secret")
    path = "/v1/kv/tagged/key"
    tags = []
    for line in ("--set durability=buffered", "--preset strong", "--set shards=2", "--preset durable"):
        assert ada.set("key", line) and ada.ttl("key") > 0
        tags.append(http(node, "GET", path)[2]["etag"])
        convert(node, f"tagged {line} --wait")
        for tag in tags:
            assert http(node, "PUT", path, "-H", f"If-Match: {tag}", data=b"stale")[0] == 412, line
        tag = http(node, "GET", path)[2]["etag"]
        assert http(node, "PUT", path, "-H", f"If-Match: {tag}", data=b"fresh")[0] < 300


def test_locks_queues_and_waiters_outlast_new_shards(node):
    client = create(node, "jobs --preset strong")
    client.function_load(LIBRARY)
    client.rpush("list", *range(5000))
    client.xadd("stream", {"a": 1})
    client.xgroup_create("stream", "group", 0)
    client.xreadgroup("group", "reader", {"stream": ">"})
    lock, queue = "/v1/locks/held?bucket=jobs", "/v1/queues/mail/{}?bucket=jobs"
    token = call(node, "POST", lock, {"ttl_ms": "1m"})["token"]
    call(node, "POST", queue.format("send"), {"messages": [{"body": "first"}, {"body": "second"}]})
    (leased,) = call(node, "POST", queue.format("receive"), {})["messages"]
    before = contents(client)
    counters = call(node, "GET", "/v1/queues/mail?bucket=jobs")
    with ThreadPoolExecutor(3) as threads, client.pipeline() as transaction:
        transaction.watch("absent")
        popped = threads.submit(client.blpop, "jobs", 60)
        acquired = threads.submit(call, node, "POST", lock, {"ttl_ms": "1m", "wait_ms": "30s"})
        watched = threads.submit(http, node, "GET", f"/v1/watch/jobs/held?after={token}")
        wait_until("a client blocks", lambda: client.info("clients")["blocked_clients"])
        convert(node, "jobs --set shards=4 --wait")
        assert contents(client) == before
        assert call(node, "GET", "/v1/queues/mail?bucket=jobs") == counters
        assert b"converted" in watched.result()[1]
        assert b"converted" in http(node, "GET", f"/v1/watch/jobs/held?after={token}")[1]
        transaction.multi()
        with pytest.raises(redis.WatchError):
            transaction.set("absent", 1).execute()
        client.rpush("jobs", "job")
        assert popped.result() == (b"jobs", b"job")
        assert not acquired.done()
        call(node, "DELETE", f"{lock}&token={token}")
        assert acquired.result()["token"] > token
    call(node, "POST", queue.format("acknowledge"), {"receipts": [leased["receipt"]]})
    assert [one["body"] for one in call(node, "POST", queue.format("receive"), {"count": 9})["messages"]] == ["second"]
    assert client.fcall("answer", 0) == 42
    assert client.xpending("stream", "group")["pending"] == 1


def test_writing_clients_get_no_error(three, record_property):
    first = three.nodes[0]
    client = strong.client(first, 0)
    fill(client)
    writers = [Writer(one, f"writer{one.index}") for one in three.nodes]

    def over_http(number):
        assert http(three.nodes[1], "PUT", "/v1/kv/default/http", data=b"%d" % number)[0] < 300
        assert http(three.nodes[2], "GET", "/v1/kv/default/http")[1] == b"%d" % number

    def over_locks(number):
        assert call(first, "POST", f"/v1/locks/lock{number}", {"ttl_ms": 500})["token"] > 0

    with repeating(over_http, over_locks, *(writer.step for writer in writers)):
        for line in (
            "--preset strong",
            "--set replicas=2",
            "--preset durable",
            "--set quorum=sloppy",
            "--preset strong",
        ):
            convert(first, f"default {line} --wait")
        convert(first, "locks --set shards=2 --wait")
    for writer in writers:
        assert writer.errors == []
        writer.check(client)
    record_property("figure", f"longest write in 5 conversions: {max(one.longest for one in writers) * 1000:.0f} ms")


@pytest.mark.parametrize("milliseconds", [40, 200])
def test_conversion_and_swap_end_on_slow_disks(three, tmp_path, milliseconds):
    """The simulator cannot slow down the disks of the layout group."""
    environment, setting = slow_disk(tmp_path)
    for one in three.nodes:
        assert one.terminate() == 0
        one.environment = environment
        one.start()
        strong.wait_until_whole(three)
    first = three.nodes[0]
    convert(first, "default --preset strong --wait")
    other = create(first, "other --preset strong")
    strong.wait_until_whole(three)
    writer = Writer(first, "writer")
    writer.step(1)
    setting.write_text(f"{milliseconds} syncs")
    with repeating(lambda number: writer.step(number + 2)):
        assert convert(first, "default --set replicas=2 --wait")["state"] == "done"
    assert other.swapdb(0, other.get_connection_kwargs()["db"])
    setting.unlink()
    writer.check(other)


def test_slot_of_many_pages_keeps_its_latest_writes(node):
    client = create(node, "crowded")
    values = {f"{{tag}}{number}": b"old" for number in range(40_000)}
    keys = list(values)
    write(client, values)

    def change(number):
        changed = dict.fromkeys(keys[number % 2000 :: 2000], b"%d" % number)
        client.mset(changed)
        values.update(changed)

    for preset in ("strong", "durable"):
        with repeating(change):
            convert(node, f"crowded --preset {preset} --wait")
        assert client.mget(keys) == [values[key] for key in keys]
        keys.reverse()


@pytest.mark.parametrize("line", ["--preset strong", "--set durability=buffered"])
def test_conversion_resumes_after_each_kill(three, line):
    client = strong.client(three.nodes[0], 0)
    fill(client)
    write(client, {f"old:{number}": "value" for number in range(20_000)})
    writers = [Writer(one, f"writer{one.index}") for one in three.nodes]
    with repeating(*(writer.step for writer in writers)):
        convert(three.nodes[0], f"default {line}")
        wait_until("some keys are copied", lambda: state(three.nodes[0])["progress"]["percent"] >= 20)
        for victim in three.nodes:
            victim.kill()
            survivor = three.nodes[victim.index - 1]
            deleted = [f"old:{number}" for number in range(victim.index, 900, 3)]
            wait_until("keys are deleted", lambda one=survivor, keys=deleted: strong.client(one, 0).delete(*keys) == 0)
            assert state(survivor)["progress"]
            victim.start()
        convert(three.nodes[0], "default --wait")
    client = strong.client(three.nodes[0], 0)
    assert set(client.scan_iter("old:*", count=5000)) == {b"old:%d" % number for number in range(900, 20_000)}
    for writer in writers:
        writer.check(client)


def test_waiting_conversion_is_hidden_and_can_be_cancelled(three, tmp_path):
    first, _, last = three.nodes
    client = strong.client(first, 0)
    write(client, {f"old:{number}": "value" for number in range(5000)})
    buckets = call(first, "GET", "/v1/buckets")
    convert(first, "default --preset strong")
    last.kill()
    wait_until("it names the problem", lambda: "needs every member" in (state(first)["problem"] or ""))
    assert convert(first, "default --preset strong")["state"] == "copying"
    for line in ("convert cache --preset strong", "convert default --preset cache", "set default --replicas 2 --force"):
        assert "is being converted" in refused(first, line)
    assert call(first, "GET", "/v1/buckets") == buckets
    assert [one["name"] for one in strong.status(first)["buckets"]] == ["default", "cache"]
    assert list(client.info("keyspace")) == ["db0"]
    assert "converting" not in json.dumps(backup("create", tmp_path, node=first))
    assert convert(first, "default --cancel")["state"] == "cancelled"
    assert "start it" in refused(first, "convert default --preset strong")
    assert call(first, "GET", "/v1/buckets") == buckets
    backup("restore", tmp_path, "--bucket", "default", "--as", "copy", node=first)
    assert contents(strong.client(first, strong.bucket(first, "copy")["number"])) == contents(client)
    assert client.dbsize() == 5000


def test_renewed_key_returns_whole_after_its_copy_has_expired(three):
    first, _, last = three.nodes
    client = strong.client(first, 0)
    write(client, {f"old:{number}": "value" for number in range(20_000)})
    # The slot of this tag is 0, so these keys are copied first.
    renewed, expired = "{06S}renewed", "{06S}expired"
    for key in (renewed, expired):
        client.sadd(key, *range(500))
        client.expire(key, 8)
    convert(first, "default --preset strong")
    wait_until("the keys are copied", lambda: state(first)["progress"]["percent"] > 0)
    freeze(last.process)
    wait_until("the key has no TTL", lambda: client.persist(renewed) or client.ttl(renewed) == -1)
    wait_until("the other key has expired", lambda: not client.exists(expired))
    last.process.send_signal(signal.SIGCONT)
    convert(first, "default --wait")
    assert (client.scard(renewed), client.exists(expired)) == (500, 0)


def test_conversion_without_room_gives_its_memory_back():
    with running(1, "--memory-limit", "16MB") as cluster:
        (node,) = cluster.nodes
        client = strong.client(node, 0)
        write(client, {f"key:{number}": "x" * 10_000 for number in range(3000)})
        line = "default --set engine=memory --set durability=none --wait"
        assert "--memory-limit" in refused(node, f"convert {line}")
        assert client.delete(*(f"key:{number}" for number in range(2900))) == 2900
        wait_until(
            "it fits", lambda: slipring("bucket", "convert", *line.split(), node=node, check=False).returncode == 0
        )
        assert client.dbsize() == 100


def test_value_that_is_too_large_for_a_cache_is_named():
    with running(1) as cluster:
        (node,) = cluster.nodes
        client = strong.client(node, 0)
        write(client, {"huge": "x" * 1_200_000, "small": "x"})
        convert(node, "default --preset cache --set max_bytes=1MiB")
        progress = lambda: slipring("bucket", "convert", "default", node=node).stdout
        wait_until("the progress names the key", lambda: '"huge" does not fit' in progress())
        client.delete("huge")
        convert(node, "default --wait")
        assert client.exists("small")


def test_schedule_saves_a_converted_bucket_at_once(tmp_path):
    with running(1) as cluster:
        (node,) = cluster.nodes
        client = strong.client(node, 0)
        fill(client)
        schedule(node, tmp_path)
        last = backup("status", node=node)["last"]["id"]
        convert(node, "default --preset strong --wait")
        wait_until("another backup ends", lambda: backup("status", node=node)["last"]["id"] != last)
        before = contents(client)
    with running(1, "--default-preset", "strong") as cluster:
        backup("restore", tmp_path, node=cluster.nodes[0])
        assert contents(strong.client(cluster.nodes[0], 0)) == before


def test_flush_scan_and_count_outlast_the_switch(three):
    client = strong.client(three.nodes[1], 0)

    def fill_and_flush(number):
        keys = [f"{number}:{index}" for index in range(20)]
        client.mset(dict.fromkeys(keys, 1))
        # Both read a single copy, which may lag.
        assert len(client.keys(f"{number}:*")) <= 20 and client.dbsize() <= 40
        assert client.flushdb() and client.exists(*keys) == 0

    with repeating(fill_and_flush):
        for preset in ["strong", "durable"] * 5:
            convert(three.nodes[0], f"default --preset {preset} --wait")


@pytest.mark.parametrize("preset", ["strong", "durable"])
def test_ttl_of_fields_never_passes_to_the_key(node, preset, tmp_path):
    client = create(node, f"fields-{preset} --preset {preset}")

    def export_and_import():
        slipring("export", str(tmp_path / "keys.jsonl"), "--bucket", f"fields-{preset}", node=node)
        client.delete("k")
        slipring("import", str(tmp_path / "keys.jsonl"), "--bucket", f"fields-{preset}", node=node)
        (tmp_path / "keys.jsonl").unlink()

    changes = [
        lambda: client.set("k", "v", keepttl=True),
        lambda: client.pipeline().set("k", "v", keepttl=True).execute(),
        lambda: client.pipeline().hlen("k").set("k", "v", keepttl=True).execute(),
        lambda: client.eval("return redis.call('SET', KEYS[1], 'v', 'KEEPTTL')", 1, "k"),
        lambda: client.copy("k", "{k}copy") and client.rename("{k}copy", "k"),
        export_and_import,
    ]
    for (index, change), expiry in itertools.product(enumerate(changes), [-1, 4_000_000_000_123]):
        client.delete("k")
        client.hset("k", "field", b"\xff" * 3)
        client.execute_command("HEXPIRE", "k", 3600, "FIELDS", 1, "field")
        if expiry > 0:
            client.pexpireat("k", expiry)
        change()
        assert client.pexpiretime("k") == expiry, index


@pytest.mark.parametrize(("copies", "options", "kept"), [(5, [], 5), (1, [], 3), (5, ["--set", "replicas=3"], 3)])
def test_preset_keeps_added_copies(node, copies, options, kept):
    name = f"copies-{copies}-{kept}"
    slipring("bucket", "create", name, "--preset", "durable", "--set", f"replicas={copies}", node=node)
    done = slipring("bucket", "convert", name, "--preset", "strong", *options, "--wait", "--json", node=node)
    assert json.loads(done.stdout)["policy"]["replicas"] == kept

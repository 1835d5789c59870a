"""Backups in a folder and their restore: all kinds of data, increments, moments, damage, interruptions and the schedule."""

import json
import random
import signal
import subprocess
import tarfile
import threading
import time

import pytest
import redis

from backups import backup, begin, contents, end, refusal, running, schedule_to_lost_folder, write
from conftest import ROOT, answered, http, is_passing, slipring, wait_until
from operated import metric
from purging import client, create, described

pytestmark = pytest.mark.feature_69
MIB = 1 << 20
FAR_MS = 9_000_000_000_000


def fill_with_all_types(bucket, is_strong):
    write(bucket, {f"text:{number}": f"value {number}" for number in range(300)})
    bucket.set(b"bytes\xff\x00\x01\x01", bytes(range(256)))
    bucket.set("", "")
    bucket.set("ends", "v", pxat=FAR_MS)
    bucket.set("deleted", "v")
    bucket.delete("deleted")
    bucket.incrby("counter", 40)
    bucket.incrby("counter", 2)
    bucket.hset("hash", mapping={f"field:{number}": number for number in range(700)})
    bucket.hincrby("hash", "field:1", 9)
    bucket.hdel("hash", "field:2")
    bucket.sadd("again", *range(300))
    bucket.delete("again")
    bucket.sadd("again", "only")
    bucket.zadd("{tag}scores", {f"member:{number}": number / 7 for number in range(400)})
    bucket.pexpireat("{tag}scores", FAR_MS)
    bucket.pfadd("estimate", *range(1000))
    if is_strong:
        bucket.rpush("list", *range(2000))
        for number in range(50):
            bucket.xadd("stream", {"number": number}, id=f"{number + 1}-0")
        bucket.xgroup_create("stream", "workers", "0")
        bucket.xreadgroup("workers", "first", {"stream": ">"}, count=3)


def edit_pages(bucket, step):
    """Small edits of a long string and of a hash, which format 2 saves as pages and splices."""
    bucket.set("long", bytes(range(256)) * 40, nx=True)
    bucket.setrange("long", 4090 + 20_000 * step, f"edit {step} on two pages")
    bucket.setrange("long", step, "x")
    bucket.hset("hash", "field:300", step)


def random_values(count, size, seed=1):
    rng = random.Random(seed)
    return {f"key:{number}": rng.randbytes(size) for number in range(count)}


@pytest.fixture(scope="module")
def lone():
    with running(1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def node():
    with running(1) as cluster:
        yield cluster.nodes[0]


def test_restore_brings_all_buckets_to_another_size(tmp_path):
    with running(3) as source, running(2) as target:
        old, new = source.nodes[0], target.nodes[1]
        slipring("bucket", "create", "gap", "--preset", "durable", node=old)
        slipring("bucket", "delete", "gap", "--yes", node=old)
        create([old], "strong", "--preset", "strong")
        create([old], "sharded", "--preset", "strong", "--set", "shards=4")
        create([old], "siblings", "--set", "on_conflict=siblings")
        names = ["default", "strong", "sharded"]
        for name in names:
            fill_with_all_types(client(old, name), name != "default")
        tag = http(old, "PUT", "/v1/kv/siblings/both", data=b"")[2]["etag"]
        for value in (b"one", b"two"):
            assert http(old, "PUT", "/v1/kv/siblings/both", "-H", f"If-Match: {tag}", data=value)[0] == 204
        client(old, "cache").set("cached", "v")
        slipring("queue", "send", "jobs", "first", node=old)
        slipring("names", "put", "ada", "lovelace", node=old)
        lock = lambda node, name: json.loads(http(node, "POST", f"/v1/locks/{name}", data=b'{"ttl_ms": "1h"}')[1])[
            "token"
        ]
        token = max(lock(old, f"lock{number}") for number in range(20))
        client(old).execute_command("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+get")

        taken = backup("create", tmp_path, node=old)
        assert backup("verify", tmp_path)["good"] == [taken["id"]]
        restored = backup("restore", tmp_path, node=new)

        assert all(bucket["number"] == bucket["saved_number"] for bucket in restored["buckets"])
        policies = lambda node: json.loads(http(node, "GET", "/v1/buckets")[1])["buckets"]
        assert [(one["name"], one["policy"]) for one in policies(new)] == [
            (one["name"], one["policy"]) for one in policies(old)
        ]
        for name in names:
            bucket = client(new, name)
            assert contents(bucket) == contents(client(old, name))
            assert (bucket.incr("counter"), bucket.hincrby("hash", "field:1", 1), bucket.hlen("hash")) == (43, 11, 699)
            assert bucket.delete("hash") == bucket.hset("hash", "new", 1) == bucket.hlen("hash") == 1
        assert client(new, "strong").xpending("stream", "workers")["pending"] == 3
        assert {"one", "two"} <= set(slipring("get", "both", "--bucket", "siblings", node=new).stdout.split())
        assert client(new, "cache").dbsize() == 0
        assert "first" in slipring("queue", "receive", "jobs", node=new).stdout
        assert "lovelace" in slipring("names", "get", "ada", node=new).stdout
        assert slipring("names", "put", "ada", "byron", node=new, check=False).returncode == 1
        slipring("names", "put", "grace", "hopper", node=new)
        assert lock(new, "later") > token
        assert restored["users"] == ["reader"]
        assert client(new, username="reader", password="secret").get("text:1") == b"value 1"


@pytest.mark.parametrize("number", [1, 2, 3])
def test_backups_of_all_formats_are_restored(node, tmp_path, number):
    """Each archive has an encrypted chain of two buckets with all types: a full backup, and an increment that continues the log."""
    with tarfile.open(ROOT / "tests" / "formats" / "backups" / f"{number}.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    target = (tmp_path / "target", "--key-file", tmp_path / "key")
    assert len(backup("verify", *target)["good"]) == 2
    backup("restore", *target, node=node)
    for name, preset in (("default", "durable"), ("strong", "strong")):
        (expected,) = create([node], f"{name}-again", "--preset", preset)
        fill_with_all_types(expected, preset == "strong")
        for step in range(2) if number >= 2 else ():
            edit_pages(expected, step)
        assert contents(client(node, name)) == contents(expected)


def test_held_upgrade_keeps_the_forms_of_the_last_release(tmp_path):
    held, finished = tmp_path / "held", tmp_path / "finished"
    with running(1, "--hold-upgrade") as cluster:
        [node] = cluster.nodes
        (db,) = create([node], "strong", "--preset", "strong")
        db.sadd("numbers", *range(400))
        plain_bytes = db.memory_usage("numbers")
        assert backup("create", held, node=node)["format"] == 2

        slipring("upgrade", "finish", node=node)
        wait_until("it has finished", lambda: (node.data / "format").read_text() == "4\n")
        assert db.memory_usage("numbers") == plain_bytes
        db.sadd("numbers", 400)
        assert db.memory_usage("numbers") < plain_bytes / 3
        assert backup("create", finished, node=node)["format"] == 3

    with running(1, "--hold-upgrade") as cluster:
        [node] = cluster.nodes
        assert "has not finished its upgrade" in refusal("restore", finished, node=node)
        backup("restore", held, node=node)
        assert client(node, "strong").scard("numbers") == 400


def test_increment_writes_only_the_differences(node, tmp_path):
    bucket, values = client(node), random_values(5000, 100)
    write(bucket, values)
    full = backup("create", tmp_path, node=node)
    before = contents(bucket)
    write(bucket, random_values(40, 100, seed=2))
    bucket.delete(*list(values)[100:110])
    increment = backup("create", tmp_path, node=node)
    assert (full["increment"], increment["increment"], increment["chain"]) == (0, 1, full["chain"])
    assert 0 < increment["written_bytes"] < full["written_bytes"] / 20
    assert backup("create", tmp_path, node=node)["written_bytes"] == 0

    backup("restore", tmp_path, "--bucket", "default", "--as", "now", node=node)
    backup("restore", tmp_path, "--bucket", "default", "--as", "then", "--backup", full["id"], node=node)
    assert contents(client(node, "now")) == contents(bucket) and contents(client(node, "then")) == before
    assert "has 4990 keys" in refusal("restore", tmp_path, node=node)

    second = backup("create", tmp_path, "--full", node=node)
    assert len(backup("prune", tmp_path, "--keep", 1, "--dry-run")["removed"]) == 3
    assert len(backup("list", tmp_path)["backups"]) == 4 and not backup("prune", tmp_path, "--keep", 2)["removed"]
    assert len(backup("prune", tmp_path, "--keep", 1)["removed"]) == 3
    assert backup("verify", tmp_path)["good"] == [second["id"]]
    assert [folder.name for folder in (tmp_path / "data").iterdir()] == [second["chain"]]


def test_strong_bucket_returns_to_any_covered_moment(node, tmp_path):
    (bucket,) = create([node], "ledger", "--preset", "strong", "--set", "shards=2")
    bucket.rpush("list", *range(1000))
    backup("create", tmp_path, node=node)
    moments = []
    for number in range(3):
        bucket.delete("list")
        bucket.rpush("list", *range(500 - 100 * number))
        write(bucket, {f"key:{key}": str(number) for key in range(10 - number)})
        bucket.delete(f"key:{10 - number}")
        time.sleep(0.02)
        moments.append((int(time.time() * 1000), contents(bucket)))
        time.sleep(0.02)
    bucket.flushdb()
    backup("create", tmp_path, node=node)
    for number, (moment, expected) in enumerate(moments):
        backup("restore", tmp_path, "--bucket", "ledger", "--as", f"then{number}", "--at", moment, node=node)
        assert contents(client(node, f"then{number}")) == expected
    assert "can be restored to any moment" in end(begin("list", tmp_path))[0]
    assert "nearest one" in refusal(
        "restore", tmp_path, "--bucket", "ledger", "--at", "2020-01-01T00:00:00Z", node=node
    )
    assert "only a strong bucket" in refusal(
        "restore", tmp_path, "--bucket", "default", "--at", moments[0][0], node=node
    )


def flip(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 4
    path.write_bytes(data)


def cut(path):
    path.write_bytes(path.read_bytes()[:-70])


@pytest.mark.parametrize(
    ("folder", "damage", "cause"),
    [
        ("data/*/*", flip, "wrong checksum"),
        ("data/*/*", cut, "was written with"),
        ("data/*/*", lambda path: path.unlink(), "is missing"),
        ("manifests/*", flip, "wrong checksum"),
        ("manifests/*", cut, "cut short"),
    ],
)
def test_damage_is_named_with_its_file(lone, tmp_path, folder, damage, cause):
    write(client(lone), random_values(100, 100))
    taken = backup("create", tmp_path, node=lone)
    (path,) = tmp_path.glob(folder)
    damage(path)
    for messages in (
        refusal("verify", tmp_path),
        refusal("restore", tmp_path, "--bucket", "default", "--as", "copy", node=lone),
    ):
        assert str(path) in messages and cause in messages
    if backup("status", node=lone)["restores"]:
        assert "NOT ENDED" in messages and "NOT ENDED" in slipring("status", node=lone).stdout
        assert metric(lone, "restores_unfinished") == 1 and "has not ended" in refusal("create", tmp_path, node=lone)
        assert backup("abandon", node=lone)["restores"] == []
        slipring("bucket", "delete", "copy", "--yes", node=lone)
    output, messages = end(begin("create", tmp_path, "--json", node=lone))
    again = json.loads(output)
    assert str(path) in messages and again["chain"] != taken["chain"]
    assert backup("verify", tmp_path, "--backup", again["id"])["good"] == [again["id"]]


def test_encrypted_backup_needs_its_key(lone, tmp_path):
    target, key, other = tmp_path / "target", tmp_path / "key", tmp_path / "other"
    key.write_text("ab" * 32 + "\r\n")
    other.write_text("cd" * 32)
    secret = random.Random(3).randbytes(2000)
    client(lone).set("secret", secret)
    backup("create", target, "--key-file", key, node=lone)
    files = [path for path in target.rglob("*") if path.is_file()]
    assert not any(secret[:16] in path.read_bytes() or b"default" in path.read_bytes() for path in files)
    assert all(path.stat().st_mode & 0o077 == 0 for path in files)
    beside = ("--bucket", "default", "--as", "opened")
    assert "another key" in refusal("restore", target, *beside, "--key-file", other, node=lone)
    assert "--key-file" in refusal("verify", target) and "--key-file" in refusal("create", target, node=lone)
    assert len(backup("list", target)["backups"]) == 1
    assert "another key" in refusal("list", target, "--key-file", other)
    backup("restore", target, *beside, "--key-file", key, node=lone)
    assert client(lone, "opened").get("secret") == secret
    slipring("bucket", "delete", "opened", "--yes", node=lone)


QUORUM_CLUSTER = ("--default-preset", "durable", "--databases", "0")
STRONG_CLUSTER = ("--default-preset", "strong", "--databases", "16")


@pytest.mark.parametrize(("old", "new"), [(QUORUM_CLUSTER, STRONG_CLUSTER), (STRONG_CLUSTER, QUORUM_CLUSTER)])
def test_empty_buckets_get_their_saved_kinds_and_numbers(tmp_path, old, new):
    def labels(node):
        buckets = [described(node, name) for name in ("default", "cache", "shop")]
        return [(bucket["number"], bucket["policy"]) for bucket in buckets]

    with running(1, *old) as cluster:
        (node,) = cluster.nodes
        create([node], "shop", "--preset", "strong", "--number", "2")[0].rpush("orders", "first")
        answered(lambda: client(node).set("key", "saved"))
        backup("create", tmp_path, node=node)
        saved = labels(node)
    with running(1, *new) as cluster:
        (node,) = cluster.nodes
        (early,) = create([node], "early", "--number", "2")
        own = described(node, "default")
        for bucket, cause in ((client(node), "has 1 keys"), (early, "now belongs to early")):
            answered(lambda bucket=bucket: bucket.set("key", "precious"))
            assert cause in refusal("restore", tmp_path, node=node)
            assert bucket.getdel("key") == b"precious" and described(node, "default") == own
        restored = backup("restore", tmp_path, node=node)
        assert restored["converted"] == ["default"] and restored["renumbered"]["early"] > 16
        assert labels(node) == saved
        assert client(node).get("key") == b"saved" and client(node, "shop").lpop("orders") == b"first"


def test_restore_names_what_the_target_lacks(lone, tmp_path):
    backup("create", tmp_path, node=lone)
    assert "has no bucket absent" in refusal("restore", tmp_path, "--bucket", "absent", node=lone)
    assert "no finished backup" in refusal("restore", tmp_path / "absent", node=lone)


def test_only_an_administrator_takes_backups(node, tmp_path):
    client(node).execute_command("ACL", "SETUSER", "worker", "on", ">secret", "~*", "+@all", "-acl")
    (node.folder / "password").write_text("secret")
    login = {"SLIPRING_USER": "worker", "SLIPRING_PASSWORD_FILE": str(node.folder / "password")}
    for command in (["create", tmp_path], ["schedule", tmp_path, "--every", "1h"], ["abandon"]):
        assert "worker" in refusal(*command, node=node, variables=login)
    assert not list(tmp_path.iterdir())


def test_schedule_takes_backups_and_reports_failures(node, tmp_path):
    target = tmp_path / "volume"
    client(node).set("key", "v")
    assert "is missing" in refusal("schedule", target, "--every", "1s", node=node)
    assert backup("status", node=node)["schedule"] is None
    schedule_to_lost_folder(target, "1s", node)
    wait_until("it fails", lambda: "is missing" in slipring("status", node=node).stdout)
    assert metric(node, "backup_failing") == 1
    target.unlink()
    target.mkdir()
    wait_until("two are taken", lambda: len(backup("list", target)["backups"]) >= 2)
    state = backup("status", node=node)
    assert state["failure"] is None and state["last"]["target"] == str(target)
    assert metric(node, "backup_interval_seconds") == 1 and metric(node, "backup_age_seconds") < 60
    assert backup("schedule", "--off", node=node)["schedule"] is None
    assert "absolute path" in refusal("schedule", "relative", "--every", "1h", node=node)


def test_interrupted_backup_and_restore_continue(node, tmp_path):
    (strong,) = create([node], "strong", "--preset", "strong")
    values = random_values(3000, 16 * 1024) | {"large": bytes(16 * MIB)}
    for bucket in (client(node), strong):
        write(bucket, values)
    files = lambda: sum(len(path.read_text().split('"hash"')) - 1 for path in tmp_path.glob("unfinished/2*"))

    def interrupt(process, has_progress):
        """The process runs in short steps, so it cannot end unseen."""
        while True:
            process.send_signal(signal.SIGSTOP)
            if has_progress():
                break
            process.send_signal(signal.SIGCONT)
            time.sleep(0.02)
            assert process.poll() is None, process.communicate()
            process.send_signal(signal.SIGSTOP)
            time.sleep(0.1)
        process.kill()
        process.communicate()

    interrupt(begin("create", tmp_path, node=node), lambda: files() >= 3)
    assert backup("list", tmp_path)["backups"] == []
    values |= {key: b"later" for key in list(values)[:20]}
    write(client(node), values)
    write(strong, values)
    taken = backup("create", tmp_path, node=node)
    assert taken["increment"] == 0 and taken["written_bytes"] < taken["total_bytes"] - 10 * MIB
    assert backup("list", tmp_path)["unfinished"] == []

    for source in ("default", "strong"):
        restore = ("restore", tmp_path, "--bucket", source, "--as", f"{source}-copy")
        interrupt(
            begin(*restore, node=node),
            lambda: any(one["done"] > 0.1 for one in backup("status", node=node)["restores"]),
        )
        copy = client(node, f"{source}-copy")
        if source == "strong":
            with pytest.raises(redis.ResponseError, match="a restore is filling"):
                copy.get("large")
        (rest,) = backup(*restore, node=node)["buckets"]
        assert rest["is_continued"] and rest["keys"] < len(values)
        assert copy.dbsize() == len(values) and all(copy.get(key) == value for key, value in values.items())


def test_full_target_is_named_and_the_backup_continues(node, tmp_path):
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=10m", "slipring-test", tmp_path], check=False).returncode:
        pytest.skip("a small file system needs root")
    try:
        write(client(node), random_values(200, 100 * 1024))
        messages = refusal("create", tmp_path, node=node)
        assert f"cannot write {tmp_path}/data/" in messages and "No space left" in messages
        assert backup("list", tmp_path)["backups"] == []
        subprocess.run(["mount", "-o", "remount,size=64m", tmp_path], check=True)
        assert backup("verify", tmp_path, "--backup", backup("create", tmp_path, node=node)["id"])["good"]
    finally:
        subprocess.run(["umount", "-l", tmp_path], check=False)


class Writers:
    """Clients that write through all nodes until they are stopped."""

    def __init__(self, nodes):
        self.clients = {name: [client(node, name) for node in nodes] for name in ("default", "bank")}
        self.acknowledged, self.transfers, self.failures, self.is_over = [], [], [], False
        self.threads = [threading.Thread(target=self.run, args=(work,)) for work in (self.write, self.transfer)]
        for thread in self.threads:
            thread.start()

    def run(self, work):
        number = 0
        while not self.is_over:
            number += 1
            try:
                work(number)
            except (redis.RedisError, OSError) as error:
                if not is_passing(error) and not isinstance(error, redis.ResponseError):
                    self.failures.append(error)

    def write(self, number):
        random.choice(self.clients["default"]).set(f"written:{number}", number)
        self.acknowledged.append(number)

    def transfer(self, number):
        transaction = random.choice(self.clients["bank"]).pipeline()
        one, other = random.sample(range(200), 2)
        transaction.incrby(f"account:{one}", 5).decrby(f"account:{other}", 5).rpush(
            "journal", f"{number} {one} {other}"
        )
        transaction.execute()
        self.transfers.append(number)

    def stop(self):
        self.is_over = True
        for thread in self.threads:
            thread.join()


def test_backup_under_kills_has_every_acknowledged_write(tmp_path):
    with running(3, "--membership", "local") as source:
        create(source.nodes, "bank", "--preset", "strong")
        ballast = random_values(6000, 4096)
        for name in ("default", "bank"):
            write(client(source.nodes[0], name), ballast)
        writers, kills, backups = Writers(source.nodes), 0, []
        try:
            wait_until("both write", lambda: len(writers.acknowledged) > 100 and len(writers.transfers) > 100)
            while kills < 6:
                # This node misses writes, and the backup begins before it has caught up.
                late = source.nodes[len(backups) % 3]
                late.kill()
                count = len(writers.acknowledged)
                wait_until("writes go on", lambda count=count: len(writers.acknowledged) > count + 100)
                late.start()
                before = (list(writers.acknowledged), list(writers.transfers))
                process = begin("create", tmp_path, "--json", *(["--full"] if len(backups) % 2 == 0 else []), node=late)
                wait_until(
                    "it runs",
                    lambda process=process: list(tmp_path.glob("unfinished/2*")) or process.poll() is not None,
                )
                for victim in (late, source.nodes[(len(backups) + 1) % 3]):
                    if process.poll() is None:
                        victim.kill()
                        kills += 1
                        time.sleep(0.5)
                        victim.start()
                backups.append((json.loads(end(process)[0])["id"], before))
        finally:
            writers.stop()
        assert not writers.failures
    with running(5) as target:
        node = target.nodes[4]
        for number, (identity, (written, transfers)) in enumerate(backups):
            for name in ("default", "bank"):
                process = begin(
                    "restore", tmp_path, "--backup", identity, "--bucket", name, "--as", f"{name}{number}", node=node
                )
                if number == 0:
                    time.sleep(0.5)
                    target.nodes[1].kill()
                    target.nodes[1].start()
                end(process)
            values, bank = client(node, f"default{number}"), client(node, f"bank{number}")
            assert values.mget([f"written:{key}" for key in written]) == [b"%d" % key for key in written]
            assert all(bucket.get(key) == ballast[key] for bucket in (values, bank) for key in list(ballast)[::20])
            journal, balances = [tuple(map(int, line.split())) for line in bank.lrange("journal", 0, -1)], [0] * 200
            assert set(transfers) <= {transfer for transfer, _, _ in journal}
            for _, one, other in journal:
                balances[one] += 5
                balances[other] -= 5
            assert [int(value or 0) for value in bank.mget([f"account:{key}" for key in range(200)])] == balances

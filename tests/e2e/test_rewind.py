"""`slipring backup rewind` returns a running cluster to a moment, and can be taken back."""

import contextlib
import datetime
import itertools
import json
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import blobs
import holding_target
import operator_run
import strong
from backups import backup, contents, running
from conftest import answered, http, slipring, wait_until
from holding_target import NODES, URL
from operator_run import TargetCluster, is_filling
from purging import client, create
from test_backup_gaps import load_function
from test_backup_moments import flood, quiet_moment, wait_until_covered
from test_databases import numbers
from test_room import RESERVE, SmallDisks
from wire import NO_ARRAY, OK, Wire, error_of

pytestmark = pytest.mark.feature_69


def rewind(node, *words):
    """Runs the command without a terminal."""
    return operator_run.end(operator_run.begin(node, ["backup", "rewind", *words], {}))


def done(outcome):
    assert outcome.is_done, outcome.text
    return outcome.text


def refused(outcome):
    assert not outcome.is_done, outcome.text
    return outcome.text


def schedule(node, *target):
    """The short interval makes the archive store its entries every two seconds."""
    backup("schedule", *target, "--every", "2s", "--keep", 1000, node=node)
    wait_until("a backup ends", lambda: backup("status", node=node)["last"])


def covered_moment(*target):
    moment = quiet_moment()
    wait_until_covered(moment, *target)
    return moment


def fencing_token(node):
    return int(slipring("lock", "--node", f"http://{node.http}", "job", "--", "printenv", "SLIPRING_LOCK_TOKEN").stdout)


def queued(node):
    return json.loads(http(node, "GET", "/v1/queues/mails")[1])["waiting"]


@pytest.fixture
def node():
    with running(1, "--profile", "redis") as cluster:
        yield cluster.nodes[0]


def test_rewind_returns_to_just_before_a_flush(node, tmp_path):
    schedule(node, tmp_path)
    database = client(node)
    database.pipeline(transaction=False).set("first", 1).set("last", 2).flushall().set("later", 3).execute()
    (flush,) = backup("rewind", "--list", node=node)["changes"]
    assert "--list" in refused(rewind(node, "--before", str(flush["epoch"] + 1000), "--yes"))
    done(rewind(node, "--before", str(flush["epoch"]), "--bucket", "default", "--yes"))
    assert sorted(database.keys()) == [b"first", b"last"]
    assert backup("rewind", "--list", node=node)["changes"][-1]["author"]["change"].startswith("rewind default to 20")


class Mistake:
    """A strong and a quorum bucket that were overwritten after `moment`, and a target that can hold a rewind."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.target = cluster.target
        self.nodes = cluster.nodes
        create(self.nodes, "carts")
        self.write("good")
        done(self.run("backup", "schedule", URL, "--every", "2s", "--keep", 1000))
        wait_until("a backup ends", lambda: self.target.backups)
        self.moment = quiet_moment()
        # No later backup must be needed, but one shows that the archive has passed the moment.
        wait_until("another begins", lambda: self.target.backups[-1].started_ms > self.moment + 1000)
        self.write("bad")
        self.command = ("backup", "rewind", "--to", self.moment, "--yes")

    def write(self, value):
        for name in ("default", "carts"):
            answered(lambda name=name: client(self.nodes[0], name).set("key", value))

    def values(self):
        """The values of both buckets through each running node."""
        nodes = [node for node in self.nodes if node.process.poll() is None]
        clients = [client(node, name) for node in nodes for name in ("default", "carts")]
        return {answered(lambda one=one: one.get("key")) for one in clients}

    def run(self, *words):
        return operator_run.end(operator_run.begin(self.nodes[0], words, self.target.variables("operator")))

    @contextlib.contextmanager
    def filling(self):
        """The process of a rewind whose first file is withheld until the block ends."""
        hold = self.target.hold(NODES, "GET", "data")
        process = operator_run.begin(self.nodes[0], self.command, {})
        try:
            wait_until("the rewind begins", lambda: is_filling(self.nodes[0]) or process.poll() is not None)
            assert process.poll() is None, operator_run.end(process).text
            wait_until("a node reads a file", hold.reached.is_set)
            yield process
        except BaseException:
            process.kill()
            raise
        finally:
            hold.released.set()


@contextlib.contextmanager
def mistaken(size):
    with holding_target.serving() as target, contextlib.closing(TargetCluster(size, target)) as cluster:
        strong.wait_until_whole(cluster)
        yield Mistake(cluster)


def test_each_kind_of_data_returns_from_an_encrypted_schedule_and_comes_back(node, tmp_path):
    (tmp_path / "key").write_text("ab" * 32)
    target = (tmp_path, "--key-file", tmp_path / "key")
    app = client(node)
    (carts,) = create([node], "carts")
    for bucket in (app, carts):
        bucket.set("session", "ada", ex=86_400)
        bucket.hset("user", mapping={"name": "Ada", "town": "London"})
        bucket.sadd("tags", *range(1000))
        bucket.zadd("scores", {"ada": 1.5})
    load_function(app, "good")
    slipring("queue", "send", "mails", "first", node=node)
    blobs.put(node, "photo", blobs.content(200_000))
    tokens = [fencing_token(node)]
    schedule(node, *target)
    # Only the archived logs need to have these.
    app.rpush("jobs", "a", "b")
    app.xadd("events", {"kind": "login"})
    app.pexpire("jobs", 86_400_000)
    slipring("queue", "send", "mails", "second", node=node)

    def seen():
        return contents(app), contents(carts), app.fcall("greet", 0), queued(node)

    good = seen()
    moment = covered_moment(*target)
    app.flushall()
    app.set("later", "write")
    load_function(app, "bad")
    slipring("queue", "send", "mails", "third", node=node)
    blobs.put(node, "photo", b"overwritten")
    tokens.append(fencing_token(node))
    bad = seen()

    zoned = datetime.datetime.fromtimestamp(moment / 1000, datetime.timezone(datetime.timedelta(hours=-7)))
    plan = refused(rewind(node, "--to", zoned.isoformat()))
    assert all(name in plan for name in ("default", "carts", "queues", "locks", "blobs", "--yes")), plan
    assert seen() == bad
    done(rewind(node, "--to", zoned.isoformat(), "--yes"))
    assert seen() == good
    # The plan has said that it leaves blobs alone.
    assert blobs.get(node, "photo") == b"overwritten"
    tokens.append(fencing_token(node))
    app.set("since", "the rewind")
    done(rewind(node, "--undo"))
    assert seen() == bad
    tokens.append(fencing_token(node))
    assert "add --yes" in refused(rewind(node, "--finish"))
    done(rewind(node, "--finish", "--yes"))
    assert seen() == bad and blobs.get(node, "photo") == b"overwritten"
    tokens.append(fencing_token(node))
    assert tokens == sorted(set(tokens))


def test_names_and_numbers_are_those_of_the_moment(node, tmp_path):
    for name in ("kept", "deleted"):
        create([node], name, "--preset", "strong")[0].set("name", name)
    client(node).set("name", "default")
    schedule(node, tmp_path)
    then = numbers(node)
    moment = covered_moment(tmp_path)
    slipring("bucket", "delete", "deleted", "--yes", node=node)
    slipring("bucket", "rename", "kept", "deleted", node=node)
    client(node).swapdb(0, then["kept"])
    # The first write to a reserved database creates its bucket.
    strong.client(node, 5).set("name", "newer")
    now = numbers(node)

    assert "deleted" in refused(rewind(node, "--to", moment, "--bucket", "deleted", "--yes"))
    assert "db5" in refused(rewind(node, "--to", moment, "--bucket", "db5", "--yes"))
    assert numbers(node) == now
    assert "db5" in done(rewind(node, "--to", moment, "--yes"))
    assert numbers(node) == then | {"db5": 5}
    for name in ("default", "kept", "deleted"):
        assert strong.client(node, then[name]).get("name") == name.encode()
    # A new bucket in its place would repeat revisions, so the reserved database is emptied.
    assert strong.client(node, 5).get("name") is None
    assert "db5" in done(rewind(node, "--undo"))
    assert numbers(node) == now and strong.client(node, 5).get("name") == b"newer"


def test_fencing_tokens_rise_in_a_database_that_was_first_used_after_the_moment(node, tmp_path):
    def token(name):
        strong.client(node, 5).set("key", "used")
        status, body = http(node, "POST", f"/v1/locks/{name}?bucket=db5", data=b'{"ttl_ms": 60000}')[:2]
        assert status in (200, 201), body
        return int(json.loads(body)["token"])

    schedule(node, tmp_path)
    moment = covered_moment(tmp_path)
    before = token("first")
    done(rewind(node, "--to", moment, "--yes"))
    assert token("second") > before


def test_caches_global_buckets_and_audit_logs_are_left_alone(node, tmp_path):
    (logins,) = create([node], "logins", "--set", "scope=global")
    cache = client(node, "cache")
    slipring("log", "append", "events", "before", node=node)
    schedule(node, tmp_path)
    moment = covered_moment(tmp_path)
    for bucket in (client(node), logins, cache):
        bucket.set("key", "later")
    slipring("log", "append", "events", "later", node=node)
    plan = done(rewind(node, "--to", moment, "--yes"))
    assert "logins" in plan and "cache" in plan
    assert [bucket.get("key") for bucket in (client(node), logins, cache)] == [None, b"later", b"later"]
    assert "later" in slipring("log", "get", "events", "1", node=node).stdout
    done(rewind(node, "--finish", "--yes"))
    assert "global" in refused(rewind(node, "--to", moment, "--bucket", "logins", "--yes"))


def test_wrong_moments_change_nothing(node, tmp_path):
    client(node).set("key", "live")
    early = quiet_moment()
    assert "schedule" in refused(rewind(node, "--to", early, "--yes"))
    schedule(node, tmp_path)
    moment = covered_moment(tmp_path)
    before = numbers(node)
    assert "future" in refused(rewind(node, "--to", moment + 3_600_000, "--yes"))
    assert "default" in refused(rewind(node, "--to", early - 3_600_000, "--yes"))
    local = datetime.datetime.fromtimestamp(moment / 1000, datetime.UTC).replace(tzinfo=None).isoformat()
    zoneless = slipring("backup", "rewind", "--to", local, "--yes", node=node, check=False)
    assert zoneless.returncode != 0 and "zone" in zoneless.stderr
    assert numbers(node) == before and client(node).get("key") == b"live"
    # None of them has begun a rewind that would block this one.
    done(rewind(node, "--to", moment, "--yes"))


def test_moment_in_a_gap_changes_nothing(node, tmp_path):
    """Without a schedule, a shard keeps only the last 64 MiB of its log."""
    bucket = client(node)
    schedule(node, tmp_path)
    backup("schedule", "--off", node=node)
    # The last round of the archiver would go on for as long as it finds new writes.
    time.sleep(3)
    flood(bucket, 150)
    lost = quiet_moment()
    flood(bucket, 150)
    bucket.flushdb()
    bucket.set("key", "live")
    schedule(node, tmp_path)

    def has_gap():
        return any(gap["from_ms"] < lost < gap["until_ms"] for gap in backup("list", tmp_path)["gaps"])

    wait_until("the list shows the gap", has_gap)
    assert "default" in refused(rewind(node, "--to", lost, "--yes"))
    assert bucket.keys() == [b"key"]
    done(rewind(node, "--to", covered_moment(tmp_path), "--yes"))


@pytest.mark.parametrize("preset, count", [("durable", 130), ("strong", 70)])
def test_rewind_without_room_for_a_second_copy_leaves_the_data_whole(tmp_path, preset, count):
    with contextlib.closing(SmallDisks(1, (*RESERVE, "--default-preset", preset))) as cluster:
        (node,) = cluster.nodes
        bucket = client(node)
        values = random.Random(1)
        for number in range(count):
            bucket.set(number, values.randbytes(200_000))
        create([node], "ledger", "--preset", "strong")
        schedule(node, tmp_path)
        moment = covered_moment(tmp_path)
        bucket.set("key", "live")
        live = contents(bucket)
        message = refused(rewind(node, "--to", moment, "--yes"))
        assert "room" in message and contents(bucket) == live
        # The hidden copy must not keep the disk full.
        rewind(node, "--undo")
        with contextlib.closing(Wire(node.redis_port)) as wire:
            wait_until("clients can write", lambda: wire.ask("SET", "more", "x" * 100_000) == OK)


def test_second_rewind_waits_for_the_end_of_the_first():
    with mistaken(1) as mistake:
        other = ("backup", "rewind", "--to", mistake.moment + 1, "--yes")
        with mistake.filling() as process:
            assert "--undo" in refused(mistake.run(*other))
            assert mistake.values() == {b"bad"}
        done(operator_run.end(process))
        assert mistake.values() == {b"good"}
        mistake.write("new")
        for command in (other, mistake.command):
            assert "--finish" in refused(mistake.run(*command))
        assert mistake.values() == {b"new"}
        done(mistake.run("backup", "rewind", "--finish", "--yes"))
        refused(mistake.run("backup", "rewind", "--undo"))
        assert mistake.values() == {b"new"}
        done(mistake.run(*other))
        assert mistake.values() == {b"good"}


def test_buckets_keep_their_kinds_names_and_numbers_while_a_rewind_fills():
    with mistaken(1) as mistake:
        (node,) = mistake.nodes
        before = numbers(node)
        with mistake.filling() as process:
            for line in ("convert carts --preset strong --wait", "rename carts other", "delete carts --yes"):
                assert "rewind" in refused(mistake.run("bucket", *line.split()))
            with contextlib.closing(Wire(node.redis_port)) as wire:
                assert "rewind" in error_of(wire.ask("SWAPDB", 0, before["carts"]))
                assert numbers(node) == before and mistake.values() == {b"bad"}
                assert wire.ask("FLUSHALL") == OK
        done(operator_run.end(process))
        assert numbers(node) == before and mistake.values() == {b"good"}


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_killed_rewind_resumes_or_is_cancelled(is_cancelled):
    with mistaken(1) as mistake:
        (node,) = mistake.nodes
        with mistake.filling() as process:
            process.kill()
            process.communicate()
            node.kill()
            node.start()
            assert "rewind" in done(mistake.run("backup", "status"))
            assert mistake.values() == {b"bad"}
            if is_cancelled:
                done(mistake.run("backup", "rewind", "--undo"))
        if is_cancelled:
            done(mistake.run("bucket", "convert", "carts", "--preset", "strong", "--wait"))
            assert mistake.values() == {b"bad"}
        # Unless it was cancelled, the rewind goes on by itself, and may switch before the command returns.
        outcome = mistake.run(*mistake.command)
        assert outcome.is_done or not is_cancelled and "has switched already" in outcome.text, outcome.text
        assert mistake.values() == {b"good"}
        node.kill()
        node.start()
        assert mistake.values() == {b"good"}
        done(mistake.run("backup", "rewind", "--undo"))
        assert mistake.values() == {b"bad"}


def test_dead_node_delays_a_rewind_at_most():
    with mistaken(3) as mistake:
        dead = mistake.nodes[2]
        with mistake.filling() as process:
            dead.kill()
            assert mistake.values() == {b"bad"}
        # The rewind either switches without the node, or tells the operator that it waits.
        assert "rewind" in process.stderr.readline() or process.wait() == 0
        dead.start()
        done(operator_run.end(process))
        assert mistake.values() == {b"good"}
        done(mistake.run("backup", "rewind", "--undo"))
        assert mistake.values() == {b"bad"}


def test_rewind_during_a_conversion_names_it():
    """The conversion cannot end while the node is dead."""
    with mistaken(3) as mistake:
        dead = mistake.nodes[2]
        create(mistake.nodes, "large")[0].mset({f"{{large}}{number}": number for number in range(5000)})
        done(mistake.run("bucket", "convert", "large", "--preset", "strong"))
        dead.kill()
        assert "conver" in refused(mistake.run(*mistake.command))
        assert mistake.values() == {b"bad"}
        dead.start()
        done(mistake.run("bucket", "convert", "large", "--wait"))
        done(mistake.run(*mistake.command))
        assert mistake.values() == {b"good"}


def test_clients_keep_their_connections_and_no_write_is_lost():
    """Each acknowledged write is in the replaced bucket, or in the one that has returned."""
    with mistaken(3) as mistake, contextlib.ExitStack() as stack:
        connect = lambda node, number: stack.enter_context(contextlib.closing(Wire(node.redis_port, number)))
        places = list(itertools.product(mistake.nodes, [0, numbers(mistake.nodes[0])["carts"]]))
        acknowledged = {place: [] for place in places}
        is_over = threading.Event()

        def keep_writing(place, wire):
            for count in itertools.count():
                reply = wire.ask("SADD", f"set{place[0].index}", count)
                if reply == 1:
                    acknowledged[place].append(count)
                assert reply == 1 or error_of(reply).startswith(("NOREPLICAS", "UNKNOWN")), reply
                assert reply == 1 or "restore" not in error_of(reply), "a leader must wait until it knows of the switch"
                if is_over.wait(0.01):
                    return

        def wait_for_writes():
            counts = {place: len(acknowledged[place]) for place in places}
            wait_until("each client writes", lambda: all(len(acknowledged[one]) > counts[one] + 2 for one in places))

        def stored():
            read = lambda node, number: strong.client(node, number).smembers(f"set{node.index}")
            return {place: sorted(map(int, answered(lambda place=place: read(*place)))) for place in places}

        watcher, waiter = connect(mistake.nodes[1], 0), connect(mistake.nodes[2], 0)
        assert watcher.ask("WATCH", "key") == OK
        waiter.send("BLPOP", "jobs", 0)
        with ThreadPoolExecutor(len(places)) as pool:
            writers = [pool.submit(keep_writing, place, connect(*place)) for place in places]
            try:
                wait_for_writes()
                done(mistake.run(*mistake.command))
                wait_for_writes()
            finally:
                is_over.set()
                for writer in writers:
                    writer.result()
        assert [watcher.ask(*line.split()) for line in ("MULTI", "SET key stale", "EXEC")][-1] == NO_ARRAY
        assert watcher.ask("GET", "key") == b"good" and watcher.ask("RPUSH", "jobs", "first") == 1
        assert waiter.read() == [b"jobs", b"first"]
        after = stored()
        done(mistake.run("backup", "rewind", "--undo"))
        before = stored()
        for place in places:
            assert max(before[place]) < min(after[place])
            assert set(acknowledged[place]) <= {*before[place], *after[place]}
        assert watcher.ask("GET", "key") == b"bad"

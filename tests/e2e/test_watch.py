"""Watches of strong buckets: server-sent events, gRPC and `slipring watch`."""

import contextlib
import http.client as http_client
import itertools
import json
import queue
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
import redis

from conftest import BINARY, PATIENCE, freeze, http, slipring, wait_until
from strong_clients import delete, get, put, shards, strong_cluster, txn, wait_until_led
from test_grpc import Client, Refusal, is_unchanged


@pytest.fixture(scope="module")
def alone():
    with strong_cluster(1, "--request-timeout-ms", "30000") as cluster:
        yield cluster


@pytest.fixture
def node(alone):
    return alone.nodes[0]


@contextlib.contextmanager
def events(node, path, headers=None):
    """The data of the events of a watch. Checks that the name and the id of each agree with it."""

    def parse(response):
        fields = {}
        for line in response:
            name, _, value = line.decode().rstrip("\n").partition(": ")
            fields[name] = value
            if not name:
                data = json.loads(fields["data"])
                assert (fields["event"], fields.get("id", "None")) == (
                    data["type"],
                    str(data.get("cursor", data.get("revision"))),
                )
                yield data
                fields = {}

    with contextlib.closing(http_client.HTTPConnection(node.http, timeout=PATIENCE)) as connection:
        connection.request("GET", f"/v1/watch/{path}", headers=headers or {})
        response = connection.getresponse()
        assert (response.status, response.headers["content-type"]) == (200, "text/event-stream"), response.read()
        yield parse(response)


def changes(stream, count):
    return list(itertools.islice((event for event in stream if event["type"] != "progress"), count))


@contextlib.contextmanager
def followed(node, path):
    """Reads a watch in the background, as a split waits only for a client that reads. Yields a function like `changes`."""
    found, is_done = queue.SimpleQueue(), threading.Event()

    def read(stream):
        for event in itertools.takewhile(lambda _: not is_done.is_set(), stream):
            found.put(event)

    def take(count):
        seen = changes(iter(lambda: found.get(timeout=PATIENCE), None), count)
        assert seen[-1]["type"] != "error", seen[-1]
        return seen

    with events(node, path) as stream, ThreadPoolExecutor() as pool:
        reading = pool.submit(read, stream)
        reading.add_done_callback(lambda _: found.put(None))
        try:
            yield take
        finally:
            is_done.set()
        reading.result()


class Command:
    """A running `slipring watch`."""

    def __init__(self, folder, node, *arguments):
        self.output, self.notes = folder / f"output-{node.index}", folder / f"notes-{node.index}"
        with self.output.open("wb") as output, self.notes.open("wb") as notes:
            self.process = subprocess.Popen(
                [BINARY, "watch", *arguments, "--node", node.http], stdout=output, stderr=notes
            )

    def __enter__(self):
        wait_until("the command watches", lambda: self.notes.read_text())
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def lines(self, count):
        def has_all():
            assert self.process.poll() is None, self.notes.read_text()
            return self.output.read_text().count("\n") >= count

        wait_until(f"the command has printed {count} lines", has_all)
        return self.output.read_text().splitlines()


def test_events_continue_after_their_last_id(node):
    start = txn(node, get("app/a"))["revision"]
    with events(node, "default/app/?prefix=true") as live:
        assert next(live) == {"type": "progress", "revision": start}
        for operation in (put("app/a", "1\n\ndata: 2"), put("other", "x"), delete("app/a")):
            txn(node, operation)
        redis.Redis(port=node.redis_port).set(b"app/\xff", b"\xfe", px=100)
        seen = changes(live, 4)
        assert seen[2].pop("expires_at_ms") > 0 and seen == [
            {"type": "put", "revision": start + 1, "key": "app/a", "value": "1\n\ndata: 2"},
            {"type": "delete", "revision": start + 3, "key": "app/a"},
            {"type": "put", "revision": start + 4, "key_base64": "YXBwL_8", "value_base64": "_g"},
            {"type": "delete", "revision": start + 5, "key_base64": "YXBwL_8"},
        ]
        last = txn(node, put("other", "y"))["revision"]
        assert next(event for event in live if event["revision"] == last)["type"] == "progress", (
            "an idle watch moves on"
        )
    with events(node, f"default/app/a?after={start}", {"Last-Event-ID": start + 1}) as resumed:
        assert changes(resumed, 1) == [seen[1]]
    with events(node, f"default?after={start}") as everything:
        assert [event["revision"] for event in changes(everything, 6)] == list(range(start + 1, last + 1))


def test_grpc_stream_begins_after_a_revision(node):
    start = txn(node, put("g:a", "0"))["revision"]
    txn(node, put("g:a", "", ttl_ms=600_000))
    with contextlib.closing(Client(node)) as client:
        stream = client("Watches/Watch", key=b"g:", prefix=True, after=start)
        first = next(stream)
        assert (first.revision, len(first.changes)) == (start, 0)
        txn(node, delete("g:a"))
        written, deleted = itertools.islice((change for response in stream for change in response.changes), 2)
        assert (written.key, written.revision, deleted.revision) == (b"g:a", start + 1, start + 2)
        assert written.HasField("value") and written.expires_at_ms > 0 and not deleted.HasField("value")


def test_command_prints_no_control_characters(node, tmp_path):
    revision = txn(node, put("shown", "\x1b[2J\tä\n\u009b"))["revision"]
    with Command(tmp_path, node, "shown", "--from", str(revision)) as command:
        assert command.lines(1) == [f"{revision}\tput\tshown\t\\u{{1b}}[2J\\u{{9}}ä\\u{{a}}\\u{{9b}}"]
    with Command(tmp_path, node, "", "--prefix", "--after", str(revision - 1), "--json") as command:
        [line] = command.lines(1)
        assert line.isprintable() and json.loads(line)["value"] == "\x1b[2J\tä\n\u009b"


def test_cursor_watches_a_prefix_in_all_shards(alone, node, tmp_path):
    slipring("bucket", "create", "eighths", "--preset", "strong", "--set", "shards=8", node=node)
    wait_until_led(alone, "eighths")
    keys = [f"p:{number}" for number in range(30)]
    with events(node, "eighths/p:?prefix=true&cursor=now") as stream:
        start = next(stream)["cursor"]
        for value in "12":
            txn(node, put("other", value), *(put(key, value) for key in keys), bucket="eighths")
        seen = changes(stream, 60)
    pairs = lambda found: sorted(((one["key"], one["value"]) for one in found), key=lambda pair: pair[0])
    assert pairs(seen) == [(key, value) for key in sorted(keys) for value in "12"]
    assert len({one["shard"] for one in seen}) > 2
    for count in (1, 17, 59):
        with events(node, "eighths/p:?prefix=true&cursor=now", {"Last-Event-ID": seen[count - 1]["cursor"]}) as stream:
            assert pairs(changes(stream, 60 - count)) == pairs(seen[count:])
    with Command(tmp_path, node, "p:", "--prefix", "--bucket", "eighths", "--cursor", start, "--json") as command:
        assert pairs(map(json.loads, command.lines(60))) == pairs(seen)
    with contextlib.closing(Client(node)) as client:
        pages = client("Watches/Watch", bucket="eighths", key=b"p:", prefix=True, cursor=seen[-2]["cursor"])
        page = next(page for page in pages if page.changes)
        assert (page.shard, [change.key.decode() for change in page.changes]) == (seen[-1]["shard"], [seen[-1]["key"]])
    for path, status in [
        ("?cursor=1.2", 409),
        ("?cursor=x", 400),
        ("?cursor=now&shard=1", 400),
        ("/k?cursor=now", 400),
    ]:
        got, body, _ = http(node, "GET", f"/v1/watch/eighths{path}", "--max-time", "60")
        assert got == status and "cursor" in json.loads(body)["error"]["message"], (path, body)


def test_bad_watch_names_the_next_step(alone, node):
    slipring("bucket", "create", "halves", "--preset", "strong", "--set", "shards=2", node=node)
    wait_until_led(alone, "halves")
    for path, status, advice in [
        ("cache/k", 400, "strong"),
        ("nosuch/k", 404, "create it"),
        ("halves/k?prefix=true", 400, "shard"),
        ("halves?shard=2", 400, "shard"),
        ("halves?shard=256", 400, "shard"),
        ("default/k?after=-1", 400, "invalid"),
        ("default/k?from=1", 400, "after"),
    ]:
        got, body, _ = http(node, "GET", f"/v1/watch/{path}", "--max-time", "60")
        assert got == status and advice in json.loads(body)["error"]["message"], (path, body)
    assert http(node, "GET", "/v1/watch/default/k", "-H", "Last-Event-ID: x")[0] == 400
    for arguments, advice in [
        (("k", "--bucket", "cache"), "strong"),
        (("",), "--prefix"),
        (("k", "--after", str(2**60)), "revision"),
    ]:
        done = slipring("watch", *arguments, node=node, check=False)
        assert done.returncode == 1 and advice in done.stderr.splitlines()[-1], done.stderr
    with events(node, "halves?shard=0") as first, events(node, "halves?shard=1") as second:
        # Redis Cluster puts these keys into the slots 3300 and 15495.
        for key in "ba":
            txn(node, put(key, "x"), bucket="halves")
        assert [changes(stream, 1)[0]["key"] for stream in (first, second)] == ["b", "a"]
        slipring("bucket", "delete", "halves", "--yes", node=node)
        assert [event["type"] for event in changes(first, 2)] == ["error"]


def test_watch_hides_keys_and_ends_with_its_login(node):
    admin = redis.Redis(port=node.redis_port)
    admin.execute_command("ACL", "SETUSER", "reader", "on", ">secret", "~own:*", "+@read")
    token = json.loads(http(node, "POST", "/v1/users/reader/tokens", data=b"{}")[1])["token"]
    login = f"Authorization: Bearer {token}"
    assert http(node, "GET", "/v1/watch/default/other", "-H", login, "--max-time", "60")[0] == 403
    with events(node, "default?shard=0", dict([login.split(": ")])) as stream:
        admin.set("other", "hidden")
        admin.set("own:1", "shown")
        assert changes(stream, 1)[0]["key"] == "own:1"
        admin.acl_deluser("reader")
        admin.set("own:2", "too late")
        with contextlib.suppress(http_client.IncompleteRead):
            assert changes(stream, 1) == []


def test_watcher_that_does_not_read_leaves_the_log(node):
    writer, value = redis.Redis(port=node.redis_port), b"x" * 2**20
    start = txn(node, get("flood"))["revision"]
    with events(node, "default/flood") as stream:
        for _ in range(120):
            writer.set("flood", value)
        [held] = [
            line.split()[1]
            for line in http(node, "GET", "/metrics")[1].decode().splitlines()
            if line.startswith("slipring_clients_memory_bytes ")
        ]
        assert float(held) < 8 * 2**20
        *sent, last = ({**event, "value": None} for event in stream if event["type"] != "progress")
    # A long string has three records, and its successor removes two of them.
    assert [event["revision"] for event in sent] == list(range(start + 3, start + 5 * len(sent), 5)) and len(sent) < 120
    assert last["error"]["kind"] == "conflict" and "the changes after revision" in last["error"]["message"], last
    done = slipring("watch", "flood", "--after", str(start), node=node, check=False)
    assert (done.returncode, done.stdout) == (1, "") and "read" in done.stderr
    with contextlib.closing(Client(node)) as client, pytest.raises(grpc.RpcError) as caught:
        list(client("Watches/Watch", key=b"flood", after=start))
    assert is_unchanged(Refusal(caught.value), grpc.StatusCode.ABORTED)


def test_watch_of_all_shards_ends_without_their_leaders():
    with strong_cluster(3) as cluster:
        node = cluster.nodes[0]
        slipring("bucket", "create", "halves", "--preset", "strong", "--set", "shards=2", node=node)
        wait_until_led(cluster, "halves")
        with events(node, "halves?cursor=now") as stream:
            for other in cluster.nodes[1:]:
                other.kill()
            assert [event["error"]["kind"] for event in changes(stream, 2)] == ["unavailable"]


def test_streams_end_when_the_node_stops(tmp_path):
    with strong_cluster(1) as cluster, contextlib.closing(Client(node := cluster.nodes[0])) as client:
        remote = client("Watches/Watch", key=b"k")
        revision = next(remote).revision
        with events(node, "default/k") as stream, Command(tmp_path, node, "k", "--answer-within", "1") as command:
            assert node.terminate() == 0
            assert [event["error"]["kind"] for event in changes(stream, 2)] == ["unavailable"]
            assert command.process.wait(PATIENCE) == 1 and f"--after {revision}" in command.notes.read_text()
        with pytest.raises(grpc.RpcError) as caught:
            list(remote)
        assert is_unchanged(Refusal(caught.value), grpc.StatusCode.UNAVAILABLE)


def test_watch_has_no_gap_when_nodes_die(tmp_path):
    """One command watches through each node. So the first kill hits the leader and a watcher's node, and the second a follower."""
    with strong_cluster(3) as cluster, contextlib.ExitStack() as stack:
        commands = [stack.enter_context(Command(tmp_path, node, "count")) for node in cluster.nodes]
        streams = [stack.enter_context(events(node, "default/count")) for node in cluster.nodes]
        ids = [json.loads(node.ready.read_text())["node"] for node in cluster.nodes]

        def count(index, times):
            client = redis.Redis(port=cluster.nodes[index].redis_port, retry=None)
            return [wait_until("the count rises", lambda: client.incr("count")) for _ in range(times)][-1]

        leader = ids.index(shards(cluster)[0]["leader"])
        survivor = (leader + 1) % 3
        count(survivor, 50)
        cluster.nodes[leader].kill()
        total = count(survivor, 50)
        assert [int(event["value"]) for event in changes(streams[survivor], total)] == list(range(1, total + 1))
        cluster.nodes[leader].start()
        wait_until_led(cluster)
        second = ids.index(shards(cluster)[0]["leader"])
        cluster.nodes[next(index for index in range(3) if index not in (leader, second))].kill()
        total = count(leader, 50)
        for command in commands:
            assert [int(line.split("\t")[3]) for line in command.lines(total)] == list(range(1, total + 1))
        assert "connecting again" in commands[leader].notes.read_text()


def test_stream_outlasts_a_silent_leader():
    with strong_cluster(3) as cluster:
        ids = [json.loads(node.ready.read_text())["node"] for node in cluster.nodes]
        leader = ids.index(shards(cluster)[0]["leader"])
        follower = cluster.nodes[(leader + 1) % 3]
        with events(follower, "default/k") as stream:
            txn(follower, put("k", "before"))
            assert changes(stream, 1)[0]["value"] == "before"
            freeze(cluster.nodes[leader].process)
            wait_until("another node leads", lambda: redis.Redis(port=follower.redis_port).set("k", "after"))
            assert changes(stream, 1)[0].get("value") == "after"

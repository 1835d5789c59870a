"""Queues over three nodes: through HTTP, gRPC and the command line."""

import base64
import json
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
import redis

from conftest import PATIENCE, slipring
from leases import Waiter, ask, done, leader_and_others, refused
from test_grpc import Client
from test_grpc import refused as grpc_refused

BODY_BYTES_MAX = 128 * 1024
HOUR = 3_600_000


class Queue:
    """One queue, through the HTTP port of one node."""

    def __init__(self, node, name, bucket="queues"):
        self.node, self.name, self.bucket = node, name, bucket

    def path(self, action=None):
        return f"/v1/queues/{self.name}{f'/{action}' if action else ''}?bucket={self.bucket}"

    def __call__(self, action, **fields):
        return done(self.node, "POST", self.path(action), **fields)

    def refused(self, status, action, **fields):
        return refused(status, self.node, "POST", self.path(action), **fields)

    def send(self, *bodies, **fields):
        return self("send", messages=[{"body": body, **fields} for body in bodies])["messages"]

    def receive(self, **fields):
        return self("receive", **fields)["messages"]

    def counts(self):
        stats = done(self.node, "GET", self.path())
        return stats["waiting"], stats["leased"], stats["dead"]


def field(name, messages):
    return [message[name] for message in messages]


@pytest.mark.feature_15
def test_messages_keep_their_order_and_a_receipt_works_once(cluster):
    a, b, c = (Queue(node, "mail%2Fout") for node in cluster.nodes)
    a.send("later", delay_ms="1h")
    ids = field("id", a.send("1", "2", "3"))
    first = b.receive(count=2)
    assert (field("body", first), field("id", first), field("attempt", first)) == (["1", "2"], ids[:2], [1, 1])
    one, two = field("receipt", first)
    assert c.counts() == (2, 2, 0)
    c("acknowledge", receipts=[one])
    assert "drop this receipt" in c.refused(409, "acknowledge", receipts=[two, one])
    assert c.counts() == (2, 1, 0), "the valid receipt of a refused request is not used"
    assert c("acknowledge", receipts=[two, one], skip_stale=True) == {"stale": [one]}
    assert field("body", b.receive(count=9)) == ["3"] and b.receive(wait_ms=50) == []
    assert [a.send("x", id="order-7")[0]["duplicate"] for _ in range(2)] == [False, True]
    b("acknowledge", receipts=field("receipt", b.receive()))
    assert c.send("x", id="order-7") == [{"id": "order-7", "duplicate": True}]
    done(a.node, "DELETE", a.path())
    assert c.counts() == (0, 0, 0) and not c.send("x", id="order-7")[0]["duplicate"]
    assert field("body", b.receive(count=9)) == ["x"]


def test_failed_attempts_end_in_a_dead_letter(cluster):
    a, b, _ = (Queue(node, "retries") for node in cluster.nodes)
    a.send("poison", attempts=3)
    slow = field("receipt", a.receive(lease_ms=HOUR))
    a("extend", receipts=slow, lease_ms=50)
    second = b.receive(wait_ms=60_000)
    assert field("attempt", second) == [2] and "receive again" in a.refused(409, "acknowledge", receipts=slow)
    assert b("release", receipts=field("receipt", second), delay_ms=50) == {"dead": 0}
    assert b("release", receipts=field("receipt", b.receive(wait_ms=60_000))) == {"dead": 1}
    assert (a.counts(), a.receive()) == ((0, 0, 1), [])
    assert a("redrive") == {"moved": 1} and field("attempt", b.receive(lease_ms=HOUR)) == [1]

    a.send("crash", attempts=1)
    late = field("receipt", a.receive(lease_ms=1))
    time.sleep(0.01)
    assert "extend the next lease earlier" in a.refused(409, "extend", receipts=late)
    dead = b.receive(dead=True, wait_ms=60_000)
    assert (field("body", dead), field("attempt", dead)) == (["crash"], [1])
    b("acknowledge", receipts=field("receipt", dead))
    assert a.counts() == (0, 1, 0)


def test_bad_input_changes_nothing(cluster):
    queue, good = Queue(cluster.nodes[0], "wrong"), {"body": "x"}
    assert queue.counts() == (0, 0, 0)
    wrong = [{}, {"body_base64": "!"}, {"body": "x" * (BODY_BYTES_MAX + 1)}, {**good, "body_base64": ""}]
    for message in [*wrong, {**good, "id": ""}, {**good, "attempts": 0}, {**good, "delay_ms": 2**63}, {**good, "x": 1}]:
        queue.refused(400, "send", messages=[good, message])
    for messages in ([], [good] * 129):
        assert "several requests" in queue.refused(400, "send", messages=messages)
    for fields in ({"count": 0}, {"count": 129}, {"lease_ms": 0}, {"wait_ms": 300_001}):
        queue.refused(400, "receive", **fields)
    assert "not a receipt" in queue.refused(400, "acknowledge", receipts=["x"])
    queue.refused(409, "release", receipts=["0-x"])
    Queue(queue.node, "q" * 4097).refused(400, "receive")
    assert "strong" in Queue(queue.node, "q", "default").refused(400, "receive")
    Queue(queue.node, "q", "none").refused(404, "receive")
    assert queue.counts() == (0, 0, 0)


def test_queue_shares_a_strong_bucket_with_other_keys(cluster):
    node = cluster.nodes[0]
    made = slipring("bucket", "create", "app", "--preset", "strong", "--set", "shards=2", "--json", node=node)
    queue, client = Queue(node, "jobs", "app"), redis.Redis(port=node.redis_port, db=json.loads(made.stdout)["number"])
    queue.send("1", "2")
    client.set("text", "kept")
    client.set("", "no queue has this name")
    assert "not a queue" in Queue(node, "text", "app").refused(400, "send", messages=[{"body": "x"}])
    refused(400, node, "DELETE", "/v1/queues/text?bucket=app")
    assert client.get("text") == b"kept" and field("body", queue.receive()) == ["1"]
    listed = json.loads(slipring("queue", "stats", "--bucket", "app", "--json", node=node).stdout)["queues"]
    assert listed == [{"name": "jobs", "waiting": 1, "leased": 1, "dead": 0, "sent": 2, "acknowledged": 0}]
    assert client.delete("jobs") == 1
    queue.send("3")
    assert field("body", queue.receive(count=9)) == ["3"]


def test_overwritten_queue_leaves_no_messages(cluster, tmp_path):
    node = cluster.nodes[0]
    made = slipring("bucket", "create", "reused", "--preset", "strong", "--json", node=node)
    client = redis.Redis(port=node.redis_port, db=json.loads(made.stdout)["number"])
    Queue(node, "kept", "reused").send("1")
    assert client.expire("kept", 1000) and client.persist("kept") and not client.setnx("kept", "text")
    assert client.pipeline().expire("kept", 1000).persist("kept").setnx("kept", "text").execute() == [1, 1, 0]
    assert client.eval("return redis.call('EXPIRE', KEYS[1], 1000) + redis.call('PERSIST', KEYS[1])", 1, "kept") == 2
    assert not client.msetnx({"absent": "text", "kept": "text"})
    client.set("source", "text")
    assert not client.copy("source", "kept") and not client.renamenx("source", "kept")
    overwrites = {
        "set": lambda key: client.set(key, "text"),
        "mset": lambda key: client.mset({key: "text", "source": "text"}),
        "multi": lambda key: client.pipeline().set(key, "te").append(key, "xt").execute(),
        "script": lambda key: client.eval("redis.call('SET', KEYS[1], 'text')", 1, key),
        "copy": lambda key: client.copy("source", key, replace=True),
        "bitop": lambda key: client.bitop("OR", key, "source"),
        "restore": lambda key: client.restore(key, 0, client.dump("source"), replace=True),
        "http": lambda key: slipring("put", "--bucket", "reused", key, "text", node=node),
    }
    for key, overwrite in overwrites.items():
        Queue(node, key, "reused").send("1", "2")
        overwrite(key)
        assert client.get(key) == b"text", key
    # An export fails if a string still has messages.
    exported = slipring("export", str(tmp_path / "keys.jsonl"), "--bucket", "reused", node=node)
    assert f"exported {len(overwrites) + 2} keys" in exported.stdout
    assert field("body", Queue(node, "kept", "reused").receive(count=9)) == ["1"]


def test_grpc_moves_the_largest_batch(cluster):
    one, other = Client(cluster.nodes[0]), Client(cluster.nodes[1])
    one.again("Queues/GetStats", queue="large")
    waiting = other.start("Queues/Receive", waits=False, queue="large", count=128, wait_ms=60_000)
    bodies = [bytes([number]) * BODY_BYTES_MAX for number in range(128)]
    one("Queues/Send", queue="large", messages=[{"body": body} for body in bodies])
    received, messages = [], waiting.result().messages
    while messages:
        assert len(messages) == 16
        received += messages
        messages = other("Queues/Receive", queue="large", count=128, lease_ms=HOUR).messages
    assert [message.body for message in received] == bodies
    first, *rest = (message.receipt for message in received)
    one("Queues/Extend", queue="large", receipts=[first])
    assert (
        one("Queues/Release", queue="large", receipts=[first]).dead == one("Queues/Redrive", queue="large").moved == 0
    )
    one("Queues/Acknowledge", queue="large", receipts=rest)
    assert grpc_refused(one, "Queues/Acknowledge", queue="large", receipts=[first]).code == grpc.StatusCode.ABORTED
    assert Queue(cluster.nodes[2], "large").receive()[0]["body"] == "\0" * BODY_BYTES_MAX
    # A page may be empty although more follow.
    pages = [other("Queues/List")]
    while pages[-1].cursor:
        pages.append(other("Queues/List", cursor=pages[-1].cursor))
    listed = [stats for page in pages for stats in page.queues if stats.name == "large"]
    assert [(stats.leased, stats.acknowledged) for stats in listed] == [(1, 127)]
    one("Queues/Delete", queue="large")
    assert not other.before_deadline("Queues/Receive", queue="large", wait_ms=60_000, timeout=1.2).messages
    one.close()
    other.close()


def test_command_line_sends_receives_and_counts(cluster):
    def run(*arguments, check=True):
        return slipring("queue", *arguments, node=cluster.nodes[0], check=check)

    assert run("receive", "shell", "--ack", check=False).returncode == 1
    assert run("send", "shell", "grüße", "--id", "first", "--delay", "100ms").stdout == "first\n"
    assert run("receive", "shell", "--ack", "--wait").stdout == "grüße\n"
    run("send", "shell", "second", "--attempts", "1")
    receipt = run("receive", "shell", "--wait", "60").stderr.split()[-1]
    run("extend", "shell", receipt, "--lease", "1h")
    assert run("release", "shell", receipt).stdout == "released; new dead letters: 1\n"
    assert "used already" in run("ack", "shell", receipt, check=False).stderr
    (dead,) = json.loads(run("receive", "shell", "--dead", "--json").stdout)["messages"]
    run("release", "shell", dead["receipt"])
    assert run("redrive", "shell").stdout == "dead letters sent back: 1\n"
    run("ack", "shell", run("receive", "shell").stderr.split()[-1])
    for table in (run("stats", "shell"), run("stats")):
        assert "shell 0 0 0 2 2" in " ".join(table.stdout.split())
    run("delete", "shell")
    assert "shell" not in run("stats").stdout


def test_rights_apply_also_during_a_wait(cluster):
    node = cluster.nodes[0]
    queue, admin = Queue(node, "team:jobs"), redis.Redis(port=node.redis_port)
    queue.send("1")
    admin.execute_command("ACL", "SETUSER", "worker", "on", ">secret", "+@read", "+@write", "~team:*")
    login = {"Authorization": f"Basic {base64.b64encode(b'worker:secret').decode()}"}
    assert field("body", queue.receive(headers=login)) == ["1"]
    pages = [done(node, "GET", "/v1/queues", headers=login)]
    while pages[-1]["cursor"] != "0":
        pages.append(done(node, "GET", f"/v1/queues?cursor={pages[-1]['cursor']}", headers=login))
    assert [name for page in pages for name in field("name", page["queues"])] == ["team:jobs"]
    Queue(node, "other").refused(403, "receive", headers=login, wait_ms=60_000)
    waiter = Waiter(node, queue.path("receive"), f"Authorization: {login['Authorization']}", wait_ms=60_000)
    admin.execute_command("ACL", "SETUSER", "worker", "off")
    queue.send("2")
    assert waiter.answer()[0] == 403 and field("body", queue.receive()) == ["2"]


def test_no_message_is_lost_with_the_leader(fresh):
    total, acknowledged = 300, []
    with ThreadPoolExecutor(24) as pool:
        assert set(pool.map(lambda _: Queue(fresh.nodes[0], "work").counts(), range(24))) == {(0, 0, 0)}
    assert fresh.nodes[0].log.read_text().count("create bucket queues") < 12, "first requests share a proposal"
    leader, others = leader_and_others(fresh, "queues")
    deadline = time.monotonic() + PATIENCE

    def send(queue):
        for first in range(0, total, 10):
            messages = [{"body": str(number), "id": str(number), "attempts": 99} for number in range(first, first + 10)]
            if first == total // 2:
                leader.kill()
            # The ids make it safe to repeat a send with an unknown outcome.
            while ask(queue.node, "POST", queue.path("send"), messages=messages)[0] != 200:
                assert time.monotonic() < deadline

    def work(queue):
        while done(queue.node, "GET", queue.path())["acknowledged"] < total and time.monotonic() < deadline:
            messages = ask(queue.node, "POST", queue.path("receive"), count=7, lease_ms=3_000, wait_ms=300)[1].get(
                "messages"
            )
            if messages:
                status = ask(queue.node, "POST", queue.path("acknowledge"), receipts=field("receipt", messages))[0]
                acknowledged.extend((int(body), status) for body in field("body", messages) if status in (200, 504))

    queues = [Queue(node, "work") for node in others]
    with ThreadPoolExecutor() as pool:
        for task in [pool.submit(send, queues[0]), *(pool.submit(work, queue) for queue in queues * 2)]:
            task.result()
    certain = [number for number, status in acknowledged if status == 200]
    assert {number for number, _ in acknowledged} == set(range(total)) and len(certain) == len(set(certain))
    assert done(others[1], "GET", queues[1].path())["sent"] == total and queues[1].counts() == (0, 0, 0)

    waiter = Waiter(others[0], queues[0].path("receive"), wait_ms=300_000)
    assert others[0].terminate() == 0
    status, body = waiter.answer()
    assert status == 503 and "the node stops" in body["error"]["message"]

"""The memory budget: greedy clients and many buckets kill no small node, and a rejected request has no effect."""

import base64
import collections
import contextlib
import json
import os
import pathlib
import random
import re
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import grpc
import pytest
import redis

from confined import control_group
from conftest import Cluster, Node, http, wait_until
from operated import metric
from strong import bucket, client

MIB = 1 << 20
CLIENTS = 50
PAGE = random.Random(0).randbytes(MIB)
ENCODED_PAGE = base64.urlsafe_b64encode(PAGE).rstrip(b"=")
FIELDS = 6
# On a busy machine, no request may end at a time limit instead.
PATIENT = ("--request-timeout-ms", "60000")
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="control groups need root")

DOUBLES = "local s = 'x' for i = 1, ARGV[1] do s = s .. s end return #s"
HOARDS = "local t, s = {}, ('x'):rep(1e5) for i = 1, ARGV[1] do t[i] = i .. s end return #t"
REPEATS = "local t, s = {}, ('x'):rep(1e6) for i = 1, ARGV[1] do t[i] = s end return t"


@contextlib.contextmanager
def small_cluster(size, mib):
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(contextlib.closing(Cluster(size, PATIENT)))
        for node in cluster.nodes:
            assert node.terminate() == 0
            stack.enter_context(control_group(node))(mib)
            node.start()
        cluster.wait_until_whole()
        yield cluster


def create(node, name, preset):
    status, body, _ = http(node, "POST", "/v1/buckets", data=json.dumps({"name": name, "preset": preset}).encode())
    assert status == 201, body


def bulk(value):
    return b"$%d\r\n%b\r\n" % (len(value), value)


def packed(*words):
    return b"*%d\r\n" % len(words) + b"".join(bulk(str(word).encode()) for word in words)


def array(element, count):
    return [b"*%d\r\n" % count, *[bulk(element)] * count]


class Greedy:
    """Requests that take far more memory than their own size. Each checks its reply, and returns its outcome."""

    def __init__(self, node, name, number):
        self.node = node
        self.name = name
        self.number = number

    def redis(self, request, pieces, skipped=0):
        with socket.create_connection(("127.0.0.1", self.node.redis_port), timeout=120) as connection:
            replies = connection.makefile("rb")
            connection.sendall(packed("SELECT", self.number))
            assert replies.readline() == b"+OK\r\n"
            # A node without room for the command itself says so, and closes the connection.
            with contextlib.suppress(ConnectionError):
                connection.sendall(request)
            for _ in range(skipped):
                if replies.peek(1).startswith(b"+"):
                    replies.readline()
            for piece in pieces:
                if replies.peek(1).startswith(b"-"):
                    error = replies.readline()
                    assert re.search(b"(OVERLOADED|was stopped).*nothing was done|more than 20 MiB", error), error
                    return "rejected"
                is_expected = replies.read(len(piece)) == piece
                assert is_expected, self.node.tail()
            return "answered"

    def http(self, method, path, data, piece):
        status, body, _ = http(self.node, method, path, data=data)
        if status == 503 and b'"overloaded"' in body:
            return "rejected"
        is_expected = status == 200 and piece in body
        assert is_expected, body[:300]
        return "answered"

    def watch(self):
        with contextlib.closing(HTTPConnection(self.node.http, timeout=120)) as connection:
            connection.request("GET", f"/v1/watch/{self.name}/page?after=0")
            for line in connection.getresponse():
                if b'"overloaded"' in line:
                    return "rejected"
                if len(line) > MIB:
                    is_expected = ENCODED_PAGE in line
                    assert is_expected, line[:300]
                    return "answered"
        raise AssertionError("the watch has ended without its change")

    def grpc(self):
        request = b"\x0a%c%b\x12\x04page" % (len(self.name), self.name.encode())
        with grpc.insecure_channel(self.node.http) as channel:
            call = channel.unary_unary("/slipring.v1.Kv/Get").future(request, timeout=120)
            if call.code() == grpc.StatusCode.RESOURCE_EXHAUSTED:
                return "rejected"
            assert PAGE in call.result()
            return "answered"


def greedy_requests(preset):
    """The requests by their names. Each takes a `Greedy` and the number of its client."""
    many = packed("MGET", *["k"] * 20_000)
    queued = packed("MULTI") + packed("GET", "page") * 8 + packed("EXEC")
    pages = array(PAGE, 8)
    requests = {
        "huge MGET": lambda to, _: to.redis(packed("MGET", *["page"] * 1000), array(PAGE, 1000)),
        "MGET": lambda to, _: to.redis(packed("MGET", *["page"] * 8), pages),
        "many keys": lambda to, _: to.redis(many, array(PAGE[:1000], 20_000)),
        "pipeline": lambda to, _: to.redis(packed("GET", "page") * 8, pages[1:]),
        "transaction": lambda to, _: to.redis(queued, pages, skipped=9),
        "collection": lambda to, _: to.redis(packed("HVALS", "hash"), array(PAGE, FIELDS)),
        "doubling script": lambda to, n: to.redis(packed("EVAL", DOUBLES, 1, n, 25), [b":33554432\r\n"]),
        "hoarding script": lambda to, n: to.redis(packed("EVAL", HOARDS, 1, n, 1000), [b":1000\r\n"]),
        "script reply": lambda to, n: to.redis(packed("EVAL_RO", REPEATS, 1, n, 8), array(b"x" * 10**6, 8)),
        "growing write": lambda to, n: to.redis(packed("SETRANGE", n, 299_999, "x"), [b":300000\r\n"]),
        "HTTP": lambda to, _: to.http("GET", f"/v1/kv/{to.name}/page", None, PAGE),
        "gRPC": lambda to, _: to.grpc(),
    }
    if preset == "strong":
        gets = json.dumps({"then": [{"op": "get", "key": "page"}] * 3}).encode()
        requests["watch"] = lambda to, _: to.watch()
        requests["HTTP transaction"] = lambda to, _: to.http("POST", f"/v1/txn/{to.name}", gets, ENCODED_PAGE)
    return requests


def is_idle(node):
    return all(metric(node, "memory_budget_used_bytes", pool=pool) == 0 for pool in ("clients", "execution"))


@needs_root
@pytest.mark.parametrize("preset", ["strong", "durable"])
@pytest.mark.parametrize(("size", "mib"), [(1, 256), (1, 512), (3, 256)])
def test_greedy_clients_get_their_reply_or_a_rejection(size, mib, preset):
    with small_cluster(size, mib) as cluster, ThreadPoolExecutor(CLIENTS) as threads:
        first = cluster.nodes[0]
        targets = []
        # Each shard runs one request at a time, so only several buckets make scripts run at once.
        for name in (f"tenant{index}" for index in range(8)):
            create(first, name, preset)
            number = bucket(first, name)["number"]
            with client(first, number, socket_timeout=120) as to:
                to.mset({"page": PAGE, "k": PAGE[:1000]})
                for field in range(FIELDS):
                    to.hset("hash", field, PAGE)
            targets += [Greedy(node, name, number) for node in cluster.nodes]
        requests = greedy_requests(preset)
        rounds = {name: [request] for name, request in requests.items()} | {"all": list(requests.values())}
        for name, mix in rounds.items():
            began = time.monotonic()
            calls = [threads.submit(mix[n % len(mix)], targets[n % len(targets)], n) for n in range(CLIENTS)]
            with client(first, 1, socket_timeout=120) as modest:
                assert modest.eval("return redis.call('exists', KEYS[1])", 1, "absent") == 0
            outcomes = collections.Counter(call.result() for call in calls)
            peaks = [node.peak_bytes() // MIB for node in cluster.nodes]
            print(f"{name}: {dict(outcomes)} in {time.monotonic() - began:.1f} s; peaks in MiB: {peaks}")
            wait_until("the budget is free again", lambda: all(map(is_idle, cluster.nodes)))
        for name in ("MGET", "transaction", "collection", "growing write", "HTTP", "gRPC"):
            assert requests[name](targets[0], 0) == "answered", f"{name} fits while it runs alone"
            wait_until("the budget is free again", lambda: all(map(is_idle, cluster.nodes)))


@needs_root
@pytest.mark.parametrize("preset", ["strong", "durable"])
def test_script_that_outgrows_its_grant_has_one_effect_or_none(preset):
    with small_cluster(1, 256) as cluster:
        node = cluster.nodes[0]
        create(node, "scripts", preset)
        to = client(node, bucket(node, "scripts")["number"])
        script = "redis.call('incr', KEYS[1]) local s = ('x'):rep(1e5) return #(s" + " .. s" * 49 + ")"
        assert to.eval(script, 1, "runs") == 5_000_000
        with pytest.raises(redis.ResponseError, match=r"^OVERLOADED the memory budget .* nothing was done"):
            to.eval(script.replace("1e5", "2e6"), 1, "runs")
        assert to.get("runs") == b"1"


@pytest.mark.parametrize("preset", ["strong", "durable"])
def test_transaction_without_room_for_its_replies_has_no_effect(tmp_path, preset):
    node = Node(tmp_path, 0, extra=("--clients-memory", "64MiB", "--default-preset", preset, *PATIENT)).start()
    try:
        to = client(node, 0)
        to.set("{a}page", PAGE)
        transaction = to.pipeline().incr("{a}count")
        for _ in range(1000):
            transaction.get("{a}page")
        with pytest.raises(redis.ResponseError, match=r"OVERLOADED .* nothing was done"):
            transaction.execute()
        assert to.get("{a}count") is None
        assert node.peak_bytes() < 400 * MIB
    finally:
        node.kill()


def heap_bytes(node):
    status = pathlib.Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.search(r"RssAnon:\s*(\d+)", status)[1]) * 1024


@needs_root
@pytest.mark.parametrize("preset", ["strong", "durable", "cache"])
def test_empty_bucket_costs_under_200_kb_up_to_the_limit(preset):
    half = 120
    with small_cluster(1, 256) as cluster:
        node = cluster.nodes[0]
        # The first changes of the layout also fill the caches of its store and of the allocator.
        for index in range(14):
            create(node, f"first{index}", preset)
        for start in (0, half):
            before = heap_bytes(node)
            for index in range(start, start + half):
                create(node, f"tenant{index}", preset)
            print((heap_bytes(node) - before) // half, "bytes for each bucket")
            limit = before + half * 200_000
            wait_until("each costs under 200 kB", lambda limit=limit: heap_bytes(node) < limit, timeout=30)
        assert client(node, 255).set("page", PAGE)
        assert node.terminate() == 0
        assert client(node.start(), 255).get("page") == (None if preset == "cache" else PAGE)


@needs_root
def test_logs_of_many_shards_share_their_pool():
    with small_cluster(1, 256) as cluster:
        node = cluster.nodes[0]
        for index in range(120):
            create(node, f"tenant{index}", "strong")
            # Each shard alone would keep this entry in memory.
            client(node, 2 + index).set("key", PAGE[:120_000])
        pool_bytes = metric(node, "memory_budget_bytes") / 8
        assert pool_bytes / 2 < metric(node, "memory_budget_used_bytes", pool="shards") < 2 * pool_bytes


@needs_root
@pytest.mark.parametrize("preset", ["strong", "durable"])
def test_idle_small_node_reads_many_short_keys_at_once(preset):
    with small_cluster(1, 256) as cluster:
        node = cluster.nodes[0]
        create(node, "short", preset)
        to = client(node, bucket(node, "short")["number"])
        to.set("key:29999", "last")
        assert to.mget(f"key:{number}" for number in range(30_000)) == [None] * 29_999 + [b"last"]

"""Redis clients of several languages on both ports, and in a cluster that loses a node; `matrix.py` runs them."""

import json
import threading
import time

import pytest
import redis

from conftest import SOON, Node, http, wait_until
from matrix import CLIENTS, Program, StepError, chosen

ALL_BYTES = bytes(range(256)).hex()
PIPELINED = 3000
# Keys of all masters.
KEYS = 200


@pytest.fixture(params=chosen())
def name(request):
    return request.param


def check_values(program):
    program.step("put", "text", "plain text", 0)
    assert program.step("get", "text") == "plain text"
    assert program.step("get", "none") is None
    assert program.step("binary", "binary", ALL_BYTES) == ALL_BYTES
    assert [program.step("incr", "number") for _ in range(3)] == [1, 2, 3]
    with pytest.raises(StepError, match="value is not an integer or out of range"):
        program.step("incr", "text")
    assert program.step("get", "text") == "plain text", "the connection goes on after an error"


def check_expiry(program):
    program.step("put", "long", "x", 100_000)
    assert 0 < program.step("ttl", "long") <= 100_000
    program.step("put", "short", "x", 200)
    wait_until("the value expires", lambda: program.step("get", "short") is None)


def check_scans(program, expected):
    """Each page size gives every key once."""
    for count in (10, 100_000):
        has_each_once = lambda: sorted(program.step("scan", count)) == sorted(expected)
        # A scan asks one replica, which may hear of a write after the client.
        wait_until(f"pages of {count} give each key once", has_each_once, SOON)


def check_commands(program):
    check_values(program)
    check_expiry(program)
    assert program.step("pipeline", "pipe", PIPELINED) == list(range(PIPELINED))
    check_scans(program, ["text", "binary", "number", "long", *(f"pipe:{index}" for index in range(PIPELINED))])


def test_client_works_with_one_server(cluster, name):
    redis.Redis(port=cluster.nodes[0].redis_port).flushall()
    with Program(name, "plain", [cluster.nodes[1].redis]) as program:
        assert program.step("name") == "matrix"
        check_commands(program)
        assert program.step("multi", "multi") == [2, "2"]
        with pytest.raises(StepError, match="quorum bucket"):
            program.step("watch", "text")
        assert program.step("multi", "multi") == [2, "2"], "a refused WATCH harms no later transaction"


@pytest.fixture(scope="module")
def database(cluster):
    """The number of a second bucket."""
    assert http(cluster.nodes[0], "POST", "/v1/buckets", data=b'{"name": "second", "preset": "durable"}')[0] in (200, 201)
    wait_until("all nodes know it", lambda: all(http(node, "GET", "/v1/buckets/second")[0] == 200 for node in cluster.nodes))
    return json.loads(http(cluster.nodes[0], "GET", "/v1/buckets/second")[1])["number"]


def test_client_selects_its_database(cluster, database, name):
    with Program(name, "plain", [cluster.nodes[2].redis], database) as program:
        program.step("put", f"only-there:{name}", "x", 0)
        assert program.step("get", f"only-there:{name}") == "x"
    assert redis.Redis(port=cluster.nodes[0].redis_port, db=database).get(f"only-there:{name}") == b"x"
    assert redis.Redis(port=cluster.nodes[0].redis_port).get(f"only-there:{name}") is None


@pytest.mark.parametrize("port", ["cluster", "plain"])
def test_client_works_with_several_masters(cluster, name, port):
    redis.Redis(port=cluster.nodes[0].redis_port).flushall()
    seeds = addresses(cluster) if port == "cluster" else [node.redis for node in cluster.nodes]
    with Program(name, "cluster", seeds) as program:
        check_commands(program)
        if "multi" not in CLIENTS[name].not_in_clusters:
            assert program.step("multi", "multi") == [2, "2"]


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    """A node with TLS on which clients need a login, and the variables for a client."""
    node = Node(tmp_path_factory.mktemp("secured"), 0, extra=("--tls", "auto")).start()
    try:
        authority = node.data / "client-authority.pem"
        wait_until("the file for clients is there", authority.exists)
        admin = redis.Redis(port=node.redis_port, ssl=True, ssl_ca_certs=str(authority))
        admin.execute_command("ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all")
        admin.execute_command("ACL", "SETUSER", "default", "off")
        yield node, {"REDIS_CA": str(authority), "REDIS_USER": "app", "REDIS_PASSWORD": "secret"}
    finally:
        node.kill()


def test_client_uses_tls_and_a_login(secured, name):
    if not CLIENTS[name].has_tls:
        pytest.skip("its program has no TLS")
    node, variables = secured
    for mode, address in (("plain", node.redis), ("cluster", node.redis_cluster)):
        with Program(name, mode, [address], variables=variables) as program:
            program.step("round", f"{name}:{mode}", 10, "value")


def addresses(cluster):
    return [node.redis_cluster for node in cluster.nodes]


class Recovery(threading.Thread):
    """Runs one client until it writes and reads all its keys, and notes how many seconds after the kill that was."""

    def __init__(self, killed, start, prefix, working=None):
        super().__init__(daemon=True)
        self.killed, self.start_program, self.prefix = killed, start, prefix
        # A client that works already has yet to answer the step that the kill interrupts.
        self.program, self.is_interrupted = working, working is not None
        self.seconds = self.error = None
        self.start()

    def run(self):
        while self.seconds is None and (left := self.killed + SOON - time.monotonic()) > 0:
            if self.program is None or self.program.process.poll() is not None:
                # A library may end a program that cannot connect.
                self.program = self.start_program()
            try:
                if self.is_interrupted:
                    self.is_interrupted = False
                    self.program.answer(left)
                else:
                    self.program.step("round", self.prefix, KEYS, "after", timeout=left)
                    self.seconds = time.monotonic() - self.killed
            except StepError as error:
                self.error = error

    def result(self):
        self.join()
        assert self.seconds is not None, f"the {self.prefix} client was not back within {SOON} s: {self.error}"
        return self.seconds


def check_cluster(program, node):
    """Pipelines, and scans that give each key that the plain port of `node` has."""
    assert program.step("pipeline", "pipe", PIPELINED) == list(range(PIPELINED))
    plain = redis.Redis(port=node.redis_port, decode_responses=True)

    def has_each_once():
        # Reads tell a client that masters have changed. A node that has just returned may not know all keys yet.
        program.step("round", "running", KEYS, "scanned")
        expected = sorted(plain.keys())
        return len(expected) > PIPELINED and sorted(program.step("scan", 100)) == expected

    wait_until("a scan gives each key once", has_each_once, SOON)


def test_client_goes_on_after_a_node_is_killed(ring, name, capsys):
    gone, other = ring.nodes[0], redis.Redis(port=ring.nodes[1].redis_port)
    start = lambda: Program(name, "cluster", addresses(ring))
    other.flushall()
    with start() as running:
        running.step("round", "running", KEYS, "before")
        running.send("round", "running", 10 * KEYS, "at the kill")
        wait_until("the client is at work", lambda: other.get("running:9") == b"at the kill")
        gone.kill()
        killed = time.monotonic()
        recoveries = [Recovery(killed, start, "running", running), Recovery(killed, start, "fresh")]
        try:
            seconds = [recovery.result() for recovery in recoveries]
            with capsys.disabled():
                print(f"\n{name}: back after {seconds[0]:.1f} s, a fresh one after {seconds[1]:.1f} s")
            check_cluster(running, ring.nodes[1])
        finally:
            recoveries[1].program.close()
            gone.start()
            ring.wait_until_whole()
        # After many failed dials, go-redis repeats the last error until its next probe, up to a second later.
        is_refused = lambda error: isinstance(error, StepError) and "connection refused" in str(error)
        wait_until("the client uses the node again", lambda: [running.step("round", "running", KEYS, "returned")], SOON, is_refused)
        check_cluster(running, gone)

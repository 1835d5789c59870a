"""After a pause of a node, only the writes that could replace newer ones are rejected. All other replies are late."""

import contextlib
import signal
import socket
import time

import pytest
from test_strong_disks import HangingDisks

import strong
import test_grpc
from conftest import PATIENCE, Cluster, answered, freeze, wait_until
from operated import metric

# Longer than the request timeout.
PAUSE_SECONDS = 2.5


class Connection:
    """A socket that sends without a wait for replies."""

    def __init__(self, address):
        self.address = address
        self.socket = socket.create_connection(address.rsplit(":", 1), PATIENCE)
        self.replies = self.socket.makefile("rb")

    def send(self, *lines):
        self.socket.sendall("".join(f"{line}\r\n" for line in lines).encode())
        return self

    def put(self, key):
        return self.send(f"PUT /v1/kv/default/{key} HTTP/1.1", f"Host: {self.address}", "Content-Length: 3", "", "v")

    def read(self, count=1):
        return " ".join(self.replies.readline().decode().strip() for _ in range(count))

    def close(self):
        self.replies.close()
        self.socket.close()


@pytest.fixture
def connect():
    """Opens a connection to the HTTP port, or with a bucket to the Redis port."""
    with contextlib.ExitStack() as stack:

        def open_one(node, bucket=None):
            connection = Connection(node.http if bucket is None else node.redis)
            stack.callback(connection.close)
            if bucket is not None:
                assert connection.send(f"SELECT {bucket}").read() == "+OK"
            return connection

        yield open_one


@contextlib.contextmanager
def paused(node):
    freeze(node.process)
    yield
    time.sleep(PAUSE_SECONDS)
    node.process.send_signal(signal.SIGCONT)


def test_only_node_serves_the_clients_that_still_wait(connect):
    with contextlib.closing(Cluster(1)) as cluster:
        node = cluster.nodes[0]
        number = strong.create(cluster, "strong")
        remote = test_grpc.Client(node)
        remote("Kv/Get", bucket="default", key=b"grpc")
        patient = [connect(node, bucket) for bucket in (0, number)]
        gone = [connect(node, bucket) for bucket in (0, number)]
        waiter = connect(node, number).send("BLPOP list 0")
        with paused(node):
            for connection in patient:
                connection.send("INCR n", "GET n", "MULTI", "HSET hash a b", "EXEC")
            for connection in gone:
                connection.send(*["SET abandoned older"] * 1000).close()
            web = connect(node).put("web")
            connect(node).put("abandoned").close()
            connect(node).put("abandoned").put("abandoned").close()
            call = remote.start("Kv/Increment", waits=False, bucket="default", key=b"grpc", delta=1)
        assert web.read().startswith("HTTP/1.1 204")
        assert call.result().value == 1
        for connection in patient:
            assert connection.read(7) == ":1 $1 1 +OK +QUEUED *1 :1"
        assert patient[1].send("RPUSH list job").read() == ":1"
        assert waiter.read(5) == "*2 $4 list $3 job"
        wait_until("the abandoned pipelines are rejected", lambda: metric(node, "requests_stalled_total") >= 3)
        assert [connection.send("EXISTS abandoned").read() for connection in patient] == [":0", ":0"]
        remote.close()


def test_only_node_finishes_the_writes_that_were_under_way(connect):
    with contextlib.closing(HangingDisks(1)) as cluster:
        node = cluster.nodes[0]
        number = strong.create(cluster, "strong")
        connections = [connect(node, number) for _ in range(3)]
        node.delay.write_text("300")
        for connection in connections:
            connection.send("INCR n")
            # The first write waits for the disk, and the others wait behind it.
            time.sleep(0.1)
        with paused(node):
            node.delay.unlink()
        assert sorted(connection.read() for connection in connections) == [":1", ":2", ":3"]


def test_member_serves_reads_and_waiters(fresh, connect):
    number = strong.create(fresh, "strong")
    node = strong.leader(fresh, "strong")
    other = next(one for one in fresh.nodes if one is not node)
    readers = [connect(node, bucket) for bucket in (0, number)]
    for reader in readers:
        assert reader.send("SET key value").read() == "+OK"
    waiters = [connect(node, number).send("BLPOP list 0"), connect(node, number)]
    writer = connect(node, number).send("MULTI", "SET key older")
    assert writer.read(2) == "+OK +QUEUED"
    with paused(node):
        for reader in readers:
            reader.send("GET key", "MULTI", "HLEN hash", "EXEC")
        waiters[1].send("BLPOP list 0")
        writer.send("EXEC")
    assert writer.read().startswith("-NOREPLICAS this node stood still")
    for reader in readers:
        assert reader.read(6) == "$5 value +OK +QUEUED *1 :0"
        assert reader.send("SET fresh 1").read() == "+OK"
    answered(lambda: strong.client(other, number).rpush("list", "job", "job"))
    for waiter in waiters:
        assert waiter.read(5) == "*2 $4 list $3 job"
        assert waiter.send("SET fresh 1").read() == "+OK"

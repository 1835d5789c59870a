"""An open load of writes: it sends at its own rate, however slowly the nodes answer. It runs in a process of its own."""

import collections
import json
import select
import selectors
import socket
import subprocess
import sys
import time

VALUE = b"v" * 100
# The most pipelines of one connection without all replies. A client drops further ones, as a pool of connections does.
PIPELINES_MAX = 2


def start(nodes, connections, size, rate, seconds, prefix="load", until_result=False):
    """Starts a load on some nodes with pipelines of `size` writes. `result` returns its outcome.

    With `until_result`, the load continues after its `seconds` until `result` is called.
    """
    arguments = json.dumps([[node.redis_port for node in nodes], connections, size, rate, seconds, prefix])
    stdin = subprocess.PIPE if until_result else subprocess.DEVNULL
    return subprocess.Popen([sys.executable, __file__, arguments], stdin=stdin, stdout=subprocess.PIPE)


def result(load):
    return json.loads(load.communicate()[0])


class Connection:
    def __init__(self, port, name, size):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=30)
        self.socket.setblocking(False)
        self.port = port
        self.size, self.unsent, self.rest = size, b"", b""
        # For each pipeline the time at which it was due, and the number of its replies.
        self.sent = collections.deque()
        keys = [f"{name}:{index}".encode() for index in range(size)]
        self.pipeline = b"".join(b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n" % (len(k), k, len(VALUE), VALUE) for k in keys)

    def reconnect(self):
        self.socket.close()
        self.socket = socket.create_connection(("127.0.0.1", self.port), timeout=30)
        self.socket.setblocking(False)
        self.unsent = self.rest = b""
        self.sent.clear()

    def send(self, due=None):
        """Sends a pipeline that is due, or the rest of earlier ones. Returns whether it was accepted."""
        if due is not None:
            if len(self.sent) >= PIPELINES_MAX:
                return False
            self.sent.append([due, self.size])
            self.unsent += self.pipeline
        if self.unsent:
            try:
                self.unsent = self.unsent[self.socket.send(self.unsent):]
            except (BlockingIOError, ConnectionError):
                # The next read notices a closed connection.
                pass
        return True

    def receive(self, counts, times):
        """Reads replies, and counts each by its first word."""
        try:
            data = self.socket.recv(1 << 18)
        except BlockingIOError:
            return
        if not data:
            raise ConnectionError("a node has closed a connection")
        now = time.monotonic()
        *lines, self.rest = (self.rest + data).split(b"\r\n")
        for line in lines:
            first = self.sent[0]
            if line == b"+OK":
                counts["OK"] += 1
                times.append(now - first[0])
            else:
                counts[line.split(b" ", 1)[0].decode()] += 1
            first[1] -= 1
            if not first[1]:
                self.sent.popleft()


def is_input_closed():
    return bool(select.select([sys.stdin], [], [], 0)[0])


def run(ports, connections, size, rate, seconds, prefix):
    """Sends `rate` writes per second. With the rate 0, each connection sends a pipeline after the replies to the last."""
    clients = [Connection(ports[n % len(ports)], f"{prefix}:{n}", size) for n in range(connections)]
    poll = selectors.DefaultSelector()
    for client in clients:
        poll.register(client.socket, selectors.EVENT_READ, client)
    counts, times, pipelines = collections.Counter(), [], 0
    began = time.monotonic()
    while (now := time.monotonic()) < began + seconds or not is_input_closed():
        if rate:
            while pipelines * size < (now - began) * rate:
                due = began + pipelines * size / rate
                if not clients[pipelines % connections].send(due):
                    counts["dropped"] += size
                pipelines += 1
        else:
            for client in clients:
                if not client.sent:
                    client.send(now)
        for key, _ in poll.select(0.001):
            client = key.data
            try:
                client.receive(counts, times)
            except ConnectionError:
                counts["closed"] += 1
                poll.unregister(client.socket)
                client.reconnect()
                poll.register(client.socket, selectors.EVENT_READ, client)
        for client in clients:
            if client.unsent:
                client.send()
    times.sort()
    at = lambda share: round(times[int((len(times) - 1) * share)] * 1000, 1) if times else None
    return {"per_second": round(counts["OK"] / (now - began)), "p50_ms": at(0.5), "p99_ms": at(0.99), "replies": dict(counts)}


if __name__ == "__main__":
    print(json.dumps(run(*json.loads(sys.argv[1]))))

"""Several clusters with a distance between them. A proxy before each node's port for peers delays the bytes from other clusters."""

import contextlib
import http.client
import json
import math
import pathlib
import queue
import shutil
import socket
import threading
import time
import urllib.parse

from conftest import PATIENCE, Cluster, slipring, wait_until
from cutting import Links, ProxiedNode

# The nodes of one cluster have indexes with the same tens.
PER_CLUSTER = 10


class DistantLinks(Links):
    def __init__(self, round_trip):
        super().__init__()
        self.delay = round_trip / 2
        self.bytes_per_second = math.inf

    def carry(self, link, source, sink):
        is_far = link[0] // PER_CLUSTER != link[1] // PER_CLUSTER
        pieces = queue.SimpleQueue()

        def receive():
            with contextlib.suppress(OSError):
                while data := source.recv(65536):
                    pieces.put((time.monotonic() + self.delay * is_far, data))
            pieces.put(None)

        threading.Thread(target=receive, daemon=True).start()
        with contextlib.suppress(OSError):
            for due, data in iter(pieces.get, None):
                time.sleep(max(0, due - time.monotonic()) + is_far * len(data) / self.bytes_per_second)
                self.wait_until_open(link)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def sockets(folder, names):
    return [name for name in names if pathlib.Path(folder, name).is_socket()]


class Region(Cluster):
    def __init__(self, name, number, size, links, prepare):
        self.name, self.first, self.links, self.prepare = name, number * PER_CLUSTER, links, prepare
        super().__init__(size, ("--region", name))

    @property
    def node(self):
        return self.nodes[0]

    def join(self, extra=()):
        seed = self.nodes[0].peer if self.nodes else None
        node = ProxiedNode(self.folder, self.first + len(self.nodes), seed, extra, self.links)
        self.prepare(self.name, node)
        self.started.append(node)
        self.nodes.append(node.start())
        return node

    def federation(self, node=0):
        status, body = ask(self.nodes[node], "GET", "/v1/federation")
        return json.loads(body) if status == 200 else {"state": None, "clusters": []}

    def invite(self, *options):
        return slipring("federation", "invite", *options, node=self.node).stdout.strip()

    def kill(self):
        for node in self.nodes:
            node.kill()

    def start(self):
        for node in [node.launch() for node in self.nodes]:
            node.wait()

    @contextlib.contextmanager
    def rolled_back(self):
        """Afterwards, the only node runs on a backup from before."""
        self.kill()
        backup = shutil.copytree(self.node.data, self.folder / "backup", ignore=sockets)
        self.start()
        yield
        self.kill()
        shutil.rmtree(self.node.data)
        backup.rename(self.node.data)
        self.start()

    def close(self):
        super().close()
        for node in self.started:
            node.listener.shutdown(socket.SHUT_RDWR)
            node.listener.close()
            node.datagrams.close()


@contextlib.contextmanager
def regions(*sizes, round_trip=0.0, linked=True, prepare=lambda region, node: None):
    """Clusters of these sizes, in the regions r0, r1 and so on. `prepare` may change each node before its start."""
    links = DistantLinks(round_trip)
    with contextlib.ExitStack() as stack:
        made = [
            stack.enter_context(contextlib.closing(Region(f"r{number}", number, size, links, prepare)))
            for number, size in enumerate(sizes)
        ]
        for count in range(2, len(made) + 1) if linked else ():
            slipring("federation", "join", made[0].invite(), node=made[count - 1].node)
            wait_until_linked(made[:count])
        yield made


@contextlib.contextmanager
def cut_off(region, members):
    """Cuts both directions between one cluster and all others."""
    pairs = [(own.index, far.index) for own in region.nodes for m in members if m is not region for far in m.nodes]
    region.links.set_cuts([*pairs, *((far, own) for own, far in pairs)])
    try:
        yield
    finally:
        region.links.set_cuts(())


def wait_until_linked(members):
    """Waits until each node has links to exactly these clusters, and no change is under way."""

    def is_linked(status):
        connected = sorted(cluster["region"] for cluster in status["clusters"] if cluster["is_connected"])
        is_whole = len(status["clusters"]) == len(members) and connected == sorted(member.name for member in members)
        return is_whole and not status["is_changing"] and not status["is_submitting"]

    each = [(member, index) for member in members for index in range(len(member.nodes))]
    wait_until("all clusters are linked", lambda: all(is_linked(member.federation(index)) for member, index in each))


def ask(node, method, path, body=None, headers=None):
    """The status and the body of a response."""
    with contextlib.closing(http.client.HTTPConnection(node.http, timeout=PATIENCE)) as connection:
        try:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return response.status, response.read()
        except http.client.HTTPException as error:
            raise OSError(error) from error


def take(node, name, value):
    """Whether a request has won. It is repeated with its id until it has an outcome."""
    path, headers = f"/store/{urllib.parse.quote(name)}", {"Idempotency-Key": f"{value} for {name}"}

    def outcome():
        status, body = ask(node, "PUT", path, value, headers)
        assert status in (200, 409, 503, 504), body
        return status in (200, 409) and status

    return wait_until(f"{name} is decided", outcome) == 200


def read(node, name, route="store"):
    """The value of a name, or None."""

    def outcome():
        status, body = ask(node, "GET", f"/{route}/{urllib.parse.quote(name)}")
        assert status in (200, 404, 503), body
        return status != 503 and (body.decode() if status == 200 else None,)

    return wait_until(f"{name} is read", outcome)[0]

"""A cluster in which a test can cut the connections between nodes. Clients still reach every node.

Each node has a loopback address of its own, and a proxy before its port for peers. The proxy recognises the connecting
node by its address. A cut holds bytes back, as a network does that sends lost packets again.
"""

import collections
import contextlib
import json
import socket
import threading

from conftest import Cluster, Node, free_port

FIRST_HOST = 10


def host(index):
    return f"127.0.0.{FIRST_HOST + index}"


class Links:
    """The directions between nodes, as pairs of their indexes."""

    def __init__(self):
        self.changed, self.cuts, self.held = threading.Condition(), set(), collections.Counter()

    def set_cuts(self, cuts):
        with self.changed:
            self.cuts = set(cuts)
            self.changed.notify_all()

    def wait_until_open(self, link):
        with self.changed:
            self.held[link] += link in self.cuts
            self.changed.wait_for(lambda: link not in self.cuts)

    def carry(self, link, source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                self.wait_until_open(link)
                sink.sendall(data)
        # The end of a connection does not cross a cut either.
        self.wait_until_open(link)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class ProxiedNode(Node):
    def __init__(self, folder, index, join, extra, links):
        address = ("127.0.0.1", free_port())
        self.listener, self.links, self.target = socket.create_server(address), links, None
        # Gossip would pass a cut, so datagrams end here. Nodes then probe each other over their connections.
        self.datagrams = socket.socket(type=socket.SOCK_DGRAM)
        self.datagrams.bind(address)
        proxy, own = f"{address[0]}:{address[1]}", host(index)
        addresses = ("--bind", own, "--advertise", proxy, "--advertise-redis", own, "--advertise-http", own)
        super().__init__(folder, index, join, (*addresses, *extra))
        threading.Thread(target=self.accept, daemon=True).start()

    def launch(self):
        # `peer` is the address of the proxy, so the node must not listen on its port.
        self.peer = self.target = None
        return super().launch()

    def wait(self):
        super().wait()
        self.connect_proxy()
        return self

    def connect_proxy(self):
        """Lets the proxy pass connections to a node that is ready."""
        listens = json.loads(self.ready.read_text())["peer_listens"]
        self.target = (host(self.index), int(listens.rsplit(":", 1)[1]))

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=self.listener.accept(), daemon=True).start()

    def serve(self, caller, address):
        other = int(address[0].rsplit(".", 1)[1]) - FIRST_HOST
        with caller, contextlib.suppress(OSError):
            self.links.wait_until_open((other, self.index))
            if self.target is None:
                return
            with socket.create_connection(self.target) as own:
                for end in (caller, own):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                back = threading.Thread(target=self.links.carry, args=((self.index, other), own, caller), daemon=True)
                back.start()
                self.links.carry((other, self.index), caller, own)
                back.join()


class CuttableCluster(Cluster):
    def __init__(self, size, extra=()):
        self.links = Links()
        super().__init__(size, extra)

    def join(self, extra=()):
        seed = self.nodes[0].peer if self.nodes else None
        node = ProxiedNode(self.folder, len(self.nodes), seed, extra, self.links)
        self.started.append(node)
        self.nodes.append(node.start())
        return node

    @contextlib.contextmanager
    def cut(self, pairs):
        """Cuts the direction from the first node of each pair to the second one."""
        links, before = [(source.index, sink.index) for source, sink in pairs], self.links.held.copy()
        self.links.set_cuts(links)
        try:
            yield
        finally:
            self.links.set_cuts(())
        assert self.links.held != before, "the cut has held nothing back"

    def close(self):
        super().close()
        for node in self.started:
            # This ends the thread that waits for connections.
            node.listener.shutdown(socket.SHUT_RDWR)
            node.listener.close()
            node.datagrams.close()

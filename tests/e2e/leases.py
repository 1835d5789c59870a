"""Requests and faults that the tests of locks and queues share."""

import json
import socket
import urllib.error
import urllib.request

import strong
from conftest import PATIENCE, wait_until

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def ask(node, method, path, headers=None, **fields):
    """The status and the JSON of a response."""
    data = json.dumps(fields).encode() if fields else None
    request = urllib.request.Request(f"http://{node.http}{path}", data, headers or {}, method=method)
    try:
        response = OPENER.open(request, timeout=PATIENCE)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, json.loads(response.read() or "null")


def done(node, method, path, **fields):
    """The JSON of a request that must succeed. Repeats it while it is refused for lack of a leader."""

    def answer():
        status, body = ask(node, method, path, **fields)
        assert status in (200, 204, 503), (status, body)
        return status != 503 and (body,)

    return wait_until(f"{path} is answered", answer)[0]


def refused(status, node, method, path, **fields):
    """The message of a request that must fail with this status."""
    found, body = ask(node, method, path, **fields)
    assert found == status, (found, body)
    return body["error"]["message"]


class Waiter:
    """A POST on a connection of its own. It has been sent when the constructor returns."""

    def __init__(self, node, path, header="Accept: */*", **fields):
        host, port = node.http.rsplit(":", 1)
        body = json.dumps(fields)
        self.socket = socket.create_connection((host, int(port)), timeout=PATIENCE)
        head = f"POST {path} HTTP/1.1\r\nHost: {node.http}\r\n{header}\r\nConnection: close\r\n"
        self.socket.sendall(f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode())
        # No response shows that a request waits. A later one that waits too leaves it the time to arrive.
        ask(node, "POST", "/v1/queues/empty/receive", wait_ms=200)

    def answer(self):
        with self.socket, self.socket.makefile("rb") as stream:
            head, _, body = stream.read().partition(b"\r\n\r\n")
        return int(head.split()[1]), json.loads(body)


def leader_and_others(cluster, bucket):
    """The node that leads the only shard of a bucket, and the other nodes. Waits until all of them have a copy."""
    strong.wait_until_whole(cluster)
    first = strong.leader(cluster, bucket)
    return first, [node for node in cluster.nodes if node is not first]

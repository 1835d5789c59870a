"""Queues and siblings in each of their states, and their reading through the HTTP port."""

import json

from conftest import http


def ask(node, method, path, **fields):
    status, body, _ = http(node, method, path, data=json.dumps(fields).encode() if method == "POST" else None)
    assert status < 300, body
    return json.loads(body or "null")


class Queue:
    def __init__(self, node, bucket, name="mails"):
        self.node = node
        self.bucket = bucket
        self.name = name

    def post(self, action, **fields):
        return ask(self.node, "POST", f"/v1/queues/{self.name}/{action}?bucket={self.bucket}", **fields)

    def fill(self, count=200, padding=0):
        """Messages that are acknowledged, dead, retried, leased, delayed and waiting."""
        self.post("send", messages=[{"body": "of an earlier queue"}])
        ask(self.node, "DELETE", f"/v1/queues/{self.name}?bucket={self.bucket}")
        attempts = {"done": 1, "dead": 1, "retried": 2, "leased": 2}
        self.post("send", messages=[{"id": name, "body": name, "attempts": most} for name, most in attempts.items()])
        done, dead, retried, _ = (one["receipt"] for one in self.post("receive", count=4, lease_ms="1h")["messages"])
        self.post("acknowledge", receipts=[done])
        self.post("release", receipts=[dead, retried])
        self.post("send", messages=[{"body": "delayed", "delay_ms": "1h"}, {"body_base64": "/wA="}])
        for first in range(0, count, 100):
            self.post("send", messages=[{"body": str(first + number).ljust(padding)} for number in range(100)])

    def drain(self):
        """All that a client can learn. It leases the messages, so it works once."""
        stats = ask(self.node, "GET", f"/v1/queues/{self.name}?bucket={self.bucket}")
        seen = [stats["waiting"] + stats["leased"], stats["dead"], stats["sent"], stats["acknowledged"]]
        for dead in (False, True):
            while messages := self.post("receive", count=128, lease_ms="1h", dead=dead)["messages"]:
                seen += [message | {"receipt": None, "dead": dead} for message in messages]
        return [*seen, self.post("send", messages=[{"id": name, "body": "again"} for name in ("done", "leased")])]


# The concurrent writes to each key. None is a deletion.
SIBLINGS = {"single": [b"a"], "three": [b"b", b"\xff", b"a"], "hidden": [b"a", None], "revived": [b"a", None, b"b"]}


def fill_siblings(node, bucket):
    for key, values in SIBLINGS.items():
        path = f"/v1/kv/{bucket}/{key}"
        tag = http(node, "PUT", path, data=b"base")[2]["etag"]
        for value in values:
            method, query = ("PUT", "?ttl_ms=36000000") if value else ("DELETE", "")
            assert http(node, method, path + query, "-H", f"If-Match: {tag}", data=value)[0] == 204


def siblings(node, bucket):
    found = {}
    for key in SIBLINGS:
        status, body, _ = http(node, "GET", f"/v1/kv/{bucket}/{key}")
        assert status in (200, 300), key
        found[key] = sorted(json.loads(body)["siblings_hex"]) if status == 300 else body
    return found

"""Blobs through HTTP and the command line, and their shards on the disks of nodes."""

import http.client
import json
import pathlib
import random
import urllib.parse
from collections.abc import Callable, Mapping
from typing import Any

from conftest import PATIENCE, Node, slipring, wait_until

MIB = 1 << 20
# Lets the shards of a dead node be rebuilt at once.
IMPATIENT = ("--blob-repair-after-ms", "1000")


def content(size: int, seed: int = 0) -> bytes:
    return random.Random(seed).randbytes(size)


def ask(
    node: Node, method: str, name: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
) -> tuple[int, bytes, http.client.HTTPMessage]:
    """The status, the body and the headers for a blob of the bucket `blobs`."""
    connection = http.client.HTTPConnection(str(node.http), timeout=PATIENCE)
    try:
        connection.request(
            method, "/v1/blobs/blobs/" + urllib.parse.quote(name, safe="/?=&"), body, dict(headers or {})
        )
        response = connection.getresponse()
        return response.status, response.read(), response.headers
    finally:
        connection.close()


def put(node: Node, name: str, body: bytes) -> Any:
    """Repeats the upload while the cluster cannot take it."""

    def attempt() -> Any:
        status, answer, _ = ask(node, "PUT", name, body)
        assert status in (201, 503, 504), answer
        return status == 201 and json.loads(answer)

    return wait_until(f"{name} is stored", attempt)


def get(node: Node, name: str) -> bytes:
    def attempt() -> tuple[bytes] | None:
        status, answer, _ = ask(node, "GET", name)
        assert status in (200, 503), answer
        return (answer,) if status == 200 else None

    return bytes(wait_until(f"{name} is read", attempt)[0])


def status(node: Node) -> Any:
    return json.loads(slipring("blob", "status", "--json", node=node).stdout)


def census(node: Node, holds: Callable[[Any], object]) -> Any:
    """Waits for a survey of the first bucket that has all writes and meets a condition."""

    def found() -> Any:
        first = status(node)["buckets"][0]
        return first["is_current"] and first["has_all_writes"] and holds(first) and first

    return wait_until("the blobs reach their state", found)


def whole(node: Node, code: str) -> Any:
    return census(node, lambda found: list(found["codes"]) == [code] and not found["degraded"] + found["moving"])


def shards(*nodes: Node) -> list[pathlib.Path]:
    return sorted(path for node in nodes for path in node.data.glob("blobs/*/*"))


def flip(path: pathlib.Path, at: int) -> None:
    with path.open("r+b") as file:
        file.seek(at)
        byte = file.read(1)[0]
        file.seek(at)
        file.write(bytes([byte ^ 16]))


def id_of(node: Node) -> str:
    return str(json.loads(node.ready.read_text())["node"])

"""Audit logs as tests use them, and Go's verifier for them."""

import functools
import json
import pathlib
import shutil
import subprocess
from typing import Any

import pytest

from conftest import COMMAND_TIMEOUT, ROOT, Node, slipring, wait_until
from regions import ask


def log(node: Node, *arguments: object) -> Any:
    """The JSON of a command that must succeed."""
    return json.loads(slipring("log", *map(str, arguments), "--json", node=node).stdout)


def get(node: Node, path: str) -> bytes:
    """The body of a resource below /v1/logs, once it exists."""

    def found() -> tuple[bytes] | None:
        status, body = ask(node, "GET", f"/v1/logs/{path}")
        assert status in (200, 404, 503), body
        return (body,) if status == 200 else None

    body: bytes = wait_until(f"{path} is served", found)[0]
    return body


def state(node: Node, name: str) -> Any:
    return json.loads(get(node, name))


def append(node: Node, name: str, entry: str | bytes) -> Any:
    """The receipt for an entry. After an unknown outcome, the log may have the entry twice."""

    def receipt() -> Any:
        status, body = ask(node, "POST", f"/v1/logs/{name}/entries", entry)
        assert status in (201, 503, 504), body
        return status == 201 and json.loads(body)

    return wait_until("the entry is appended", receipt)


def entries(node: Node, name: str) -> list[bytes]:
    """All entries, from their bundles."""
    size, found = state(node, name)["size"], []
    for first in range(0, size, 256):
        bundle = get(node, f"{name}/tile/entries/{first // 256:03}" + f".p/{size - first}" * (size - first < 256))
        while bundle:
            end = 2 + int.from_bytes(bundle[:2], "big")
            found.append(bundle[2:end])
            bundle = bundle[end:]
    return found


def events(node: Node, name: str, **last: object) -> list[Any]:
    """The entries of one of the cluster's logs, once one of them has these fields."""

    def complete() -> list[Any] | None:
        found = [json.loads(entry) for entry in entries(node, name)]
        return found if any(last.items() <= event.items() for event in found) else None

    found: list[Any] = wait_until(f"{name} has an entry with {last}", complete)
    return found


@functools.cache
def verifier() -> pathlib.Path:
    if not shutil.which("go"):
        pytest.skip("Go is not installed; `cargo xtask check` installs it")
    program = ROOT / "target" / "logcheck"
    subprocess.run(["go", "build", "-o", program, "."], cwd=ROOT / "tests" / "logcheck", check=True)
    return program


def check_with_go(node: Node, name: str, key: str, **job: object) -> subprocess.CompletedProcess[str]:
    text = json.dumps({"prefix": f"http://{node.http}/v1/logs/{name}", "key": key, **job})
    return subprocess.run(
        [verifier()], input=text, capture_output=True, text=True, timeout=COMMAND_TIMEOUT, check=False
    )


def wait_until_witnessed(node: Node, name: str) -> None:
    """Waits until a witness has signed the present size of a log, under its present origin."""

    def is_witnessed() -> bool:
        found = state(node, name)
        return str(found["witnessed"]).startswith(f"{found['origin']}\n{found['size']}\n")

    wait_until("the witness has signed", is_witnessed)

"""The manual's first programs run as they are written, except for the port, with the libraries of `tests/clients`."""

import re
import shutil
import subprocess
import sys

import pytest
import redis

from conftest import COMMAND_TIMEOUT, Node, answered
from manual import editions, fenced
from matrix import BUILT, SOURCES, chosen

# For each client of the matrix: the language of its code block, the file, and the command that runs it.
PROGRAMS = {
    "redis-py-5": ("python", "first.py", [sys.executable]),
    "ioredis-5": ("javascript", "first.mjs", ["node"]),
    "go-redis-9.18": ("go", "first.go", ["go", "run"]),
    "jedis-8": ("java", "First.java", ["java", "-cp", BUILT / "java" / "lib" / "*"]),
}


def block(page, language):
    (text,) = fenced(page, language)
    return text


@pytest.fixture(scope="module", params=editions("docs/start/first-program.md"))
def page(request):
    return request.param


@pytest.fixture(scope="module")
def node(tmp_path_factory, page):
    flags = re.search(r"slipring start (.*)&", block(page, "sh"))[1].split()
    node = Node(tmp_path_factory.mktemp("node"), 0, extra=flags)
    node.founding = {}
    try:
        node.start()
        yield node
    finally:
        node.kill()


@pytest.mark.parametrize("client", [client for client in PROGRAMS if client in chosen()])
def test_program_prints_what_its_page_says(page, node, tmp_path, client):
    language, file, command = PROGRAMS[client]
    if language == "go":
        if not (BUILT / client).exists():
            pytest.skip(f"{client} is not installed; `cargo xtask clients` needs Go 1.27 or later for it")
        for name in ("go.mod", "go.sum"):
            shutil.copy(SOURCES / "go-redis" / name, tmp_path)
    if language == "javascript":
        (tmp_path / "node_modules").symlink_to(BUILT / "node" / "node_modules")
    source = block(page, language)
    assert source.count("6379") == 1, "the program must name its port, so that it reaches only this node"
    (tmp_path / file).write_text(source.replace("6379", str(node.redis_port)))
    store = redis.Redis(port=node.redis_port)
    answered(store.flushdb)

    shown = subprocess.check_output([*command, file], cwd=tmp_path, text=True, timeout=COMMAND_TIMEOUT)

    assert shown == block(page, "text")
    assert store.get("visits") == b"1"
    assert store.llen("jobs") == 0

"""The directories that releases have written open, whole. A directory that cannot be opened stays as it is."""

import contextlib
import hashlib
import json
import os
import shutil
import subprocess
import time
from functools import partial

import pytest

from conftest import BINARY, COMMAND_TIMEOUT, keep_logs, slipring, wait_until
from formats import ARCHIVES, CASES, SEALED, check, client, get, nodes_of
from operated import metric
from purging import OFTEN, wait_until_purged

FORMATS = sorted(int(path.name.split(".")[0]) for path in ARCHIVES.glob("*.tar.xz"))
STORED = [(number, case) for number in FORMATS for case in [*CASES, *([SEALED] if number >= 1 else [])]]
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a disk")


@pytest.fixture
def unpack(tmp_path):
    """Unpacks a case, and returns its nodes. They are killed after the test."""
    all_nodes = []

    def unpack(number, case):
        subprocess.run(["tar", "-xf", ARCHIVES / f"{number}.tar.xz", "-C", tmp_path, case], check=True)
        nodes = nodes_of(tmp_path, number, case)
        all_nodes.extend(nodes)
        return nodes

    yield unpack
    for node in all_nodes:
        node.kill()
        keep_logs(node.folder)
    shutil.rmtree(tmp_path, ignore_errors=True)


def start(nodes):
    for node in [node.launch() for node in nodes]:
        node.wait()
    for node in nodes:
        wait_until("the cluster is whole", lambda node=node: get(node, "/readyz?whole=true")[0] == 200)


def content(folder):
    """Each name in a folder, with the digest of a file."""
    return {path: path.is_file() and hashlib.sha1(path.read_bytes()).digest() for path in folder.rglob("*")}


def refusal(data):
    """The message of a start that fails and changes nothing."""
    before = content(data)
    ports = ["--redis-port", "0", "--http-port", "0", "--peer-port", "0"]
    command = [BINARY, "start", "--data", data, *ports]
    done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT, check=False)
    assert done.returncode == 1 and content(data) == before, done.stderr
    assert "damaged" not in done.stderr and "away" not in done.stderr
    return done.stderr


@contextlib.contextmanager
def own_disk(data):
    """Moves a directory to a disk of its own. Yields a function that changes the options of that disk."""
    moved = data.rename(data.with_name("moved"))
    data.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=512m,mode=700", "slipring-test", data], check=True)
    try:
        subprocess.run(["cp", "-a", "--sparse=always", f"{moved}/.", data], check=True)
        yield lambda options: subprocess.run(["mount", "-o", f"remount,{options}", data], check=True)
    finally:
        subprocess.run(["umount", "-l", data], check=True)


@pytest.mark.parametrize(("number", "case"), STORED)
def test_directory_of_a_release_opens_whole(unpack, number, case):
    nodes = unpack(number, case)
    start(nodes)
    for node in nodes:
        check(node, case)
        assert (node.data / "format").read_text() == f"{FORMATS[-1]}\n"
        assert ("migrating" in node.log.read_text()) == (number == 0)

    def are_equal():
        own = [node["own"] for node in json.loads(get(nodes[0], "/v1/cluster")[1])["nodes"]]
        return all(own) and sum(one["hints"] for one in own) == 0

    wait_until("all hints are delivered", are_equal)
    assert client(nodes[-1]).incr("counter") == 107
    assert client(nodes[0]).delete(b"a") == 1
    for node in nodes:
        node.kill()
    start(nodes)
    assert client(nodes[0]).mget("counter", b"a") == [b"107", None]
    assert client(nodes[0]).decr("counter") == 106 and client(nodes[0]).set(b"a", b"a".hex())
    check(nodes[-1], case)


@pytest.mark.parametrize("number", FORMATS)
def test_tombstones_of_a_release_are_purged(unpack, number):
    nodes = unpack(number, "cluster-killed")
    for node in nodes:
        node.extra += OFTEN
    start(nodes)
    wait_until_purged(nodes, "deleted", "expired")
    assert metric(nodes[0], "tombstones_purged_total") >= 2
    check(nodes[-1], "cluster-killed")


def test_migrated_cluster_takes_a_new_node(unpack):
    nodes = unpack(0, "cluster-stopped")
    start(nodes)
    new = nodes_of(nodes[0].folder.parent, 0, "stopped")[0]
    new.folder.mkdir()
    new.join = nodes[0].peer
    create = partial(slipring, "token", "create", node=nodes[0], check=False)
    new.extra += ("--token", wait_until("the cluster has an authority", lambda: create().stdout.strip()))
    try:
        start([new])
        wait_until("it has its share", lambda: not json.loads(get(new, "/v1/cluster")[1])["moving"])
        nodes[0].kill()
        wait_until("it serves", lambda: client(new).dbsize() and get(new, "/v1/kv/lasting/k")[0] == 200)
        assert client(new).mget(b"a\xff\x00\x01\x01b", "counter") == [b"61ff00010162", b"106"]
    finally:
        new.kill()


def test_kills_during_a_migration_lose_nothing(unpack):
    [node] = unpack(0, "killed")
    for sign in ["data-new", "data-new/copied", "data-new/owner"]:
        node.launch()
        deadline = time.monotonic() + COMMAND_TIMEOUT
        while not (node.data / sign).exists() and not (node.data / "format").exists():
            assert time.monotonic() < deadline and node.process.poll() is None, node.tail()
        node.kill()
    start([node])
    check(node, "killed")
    assert node.log.read_text().count("migrat") >= 3
    assert not any(node.data.glob("data-*"))


def test_newer_format_is_refused_as_newer(unpack):
    [node] = unpack(FORMATS[-1], "stopped")
    (node.data / "format").write_text(f"{FORMATS[-1] + 1}\n")
    (node.data / "lock").unlink()
    message = refusal(node.data)
    assert f"format {FORMATS[-1] + 1}, which is newer than this release" in message and "start the release" in message


@needs_root
def test_migration_waits_for_room_and_for_a_writable_disk(unpack):
    [node] = unpack(0, "killed")
    with own_disk(node.data) as remount:
        remount("ro")
        assert "mount it writable" in refusal(node.data)
        remount(f"rw,size={shutil.disk_usage(node.data).used + 4 * 2**20}")
        assert "MiB of free space, and its disk has 4 MiB" in refusal(node.data)
        remount("size=512m")
        start([node])
        check(node, "killed")
        node.kill()

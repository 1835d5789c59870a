"""Bounds of disk and memory: a node that fills its disk can be emptied, and a node fits into its control group."""

import os
import random
import shutil
import subprocess

import pytest
import redis

from confined import control_group
from conftest import Node, slipring, wait_until
from operated import metric
from strong import bucket

MIB = 1024 * 1024
VALUE_BYTES = 64 * 1024
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="mounts and control groups need root")


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path, 0)
    yield node
    node.kill()
    shutil.rmtree(node.data, ignore_errors=True)


@pytest.fixture
def small_disk(node):
    node.data.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "slipring-test", node.data], check=True)
    yield node.data
    subprocess.run(["umount", "-l", node.data], check=True)


@pytest.fixture
def confine(node):
    """Makes the next starts of the node run in a control group with so many MiB."""
    with control_group(node) as set_limit:
        yield set_limit


def client(node, bucket=0):
    return redis.Redis(port=node.redis_port, db=bucket, socket_timeout=120)


def value(number, size):
    return random.Random(number).randbytes(size)


def write(to, numbers, size):
    for start in range(0, len(numbers), 200):
        pipeline = to.pipeline(transaction=False)
        for number in numbers[start : start + 200]:
            pipeline.set(f"key{number}", value(number, size))
        pipeline.execute()


def is_stored(to, number):
    try:
        return to.set(f"key{number}", value(number, VALUE_BYTES))
    except redis.ResponseError as error:
        if "OVERLOADED" not in str(error):
            raise
        return False


def bytes_in(folder):
    # A file may vanish while `du` runs, which changes only its exit code.
    return int(subprocess.run(["du", "-sB1", folder], capture_output=True, check=False).stdout.split()[0])


@needs_root
def test_node_that_fills_its_disk_deletes_and_writes_again(node, small_disk):
    to, count = client(node.start()), 0
    while is_stored(to, count):
        count += 1
    full = bytes_in(small_disk)
    assert count * VALUE_BYTES > 320 * MIB
    assert all(to.delete(f"key{number}") == 1 for number in range(0, count, 3))
    wait_until("a third of the space is back", lambda: bytes_in(small_disk) < full * 0.75)
    assert all(is_stored(to, number) for number in range(count, count + count // 10))
    assert all(to.get(f"key{number}") == value(number, VALUE_BYTES) for number in range(1, count, 30))
    assert to.flushdb()
    wait_until("all space is back", lambda: bytes_in(small_disk) < 32 * MIB)


def test_deleted_bucket_gives_its_memory_back(node):
    slipring("bucket", "create", "gone", "--preset", "cache", node=node.start())
    gone = client(node, bucket(node, "gone")["number"])
    write(gone, range(2000), 1000)
    client(node, 1).set("key", "kept")
    assert metric(node, "memory_used_bytes") > 2_000_000
    slipring("bucket", "delete", "gone", "--yes", node=node)
    wait_until("the memory is back", lambda: metric(node, "memory_used_bytes") < 1000)
    assert client(node, 1).get("key") == b"kept"


@pytest.mark.parametrize("preset", ["durable", "strong"])
def test_deleted_bucket_gives_its_disk_back(node, preset):
    # A strong bucket syncs each pipeline, which may take seconds on a busy disk.
    node.extra = ("--request-timeout-ms", "30000")
    slipring("bucket", "create", "gone", "--preset", preset, node=node.start())
    write(client(node, bucket(node, "gone")["number"]), range(300 * MIB // VALUE_BYTES), VALUE_BYTES)
    client(node).set("key", "kept")
    slipring("bucket", "delete", "gone", "--yes", node=node)
    node.kill()
    node.start()
    wait_until("the space is back", lambda: bytes_in(node.data) < 64 * MIB, timeout=300)
    assert client(node).get("key") == b"kept"


def test_space_of_a_large_store_returns_after_a_restart(node):
    write(client(node.start()), range(1500 * MIB // VALUE_BYTES), VALUE_BYTES)
    assert client(node).flushdb()
    node.kill()
    node.start()
    wait_until("the space is back", lambda: bytes_in(node.data) < 32 * MIB, timeout=300)


@needs_root
def test_node_in_256_mib_serves_2_gb(node, confine):
    size, count = 1000, 2_000_000
    # The log of a start with more memory must not prevent this one.
    write(client(node.start()), range(50_000), size)
    node.kill()
    confine(256)
    write(client(node.start(), 1), range(100_000), size)
    write(client(node), range(50_000, count), size)
    for restarts in (False, True):
        if restarts:
            node.kill()
            node.start()
        numbers = random.Random(restarts).choices(range(count), k=40_000)
        for start in range(0, len(numbers), 100):
            some = numbers[start : start + 100]
            assert client(node).mget(f"key{number}" for number in some) == [value(number, size) for number in some]


@needs_root
def test_node_refuses_too_little_memory(node, confine):
    confine(128)
    assert node.launch().process.wait(timeout=30) == 1
    assert "may use 128 MiB of memory, and a node needs at least 240 MiB" in node.tail()
    assert not node.data.exists()


def test_changed_rule_in_the_meta_store_is_refused(node):
    client(node.start()).execute_command("ACL", "SETUSER", "tenant", "on", ">secret", "~tenant1:*", "+get")
    assert node.terminate() == 0
    meta = node.data / "meta.redb"
    assert meta.stat().st_mode & 0o777 == 0o600
    meta.write_bytes(meta.read_bytes().replace(b"tenant1:", b"tenant3:"))
    assert node.launch().process.wait(timeout=30) == 1
    assert "meta.redb is damaged: a checksum is wrong; move the node's directory away" in node.tail()

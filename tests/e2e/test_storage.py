"""Disks that fail under a whole node: no power, no room, no access. Acknowledged writes survive, and errors name the next step."""

import http.client
import os
import pathlib
import random
import shutil
import subprocess
import sys
import threading
import time

import pytest
import redis

from conftest import BINARY, COMMAND_TIMEOUT, PATIENCE, ROOT, Node, slipring, wait_until

SHIM = ROOT / "crates" / "system" / "storage" / "tests" / "power" / "power.c"
PORTS = ("--redis-port", "0", "--http-port", "0", "--peer-port", "0")


@pytest.fixture(scope="module")
def shim(tmp_path_factory):
    library = tmp_path_factory.mktemp("shim") / "power.so"
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, SHIM, "-ldl"], check=True)
    return library


class Disk:
    """The data that survives a power failure. The shim stores it next to the data directory."""

    def __init__(self, folder, shim):
        self.data, self.synced, self.shim = folder / "data-0", folder / "synced", shim
        self.data.mkdir(mode=0o700)
        self.synced.mkdir()

    def environment(self, **settings):
        names = {"ROOT": self.data.resolve(), "DISK": self.synced.resolve(), **settings}
        return {"LD_PRELOAD": str(self.shim), **{f"SLIPRING_POWER_{name}": str(value) for name, value in names.items()}}

    def lose_power(self):
        """Reduces the data directory to the synced data. Files keep their inodes, or the directory would be a copy."""
        paths = [self.data, *sorted(self.data.rglob("*"), reverse=True)]
        info = subprocess.run(["stat", "-c", "%i %.9W", *paths], capture_output=True, text=True, check=True).stdout
        births = [line.replace(".", " ").split() for line in info.splitlines()]
        root, *others = [f"{inode}-{seconds}-{int(nanoseconds)}" for inode, seconds, nanoseconds in births]
        unlinked = self.data.with_name("unlinked")
        unlinked.mkdir()
        for path, identity in zip(paths[1:], others, strict=True):
            path.rename(unlinked / identity)
        self.restore(root, self.data, unlinked)
        shutil.rmtree(unlinked)
        shutil.rmtree(self.synced)
        self.synced.mkdir()

    def restore(self, identity, target, unlinked):
        target.mkdir(mode=0o700, exist_ok=True)
        names = self.synced / f"{identity}.names"
        for line in names.read_text().splitlines() if names.exists() else []:
            child, kind, name = line.split(" ", 2)
            if (unlinked / child).exists():
                (unlinked / child).rename(target / name)
            if kind == "folder":
                self.restore(child, target / name, unlinked)
            elif (self.synced / child).exists():
                shutil.copyfile(self.synced / child, target / name)
            else:
                (target / name).write_bytes(b"")


@pytest.fixture
def disk(tmp_path, shim):
    return Disk(tmp_path, shim)


@pytest.fixture
def start(tmp_path):
    """Starts nodes with additional environment variables, and kills them after the test."""
    started = []

    def start(environment=None):
        node = Node(tmp_path, 0)
        started.append(node)
        before = dict(os.environ)
        os.environ.update(environment or {})
        try:
            return node.launch().wait()
        finally:
            os.environ.clear()
            os.environ.update(before)

    yield start
    for node in started:
        node.kill()


def connect(node):
    """Asks over one connection; the status and the body."""
    connection = http.client.HTTPConnection(node.http, timeout=PATIENCE)

    def ask(method, path, data=None):
        connection.request(method, path, data)
        answer = connection.getresponse()
        return answer.status, answer.read()

    return ask


def write_until_refused(node, bucket, acknowledged, fill, count=sys.maxsize):
    """Writes numbered keys and remembers those acknowledged; the first other answer, `None` when the node is gone."""
    number, ask = len(acknowledged), connect(node)
    while number < count:
        try:
            status, body = ask("PUT", f"/v1/kv/{bucket}/key:{number}", fill + b"%d" % number)
        except (OSError, http.client.HTTPException):
            return None
        if status >= 300:
            return status, body
        acknowledged.append(number)
        number += 1


def all_there(node, bucket, acknowledged, fill):
    ask = connect(node)
    for number in acknowledged:
        status, body = ask("GET", f"/v1/kv/{bucket}/key:{number}")
        assert (status, body) == (200, fill + b"%d" % number), f"key:{number} of {len(acknowledged)} is gone"


def test_fsync_bucket_survives_a_power_failure(start, disk):
    acknowledged = []
    for loss in range(3):
        node = start(disk.environment())
        if loss == 0:
            slipring("bucket", "create", "safe", "--preset", "durable", "--set", "durability=fsync", node=node)
        all_there(node, "safe", acknowledged, b"v")
        deadline = time.monotonic() + random.uniform(0.5, 1.5)
        writer = threading.Thread(target=write_until_refused, args=(node, "safe", acknowledged, b"v"))
        writer.start()
        while time.monotonic() < deadline or not acknowledged:
            time.sleep(0.01)
        node.kill()
        writer.join()
        disk.lose_power()
    node = start()
    all_there(node, "safe", acknowledged, b"v")
    node.kill()


@pytest.mark.parametrize("durability", ["buffered", "fsync"])
def test_a_full_disk_refuses_writes_and_serves_reads(start, disk, durability):
    node = start(disk.environment(ROOM=12_000_000))
    slipring("bucket", "create", "full", "--preset", "durable", "--set", f"durability={durability}", node=node)
    acknowledged, fill = [], random.Random(1).randbytes(50_000)
    write_until_refused(node, "full", acknowledged, fill)
    assert acknowledged

    def refusal():
        """Why a small write is refused; it may be taken while the disk's failure is not seen yet."""
        status, body = connect(node)("PUT", "/v1/kv/full/late", b"late")
        return status >= 300 and (status, body)

    status, body = wait_until("the disk's failure is seen", refusal)
    assert status == 503 and b"full" in body and b"nothing was done" in body, (status, body)
    client = redis.Redis(port=node.redis_port)
    with pytest.raises(redis.ResponseError, match="OVERLOADED .*full"):
        client.set("late", "late")
    all_there(node, "full", acknowledged, fill)
    assert node.process.poll() is None
    node.kill()
    node = start()
    all_there(node, "full", acknowledged, fill)
    assert connect(node)("PUT", "/v1/kv/full/again", b"again")[0] < 300
    node.kill()


def test_nothing_is_acknowledged_after_a_sync_that_failed(start, disk):
    node = start(disk.environment(SYNCS=120))
    slipring("bucket", "create", "safe", "--preset", "durable", "--set", "durability=fsync", node=node)
    acknowledged = []
    refused = write_until_refused(node, "safe", acknowledged, b"v")
    assert acknowledged and refused is not None, (len(acknowledged), node.tail())
    for attempt in range(5):
        status, body = connect(node)("PUT", f"/v1/kv/safe/late:{attempt}", b"late")
        assert status == 503 and b"restart the node" in body, (status, body)
    all_there(node, "safe", acknowledged, b"v")
    node.kill()
    disk.lose_power()
    node = start()
    all_there(node, "safe", acknowledged, b"v")
    node.kill()


@pytest.mark.parametrize("workers", ["1", "2"])
def test_a_node_answers_while_its_disk_hangs(start, disk, tmp_path, workers):
    hangs = tmp_path / "hangs"
    node = start({**disk.environment(HANGS=hangs), "SLIPRING_WORKERS": workers, "SLIPRING_DISK_CACHE": "1MiB"})
    # Without a wait for a sync, each write is either done or refused.
    slipring("bucket", "convert", "default", "--set", "durability=buffered", "--wait", node=node)
    acknowledged, fill = [], random.Random(1).randbytes(1_000_000)

    def write_up_to(count, value):
        """A write that waits too long for a merge is refused without an effect, and is sent again."""
        refusal = write_until_refused(node, "default", acknowledged, value, count)
        assert refusal is None or b"nothing was done" in refusal[1], refusal
        return len(acknowledged) == count

    # The first keys leave the tables in memory, and are too large for the cache of blocks.
    wait_until("the large keys are written", lambda: write_up_to(8, fill * 7))
    wait_until("the other keys are written", lambda: write_up_to(108, fill))
    # A merge replaces the files, and with them their blocks and filters in memory.
    seen = []

    def are_files_still():
        time.sleep(0.5)
        seen.append({path.name: path.stat().st_size for path in node.data.glob("data/records/keyspaces/*/tables/*")})
        return seen[-1] and seen[-3:] == [seen[-1]] * 3

    wait_until("the merges have ended", are_files_still, is_passing=lambda error: isinstance(error, FileNotFoundError))
    assert {connect(node)("GET", f"/v1/kv/default/key:{key}")[0] for key in acknowledged} == {200}
    # The writes then find their filters in memory, and wait for the log.
    assert {connect(node)("GET", f"/v1/kv/default/key:{key}")[0] for key in range(200, 208)} == {404}
    hangs.touch()
    answers = []

    def use_disk(method, key):
        answers.append(connect(node)(method, f"/v1/kv/default/key:{key}", b"new" if method == "PUT" else None)[0])

    uses = [("GET", key) for key in range(8)] + [("PUT", key) for key in range(200, 208)]
    users = [threading.Thread(target=use_disk, args=use) for use in uses]
    for user in users:
        user.start()
    try:
        client = redis.Redis(port=node.redis_port, socket_timeout=COMMAND_TIMEOUT)
        ask = connect(node)
        for number in range(200):
            assert client.ping()
            assert ask("PUT", "/v1/kv/cache/key", b"%d" % number)[0] < 300
            assert ask("GET", "/v1/kv/cache/key") == (200, b"%d" % number)
            assert ask("GET", "/healthz")[0] == 200
        wait_until("the node knows that its disk hangs", lambda: ask("GET", "/readyz")[0] == 503)
        assert ask("PUT", "/v1/kv/cache/key", b"later")[0] < 300
        assert set(answers) <= {503}, "the disk does not hang"
    finally:
        hangs.unlink()
    for user in users:
        user.join()
    # Writes that wait for the log until their time limit are refused. Another writer may have entered it before all.
    assert {200} <= set(answers) <= {200, 204, 503}, answers
    wait_until("the disk takes writes again", lambda: ask("PUT", "/v1/kv/default/later", b"later")[0] == 204)
    written = [ask("GET", f"/v1/kv/default/key:{key}")[0] for key in range(200, 208)]
    assert written.count(200) == answers.count(204), (written, answers)
    node.kill()


def without_rights(*command):
    """Runs as an unprivileged user, because root may open every file."""
    if os.geteuid() == 0:
        command = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", *command)
    return subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT)


@pytest.mark.parametrize("mode", [0o000, 0o500])
def test_a_directory_without_access_is_named(mode):
    # In a folder that every user may open, unlike those of pytest.
    folder = pathlib.Path(subprocess.run(["mktemp", "-d"], capture_output=True, text=True, check=True).stdout.strip())
    folder.chmod(0o755)
    binary, closed = folder / "slipring", folder / "closed"
    shutil.copyfile(BINARY, binary)
    binary.chmod(0o755)
    closed.mkdir()
    if os.geteuid() == 0:
        os.chown(closed, 65534, 65534)
    closed.chmod(mode)
    done = without_rights(binary, "start", "--data", closed, *PORTS)
    closed.chmod(0o700)
    shutil.rmtree(folder)
    assert done.returncode == 1 and str(closed) in done.stderr, done
    assert "ermission denied" in done.stderr and "panicked" not in done.stderr, done.stderr


def test_a_file_where_a_store_should_be_is_named(tmp_path):
    for name in ("data", "lock", "meta.redb"):
        folder = tmp_path / f"with-{name}"
        folder.mkdir()
        if name == "data":
            (folder / name).write_text("not a directory")
        else:
            (folder / name).mkdir()
        done = slipring("start", "--data", folder, *PORTS, check=False)
        assert done.returncode == 1 and str(folder / name) in done.stderr, (name, done.stderr)
        assert "panicked" not in done.stderr

"""Data directories of each stored format: their content, and the program that writes them.

    python tests/e2e/formats.py FORMAT BINARY

runs the binary of a release, and packs its directories into `tests/formats/FORMAT.tar.xz`. An archive never changes
afterwards. `test_formats.py` opens them all with the current binary.

These archives contain what every release can write, and the files that their format has added. `releases.py` writes
archives with all other kinds of data.
"""

import json
import pathlib
import subprocess
import sys
import tempfile
import time

import redis

from conftest import ROOT, Node, answered, http, wait_until
from operated import ask
from strong import bucket

ARCHIVES = ROOT / "tests" / "formats"
# The directories of an archive: how many nodes wrote them, and how the nodes ended.
CASES = {"stopped": (1, "stop"), "killed": (1, "kill"), "cluster-stopped": (3, "stop"), "cluster-killed": (3, "kill")}
# From format 1 on, there is also a killed node with a disk key.
SEALED = "sealed"
DISK_KEY = "5a" * 32

# Format 1 gives a meaning to the bytes in the middle of these keys.
AWKWARD = [b"a\xff\x00\x01\x01b", b"a\xff\x00\x01\x00b", b"\xff\x00\x01", b"a"]
VALUES = {b"": b"empty key", b"empty": b"", b"bytes": bytes(range(256)), b"k" * 4096: b"longest key"}
VALUES |= {key: key.hex().encode() for key in AWKWARD}
VALUES |= {b"key:%d" % number: b"value %d" % number for number in range(200)}
# These values compress well, and make a migration long enough to interrupt it.
LARGE = {b"large:%d" % number: bytes([number]) * 2**20 for number in range(24)}
# Written while the last node of a cluster is away, so that the others keep hints.
MISSED = {b"missed": b"1", b"missed\xff\x00\x01\x01too": b"2"}
# The first moment of the year 2100.
FAR_MS = 4_102_444_800_000
BUCKETS = {
    "shared": {"on_conflict": "siblings"},
    "synced": {"durability": "fsync", "replicas": 2},
    "lasting": {"ttl_ms": 10**13},
}
# Long enough for a value file, and for pages in a strong bucket.
LONG = bytes(range(256)) * 400
SCORES = {b"member %d" % number: number for number in range(500)}


def nodes_of(folder, format_number, case):
    """The nodes of a case, at the addresses that their directories know. Other tests use none of these."""
    size = CASES.get(case, (1,))[0]
    net = f"127.{100 + format_number}.{[*CASES, SEALED].index(case)}"
    nodes = [Node(folder / case, index, extra=("--bind", f"{net}.{index + 1}")) for index in range(size)]
    for node in nodes:
        host = node.extra[1]
        node.written_format = format_number
        node.redis, node.redis_cluster, node.http, node.peer = (f"{host}:{port}" for port in (6379, 6479, 7379, 7946))
        node.join = nodes[0].peer if node.index > 0 else None
        if case == SEALED:
            node.extra += ("--disk-key-file", folder / case / "key")
    return nodes


def client(node, bucket=0):
    return redis.Redis(host=node.extra[1], port=node.redis_port, db=bucket, socket_timeout=60)


def get(node, path):
    status, body, _ = http(node, "GET", path)
    return status, body


def put(node, path, value, *arguments):
    wait_until(f"{path} is written", lambda: http(node, "PUT", path, *arguments, data=value)[0] < 300)


def start(nodes):
    for node in [node.launch() for node in nodes]:
        node.wait()
    wait_until_whole(nodes)


def wait_until_whole(nodes):
    for node in nodes:
        wait_until("the cluster is whole", lambda node=node: ask(node, "GET", "/readyz?whole=true")[0] == 200)


def values_of(case):
    return VALUES | MISSED | (LARGE if case == "killed" else {})


def fill(nodes, case):
    first = client(nodes[0])
    for name, policy in BUCKETS.items():
        body = json.dumps({"name": name, "preset": "durable", "policy": policy}).encode()
        assert http(nodes[0], "POST", "/v1/buckets", data=body)[0] == 201
        put(nodes[0], f"/v1/kv/{name}/k", name.encode())
    seen = http(nodes[0], "GET", "/v1/kv/shared/k")[2]["etag"]
    for value in (b"left", b"right"):
        put(nodes[0], "/v1/kv/shared/k", value, "-H", f"If-Match: {seen}")
    for key, value in values_of(case).items():
        if key not in MISSED:
            first.set(key, b"replaced")
            first.set(key, value)
    first.set("counter", 100)
    for node in nodes:
        client(node).incrby("counter", 6 // len(nodes))
    first.set("expiring", "later", pxat=FAR_MS)
    first.set("expired", "soon", px=1)
    first.set("deleted", "gone")
    first.delete("deleted")


def clients_of_format_2(node):
    return [client(node, bucket(node, name)["number"]) for name in ("packed", "strong")]


def fill_format_2(nodes, binary):
    """Writes keys, flushes them by a restart, and changes them. In the strong bucket, these changes are splices."""
    for node in nodes:
        wait_until("the format is raised", lambda node=node: int((node.data / "format").read_text()) >= 2)
    for name, preset in {"packed": "durable", "strong": "strong"}.items():
        assert (
            http(nodes[0], "POST", "/v1/buckets", data=json.dumps({"name": name, "preset": preset}).encode())[0] == 201
        )
    for to in clients_of_format_2(nodes[0]):
        answered(lambda to=to: to.set("long", LONG))
        to.set("unchanged", LONG)
        to.hset("hash", mapping={"flushed": 1, "deleted": 2})
        to.zadd("scores", SCORES)
    for node in nodes:
        assert node.terminate() == 0
        for pattern in ("records/manifest", "records/**/*.values", "*log/*.seg", "*log/*.index"):
            assert any(node.data.glob(f"data/{pattern}")), pattern
        launch(node, binary)
        wait_until_whole(nodes)
    for to in clients_of_format_2(nodes[0]):
        to.setrange("long", 0, "logged")
        to.hset("hash", "logged", 3)
        to.hdel("hash", "deleted")
        to.zadd("scores", {"logged": 250.5})


def check_format_2(node):
    for ours in clients_of_format_2(node):
        assert answered(lambda ours=ours: ours.get("long")) == b"logged" + LONG[6:]
        assert ours.get("unchanged") == LONG
        assert ours.hgetall("hash") == {b"flushed": b"1", b"logged": b"3"}
        assert dict(ours.zrange("scores", 0, -1, withscores=True)) == SCORES | {b"logged": 250.5}


def check(node, case):
    """Checks that a node serves all that `fill` has written, and nothing else."""
    ours, values = client(node), values_of(case)
    for key, value in values.items():
        assert answered(lambda key=key: ours.get(key)) == value, key
    assert ours.mget("counter", "expiring", "expired", "deleted") == [b"106", b"later", None, None]
    assert ours.pexpiretime("expiring") == FAR_MS
    keys = {*values, b"counter", b"expiring"}
    wait_until("a scan finds exactly these keys", lambda: set(ours.scan_iter(count=1000)) == keys)
    wait_until("they are counted", lambda: ours.dbsize() == len(keys))
    for name, policy in BUCKETS.items():
        assert json.loads(get(node, f"/v1/buckets/{name}")[1])["policy"].items() >= policy.items()
    assert [get(node, f"/v1/kv/{name}/k") for name in ("synced", "lasting")] == [(200, b"synced"), (200, b"lasting")]
    status, body = get(node, "/v1/kv/shared/k")
    assert status == 300 and sorted(json.loads(body)["siblings_hex"]) == [b"left".hex(), b"right".hex()]
    if node.written_format >= 2:
        check_format_2(node)


def launch(node, binary):
    """Starts a node with only the flags that every release has."""
    flags = [
        "--data",
        node.data,
        "--ready-file",
        node.ready,
        *node.extra,
        *(["--join", node.join] if node.join else []),
    ]
    node.ready.unlink(missing_ok=True)
    with node.log.open("ab") as log:
        node.process = subprocess.Popen([binary, "start", *flags], stdout=log, stderr=log)
    return node.wait()


def write(folder, format_number, case, binary):
    (folder / case).mkdir()
    if case == SEALED:
        (folder / case / "key").write_text(DISK_KEY)
    nodes = nodes_of(folder, format_number, case)
    try:
        for node in nodes:
            launch(node, binary)
        wait_until_whole(nodes)
        wait_until("nothing moves", lambda: not json.loads(get(nodes[0], "/v1/cluster")[1])["moving"])
        if format_number >= 2:
            fill_format_2(nodes, binary)
        fill(nodes, case)
        if case == "cluster-killed":
            nodes[-1].kill()
        for key, value in MISSED.items():
            wait_until("it is written", lambda key=key, value=value: client(nodes[0]).set(key, value))
        # Hints are written after the reply.
        time.sleep(0.3)
        if CASES.get(case, (1, "kill"))[1] == "stop":
            assert [node.terminate() for node in nodes] == [0] * len(nodes)
    finally:
        for node in nodes:
            node.kill()


def pack(format_number, binary):
    archive = ARCHIVES / f"{format_number}.tar.xz"
    assert not archive.exists(), "the archive of a format never changes"
    with tempfile.TemporaryDirectory() as folder:
        cases = [*CASES, *([SEALED] if format_number >= 1 else [])]
        for case in cases:
            write(pathlib.Path(folder), format_number, case, binary)
        compress(folder, cases, archive)


def compress(folder, cases, archive):
    # The file `reserve` only occupies space, and a node creates it again.
    omitted = [f"--exclude={name}" for name in ("log-?", "ready-?", "reserve")]
    options = ["--sparse", "--owner=0", "--group=0", "--numeric-owner", *omitted]
    # The large dictionary finds the records that replicas share.
    subprocess.run(["tar", "-I", "xz -9", "-cf", archive, "-C", folder, *options, *cases], check=True)


if __name__ == "__main__":
    pack(int(sys.argv[1]), sys.argv[2])

"""Blobs through HTTP and the command line, on a cluster without faults."""

import json
import os
import socket
import subprocess
from contextlib import closing
from http.client import HTTPConnection

import pytest
import redis

import backups
import blobs
from blobs import MIB, ask, content, shards
from conftest import BINARY, PATIENCE, http, slipring, wait_until

pytestmark = pytest.mark.feature_65


def blob(node, *arguments, check=True):
    return slipring("blob", *map(str, arguments), node=node, check=check)


@pytest.mark.parametrize("size", [0, 1, 4096, 4097, 65_536, 65_537, 131_072, MIB + 1, 64 * MIB + 70_000])
def test_blob_reads_back_through_every_node(cluster, size):
    data = content(size, size)
    stored = blobs.put(cluster.nodes[0], f"size/{size}", data)
    assert stored["bytes"] == size
    for node in cluster.nodes:
        status, read, headers = ask(node, "GET", f"size/{size}")
        assert (status, read == data, headers["slipring-root"]) == (200, True, stored["root"])
    for first in {0, size // 2, max(size - 70_001, 0)} if size else ():
        status, read, headers = ask(node, "GET", f"size/{size}", headers={"Range": f"bytes={first}-{first + 200_000}"})
        assert (status, read == data[first : first + 200_001]) == (206, True)
        assert headers["content-range"] == f"bytes {first}-{first + len(read) - 1}/{size}"
    status, _, headers = ask(node, "GET", f"size/{size}", headers={"Range": f"bytes={size}-"})
    assert (status, headers["content-range"]) == (416, f"bytes */{size}")
    assert ask(node, "HEAD", f"size/{size}")[2]["content-length"] == str(size)


def test_commands_store_list_sample_and_delete(cluster, tmp_path):
    node, file, copy = cluster.nodes[1], tmp_path / "film", tmp_path / "copy"
    file.write_bytes(content(700_000))
    root = json.loads(blob(node, "put", file, "films/\x1b[2J é", "--json").stdout)["root"]
    blob(node, "get", "films/\x1b[2J é", copy)
    assert copy.read_bytes() == file.read_bytes()
    assert "condition" in blob(node, "put", file, "films/\x1b[2J é", "--if-absent", check=False).stderr
    address = ["--node", f"http://{node.http}"]
    subprocess.run([BINARY, "blob", "put", "-", "films/piped", *address], input=b"text", check=True)
    assert blob(node, "get", "films/piped", "-").stdout == "text"
    listed = blob(node, "list", "films/").stdout
    assert "\x1b" not in listed and [line.split()[1] for line in listed.splitlines()] == ["700000", "4"]
    assert "all 11 chunks match" in blob(node, "sample", "films/\x1b[2J é", "--root", root).stdout
    assert json.loads(blob(node, "sample", "films/\x1b[2J é", "--samples", 3, "--json").stdout)["samples"] == 3
    assert "another one" in blob(node, "sample", "films/piped", "--root", root, check=False).stderr
    assert "2+1" in blob(node, "status", "--wait").stdout
    assert 'bucket "blobs" has' in slipring("status", node=node).stdout
    blob(node, "delete", "films/piped")
    assert blob(node, "get", "films/piped", copy, check=False).returncode == 1
    assert copy.read_bytes() == file.read_bytes()
    assert "cannot read the file" in blob(node, "put", tmp_path, "films/folder", check=False).stderr
    assert "create-bucket" in blob(node, "put", file, "x", "--bucket", "absent", check=False).stderr
    assert "films/folder" not in blob(node, "list").stdout


def test_refusal_is_shown_while_the_file_is_still_being_sent(cluster, tmp_path):
    file = tmp_path / "large"
    file.write_bytes(bytes(50_000_000))
    for _ in range(30):
        assert "create-bucket" in blob(cluster.nodes[0], "put", file, "x", "--bucket", "absent", check=False).stderr


def test_list_has_pages_in_the_order_of_the_names(cluster):
    node, names = cluster.nodes[0], sorted(f"pages/{'long' * 20}{number}" for number in range(25))
    for name in reversed(names):
        blobs.put(node, name, b"x")
    listed, cursor = [], ""
    while cursor is not None:
        query = ["-G", "--data-urlencode", f"cursor={cursor}", "-d", "prefix=pages/", "-d", "limit=10"]
        page = json.loads(http(node, "GET", "/v1/blobs/blobs", *query)[1])
        listed, cursor = [*listed, [blob["name"] for blob in page["blobs"]]], page["cursor"]
    assert listed == [names[:10], names[10:20], names[20:]]


def test_name_is_never_a_path_and_a_page_never_runs(cluster):
    node = cluster.nodes[0]
    for name in ("../../escaped", "a" * 1024):
        assert ask(node, "PUT", name, content(100_000), {"Content-Type": "text/html"})[0] == 201
        _, read, headers = ask(node, "GET", name)
        assert read == content(100_000) and headers["content-type"] == "text/html"
        assert headers["content-security-policy"].startswith("sandbox")
    assert not list(cluster.folder.rglob("escaped"))
    assert ask(node, "PUT", "a" * 2000, b"x")[0] == 414


def test_conditions_follow_the_entity_tag(cluster):
    node = cluster.nodes[2]
    tag = ask(node, "PUT", "conditional", b"first", {"If-None-Match": "*"})[2]["etag"]
    assert ask(node, "PUT", "conditional", b"second", {"If-None-Match": "*"})[0] == 412
    assert ask(node, "GET", "conditional", headers={"If-None-Match": tag})[0] == 304
    assert ask(node, "PUT", "conditional", b"third", {"If-Match": tag})[0] == 201
    assert ask(node, "DELETE", "conditional", headers={"If-Match": tag})[0] == 412
    assert ask(node, "GET", "conditional", headers={"Range": "bytes=0-1", "If-Range": tag})[:2] == (200, b"third")


def test_records_are_closed_to_other_ways(cluster):
    node = cluster.nodes[0]
    blobs.put(node, "closed", b"x")
    assert http(node, "POST", "/v1/services/blobs/blobs/key", data=b'"Poll"')[0] == 400
    assert http(node, "DELETE", "/v1/blobs/blobs")[0] == 409
    number = json.loads(http(node, "GET", "/v1/buckets/blobs")[1])["number"]
    for command in (["FLUSHDB"], ["SET", "key", "value"], ["HSET", "\0slipring/blobs", "field", "value"]):
        with pytest.raises(redis.ResponseError):
            redis.Redis(port=node.redis_port, db=number).execute_command(*command)
    assert blobs.get(node, "closed") == b"x"


def test_cut_replaced_and_deleted_blobs_return_their_space(fresh):
    node = fresh.nodes[0]
    blobs.put(node, "kept", content(MIB))
    kept = shards(*fresh.nodes)
    for name in ("replaced", "deleted"):
        blobs.put(node, name, content(MIB, 1))
    host, port = node.http.rsplit(":", 1)
    with socket.create_connection((host, int(port))) as connection:
        head = f"PUT /v1/blobs/blobs/kept HTTP/1.1\r\nHost: {node.http}\r\nContent-Length: {9 * MIB}\r\n\r\n"
        connection.sendall(head.encode() + content(5 * MIB, 2))
        wait_until("the upload has its shards", lambda: len(shards(*fresh.nodes)) == 12)
        assert blobs.get(node, "kept") == content(MIB)
    blobs.put(node, "replaced", b"small")
    assert ask(node, "DELETE", "deleted")[0] == 204
    wait_until("only one blob has shards", lambda: shards(*fresh.nodes) == kept)
    assert blobs.get(node, "kept") == content(MIB)


def test_download_outlasts_the_overwrite_of_its_blob():
    with backups.running(1) as cluster, closing(HTTPConnection(cluster.nodes[0].http, timeout=PATIENCE)) as connection:
        (node,) = cluster.nodes
        blobs.put(node, "read", content(40 * MIB))
        pinned = shards(node)
        blobs.put(node, "unread", content(MIB))
        connection.request("GET", "/v1/blobs/blobs/read")
        response = connection.getresponse()
        beginning = response.read(4 * MIB)
        for name in ("read", "unread"):
            blobs.put(node, name, b"the next version")
        wait_until("the collector has passed both blobs", lambda: len(shards(node)) < 2)
        assert shards(node) == pinned
        assert beginning + response.read() == content(40 * MIB)
        wait_until("the space returns", lambda: not shards(node))


def test_rights_of_users_cover_names_and_lists(tmp_path):
    with backups.running(1) as cluster:
        (node,) = cluster.nodes
        for name in ("hers/1", "his/1", "his/2", "ours"):
            blobs.put(node, name, content(100_000))
        admin = redis.Redis(port=node.redis_port)
        admin.execute_command("ACL", "SETUSER", "ada", "on", ">a long secret", "+@read", "+@write", "~hers/*")
        ada = lambda method, path, data=None: http(
            node, method, f"/v1/blobs{path}", "-u", "ada:a long secret", data=data
        )
        assert ada("GET", "/blobs/hers/1")[:2] == (200, content(100_000))
        assert ada("PUT", "/blobs/hers/2", content(200_000))[0] == 201
        refused = [
            ("GET", "/blobs/his/1"),
            ("PUT", "/blobs/his/1"),
            ("DELETE", "/blobs/ours"),
            ("PUT", "/new"),
            ("GET", ""),
        ]
        assert {ada(*request)[0] for request in refused} == {403}
        page = json.loads(ada("GET", "/blobs?limit=2")[1])
        assert ([blob["name"] for blob in page["blobs"]], page["cursor"]) == (["hers/1", "hers/2"], None)


def test_disk_key_hides_the_shards(tmp_path):
    (tmp_path / "key").write_text("ab" * 32)
    with backups.running(1, "--disk-key-file", str(tmp_path / "key")) as cluster:
        (node,), text = cluster.nodes, b"secret of a customer, " * 50_000
        blobs.put(node, "letters", text)
        node.kill()
        (shard,) = shards(node)
        assert shard.stat().st_size > len(text) and shard.stat().st_mode & 0o077 == 0
        assert not [path for path in node.data.rglob("*") if path.is_file() and b"a customer" in path.read_bytes()]
        assert blobs.get(node.start(), "letters") == text


@pytest.mark.feature_69
def test_backup_has_the_bytes_and_restores_the_roots(tmp_path):
    data = {"empty": b"", "small": b"text", "stays": content(9 * MIB), "changes": content(MIB, 1), "goes": b"x"}
    with backups.running(2) as cluster:
        node = cluster.nodes[0]
        stored = {name: blobs.put(node, name, body)["root"] for name, body in data.items()}
        assert backups.backup("create", tmp_path, node=node)["written_bytes"] > 10 * MIB
        data["changes"] = content(MIB, 2)
        stored["changes"] = blobs.put(node, "changes", data["changes"])["root"]
        assert ask(node, "DELETE", "goes")[0] == 204
        del data["goes"], stored["goes"]
        assert MIB < backups.backup("create", tmp_path, node=node)["written_bytes"] < 2 * MIB
        assert "has blobs" in backups.refusal("restore", tmp_path, "--bucket", "blobs", node=node)
    assert len(backups.backup("verify", tmp_path)["good"]) == 2
    with backups.running(3) as cluster:
        node = cluster.nodes[1]
        backups.backup("restore", tmp_path, node=node)
        listed = map(json.loads, blob(node, "list", "--json").stdout.splitlines())
        assert {found["name"]: found["root"] for found in listed} == stored
        assert all(blobs.get(node, name) == body for name, body in data.items())
        blobs.whole(node, "2+1")
        largest = max(tmp_path.glob("data/*/*"), key=os.path.getsize)
        blobs.flip(largest, 1000)
        assert largest.name in "".join(backups.end(backups.begin("verify", tmp_path), 1))
        assert largest.name in backups.refusal("restore", tmp_path, "--bucket", "blobs", "--as", "copy", node=node)

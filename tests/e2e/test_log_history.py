"""What the audit logs tell about blobs, and about their own past after a restore or a deletion."""

import os
import pty
import subprocess

import pytest
import redis

import s3
import strong
from audit_logs import append, events, get, log, state, wait_until_witnessed
from backups import backup, running
from conftest import BINARY, COMMAND_TIMEOUT, http, slipring
from regions import regions
from test_logs import BUCKET, incidents, saved, verify


def test_log_names_who_wrote_and_deleted_blobs_on_each_port():
    with running(1, "--s3-port", "0") as cluster:
        (node,) = cluster.nodes
        port = s3.Port(node)
        port.s3.create_bucket(Bucket="files")
        port.s3.put_object(Bucket="files", Key="early", Body=b"x")
        for user in ("ada", "bob"):
            rules = ["on", ">a long secret", "+@read", "+@write", "~*"]
            redis.Redis(port=node.redis_port).execute_command("ACL", "SETUSER", user, *rules)
        bob = port.client(port.create_key("bob"))
        log(node, "enable", "--bucket", "files")

        def ada(method, name, *options, data=None):
            return http(node, method, f"/v1/blobs/files/{name}", "-u", "ada:a long secret", *options, data=data)[0]

        assert ada("PUT", "plain", data=bytes(70_000)) == 201
        assert ada("PUT", "plain", "-H", "If-None-Match: *", data=b"rejected") == 412
        bob.put_object(Bucket="files", Key="plain", Body=b"text")
        bob.copy_object(Bucket="files", Key="copy", CopySource="files/plain")
        upload = {"Bucket": "files", "Key": "parts"}
        upload["UploadId"] = bob.create_multipart_upload(**upload)["UploadId"]
        part = {"PartNumber": 1, "ETag": bob.upload_part(**upload, PartNumber=1, Body=b"a part")["ETag"]}
        bob.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        bob.put_object_tagging(Bucket="files", Key="copy", Tagging={"TagSet": [{"Key": "k", "Value": "v"}]})
        assert ada("DELETE", "copy") == 204
        bob.delete_object(Bucket="files", Key="plain")
        bob.delete_objects(Bucket="files", Delete={"Objects": [{"Key": "missing"}, {"Key": "parts"}]})
        slipring("blob", "delete", "early", "--bucket", "files", node=node)
        port.s3.delete_bucket(Bucket="files")

        _, *changes, end = events(node, "_bucket.files", type="end")
        assert [(change["user"], change["type"], change["key"], change["bytes"]) for change in changes] == [
            ("ada", "put", "plain", 70_000),
            ("bob", "put", "plain", 4),
            ("bob", "put", "copy", 4),
            ("bob", "put", "parts", 6),
            ("bob", "tag", "copy", 4),
            ("ada", "delete", "copy", 4),
            ("bob", "delete", "plain", 4),
            ("bob", "delete", "parts", 6),
            ("default", "delete", "early", 1),
        ]
        assert all(change["address"].startswith("127.") for change in changes)
        assert end["reason"] == "gone"


def test_history_is_proved_across_the_keys_of_a_restore(tmp_path):
    with running(1) as cluster:
        (node,) = cluster.nodes
        for name in ("kept", "twin"):
            append(node, name, "before")
        old_key = state(node, "kept")["key"]
        early = saved(tmp_path, "early", get(node, "kept/checkpoint").decode())
        backup("create", tmp_path / "backups", node=node)
        append(node, "kept", "lost")
        late = saved(tmp_path, "late", get(node, "kept/checkpoint").decode())
    with running(1) as cluster:
        (node,) = cluster.nodes
        backup("restore", tmp_path / "backups", node=node)
        append(node, "kept", "after")
        key = state(node, "kept")["key"]
        assert "its first 1 are unchanged" in verify("kept", "--since", early, node=node).stdout
        assert "does not begin with" in verify("kept", "--since", late, node=node).stderr
        assert "another log" in verify("twin", "--since", early, "--since-key", old_key, node=node).stderr
        assert verify("twin", "--since", early, node=node).returncode == 1
        proof = saved(tmp_path, "proof", log(node, "prove", "kept", "--from", 1)["proof"])
    offline = ["--proof", proof, "--log-key", key, "--since", early]
    assert verify(*offline, "--since-key", old_key).returncode == 0
    assert "no signature of this key" in verify(*offline, "--since-key", key).stderr


def test_witness_reports_only_a_new_key_that_has_lost_entries(tmp_path):
    with regions(1, 1) as (home, away):

        def restore():
            # A checkpoint of the other cluster would create the bucket again.
            away.node.terminate()
            slipring("bucket", "delete", BUCKET, "--yes", node=home.node)
            backup("restore", tmp_path, "--bucket", BUCKET, node=home.node)
            append(home.node, "shared", os.urandom(8).hex())
            away.node.start()
            wait_until_witnessed(home.node, "shared")
            wait_until_witnessed(home.node, "_cluster")

        append(home.node, "shared", "first")
        wait_until_witnessed(home.node, "shared")
        backup("create", tmp_path, node=home.node)
        restore()
        assert not incidents(away.node, "rewritten")
        restore()
        assert incidents(away.node, "rewritten") and not incidents(away.node, "fork")


def test_deletion_of_a_bucket_without_a_terminal_needs_a_flag():
    with running(1) as cluster:
        (node,) = cluster.nodes
        append(node, "precious", "entry")
        done = slipring("bucket", "delete", BUCKET, node=node, check=False)
        assert done.returncode == 1 and "add --yes" in done.stderr and strong.bucket(node, BUCKET)


@pytest.mark.parametrize(
    ("flags", "typed", "is_deleted"), [([], "\n", False), ([], "\x04", False), ([], "y\n", True), (["--yes"], "", True)]
)
def test_deletion_of_a_bucket_asks_on_a_terminal(flags, typed, is_deleted):
    with running(1) as cluster:
        (node,) = cluster.nodes
        append(node, "precious", "entry")
        controller, device = pty.openpty()
        with open(controller, "r+b", buffering=0) as user, open(device, "r+b", buffering=0) as terminal:
            user.write(typed.encode())
            command = [BINARY, "bucket", "delete", BUCKET, *flags, "--node", f"http://{node.http}"]
            done = subprocess.run(command, stdin=terminal, stderr=terminal, timeout=COMMAND_TIMEOUT, check=False)
            assert flags or b"with all its data" in user.read(4096)
        assert (done.returncode == 0) == is_deleted
        assert (strong.bucket(node, BUCKET) is None) == is_deleted

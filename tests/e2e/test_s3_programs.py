"""The AWS CLI, rclone and restic on the S3 port, with their defaults."""

import contextlib
import os
import shutil
import subprocess
import urllib.parse

import pytest

from conftest import COMMAND_TIMEOUT, ROOT, Cluster, wait_until
from s3 import FLAGS, MIB, Port, either_port, keys

__all__ = ["either_port"]
TOOLS = ROOT / "target" / "tools"
PROGRAMS = {name: TOOLS / "s3-clients" / "bin" / name for name in ("rclone", "restic")}
PROGRAMS["aws"] = TOOLS / "aws" / "bin" / "aws"
pytestmark = pytest.mark.skipif(
    not all(program.exists() for program in PROGRAMS.values()), reason="the S3 programs are not installed"
)


@pytest.fixture
def files(tmp_path):
    """A folder with odd names, and with a file that programs send in parts."""
    sizes = {"empty": 0, "a b+ü&%.txt": 100, "deep/er/file": 70_000, "large": 9 * MIB}
    for name, size in sizes.items():
        (tmp_path / "files" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "files" / name).write_bytes(os.urandom(size))
    return tmp_path / "files"


def runner(name, port, home):
    """Runs a program that knows only this port and its key."""
    variables = {"HOME": str(home), "LANG": "C.UTF-8", "AWS_EC2_METADATA_DISABLED": "true", "AWS_PAGER": ""}
    variables |= {"AWS_ACCESS_KEY_ID": port.key.id, "AWS_SECRET_ACCESS_KEY": port.key.secret}
    variables |= {"AWS_ENDPOINT_URL": port.url, "AWS_DEFAULT_REGION": "us-east-1", "RESTIC_PASSWORD": "a password"}
    remote = {"TYPE": "s3", "PROVIDER": "Other", "ENDPOINT": port.url}
    remote |= {"ACCESS_KEY_ID": port.key.id, "SECRET_ACCESS_KEY": port.key.secret}
    variables |= {f"RCLONE_CONFIG_S3_{setting}": value for setting, value in remote.items()}
    if port.authority:
        trust = {"aws": "AWS_CA_BUNDLE", "rclone": "RCLONE_CA_CERT", "restic": "RESTIC_CACERT"}
        variables[trust[name]] = port.authority

    def run(*words):
        line = [PROGRAMS[name], *words]
        done = subprocess.run(line, env=variables, capture_output=True, text=True, timeout=COMMAND_TIMEOUT, check=False)
        assert done.returncode == 0 and "ERROR" not in done.stderr, done.stdout + done.stderr
        return done.stdout

    return run


def tree(folder):
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_aws_cli_syncs_copies_and_removes(either_port, files, tmp_path):
    aws = runner("aws", either_port, tmp_path)
    aws("s3", "mb", "s3://aws")
    aws("s3", "sync", files, "s3://aws/one")
    aws("s3", "mv", "--recursive", "s3://aws/one", "s3://aws/two")
    aws("s3", "sync", "s3://aws/two", tmp_path / "back")
    assert tree(tmp_path / "back") == tree(files)
    if not either_port.authority:
        url = aws("s3", "presign", "s3://aws/two/large").strip()
        assert either_port.send("GET", url).body == (files / "large").read_bytes()
    aws("s3", "rb", "--force", "s3://aws")
    assert "aws" not in [one["Name"] for one in either_port.s3.list_buckets()["Buckets"]]


def test_rclone_syncs_checks_and_purges(either_port, files, tmp_path):
    rclone = runner("rclone", either_port, tmp_path)
    rclone("sync", files, "s3:rclone/one", "--s3-upload-cutoff", "5M")
    # A new time alone makes rclone copy an object onto itself.
    os.utime(files / "large", (1e9, 1e9))
    rclone("sync", files, "s3:rclone/one")
    rclone("move", "s3:rclone/one", "s3:rclone/two", "--s3-copy-cutoff", "5M")
    rclone("check", files, "s3:rclone/two")
    rclone("copy", "s3:rclone/two", tmp_path / "back")
    assert tree(tmp_path / "back") == tree(files) and (tmp_path / "back" / "large").stat().st_mtime == 1e9
    assert urllib.parse.urlsplit(rclone("link", "s3:rclone/two/empty", "--expire", "1h")).path == "/rclone/two/empty"
    rclone("purge", "s3:rclone")
    assert "rclone" not in rclone("lsd", "s3:")


def test_restic_saves_prunes_and_restores(either_port, files, tmp_path):
    restic, repository = runner("restic", either_port, tmp_path), ("--repo", f"s3:{either_port.url}/restic")
    restic("init", *repository)
    restic("backup", files, *repository)
    (files / "large").write_bytes(os.urandom(MIB))
    restic("backup", files, *repository)
    restic("forget", "--keep-last", "1", "--prune", *repository)
    restic("restore", f"latest:{files}", "--target", tmp_path / "back", *repository)
    assert tree(tmp_path / "back") == tree(files) and len(keys(either_port.s3, "restic", Prefix="snapshots/")) == 1


def test_restic_reads_all_data_after_two_of_six_nodes_are_lost(files, tmp_path):
    (files / "larger").write_bytes(os.urandom(40 * MIB))
    with contextlib.closing(Cluster(6, FLAGS)) as cluster:
        first = Port(cluster.nodes[0])
        restic, repository = runner("restic", first, tmp_path), ("--repo", f"s3:{first.url}/restic")
        restic("init", *repository)
        restic("backup", files, *repository)
        # The first nodes have served the uploads, and lead the cluster.
        for node in cluster.nodes[:2]:
            node.kill()
            shutil.rmtree(node.data)
        last = Port(cluster.nodes[-1], first.key)
        wait_until("the bucket has a leader", lambda: last.ask("GET", "/restic/config").status == 200)
        restic, repository = runner("restic", last, tmp_path), ("--no-cache", "--repo", f"s3:{last.url}/restic")
        assert "no errors were found" in restic("check", "--read-data", *repository)
        restic("restore", f"latest:{files}", "--target", tmp_path / "back", *repository)
        assert tree(tmp_path / "back") == tree(files)

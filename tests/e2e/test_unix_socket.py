"""The Unix socket of a node and of a sidecar: its permissions, and the files that may be at its path."""

import grp
import os
import socket
import stat
import subprocess
import tempfile
from pathlib import Path

import pytest
import redis
from test_sidecar import sidecar

from conftest import BINARY, PATIENCE, Node, free_port, slipring, wait_until


@pytest.fixture
def path():
    # The folders of pytest can be too long for a socket.
    with tempfile.TemporaryDirectory() as folder:
        yield Path(folder) / "redis.sock"


def client(path, **options):
    return redis.Redis(unix_socket_path=str(path), **options)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def test_node_and_sidecar_serve_and_survive_a_kill(tmp_path, path):
    (tmp_path / "password").write_text("a long enough secret")
    node = Node(tmp_path, 0, extra=("--unix-socket", path, "--initial-password-file", tmp_path / "password")).start()
    try:
        assert mode_of(path) == 0o700
        with pytest.raises(redis.AuthenticationError):
            client(path).get("key")
        local = client(path, password="a long enough secret")
        wait_until("a write succeeds", lambda: local.set("key", "value"))
        info = local.client_info()
        assert (info["addr"], info["flags"]) == (f"{path}:0", "U")

        rival = slipring("sidecar", "--node", node.http, *free_ports(), "--unix-socket", path, check=False)
        assert rival.returncode == 1 and "another node or sidecar listens there" in rival.stderr
        assert client(path, password="a long enough secret").get("key") == b"value"
        node.kill()
        node.start()
        assert wait_until("a read succeeds", lambda: client(path, password="a long enough secret").get("key"))

        beside = path.with_name("sidecar.sock")
        flags = ("--node", node.http, "--user", "default", "--password-file", tmp_path / "password")
        for is_killed in (True, False):
            with sidecar(tmp_path, *flags, "--unix-socket", beside, "--unix-socket-mode", "660") as proxy:
                wait_until("the sidecar serves", lambda: client(beside, password="a long enough secret").get("key"))
                assert mode_of(beside) == 0o660
                if not is_killed:
                    proxy.process.terminate()
                    assert proxy.process.wait(PATIENCE) == 0
        assert node.terminate() == 0
        assert list(path.parent.iterdir()) == []
    finally:
        node.kill()


def free_ports():
    return "--redis-port", "0", "--http-port", "0"


def test_redis_conf_with_only_a_socket(tmp_path, path):
    """GitLab writes such a file."""
    group = grp.getgrgid(1 if os.geteuid() == 0 else os.getegid())
    conf = tmp_path / "redis.conf"
    conf.write_text(f"port 0\nunixsocket {path}\nunixsocketperm 770\nunixsocketgroup {group.gr_name}\ndir {tmp_path}")
    http_port, ready = free_port(), tmp_path / "ready"
    command = [BINARY, "start", "--config", conf, f"--http-port={http_port}", "--peer-port=0", "--ready-file", ready]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            wait_until("the node serves", ready.exists)
            assert (mode_of(path), path.stat().st_gid) == (0o770, group.gr_gid)
            assert '"redis":""' in ready.read_text() and '"redis_cluster":""' in ready.read_text()
            wait_until("a write succeeds", lambda: client(path).set("key", "value"))
            assert client(path).get("key") == b"value"
            done = slipring("export", "--node", f"http://127.0.0.1:{http_port}", check=False)
            assert done.returncode == 1 and "without --node" in done.stderr
        finally:
            process.kill()


def test_redis_conf_with_only_a_socket_has_no_http_port(tmp_path, path):
    """Commands without --node try the usual port, so the test has a network of its own."""
    isolated = ["unshare", "--net", "--pid", "--fork", "--kill-child"]
    if subprocess.run([*isolated, "true"], capture_output=True, check=False).returncode:
        pytest.skip("network namespaces need root")
    (tmp_path / "redis.conf").write_text(f"port 0\nunixsocket {path}\nunixsocketperm 700")
    script = """
        ip link set lo up
        "$0" start --config redis.conf --data elsewhere --ready-file ready > log 2>&1 &
        until [ -e ready ]; do kill -0 $!; sleep 0.05; done
        "$0" ok-to-stop --wait
        "$0" put key "for the owner"
        "$0" export
        if "$0" get key --node http://127.0.0.1:7379; then exit 1; fi
    """
    command = [*isolated, "sh", "-ec", script, BINARY]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0 and "for the owner" in done.stdout, done.stderr
    assert "cannot connect" in done.stderr


@pytest.mark.parametrize(
    ("name", "advice"), [("missing/redis.sock", "folder must exist"), ("taken.sock", "stop that program")]
)
def test_redis_conf_whose_socket_is_impossible_fails_the_start(tmp_path, path, name, advice):
    conf = tmp_path / "redis.conf"
    conf.write_text(f"dir {path.parent}\nunixsocket {name}")
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(path.parent / "taken.sock"))
        other.listen()
        done = slipring(
            "start", "--config", conf, "--data", tmp_path / "data", "--peer-port=0", *free_ports(), check=False
        )
    assert done.returncode == 1 and advice in done.stderr
    assert (path.parent / "taken.sock").is_socket()


@pytest.mark.parametrize("program", ["start", "sidecar"])
@pytest.mark.parametrize(
    ("found", "advice"),
    [
        ("file", "move it away"),
        ("link", "move it away"),
        ("lock", "move it away"),
        ("stale", "remove the socket"),
        ("live", "stop that program"),
        ("no folder", "folder must exist"),
        ("long", "at most 100 bytes"),
    ],
)
def test_foreign_file_is_left_alone(tmp_path, path, program, found, advice):
    folder = path.parent
    with socket.socket(socket.AF_UNIX) as other:
        match found:
            case "file":
                path.write_text("precious")
            case "link":
                path.symlink_to("elsewhere")
            case "lock":
                path.with_name("redis.sock.lock").write_text("precious")
            case "stale" | "live":
                other.bind(str(path))
                other.listen() if found == "live" else other.close()
            case "no folder":
                path = path / "redis.sock"
            case "long":
                path = folder / ("x" * 120)
        files = lambda: {file: (file.lstat().st_ino, file.lstat().st_ctime_ns) for file in folder.iterdir()}
        before = files()
        own = {
            "start": ("--data", tmp_path / "data", "--peer-port", "0"),
            "sidecar": ("--node", f"127.0.0.1:{free_port()}"),
        }
        done = slipring(program, *own[program], *free_ports(), "--unix-socket", path, check=False)
        assert done.returncode != 0 and advice in done.stderr, done.stderr
        assert files() == before

"""The files of a running node: changed ones count, broken ones do not, and all have limits."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
import redis

from conftest import BINARY, Cluster, free_port, slipring, wait_until
from operated import DAY, certify, hang_up, metric, metrics, running, wait_for_line

MIB = 1 << 20
NOBODY = 65_534


def test_changed_settings_apply_or_are_named(tmp_path):
    config = tmp_path / "config.toml"
    config.write_text('memory_limit = "8MiB"\n')
    with running(tmp_path, "--config", config) as node:
        config.write_text('memory_limit = "9MiB"\ndisk_reserve = "300MiB"\nhedge_ms = 7\nlog = "debug"\n')
        hang_up(node)
        assert (metric(node, "memory_limit_bytes"), metric(node, "disk_reserve_bytes")) == (9 * MIB, 300 * MIB)
        assert wait_for_line(node, "only after a restart").endswith('settings="hedge_ms"')
        assert metric(node, "settings_need_restart") == 1
        wait_for_line(node, "DEBUG")
        for broken in ('token = "hidden', 'memory_limit = "1"', 'log = "a=b"', "join = " + "[" * 100_000, "#" * MIB):
            config.write_text(broken)
            hang_up(node)
            assert (metric(node, "file_broken", file="config"), metric(node, "memory_limit_bytes")) == (1, 9 * MIB)
        assert node.log.read_text().count("keeps its last good content") == 5 and "hidden" not in node.log.read_text()
        config.write_text('memory_limit = "8MiB"\n')
        hang_up(node)
        assert metric(node, "file_broken", file="config") == metric(node, "settings_need_restart") == 0


def test_certificate_is_replaced_only_by_a_good_one(tmp_path):
    files = certify(tmp_path, "node")
    first = shutil.copy(files[0], tmp_path / "first.pem")
    with running(tmp_path, "--tls-cert", files[0], "--tls-key", files[1]) as node:

        def is_trusted(authority):
            return redis.Redis("127.0.0.1", node.redis_port, ssl=True, ssl_ca_certs=authority).ping()

        until = metric(node, "certificate_valid_until_seconds")
        assert until - metric(node, "certificate_valid_from_seconds") == 31 * DAY
        for damage in (lambda: files[1].write_text("half"), files[0].unlink, lambda: certify(tmp_path, "node", -9, -5)):
            damage()
            hang_up(node)
            assert metric(node, "file_broken", file="tls") == 1 and is_trusted(first)
        wait_for_line(node, "keeps its last good content", "has expired")
        # No signal, and the files keep their times.
        times = [file.stat().st_mtime_ns for file in files]
        for file, then in zip(certify(tmp_path, "node", ends_s=90 * DAY), times, strict=True):
            os.utime(file, ns=(then, then))
        wait_until("the files count again", lambda: metric(node, "file_broken", file="tls") == 0)
        assert is_trusted(files[0]) and metric(node, "certificate_valid_until_seconds") > until


def test_cluster_key_changes_without_a_restart(tmp_path):
    file, old, new = tmp_path / "key", "a" * 32, "b" * 32
    file.write_text(old)
    cluster = Cluster(2, ("--cluster-key-file", file, "--membership", "local"))
    try:
        one, other = cluster.nodes

        def dropped():
            return sum(value for name, value in metrics(other).items() if "gossip_dropped" in name)

        def hears():
            before = metric(other, "gossip_received_total")
            wait_until("datagrams arrive", lambda: metric(other, "gossip_received_total") > before + 3)

        hears()
        before = dropped()
        for lines in ((old, new), ("short",), (new, old), (new,)):
            file.write_text("\n".join(lines))
            for node in cluster.nodes:
                hang_up(node)
                assert metric(node, "file_broken", file="cluster_key") == (lines == ("short",))
            hears()
        assert dropped() == before
        file.write_text(old)
        hang_up(one)
        wait_until("the old key is refused", lambda: dropped() > before)
    finally:
        cluster.close()


@pytest.mark.parametrize(
    "flags",
    [
        "--config",
        "--token-file",
        "--cluster-key-file",
        "--initial-password-file",
        "--disk-key-file",
        "--tls-cert --tls-key",
    ],
)
def test_endless_file_is_refused(tmp_path, flags):
    ports = [f"--{name}-port=0" for name in ("redis", "http", "peer")]
    done = slipring(
        "start", f"--data={tmp_path}", *ports, *(f"{flag}=/dev/zero" for flag in flags.split()), check=False
    )
    assert done.returncode == 1 and "/dev/zero" in done.stderr and "has more than" in done.stderr, done.stderr


def test_audit_log_is_private(tmp_path):
    with running(tmp_path) as node:
        log = node.data / "audit.log"
        slipring("bucket", "create", "one", "--preset", "durable", node=node)
        assert log.stat().st_mode & 0o777 == 0o600
        node.kill()
        log.chmod(0o644)
        node.start()
        assert log.stat().st_mode & 0o777 == 0o600


@pytest.mark.skipif(os.geteuid() != 0, reason="it needs root")
def test_root_leaves_no_file_of_its_own(tmp_path):
    keys = [tmp_path / name for name in ("old", "new")]
    for key in keys:
        key.write_bytes(os.urandom(32))
    with tempfile.TemporaryDirectory() as folder, running(Path(folder), "--disk-key-file", keys[0]) as node:
        assert node.terminate() == 0
        subprocess.run(["chown", "-R", f"{NOBODY}:{NOBODY}", node.data], check=True)
        outside = Path(folder) / "outside"
        outside.touch()
        (node.data / "soft").symlink_to(outside)
        (node.data / "hard").hardlink_to(outside)

        def of_root():
            return {path.name for path in node.data.rglob("*") if path.lstat().st_uid != NOBODY}

        for command in (
            ["key", "rotate", "--disk-key-file", keys[0], "--new-key-file", keys[1]],
            ["recover", "--disk-key-file", keys[1], "--admin", "root"],
        ):
            (node.data / "lock").unlink()
            subprocess.run([BINARY, *command, "--data", node.data], input=b"password\n", check=True)
            assert of_root() == {"soft", "hard"}
        node.extra = ("--disk-key-file", keys[1])
        assert node.start().terminate() == 0
        assert of_root() == {"soft", "hard"} and outside.stat().st_uid == 0


def test_local_health_needs_no_port_and_no_certificate(tmp_path):
    certificate, key = certify(tmp_path, "node")
    with running(tmp_path, "--tls-cert", certificate, "--tls-key", key, "--tls-client-ca", certificate) as node:
        command = ("health", "--local", f"--data={node.data}", f"--node=127.0.0.1:{free_port()}")
        assert slipring(*command, "--live").stdout == "ok\n"
        assert slipring(*command, "--whole", "--within=60").stdout == "ready\n"
        node.kill()
        dead = slipring(*command, "--live", check=False)
        assert dead.returncode == 1 and "no node answers" in dead.stderr

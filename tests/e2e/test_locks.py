"""Locks over three nodes: through HTTP, gRPC, Redis and the command line."""

import json
import os
import pathlib
import pty
import signal
import subprocess

import grpc
import pytest
import redis

from conftest import BINARY, PATIENCE, slipring, wait_until
from leases import Waiter, ask, done, leader_and_others, refused
from test_grpc import Client
from test_grpc import refused as grpc_refused

HOUR = 3_600_000


def locking(node, *arguments):
    """Runs `slipring lock`. The address cannot follow the arguments, because they end with the command."""
    return slipring("--node", node.http, "lock", *arguments, check=False)


def start(node, name, script, *options):
    """Starts `slipring lock` without a terminal, and returns when the script has printed its first line."""
    command = [BINARY, "lock", name, "--node", node.http, *options, "--", "sh", "-c", script]
    process = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True
    )
    return process, process.stdout.readline().strip()


def test_token_stays_over_renewals_and_rises_with_each_holder(cluster):
    a, b, c = cluster.nodes
    path = "/v1/locks/jobs/backup"
    token = done(a, "POST", path, ttl_ms="1h", holder="ada")["token"]
    assert '"ada"' in refused(409, b, "POST", path, wait_ms=50)
    assert done(c, "PUT", path, token=token, ttl_ms=2 * HOUR) == {"token": token, "ttl_ms": 2 * HOUR}
    held = done(b, "GET", path)
    assert (held["held"], held["token"], held["holder"]) == (True, token, "ada") and held["left_ms"] > HOUR
    refused(409, b, "DELETE", f"{path}?token={token + 1}")
    done(b, "DELETE", f"{path}?token={token}")
    assert done(a, "GET", path) == {"held": False}
    short = done(a, "POST", path, ttl_ms=100)["token"]
    last = done(c, "POST", path, wait_ms=60_000)["token"]
    assert token < short < last
    assert "acquire the lock again" in refused(409, a, "PUT", path, token=short)
    assert done(a, "GET", path)["token"] == last


def test_bad_input_changes_nothing(cluster):
    node, path = cluster.nodes[0], "/v1/locks/wrong"
    assert done(node, "GET", path) == {"held": False}
    for fields in ({"ttl_ms": 0}, {"ttl_ms": 25 * HOUR}, {"holder": "h" * 257}, {"wait_ms": 300_001}, {"ttl": 5}):
        refused(400, node, "POST", path, **fields)
    assert "token" in refused(400, node, "PUT", path) and "token" in refused(400, node, "DELETE", path)
    assert "strong" in refused(400, node, "POST", f"{path}?bucket=default")
    refused(404, node, "POST", f"{path}?bucket=none")
    assert "at least 1s" in locking(node, "wrong", "--ttl", "10ms", "--", "true").stderr
    assert locking(node, "wrong").returncode == 2, "the command is missing"
    assert done(node, "GET", path) == {"held": False}


def test_tokens_rise_although_their_bucket_is_deleted_and_created_again(cluster):
    node, tokens = cluster.nodes[0], []
    for _ in range(3):
        slipring("bucket", "create", "again", "--preset", "strong", node=node)
        tokens.append(done(node, "POST", "/v1/locks/job?bucket=again", ttl_ms=HOUR)["token"])
        slipring("bucket", "delete", "again", "--yes", node=node)
    assert tokens[0] < tokens[1] < tokens[2] < 2**53


def test_lock_and_set_nx_px_exclude_each_other(cluster):
    a, b, _ = cluster.nodes
    number = json.loads(slipring("bucket", "create", "app", "--preset", "strong", "--json", node=a).stdout)["number"]
    client, path = redis.Redis(port=a.redis_port, db=number), "/v1/locks/shared?bucket=app"
    token = done(a, "POST", path, ttl_ms=HOUR)["token"]
    assert client.set("shared", "mine", nx=True, px=HOUR) is None
    done(a, "DELETE", f"{path}&token={token}")
    assert client.set("shared", "mine", nx=True, px=HOUR)
    assert '"mine"' in refused(409, a, "POST", path)
    waiter = Waiter(b, path, wait_ms=60_000)
    client.delete("shared")
    status, lease = waiter.answer()
    assert status == 200 and lease["token"] > token


def test_oldest_waiter_that_is_still_connected_gets_the_lock(cluster):
    node, path = cluster.nodes[1], "/v1/locks/line"
    token = done(node, "POST", path, ttl_ms=HOUR)["token"]
    gone, *waiters = (Waiter(node, path, wait_ms=60_000, ttl_ms=HOUR, holder=name) for name in "0123")
    gone.socket.close()
    refused(409, node, "POST", path, wait_ms=200)
    for name, waiter in zip("123", waiters, strict=True):
        done(cluster.nodes[0], "DELETE", f"{path}?token={token}")
        token = waiter.answer()[1]["token"]
        assert done(node, "GET", path)["holder"] == name


def test_grpc_waits_within_its_deadline(cluster):
    one, other = Client(cluster.nodes[0]), Client(cluster.nodes[2])
    token = one.again("Locks/Acquire", ("unavailable",), name=b"calls", ttl_ms=HOUR, holder="ada").token
    late = other.before_deadline("Locks/Acquire", name=b"calls", wait_ms=60_000, timeout=1.5)
    assert (late.acquired, late.holding.token, late.holding.holder) == (False, token, "ada")
    waiting = other.start("Locks/Acquire", waits=False, name=b"calls", wait_ms=60_000)
    one("Locks/Renew", name=b"calls", token=token)
    one("Locks/Release", name=b"calls", token=token)
    assert waiting.result().token == one("Locks/Get", name=b"calls").holding.token > token
    refusal = grpc_refused(one, "Locks/Renew", name=b"calls", token=token)
    assert (refusal.code, refusal.outcome) == (grpc.StatusCode.ABORTED, "unchanged")
    assert grpc_refused(one, "Locks/Acquire").code == grpc.StatusCode.INVALID_ARGUMENT
    one.close()
    other.close()


def test_command_runs_under_a_lease_and_gets_signals(cluster):
    a, b, _ = cluster.nodes
    script = "trap 'exit 7' TERM; echo $SLIPRING_LOCK_TOKEN; sleep 600 & wait"
    holder, token = start(a, "job", script, "--ttl", "3")
    late = locking(b, "job", "--wait", "3500ms", "--", "echo", "ran")
    assert (late.returncode, late.stdout) == (1, "") and f"with token {token}" in late.stderr, "it was renewed"
    assert json.loads(locking(b, "job", "--show", "--json").stdout)["token"] == int(token)
    holder.send_signal(signal.SIGTERM)
    assert holder.communicate(timeout=PATIENCE) == ("", "") and holder.returncode == 7
    assert locking(b, "job", "--", "no-such-program").returncode == 127
    assert int(locking(b, "job", "--wait", "0", "--", "printenv", "SLIPRING_LOCK_TOKEN").stdout) > int(token)
    assert locking(b, "job", "--show").stdout == "the lock is free\n"


def test_command_and_its_children_stop_when_the_lock_is_lost(cluster):
    node = cluster.nodes[0]
    holder, token = start(node, "lost", "trap '' TERM; echo $SLIPRING_LOCK_TOKEN; sleep 600; echo on", "--ttl", "3")
    done(node, "DELETE", f"/v1/locks/lost?token={token}")
    # The pipes end only when `sleep` has ended too.
    printed, message = holder.communicate(timeout=PATIENCE)
    assert (holder.returncode, printed) == (1, "") and "the command was stopped" in message


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_command_and_its_children_end_if_their_holder_cannot_stop_them(cluster, fault):
    script = "trap '' TERM; sleep 600 & echo $!; wait"
    holder, child = start(cluster.nodes[0], f"orphan-{fault}", script, "--ttl", "3")
    holder.send_signal(fault)
    wait_until("the child has ended", lambda: has_ended(child))
    holder.send_signal(signal.SIGCONT)
    _, message = holder.communicate(timeout=PATIENCE)
    assert fault == signal.SIGKILL or (holder.returncode == 1 and "the lock was lost" in message)


def test_children_end_with_a_killed_holder_in_the_foreground(cluster):
    """The shell stays, because the end of a session would hang up all its processes."""
    controller, device = pty.openpty()
    command = [BINARY, "lock", "foreground", "--node", cluster.nodes[0].http, "--"]
    command += ["sh", "-c", "sleep 600 & echo $PPID $!; wait"]
    shell = ["setsid", "--ctty", "sh", "-c", '"$@"; read line', "sh", *command]
    with (
        open(controller, "wb", buffering=0) as user,
        open(device, "rb") as terminal,
        subprocess.Popen(shell, stdin=terminal, stdout=subprocess.PIPE, text=True) as session,
    ):
        try:
            holder, child = session.stdout.readline().split()
            assert os.getpgid(int(child)) == os.getpgid(int(holder))
            os.kill(int(holder), signal.SIGKILL)
            wait_until("the child has ended", lambda: has_ended(child))
            assert session.poll() is None
        finally:
            user.write(b"\n")


def has_ended(process):
    try:
        return "State:\tZ" in pathlib.Path(f"/proc/{process}/status").read_text()
    except FileNotFoundError, ProcessLookupError:
        return True


def test_lock_survives_its_leader(fresh):
    path = "/v1/locks/kept"
    token = done(fresh.nodes[0], "POST", path, ttl_ms=HOUR)["token"]
    done(fresh.nodes[0], "GET", "/v1/queues")
    leader, (a, b) = leader_and_others(fresh, "locks")
    cut_off, _ = start(leader, "cut", "echo began; sleep 600", "--ttl", "2")
    waiter = Waiter(a, path, wait_ms=120_000, ttl_ms=HOUR)
    leader.kill()
    wait_until("a new leader renews", lambda: ask(b, "PUT", path, token=token, ttl_ms=HOUR)[0] == 200)
    done(b, "DELETE", f"{path}?token={token}")
    status, lease = waiter.answer()
    assert status == 200 and lease["token"] > token
    assert "no renewal succeeded" in cut_off.communicate(timeout=PATIENCE)[1] and cut_off.returncode == 1
    assert done(b, "POST", "/v1/locks/cut", wait_ms=60_000)["token"] > token

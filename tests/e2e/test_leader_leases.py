"""Strong buckets with reads = lease. The simulator counts round trips, and linearizable.py checks reads under faults."""

import json
import signal
import time

import pytest
import redis

import strong
from backups import backup, running
from conftest import http, slipring, wait_until
from operated import metric

READS = 300


def reads_of(node, name):
    return json.loads(http(node, "GET", f"/v1/buckets/{name}")[1])["policy"].get("reads", "quorum")


def rounds_for_reads(node, number):
    """The rounds that a leader needs for many reads in a row."""
    before = metric(node, "shard_read_rounds_total")
    with strong.client(node, number) as db:
        assert all(db.get("key") == b"1" for _ in range(READS))
    return metric(node, "shard_read_rounds_total") - before


def test_setting_turns_the_rounds_of_reads_off_and_on(fresh):
    number = strong.create(fresh, "jobs")
    leader = strong.leader(fresh, "jobs")
    strong.client(leader, number).set("key", 1)
    assert rounds_for_reads(leader, number) >= READS

    slipring("bucket", "set", "jobs", "--set", "reads=lease", node=leader)
    assert reads_of(leader, "jobs") == "lease"
    wait_until("reads need no round", lambda: rounds_for_reads(leader, number) < READS / 10)
    assert metric(leader, "shard_lease_reads_total") > READS / 2

    slipring("bucket", "set", "jobs", "--set", "reads=quorum", node=leader)
    assert rounds_for_reads(leader, number) >= READS


def test_leader_that_was_paused_serves_no_old_value(fresh):
    number = strong.create(fresh, "jobs", "reads=lease")
    leader = strong.leader(fresh, "jobs")
    other = strong.client(next(node for node in fresh.nodes if node is not leader), number)
    other.set("key", 1)
    wait_until("the leader has a lease", lambda: rounds_for_reads(leader, number) < READS / 10)
    connection = redis.Connection(port=leader.redis_port, db=number, socket_timeout=30)
    connection.send_command("GET", "key")
    assert connection.read_response() == b"1"

    leader.process.send_signal(signal.SIGSTOP)
    try:
        wait_until("the next leader takes a write", lambda: other.set("key", 2))
        connection.send_command("GET", "key")
        # The request must be in the socket when the leader continues.
        time.sleep(0.05)
    finally:
        leader.process.send_signal(signal.SIGCONT)
    try:
        reply = connection.read_response()
    except redis.RedisError as error:
        reply = str(error)
    assert reply == b"2" or "try again" in str(reply)


def test_flag_gives_all_databases_leases_and_a_backup_keeps_them(tmp_path):
    with running(1, "--profile", "redis", "--lease-reads") as cluster:
        (node,) = cluster.nodes
        strong.client(node, 3).set("key", 1)
        buckets = json.loads(http(node, "GET", "/v1/buckets")[1])["buckets"]
        assert {one["number"]: one["policy"].get("reads") for one in buckets if one["name"] != "cache"} == {
            0: "lease",
            3: "lease",
        }
        backup("create", tmp_path, node=node)
        backup("restore", tmp_path, "--bucket", "default", "--as", "copy", node=node)
        assert reads_of(node, "copy") == "lease"


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        (("set", "default", "--set", "reads=lease"), "only a strong bucket"),
        (("create", "other", "--preset", "cache", "--set", "reads=lease"), "only a strong bucket"),
        (("create", "other", "--preset", "strong", "--set", "reads=local"), "`quorum` or `lease`"),
    ],
)
def test_impossible_leases_are_rejected(cluster, arguments, advice):
    done = slipring("bucket", *arguments, node=cluster.nodes[0], check=False)
    assert done.returncode != 0 and advice in done.stderr


def test_flag_needs_strong_databases(tmp_path):
    ports = ("--peer-port", "0", "--redis-port", "0", "--http-port", "0", "--redis-cluster-port", "0")
    done = slipring("start", "--data", tmp_path / "data", *ports, "--profile=quorum", "--lease-reads", check=False)
    assert done.returncode != 0 and "needs strong databases" in done.stderr

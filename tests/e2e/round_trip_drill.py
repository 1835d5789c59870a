"""Sidekiq and BullMQ move from Valkey to Slipring and back, under load and with kills, and lose no job.

`cargo xtask apps` runs this drill. Each switch leaves jobs in the queues, which only the next server can deliver.
"""

import contextlib
from types import SimpleNamespace

import pytest

import strong
from applications import JOBS_PER_PHASE, Program, follower
from conftest import PATIENCE, is_passing, slipring, wait_until
from exporting import Exporting
from sources import client, contents, servers
from strong_clients import strong_cluster, wait_until_led
from test_live_import import Following

# Each start of a program has its own range of job numbers, so no job can hide the loss of another job.
JOBS_PER_START = 1_000_000


class Queue:
    """One library, whose program starts several times. All starts append to one log."""

    def __init__(self, name, folder, cleanup):
        self.name = name
        self.folder = folder / name
        self.folder.mkdir()
        self.stop_file = self.folder / "stop"
        self.cleanup = cleanup
        self.first_job = 0
        self.program = None

    def start(self, port, **variables):
        self.first_job += JOBS_PER_START
        self.stop_file.unlink(missing_ok=True)
        variables |= {"APP_STOP_FILE": self.stop_file, "APP_FIRST_JOB": str(self.first_job)}
        self.program = self.cleanup.enter_context(Program(self.name, port, self.folder, **variables))

    def wait_for_jobs(self):
        enqueued = lambda: sum(job >= self.first_job for job in self.program.jobs("acknowledged"))
        wait_until(f"{self.name} enqueues jobs", lambda: enqueued() >= JOBS_PER_PHASE)

    def stop_enqueuing(self):
        self.stop_file.touch()
        wait_until(f"{self.name} enqueues no more jobs", lambda: self.first_job in self.program.jobs("stopped"))

    def stop(self):
        """Lets the workers finish their current jobs, as an operator does before a switch."""
        self.stop_enqueuing()
        process = self.program.process
        process.stdin.close()
        process.stdin = None
        assert process.wait(PATIENCE) == 0

    def backlog(self):
        """The acknowledged jobs that no worker has done."""
        return self.program.logged("acknowledged") - self.program.logged("done")


def wait_for_progress(queues):
    for queue in queues:
        queue.wait_for_jobs()
        queue.program.wait_for_progress()


def stop_with_a_backlog(queues, port):
    """Stops the workers, and then the producers."""
    for queue in queues:
        queue.stop()
        queue.start(port, APP_NO_WORKERS="1")
    for queue in queues:
        queue.wait_for_jobs()
        queue.stop()
        assert len(queue.backlog()) >= JOBS_PER_PHASE


def assert_same_data(node, valkey):
    # The libraries leave keys that expire, and one of them may do so during the readings.
    may_pass = lambda error: is_passing(error) or "no such key" in str(error)
    is_same = lambda: contents(client(node.redis_port)) == contents(valkey.client)
    wait_until("both sides have the same data", is_same, is_passing=may_pass)


def move_to_slipring(queues, valkey, cluster):
    for queue in queues:
        queue.start(valkey.port)
    wait_for_progress(queues)
    node = cluster.nodes[0]
    with Following(SimpleNamespace(name="default", node=node), valkey.url) as importing:
        importing.expect("following")
        wait_for_progress(queues)
        stop_with_a_backlog(queues, valkey.port)
        report = importing.switch_over()
    assert report["ok"], report
    assert_same_data(node, valkey)


def move_to_valkey(queues, cluster, valkey):
    entry = follower(cluster)
    for queue in queues:
        queue.start(entry.redis_port)
    wait_for_progress(queues)

    # Valkey still has the jobs from before the import. The end of this block is a `kill -9`.
    with Exporting(entry, valkey.url, "--databases", "0", "--replace") as export:
        export.expect("following")
        wait_for_progress(queues)
    wait_for_progress(queues)

    # Sidekiq loses a job if its connection breaks during `BRPOP`, with any server. So its own node stays.
    leader = strong.leader(cluster, "default")
    victim = follower(cluster) if leader is entry else leader
    with Exporting(victim, valkey.url, "--databases", "0") as export:
        export.expect("resumed")
        export.expect("following")
        victim.kill()
        wait_for_progress(queues)
        victim.start()
        wait_until_led(cluster)
        wait_for_progress(queues)
        stop_with_a_backlog(queues, entry.redis_port)
        report = export.switch_over()
    assert report["ok"], report
    assert_same_data(entry, valkey)


def finish(queue):
    queue.stop_enqueuing()
    try:
        wait_until("every acknowledged job is done", lambda: not queue.backlog())
    except AssertionError as error:
        raise AssertionError(f"{queue.name} has lost the jobs {sorted(queue.backlog())}") from error
    queue.stop()


@pytest.fixture
def valkey(tmp_path):
    for start in servers(tmp_path):
        yield start("valkey-9.1")


@pytest.mark.parametrize("shards", ["auto", 8])
def test_queues_move_from_valkey_and_back_and_lose_no_job(valkey, tmp_path, record_property, shards):
    with strong_cluster(3) as cluster, contextlib.ExitStack() as cleanup:
        if shards != "auto":
            slipring("bucket", "convert", "default", "--set", f"shards={shards}", "--wait", node=cluster.nodes[0])
            wait_until_led(cluster)
        queues = [Queue(name, tmp_path, cleanup) for name in ("sidekiq", "bullmq")]
        move_to_slipring(queues, valkey, cluster)
        move_to_valkey(queues, cluster, valkey)
        for node in cluster.nodes:
            node.kill()
        for queue in queues:
            queue.start(valkey.port)
        wait_for_progress(queues)
        for queue in queues:
            finish(queue)
        jobs = " and ".join(f"{len(queue.program.logged('acknowledged'))} jobs of {queue.name}" for queue in queues)
    record_property("figure", f"all {jobs} were done, from Valkey to Slipring and back")

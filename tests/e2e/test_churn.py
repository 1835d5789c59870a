"""Disk and memory stay flat while jobs are created and deleted at full speed.

`CHURN_SECONDS=1200` gives the long run.
"""

import dataclasses
import itertools
import os
import socket
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import strong
from conftest import PATIENCE, wait_until
from test_bounds import bytes_in
from test_memory_budget import needs_root, small_cluster

MIB = 1024 * 1024
SECONDS = int(os.environ.get("CHURN_SECONDS", "60"))
CLIENTS = 4
PIPELINE_JOBS = 200
# Logs, memtables and caches grow to their limits during the first jobs.
WARM_UP_JOBS = 100_000
# The jobs in the pipelines, and the garbage that a shard tolerates.
SHARD_BYTES_MAX = 32 * MIB
# Flushes and merges come in cycles of about this size.
CYCLE_BYTES = 96 * MIB


@dataclasses.dataclass
class Sample:
    shard: int
    disk: int
    memory: int


class Churn:
    """Clients that send pipelines without a pause. Each job is a hash of 2 kB, and every fourth one ends by its TTL."""

    def __init__(self, node, bucket):
        self.node = node
        self.bucket = bucket
        self.stop = threading.Event()
        self.jobs = [0] * CLIENTS

    def work(self, client):
        with socket.create_connection(("127.0.0.1", self.node.redis_port), PATIENCE) as connection:
            replies = connection.makefile("rb")
            connection.sendall(b"SELECT %d\r\n" % self.bucket)
            assert replies.readline() == b"+OK\r\n"
            while not self.stop.is_set():
                keys = [f"job:{client}:{self.jobs[client] + index}" for index in range(PIPELINE_JOBS)]
                ends = itertools.cycle(["DEL {}", "DEL {}", "DEL {}", "PEXPIRE {} 100"])
                commands = [f"HSET {key} name mail data {os.urandom(1000).hex()}" for key in keys]
                commands += [next(ends).format(key) for key in keys]
                connection.sendall("\r\n".join([*commands, ""]).encode())
                assert {replies.readline() for _ in commands} == {b":2\r\n", b":1\r\n"}
                self.jobs[client] += PIPELINE_JOBS


def shard_bytes(node):
    return sum(shard["bytes"] or 0 for shard in strong.bucket(node, "jobs")["shards"])


@needs_root
def test_disk_and_memory_stay_flat(record_property):
    # The caches follow the memory of the node. With that of a whole machine, they take millions of jobs to fill.
    with small_cluster(1, 512, ("--request-timeout-ms", "30000")) as cluster:
        node = cluster.nodes[0]
        churn = Churn(node, strong.create(cluster, "jobs"))
        samples = []
        with ThreadPoolExecutor(CLIENTS) as pool:
            workers = [pool.submit(churn.work, client) for client in range(CLIENTS)]
            try:
                while len(samples) < SECONDS and not any(worker.done() for worker in workers):
                    time.sleep(1)
                    sample = Sample(shard_bytes(node), bytes_in(node.data), node.resident_bytes())
                    assert sample.shard < SHARD_BYTES_MAX, f"after {sum(churn.jobs)} jobs"
                    if sum(churn.jobs) >= WARM_UP_JOBS:
                        samples.append(sample)
            finally:
                churn.stop.set()
        for worker in workers:
            worker.result()
        for name in ("shard", "disk", "memory"):
            sizes = [getattr(sample, name) for sample in samples]
            first = sizes[: SECONDS // 3]
            last = sizes[-SECONDS // 3 :]
            peaks = f"{max(first) // MIB} MiB in the first third, and {max(last) // MIB} MiB in the last"
            record_property("figure", f"churn of {sum(churn.jobs)} jobs: {name} at most {peaks}")
            assert statistics.median(last) < max(first) + CYCLE_BYTES, f"{name}: {peaks}"
        wait_until("all garbage is gone", lambda: shard_bytes(node) == 0)

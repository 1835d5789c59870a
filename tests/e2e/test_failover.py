"""The time for which a strong bucket accepts no write after its leader has stopped.

The times depend on the machine, so this test prints them, and checks that writes resume and each counts once.
`crates/sim/src/strong/latency.rs` asserts the goals on the simulated clock.
"""

import concurrent.futures
import itertools
import threading
import time

import pytest
import redis

from conftest import is_passing, wait_until
from strong import client, create, leader, wait_until_whole


def longest_pause(db, key, stop_leader):
    """Increments a key while the leader stops. Returns the longest time between two acknowledgements, in seconds."""
    times, failures, is_over = [], [], threading.Event()

    def write():
        while not is_over.is_set():
            try:
                # With leases, this binds the followers to their leader.
                db.get(key)
                db.incr(key)
                times.append(time.monotonic())
            except redis.ResponseError as error:
                if not is_passing(error):
                    raise
                failures.append(str(error))
            time.sleep(0.002)

    def wait_for_writes():
        wanted = len(times) + 10
        wait_until("writes succeed", lambda: len(times) >= wanted or writer.done())

    with concurrent.futures.ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            wait_for_writes()
            stop_leader()
            wait_for_writes()
        finally:
            is_over.set()
        writer.result()
    unknown = sum(failure.startswith("UNKNOWN ") for failure in failures)
    assert len(times) <= int(db.get(key)) <= len(times) + unknown, "an increment was lost, or has counted twice"
    return max(later - earlier for earlier, later in itertools.pairwise(times))


@pytest.mark.parametrize("reads", ["quorum", "lease"])
def test_writes_resume_after_the_leader_stops(fresh, record_property, reads):
    number = create(fresh, "strong", f"reads={reads}")
    for name, stop, goal_ms in (("SIGTERM", "terminate", 200), ("kill -9", "kill", 2000)):
        for node in fresh.nodes:
            if node.process.poll() is not None:
                node.start()
        wait_until_whole(fresh)
        leading = leader(fresh, "strong")
        with client(next(node for node in fresh.nodes if node is not leading), number) as db:
            pause = longest_pause(db, name, getattr(leading, stop))
        record_property(
            "figure",
            f"writes pause for {pause * 1000:.0f} ms after {name} of the leader, reads={reads} (goal: {goal_ms})",
        )

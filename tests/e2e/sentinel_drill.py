"""One drill for three nodes, and for Valkey with two replicas and three Sentinels. `cargo xtask apps` runs it.

Writers and job queues find the master through Sentinel. Then the master's machine is killed, or cut off from the
other two. The test runs this file as a program on a fourth machine, which always reaches the others.
"""

import contextlib
import itertools
import json
import pathlib
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import machines
from applications import Program
from conftest import wait_until
from sentinel_servers import HOSTS, SENTINEL_PORT, Security, Servers, run_drill

QUEUES = ["celery", "bullmq", "sidekiq", "arq"]
WRITERS = 4
FAULT_SECONDS = 15
# BullMQ needs up to a minute to find a stalled job.
DRAIN_SECONDS = 120


def write(client, name, stop):
    """Sets new keys until `stop`. Returns the time of each acknowledgement, by key."""
    acknowledged = {}
    for number in itertools.takewhile(lambda _: not stop.wait(0.01), itertools.count()):
        with contextlib.suppress(redis.RedisError):
            client.set(f"{name}:{number}", "written")
            acknowledged[f"{name}:{number}"] = time.monotonic()
    return acknowledged


def judge_writes(client, writers, stopped):
    pause = max(end - start for one in writers for start, end in itertools.pairwise([*one.values(), stopped]))
    keys = list(itertools.chain(*writers))
    return {"acknowledged": len(keys), "lost": client.mget(keys).count(None), "pause": round(pause, 1)}


def judge_jobs(programs):
    missing = lambda program: program.jobs("acknowledged") - program.jobs("done")
    wait_until("no more jobs are enqueued", lambda: all(program.jobs("stopped") for program in programs.values()))
    deadline = time.monotonic() + DRAIN_SECONDS
    while any(map(missing, programs.values())) and time.monotonic() < deadline:
        time.sleep(1)
    return {
        name: {"acknowledged": len(program.jobs("acknowledged")), "lost": len(missing(program))}
        for name, program in programs.items()
    }


def drill(system, fault):
    servers = Servers(system, Security())
    servers.wait_until_whole()
    master = lambda: servers.sentinel.master_for("mymaster")
    stop, stop_file, programs = threading.Event(), pathlib.Path.cwd() / "stop", {}
    with ThreadPoolExecutor(WRITERS) as pool, contextlib.ExitStack() as stack:
        stack.callback(stop.set)
        for name in QUEUES:
            (folder := pathlib.Path.cwd() / name).mkdir()
            program = Program(name, SENTINEL_PORT, folder, APP_SENTINELS=" ".join(HOSTS), APP_STOP_FILE=stop_file)
            programs[name] = stack.enter_context(program)
        writers = [pool.submit(write, master(), f"writer-{index}", stop) for index in range(WRITERS)]
        for program in programs.values():
            program.wait_for_progress()
        with getattr(servers, fault)(servers.master()):
            time.sleep(FAULT_SECONDS)
        servers.wait_until_whole()
        stop.set()
        stop_file.touch()
        stopped, writes = time.monotonic(), [writer.result() for writer in writers]
        return {**judge_jobs(programs), "writes": judge_writes(master(), writes, stopped)}


@machines.needs_root
@pytest.mark.parametrize("fault", ["kill", "partition"])
@pytest.mark.parametrize("system", ["slipring", "valkey"])
def test_drill(system, fault, tmp_path, record_property):
    result = run_drill(tmp_path, __file__, system, fault)
    record_property("figure", f"{system}, {fault}: {result}")
    assert all(one["acknowledged"] > 0 for one in result.values())
    if system == "slipring":
        assert not any(one["lost"] for one in result.values()), str(result)
    elif fault == "partition":
        assert result["writes"]["lost"] > 0, "a primary that is cut off loses writes, so the drill must notice some"


if __name__ == "__main__":
    print(json.dumps(drill(*sys.argv[1:])))

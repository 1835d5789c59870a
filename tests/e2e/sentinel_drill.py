"""One drill for three nodes, and for Valkey with two replicas and three Sentinels. `cargo xtask apps` runs it.

Writers and job queues find the master through Sentinel. Then the master's machine is killed, or cut off from the
other two. The test runs this file as a program on a fourth machine, which always reaches the others.
"""

import contextlib
import functools
import itertools
import json
import pathlib
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import machines
from applications import Program
from conftest import BINARY, ROOT, slipring, wait_until

HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
SENTINEL_PORT = 26379
VALKEY = ROOT / "target" / "tools" / "valkey-9.1" / "bin" / "valkey-server"
QUEUES = ["celery", "bullmq", "sidekiq", "arq"]
WRITERS = 4
FAULT_SECONDS = 15
# BullMQ needs up to a minute to find a stalled job.
DRAIN_SECONDS = 120
OPTIONS = {"socket_timeout": 5, "retry": Retry(NoBackoff(), 0), "protocol": 2}


@functools.cache
def founding_token():
    return slipring("token", "create", "--founding").stdout.strip()


def slipring_commands(host):
    flags = f"--profile redis --redeliver-pops --sentinel-port {SENTINEL_PORT} --bind {host} --insecure".split()
    return [
        [BINARY, "start", *flags, "--expect=3", "--token", founding_token(), *(f"--join={other}" for other in HOSTS)]
    ]


def valkey_commands(host):
    common = f"bind {host}\nprotected-mode no\n"
    primary = "" if host == HOSTS[0] else f"replicaof {HOSTS[0]} 6379\n"
    pathlib.Path("..", host, "valkey.conf").write_text(f"{common}appendonly yes\nappendfsync always\n{primary}")
    pathlib.Path("..", host, "sentinel.conf").write_text(
        f"{common}sentinel monitor mymaster {HOSTS[0]} 6379 2\n"
        "sentinel down-after-milliseconds mymaster 2000\nsentinel failover-timeout mymaster 5000\n"
    )
    return [[VALKEY, "valkey.conf"], [VALKEY, "sentinel.conf", "--sentinel"]]


class Servers:
    def __init__(self, commands):
        self.commands, self.processes = {host: commands(host) for host in HOSTS}, {}
        self.sentinel = redis.Sentinel([(host, SENTINEL_PORT) for host in HOSTS], sentinel_kwargs=OPTIONS, **OPTIONS)
        for host in HOSTS:
            self.start(host)

    def start(self, host):
        with open(f"../{host}/log", "ab") as log:
            self.processes[host] = [
                subprocess.Popen(["ip", "netns", "exec", host, *command], cwd=f"../{host}", stdout=log, stderr=log)
                for command in self.commands[host]
            ]

    def wait_until_whole(self):
        def is_whole(sentinel):
            links = [replica["master-link-status"] for replica in sentinel.sentinel_slaves("mymaster")]
            return links == ["ok", "ok"] and len(sentinel.sentinel_sentinels("mymaster")) == 2

        wait_until("each Sentinel sees two replicas", lambda: all(map(is_whole, self.sentinel.sentinels)))

    @contextlib.contextmanager
    def kill(self, host):
        for process in self.processes[host]:
            process.kill()
        yield
        self.start(host)

    @contextlib.contextmanager
    def partition(self, host):
        def change_neighbours(verb, *details):
            for source, sink in (pair for pair in itertools.permutations(HOSTS, 2) if host in pair):
                subprocess.run(["ip", "-n", source, "neighbour", verb, sink, "dev", "eth0", *details], check=True)

        # No machine has this hardware address, so packets vanish without an error.
        change_neighbours("replace", "lladdr", "02:00:00:00:00:01", "nud", "permanent")
        yield
        change_neighbours("delete")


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
    servers = Servers({"slipring": slipring_commands, "valkey": valkey_commands}[system])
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
        with getattr(servers, fault)(servers.sentinel.discover_master("mymaster")[0]):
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
    output = machines.run(tmp_path, f"# on 10.0.0.4\n{sys.executable} {__file__} {system} {fault}")
    result = json.loads(output.splitlines()[-1])
    record_property("figure", f"{system}, {fault}: {result}")
    assert all(one["acknowledged"] > 0 for one in result.values())
    if system == "slipring":
        assert not any(one["lost"] for one in result.values()), str(result)
    elif fault == "partition":
        assert result["writes"]["lost"] > 0, "a primary that is cut off loses writes, so the drill must notice some"


if __name__ == "__main__":
    print(json.dumps(drill(*sys.argv[1:])))

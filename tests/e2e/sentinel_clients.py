"""Eleven Sentinel clients in their default settings, with Slipring and with Valkey. `cargo xtask clients` runs it.

All clients run at once. For each library, one program writes to the master, and another reads from replicas. Each replica
and the master is stopped, killed, and cut off from the other two machines.

A pause is the time between two useful answers. A write is useful unless it is lost later, and a read is useful if it
returns a newer value, unless the read before it went back to an older one. Otherwise a server that is cut off and goes on
answering would look best.
"""

import contextlib
import itertools
import json
import pathlib
import sys
import threading
import time

import pytest
import redis

import machines
from conftest import SOON, wait_until
from matrix import Program, StepError
from sentinel_servers import HOSTS, SENTINEL_PORT, Security, Servers, run_drill
from test_tls import issue

WRITERS = [
    "predis",
    "phpredis",
    "lettuce-7",
    "jedis-8",
    "redisson-4",
    "ioredis-5",
    "node-redis-6",
    "redis-py-8",
    "redis-rb",
    "go-redis-9.24",
    "rueidis-1",
]
# Jedis cannot read from replicas.
READERS = [name for name in WRITERS if name != "jedis-8"]
FAULTS = ["stop", "kill", "crash", "partition"]
FAULT_SECONDS = 12
STEP_SECONDS = 0.25
DRILL_SECONDS = 900
# Libraries wait a random time between attempts, or pick a random replica, and all programs share the machine.
TOLERANCE_SECONDS = 2


class Caller(threading.Thread):
    """Repeats one step of a program, and notes the time of each useful answer."""

    def __init__(self, library, mode, hosts, security):
        super().__init__(daemon=True)
        self.label = f"{library} {'writes' if mode == 'sentinel' else 'reads'}"
        variables = {
            "REDIS_PASSWORD": security.password,
            "SENTINEL_PASSWORD": security.sentinel_password,
            "REDIS_CA": security.tls and security.tls[0],
        }
        variables = {name: value for name, value in variables.items() if value}
        addresses = [f"{host}:{SENTINEL_PORT}" for host in hosts]
        self.launch = lambda: Program(library, mode, addresses, variables=variables)
        self.step = self.write if mode == "sentinel" else self.read
        self.program = self.launch()
        # Pairs of a time and the written key, or None for a read.
        self.answers = []
        self.newest = 0
        self.has_gone_back = False
        self.error = None
        self.start()

    def write(self, number):
        key = f"{self.label}:{number}"
        self.program.step("put", key, "written", 0, timeout=DRILL_SECONDS)
        self.answers.append((time.monotonic(), key))

    def read(self, _number):
        value = float(self.program.step("get", "clock", timeout=DRILL_SECONDS) or 0)
        # Redisson asks the replicas in turn, so a fresh replica would hide a stale one.
        if value > self.newest and not self.has_gone_back:
            self.answers.append((time.monotonic(), None))
        self.has_gone_back = value < self.newest
        self.newest = max(self.newest, value)

    def run(self):
        for number in itertools.count():
            try:
                self.step(number)
            except StepError as error:
                self.error = str(error)
            time.sleep(STEP_SECONDS)

    def restart(self):
        old, self.program = self.program, self.launch()
        old.close()

    def has_worked_since(self, moment):
        return bool(self.answers) and self.answers[-1][0] > moment

    def judge(self, master, began, repaired, ended):
        answers = [(moment, key) for moment, key in self.answers if began < moment < ended]
        keys = [key for _, key in answers if key]
        lost = {key for key, value in zip(keys, master.mget(keys) if keys else [], strict=True) if value is None}
        useful = [moment for moment, key in answers if key not in lost]
        return {
            "pause": round(max(end - start for start, end in itertools.pairwise([began, *useful, ended])), 1),
            "lost": len(lost),
            "works without the machine": any(repaired - FAULT_SECONDS / 4 < moment < repaired for moment in useful),
            "works afterwards": self.has_worked_since(repaired),
            "last error": self.error,
        }


def write_clock(server):
    """Each server gets the time for the readers, so that it advances as soon as any master exists."""
    while True:
        with contextlib.suppress(redis.RedisError):
            server.set("clock", time.monotonic())
        time.sleep(STEP_SECONDS)


def idle_callers(callers, seconds):
    """Waits for a useful answer of each caller. Returns those that have none."""
    began = time.monotonic()
    while (idle := [one for one in callers if not one.has_worked_since(began)]) and time.monotonic() < began + seconds:
        time.sleep(STEP_SECONDS)
    return idle


def require_work(callers):
    idle = idle_callers(callers, 4 * SOON)
    assert not idle, {caller.label: caller.error for caller in idle}


def run_fault(servers, callers, fault):
    for caller in callers:
        caller.error = None
    began = time.monotonic()
    with fault:
        time.sleep(FAULT_SECONDS)
        repaired = time.monotonic()
    servers.wait_until_whole()
    idle_callers(callers, SOON / 2)
    ended = time.monotonic()
    master = servers.sentinel.master_for("mymaster")
    return {caller.label: caller.judge(master, began, repaired, ended) for caller in callers}


def return_to(servers, master):
    """Slipring returns to its first master by itself. Valkey needs a command."""
    if servers.master() != master:
        servers.sentinel.sentinels[0].execute_command("SENTINEL", "FAILOVER", "mymaster")
        wait_until("the first master is back", lambda: servers.master() == master)
        servers.wait_until_whole()


def drill(system, setup):
    security = Security(password="only-for-this-test")
    if setup == "tls":
        security.sentinel_password = security.password
        security.tls = issue(pathlib.Path.cwd(), "server", hosts=",".join(f"IP:{host}" for host in HOSTS))
    servers = Servers(system, security)
    servers.wait_until_whole()
    for host in HOSTS:
        threading.Thread(target=write_clock, args=[redis.Redis(host, **servers.options)], daemon=True).start()
    master = servers.master()
    replica, third = (host for host in HOSTS if host != master)
    # A fault hurts most if it hits both the server of a client and the first Sentinel in its list.
    callers = [Caller(library, "sentinel", [master, replica, third], security) for library in WRITERS]
    readers = [Caller(library, "replica", [replica, master, third], security) for library in READERS]
    callers += readers
    require_work(callers)
    # Readers pick a replica at random, so only faults of both replicas hit each reader for certain.
    victims = [("replica", replica), ("replica", third), ("master", master)]
    results = {}
    for fault, (role, host) in itertools.product(FAULTS, victims):
        return_to(servers, master)
        # A library that has given up in one fault must not spoil the next.
        outdated = set(idle_callers(callers, SOON / 2))
        if host == replica and results:
            # After a failover, some readers stay with the returned master, where no fault of a replica would hit them.
            outdated.update(readers)
        for caller in outdated:
            caller.restart()
        require_work(callers)
        for label, result in run_fault(servers, callers, getattr(servers, fault)(host)).items():
            results.setdefault(f"{fault} {role}", {}).setdefault(label, []).append(result)
        # The results so far help to explain a drill that ends early.
        pathlib.Path("results.json").write_text(json.dumps(results, indent=1))
    return results


def longest_pause(results):
    return max(result["pause"] for result in results)


def problems(ours, valkey):
    for result in ours:
        if result["lost"]:
            yield f"has lost {result['lost']} writes"
        if not (result["works without the machine"] and result["works afterwards"]):
            yield f"does not recover: {result['last error']}"
    if longest_pause(ours) > longest_pause(valkey) + TOLERANCE_SECONDS:
        yield f"pauses for {longest_pause(ours)} s, but for {longest_pause(valkey)} s with Valkey"


@machines.needs_root
@pytest.mark.parametrize("setup", ["password", "tls"])
def test_no_client_pauses_longer_than_with_valkey(setup, tmp_path_factory, record_property):
    """With `password`, the Sentinels need no login. With `tls`, all ports need TLS and the password."""
    ours, valkey = (
        run_drill(tmp_path_factory.mktemp(system), __file__, system, setup, timeout=DRILL_SECONDS)
        for system in ("slipring", "valkey")
    )
    found = []
    for fault, callers in ours.items():
        pauses = [
            f"{label} {longest_pause(callers[label])} ({longest_pause(valkey[fault][label])})" for label in callers
        ]
        record_property("figure", f"{setup}, {fault}, seconds of pause (Valkey): {', '.join(pauses)}")
        for label, results in callers.items():
            found += [f"{fault}: {label}: {problem}" for problem in problems(results, valkey[fault][label])]
    assert not found, "\n".join(found)
    lost = sum(result["lost"] for [result] in valkey["partition master"].values())
    assert lost > 0, "a primary that is cut off loses writes, so the drill must notice some"


if __name__ == "__main__":
    print(json.dumps(drill(*sys.argv[1:])))

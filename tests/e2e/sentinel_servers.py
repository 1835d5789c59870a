"""Three nodes, or Valkey with two replicas and three Sentinels, on the machines of `machines.py`, and their faults.

The drills use this on a fourth machine, which always reaches the others.
"""

import contextlib
import dataclasses
import functools
import itertools
import json
import pathlib
import signal
import subprocess
import sys
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import machines
from conftest import BINARY, COMMAND_TIMEOUT, ROOT, slipring, wait_until

HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
SENTINEL_PORT = 26379
# Long enough for a client that asks two replicas in turn.
FREEZE_SECONDS = 0.7
VALKEY = ROOT / "target" / "tools" / "valkey-9.1" / "bin" / "valkey-server"


@dataclasses.dataclass
class Security:
    password: str | None = None
    sentinel_password: str | None = None
    # The files of the authority, the certificate and its key.
    tls: list[str] | None = None

    def options(self, password):
        """The options of redis-py for one attempt."""
        tls = {"ssl": True, "ssl_ca_certs": self.tls[0]} if self.tls else {}
        return {"socket_timeout": 5, "retry": Retry(NoBackoff(), 0), "protocol": 2, "password": password, **tls}


def run_drill(folder, program, *arguments, timeout=COMMAND_TIMEOUT):
    """Runs a program on the fourth machine, and returns the JSON in its last line."""
    command = f"SLIPRING_BINARY={BINARY} {sys.executable} {program} {' '.join(arguments)}"
    return json.loads(machines.run(folder, f"# on 10.0.0.4\n{command}", timeout=timeout).splitlines()[-1])


@functools.cache
def founding_token():
    return slipring("token", "create", "--founding").stdout.strip()


def slipring_commands(host, security):
    flags = f"--profile redis --redeliver-pops --sentinel-port {SENTINEL_PORT} --bind {host}".split()
    if security.password:
        pathlib.Path("..", host, "password").write_text(security.password)
        flags += ["--initial-password-file", "password"]
    if security.password and not security.sentinel_password:
        flags.append("--sentinel-anonymous")
    flags += ["--tls-cert", security.tls[1], "--tls-key", security.tls[2]] if security.tls else ["--insecure"]
    return [
        [BINARY, "start", *flags, "--expect=3", "--token", founding_token(), *(f"--join={other}" for other in HOSTS)]
    ]


def valkey_commands(host, security):
    server = ["appendonly yes", "appendfsync always", "repl-diskless-sync-delay 0"]
    server.append("replica-priority 1" if host == HOSTS[0] else f"replicaof {HOSTS[0]} 6379")
    # A node of Slipring also gives a silent peer two seconds. Valkey's default is 30.
    sentinel = [
        f"sentinel monitor mymaster {HOSTS[0]} 6379 2",
        "sentinel down-after-milliseconds mymaster 2000",
        "sentinel failover-timeout mymaster 5000",
    ]
    if security.password:
        server += [f"requirepass {security.password}", f"primaryauth {security.password}"]
        sentinel.append(f"sentinel auth-pass mymaster {security.password}")
    if security.sentinel_password:
        sentinel.append(f"requirepass {security.sentinel_password}")
    for name, port, lines in (("valkey", 6379, server), ("sentinel", SENTINEL_PORT, sentinel)):
        lines += [f"bind {host}", "protected-mode no"]
        if security.tls:
            lines += ["port 0", f"tls-port {port}", "tls-replication yes", "tls-auth-clients no"]
            lines += [
                f"tls-{kind}-file {file}" for kind, file in zip(("ca-cert", "cert", "key"), security.tls, strict=True)
            ]
        pathlib.Path("..", host, f"{name}.conf").write_text("\n".join(lines) + "\n")
    return [[VALKEY, "valkey.conf"], [VALKEY, "sentinel.conf", "--sentinel"]]


class Servers:
    def __init__(self, system, security):
        commands = {"slipring": slipring_commands, "valkey": valkey_commands}[system]
        self.commands = {host: commands(host, security) for host in HOSTS}
        self.processes = {}
        self.options = security.options(security.password)
        addresses = [(host, SENTINEL_PORT) for host in HOSTS]
        login = security.options(security.sentinel_password)
        self.sentinel = redis.Sentinel(addresses, sentinel_kwargs=login, **self.options)
        for host in HOSTS:
            self.start(host)

    def start(self, host):
        with open(f"../{host}/log", "ab") as log:
            self.processes[host] = [
                subprocess.Popen(["ip", "netns", "exec", host, *command], cwd=f"../{host}", stdout=log, stderr=log)
                for command in self.commands[host]
            ]

    def master(self):
        return self.sentinel.discover_master("mymaster")[0]

    def wait_until_whole(self):
        def is_whole(sentinel):
            replicas = sentinel.sentinel_slaves("mymaster")
            states = [(one["flags"], one["master-link-status"], one["master-host"]) for one in replicas]
            are_away = [one["is_sdown"] or one["is_disconnected"] for one in sentinel.sentinel_sentinels("mymaster")]
            return states == [("slave", "ok", self.master())] * 2 and are_away == [False] * 2

        wait_until(
            "each Sentinel sees two replicas",
            lambda: all(map(is_whole, self.sentinel.sentinels)),
            is_passing=lambda error: isinstance(error, redis.RedisError),
        )

    def kill(self, host):
        return self.ended(host, subprocess.Popen.kill)

    @contextlib.contextmanager
    def crash(self, host):
        """Freezes the machine before the kill, so that each of its clients has a command in flight."""
        for process in self.processes[host]:
            process.send_signal(signal.SIGSTOP)
        time.sleep(FREEZE_SECONDS)
        with self.kill(host):
            yield

    def stop(self, host):
        return self.ended(host, subprocess.Popen.terminate)

    @contextlib.contextmanager
    def ended(self, host, end):
        for process in self.processes[host]:
            end(process)
        yield
        for process in self.processes[host]:
            process.wait()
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

"""Redis clients of several languages, each driven through one program of its own in `tests/clients`.

A program is started with a mode (`plain` or `cluster`), the addresses of nodes with commas between, and the number of a
database. It reads one step a line, a JSON array of a name and its arguments, and answers each with a line of JSON,
`{"ok": result}` or `{"error": text}`:

    name                      the name of the connection, `matrix`; on the plain port alone
    put KEY VALUE TTL_MS      SET; a time to live of 0 is none
    get KEY                   GET: text or null
    ttl KEY                   PTTL
    binary KEY HEX            SET and GET of bytes
    incr KEY                  INCR
    scan COUNT                every key, from all masters
    pipeline PREFIX COUNT     SET PREFIX:i i and then GET PREFIX:i for each i below COUNT, sent together: the numbers read
    multi KEY                 SET KEY 1, INCR and GET in a transaction: the last two replies
    watch KEY                 WATCH
    round PREFIX COUNT VALUE  SET and GET of VALUE under PREFIX:i for each i below COUNT, one after the other

In the modes `sentinel` and `replica`, the addresses are those of Sentinels, and the library has its default settings. It uses
the master, or reads from replicas. Each of the variables REDIS_CA, REDIS_PASSWORD and SENTINEL_PASSWORD is then optional.
Programs with `has_tls` use TLS and a login if the variables REDIS_CA, REDIS_USER and REDIS_PASSWORD are set.
"""

import json
import os
import pathlib
import queue
import shutil
import subprocess
import sys
import threading

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[2]
SOURCES = ROOT / "tests" / "clients"
# The programs and libraries that `cargo xtask clients` builds and installs.
BUILT = ROOT / "target" / "clients"
# Seconds in which a program answers a step that does not depend on a node that is gone.
STEP_TIMEOUT = 120


class Client:
    """How to run the program of one library, and the steps that the library has no cluster version of."""

    def __init__(self, *command, variables=None, not_in_clusters=(), has_tls=True):
        self.command, self.variables = [str(word) for word in command], variables or {}
        self.not_in_clusters, self.has_tls = not_in_clusters, has_tls


def node(script, *arguments):
    return Client("node", SOURCES / "node" / script, *arguments, variables={"NODE_PATH": str(BUILT / "node" / "node_modules")})


def java(program, **options):
    paths = f"{BUILT / 'java' / 'classes'}:{BUILT / 'java' / 'lib'}/*"
    return Client("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", paths, program, **options)


def php(script):
    # A failed connection also raises a warning, which would be taken for an answer.
    return Client("php", "-d", "display_errors=0", "-d", "log_errors=0", SOURCES / "php" / script)


CLIENTS = {
    "redis-py-5": Client(sys.executable, SOURCES / "redis_py.py", not_in_clusters=["multi"]),
    "redis-py-8": Client(sys.executable, SOURCES / "redis_py.py", variables={"PYTHONPATH": str(BUILT / "redis-py")}),
    "go-redis-9.18": Client(BUILT / "go-redis-9.18"),
    "go-redis-9.24": Client(BUILT / "go-redis-9.24"),
    "redis-rs-1": Client(BUILT / "redis-rs" / "release" / "redis-rs-steps", not_in_clusters=["multi"], has_tls=False),
    "ioredis-5": node("ioredis.js", "ioredis"),
    "ioredis-6": node("ioredis.js", "ioredis6"),
    "node-redis-4": node("node-redis.js", "redis4"),
    "node-redis-5": node("node-redis.js", "redis5"),
    "node-redis-6": node("node-redis.js", "redis6"),
    "jedis-8": java("JedisSteps", not_in_clusters=["multi"]),
    "lettuce-7": java("LettuceSteps", has_tls=False),
    "spring-data-redis-4": java("SpringSteps", not_in_clusters=["multi"], has_tls=False),
}
# These have only some of the steps.
PARTIAL = {
    "redisson-4": java("RedissonSteps"),
    "rueidis-1": Client(BUILT / "rueidis"),
    "predis": php("predis.php"),
    "phpredis": php("phpredis.php"),
    "redis-rb": Client("ruby", SOURCES / "ruby" / "redis_rb.rb"),
}
# Those that are built in seconds; `SLIPRING_CLIENTS` names others, with commas between, or `all`.
USUAL = "redis-py-5,go-redis-9.18,ioredis-5,node-redis-5"


def chosen():
    names = os.environ.get("SLIPRING_CLIENTS", USUAL)
    return list(CLIENTS) if names == "all" else names.split(",")


class StepError(Exception):
    """The error of a library for a failed step."""


class Program:
    """One running client."""

    def __init__(self, name, mode, addresses, database=0, variables=None):
        client = (CLIENTS | PARTIAL)[name]
        if name.startswith("go-") and not shutil.which(client.command[0]):
            pytest.skip(f"{name} is not installed; `cargo xtask clients` needs Go 1.27 or later for it")
        command = [*client.command, mode, ",".join(addresses), str(database)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                                        env={**os.environ, **client.variables, **(variables or {})})
        self.answers = queue.Queue()
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.process.stdout:
            self.answers.put(line)
        self.answers.put(None)

    def send(self, *step):
        try:
            self.process.stdin.write(json.dumps(step) + "\n")
            self.process.stdin.flush()
        except BrokenPipeError:
            raise StepError("the program has ended") from None

    def answer(self, timeout=STEP_TIMEOUT):
        try:
            line = self.answers.get(timeout=timeout)
        except queue.Empty:
            raise StepError(f"no answer within {timeout:.0f} s") from None
        if line is None:
            self.answers.put(None)
            raise StepError("the program has ended")
        answer = json.loads(line)
        if "error" in answer:
            raise StepError(answer["error"])
        return answer["ok"]

    def step(self, *step, timeout=STEP_TIMEOUT):
        self.send(*step)
        return self.answer(timeout)

    def close(self):
        self.process.kill()
        self.process.wait()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

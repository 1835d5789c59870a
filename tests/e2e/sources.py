"""Real servers as the sources of imports, their data, and a reading of that data that shares no code with the product."""

import itertools
import json
import subprocess

import pytest
import redis

from conftest import ROOT, free_port, slipring, wait_until

TOOLS = ROOT / "target" / "tools"
PROGRAMS = {
    "redis-7.0": "redis-server",
    "redis-8.8": TOOLS / "redis-8.8" / "bin" / "redis-server",
    "valkey-9.1": TOOLS / "valkey-9.1" / "bin" / "valkey-server",
}
# A time in the year 2096, in milliseconds.
LATER = 4_000_000_000_000
LIBRARY = "#!lua name=greetings\nredis.register_function('greet', function() return 'hello' end)"
NAMES = (f"bucket-{number}" for number in itertools.count())


def client(port, database=0, **options):
    """A client that returns the replies as they come."""
    connected = redis.Redis(host="127.0.0.1", port=port, db=database, protocol=2, **options)
    connected.response_callbacks.clear()
    return connected


class Source:
    """One server with its folder."""

    def __init__(self, name, folder, *extra):
        if name != "redis-7.0" and not PROGRAMS[name].exists():
            pytest.skip(f"{name} is not installed; `cargo xtask e2e` installs it with micromamba")
        self.name, self.folder, self.extra, self.port = name, folder, extra, free_port()
        self.url, self.client = f"redis://127.0.0.1:{self.port}", client(self.port)
        self.do = self.client.execute_command
        self.start()

    def start(self):
        command = [PROGRAMS[self.name], "--port", str(self.port), "--bind", "127.0.0.1", "--dir", self.folder]
        command += ["--save", "", "--repl-diskless-sync-delay", "0", *self.extra]
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        wait_until("the source serves", self.client.ping)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def saved(self):
        self.do("SAVE")
        return self.folder / "dump.rdb"


def servers(parent):
    """Yields a function that starts servers, and then kills them."""
    started = []

    def start(name="redis-7.0", *extra, snapshot=None):
        folder = parent / f"source-{len(started)}"
        folder.mkdir()
        if snapshot:
            (folder / "dump.rdb").write_bytes(snapshot.read_bytes())
        started.append(Source(name, folder, *extra))
        return started[-1]

    yield start
    for one in started:
        one.kill()


class Bucket:
    """A new bucket."""

    def __init__(self, node, preset="strong", *policy):
        self.node, self.name = node, next(NAMES)
        made = slipring("bucket", "create", self.name, "--preset", preset, *policy, "--json", node=node)
        self.number = json.loads(made.stdout)["number"]
        self.client = client(node.redis_port, self.number)
        self.do = self.client.execute_command
        wait_until("the bucket serves", lambda: self.do("EXISTS", "key") == 0)

    def run(self, command, *arguments, check=True):
        return slipring(command, *arguments, "--bucket", self.name, node=self.node, check=check)


def fill(server, size=3, is_strong=True, prefix=""):
    """Each type, with numbers, binary bytes and expiry. The size selects the encodings."""
    do, key = server.do, lambda name: f"{prefix}{name}"
    members = [f"member {number}" for number in range(size)] + [b"\xff\x00", "-7", ""]
    do("MSET", key("text"), "é\n", key("number"), -70000, key("long"), "ab" * 500, prefix.encode() + b"\xff\x1b", b"\0")
    do("SET", key("expiring"), "soon", "PXAT", LATER)
    do("PFADD", key("visitors"), *members)
    do("SADD", key("set"), *members)
    do("SADD", key("integers"), *range(size))
    do("ZADD", key("zset"), "-inf", "low", *(word for at, one in enumerate(members) for word in (at / 7, one)))
    do("HSET", key("hash"), *(word for at, one in enumerate(members) for word in (one, at)))
    do("PEXPIREAT", key("hash"), LATER + 1)
    if server.name != "redis-7.0":
        do("HPEXPIREAT", key("hash"), LATER + 2, "FIELDS", 2, members[0], members[-2])
    if not is_strong:
        return
    do("RPUSH", key("list"), *members, *members)
    pipeline = server.client.pipeline(transaction=False)
    for number, member in enumerate(members):
        pipeline.execute_command("XADD", key("stream"), f"{number + 1}-1", "field" if number % 3 else member, number)
    pipeline.execute()
    do("XDEL", key("stream"), "2-1")
    do("XGROUP", "CREATE", key("stream"), "workers", "0")
    do("XREADGROUP", "GROUP", "workers", "ada", "COUNT", 2, "STREAMS", key("stream"), ">")
    do("XREADGROUP", "GROUP", "workers", "grace", "COUNT", size // 2, "STREAMS", key("stream"), ">")
    do("XGROUP", "CREATECONSUMER", key("stream"), "workers", "idle")
    do("XGROUP", "CREATE", key("empty stream"), "waiting", "$", "MKSTREAM")


def pairs(words):
    return dict(zip(words[::2], words[1::2], strict=True))


def contents(server):
    """All keys with their values and their expiry."""
    do = server.execute_command
    return {key: (value_of(do, key), do("PEXPIRETIME", key)) for key in do("KEYS", "*")}


def value_of(do, key):
    match do("TYPE", key):
        case b"string":
            return do("GET", key)
        case b"list":
            return do("LRANGE", key, 0, -1)
        case b"set":
            return set(do("SMEMBERS", key))
        case b"zset":
            return {member: float(score) for member, score in pairs(do("ZRANGE", key, 0, -1, "WITHSCORES")).items()}
        case b"hash":
            fields = pairs(do("HGETALL", key))
            try:
                times = do("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
            except redis.ResponseError as error:
                assert "unknown command" in str(error)
                times = [-1] * len(fields)
            return {name: (value, time) for (name, value), time in zip(fields.items(), times, strict=True)}
        case b"queue":
            # No Redis command reads its messages.
            return "queue"
        case _:
            return stream_of(do, key)


def stream_of(do, key):
    info = pairs(do("XINFO", "STREAM", key))
    groups = {}
    for group in map(pairs, do("XINFO", "GROUPS", key)):
        pending = [(id, owner, count) for id, owner, _, count in do("XPENDING", key, group[b"name"], "-", "+", 10**6)]
        groups[group[b"name"]] = (group[b"last-delivered-id"], group[b"consumers"], pending)
    counters = [info[name] for name in (b"last-generated-id", b"max-deleted-entry-id", b"entries-added")]
    return do("XRANGE", key, "-", "+"), counters, groups

"""Runs one case on a server, and records its reply and side effects in terms that two servers share.

Nothing waits for time: each stream of messages is read up to a marker that was sent after the command.
"""

import itertools
import re
import time

from command_cases import FIXTURES, LITERALS, LONG, SAME_TYPE, WITHOUT_PEER
from test_types import comparable
from typed_commands import FAR
from wire import OK, Wire, encoded, error_of

FORMS = ["direct", "pipeline", "multi", "script"]
TAGS = itertools.count()
TAG = re.compile(rb"\{case\d+\}")
# The command that reads a whole key of each type, without the key.
READS = {
    "string": ["GET"],
    "hash": ["HGETALL"],
    "list": ["LRANGE", 0, -1],
    "set": ["SMEMBERS"],
    "zset": ["ZRANGE", 0, -1, "WITHSCORES"],
}


def untagged(reply):
    if isinstance(reply, list | tuple):
        return type(reply)(map(untagged, reply))
    return TAG.sub(b"@", reply) if isinstance(reply, bytes) else reply


def without_fields(reply, prefixes):
    if not isinstance(reply, list):
        return reply
    names = {at for at, item in enumerate(reply) if isinstance(item, bytes) and item.startswith(prefixes)}
    return [without_fields(item, prefixes) for at, item in enumerate(reply) if not {at, at - 1} & names]


def rounded(reply, unit):
    if isinstance(reply, list):
        return [rounded(item, unit) for item in reply]
    return round(reply / unit) if isinstance(reply, int) and reply > 0 else reply


def stable(words, reply):
    """A reply without the parts that depend on the server or on the time."""
    if words in SAME_TYPE or words in WITHOUT_PEER:
        return reply[0] if isinstance(reply, tuple) else type(reply).__name__
    if words[0] in ("TTL", "HTTL", "PTTL", "HPTTL"):
        per_second = 1000 if "P" in words[0] else 1
        return rounded(reply, (FAR - time.time()) * per_second / 1000)
    if "This Valkey command" in error_of(reply):
        return "-", error_of(reply).replace("This Valkey command", "This Redis command")
    return comparable(words, reply)


def expiry(at_ms):
    """An absolute expiry stays exact. A relative one becomes its TTL, in hundredths of `LONG`."""
    return round((at_ms / 1000 - time.time()) * 100 / LONG) if 0 < at_ms < FAR * 1000 else at_ms


class Client(Wire):
    """Gives `@key` a hash tag, and keeps invalidations and published messages apart from replies."""

    def __init__(self, port, database, protocol):
        super().__init__(port, database, protocol)
        self.tag = ""
        self.invalidated = set()
        self.messages = []

    def pipeline(self, *commands):
        """Sends all commands in one write, and returns their replies."""
        output = b""
        for words in commands:
            parts = [encoded(LITERALS.get(word) or str(word).replace("@", self.tag)) for word in words]
            output += b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)
        self.socket.sendall(output)
        replies = []
        while len(replies) < len(commands):
            replies += self.receive()
        return replies

    def receive(self):
        """Reads a reply or a message. Returns a list with the reply, if it was one."""
        match self.read():
            case (">", [b"invalidate", list(keys)]):
                self.invalidated.update(untagged(key).decode() for key in keys if self.tag.encode() in key)
            case (">", [b"invalidate", _]):
                self.invalidated.add("all")
            case (">", [b"pmessage", _, channel, event]):
                if self.tag.encode() in channel:
                    self.messages.append((untagged(channel).decode().partition(":")[2], event.decode()))
            case (">", [b"message" | b"smessage" as kind, _, text]):
                self.messages.append((kind.decode(), text.decode()))
            case reply:
                return [untagged(reply)]
        return []


class Server:
    """One bucket of a server. Observers change the path of a command, so the cases also run without them."""

    def __init__(self, port, database, is_observed):
        self.port = port
        self.database = database
        self.is_observed = is_observed
        self.admin = Client(port, database, 2)
        self.observer = Client(port, database, 3)
        self.monitor = Wire(port)
        assert self.admin.ask("FLUSHALL") == OK
        assert self.admin.ask("CONFIG", "SET", "notify-keyspace-events", "KAn" if is_observed else "") == OK
        self.observer.pipeline(["SUBSCRIBE", "news"], ["SSUBSCRIBE", "news"])
        if is_observed:
            self.observer.pipeline(["PSUBSCRIBE", "__keyspace*"], ["CLIENT", "TRACKING", "ON"])
            assert self.monitor.ask("MONITOR") == OK

    def close(self):
        for connection in (self.admin, self.observer, self.monitor):
            connection.close()

    def run(self, words, form):
        """Runs a case on new keys and a new connection. Returns each aspect by its name."""
        effects = self.run_once(words, form)
        # Some cases change the layout, which invalidates all keys up to a second later, during any other case.
        if {"all"} in (effects.get("invalidated"), effects.get("tracked")):
            effects = self.run_once(words, form)
        return effects

    def run_once(self, words, form):
        named = sorted({word for word in words if word in FIXTURES})
        keys = sorted({*named, "@str"})
        client = Client(self.port, self.database, 3 if self.is_observed else 2)
        client.tag = self.admin.tag = self.observer.tag = f"{{case{next(TAGS)}}}"
        self.fill(words, keys)
        if self.is_observed:
            assert client.ask("CLIENT", "TRACKING", "ON") == OK
            self.take_messages(self.observer)
            self.observer.pipeline(["EXISTS", *keys])
        self.admin.pipeline(["ECHO", "@begin"], ["CONFIG", "RESETSTAT"])
        effects = send(client, words, form, named)
        effects["stats"] = self.take_stats()
        if self.is_observed:
            effects["monitor"] = self.take_monitor_lines()
            effects["invalidated"], effects["events"] = self.take_messages(self.observer)
        effects["data"] = {key: self.content(key) for key in keys}
        if self.is_observed and named:
            self.admin.pipeline(*(["SET", key, "changed"] for key in keys))
            effects["tracked"], _ = self.take_messages(client)
        client.close()
        self.admin.pipeline(["DEL", *keys])
        return effects

    def fill(self, words, keys):
        setup = [command for key in keys for command in [*FIXTURES[key], ["EXPIREAT", key, FAR]]]
        if words[0].startswith(("EVALSHA", "SCRIPT")):
            setup.append(["SCRIPT", "LOAD", "$script"])
        if words[0].startswith(("FCALL", "FUNCTION")):
            setup.append(["FUNCTION", "LOAD", "REPLACE", "$library"])
        for reply in self.admin.pipeline(*setup):
            assert not error_of(reply) or "strong" in error_of(reply), (words, reply)

    def take_stats(self):
        """The calls, rejected calls and failed calls of each command."""
        text, _ = self.admin.pipeline(["INFO", "commandstats"], ["ECHO", "@end"])
        rows = re.findall(r"cmdstat_(\S+):calls=(\d+).*rejected_calls=(\d+),failed_calls=(\d+)", text.decode())
        return {name: tuple(map(int, counts)) for name, *counts in rows}

    def take_monitor_lines(self):
        while f"{self.admin.tag}begin" not in self.monitor.read()[1]:
            pass
        lines = []
        while f"{self.admin.tag}end" not in (line := self.monitor.read()[1]):
            database, source, command = re.fullmatch(r"[\d.]+ \[(\d+) (\S+)\] (.*)", line).groups()
            # SELECT and RESET change the database of their connection.
            if not {'"SELECT" "0"', '"RESET"'} & {command, *lines}:
                assert int(database) == self.database, line
            lines.append(("lua " if source == "lua" else "") + command.replace(self.admin.tag, "@"))
        return lines

    def take_messages(self, client):
        """The keys that a client has had invalidated since the last call, and its messages by key."""
        marker = f"@marker{next(TAGS)}"
        client.pipeline(["GET", marker])
        earlier = client.invalidated
        client.invalidated = set()
        self.admin.pipeline(["SET", marker, 1], ["DEL", marker])
        # A change of the layout invalidates all keys, and with them the marker.
        while not client.invalidated & {marker, "all"}:
            assert client.receive() == []
        while client is self.observer and (marker, "del") not in client.messages:
            assert client.receive() == []
        invalidated = {key for key in earlier | client.invalidated if not key.startswith("@marker")}
        messages = {}
        for key, text in client.messages:
            if key != marker:
                messages.setdefault(key, []).append(text)
        client.invalidated.clear()
        client.messages.clear()
        return {"all"} if "all" in invalidated else invalidated, messages

    def content(self, key):
        """The type of a key, its value, and all its expiries."""
        (_, kind), at_ms = self.admin.pipeline(["TYPE", key], ["PEXPIRETIME", key])
        if kind == "none":
            return None
        if kind == "stream":
            read = ["XINFO", "STREAM", key, "FULL"]
        elif key == "@hll":
            read = ["PFCOUNT", key]
        else:
            read = [READS[kind][0], key, *READS[kind][1:]]
        [value] = self.admin.pipeline(read)
        if kind == "stream":
            # Redis 8.6 and later also describe idempotent producers and released entries.
            value = without_fields(value, (b"idmp-", b"pids-", b"iids-", b"nacked-"))
        if kind == "hash":
            fields = [field.decode() for field in value[::2]]
            [times] = self.admin.pipeline(["HPEXPIRETIME", key, "FIELDS", len(fields), *fields])
            return kind, sorted(zip(fields, value[1::2], map(expiry, times), strict=True)), expiry(at_ms)
        return kind, comparable(read, value), expiry(at_ms)


def send(client, words, form, keys):
    """Returns the reply to a command, and the replies to the commands around it."""
    others = []
    if form == "direct":
        [reply] = client.pipeline(words)
    elif form == "pipeline":
        others = client.pipeline(["APPEND", "@str", "!"], words, *(["TYPE", key] for key in keys))
        reply = others.pop(1)
    elif form == "script":
        keys = keys or ["@str"]
        [reply] = client.pipeline(["EVAL", "return redis.pcall(unpack(ARGV))", len(keys), *keys, *words])
    elif words == ("QUIT",):
        *others, reply = client.pipeline(["MULTI"], words)
    else:
        others = client.pipeline(["MULTI"], words, ["EXEC"])
        if others[1] != ("+", "QUEUED"):
            reply = others.pop(1)
        elif isinstance(others[2], list):
            [reply] = others.pop()
        else:
            reply = others.pop()
    return {"reply": stable(words, reply), "error": error_of(reply), "others": others}

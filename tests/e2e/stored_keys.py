"""Keys of every type for the archive of a release: writes them, predicts their state, and reads them.

Each write also changes a model, which is plain JSON. Bytes are Latin-1 text there.
"""

import itertools

from conftest import answered
from formats import AWKWARD, FAR_MS
from purging import client

# The sizes of a collection in one page, and of a collection in many pages.
SMALL = 8
LARGE = 600
# The size of a page of a string.
PAGE_BYTES = 4096
ALL_BYTES = bytes(range(256)).decode("latin-1")
# Longitude, latitude, and the score that Redis computes from them.
PLACES = {"Palermo": (13.361389, 38.115556, 3479099956230698), "Catania": (15.087269, 37.502669, 3479447370796909)}


def connect(node, bucket):
    """A client that returns replies as they are, in Latin-1."""
    connection = client(node, bucket, encoding="latin-1", decode_responses=True)
    connection.response_callbacks.clear()
    return connection


def paired(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


class Keys:
    """Writes to a bucket, and to the model of that bucket."""

    def __init__(self, connection, model):
        self.connection = connection
        self.model = model

    def run(self, *command):
        return answered(lambda: self.connection.execute_command(*command))

    def entry(self, key, kind, empty):
        return self.model.setdefault(key, {"type": kind, "value": empty})

    def set(self, key, value):
        self.run("SET", key, value)
        self.model[key] = {"type": "string", "value": value}

    def append(self, key, suffix):
        self.run("APPEND", key, suffix)
        self.model[key]["value"] += suffix

    def setrange(self, key, offset, part):
        self.run("SETRANGE", key, offset, part)
        old = self.model[key]["value"].ljust(offset, "\0")
        self.model[key]["value"] = old[:offset] + part + old[offset + len(part) :]

    def setbit(self, key, offset):
        self.run("SETBIT", key, offset, 1)
        entry = self.entry(key, "string", "")
        bitmap = bytearray(entry["value"].ljust(offset // 8 + 1, "\0"), "latin-1")
        bitmap[offset // 8] |= 0x80 >> offset % 8
        entry["value"] = bitmap.decode("latin-1")

    def delete(self, key):
        self.run("DEL", key)
        del self.model[key]

    def rename(self, key, new):
        self.run("RENAME", key, new)
        self.model[new] = self.model.pop(key)

    def expire(self, key, at_ms):
        self.run("PEXPIREAT", key, at_ms)
        self.model[key]["expires_at_ms"] = at_ms

    def persist(self, key):
        self.run("PERSIST", key)
        del self.model[key]["expires_at_ms"]

    def expire_field(self, key, field, at_ms):
        self.run("HPEXPIREAT", key, at_ms, "FIELDS", 1, field)
        self.model[key].setdefault("fields_expire_at_ms", {})[field] = at_ms

    def incr(self, key, delta):
        self.run("INCRBY" if isinstance(delta, int) else "INCRBYFLOAT", key, delta)
        entry = self.entry(key, "string", "0")
        entry["value"] = added(entry["value"], delta)

    def hincr(self, key, field, delta):
        self.run("HINCRBY" if isinstance(delta, int) else "HINCRBYFLOAT", key, field, delta)
        fields = self.entry(key, "hash", {})["value"]
        fields[field] = added(fields.get(field, "0"), delta)

    def zincr(self, key, member, delta):
        self.run("ZINCRBY", key, delta, member)
        scores = self.entry(key, "zset", {})["value"]
        scores[member] = scores.get(member, 0) + delta

    def hset(self, key, fields):
        self.run("HSET", key, *itertools.chain(*fields.items()))
        self.entry(key, "hash", {})["value"].update(fields)

    def sadd(self, key, members):
        self.run("SADD", key, *members)
        self.entry(key, "set", {})["value"].update(dict.fromkeys(members, True))

    def zadd(self, key, scores):
        self.run("ZADD", key, *(word for member, score in scores.items() for word in (score, member)))
        self.entry(key, "zset", {})["value"].update(scores)

    def zadd_if(self, key, comparison, member, score):
        self.run("ZADD", key, comparison, score, member)
        scores = self.entry(key, "zset", {})["value"]
        scores[member] = {"GT": max, "LT": min}[comparison](score, scores.get(member, score))

    def geoadd(self, key, place):
        longitude, latitude, score = PLACES[place]
        self.run("GEOADD", key, longitude, latitude, place)
        self.entry(key, "zset", {})["value"][place] = score

    def remove(self, key, member):
        entry = self.model[key]
        self.run({"hash": "HDEL", "set": "SREM", "zset": "ZREM"}[entry["type"]], key, member)
        del entry["value"][member]

    def pfadd(self, key, new_elements):
        """The model cannot predict an estimate exactly. It keeps the node's estimate, if that is close."""
        self.run("PFADD", key, *new_elements)
        entry = self.entry(key, "hyperloglog", 0)
        predicted = entry["value"] + len(new_elements)
        entry["value"] = self.run("PFCOUNT", key)
        assert abs(entry["value"] - predicted) <= 0.02 * predicted, key

    def rpush(self, key, elements):
        self.run("RPUSH", key, *elements)
        self.entry(key, "list", [])["value"].extend(elements)

    def lpop(self, key):
        assert self.run("LPOP", key) == self.model[key]["value"].pop(0)

    def ltrim(self, key, start):
        self.run("LTRIM", key, start, -1)
        del self.model[key]["value"][:start]

    def xadd(self, key, text):
        stream = self.entry(key, "stream", {})
        stream.setdefault("groups", {})
        stream["added"] = stream.get("added", 0) + 1
        stream["last_id"] = f"7-{stream['added'] - 1}"
        # The node chooses the sequence number, so it must remember the last id even after a deletion.
        self.run("XADD", key, "7-*", "text", text)
        stream["value"][stream["last_id"]] = ["text", text]

    def xdel(self, key, entry_id):
        self.run("XDEL", key, entry_id)
        del self.model[key]["value"][entry_id]

    def create_group(self, key, name):
        self.run("XGROUP", "CREATE", key, name, 0)
        self.model[key]["groups"][name] = {"delivered": "0-0", "consumers": [], "pending": {}}

    def xreadgroup(self, key, name, consumer, count):
        self.run("XREADGROUP", "GROUP", name, consumer, "COUNT", count, "STREAMS", key, ">")
        group = self.model[key]["groups"][name]
        group["consumers"] = sorted({*group["consumers"], consumer})
        ids = ["0-0", *self.model[key]["value"]]
        for entry_id in ids[ids.index(group["delivered"]) + 1 :][:count]:
            group["pending"][entry_id] = {"consumer": consumer, "deliveries": 1}
            group["delivered"] = entry_id

    def xclaim(self, key, name, consumer, entry_id):
        self.run("XCLAIM", key, name, consumer, 0, entry_id)
        pending = self.model[key]["groups"][name]["pending"][entry_id]
        pending["consumer"] = consumer
        pending["deliveries"] += 1

    def xack(self, key, name, entry_id):
        self.run("XACK", key, name, entry_id)
        del self.model[key]["groups"][name]["pending"][entry_id]


def added(number, delta):
    """A sum as Redis prints it. All fractions here are exact in binary."""
    return str(type(delta)(number) + delta).removesuffix(".0")


def fill(keys, prefix, size, is_strong):
    """Writes a key of each type. Collections get `size` members."""
    members = [f"member {number:04}" for number in range(size)]
    keys.set(f"{prefix}:string", ALL_BYTES * (size // SMALL))
    for offset in (0, 9, size * 40):
        keys.setbit(f"{prefix}:bitmap", offset)
    keys.hset(f"{prefix}:hash", {member: f"value of {member}" for member in members})
    keys.hset(f"{prefix}:hash", {"expiring": "later", "expired": "soon"})
    keys.expire_field(f"{prefix}:hash", "expiring", FAR_MS + 1)
    keys.run("HPEXPIRE", f"{prefix}:hash", 1, "FIELDS", 1, "expired")
    del keys.model[f"{prefix}:hash"]["value"]["expired"]
    keys.sadd(f"{prefix}:set", members)
    keys.zadd(f"{prefix}:zset", {member: (5 - number) / 7 for number, member in enumerate(members)})
    keys.expire(f"{prefix}:zset", FAR_MS + 2)
    # The small HyperLogLog is sparse, and the large one dense.
    keys.pfadd(f"{prefix}:hyperloglog", range(size * 5))
    if is_strong:
        keys.rpush(f"{prefix}:list", members * 5)
        stream = f"{prefix}:stream"
        for member in members:
            keys.xadd(stream, member)
        keys.xdel(stream, f"7-{size - 1}")
        keys.create_group(stream, "idle")
        keys.create_group(stream, "workers")
        keys.xreadgroup(stream, "workers", "ada", size // 2)
        keys.xreadgroup(stream, "workers", "grace", 1)
        keys.xclaim(stream, "workers", "grace", f"7-{size // 2 - 1}")


def fill_edge_cases(keys, is_strong):
    """Writes unusual names and values, and keys with a history."""
    awkward = ["", "k" * 4096, *(key.decode("latin-1") for key in AWKWARD)]
    for key in awkward:
        keys.set(key, key[:8])
    keys.hset("awkward:hash", dict.fromkeys(awkward, "") | {"long": ALL_BYTES * 12})
    keys.sadd("awkward:set", [*awkward, "-1", "17"])
    keys.zadd("awkward:zset", {"low": float("-inf"), "high": float("inf"), "tie 1": 0, "tie 2": 0})
    for score in (20, 900, 5, 50):
        keys.zadd_if("records", "GT", "highest", score)
        keys.zadd_if("records", "LT", "lowest", score)
    for place in PLACES:
        keys.geoadd("geo", place)
    keys.set("expiring:string", "later")
    keys.hset("expiring:hash", {"field": "later"})
    keys.sadd("expiring:set", ["later"])
    keys.set("persisted", "for good")
    keys.incr("sum:expiring", 1)
    if is_strong:
        keys.rpush("expiring:list", ["later", ALL_BYTES * 12])
        keys.xadd("expiring:stream", "deleted")
        keys.xdel("expiring:stream", "7-0")
    for offset, key in enumerate(keys.model):
        if "expiring" in key or key == "persisted":
            keys.expire(key, FAR_MS + offset)
    keys.persist("persisted")
    keys.set("sum:based", "100")
    keys.incr("sum:huge", 2**62)
    keys.hset("sum:fields", {"based": "100"})


def fill_pages(keys, prefix):
    """In a strong bucket, a small edit moves a long string into pages, and the log has splices for later edits."""
    for name in ("edited", "sparse", "replaced", "deleted"):
        key = f"{prefix}:pages:{name}"
        keys.set(key, ALL_BYTES * 20)
        keys.setrange(key, 10, "first edit")
        keys.setrange(key, PAGE_BYTES - 3, "on two pages")
    # No page is stored for the zeros in between.
    keys.setrange(f"{prefix}:pages:sparse", 6 * PAGE_BYTES, "after a hole")
    keys.set(f"{prefix}:pages:replaced", "short")
    keys.delete(f"{prefix}:pages:deleted")


def bury(keys, prefix):
    """Leaves tombstones, and dead members under live keys."""
    keys.set(f"{prefix}:deleted", "gone")
    keys.delete(f"{prefix}:deleted")
    for name in ("cleared", "recreated", "retyped"):
        keys.sadd(f"{prefix}:{name}", ["dead 1", "dead 2"])
    keys.delete(f"{prefix}:cleared")
    keys.delete(f"{prefix}:recreated")
    keys.sadd(f"{prefix}:recreated", ["alive"])
    keys.set(f"{prefix}:retyped", "a string")


def count_integers(keys):
    for key in ("sum:plain", "sum:based", "sum:huge", "sum:reset"):
        keys.incr(key, 7)
    keys.incr("sum:negative", -3)
    for field in ("plain", "based", "reset"):
        keys.hincr("sum:fields", field, 5)


def count(keys):
    """Adds to every sum. Release 0.1.2 loses concurrent increments of all but plain integers, so callers take turns."""
    count_integers(keys)
    keys.incr("sum:expiring", 2)
    keys.incr("sum:float", 1.25)
    keys.hincr("sum:fields", "float", 0.25)
    keys.zincr("sum:scores", "member", 2.5)


def change(keys, label):
    """Changes every key, in a way that depends on its old state."""
    keys.delete("sum:reset")
    keys.remove("sum:fields", "reset")
    count(keys)
    for key in list(keys.model):
        if not key.startswith("sum:"):
            change_key(keys, key, label)


def change_key(keys, key, label):
    entry = keys.model[key]
    match entry["type"]:
        case "string":
            keys.append(key, label)
        case "hyperloglog":
            keys.pfadd(key, [label])
        case "hash":
            keys.hset(key, {label: "new"})
        case "set":
            keys.sadd(key, [label])
        case "zset":
            keys.zadd(key, {label: 0.5})
        case "list":
            keys.rpush(key, [label])
            keys.lpop(key)
        case "stream":
            keys.xadd(key, label)
            if "workers" in entry["groups"]:
                keys.xack(key, "workers", next(iter(entry["groups"]["workers"]["pending"])))
                keys.xreadgroup(key, "workers", "ada", 1)
    if entry["type"] in ("hash", "set", "zset"):
        members = [member for member in entry["value"] if member.startswith("member ")]
        if members:
            keys.remove(key, members[len(members) // 2])


def read(connection):
    """All keys of a bucket, in the form of the model."""
    run = connection.execute_command
    return {key: read_key(run, key) for key in run("KEYS", "*")}


def read_key(run, key):
    """Lengths and lookups use other records than ranges do. If they disagree, the entry gets a field that says so."""
    entry = {"type": run("TYPE", key)}

    def cross_check(expected, command, *arguments):
        if (reply := run(command, key, *arguments)) != expected:
            entry[f"contradicting {command}"] = reply

    if (expiry := run("PEXPIRETIME", key)) != -1:
        entry["expires_at_ms"] = expiry
    match entry["type"]:
        case "string":
            entry["value"] = run("GET", key)
            if (entry["value"] or "").startswith("HYLL"):
                entry.update(type="hyperloglog", value=run("PFCOUNT", key))
        case "hash" if fields := paired(run("HGETALL", key)):
            entry["value"] = fields
            cross_check(len(fields), "HLEN")
            expiries = zip(fields, run("HPEXPIRETIME", key, "FIELDS", len(fields), *fields), strict=True)
            if expiring := {field: at_ms for field, at_ms in expiries if at_ms != -1}:
                entry["fields_expire_at_ms"] = expiring
        case "set" if members := run("SMEMBERS", key):
            entry["value"] = dict.fromkeys(members, True)
            cross_check(len(entry["value"]), "SCARD")
            cross_check([1] * len(members), "SMISMEMBER", *members)
        case "zset" if scores := paired(run("ZRANGE", key, 0, -1, "WITHSCORES")):
            entry["value"] = {member: float(score) for member, score in scores.items()}
            cross_check(len(scores), "ZCARD")
            cross_check(list(scores.values()), "ZMSCORE", *scores)
            cross_check(sorted(scores, key=lambda member: (float(scores[member]), member)), "ZRANGE", 0, -1)
        case "list":
            entry["value"] = run("LRANGE", key, 0, -1)
            cross_check(len(entry["value"]), "LLEN")
        case "stream":
            entry["value"] = dict(run("XRANGE", key, "-", "+"))
            cross_check(len(entry["value"]), "XLEN")
            info = paired(run("XINFO", "STREAM", key))
            entry["added"] = info["entries-added"]
            entry["last_id"] = info["last-generated-id"]
            groups = map(paired, run("XINFO", "GROUPS", key))
            entry["groups"] = {group["name"]: read_group(run, key, group) for group in groups}
    return entry


def read_group(run, key, group):
    consumers = run("XINFO", "CONSUMERS", key, group["name"])
    pending = run("XPENDING", key, group["name"], "-", "+", LARGE)
    return {
        "delivered": group["last-delivered-id"],
        "consumers": sorted(paired(consumer)["name"] for consumer in consumers),
        "pending": {entry_id: {"consumer": owner, "deliveries": count} for entry_id, owner, _, count in pending},
    }

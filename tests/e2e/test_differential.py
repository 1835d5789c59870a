"""The same commands on a cluster and on a real redis-server, and the same replies.

docs/reference/redis.md lists the intended differences. These tests exclude them: commands that need a strong bucket,
OBJECT ENCODING of long strings, the memory and replication figures of INFO, and decimals of more digits than the
processor's floating point holds.
"""

import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from conftest import answered, wait_until

LIFETIMES = {"TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"}
LIFE_GIVING = {"SET", "SETEX", "EXPIRE", "PEXPIRE", "GETEX", "RESTORE"}
RUNS_MAX = 20
# Whole numbers above this have no room for a fraction in a double.
EXACT_MAX = 2**53


def ask(client, command):
    try:
        return answered(lambda: client.execute_command(*command))
    except redis.ResponseError as error:
        return f"error: {error}"


def is_same(command, slowest, ours, theirs):
    """Replies are equal; lifetimes may differ by the time that the command, or the one that set them, took on both."""
    if command[0] in LIFETIMES and isinstance(ours, int) and isinstance(theirs, int) and min(ours, theirs) > 0:
        return abs(ours - theirs) <= (1 + 2 * slowest) * (1000 if command[0].startswith("P") else 1)
    return ours == theirs


def is_inexact(theirs, command):
    """Whether redis-server would round a number that Slipring stores exactly."""
    if command[0] != "INCRBYFLOAT" or len(command) < 2:
        return False
    try:
        return not abs(float(theirs.get(command[1]) or 0)) < EXACT_MAX
    except ValueError:
        return False


def compared(clients, theirs, commands):
    """The commands with different replies. Sends them to the clients in turn. Empty if one outcome is unknown."""
    theirs.flushall()
    wait_until("no key is left", lambda: clients[0].flushdb() and clients[0].dbsize() == 0)
    found, slowest = [], 0
    for turn, command in enumerate(commands):
        if is_inexact(theirs, command):
            continue
        client, began = clients[turn % len(clients)], time.monotonic()
        replies = ask(client, command), ask(theirs, command)
        slowest = max(slowest, time.monotonic() - began)
        if str(replies[0]).startswith("error: UNKNOWN "):
            return None
        if not is_same(command, slowest, *replies):
            found.append((turn, command, *replies))
    return found


def differences(clients, theirs, commands):
    """The differences in the first run without an unknown outcome."""
    commands = list(commands)
    runs = (compared(clients, theirs, commands) for _ in range(RUNS_MAX))
    return next(found for found in runs if found is not None)


FIXED = """
SET d:a 1|GET d:a|SET d:a 2 NX|SET d:a 3 XX GET|SET d:n x NX GET|SET d:n y EX 100|TTL d:n|PERSIST d:n|TTL d:n
SET d:n z KEEPTTL|SET d:n z PX 90000|SET d:n w KEEPTTL|PTTL d:n|SET d:n v|TTL d:n|SET d:n z EXAT 4000000000
EXPIRETIME d:n|SET d:n z PXAT 4000000000000|PEXPIRETIME d:n|SET d:n x|GETSET d:a 5|GETDEL d:a|GET d:a|GETDEL d:a
SETNX d:b 1|SETNX d:b 2|SETEX d:c 50 v|PSETEX d:d 50000 v|TTL d:c|SETEX d:c 0 v|PSETEX d:c -1 v|SETEX d:c x v
MSET d:e 1 d:f 2|MSET d:e|MGET d:e d:f d:none|MSETNX d:one 1|MSETNX d:one 2|INCR d:i|INCRBY d:i 41|DECR d:i
DECRBY d:i 2|GET d:i|INCR d:n|INCRBY d:i 9223372036854775807|DECRBY d:i -9223372036854775808|INCRBY d:i 1.5
SET d:max 9223372036854775807|INCR d:max|GET d:max|SET d:min -9223372036854775808|DECR d:min|SET d:sp " 1"|INCR d:sp
SET d:z 007|INCR d:z|SET d:p +1|INCR d:p|INCRBYFLOAT d:g 10.5|INCRBYFLOAT d:g -3|INCRBYFLOAT d:g 1e3|INCRBYFLOAT d:g x
INCRBYFLOAT d:n 1|APPEND d:h Hello_|APPEND d:h World|STRLEN d:h|GETRANGE d:h 0 4|GETRANGE d:h -5 -1|GETRANGE d:h 3 1
GETRANGE d:none 0 1|SUBSTR d:h 0 2|SETRANGE d:h 6 Redis|GET d:h|SETRANGE d:new 3 x|GET d:new|SETRANGE d:none 5 |STRLEN d:none
EXISTS d:h d:none d:h|TYPE d:h|TYPE d:none|EXPIRE d:h 100|EXPIRE d:h 50 GT|EXPIRE d:h 50 LT|EXPIRE d:h 10 NX|EXPIRE d:h 70 XX
TTL d:h|EXPIRE d:none 10|PEXPIRE d:h 60000|PTTL d:h|EXPIREAT d:h 4000000000|EXPIRETIME d:h|PEXPIRETIME d:h|EXPIRE d:h 1 NX GT
PEXPIREAT d:h 1|EXISTS d:h|TTL d:h|SET d:neg 1|EXPIRE d:neg -5|GET d:neg|GETEX d:e EX 100|TTL d:e|GETEX d:e PERSIST|TTL d:e
GETEX d:e|GETEX d:e EX|GETEX d:none EX 10|DEL d:e d:none|UNLINK d:f|TOUCH d:n d:none|OBJECT ENCODING d:i|ECHO hi|PING|PING hi
SET d:x|GET|SET d:x v EX 0|SET d:x v NX XX|SET d:x v EX 10 PX 10|SET d:x v KEEPTTL EX 1|SET d:x v NOSUCH|INCRBY d:i x
SETRANGE d:x -1 v|SETRANGE d:x 999999999 v|EXPIRE d:x x|EXPIRE d:x 9223372036854775807|SELECT 99999|SELECT x
OBJECT ENCODING d:none|CONFIG GET timeout|CLIENT GETNAME|COMMAND COUNT x|DEL|MGET|EXISTS|TTL|PTTL|TYPE|ECHO|LOLWUT x y z w v
EXPIRE d:x x NOSUCH|EXPIRE d:x 1 NX XX|SET d:x v EX x NOSUCH|SET d:x v NX NX|SET d:x v EX 10 EX 20|SET d:x v EX 10 EXAT 20|GETEX d:x EX 0
GETEX d:none EX 0|GETEX d:none EX x|GETEX d:x PERSIST EX 1|GETEX d:x NX|INCRBY d:i 007|INCRBY d:i -0|INCRBY d:i +1|DECRBY d:i 00
GETRANGE d:h -4 -5|GETRANGE d:x -9 -8|INCRBYFLOAT d:g inf|INCRBYFLOAT d:g .5|INCRBYFLOAT d:g 5.|INCRBYFLOAT d:g nan|INCRBYFLOAT d:tiny 1e-20
SET d:big 9223372036854775807|INCRBYFLOAT d:big -1|OBJECT ENCODING|OBJECT|SETEX d:x 007 v|SELECT 00|GETRANGE d:h 00 1
NOSUCH a b|OBJECT NOSUCH|CLIENT NOSUCH|CONFIG NOSUCH|GETRANGE d:h x y|STRLEN|APPEND d:h|SCAN x|SCAN 0 COUNT 0|SCAN 0 NOSUCH 1
SETBIT d:bit 7 1|SETBIT d:bit 7 0|SETBIT d:bit 30 1|GET d:bit|GETBIT d:bit 30|GETBIT d:bit 31|GETBIT d:bit 4294967295|GETBIT d:bit 4294967296
GETBIT d:bit -1|GETBIT d:bit #1|SETBIT d:bit 1 2|SETBIT d:bit 1 x|SETBIT d:bit x 1|SETBIT d:bit 4294967296 1|SETBIT d:new 0 0|STRLEN d:new
SET d:bits foobar|BITCOUNT d:bits|BITCOUNT d:bits 0 0|BITCOUNT d:bits 1 1|BITCOUNT d:bits 5 30 BIT|BITCOUNT d:bits -2 -1 byte|BITCOUNT d:bits 0
BITCOUNT d:bits 0 1 x|BITCOUNT d:bits -1 -2 x|BITCOUNT d:bits 0 1 BIT x|BITCOUNT d:none x y|BITPOS d:bits 1|BITPOS d:bits 0|BITPOS d:bits 1 2
BITPOS d:bits 1 9 20 BIT|BITPOS d:bits 2|BITPOS d:bits x|BITPOS d:bits 1 0 x y|BITPOS d:bits 1 0 1 BIT x|BITPOS d:none 1|BITPOS d:none 0 x
SETRANGE d:ones 2 x|BITFIELD d:ones SET i24 0 -1|GET d:ones|BITPOS d:ones 0|BITPOS d:ones 0 0|BITPOS d:ones 0 0 -1|BITPOS d:ones 0 3|BITPOS d:ones 0 -1 -5
BITFIELD d:f SET u8 0 255 GET u8 0 INCRBY u8 0 10 GET i4 #1|BITFIELD d:f OVERFLOW SAT INCRBY i8 100 200 OVERFLOW FAIL INCRBY i8 100 1 GET i8 100
BITFIELD d:f SET u8 0 -1 OVERFLOW SAT SET u8 0 -1 SET i8 0 -999|BITFIELD d:f INCRBY i64 1 9223372036854775807 INCRBY i64 1 1|GET d:f|BITFIELD d:f
BITFIELD d:f GET u64 0|BITFIELD d:f GET i65 0|BITFIELD d:f GET u0 0|BITFIELD d:f GET x 0|BITFIELD d:f GET u8 #x|BITFIELD d:f GET u8|BITFIELD d:f SET u8 0
BITFIELD d:f OVERFLOW x|BITFIELD d:f GET u8 -1|BITFIELD d:f SET u8 0 x|BITFIELD d:f NOSUCH|BITFIELD_RO d:f GET u8 0 GET u63 3|BITFIELD_RO d:f SET u8 0 1
BITFIELD_RO d:none GET i5 77|BITFIELD d:grown OVERFLOW FAIL INCRBY u2 30 9|STRLEN d:grown|DUMP d:f|DUMP d:none|DUMP d:i|RESTORE d:f 0 x
RESTORE d:f x x|RESTORE d:r x x|RESTORE d:r -1 x|RESTORE d:r 0 x|RESTORE d:r 0 x NOSUCH|RESTORE d:f 0 x REPLACE|RESTORE d:f 0 x IDLETIME|RESTORE d:f 0 x FREQ 256
SET {s}a ohmytext EX 500|SET {s}b mynewtext|LCS {s}a {s}b|LCS {s}a {s}b LEN|LCS {s}a {s}b IDX|LCS {s}a {s}b IDX MINMATCHLEN 4 WITHMATCHLEN
LCS {s}a {s}b IDX LEN|LCS {s}a {s}b MINMATCHLEN|LCS {s}a {s}b MINMATCHLEN x|LCS {s}a {s}b NOSUCH|LCS {s}a {s}none|LCS {s}a {s}a|LCS {s}a
COPY {s}a {s}c|COPY {s}a {s}b|COPY {s}a {s}b REPLACE|TTL {s}b|COPY {s}a {s}a|COPY {s}none {s}none|COPY {s}none {s}a|COPY {s}a {s}b NOSUCH
COPY {s}a {s}b DB x|COPY {s}a {s}b DB|RENAME {s}a {s}b|EXISTS {s}a|TTL {s}b|RENAME {s}none {s}a|RENAME {s}none {s}none|RENAME {s}b {s}b
RENAMENX {s}b {s}c|RENAMENX {s}b {s}new|RENAMENX {s}new {s}new|RENAMENX {s}none {s}c|RENAME {s}a|GET {s}new|SET {s}x abc|SET {s}y a
BITOP AND {s}z {s}x {s}y|GET {s}z|BITOP OR {s}x {s}x {s}y {s}none|GET {s}x|BITOP NOT {s}z {s}x|GET {s}z|BITOP NOT {s}z {s}x {s}y|BITOP NO {s}z {s}x
BITOP XOR {s}z {s}none|EXISTS {s}z|BITOP XOR {s}x {s}x {s}x|GET {s}x|BITOP AND {s}x|BITOP
"""
NOT_ASKED = ("LOLWUT", "COMMAND")


def fixed_commands():
    lines = [command for line in FIXED.strip().splitlines() for command in line.split("|")]
    commands = [(name, *(word.strip('"').replace("_", " ") for word in words)) for name, *words in (line.split(" ") for line in lines)]
    return [command for command in commands if command[0] not in NOT_ASKED]


# `hello`, as DUMP of redis-server 7.0 returns it.
PAYLOAD = b"\0\x05hello\x0a\0cr\xdfve4 \x0a".decode(errors="surrogateescape")


def random_commands(seed, count, tag=""):
    """Commands on few keys, so that they meet each other's values and lifetimes. With a tag, some use several keys at once."""
    chance = random.Random(seed)
    key = lambda: f"{tag}r:{chance.randrange(5)}"
    number = lambda: str(chance.choice([0, 1, -1, 7, -3, 100, 2**62, -(2**63)]))
    small = lambda: str(chance.randrange(-4, 8))
    value = lambda: chance.choice([number(), "", "x", "hello", "1.5", " 1", "\0\r\n", "y" * 40])
    seconds = lambda: str(chance.choice([500, 600, 1000, 5000]))
    field = lambda: [chance.choice(["u1", "u8", "i5", "i64", "u63"]), chance.choice(["0", "3", "#1", "70"])]
    operation = lambda: chance.choice([
        lambda: ["GET", *field()], lambda: ["SET", *field(), number()], lambda: ["INCRBY", *field(), number()],
        lambda: ["OVERFLOW", chance.choice(["WRAP", "SAT", "FAIL"])],
    ])()
    span = lambda: list(chance.choice([(), (small(), small()), (small(), small(), chance.choice(["BIT", "BYTE"]))]))
    options = lambda: list(chance.choice([(), ("NX",), ("XX",), ("GET",), ("NX", "GET"), ("XX", "GET"), ("KEEPTTL",), ("EX", seconds())]))
    makers = [
        lambda: ["SET", key(), value(), *options()], lambda: ["SET", key(), value()], lambda: ["SET", key(), number()],
        lambda: ["GET", key()], lambda: ["GET", key()], lambda: ["INCR", key()], lambda: ["DECRBY", key(), small()],
        lambda: ["INCRBY", key(), number()], lambda: ["INCRBYFLOAT", key(), chance.choice(["1", "0.5", "-2.25", "x"])],
        lambda: ["APPEND", key(), value()], lambda: ["SETRANGE", key(), small(), value()], lambda: ["STRLEN", key()],
        lambda: ["GETRANGE", key(), small(), small()], lambda: ["GETSET", key(), value()], lambda: ["GETDEL", key()],
        lambda: ["SETNX", key(), value()], lambda: ["MSET", key(), value(), key(), value()], lambda: ["MGET", key(), key()],
        lambda: ["DEL", key()], lambda: ["UNLINK", key()], lambda: ["EXISTS", key(), key()], lambda: ["TYPE", key()],
        lambda: ["EXPIRE", key(), seconds(), *chance.choice([(), ("NX",), ("XX",), ("GT",), ("LT",)])],
        lambda: ["EXPIREAT", key(), chance.choice(["1", "4000000000", "4000000001"])], lambda: ["PERSIST", key()],
        lambda: ["GETEX", key(), *chance.choice([(), ("PERSIST",), ("EX", seconds())])],
        lambda: ["TTL", key()], lambda: ["PTTL", key()], lambda: ["EXPIRETIME", key()], lambda: ["TOUCH", key()],
        lambda: ["GETBIT", key(), str(chance.randrange(70))], lambda: ["SETBIT", key(), str(chance.randrange(70)), chance.choice("01")],
        lambda: ["BITCOUNT", key(), *span()], lambda: ["BITPOS", key(), chance.choice("01"), *chance.choice([(small(),), span()])],
        lambda: ["BITFIELD", key(), *operation(), *operation(), *operation()], lambda: ["BITFIELD_RO", key(), "GET", *field()],
        lambda: ["DUMP", key()], lambda: ["RESTORE", key(), chance.choice(["0", "500000"]), PAYLOAD, *chance.choice([(), ("REPLACE",)])],
    ]
    if tag:
        matching = lambda: list(chance.choice([(), ("LEN",), ("IDX",), ("IDX", "WITHMATCHLEN"), ("IDX", "MINMATCHLEN", "2")]))
        makers += 3 * [
            lambda: ["RENAME", key(), key()], lambda: ["RENAMENX", key(), key()], lambda: ["COPY", key(), key(), *chance.choice([(), ("REPLACE",)])],
            lambda: ["BITOP", chance.choice(["AND", "or", "XOR"]), key(), key(), key(), key()], lambda: ["BITOP", "NOT", key(), key()],
            lambda: ["LCS", key(), key(), *matching()], lambda: ["MSETNX", key(), value(), key(), value()],
        ]
    return [tuple(chance.choice(makers)()) for _ in range(count)]


KEYED = """append decr decrby del exists expire expireat expiretime get getdel getex getrange getset incr incrby incrbyfloat mget
mset persist dump pexpire pexpireat pexpiretime pttl set setex setnx setrange strlen substr touch ttl type unlink""".upper().split()
WORDS = """0 1 -1 5 -5 50 100 4000000000 4000000000000 99999999999999 9223372036854775807 -9223372036854775808 9223372036854775808
9223372036854775 9223372036854776 1.5 -2.25 1e3 .5 5. 3.0 nan inf -inf +1 -0 00 007 abc é NX XX GT LT EX EXAT PXAT KEEPTTL GET
PERSIST nx ex""".split() + ["", " 1", "1 ", "a\r\nb"]
# For commands with arguments of their own.
BITS = "0 1 -1 -5 7 99 #1 #x u8 i64 u64 i5 x BIT byte GET get SET INCRBY OVERFLOW SAT wrap FAIL 99999999999999".split()
WORDS_OF = {name: BITS for name in ("GETBIT", "SETBIT", "BITCOUNT", "BITPOS", "BITFIELD", "BITFIELD_RO")}
WORDS_OF["RESTORE"] = ["0", "0", "-1", "x", "1", "300", PAYLOAD, PAYLOAD, PAYLOAD[:-1], "REPLACE", "ABSTTL", "absttl", "IDLETIME", "FREQ"]


def careless_commands(seed, count):
    """Random words, which are mostly invalid. They test the checks of arguments and their order."""
    chance = random.Random(seed)
    for _ in range(count):
        name, length = chance.choice([*KEYED, *WORDS_OF]), chance.choice([0, 1, 1, 2, 2, 2, 3, 3, 3, 4, 4, 5])
        key = [f"c:{chance.randrange(4)}"] if length else []
        words = [chance.choice(WORDS_OF.get(name, WORDS)) for _ in range(length - 1)]
        # A key that lives so short might be gone on one side alone when the next command asks for it.
        is_brief = lambda word: name in LIFE_GIVING and word in ("1", "5", "50", "100")
        command = (name, *key, *("1000" + word if is_brief(word) else word for word in words))
        is_long = name == "SETRANGE" and len(command) > 2 and command[2].isdigit() and int(command[2]) > 100
        if not is_long:
            yield command


@pytest.fixture
def servers(cluster, real_redis):
    """Clients of some of our nodes, and of the one to compare with."""
    def connect(protocol, *nodes):
        client = lambda port: redis.Redis(port=port, decode_responses=True, encoding_errors="surrogateescape", protocol=protocol)
        theirs = client(real_redis)
        theirs.config_set("rdbcompression", "no")
        return [client(cluster.nodes[node].redis_port) for node in nodes], theirs

    return connect


@pytest.mark.parametrize("protocol", [2, 3])
def test_each_command_replies_as_redis_does(servers, protocol):
    assert differences(*servers(protocol, 2), fixed_commands()) == []


@pytest.mark.parametrize("seed", range(6))
def test_commands_in_any_order_reply_as_redis_does(servers, seed):
    assert differences(*servers(2 + seed % 2, seed % 3), random_commands(seed, 1500)) == []


@pytest.mark.parametrize("seed", range(3))
def test_careless_commands_are_refused_as_redis_refuses_them(servers, seed):
    assert differences(*servers(2 + seed % 2, seed), careless_commands(seed, 3000)) == []


@pytest.mark.parametrize("seed", range(3))
def test_commands_on_several_keys_reply_as_redis_does(servers, seed):
    assert differences(*servers(2 + seed % 2, seed, (seed + 1) % 3), random_commands(seed, 1500, "{same}")) == []


def test_commands_sent_to_changing_nodes_reply_as_one_redis_does(servers):
    assert differences(*servers(2, 0, 1, 2), random_commands("turns", 1500)) == []


@pytest.mark.parametrize("value", [b"", b"7", b"-300", b"70000", b"5000000000", b"007", b"\0\xff", b"ab" * 5000, bytes(range(256)) * 300])
def test_values_move_from_and_to_a_redis_server(cluster, real_redis, value):
    ours, theirs = redis.Redis(port=cluster.nodes[0].redis_port), redis.Redis(port=real_redis)
    theirs.config_set("rdbcompression", "yes")
    ours.delete("m:back"), theirs.delete("m:there")
    ours.set("m:here", value)
    theirs.restore("m:there", 0, ours.dump("m:here"))
    ours.restore("m:back", 500_000, theirs.dump("m:there"))
    assert (theirs.get("m:there"), ours.get("m:back")) == (value, value) and ours.ttl("m:back") > 400


def test_payload_of_another_type_is_refused(cluster, real_redis):
    theirs = redis.Redis(port=real_redis)
    theirs.rpush("m:list", "1")
    with pytest.raises(redis.ResponseError, match="lists and streams need a strong bucket"):
        redis.Redis(port=cluster.nodes[0].redis_port).restore("m:listed", 0, theirs.dump("m:list"))


def test_bit_far_away_is_refused(cluster):
    ours = redis.Redis(port=cluster.nodes[0].redis_port)
    for command in (("SETBIT", "m:far", 2**32 - 1, 1), ("BITFIELD", "m:far", "SET", "u8", 2**29, 0)):
        with pytest.raises(redis.ResponseError, match="exceeds maximum allowed size"):
            ours.execute_command(*command)
    assert ours.exists("m:far") == 0
    assert ours.setbit("m:far", 2**29 - 1, 1) == 0 and ours.strlen("m:far") == 2**26
    ours.delete("m:far")


def test_keys_of_different_tags_cannot_be_in_one_request(cluster):
    ours = redis.Redis(port=cluster.nodes[0].redis_port)
    ours.mset({"m:one": 1, "m:other": 1})
    for command in (("RENAME", "m:one", "m:two"), ("COPY", "m:one", "m:two"), ("BITOP", "AND", "m:two", "m:one"), ("LCS", "m:one", "m:other")):
        with pytest.raises(redis.ResponseError, match="Keys in request don't hash to the same slot"):
            ours.execute_command(*command)


def test_renamed_value_is_always_on_one_key(cluster):
    ours, sides = redis.Redis(port=cluster.nodes[1].redis_port), ["{m}a", "{m}b"]
    ours.set(sides[0], "x"), ours.delete(sides[1])

    def rename_often():
        for turn in range(200):
            redis.Redis(port=cluster.nodes[turn % 3].redis_port).rename(sides[turn % 2], sides[1 - turn % 2])

    with ThreadPoolExecutor() as pool:
        renaming = pool.submit(rename_often)
        while not renaming.done():
            assert sorted(ours.pipeline().get(sides[0]).get(sides[1]).execute(), key=str) == [None, b"x"]
        renaming.result()

"""Scripts and functions in a strong bucket: beside Redis 7.4, under the rules of users, and at their limits."""

import contextlib
import json

import pytest

import strong
from conftest import Cluster, http, wait_until
from wire import NO_STRING, OK, Wire, error_of

LIBRARY = """#!lua name=counters
redis.register_function('add', function(keys, args) return redis.call('HINCRBY', keys[1], args[1], 1) end)
"""
READER = """#!lua name=readers
redis.register_function{function_name='all', callback=function(keys) return redis.call('HGETALL', keys[1]) end, flags={'no-writes'}}
"""
SCRIPTS = r"""
return {KEYS, ARGV, #KEYS, 3.9, true, false, 'after'}
redis.call('RPUSH', 'undeclared', 1, 2.5, 7365756862357504) return redis.call('LRANGE', 'undeclared', 0, -1)
redis.call('SET', KEYS[1], 'kept') redis.call('HGET', KEYS[1], 'f')
return {redis.call('GET', KEYS[1]), redis.call('TYPE', 'undeclared'), redis.call('DBSIZE'), redis.call('KEYS', 'un*')}
return {redis.call('SCAN', 0, 'COUNT', 100, 'TYPE', 'list'), #redis.call('TIME'), redis.call('PING'), redis.call('ECHO', 5)}
redis.setresp(3) redis.call('ZADD', 'z', 1.5, 'm') return {redis.call('ZSCORE', 'z', 'm'), redis.call('HGETALL', 'none'), redis.call('GET', 'none')}
return redis.pcall('NOSUCH')
return redis.call('GET')
return redis.call('MULTI')
return redis.call('EVAL', 'return 1', 0)
return {redis.call('BLPOP', 'none', 0), redis.call('BLMOVE', 'none', 'x', 'LEFT', 'LEFT', 0), redis.call('PUBLISH', 'c', 'm')}
return redis.error_reply('MINE text')
return cjson.encode(cmsgpack.unpack(cmsgpack.pack({1, {a = 'b'}, 2.5}))) .. bit.tohex(255) .. struct.pack('>I2', 16706)
return cjson.decode(string.rep('[', 10000))
local function f() return 1 + f() end return f()
x = 1
return nosuch
return +
return {redis.acl_check_cmd('get', 'k'), redis.sha1hex('')}
return loadstring("local function f()\nfor x in string.gmatch('a', '[') do end\nend\nf()", '=chunk')()
return {big_number = 'a\r\nb'}
""".strip().splitlines()


@pytest.fixture(scope="module")
def ring():
    with contextlib.closing(Cluster(3, ("--script-timeout-ms", "1000"))) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def number(ring):
    return strong.create(ring, "scripts")


@pytest.fixture
def wires(ring, number):
    opened = [Wire(node.redis_port, number) for node in ring.nodes]
    assert opened[0].ask("FLUSHDB") == OK
    yield opened
    for wire in opened:
        wire.close()


@pytest.mark.parametrize("protocol", [2, 3])
def test_scripts_and_functions_reply_as_in_redis(ring, number, redis_7_4, protocol):
    ours, theirs = Wire(ring.nodes[protocol - 1].redis_port, number, protocol), Wire(redis_7_4, 0, protocol)
    digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
    lines = f"""FLUSHDB; SCRIPT FLUSH; FUNCTION FLUSH; EVALSHA {digest} 0; SCRIPT LOAD return\t1; EVAL return\t1 x; EVAL return\t1 -1
        EVAL return\t1 2 k; SCRIPT EXISTS {digest} x; EVALSHA x 0; SCRIPT FLUSH x; SCRIPT KILL; SCRIPT DEBUG x; FUNCTION KILL"""
    commands = [line.strip().split(" ") for line in lines.replace("\n", ";").split(";")]
    commands += [["EVAL", script, 1, "key", "argument"] for script in SCRIPTS]
    commands += [["SCRIPT", "LOAD", "return 1"], ["EVALSHA", digest.upper(), 0], ["EVALSHA_RO", digest, 0]]
    for head in ("", "#!lua\n", "#!lua flags=no-writes\n", "#!lua flags=nosuch\n"):
        commands += [[name, head + "return redis.call('DEL', 'none')", 0] for name in ("EVAL", "EVAL_RO")]
    commands += [
        ["FUNCTION", "LOAD", *words]
        for words in ([LIBRARY], [LIBRARY], ["REPLACE", LIBRARY], ["X", LIBRARY], ["return 1"])
    ]
    commands += [
        ["FUNCTION", "LIST", "WITHCODE"],
        ["FUNCTION", "LOAD", LIBRARY.replace("counters", "other")],
        ["FUNCTION", "LOAD", READER],
    ]
    lines = """FLUSHDB; FCALL add 1 h f; FCALL_RO add 1 h f; FCALL_RO all 1 h; FCALL nosuch 0; FCALL add x; FCALL add 3 h; FCALL add 0
        FUNCTION LIST LIBRARYNAME read*; FUNCTION LIST x; FUNCTION STATS; FUNCTION DELETE nosuch; FUNCTION DELETE readers; FCALL all 1 h
        FUNCTION RESTORE x; FUNCTION RESTORE x y; FUNCTION FLUSH x; MULTI; FCALL add 1 h f; GET h; PUBLISH c m; EVALSHA x 0; EXEC"""
    commands += [line.split() for line in lines.replace("\n", ";").split(";")]
    replies = [(words, ours.ask(*words), theirs.ask(*words)) for words in commands]
    assert [one for one in replies if one[1] != one[2]] == []
    for source, target in [(ours, theirs), (theirs, ours)]:
        assert target.ask("FUNCTION", "RESTORE", source.ask("FUNCTION", "DUMP"), "FLUSH") == OK
        assert target.ask("FCALL", "add", 1, "h", "f") == 3


def saved_forms(text):
    """A source file as editors and systems save it."""
    forms = [text.replace("\n", end) for end in ("\n", "\r\n", "\r", " \t\n", "\n\n")]
    forms += [text.rstrip(), "\n" + text, text + "\x1a", text.replace(" ", "\xa0"), text.replace("\n", "\r\n", 1)]
    return [form.encode() for form in forms] + [text.encode(code) for code in ("utf-8-sig", "utf-16", "cp1252")]


def test_files_of_any_editor_are_read_as_in_redis(wires, redis_7_4):
    body = "-- Café\nreturn {'é', [[two\nlines]], select(2, pcall(function() error('here') end))}\n"
    library = f"#!lua name=saved\nredis.register_function('saved', function()\n{body}end)\n"
    commands = []
    for source in saved_forms(body) + saved_forms("#!lua flags=no-writes\n" + body):
        commands += [["SCRIPT", "LOAD", source], ["EVAL", source, 0]]
    for source in saved_forms(library):
        commands += [["FUNCTION", "FLUSH"], ["FUNCTION", "LOAD", source], ["FUNCTION", "LIST", "WITHCODE"]]
        commands += [["FCALL", "saved", 0]]
    theirs = Wire(redis_7_4)
    replies = [(words, wires[0].ask(*words), theirs.ask(*words)) for words in commands]
    assert [one for one in replies if one[1] != one[2]] == []


def test_function_of_one_node_runs_on_all(wires):
    for step, wire in enumerate(wires):
        assert wire.ask("FUNCTION", "LOAD", "REPLACE", LIBRARY.replace(", 1)", f", {step})")) == b"counters"
        assert [other.ask("FCALL", "add", 1, "h", f"{step} {at}") for at, other in enumerate(wires)] == [step] * 3
    assert wires[0].ask("KEYS", "*") == [b"h"]


def test_message_of_a_script_follows_its_commit(ring, wires):
    listener = Wire(ring.nodes[2].redis_port)
    listener.ask("SUBSCRIBE", "news")
    assert "was stopped" in error_of(wires[0].ask("EVAL", "redis.call('PUBLISH', 'news', 'lost') while true do end", 0))
    wires[0].ask("EVAL", "redis.call('SET', 'k', 'v') redis.call('PUBLISH', 'news', 'set')", 0)
    assert [listener.read(), wires[2].ask("GET", "k")] == [[b"message", b"news", b"set"], b"v"]


def test_publish_in_a_script_counts_the_subscribers_of_all_nodes(ring, wires):
    script = "return {redis.call('PUBLISH', 'counted', 'm'), redis.call('SPUBLISH', 'counted', 'm')}"

    def all_count(expected):
        return all(wire.ask("EVAL", script, 0) == expected for wire in wires)

    listeners = [Wire(node.redis_port) for node in ring.nodes]
    for listener in listeners:
        listener.ask("SUBSCRIBE", "counted")
        listener.ask("PSUBSCRIBE", "count*")
        listener.ask("SSUBSCRIBE", "counted")
    wait_until("all subscribers count", lambda: all_count([6, 3]))
    for listener in listeners:
        listener.close()
    wait_until("no subscriber counts", lambda: all_count([0, 0]))
    long_name = "c" * 5000
    in_script = wires[0].ask("EVAL", "return redis.pcall('PUBLISH', ARGV[1], 'm')", 0, long_name)
    assert error_of(in_script) == error_of(wires[0].ask("PUBLISH", long_name, "m"))


def call_in_script(wire, *words):
    return wire.ask("EVAL", "return redis.pcall(unpack(ARGV))", 0, *words)


def test_script_describes_the_server_on_any_node(wires, number):
    for wire in wires:
        for words in (["SELECT", number], ["COMMAND", "COUNT"], ["COMMAND", "LIST"], ["INFO", "cluster"], ["LOLWUT"]):
            assert call_in_script(wire, *words) == wire.ask(*words), words
        lines = set(call_in_script(wire, "INFO").split())
        assert any(line.startswith(b"redis_version:") for line in lines)
        assert lines <= set(wire.ask("INFO").split())
        assert "send it directly" in error_of(call_in_script(wire, "INFO", "memory"))
        assert "send it before the script" in error_of(call_in_script(wire, "SELECT", 0))
    assert "more than 1 MiB" in error_of(call_in_script(wires[0], "COMMAND", "DOCS", *["client"] * 1000))


def test_script_shows_the_cluster_and_the_node_that_runs_it(ring):
    wires = [Wire(node.redis_port) for node in ring.nodes]
    by_id = {wire.ask("CLUSTER", "MYID"): wire for wire in wires}
    assert wires[0].ask("ACL", "SETUSER", "plain", "on", ">secret", "~*", "+@all", "-@admin") == OK
    for wire in wires:
        assert call_in_script(wire, "CLUSTER", "KEYSLOT", "k") == 7629
        assert b"dataset.bytes" in call_in_script(wire, "MEMORY", "STATS")
        runner = by_id[call_in_script(wire, "CLUSTER", "MYID")]
        assert call_in_script(wire, "CLUSTER", "SLOTS") == runner.ask("CLUSTER", "SLOTS")
        runner.ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
        runner.ask("ECHO", "logged")
        runner.ask("CONFIG", "SET", "slowlog-log-slower-than", -1)
        assert [b"ECHO", b"logged"] in [entry[3] for entry in call_in_script(wire, "SLOWLOG", "GET")]
        assert call_in_script(wire, "SLOWLOG", "RESET") == OK
        assert runner.ask("SLOWLOG", "LEN") == 0
    assert wires[0].ask("AUTH", "plain", "secret") == OK
    assert "ACL failure" in error_of(call_in_script(wires[0], "SLOWLOG", "GET"))


def test_script_lists_the_keys_of_a_slot_with_its_own_writes():
    script = """redis.call('SET', KEYS[1], 1) redis.call('SET', 'elsewhere', 1)
        local slot = redis.call('CLUSTER', 'KEYSLOT', KEYS[1])
        return {redis.call('CLUSTER', 'COUNTKEYSINSLOT', slot), redis.call('CLUSTER', 'GETKEYSINSLOT', slot, 5)}"""
    with contextlib.closing(Cluster(1, ("--profile", "redis"))) as single:
        wire = Wire(single.nodes[0].cluster_port)
        assert wire.ask("EVAL", script, 1, "slotted") == [1, [b"slotted"]]


def test_pubsub_in_a_script_lists_the_subscribers_of_all_nodes(ring, wires):
    listeners = [Wire(node.redis_port) for node in ring.nodes]
    for index, listener in enumerate(listeners):
        listener.ask("SUBSCRIBE", f"listed{index}")
        listener.ask("SUBSCRIBE", "listed")
    counts = [b"listed", 3, b"listed", 3, b"listed1", 1, b"none", 0]
    names = [b"listed", b"listed0", b"listed1", b"listed2"]
    wait_until("all subscribers count", lambda: call_in_script(wires[0], "PUBSUB", "NUMSUB", *counts[::2]) == counts)
    for wire in wires:
        assert call_in_script(wire, "PUBSUB", "CHANNELS", "listed*") == names
        assert call_in_script(wire, "PUBSUB", "SHARDCHANNELS", "listed*") == []
    for listener in listeners:
        listener.close()


def test_script_flushes_no_part_of_a_bucket(ring):
    flush = ("EVAL", "return redis.call('FLUSHDB')", 1, "k")
    assert "not allowed from script" in error_of(Wire(ring.nodes[0].redis_port, 0).ask(*flush))
    wire = Wire(ring.nodes[0].redis_port, strong.create(ring, "flushed-shards", "shards=2"))
    assert [wire.ask("MSET", "a", 1, "b", 2), wire.ask(*flush), wire.ask("DBSIZE")] == [OK, OK, 0]


def test_script_over_a_limit_has_no_effect_and_keeps_the_lead(ring, wires):
    endless = [
        ("while true do pcall(function() while true do end end) end", "stopped after"),
        ("return string.find(string.rep('a', 200), string.rep('a*', 30) .. 'b')", "stopped after"),
        ("local all = {} while true do all[#all + 1] = string.rep('x', 2^20) .. #all end", "the script"),
        ("local s = ('x'):rep(2^20) while true do redis.call('RPUSH', 'l', s) end", "more than 80 MiB"),
    ]
    strong.let_leaders_settle()
    before = strong.elections(ring)
    for wire, (script, reason) in zip([*wires, wires[0]], endless, strict=True):
        error = error_of(wire.ask("EVAL", "redis.call('SET', 'k', 'half') " + script, 0))
        assert reason in error and "nothing was done" in error
    assert error_of(wires[0].ask("EVAL", b"\x1bLuaQ\x00\x01\x04\x08\x04\x08\x00", 0)).startswith("ERR Error compiling")
    assert [wires[1].ask("DBSIZE"), strong.elections(ring)] == [0, before]


def test_each_command_of_a_script_needs_its_permission(ring, number, wires):
    rules = ["on", ">secret", "~app:*", "+@scripting", "+@read", "+set", "+sort", "+publish", "+select"]
    assert wires[0].ask("ACL", "SETUSER", "app", *rules) == OK
    wires[0].ask("MSET", "app:1", "own", "private", "secret")
    for node in ring.nodes:
        wire = Wire(node.redis_port, number)
        wait_until("the node knows the user", lambda wire=wire: wire.ask("AUTH", "app", "secret") == OK)

        def call(*words, wire=wire):
            return wire.ask("EVAL", "return redis.call(unpack(ARGV))", 0, *words)

        assert [call("GET", "app:1"), call("KEYS", "*"), call("GET", "app:2")] == [b"own", [b"app:1"], NO_STRING]
        for words in (
            ["GET", "private"],
            ["DEL", "app:1"],
            ["PUBLISH", "c", "m"],
            ["ZUNION", 2, "app:z", "private"],
            ["SORT", "app:l", "STORE", "private"],
        ):
            assert error_of(call(*words)).startswith("ERR ACL failure in script"), words
        assert "insufficient ACL permissions" in error_of(wire.ask("SORT", "app:l", "GET", "priv*"))
        assert error_of(wire.ask("XREAD", "STREAMS", "app:x", "private", 0, 0)).startswith("NOPERM")
    assert b"private" in [entry[entry.index(b"object") + 1] for entry in wires[0].ask("ACL", "LOG")]
    # A request to the executor names its own permissions, so no route may reach it.
    status, body, _ = http(ring.nodes[0], "POST", "/v1/services/redis%20commands/scripts/k", data=b"{}")
    assert status == 400 and b"runs no service of that name" in body
    assert wires[0].ask("ACL", "DELUSER", "app") == 1


@pytest.mark.parametrize("bucket", ["scripts", "default"])
def test_script_stays_within_the_prefix_of_its_token(ring, number, wires, bucket):
    database, other = (number, 0) if bucket == "scripts" else (0, number)
    admin = Wire(ring.nodes[0].redis_port, database)
    assert admin.ask("ACL", "SETUSER", "robot", "on", "~*", "+@all") == OK
    own, foreign = "app:{t}", "private:{t}"
    assert admin.ask("SADD", foreign, "secret") == 1
    library = "#!lua name=any\nredis.register_function('any', function(_, words) return redis.call(unpack(words)) end)"
    assert wires[0].ask("FUNCTION", "LOAD", "REPLACE", library) == b"any"
    limits = json.dumps({"prefix": "app:", "bucket": bucket}).encode()
    token = json.loads(http(ring.nodes[0], "POST", "/v1/users/robot/tokens", data=limits)[1])["token"]
    script = "return redis.call(unpack(ARGV))"
    runs = [["EVAL", script]] + [["FCALL", "any"]] * (bucket == "scripts")
    reaching = f"""SMEMBERS {foreign}; EXISTS {foreign}; DUMP {foreign}; DEL {foreign}; SADD {foreign} m; SUNION {own} {foreign}
        SUNIONSTORE {own} {foreign}; SMOVE {own} {foreign} m; COPY {foreign} {own} REPLACE; RENAME {own} {foreign}
        ZUNION 1 {foreign}; SINTERCARD 1 {foreign}; SORT {own} ALPHA STORE {foreign}
        OBJECT ENCODING {foreign}; MEMORY USAGE {foreign}"""
    for node in ring.nodes:
        wire = Wire(node.redis_port, database)
        wait_until("the node knows the token", lambda wire=wire: wire.ask("AUTH", "robot", token) == OK)
        for run in runs:
            assert wire.ask(*run, 1, own, "SADD", own, "m") in (0, 1)
            assert error_of(wire.ask(*run, 2, own, foreign, "SMEMBERS", foreign)).startswith("NOPERM")
            for line in reaching.replace("\n", ";").split(";"):
                assert "ACL" in error_of(wire.ask(*run, 1, own, *line.split())), line
            for words in (["SORT", own, "BY", "nosort", "GET", "private:*"], ["FLUSHDB"]):
                assert error_of(wire.ask(*run, 1, own, *words)), words
            for words in [["KEYS", "*"], ["SCAN", 0, "COUNT", 1000], *[["RANDOMKEY"]] * 20]:
                assert "private" not in str(wire.ask(*run, 1, own, *words)), words
        checks = "return {redis.acl_check_cmd('get', ARGV[1]), redis.acl_check_cmd('get', ARGV[2])}"
        assert wire.ask("EVAL", checks, 1, own, own, foreign) == [1, NO_STRING]
        refusals = [wire.ask("SELECT", other), wire.ask("EVAL", script, 1, own, "SADD", own, "m")]
        assert any(error_of(reply).startswith("NOPERM") for reply in refusals)
    assert [admin.ask("SMEMBERS", own), admin.ask("SMEMBERS", foreign)] == [[b"m"], [b"secret"]]
    assert admin.ask("ACL", "DELUSER", "robot") == 1

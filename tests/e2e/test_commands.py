"""The table of commands, and the commands that manage a server, beside a real redis-server.

docs/reference/redis.md lists the intended differences. These tests exclude them by name.
"""

import random

import pytest
import redis

from conftest import wait_until

# Only here, or with arguments that redis-server 7.0 does not have.
NEWER = {"cl.throttle", "client|capa", "client|no-touch", "client|setinfo", "cluster|myshardid", "slipring.acks", "slipring.explain", "waitaof"}
# test_later_commands.py compares these with the servers that have them.
NEWER |= {"delifeq", "hgetdel", "hgetex", "hsetex", "xackdel", "xdelex"}
NEWER |= {"delex", "digest", "msetex", "script|show"}
# Redis has these only as a Sentinel.
SENTINEL = "ckquorum config failover flushconfig get-master-addr-by-name help master masters monitor myid remove replicas reset sentinels set slaves"
NEWER |= {"sentinel", *(f"sentinel|{word}" for word in SENTINEL.split())}
# Commands of these groups follow Redis 7.4.
TYPED = {"hash", "list", "set", "sorted-set", "stream", "geo", "hyperloglog", "scripting"}


@pytest.fixture
def raw(cluster, real_redis):
    """Sends a command on a connection of its own, and gives the reply as the protocol has it, errors as text."""
    connections = {}

    def ask(port, protocol, *words):
        if (port, protocol) not in connections:
            client = redis.Redis(port=port, protocol=protocol, decode_responses=True, encoding_errors="surrogateescape")
            connections[port, protocol] = client.connection_pool.get_connection("_")
        connection = connections[port, protocol]
        connection.send_command(*words)
        try:
            return connection.read_response()
        except (redis.ResponseError, redis.AuthenticationError) as error:
            return f"error: {error}"

    ours, theirs = cluster.nodes[0].redis_port, real_redis
    yield lambda protocol, *words: (ask(ours, protocol, *words), ask(theirs, protocol, *words))
    for connection in connections.values():
        connection.disconnect()


@pytest.fixture
def typed(redis_7_4):
    """The entries of COMMAND and COMMAND DOCS that Redis 7.4 has for collections and scripts."""
    connection = redis.Redis(port=redis_7_4, protocol=3, decode_responses=True).connection_pool.get_connection("_")
    connection.send_command("COMMAND", "DOCS")
    docs = {name: doc for name, doc in connection.read_response().items() if doc["group"] in TYPED or name.startswith("sort")}
    connection.send_command("COMMAND", "INFO", *docs)
    yield connection.read_response(), docs
    connection.disconnect()


def described(entry):
    """The description of a command and its subcommands, by name."""
    name, arity, flags, first, last, step, categories, tips, specs, subcommands = entry
    keys = [(sorted(spec["flags"]), spec["begin_search"], spec["find_keys"]) for spec in specs]
    facts = {name: (arity, sorted(flags), (first, last, step), sorted(categories), sorted(tips), keys)}
    for sub in subcommands:
        facts.update(described(sub))
    return facts


def test_commands_are_described_as_redis_describes_them(raw, typed):
    ours, theirs = raw(3, "COMMAND")
    theirs += typed[0]
    ours, theirs = ({name: facts for entry in all for name, facts in described(entry).items()} for all in (ours, theirs))
    assert {name for name in ours if name not in theirs} == NEWER
    # Redis 7.4 allows WAIT in scripts, and 7.0 does not.
    arity, flags, *rest = theirs["wait"]
    theirs["wait"] = (arity, [flag for flag in flags if flag != "noscript"], *rest)
    # Redis has an entry for the unknown keys that SORT reads, and none for the place of the key that it stores.
    assert {name for name in ours if name in theirs and ours[name] != theirs[name]} == {"sort", "sort_ro"}
    assert all(ours[name][0] == theirs[name][0] and ours[name][2:5] == theirs[name][2:5] for name in ("sort", "sort_ro"))


def test_missing_commands_name_the_next_step(raw, cluster):
    ours, theirs = (set(names) for names in raw(2, "COMMAND", "LIST"))
    missing = {name for name in theirs - ours if "|" not in name}
    assert "migrate" in missing and len(missing) <= 15
    for name in missing:
        with pytest.raises(redis.ResponseError, match=f"{name.upper()} is not supported: "):
            redis.Redis(port=cluster.nodes[0].redis_port).execute_command(name)


def tokens(arguments):
    """All words that a command's arguments are written with."""
    for argument in arguments or ():
        if "token" in argument:
            yield argument["token"]
        yield from tokens(argument.get("arguments"))


def words(docs):
    """The words of each command and subcommand."""
    for name, doc in docs.items():
        yield name, (doc["since"], doc["group"], set(tokens(doc.get("arguments"))))
        yield from words(doc.get("subcommands", {}))


def test_documentation_has_every_option_of_redis(raw, typed):
    ours, theirs = (dict(words(docs)) for docs in raw(3, "COMMAND", "DOCS"))
    theirs.update(words(typed[1]))
    added = {"set": {"IFEQ", "IFNE", "IFDEQ", "IFDNE"}, "client|kill": {"MAXAGE", "NO", "YES"}, "xreadgroup": {"CLAIM"}}
    added["bitop"] = {"AND", "OR", "XOR", "NOT", "DIFF", "DIFF1", "ANDOR", "ONE"}
    added["xtrim"] = {"KEEPREF", "DELREF", "ACKED"}
    added["xadd"] = added["xtrim"] | {"IDMP", "IDMPAUTO"}
    left_out = {"client|kill": {"SLAVE"}}
    differences = {}
    for name, (since, group, options) in ours.items():
        if name in theirs:
            expected = (*theirs[name][:2], theirs[name][2] - left_out.get(name, set()) | added.get(name, set()))
            if (since, group, options) != expected:
                differences[name] = ((since, group, options), expected)
    assert differences == {}


# A backslash and the next character are one byte.
FIXED = r"""
ACL|ACL WHOAMI|ACL WHOAMI x|ACL CAT a b|ACL CAT nosuch|ACL NOSUCH|ACL LOG x|ACL LOG 1 2|ACL GETUSER nobody|ACL GETUSER default
ACL LIST|ACL USERS|ACL GENPASS x|ACL GENPASS 0|ACL GENPASS 5000|ACL GENPASS 1 2|ACL DRYRUN default get x|ACL DRYRUN nobody get x
ACL DRYRUN default nosuch x|ACL DRYRUN default get|SLOWLOG|SLOWLOG LEN 1|SLOWLOG GET abc|SLOWLOG GET -2|SLOWLOG GET 1 2|SLOWLOG RESET x
FLUSHALL NOSUCH|FLUSHALL ASYNC SYNC|FLUSHDB NOSUCH|FLUSHDB ASYNC|FLUSHALL sync|CLIENT|CLIENT KILL ID 0|CLIENT KILL ID abc|CLIENT KILL ID 99999
CLIENT KILL|CLIENT KILL a|CLIENT KILL TYPE nosuch|CLIENT KILL USER nosuch|CLIENT KILL SKIPME x|CLIENT KILL NOSUCH 1|CLIENT KILL LADDR 1
CLIENT KILL ADDR 1 ID|CLIENT UNBLOCK abc|CLIENT UNBLOCK 1 X|CLIENT UNBLOCK 1 TIMEOUT|CLIENT UNBLOCK 1 TIMEOUT X|CLIENT PAUSE x|CLIENT PAUSE -1
CLIENT PAUSE 0 X|CLIENT PAUSE 0 ALL|CLIENT PAUSE 0 ALL X|CLIENT UNPAUSE|CLIENT REPLY X|CLIENT REPLY ON|CLIENT NO-EVICT x|CLIENT NO-EVICT on
CLIENT TRACKING x|CLIENT TRACKING off|CLIENT CACHING yes|CLIENT GETREDIR|CLIENT TRACKINGINFO|CLIENT SETNAME a\x20b|CLIENT SETNAME a|CLIENT GETNAME
CLIENT ID x|CLIENT LIST TYPE x|CLIENT LIST ID x|CLIENT LIST ID 0|CLIENT LIST ID|CLIENT LIST NOSUCH|CLIENT LIST TYPE|CLIENT GETNAME x|CLIENT NOSUCH
CLIENT a\x00b|CLIENT a\r\nb|CLIENT \xff\xfe|NOSUCH\xff a\x00b c\r\nd|NOSUCH|LATENCY|LATENCY LATEST x|LATENCY HISTORY|LATENCY HISTORY x
LATENCY RESET|LATENCY GRAPH x|LATENCY HISTOGRAM nosuch|MEMORY USAGE k SAMPLES -1|MEMORY USAGE k SAMPLES x|MEMORY USAGE k SAMPLES|MEMORY USAGE
MEMORY USAGE k NOSUCH 1|MEMORY USAGE k|MEMORY PURGE|WAIT 1 -1|WAIT x 1|WAIT 1 x|WAIT 1|SELECT 99999999999|SELECT -1|SELECT 99999|SELECT x|SELECT 0
CONFIG|CONFIG GET|CONFIG GET nosuch|CONFIG GET save save|CONFIG GET SLOWLOG-M*|CONFIG SET nosuch 1|CONFIG SET maxclients x|CONFIG SET timeout 0 timeout 1
CONFIG SET timeout|CONFIG SET timeout 1 x|CONFIG SET slowlog-log-slower-than x|CONFIG SET slowlog-max-len -1|CONFIG SET timeout -1|CONFIG GET timeout
CONFIG SET timeout 100 slowlog-max-len 5|CONFIG GET timeout|CONFIG SET timeout 0|CONFIG RESETSTAT x|CONFIG REWRITE|CONFIG NOSUCH|COMMAND COUNT x
COMMAND LIST x|COMMAND LIST FILTERBY|COMMAND LIST FILTERBY x y|COMMAND LIST FILTERBY ACLCAT nosuch|COMMAND LIST FILTERBY MODULE nosuch
COMMAND INFO nosuch|COMMAND INFO client\|nosuch|COMMAND DOCS nosuch|COMMAND GETKEYS|COMMAND GETKEYS get|COMMAND GETKEYS get a
COMMAND GETKEYS get a b|COMMAND GETKEYS nosuch a|COMMAND GETKEYS ping x|COMMAND GETKEYS MEMORY USAGE k|COMMAND GETKEYS MEMORY NOSUCH k
COMMAND GETKEYS OBJECT HELP|COMMAND GETKEYSANDFLAGS MEMORY USAGE k|COMMAND GETKEYSANDFLAGS set a b|COMMAND GETKEYSANDFLAGS set a b GET
COMMAND GETKEYSANDFLAGS mset a b c d|COMMAND GETKEYS mset a b c|COMMAND NOSUCH|OBJECT FREQ k|OBJECT IDLETIME k|OBJECT HELP x|OBJECT NOSUCH k
OBJECT ENCODING|SET k v|OBJECT FREQ k|OBJECT IDLETIME k|OBJECT REFCOUNT k|DEL k|TIME x|ROLE|ROLE x|LASTSAVE x|INFO nosuch|INFO a b|SHUTDOWN x
SHUTDOWN NOSAVE SAVE|MODULE|MODULE LIST|MODULE LIST x|MODULE NOSUCH|CLUSTER NOSUCH|CLUSTER KEYSLOT|CLUSTER INFO x|MONITOR x|AUTH
AUTH a|AUTH a b|AUTH a b c|AUTH default x|HELLO 1|HELLO x|HELLO 2 AUTH|HELLO 2 NOSUCH|HELLO 2 SETNAME a\x20b|PING a b|RESET x|MSET a b c|MSETNX a b c
SCAN 0 COUNT|SCAN 18446744073709551616|SCAN 0 TYPE nosuch|LOLWUT VERSION x|MULTI|CLIENT NOSUCH|EXEC|MULTI|MSET a b c|PING|EXEC|MULTI|CLIENT ID x|EXEC
MULTI|EXEC x|EXEC|MULTI|ACL WHOAMI|OBJECT ENCODING k|SHUTDOWN|EXEC|MULTI|SLOWLOG LEN x|DISCARD
"""


def lines(text):
    for command in text.strip().replace("\\|", "\0").replace("\n", "|").split("|"):
        command = command.replace("\0", "|").encode("latin-1").decode("unicode_escape")
        yield [word.replace("\x1f", " ").encode("latin-1") for word in command.split(" ")]


@pytest.mark.parametrize("protocol", [2, 3])
def test_managing_commands_reply_as_redis_does(raw, protocol):
    differences = []
    for command in lines(FIXED.replace("\\x20", "\x1f")):
        ours, theirs = raw(protocol, *command)
        # Redis counts the ticks of a clock of whole seconds, which can pass right after a write.
        if list(command[:2]) == [b"OBJECT", b"IDLETIME"] and theirs == 1:
            theirs = 0
        # Errors within a reply are objects that are equal only to themselves.
        if repr(ours) != repr(theirs):
            differences.append((command, ours, theirs))
    assert differences == []


# Their replies tell of the server, stop it, keep it waiting, or are refused here for a reason of our own.
APART = {"sync", "replconf", "acl|deluser", "bitop", "acl|load", "acl|save", "acl|setuser", "client|caching", "client|kill", "client|pause", "client|reply", "client|tracking",
         "client|unpause", "config|resetstat", "config|rewrite", "config|set", "debug", "exec", "flushall", "lolwut", "module|load", "module|loadex",
         "module|unload", "monitor", "multi", "quit", "reset", "shutdown", "sync", "watch", "hello", "discard", "unwatch", "scan",
         # These have several replies, or change the connection. test_channels.py compares them.
         "psubscribe", "punsubscribe", "subscribe", "unsubscribe"}
WORDS = ["", "0", "1", "-1", "x", "a b", "default", "nosuch", "ON", "off", "YES", "TYPE", "normal", "ID", "WRITE", "ALL", "TIMEOUT", "SAMPLES", "get",
         "set", "client|list", "FILTERBY", "ACLCAT", "PATTERN", "read", "*", "16384", "99999999999999999999", "\r\n", "é\0x"]


def kind(reply):
    return "error" if isinstance(reply, str) and reply.startswith("error: ") else type(reply).__name__


@pytest.mark.parametrize("seed", range(4))
def test_careless_managing_commands_get_the_errors_of_redis(raw, typed, seed):
    chance = random.Random(seed)
    ours, theirs = raw(3, "COMMAND")
    # test_types.py and test_scripts.py compare the others in a strong bucket.
    known = {name for entry in theirs if entry[0] not in typed[1] for name in described(entry)}
    names = sorted(name for entry in ours for name, facts in described(entry).items() if name in known - APART and facts[2][0] != 1)
    differences = []
    for _ in range(2000):
        name = chance.choice(names)
        command = [*name.split("|"), *(chance.choice(WORDS) for _ in range(chance.choice([0, 0, 1, 1, 2, 3])))]
        ours, theirs = raw(2 + seed % 2, *command)
        is_same = ours == theirs if "error" in (kind(ours), kind(theirs)) else kind(ours) == kind(theirs)
        # The plain port answers cluster clients, and a single Redis does not.
        is_explained = isinstance(theirs, str) and theirs.endswith("cluster support disabled")
        if not is_same and not is_explained:
            differences.append((command, ours, theirs))
        if name == "select" and kind(ours) == "error":
            # Unlike Redis, a node would now reject FLUSHDB. test_databases.py checks that.
            raw(2 + seed % 2, "SELECT", "0")
    assert differences == []


def client(node, **options):
    return redis.Redis(port=node.redis_port, decode_responses=True, **options)


def slow_commands(node, count=10):
    """The commands of the slow log by their text, the latest first."""
    return {entry["command"].decode(): entry for entry in node.slowlog_get(count)}


def test_slow_log_keeps_what_took_long(cluster):
    node = client(cluster.nodes[1], client_name="sluggish", single_connection_client=True)
    assert node.config_get("slowlog-log-slower-than") == {"slowlog-log-slower-than": "10000"}
    node.slowlog_reset()
    node.set("quick", "1")
    node.execute_command("DEBUG", "SLEEP", "0.02")
    entry = slow_commands(node)["DEBUG SLEEP 0.02"]
    assert entry["duration"] >= 20_000 and entry["client_name"] == b"sluggish" and b":" in entry["client_address"]
    node.config_set("slowlog-log-slower-than", 0)
    try:
        node.set("logged", "x" * 200)
        node.execute_command("AUTH", "default", "a secret")
        commands = slow_commands(node)
    finally:
        node.config_set("slowlog-log-slower-than", 10_000)
    # A write that waits for other replicas counts until they have answered.
    assert any(command.startswith("SET logged xxx") and "more bytes" in command for command in commands), commands
    assert not any("secret" in command for command in commands) and "AUTH (redacted) (redacted)" in commands
    assert node.slowlog_len() >= 3 and node.slowlog_reset() and node.slowlog_len() <= 1


def test_counters_of_commands_and_errors_are_true(cluster):
    node = client(cluster.nodes[2])
    node.config_resetstat()
    for _ in range(5):
        node.set("counted", "x")
    for wrong in (("INCR", "counted"), ("GET",), ("NOSUCH",)):
        with pytest.raises(redis.ResponseError):
            node.execute_command(*wrong)
    stats = node.info("commandstats")
    assert stats["cmdstat_set"]["calls"] == 5 and stats["cmdstat_set"]["usec"] > 0
    assert (stats["cmdstat_incr"]["failed_calls"], stats["cmdstat_get"]["rejected_calls"]) == (1, 1)
    assert (stats["cmdstat_incr"]["calls"], stats["cmdstat_get"]["calls"]) == (1, 0)
    assert node.info("errorstats") == {"errorstat_ERR": {"count": 3}}
    assert set(node.info("latencystats")["latency_percentiles_usec_set"]) == {"p50", "p99", "p99.9"}
    histogram = client(cluster.nodes[2], protocol=3).execute_command("LATENCY", "HISTOGRAM", "set", "client")
    assert histogram["set"]["calls"] == 5 and max(histogram["set"]["histogram_usec"].values()) == 5


def test_latency_events_begin_with_a_threshold(cluster):
    node = client(cluster.nodes[0])
    node.execute_command("LATENCY", "RESET")
    node.execute_command("DEBUG", "SLEEP", "0.02")
    assert node.execute_command("LATENCY", "LATEST") == []
    node.config_set("latency-monitor-threshold", 10)
    try:
        node.execute_command("DEBUG", "SLEEP", "0.03")
        [[event, _, latest, longest]] = [event for event in node.execute_command("LATENCY", "LATEST") if event[0] == "command"]
        assert (event, latest == longest) == ("command", True) and latest >= 30
        assert node.execute_command("LATENCY", "HISTORY", "command")[-1][1] == latest
        assert "command - high" in node.execute_command("LATENCY", "GRAPH", "command")
        assert "command: in 1 seconds" in node.execute_command("LATENCY", "DOCTOR")
        assert node.execute_command("LATENCY", "RESET", "command") == 1
    finally:
        node.config_set("latency-monitor-threshold", 0)


def test_monitor_shows_the_commands_of_others(cluster):
    watching, writing = client(cluster.nodes[0]), client(cluster.nodes[0])
    with watching.monitor() as monitor:
        writing.set("seen", "a b")
        writing.execute_command("AUTH", "default", "a secret")
        writing.get("seen")
        shown = []
        while "GET seen" not in shown:
            shown.append(monitor.next_command()["command"])
        assert "SET seen a b" in shown and not any("secret" in command for command in shown)
    wait_until("the monitor has left", lambda: not [one for one in writing.client_list() if one["flags"] == "O"])


def test_pause_holds_writes_and_lets_reads_through(cluster):
    node, other = client(cluster.nodes[0]), client(cluster.nodes[0], socket_timeout=0.3, retry=None)
    node.set("paused", "before")
    node.client_pause(60_000, all=False)
    try:
        assert other.get("paused") == "before"
        with pytest.raises(redis.TimeoutError):
            other.set("paused", "held")
    finally:
        node.client_unpause()
    node.set("paused", "after")
    assert node.get("paused") in ("after", "held")
    node.client_pause(300)
    assert node.get("paused"), "a pause ends by itself"


def test_replies_can_be_left_out(cluster):
    connection = client(cluster.nodes[0]).connection_pool.get_connection("_")
    ask = lambda *commands: [connection.send_command(*command.split(" ")) for command in commands]
    ask("CLIENT REPLY SKIP", "SET silent 1", "GET silent", "CLIENT REPLY OFF", "SET silent 2", "NOSUCH", "GET silent", "CLIENT REPLY ON", "GET silent")
    assert [connection.read_response() for _ in range(3)] == ["1", "OK", "2"]
    connection.disconnect()


def test_clients_are_listed_with_what_they_do(cluster, real_redis):
    ours, theirs = client(cluster.nodes[0], client_name="listed"), redis.Redis(port=real_redis, decode_responses=True)
    [line] = [line for line in ours.client_list() if line["name"] == "listed"]
    assert set(theirs.client_list()[0]) - set(line) == set()
    assert line["cmd"] == "client|list" and line["laddr"].endswith(f":{cluster.nodes[0].redis_port}") and int(line["fd"]) > 0
    ours.execute_command("RESET")
    assert ours.client_info()["lib-name"].startswith("redis-py"), "the library is the same after a reset"


# Seconds after which a message that should come is missing.
SILENCE = 60


class Tracking:
    """A connection that hears of changes."""

    def __init__(self, node, *options):
        self.connection = redis.Redis(port=node.redis_port, protocol=3, socket_timeout=SILENCE).connection_pool.get_connection("_")
        self.connection._parser.set_invalidation_push_handler(lambda message: self.messages.append(message))
        self.messages = []
        assert self.ask("CLIENT", "TRACKING", "ON", *options) == b"OK"

    def ask(self, *command):
        self.connection.send_command(*command)
        return self.connection.read_response()

    def changed(self):
        """The keys of the next message; nothing for all keys."""
        while not self.messages:
            self.connection.read_response(push_request=True)
        name, keys = self.messages.pop(0)
        assert name == b"invalidate"
        return keys and [key.decode() for key in keys]


def test_tracking_client_hears_of_changes_through_any_node(cluster):
    first, second, third = (client(node) for node in cluster.nodes)
    tracking = Tracking(cluster.nodes[0])
    ask = tracking.ask
    third.mset({"kept": "1", "other": "1"})
    assert ask("GET", "kept") == b"1" and ask("MGET", "other", "absent") == [b"1", None]
    for number, (changing, change) in enumerate([(second, second.incr), (third, third.delete), (first, first.incr)]):
        change("kept")
        assert tracking.changed() == ["kept"], number
        assert ask("GET", "kept") in (b"2", None, b"1")
    second.set("absent", "there")
    assert tracking.changed() == ["absent"]
    ask("SET", "brief", "x", "PX", "300")
    assert ask("GET", "brief") == b"x"
    assert tracking.changed() == ["brief"], "its time is over"
    assert list(ask("CLIENT", "TRACKINGINFO")[b"flags"]) == [b"on"]
    assert first.info("clients")["tracking_clients"] == 1
    tracking.connection.disconnect()
    wait_until("no client tracks keys", lambda: first.info("clients")["tracking_clients"] == 0)


def test_tracking_follows_its_options(cluster):
    writing = client(cluster.nodes[1])
    tracking = Tracking(cluster.nodes[0], "OPTIN", "NOLOOP")
    ask = tracking.ask
    ask("GET", "unasked"), ask("CLIENT", "CACHING", "YES"), ask("GET", "asked"), ask("GET", "unasked")
    ask("CLIENT", "CACHING", "YES"), ask("GET", "own"), ask("SET", "own", "1")
    writing.mset({"unasked": "1"}), writing.mset({"asked": "1"})
    assert tracking.changed() == ["asked"]
    ask("CLIENT", "CACHING", "YES"), ask("MULTI"), ask("PTTL", "asked"), ask("GET", "unasked"), ask("EXEC"), ask("GET", "other")
    writing.mset({"other": "1"}), writing.mset({"unasked": "2"})
    assert tracking.changed() == ["unasked"], "the choice is for a whole transaction, and ends with it"
    assert ask("CLIENT", "TRACKING", "OFF") == ask("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "user:") == b"OK"
    writing.set("other", "1"), writing.set("user:1", "1")
    assert tracking.changed() == ["user:1"], "read or not"
    tracking.connection.disconnect()


def test_library_keeps_copies_and_reads_no_old_value(cluster):
    from redis.cache import CacheConfig

    keeping = client(cluster.nodes[2], protocol=3, cache_config=CacheConfig())
    writing = client(cluster.nodes[0])
    for turn in range(20):
        writing.set("copied", turn)
        wait_until("the new value is read", lambda: keeping.get("copied") == str(turn))
        assert keeping.get_cache().size == 1


def test_copies_count_for_a_second_while_a_node_is_unreachable(fresh):
    fresh.nodes[2].kill()
    tracking = Tracking(fresh.nodes[0])
    wait_until("the value is written", lambda: client(fresh.nodes[1]).set("doubtful", "1"))
    tracking.ask("GET", "doubtful")
    assert tracking.changed() in (None, ["doubtful"]), "the writes of the dead node are unknown"
    tracking.connection.disconnect()

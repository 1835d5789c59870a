"""Commands, scripts and transactions with keys in several shards of a strong bucket: each takes effect at one moment."""

import contextlib
import itertools
import random
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from redis.crc import key_slot

import strong
from backups import contents, running
from conftest import PATIENCE, slipring, wait_until
from operated import metric
from strong_clients import add, delete, get, put, txn
from test_key_events import Events, select
from wire import NO_ARRAY, NO_STRING, OK, Wire, error_of

pytestmark = pytest.mark.feature_67

SHARDS = 8
SLOTS = 16_384
MIB = 1 << 20
QUEUED = ("+", "QUEUED")
TRANSFER = "redis.call('DECRBY', KEYS[1], ARGV[1]) return redis.call('INCRBY', KEYS[2], ARGV[1])"


def spread(prefix):
    """One key in each shard, in the order of the shards."""

    def key_in(shard):
        keys = (f"{prefix}:{number}" for number in itertools.count())
        return next(key for key in keys if key_slot(key.encode()) * SHARDS // SLOTS == shard)

    return [key_in(shard) for shard in range(SHARDS)]


KEYS = spread("key")
A, B, C, D = KEYS[:4]


def pairs(keys, value):
    return [word for key in keys for word in (key, value)]


def pipelined(wire, *commands):
    for words in commands:
        wire.send(*words)
    return [wire.read() for _ in commands]


def multi(wire, *commands):
    """The reply to EXEC."""
    *queued, reply = pipelined(wire, ["MULTI"], *commands, ["EXEC"])
    assert queued == [OK] + [QUEUED] * len(commands)
    return reply


@contextlib.contextmanager
def repeating(*steps):
    """Repeats each step on its own thread during the block. Each step has run once before the block begins."""
    stop = threading.Event()

    def repeat(step):
        while not stop.is_set():
            step()

    for step in steps:
        step()
    with ThreadPoolExecutor(len(steps)) as pool:
        threads = [pool.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.result()


def in_parallel(work, count):
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(work, range(count)))


def total(cluster, name):
    return sum(metric(node, name) for node in cluster.nodes)


def used_memory(wire):
    return int(re.search(rb"used_memory:(\d+)", wire.ask("INFO", "memory"))[1])


def create(cluster, name, *settings):
    """Creates a bucket. Returns a function that connects to it through the node with an index, modulo their number."""
    number = strong.create(cluster, name, f"shards={SHARDS}", *settings)
    return lambda index=0, **options: Wire(
        cluster.nodes[index % len(cluster.nodes)].redis_port, number, timeout=PATIENCE, **options
    )


@pytest.fixture(scope="module")
def shared(cluster):
    return create(cluster, "shared")


@pytest.fixture
def connect(shared):
    """Connects to the bucket `shared`, which is empty at first."""
    assert shared().ask("FLUSHDB") == OK
    return shared


@pytest.fixture
def number(cluster, connect):
    return strong.bucket(cluster.nodes[0], "shared")["number"]


def test_only_requests_that_span_shards_count_as_transactions(cluster, connect):
    wire = connect()
    near = f"{{{A}}}near"
    before = total(cluster, "shard_transactions_total")
    assert pipelined(wire, *(["SET", key, 1] for key in KEYS)) == [OK] * SHARDS
    assert [wire.ask("MSET", A, 5, near, 5), wire.ask("MGET", A, near)] == [OK, [b"5", b"5"]]
    assert wire.ask("EVAL", TRANSFER, 2, A, near, 1) == 6
    assert wire.ask("EVAL", "return redis.call('GET', ARGV[1])", 1, A, near) == b"6"
    assert [wire.ask("WATCH", A), multi(wire, ["INCR", A], ["DEL", near])] == [OK, [5, 1]]
    assert txn(cluster.nodes[0], add(A, 1), put(near, "x"), bucket="shared")["succeeded"]
    assert total(cluster, "shard_transactions_total") == before
    for count, words in enumerate([["MSET", A, 1, B, 1], ["MGET", A, B], ["EVAL", TRANSFER, 2, A, B, 1]], start=1):
        assert not error_of(wire.ask(*words))
        assert total(cluster, "shard_transactions_total") == before + count


def test_readers_see_all_of_a_command_or_nothing(connect):
    def reader(index):
        wire = connect(index)

        def read():
            values = wire.ask("MGET", *KEYS)
            assert values == [values[0]] * SHARDS
            assert wire.ask("EXISTS", *KEYS) in (0, SHARDS)

        return read

    def write(index):
        wire = connect(index)
        keys = random.Random(index).sample(KEYS, SHARDS)
        for turn in range(12):
            assert wire.ask("MSET", *pairs(keys, f"{index}:{turn}")) == OK
            assert wire.ask("DEL", *keys) in (0, SHARDS)
            assert wire.ask("MSETNX", *pairs(keys, f"{index}:{turn}:new")) in (0, 1)

    with repeating(*map(reader, range(3))):
        in_parallel(write, 3)


def test_acknowledged_write_is_visible_in_each_shard_through_each_node(connect):
    wires = [connect(index) for index in range(3)]
    for turn in range(48):
        assert wires[turn % 3].ask("MSET", *pairs(KEYS, turn)) == OK
        assert wires[turn // 3 % 3].ask("GET", KEYS[turn % SHARDS]) == b"%d" % turn


def test_one_msetnx_wins(connect):
    wires = [connect(index) for index in range(SHARDS - 1)]
    for turn in range(5):
        *own, common = spread(f"turn{turn}")
        for wire, key in zip(wires, own, strict=True):
            wire.send("MSETNX", key, key, common, key)
        replies = [wire.read() for wire in wires]
        assert sorted(replies) == [0] * (len(wires) - 1) + [1]
        assert [wires[0].ask("EXISTS", *own), wires[0].ask("GET", common)] == [1, own[replies.index(1)].encode()]


def test_failed_command_leaves_the_rest_of_its_transaction(connect):
    wire = connect()
    first, failed, last = multi(wire, ["SET", A, "text"], ["INCR", A], ["RPUSH", B, "x"])
    assert [first, "not an integer" in error_of(failed), last] == [OK, True, 1]
    assert error_of(wire.ask("LMOVE", B, A, "LEFT", "LEFT")).startswith("WRONGTYPE")
    assert [wire.ask("GET", A), wire.ask("LLEN", B)] == [b"text", 1]


def test_watched_transfers_keep_the_sum_and_all_finish(connect):
    auditor = connect()
    assert auditor.ask("MSET", *pairs(KEYS, 100)) == OK

    def audit():
        assert sum(map(int, multi(auditor, *(["GET", key] for key in KEYS)))) == 100 * SHARDS

    def transfer(index):
        wire = connect(index)
        chance = random.Random(index)
        moves = [chance.sample(KEYS, 2) for _ in range(10)]
        for source, target in moves:
            reply = NO_ARRAY
            while reply == NO_ARRAY:
                assert wire.ask("WATCH", source, target) == OK
                debit, credit = map(int, wire.ask("MGET", source, target))
                reply = multi(wire, ["SET", source, debit - 1], ["SET", target, credit + 1])
            assert reply == [OK, OK]
        return moves

    with repeating(audit):
        moves = list(itertools.chain(*in_parallel(transfer, 8)))
    balances = [100 + sum((key == target) - (key == source) for source, target in moves) for key in KEYS]
    assert list(map(int, auditor.ask("MGET", *KEYS))) == balances


def test_contention_for_unwatched_keys_aborts_nothing(connect):
    def count(index):
        wire = connect(index)
        own = spread(f"own{index}")[index]
        hot = random.Random(index).sample(KEYS[:4], 4)
        for turn in range(1, 11):
            # All clients watch and read the last key, and none changes it.
            assert wire.ask("WATCH", own, KEYS[-1]) == OK
            reply = multi(wire, ["INCR", own], ["GET", KEYS[-1]], *(["INCR", key] for key in hot))
            assert reply[:2] == [turn, NO_STRING] and len(set(reply[2:])) == 1, reply

    in_parallel(count, 8)
    assert connect().ask("MGET", A, B, C, D) == [b"80"] * 4


@pytest.mark.parametrize(
    "change",
    [["SET", A, 1], ["MSET", D, 1, A, 1], ["DEL", D, A], ["RENAME", A, D], ["FLUSHDB"]],
    ids=lambda words: words[0],
)
def test_change_of_a_watched_key_in_another_shard_aborts(connect, change):
    wire = connect(0)
    for commands in ([["SET", B, 1]], [["SET", B, 1], ["SET", C, 1]], [["GET", B]]):
        assert [wire.ask("SET", A, 1), wire.ask("WATCH", A)] == [OK, OK]
        assert not error_of(connect(1).ask(*change))
        assert [multi(wire, *commands), wire.ask("EXISTS", B, C)] == [NO_ARRAY, 0]


def test_wide_and_narrow_writers_do_not_starve_each_other(connect):
    def repeater(index, *commands):
        wire = connect(index)
        return lambda: [int(reply) for reply in pipelined(wire, *commands)]

    wire = connect()
    narrow = [repeater(index, *[["INCR", key]] * 10) for index, key in enumerate(KEYS[:4])]
    with repeating(*narrow):
        for _ in range(20):
            assert len(multi(wire, *(["INCR", key] for key in KEYS))) == SHARDS
    with repeating(*(repeater(index, ["EVAL", TRANSFER, 2, A, B, 0]) for index in range(4))):
        first = wire.ask("INCR", A)
        assert [wire.ask("INCR", A) - first for _ in range(20)] == list(range(1, 21))


def test_script_follows_pointers_that_others_change(connect):
    """A run that has lost a lock may see a circle of old and new pointers. It must not keep the other keys until its time limit."""
    chase = """local key, seen = ARGV[1], {}
        while key ~= 'end' do seen[#seen + 1] = key key = redis.call('GET', key) end
        redis.call('RPUSH', 'ends', seen[#seen]) return seen"""
    linker = connect(1)
    chance = random.Random(1)

    def link():
        chain = [A, *chance.sample(KEYS[1:], SHARDS - 1), "end"]
        assert linker.ask("MSET", *itertools.chain(*itertools.pairwise(chain))) == OK

    wire = connect()
    with repeating(link):
        chains = [wire.ask("EVAL", chase, 0, A) for _ in range(100)]
    assert [sorted(chain) for chain in chains] == [sorted(key.encode() for key in KEYS)] * 100
    assert wire.ask("LRANGE", "ends", 0, -1) == [chain[-1] for chain in chains]


@pytest.fixture
def renaming(connect):
    """The bucket always contains one key, which moves from shard to shard."""
    mover = connect(1)
    assert mover.ask("SET", A, 1) == OK
    moves = itertools.pairwise(itertools.cycle(KEYS))

    def move():
        assert mover.ask("RENAME", *next(moves)) == OK

    with repeating(move):
        yield


def test_script_searches_all_shards_at_one_moment(connect, renaming):
    search = """redis.call('MSET', unpack(ARGV))
        local cursor, scanned = '0', 0
        repeat local page = redis.call('SCAN', cursor, 'COUNT', 3) cursor, scanned = page[1], scanned + #page[2]
        until cursor == '0'
        local counts = {redis.call('DBSIZE'), #redis.call('KEYS', '*'), scanned}
        redis.call('DEL', unpack(ARGV)) return counts"""
    wire = connect()
    assert [wire.ask("EVAL", search, 0, *pairs(spread("own"), 1)) for _ in range(15)] == [[SHARDS + 1] * 3] * 15


def test_multi_searches_all_shards_at_one_moment(connect, renaming):
    wire = connect()
    for _ in range(30):
        # After the last command with a key, these would run after the commit.
        size, keys, page, _ = multi(wire, ["DBSIZE"], ["KEYS", "*"], ["SCAN", 0, "COUNT", 1000], ["GET", "absent"])
        assert [size, len(keys), page] == [1, 1, [b"0", keys]]


def test_flush_is_atomic(connect):
    writer, reader, flusher = (connect(index) for index in range(3))

    def write():
        assert len(set(multi(writer, *(["INCR", key] for key in KEYS)))) == 1

    def read():
        assert reader.ask("EXISTS", *KEYS) in (0, SHARDS)

    with repeating(write, read):
        assert [flusher.ask("FLUSHDB") for _ in range(15)] == [OK] * 15
    assert multi(flusher, ["SET", A, 1], ["FLUSHDB"], ["SET", B, "kept"], ["DBSIZE"]) == [OK, OK, OK, 1]
    assert reader.ask("KEYS", "*") == [B.encode()]


def wait_until_blocked(cluster, count):
    clients = [strong.client(node, 0) for node in cluster.nodes]
    blocked = lambda: sum(client.info("clients")["blocked_clients"] for client in clients)
    wait_until(f"{count} clients wait", lambda: blocked() == count)


@pytest.mark.parametrize(
    ("wait", "push"),
    [
        (["BRPOP", A, B, C, 0], lambda turn: ["LPUSH", KEYS[turn % 3], f"job{turn}"]),
        (["BLMOVE", A, B, "LEFT", "RIGHT", 0], lambda turn: ["LPUSH", A, f"job{turn}"]),
        (["BZPOPMIN", A, B, C, 0], lambda turn: ["ZADD", KEYS[turn % 3], 1, f"job{turn}"]),
    ],
    ids=["BRPOP", "BLMOVE", "BZPOPMIN"],
)
@pytest.mark.parametrize("is_one_transaction", [False, True], ids=["one_by_one", "at_once"])
def test_each_element_wakes_exactly_one_waiter(cluster, connect, wait, push, is_one_transaction):
    waiters = [connect(index) for index in range(6)]
    for waiter in waiters:
        waiter.send(*wait)
    wait_until_blocked(cluster, 6)
    wire = connect()
    pushes = [push(turn) for turn in range(6)]
    if is_one_transaction:
        multi(wire, ["SET", D, 1], *pushes)
    else:
        pipelined(wire, *pushes)
    jobs = [reply if wait[0] == "BLMOVE" else reply[1] for reply in map(Wire.read, waiters)]
    assert sorted(jobs) == [b"job%d" % turn for turn in range(6)]
    assert wire.ask("EXISTS", A, C) == 0
    assert sorted(wire.ask("LRANGE", B, 0, -1)) == (sorted(jobs) if wait[0] == "BLMOVE" else [])


def test_waiters_wake_each_other_and_stream_readers(cluster, connect):
    movers = [connect(index) for index in range(3)]
    for mover, hop in zip(movers, itertools.pairwise(KEYS), strict=False):
        mover.send("BLMOVE", *hop, "LEFT", "LEFT", 0)
    streams = KEYS[-3:]
    readers = [connect(index) for index in range(3)]
    for reader in readers:
        reader.send("XREAD", "BLOCK", 0, "STREAMS", *streams, "$", "$", "$")
    wait_until_blocked(cluster, 6)
    wire = connect()
    assert pipelined(wire, ["RPUSH", A, "job"], ["XADD", streams[1], "1-1", "f", "v"]) == [1, b"1-1"]
    assert [mover.read() for mover in movers] == [b"job"] * 3
    assert [reader.read() for reader in readers] == [[[streams[1].encode(), [[b"1-1", [b"f", b"v"]]]]]] * 3
    assert [wire.ask("BRPOP", A, B, C, 0.05), wire.ask("BRPOP", A, D, 0)] == [NO_ARRAY, [D.encode(), b"job"]]


def test_large_list_moves_to_another_shard(connect):
    wire, reader = connect(0), connect(1)
    chance = random.Random(1)
    items = [chance.randbytes(1000) for _ in range(5000)]
    assert [wire.ask("RPUSH", A, *items), wire.ask("RPUSH", B, "replaced")] == [5000, 1]

    def read():
        assert sorted(multi(reader, *(["LLEN", key] for key in (A, B, C)))) in ([0, 1, 5000], [0, 0, 5000])

    with repeating(read):
        assert [wire.ask("RENAME", A, B), wire.ask("RENAME", B, C)] == [OK, OK]
    assert [wire.ask("COPY", C, A), wire.ask("RPOP", A), wire.ask("DBSIZE")] == [1, items[-1], 2]
    assert reader.ask("LRANGE", C, 0, -1) == items


def test_rename_keeps_the_edits_of_its_transaction_and_leaves_no_pages(cluster):
    wire = create(cluster, "renamed")()
    size = lambda: sum(shard["bytes"] for shard in strong.bucket(cluster.nodes[0], "renamed")["shards"])
    items = [b"%01000d" % number for number in range(3000)]
    assert [wire.ask("RPUSH", A, *items), wire.ask("LTRIM", A, 500, -1)] == [3000, OK]
    edits = [["LSET", A, 1000, "before"], ["RENAME", A, B], ["LPOP", B], ["RENAME", B, C], ["RPUSH", C, "after"]]
    assert multi(wire, *edits, ["RPUSH", A, *items[:50]], ["RENAME", A, D]) == [OK, OK, items[500], OK, 2500, 50, OK]
    assert wire.ask("LRANGE", C, 0, -1) == [*items[501:1500], b"before", *items[1501:], b"after"]
    assert [wire.ask("LRANGE", D, 0, -1), wire.ask("DBSIZE")] == [items[:50], 2]
    wait_until("only one copy is left", lambda: size() < 3 * MIB)
    assert wire.ask("DEL", C, D) == 2
    wait_until("no page is left", lambda: size() < 1000)


@pytest.mark.parametrize("leads_target", [False, True])
def test_rename_has_no_size_limit_and_survives_a_kill(fresh, leads_target):
    connect = create(fresh, "large")
    leader = strong.leader(fresh, "large", KEYS.index(B))
    victim = next(node for node in fresh.nodes if (node is leader) == leads_target)
    survivor = next(node for node in fresh.nodes if node is not victim)
    size = lambda: sum(shard["bytes"] for shard in strong.bucket(survivor, "large")["shards"])
    wire, chance = connect(fresh.nodes.index(survivor)), random.Random(1)
    items = [chance.randbytes(3000) for _ in range(30_000)]
    for first in range(0, len(items), 500):
        assert wire.ask("RPUSH", A, *items[first : first + 500]) == first + 500
    # The status can be some entries behind the replies.
    whole = wait_until("all items are counted", lambda: (counted := size()) > sum(map(len, items)) and counted)
    doomed = connect(fresh.nodes.index(victim))
    doomed.send("RENAME", A, B)
    wait_until("the copy has begun", lambda: size() > whole + 5 * MIB)
    victim.kill()
    lengths = lambda: multi(wire, ["LLEN", A], ["LLEN", B])
    wait_until("the keys are free", lambda: isinstance(lengths(), list))
    assert lengths() == [len(items), 0]
    victim.start()
    strong.wait_until_whole(fresh)
    assert wire.ask("RENAME", A, B) == OK
    assert [
        item for first in range(0, len(items), 5000) for item in wire.ask("LRANGE", B, first, first + 4999)
    ] == items
    wait_until("the old pages and the abandoned copy are gone", lambda: size() < whole + MIB)


def test_reads_that_are_too_large_for_a_transaction_go_key_by_key(connect):
    wire, keys = connect(), [f"large:{number}" for number in range(36)]
    assert [wire.ask("SET", key, bytes(8 * MIB)) for key in keys] == [OK] * len(keys)
    assert pipelined(wire, ["EXISTS", *keys], ["DEL", keys[0]], ["TOUCH", *keys]) == [36, 1, 35]
    assert wire.ask("MGET", *keys[:22]) == [NO_STRING] + [bytes(8 * MIB)] * 21


def test_commands_that_need_no_value_answer_as_if_they_had_it(connect):
    wire, long = connect(), b"v" * 100_000
    assert [wire.ask("SET", A, long, "EX", 1000), wire.ask("SET", B, long), wire.ask("RPUSH", C, long)] == [OK, OK, 1]
    looks = [["STRLEN", A], ["STRLEN", D], ["TYPE", B], ["TYPE", C], ["TTL", B], ["EXISTS", *KEYS], ["TTL", A]]
    *replies, ttl = multi(wire, *looks)
    assert replies == [len(long), 0, ("+", "string"), ("+", "list"), -1, 3] and 900 < ttl <= 1000
    assert [wire.ask("MSETNX", D, 1, A, 1), wire.ask("MGET", A, B, D)] == [0, [long, long, NO_STRING]]
    assert multi(wire, ["STRLEN", A], ["DEL", B]) == [len(long), 1]
    assert pipelined(wire, ["MSET", B, long, D, long], ["DEL", B, C], ["STRLEN", D]) == [OK, 2, len(long)]
    assert [wire.ask("MSET", A, "", D, ""), wire.ask("MGET", A, D), wire.ask("TTL", A)] == [OK, [b"", b""], -1]


def test_requests_on_hot_keys_share_transactions_and_keep_their_own_outcomes(cluster, connect):
    assert connect().ask("RPUSH", C, "no number") == 1
    before = total(cluster, "shard_transactions_total")

    def count(_):
        wire, rounds = connect(), []
        for _ in range(20):
            rounds.append(wire.ask("EVAL", TRANSFER, 2, A, B, 1))
            assert "WRONGTYPE" in error_of(wire.ask("EVAL", "return redis.call('INCR', ARGV[1])", 2, A, B, C))
        return rounds

    assert sorted(itertools.chain(*in_parallel(count, 16))) == list(range(1, 321))
    assert total(cluster, "shard_transactions_total") - before < 640


def test_hot_key_gathers_transactions_whatever_else_they_name(cluster, connect):
    wires, before = [connect() for _ in range(200)], total(cluster, "shard_transactions_total")
    for number, wire in enumerate(wires):
        wire.send("EVAL", TRANSFER, 2, f"account:{number}", "orders", 1)
    assert sorted(wire.read() for wire in wires) == list(range(1, 201))
    assert total(cluster, "shard_transactions_total") - before < 100


@pytest.mark.parametrize("read", ["'GET', 'string:' .. n", "'HGET', 'hash:' .. n, 'price'"])
def test_script_finds_many_undeclared_keys_in_few_rounds(cluster, connect, read):
    wire = connect()
    assert wire.ask("MSET", *(word for n in range(1000) for word in (f"string:{n}", n))) == OK
    assert pipelined(wire, *(["HSET", f"hash:{n}", "price", n] for n in range(1000))) == [1] * 1000
    # An absent key is an error for it. It also writes, so a run on guesses must leave nothing behind.
    script = f"""local sum = 0
        for n = 0, 999 do sum = sum + redis.call({read}) redis.call('SET', 'sum:' .. n, sum) end return sum"""
    before = total(cluster, "shard_transaction_rounds_total")
    assert wire.ask("EVAL", script, 0) == sum(range(1000))
    assert total(cluster, "shard_transaction_rounds_total") - before < 100
    sums = wire.ask("MGET", *(f"sum:{n}" for n in range(1000)))
    assert sums == [b"%d" % value for value in itertools.accumulate(range(1000))]


@pytest.mark.parametrize(("write", "read"), [(["SET"], "'GET', key"), (["HSET", "next"], "'HGET', key, 'next'")])
def test_script_follows_a_long_chain_of_keys_in_few_runs(cluster, connect, write, read):
    wire = connect()
    command, *field = write
    pipelined(wire, *([command, f"link:{at}", *field, f"link:{at + 1}"] for at in range(1000)))
    script = f"""local key = 'link:0'
        while key do redis.call('INCR', KEYS[1]) key = redis.call({read}) end return redis.call('GET', KEYS[1])"""
    before = total(cluster, "shard_transaction_rounds_total")
    assert wire.ask("EVAL", script, 1, A) == b"1001"
    assert total(cluster, "shard_transaction_rounds_total") - before < 100


def test_pipeline_shares_transactions_in_its_order(cluster, connect):
    wire, before = connect(), total(cluster, "shard_transactions_total")
    commands = [words for number in range(50) for words in (["MSET", A, number, B, number], ["DEL", A, B])]
    assert pipelined(wire, *commands, ["MSET", A, "x", B, "y"], ["MGET", A, B]) == [OK, 2] * 50 + [OK, [b"x", b"y"]]
    assert total(cluster, "shard_transactions_total") - before < 50


def test_rejected_request_does_not_fail_its_group(cluster):
    wire = create(cluster, "tight", f"max_bytes={MIB}")()
    too_large = ["EVAL", "return redis.call('SET', KEYS[2], string.rep('x', ARGV[1]))", 2, A, B, 2 * MIB]
    for _ in range(5):
        first, rejected, last = pipelined(wire, ["MSET", A, 1, B, 1], too_large, ["MSET", A, 2, B, 2])
        assert (first, error_of(rejected)[:3], last) == (OK, "OOM", OK)


def test_repeated_key_keeps_its_place_in_a_pipeline(connect):
    wire = connect()
    for _ in range(30):
        assert pipelined(wire, ["MSETNX", A, 1, B, 2, A, 3], ["GET", A], ["DEL", A, B]) == [1, b"3", 2]


def test_eviction_goes_on_after_a_lock_of_all_keys(cluster):
    connect = create(cluster, "counted", f"max_bytes={2 * MIB}", "eviction=allkeys-lru")
    wire, counter = connect(0), connect(1)
    old, new = ([f"{age}:{number}" for number in range(400)] for age in ("old", "new"))
    assert pipelined(wire, *(["SET", key, bytes(4000)] for key in old)) == [OK] * len(old)
    with repeating(lambda: multi(counter, ["DBSIZE"], ["GET", "absent"])):
        assert [wire.ask("SET", key, bytes(4000)) for key in new] == [OK] * len(new)
    wait_until("old keys have made room", lambda: wire.ask("EXISTS", *old) < len(old) / 2)


def test_status_shows_the_load_of_shards(cluster):
    wire, node = create(cluster, "loaded")(), cluster.nodes[0]

    def loaded_shards():
        return [shard["commands_per_second"] > 0 for shard in strong.bucket(node, "loaded")["shards"]]

    with repeating(lambda: pipelined(wire, ["MSET", A, 1, B, 1]) + pipelined(wire, ["GET", C])):
        wait_until(
            "half of the commands span", lambda: 0.4 < (strong.bucket(node, "loaded")["spanning_share"] or 0) < 0.6
        )
        # Each leader samples its load at its own moments, so the share can be right before the last rate is.
        wait_until("three shards have a load", lambda: loaded_shards() == [True] * 3 + [False] * 5)
        assert 'of the commands of bucket "loaded" span shards' in slipring("status", node=node).stdout


def test_ttl_moves_with_its_key_and_ends(connect):
    wire = connect()
    assert wire.ask("SET", A, 1, "EX", 9000) == OK
    expiry = wire.ask("PEXPIRETIME", A)
    assert [wire.ask("RENAME", A, B), wire.ask("COPY", B, C), wire.ask("MSET", A, 1, B, 1)] == [OK, 1, OK]
    assert [wire.ask("PEXPIRETIME", key) for key in (A, B, C)] == [-1, -1, expiry]
    assert multi(wire, *(["SET", key, 1, "PX", 100] for key in KEYS)) == [OK] * SHARDS
    wait_until("the keys expire", lambda: wire.ask("EXISTS", *KEYS) == 0)
    assert [connect(1).ask("GET", key) for key in KEYS] == [NO_STRING] * SHARDS
    assert [wire.ask("MSETNX", *pairs(KEYS, 2)), wire.ask("TTL", D)] == [1, -1]


def test_keys_with_one_deadline_expire_at_once(connect):
    writer, reader = connect(0), connect(1)
    for _ in range(40):
        replies = multi(writer, *(["SET", key, 1, "PX", 60] for key in KEYS), *(["PEXPIRETIME", key] for key in KEYS))
        assert len(set(replies[SHARDS:])) == 1
        while (values := reader.ask("MGET", *KEYS)) != [NO_STRING] * SHARDS:
            assert values == [b"1"] * SHARDS


@pytest.mark.parametrize("seed", range(3))
def test_pipeline_keeps_its_order(connect, redis_7_4, seed):
    chance = random.Random(seed)
    hidden = "return redis.call('INCRBY', ARGV[1], redis.call('STRLEN', KEYS[1]))"
    commands = [["FLUSHDB"]]
    for turn in range(300):
        a, b, c = chance.sample(KEYS, 3)
        narrow = [["SET", a, turn], ["INCR", a], ["GET", a], ["DEL", a]]
        wide = [["MSET", a, turn, b, -turn], ["MGET", a, b, c], ["DEL", a, b], ["COPY", a, b, "REPLACE"]]
        wide += [["EVAL", TRANSFER, 2, a, b, turn], ["EVAL", hidden, 1, a, b], ["EXISTS", a, b, c]]
        choices = [[words] for words in narrow * 3 + wide]
        choices += [[["MULTI"], ["INCR", a], ["GET", other], ["EXEC"]] for other in (a, b)]
        commands += chance.choice(choices)
    ours, theirs = (pipelined(wire, *commands) for wire in (connect(seed), Wire(redis_7_4)))
    assert list(zip(commands, ours, strict=True)) == list(zip(commands, theirs, strict=True))


@pytest.mark.parametrize("mode", [[], ["BCAST"]], ids=["keys", "broadcast"])
def test_tracking_client_hears_of_each_key(connect, mode):
    tracker, writer = connect(0, protocol=3), connect(1)
    assert writer.ask("MSET", *pairs(KEYS, 1)) == OK
    assert tracker.ask("CLIENT", "TRACKING", "ON", *mode) == OK
    for words, changed in [(["MSET", *pairs(KEYS, 2)], KEYS), (["RENAME", A, B], [A, B]), (["DEL", C, D], [C, D])]:
        tracker.send("MGET", *KEYS)
        # The tracker's node may apply an earlier write only now, and report it before the reply.
        while not isinstance(reply := tracker.read(), list):
            assert reply[0] == ">"
        assert not error_of(writer.ask(*words))
        missing = {key.encode() for key in changed}
        while missing:
            kind, (name, keys) = tracker.read()
            assert (kind, name) == (">", b"invalidate")
            missing -= set(keys)


def test_each_key_event_is_published_once(cluster, connect, number):
    select(cluster, "KA")
    prefix = f"__keyspace@{number}__:"
    events = Events(cluster.nodes[1].redis_port, prefix + "*")
    wire = connect()
    wait_until("events arrive", lambda: wire.ask("MSET", *pairs(spread("probe"), 1)) and events.read())
    script = "redis.call('RPUSH', ARGV[1], 'x') return redis.call('LMOVE', ARGV[1], ARGV[2], 'LEFT', 'LEFT')"
    commands = [
        ["MSET", A, 1, B, 1],
        ["MSETNX", C, 1, A, 1],
        ["RENAME", A, C],
        ["DEL", B, C],
        ["EVAL", script, 0, A, D],
    ]
    assert pipelined(wire, *commands, ["MSET", *pairs(KEYS[:4], "last")]) == [OK, 0, OK, 2, b"x", OK]
    seen = lambda key: [event for channel, event in events.read() if channel == prefix + key]
    expected = {
        A: ["set", "rename_from", "rpush", "lpop", "del", "set"],
        B: ["set", "del", "set"],
        C: ["rename_to", "del", "set"],
        D: ["lpush", "set"],
    }
    for key, names in expected.items():
        wait_until(f"{key} has its events", lambda key=key, names=names: seen(key).count("set") >= names.count("set"))
    select(cluster, "")
    assert {key: seen(key) for key in expected} == expected


def test_http_transaction_spans_shards(cluster, connect):
    run = lambda index, *then, **options: txn(cluster.nodes[index % 3], *then, bucket="shared", **options)

    def claim(index):
        return run(
            index, put(A, str(index)), put(B, str(index)), when=[{"key": key, "exists": False} for key in (B, C)]
        )

    winner = [answer["succeeded"] for answer in in_parallel(claim, 6)]
    assert winner.count(True) == 1 and connect().ask("MGET", A, B) == [b"%d" % winner.index(True)] * 2
    first, second = run(0, get(A), get(B))["results"]
    unchanged = [{"key": A, "revision": first["revision"]}, {"key": B, "revision": second["revision"]}]
    assert run(1, delete(A), put(B, "text"), add(C, 5), when=unchanged)["succeeded"]
    refused = run(2, put(D, "x"), when=unchanged[1:], otherwise=[get(C)])
    assert not refused["succeeded"] and refused["results"][0]["value"] == "5"
    assert "nothing was changed" in run(0, put(A, "x"), add(C, 1), add(B, 1), status=400)["message"]
    assert connect().ask("MGET", A, B, C, D) == [NO_STRING, b"text", b"5", NO_STRING]


def test_cluster_port_keeps_the_rules_of_redis_cluster():
    with running(1, "--default-preset", "strong") as cluster:
        (node,) = cluster.nodes
        slipring("bucket", "convert", "default", "--set", f"shards={SHARDS}", "--wait", node=node)
        wire = Wire(node.cluster_port, None)
        for words in (["MSET", A, 1, B, 1], ["DEL", A, B], ["RENAME", A, B], ["EVAL", TRANSFER, 2, A, B, 1]):
            assert error_of(wire.ask(*words)).startswith("CROSSSLOT"), words
        replies = pipelined(wire, ["MULTI"], ["SET", A, 1], ["SET", B, 1], ["EXEC"])
        assert any(error_of(reply).startswith("CROSSSLOT") for reply in replies) and error_of(replies[-1])
        assert error_of(wire.ask("EVAL", "redis.call('SET', KEYS[1], 1) redis.call('SET', ARGV[1], 1)", 1, A, B))
        assert Wire(node.redis_port).ask("MSETNX", A, 1, B, 1) == 1


def test_cluster_client_sends_scripts_and_functions_to_each_master():
    purge = "local keys = redis.call('KEYS', 'page:*') for _, key in ipairs(keys) do redis.call('DEL', key) end return #keys"
    library = (
        "#!lua name=visits\nredis.register_function('visit', function(keys) return redis.call('INCR', keys[1]) end)"
    )
    with running(3, "--default-preset", "strong") as cluster:
        slipring("bucket", "convert", "default", "--set", f"shards={SHARDS}", "--wait", node=cluster.nodes[0])
        for node in cluster.nodes:
            wait_until("it knows the shards", lambda node=node: len(strong.bucket(node, "default")["shards"]) == SHARDS)
        plain = Wire(cluster.nodes[0].redis_port, timeout=PATIENCE)
        masters = [Wire(node.cluster_port, None, timeout=PATIENCE) for node in cluster.nodes]
        assert plain.ask("MSET", *pairs((f"page:{number}" for number in range(300)), 1)) == OK

        counts = [master.ask("EVAL", "return redis.call('DBSIZE')", 0) for master in masters]
        assert sum(counts) == 300 and min(counts) > 0
        assert [master.ask("EVAL", purge, 0) for master in masters] == counts and plain.ask("DBSIZE") == 0
        around = [["SET", B, 1], ["EVAL", "return redis.call('INCR', ARGV[1])", 0, B], ["INCR", B]]
        assert pipelined(masters[0], *around * 10) == [OK, 2, 3] * 10

        assert [master.ask("FUNCTION", "LOAD", library) for master in masters] == [b"visits"] * 3
        assert "already exists" in error_of(masters[1].ask("FUNCTION", "LOAD", library + " "))
        assert "already exists" in error_of(plain.ask("FUNCTION", "LOAD", library))
        assert masters[2].ask("FCALL", "visit", 1, A) == 1
        assert [master.ask("FUNCTION", "DELETE", "visits") for master in masters] == [OK] * 3


def test_conversion_keeps_the_writes_of_transactions(cluster):
    connect = create(cluster, "converted")
    wire = connect(1)
    node = cluster.nodes[0]
    assert [wire.ask("MSET", *pairs(KEYS, 0)), wire.ask("RPUSH", "{a}list", *range(2000))] == [OK, 2000]
    assert multi(wire, ["RENAME", "{a}list", "{b}list"], ["HSET", "hash", "f", 1], ["EXPIRE", "hash", 9000]) == [
        OK,
        1,
        1,
    ]
    read = lambda: contents(strong.client(node, strong.bucket(node, "converted")["number"]))
    before = read()
    counts = []

    def count():
        reply = multi(wire, *(["INCR", key] for key in KEYS))
        assert reply == [len(counts) + 1] * SHARDS
        counts.append(reply[0])

    with repeating(count):
        slipring("bucket", "convert", "converted", "--set", "shards=2", "--wait", node=node)
    count()
    assert read() == before | {key.encode(): (b"string", -1, b"%d" % counts[-1]) for key in KEYS}


def test_command_may_have_ten_thousand_keys(connect):
    wire = connect()
    keys = [f"many:{number}" for number in range(10_000)]
    assert wire.ask("MSET", *(word for key in keys for word in (key, key))) == OK
    assert connect(1).ask("MGET", *keys) == [key.encode() for key in keys]
    assert [wire.ask("MSETNX", A, 1, *pairs(keys, 1)), wire.ask("DEL", *keys), wire.ask("DBSIZE")] == [0, 10_000, 0]


def test_endless_script_ends_without_effect_and_blocks_only_its_keys():
    endless = "redis.call('SET', KEYS[1], 'half') redis.call('SET', KEYS[2], 'half') while true do end"
    with running(3, "--script-timeout-ms", "2000") as cluster:
        connect = create(cluster, "endless")
        wire = connect()
        neighbours = spread("neighbour")[:2]
        assert wire.ask("MSET", A, "whole", B, "whole") == OK
        wire.send("EVAL", endless, 2, A, B)
        others = [connect(index) for index in range(3)]
        with ThreadPoolExecutor(1) as thread:
            reply = thread.submit(wire.read)
            while not reply.done():
                for other in others:
                    assert [other.ask("SET", neighbours[0], 1), other.ask("MSET", *pairs(neighbours, 2))] == [OK, OK]
        assert "nothing was done" in error_of(reply.result())
        assert [wire.ask("MGET", A, B), others[1].ask("MSET", A, 1, B, 1)] == [[b"whole"] * 2, OK]


def test_script_across_shards_can_be_killed(connect):
    wire, killer = connect(0), connect(1)
    wire.send("EVAL", "redis.call('MSET', KEYS[1], 1, KEYS[2], 1) while true do end", 2, A, B)
    with ThreadPoolExecutor(1) as thread:
        reply = thread.submit(wire.read)
        wait_until("the script ends", lambda: reply.done() or killer.ask("SCRIPT", "KILL") == OK)
    assert "killed by SCRIPT KILL; nothing was done" in error_of(reply.result())
    assert killer.ask("MSETNX", A, 2, B, 2) == 1


def test_script_with_many_short_rounds_can_be_killed(connect):
    wire, killer = connect(0), connect(1)
    # Each key is known only from the one before, so each costs a round trip.
    assert wire.ask("MSET", *(word for at in range(10_000) for word in (f"link:{at}", f"link:{at + 1}"))) == OK
    walk = "redis.call('SET', KEYS[1], 1) local key = 'link:0' while key do key = redis.call('GET', key) end"
    wire.send("EVAL", walk, 1, A)
    with ThreadPoolExecutor(1) as thread:
        reply = thread.submit(wire.read)
        wait_until("the script ends", lambda: reply.done() or killer.ask("SCRIPT", "KILL") == OK)
    assert "killed by SCRIPT KILL; nothing was done" in error_of(reply.result())
    assert killer.ask("EXISTS", A) == 0 and error_of(killer.ask("SCRIPT", "KILL")).startswith("NOTBUSY")


def test_full_bucket_rejects_a_write_in_all_shards(cluster):
    wire = create(cluster, "full", f"max_bytes={MIB}", "eviction=noeviction")()
    ballast = (f"{{{B}}}{number}" for number in range(1000))
    assert any(error_of(wire.ask("SET", key, "v" * 20_000)).startswith("OOM") for key in ballast)
    # The large shard comes first, last, and between the others.
    for keys in ([A, B], [B, C], KEYS):
        assert error_of(wire.ask("MSET", *pairs(keys, 1))).startswith("OOM")
        assert "OOM" in error_of(wire.ask("EVAL", TRANSFER, 2, *keys[:2], 1))
        assert "OOM" in error_of(pipelined(wire, ["MULTI"], *(["SET", key, 1] for key in keys), ["EXEC"])[-1])
        assert wire.ask("EXISTS", *KEYS) == 0
    assert wire.ask("DEL", A, *(f"{{{B}}}{number}" for number in range(20))) == 20
    wait_until("the bucket has room", lambda: wire.ask("MSET", *pairs(KEYS, 1)) == OK)


def test_eviction_keeps_the_limit_and_the_keys_in_use(cluster):
    wire = create(cluster, "evicting", f"max_bytes={MIB}", "eviction=allkeys-lru")()
    assert wire.ask("MSET", *pairs(KEYS, "hot")) == OK
    for turn in range(80):
        assert wire.ask("MSET", *pairs(spread(f"cold{turn}"), "v" * 4000)) == OK
        assert wire.ask("MGET", *KEYS) == [b"hot"] * SHARDS
    wait_until("the keys fit", lambda: (wire.ask("DBSIZE") - SHARDS) * 4000 <= MIB)
    assert wire.ask("DBSIZE") > 150


@pytest.mark.parametrize(
    ("kind", "eviction"), [("list", "allkeys-lru"), ("list", "noeviction"), ("string", "allkeys-lru")]
)
def test_rename_needs_no_room_under_the_limit(cluster, kind, eviction):
    connect = create(cluster, f"moving-{kind}-{eviction}", "max_bytes=8MiB", f"eviction={eviction}")
    wire, other, small = connect(0), connect(1), spread("small")
    assert wire.ask("MSET", *pairs(small, 1)) == OK
    wire.ask(*(["RPUSH", A, *[bytes(1000)] * 6000] if kind == "list" else ["SET", A, bytes(6_000_000)]))

    def write():
        for key in small:
            assert other.ask("INCR", key) > 1

    with repeating(write):
        assert [wire.ask("RENAME", A, B), wire.ask("RENAME", B, C)] == [OK, OK]
        wait_until("the shards have reported", lambda: used_memory(wire) > 6_000_000)
    assert [wire.ask("EXISTS", C), wire.ask("DBSIZE")] == [1, SHARDS + 1]


def test_death_of_the_clients_node_leaves_no_lock_and_no_half_transaction(fresh):
    connect = create(fresh, "orphans")
    groups = [spread(f"group{index}") for index in range(6)]
    acknowledged = [0] * len(groups)

    def count(index, wire):
        with contextlib.suppress(OSError):
            while True:
                reply = multi(wire, *(["INCR", key] for key in groups[index]))
                assert reply == [acknowledged[index] + 1] * SHARDS
                acknowledged[index] += 1

    def settle(keys):
        # Each key alone must become writable, without the help of another transaction.
        for key in keys:
            wait_until(f"{key} is writable", lambda key=key: not error_of(survivor.ask("APPEND", key, "")))
        return {int(survivor.ask("GET", key)) for key in keys}

    for victim, node in enumerate(fresh.nodes[:2]):
        goal = max(acknowledged) + 5
        with ThreadPoolExecutor(len(groups)) as pool:
            clients = [pool.submit(count, index, connect(victim)) for index in range(len(groups))]
            try:
                wait_until("all clients write", lambda goal=goal: min(acknowledged) >= goal)
            finally:
                node.kill()
                for client in clients:
                    client.result()
        survivor = connect(2)
        for index, keys in enumerate(groups):
            values = settle(keys)
            assert values in ({acknowledged[index]}, {acknowledged[index] + 1})
            acknowledged[index] = values.pop()
        node.start()
        strong.wait_until_whole(fresh)


@pytest.mark.parametrize("command", ["RENAME", "COPY"])
def test_space_of_a_trim_returns_although_a_transaction_follows_it(cluster, command):
    name = f"trimmed-{command.lower()}"
    wire = create(cluster, name)()
    # These keys keep the GC scan from finding the pages by chance.
    assert wire.ask("MSET", *pairs([f"other:{number}" for number in range(10_000)], 1)) == OK
    for _ in range(12):
        wire.ask("RPUSH", A, *[bytes(500)] * 2000)
    assert [wire.ask("LTRIM", A, -2000, -1), wire.ask(command, A, B)] in ([OK, OK], [OK, 1])
    size = lambda: sum(shard["bytes"] for shard in strong.bucket(cluster.nodes[0], name)["shards"])
    wait_until("the pages are freed", lambda: size() < 4 * MIB)
    assert wire.ask("LRANGE", B, 0, -1) == [bytes(500)] * 2000

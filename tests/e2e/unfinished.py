"""Data directories in the middle of work that the next release must take over, and the program that writes them.

    SLIPRING_BINARY=BINARY python tests/e2e/unfinished.py RELEASE [OMITTED CASE]...

packs them into `tests/formats/unfinished/RELEASE.tar.xz`. As in `releases.py`, each case has the model of its data.

| case | state of its killed nodes |
|---|---|
| `held` | the upgrade is held, and the buckets have every kind of data |
| `migrating` | a shard has moved some of its pages away from their keys. Only 0.1.4 can write this case |
| `prepared` | two transactions across shards are prepared, and one of them is decided |
"""

import itertools
import pathlib
import signal
import sys
import tempfile
import time

from redis.crc import key_slot

import stored_keys
import strong
from conftest import freeze, slipring, wait_until
from formats import ARCHIVES, compress, start
from operated import metric
from releases import UNFINISHED_CASES, WAL, Case, contains, save, write_and_flush, write_to_wal
from stored_keys import LARGE, SMALL, Keys, connect
from stored_services import Grown

UNFINISHED = ARCHIVES / "unfinished"
SLOTS = 16_384
SHARDS = 8
# The lists that make a migration long enough to interrupt it.
LISTS = [f"jobs:{number}" for number in range(8)]
LIST_ELEMENTS = 3000
# The time in which a node answers the messages that have waited for it.
STEP_S = 0.08


def start_held(case):
    for node in case.nodes:
        node.environment["SLIPRING_HOLD_UPGRADE"] = "true"
        start([node])
    wait_until("nothing moves", lambda: not strong.status(case.nodes[0])["moving"])


def write_held(case):
    start_held(case)
    case.fill(case.nodes[0], omitted=(Grown,))
    write_and_flush(case)
    write_to_wal(case)
    case.check(case.nodes[1])


def write_migrating(case):
    start_held(case)
    first = case.nodes[0]
    strong.create(case, "strong")
    keys = case.keys(first, "strong")
    stored_keys.fill(keys, "small", SMALL, True)
    stored_keys.fill(keys, "large", LARGE, True)
    stored_keys.fill_pages(keys, "small")
    for key in LISTS:
        keys.rpush(key, [f"{number:.>1000}" for number in range(LIST_ELEMENTS)])
    case.check(first)
    leader = strong.leader(case, "strong")
    slipring("upgrade", "finish", node=first)
    total = len(LISTS) * LIST_ELEMENTS * 1000
    while metric(leader, "shard_migrated_bytes_total") < total / 5:
        pass
    freeze(leader.process)
    case.kill()


def key_in(shard, prefix):
    keys = (f"{prefix}:{number}" for number in itertools.count())
    return next(key for key in keys if key_slot(key.encode()) * SHARDS // SLOTS == shard)


def begin_transaction(node, model, name, shards):
    """Sends a transaction that writes a string and a list in each shard. Returns its connection, and the number of replies."""
    transaction = connect(node, "sharded").pipeline()
    keys = Keys(transaction, model)
    for shard in shards:
        keys.set(key_in(shard, name), f"{name} in shard {shard}")
        keys.rpush(key_in(shard, f"{name}:list"), [name])
    commands = [["MULTI"], *(arguments for arguments, _ in transaction.command_stack), ["EXEC"]]
    link = connect(node, "sharded").connection_pool.get_connection("MULTI")
    link.send_packed_command(link.pack_commands(commands))
    return link, len(commands)


def write_prepared(case):
    """Lets two leaders run in turns, so that each transaction stops between its steps.

    The lowest shard of a transaction logs the decision. The first leader has that of `decided`, and the second leader that of
    `open`. The third node coordinates both, and its WAL shows their steps.
    """
    for node in case.nodes:
        start([node])
    strong.create(case, "sharded", f"shards={SHARDS}")
    wait_until("nothing moves", lambda: not strong.status(case.nodes[0])["moving"])
    keys = case.keys(case.nodes[0], "sharded")
    stored_keys.fill(keys, "small", SMALL, True)
    for shard, name in itertools.product(range(SHARDS), ("decided", "open")):
        keys.set(key_in(shard, name), "old")
        keys.rpush(key_in(shard, f"{name}:list"), ["old"])
    strong.let_leaders_settle()
    leaders = [strong.leader(case, "sharded", shard) for shard in range(SHARDS)]
    low, middle, high = next(
        shards
        for shards in itertools.combinations(range(SHARDS), 3)
        if leaders[shards[0]] is leaders[shards[2]] is not leaders[shards[1]]
    )
    first, second = leaders[low], leaders[middle]
    [coordinator] = [node for node in case.nodes if node not in (first, second)]

    def let_run(running, paused):
        freeze(paused.process)
        running.process.send_signal(signal.SIGCONT)

    freeze(second.process)
    link, replies = begin_transaction(coordinator, keys.model, "decided", (low, middle))
    _unanswered = begin_transaction(coordinator, {}, "open", (middle, high))
    # Nothing shows when a leader has taken its locks. If it has not, a later check fails.
    time.sleep(STEP_S)
    let_run(second, first)
    time.sleep(STEP_S)
    let_run(first, second)
    assert [link.read_response() for _ in range(replies)][-1] == ["OK", 2, "OK", 2]
    time.sleep(STEP_S)
    case.kill()
    logged = [f"decided in shard {low}", f"decided in shard {middle}", f"open in shard {high}"]
    assert all(contains(coordinator, WAL, text) for text in logged)
    assert not any(contains(node, WAL, f"open in shard {middle}") for node in case.nodes)


WRITERS = {"held": write_held, "migrating": write_migrating, "prepared": write_prepared}


def pack(release, *omitted):
    archive = UNFINISHED / f"{release}.tar.xz"
    assert not archive.exists(), "the archive of a release never changes"
    names = [name for name in UNFINISHED_CASES if name not in omitted]
    with tempfile.TemporaryDirectory() as parent:
        for name in names:
            folder = pathlib.Path(parent, name)
            folder.mkdir()
            with Case(folder) as case:
                WRITERS[name](case)
            save(case.expected, folder / "expected.json")
        compress(parent, names, archive)


if __name__ == "__main__":
    pack(*sys.argv[1:])

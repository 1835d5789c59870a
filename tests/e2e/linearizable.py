"""Histories of redis-py, HTTP and gRPC on a strong bucket, under kills, pauses and cuts, before two checkers.

`cargo xtask histories` builds the checkers and runs this file. The last history stays in target/histories.
"""

import collections
import concurrent.futures
import functools
import itertools
import json
import os
import random
import subprocess
import threading

import pytest

import strong
from conftest import COMMAND_TIMEOUT, ROOT, slipring, wait_until
from cutting import CuttableCluster
from recording import FREE, LATE_US, LEASE_MS, PROTOCOLS, History, Key, clock_operations, kind_of, now
from strong_faults import FAULTS

CHECKERS = {"simulator": [os.environ["SLIPRING_CHECKER"], "strong"], "porcupine": [os.environ["SLIPRING_PORCUPINE"]]}
BUCKET = "strong"
SHARDS = 4
KEPT = ROOT / "target" / "histories" / "history.jsonl"
# Each round has every fault once. In every second one, the leaders have leases.
ROUNDS = int(os.environ.get("SLIPRING_ROUNDS", "2"))
# Writers wait longer than a node does. Readers give up early, so a paused leader finds recent reads when it continues.
WRITER_TIMEOUT, READER_TIMEOUT = 3, 0.7
# The acknowledged writes between two faults.
WRITES_BETWEEN = 50

checkers = pytest.mark.parametrize("checker", CHECKERS)


def is_acknowledged_write(operation):
    return operation["call"] != "get" and "end" in operation and operation.get("done", True)


def inject_faults(cluster, history, workers):
    def wait_for_writes():
        since = len(history.operations)

        def are_enough():
            for worker in workers:
                if worker.done():
                    worker.result()
            return sum(map(is_acknowledged_write, history.operations[since:])) >= WRITES_BETWEEN

        wait_until("writes succeed", are_enough)

    wait_for_writes()
    for number in range(ROUNDS):
        strong.wait_until_whole(cluster)
        slipring(
            "bucket", "set", BUCKET, "--set", f"reads={'lease' if number % 2 else 'quorum'}", node=cluster.nodes[0]
        )
        for name in random.sample(list(FAULTS), len(FAULTS)):
            strong.wait_until_whole(cluster)
            leader = strong.leader(cluster, BUCKET, random.randrange(SHARDS))
            followers = random.sample([node for node in cluster.nodes if node is not leader], 2)
            print(f"{now()}: {name}; node {leader.index} leads, and the first follower is {followers[0].index}")
            FAULTS[name](cluster, leader, *followers)
            wait_for_writes()


def record(cluster, history):
    """Each node has a writer and a reader of each protocol. A reader is never stuck in a write on an old leader."""
    bucket = {"name": BUCKET, "number": strong.create(cluster, BUCKET, f"shards={SHARDS}")}
    stop = threading.Event()
    clients = {
        (f"{protocol}-{role}-{node.index}", role == "reader"): connect(node, bucket, timeout)
        for node in cluster.nodes
        for protocol, connect in PROTOCOLS.items()
        for role, timeout in (("writer", WRITER_TIMEOUT), ("reader", READER_TIMEOUT))
    }
    with concurrent.futures.ThreadPoolExecutor(len(clients)) as pool:
        workers = [pool.submit(history.work, name, one, reads, stop) for (name, reads), one in clients.items()]
        try:
            inject_faults(cluster, history, workers)
        finally:
            stop.set()
    for worker in workers:
        worker.result()
    # The last reads show the loss of a write to a key that was no longer in use.
    for key in {operation["key"] for operation in history.operations}:
        (name, _), client = random.choice(list(clients.items()))
        wait_until(f"{key} is read", functools.partial(history.perform, name, client, Key(key), "get"))
    for client in clients.values():
        client.close()
    strong.wait_until_whole(cluster)
    assert sum(shard["revision"] > 0 for shard in strong.bucket(cluster.nodes[0], BUCKET)["shards"]) == SHARDS


@pytest.fixture(scope="module")
def operations():
    cluster, history = CuttableCluster(3), History()
    try:
        record(cluster, history)
        for node in cluster.nodes:
            assert "panicked at" not in node.log.read_text(errors="replace"), node.tail()
    finally:
        cluster.close()
        KEPT.parent.mkdir(parents=True, exist_ok=True)
        write(KEPT, history.operations)
    return sorted(history.operations, key=lambda operation: operation["start"])


def write(path, operations):
    lines = [*operations, *clock_operations(operations)]
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))


def objections(checker, operations, folder):
    """The verdicts of a checker on the keys that it does not accept."""
    path = folder / "history.jsonl"
    write(path, operations)
    done = subprocess.run(
        [*CHECKERS[checker], path], stdout=subprocess.PIPE, text=True, timeout=COMMAND_TIMEOUT, check=True
    )
    verdicts = dict(line.split() for line in done.stdout.splitlines())
    assert set(verdicts) == {operation["key"] for operation in operations}
    return {key: verdict for key, verdict in verdicts.items() if verdict != "linearizable"}


def test_history_has_every_answer_of_every_protocol(operations, record_property):
    answered = [operation for operation in operations if "end" in operation]
    kinds = collections.defaultdict(set)
    for operation in answered:
        kinds[operation["client"].split("-")[0]].add((operation["call"], operation.get("done")))
    wanted = {(call, None) for call in ("get", "set", "add")}
    wanted |= {(call, done) for call in ("delete", "cas") for done in (True, False)}
    assert kinds == dict.fromkeys(PROTOCOLS, wanted)
    unknown = sum(operation["call"] != "get" and "end" not in operation for operation in operations)
    assert unknown > 0, "no fault has hit a write"
    writes, faults = sum(map(is_acknowledged_write, operations)), ROUNDS * len(FAULTS)
    record_property("figure", f"history: {faults} faults, {len(answered)} answers, {writes} writes, {unknown} open")


def test_history_has_transactions_and_leases_of_every_protocol(operations):
    found = {
        (operation["client"].split("-")[0], kind_of(operation["key"]), operation["done"])
        for operation in operations
        if operation["call"] == "cas" and "end" in operation
    }
    assert found == set(itertools.product(PROTOCOLS, ("register", "group", "lease"), (True, False)))


@checkers
def test_history_is_linearizable(operations, checker, tmp_path):
    assert objections(checker, operations, tmp_path) == {}, f"the history is in {KEPT}"


def in_sequence(operations, *conditions):
    """Answered operations on one key that meet the conditions. Each has ended before the next one begins."""
    found = collections.defaultdict(list)
    for operation in operations[len(operations) // 2 :]:
        chain = found[operation["key"]]
        is_later = not chain or chain[-1]["end"] < operation["start"]
        if "end" in operation and is_later and conditions[len(chain)](operation):
            chain.append(operation)
            if len(chain) == len(conditions):
                return chain
    raise AssertionError("the history has no such operations")


def calls(call):
    return lambda operation: operation["call"] == call


def stale_read(operations):
    old, _, read = in_sequence(operations, calls("set"), calls("set"), calls("get"))
    return read, {"seen": old["value"]}


def lost_increment(operations):
    increment, read = in_sequence(operations, calls("add"), calls("get"))
    return read, {"seen": str(int(increment["seen"]) - increment["delta"])}


def two_winners(operations):
    def replaces(operation):
        return operation["call"] == "cas" and operation["done"] and operation["expected"] not in (None, FREE)

    first, second = in_sequence(operations, replaces, replaces)
    return second, {"expected": first["expected"]}


def lost_transaction(operations):
    return stale_read([operation for operation in operations if kind_of(operation["key"]) == "group"])


def acquires(operation):
    return "ttl_ms" in operation and operation["done"]


def early_expiry(operations):
    first, second = in_sequence(operations, acquires, acquires)
    return first, {"ttl_ms": (second["end"] - first["start"]) // 1000 + 100}


def missed_expiry(operations):
    lease, read = in_sequence(operations, acquires, calls("get"))
    start = lease["end"] + max(LEASE_MS) * 1000 + LATE_US + 1
    return read, {"seen": lease["value"], "start": start, "end": start + 1}


@checkers
@pytest.mark.parametrize(
    "plant", [stale_read, lost_increment, two_winners, lost_transaction, early_expiry, missed_expiry]
)
def test_one_wrong_operation_is_rejected(operations, checker, plant, tmp_path):
    victim, change = plant(operations)
    wrong = [{**one, **change} if one is victim else one for one in operations if one["key"] == victim["key"]]
    assert objections(checker, wrong, tmp_path) == {victim["key"]: "broken"}


@checkers
def test_open_write_takes_effect_once_or_never(checker, tmp_path):
    reads = {"never": [None, None], "late": [None, "a"], "undone": ["a", None]}
    history = [{"key": key, "call": "set", "value": "a", "start": 1} for key in reads]
    reads |= {"counter-once": [None, "5"], "counter-twice": ["5", "10"]}
    history += [{"key": key, "call": "add", "delta": 5, "start": 1} for key in reads if key.startswith("counter")]
    for key, values in reads.items():
        for start, seen in zip((10, 20), values, strict=True):
            history.append({"key": key, "call": "get", "seen": seen, "start": start, "end": start + 1})
    assert objections(checker, history, tmp_path) == {"undone": "broken", "counter-twice": "broken"}

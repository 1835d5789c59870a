"""Each row of the command table has the reply and the side effects of Redis 7.4, wherever the command runs.

`rejection` contains the exceptions, all of which the manual lists.
"""

import functools
import re
from contextlib import closing

import pytest

import strong
from command_cases import CASES, LATER, STRONG_ONLY, WITHOUT_PEER
from command_effects import FORMS, Server
from conftest import Cluster
from sources import servers
from wire import Wire

# A standalone Redis has no such commands. Redis Cluster lets scripts call them, except `CLUSTER RESET`.
OF_CLUSTER = {"CLUSTER", "ASKING", "READONLY", "READWRITE"}


@pytest.fixture(scope="module")
def cluster():
    """One node, with a time limit for a slow machine."""
    cluster = Cluster(1, ("--request-timeout-ms", "30000"))
    yield cluster
    cluster.close()


@pytest.fixture(scope="module")
def databases(cluster):
    return {"quorum": 0, "cache": 1, "strong": strong.create(cluster, "strong")}


@pytest.fixture(scope="module")
def peers(redis_7_4, tmp_path_factory):
    """The cases for each real server, by its port."""
    for start in servers(tmp_path_factory.mktemp("peers")):
        later = {start(name).port: tuple(cases) for name, cases in LATER.items()}
        yield later | {redis_7_4: tuple(words for words in CASES if all(words not in own for own in later.values()))}


def test_each_row_has_a_case(cluster):
    with closing(Wire(cluster.nodes[0].redis_port)) as wire:
        rows = {name.decode() for name in wire.ask("COMMAND", "LIST")}
    covered = {"|".join(words[:length]).lower() for words in CASES for length in (1, 2)}
    assert len(rows) > 300
    assert rows - covered == set(), "add these to command_cases.py"


@functools.cache
def effects_in_redis(port, cases, form, is_observed):
    with closing(Server(port, 0, is_observed)) as server:
        return {words: server.run(words, form) for words in cases if words not in WITHOUT_PEER}


def rejection(words, form, kind):
    """A part of the error, if a node rejects a case that Redis runs."""
    name = words[0]
    if form == "script":
        is_of_cluster = name in OF_CLUSTER and words != ("CLUSTER", "RESET")
        leaves_bucket = name in ("MOVE", "SWAPDB") or (name == "SELECT" and kind != "quorum")
        needs_one_shard = name in ("FLUSHDB", "FLUSHALL") and kind != "strong"
        if leaves_bucket or needs_one_shard or (words in WITHOUT_PEER and not is_of_cluster):
            return "from script"
        if kind != "strong" and (name in ("KEYS", "SCAN", "RANDOMKEY", "DBSIZE") or "KEYSINSLOT" in " ".join(words)):
            return "only the keys that it declares"
        # These never block in a script, so they need no strong bucket.
        if name.startswith("BZ"):
            return None
    if form == "multi" and name.startswith(("SLIPRING.", "SYNC")):
        return "not allowed inside a transaction"
    return "strong" if kind != "strong" and words in STRONG_ONLY else None


def differences(server, words, form, kind, in_redis):
    """Each aspect of a case that differs, with the found and the expected value."""
    found = server.run(words, form)
    error = rejection(words, form, kind)
    if error and not (in_redis and re.search("from script|inside MULTI", in_redis["error"])):
        if error not in found["error"]:
            return {"error": (found["error"], error)}
        # An unknown command on the same keys shows the state after no effect.
        unknown = server.run(("NOSUCH", *words[1:]), form)
        expected = {aspect: unknown.get(aspect) for aspect in ("data", "events", "invalidated")}
    elif words in WITHOUT_PEER:
        direct = server.run(words, "direct")["reply"]
        # A script calls its commands with RESP2, which has no verbatim strings.
        expected = {"reply": "bytes" if (form, direct) == ("script", "=") else direct}
    else:
        expected = in_redis
    # The reply contains the error, where its text must be equal.
    aspects = expected.keys() - {"error"}
    return {aspect: (found[aspect], expected[aspect]) for aspect in aspects if found.get(aspect) != expected[aspect]}


@pytest.mark.parametrize("kind", ["quorum", "cache", "strong"])
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("is_observed", [True, False], ids=["observed", "plain"])
def test_each_case_has_the_effects_of_redis(cluster, databases, peers, is_observed, form, kind):
    in_redis = {}
    for port, cases in peers.items():
        in_redis |= effects_in_redis(port, cases, form, is_observed)
    lines = []
    with closing(Server(cluster.nodes[0].redis_port, databases[kind], is_observed)) as server:
        for words in CASES:
            for aspect, (found, expected) in differences(server, words, form, kind, in_redis.get(words)).items():
                lines.append(f"{' '.join(words)}: {aspect}: {found}, expected {expected}")
    if lines:
        pytest.fail("\n".join(lines), pytrace=False)

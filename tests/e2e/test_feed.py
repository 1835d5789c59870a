"""Watches, audit logs and the archive go on through the splits of their bucket."""

import itertools
import json
import random
import time

import pytest
from test_shard_splits import BALLAST, create

import audit_logs
import strong
from backups import backup, running
from conftest import http, slipring, wait_until
from purging import client
from test_across_shards import KEYS, pairs, repeating
from test_watch import Command, changes, events, followed
from wire import OK

pytestmark = pytest.mark.feature_67


def now_ms():
    return time.time_ns() // 1_000_000


class Rounds:
    """Gives one key in each shard the next number, all at once. Notes when each write began and ended."""

    def __init__(self, wire):
        self.wire, self.times = wire, []

    def write(self):
        began = now_ms()
        assert self.wire.ask("MSET", *pairs(KEYS, len(self.times) + 1)) == OK
        self.times.append((began, now_ms()))
        time.sleep(0.05)

    def by_key(self):
        return {key: [str(number + 1) for number in range(len(self.times))] for key in KEYS}

    def possible_at(self, moment):
        # The clock of a shard may differ a little from that of the test.
        first = sum(ended < moment - 100 for _, ended in self.times)
        return range(first, sum(began <= moment + 100 for began, _ in self.times) + 1)


def values_by_key(seen):
    return {key: [one["value"] for one in seen if one.get("key") == key] for key in KEYS}


def covered_until(target, backup_id):
    """The last moment of the bucket `fed` that a backup leads to. Other buckets and later backups may be ahead."""
    (taken,) = [one for one in backup("list", target)["backups"] if one["id"] == backup_id]
    return max((cover["until_ms"] for cover in taken["covers"] or [] if cover["bucket"] == "fed"), default=0)


def check_feeds(tmp_path, shards, moments):
    target = tmp_path / "backups"
    target.mkdir()
    with running(3) as cluster, running(1) as other:
        node, rounds = cluster.nodes[1], Rounds(create(cluster, "fed")())
        slipring("log", "enable", "--bucket", "fed", "--values", node=node)
        backup("schedule", target, "--every", "1h", node=node)
        wait_until("a backup ends", lambda: backup("status", node=node)["last"])
        first_backup = backup("list", target)["backups"][0]["id"]
        with followed(node, "fed/key?prefix=true") as take:
            with repeating(rounds.write):
                strong.split(cluster, "fed", shards)
            seen = take(len(rounds.times) * len(KEYS))
        assert values_by_key(seen) == rounds.by_key()
        assert "cursor" not in seen[0] and len(seen[-1]["cursor"].split(".")) == shards

        slipring("log", "disable", "--bucket", "fed", node=node)
        logged = audit_logs.events(node, "_bucket.fed", type="end")
        assert values_by_key(logged) == rounds.by_key()
        assert [len(one["revisions"]) for one in logged if one["type"] in ("begin", "split", "gap")] == [
            1 << splits for splits in range(shards.bit_length())
        ]
        history = slipring("history", KEYS[-1], "--bucket", "fed", "--json", node=node).stdout.splitlines()
        assert values_by_key(list(map(json.loads, history)))[KEYS[-1]] == rounds.by_key()[KEYS[-1]]

        began, ended = rounds.times[1][1] + 100, rounds.times[-1][1]
        wait_until("the logs after the first backup have it", lambda: covered_until(target, first_backup) >= ended)
        backup("verify", target)
        just_after_splits = [one["at_ms"] for one in logged if one["type"] == "split"]
        at_random = random.Random(shards).sample(range(began, ended), moments)
        for index, moment in enumerate([*just_after_splits, *at_random, ended]):
            # The first backup is older than all splits, so only the archive can lead from it to the moment.
            choice = ["--backup", first_backup, "--at", moment]
            backup("restore", target, "--bucket", "fed", "--as", f"at-{index}", *choice, node=other.nodes[0])
            restored = client(other.nodes[0], f"at-{index}")
            (number,) = set(restored.mget(KEYS))
            assert int(number) in rounds.possible_at(moment)
            assert restored.dbsize() == len(BALLAST) + len(KEYS)


def test_all_readers_go_on_through_a_split(tmp_path):
    check_feeds(tmp_path, shards=2, moments=1)


def test_fifty_moments_around_three_splits_restore(tmp_path):
    check_feeds(tmp_path, shards=8, moments=50)


def test_watch_continues_from_before_a_split(cluster, tmp_path):
    wire, node = create(cluster, "resumed")(), cluster.nodes[1]
    with events(node, "resumed/key?prefix=true") as stream:
        before = next(stream)["revision"]
    # The parent's log has only the edits of this string, and its half goes on changing the stored one.
    lengths = (300 * count for count in itertools.count(1))
    append = lambda: wire.ask("APPEND", KEYS[-1], "x" * 300) == next(lengths)
    assert append() and append() and wire.ask("SET", KEYS[0], "low") == OK
    slipring("bucket", "set", "resumed", "--set", "shards=auto", "--set", "shard_bytes=200KiB", node=node)
    with Command(tmp_path, node, "key", "--prefix", "--bucket", "resumed") as command:
        wait_until("it has split", lambda: len(strong.bucket(node, "resumed")["shards"]) == 2)
        assert append()
        expected = {KEYS[0]: ["low"], KEYS[-1]: ["x" * 300, "x" * 600, "x" * 900]}
        for place in (f"after={before}", f"cursor={before}"):
            with events(cluster.nodes[2], f"resumed/key?prefix=true&{place}") as stream:
                seen = changes(stream, 4)
            assert values_by_key(seen) == {key: [] for key in KEYS} | expected
        assert len(command.lines(1)) == 1
    with events(node, "resumed/key?prefix=true", {"Last-Event-ID": seen[-1]["cursor"]}) as stream:
        assert wire.ask("SET", KEYS[0], "last") == OK
        assert changes(stream, 1)[0]["value"] == "last"
    status, body, _ = http(node, "GET", f"/v1/watch/resumed/key?prefix=true&after={before + 10_000}")
    assert status == 409 and "cursor" in json.loads(body)["error"]["message"]
    status, body, _ = http(node, "GET", "/v1/watch/resumed/key?prefix=true&shard=0", "--max-time", "10")
    assert status == 400 and "leave the shard out" in json.loads(body)["error"]["message"]

    # A client that has stalled until the parent's log is gone must hear of its gap.
    wait_until("the split has ended", lambda: not strong.bucket(node, "resumed")["is_splitting"])
    expected[KEYS[0]].append("last")

    def error_of_late_watch():
        with events(node, f"resumed/key?prefix=true&cursor={before}") as stream:
            seen = changes(stream, 5)
        for key, values in expected.items():
            got = values_by_key(seen)[key]
            assert got == values[: len(got)], "a change is missing"
        return seen[-1].get("error")

    error = wait_until("the parent's log is gone", error_of_late_watch)
    assert error["kind"] == "conflict" and "read the keys again" in error["message"]

"""Backups and restores while the cluster changes: moves, a new leader, a hung volume, and other clusters."""

import os
import pathlib
import time

import pytest

from backups import backup, contents, running, write
from conftest import slipring, wait_until
from operated import metric
from purging import client, create, described, wait_until_purged
from regions import regions
from test_backup import Writers, fill_with_all_types, random_values
from test_global import prepare, spread

pytestmark = pytest.mark.feature_69


def test_backup_during_moves_has_every_acknowledged_write(tmp_path):
    with running(3) as source:
        first, ballast, backups = source.nodes[0], random_values(6000, 2048), []
        create(source.nodes, "bank", "--preset", "strong")
        for name in ("default", "bank"):
            write(client(first, name), ballast)
        writers = Writers(source.nodes)
        try:
            wait_until("both write", lambda: writers.acknowledged and writers.transfers)
            new, id_ = source.join(), source.status()["node"]
            # The drain moves the shard too, and lets a node remove copies that a backup may be reading.
            slipring("drain", id_, node=new)
            wait_until("partitions move", lambda: source.status()["moving"])
            while source.status()["moving"]:
                before = (list(writers.acknowledged), list(writers.transfers))
                taken = backup("create", tmp_path, "--full", node=(new, first)[len(backups) % 2])
                backups.append((taken["id"], before))
            source.wait_until_whole()
        finally:
            writers.stop()
        assert backups and not writers.failures
    with running(1) as target:
        node = target.nodes[0]
        for number, (identity, (written, transfers)) in enumerate([*backups[:2], *backups[2:][-2:]]):
            for name in ("default", "bank"):
                backup(
                    "restore", tmp_path, "--backup", identity, "--bucket", name, "--as", f"{name}{number}", node=node
                )
            values, bank = client(node, f"default{number}"), client(node, f"bank{number}")
            assert values.mget([f"written:{key}" for key in written]) == [b"%d" % key for key in written]
            assert all(contents(bucket).items() >= expected(ballast) for bucket in (values, bank))
            assert set(transfers) <= {int(line.split()[0]) for line in bank.lrange("journal", 0, -1)}
            assert sum(int(value or 0) for value in bank.mget([f"account:{key}" for key in range(200)])) == 0


def expected(strings):
    return {key.encode(): (b"string", -1, value) for key, value in strings.items()}.items()


def test_restored_global_bucket_reaches_the_other_cluster(tmp_path):
    with regions(1, 1, prepare=prepare) as members:
        a, b = (member.node for member in members)
        ours, theirs = spread(members, "world")
        fill_with_all_types(theirs, False)
        saved = contents(theirs)
        wait_until("both are equal", lambda: ours.dbsize() == len(saved) and contents(ours) == saved)
        backup("create", tmp_path, node=a)

        def wait_for(name, state):
            for node in (a, b):
                bucket = client(node, name)
                wait_until(f"{name} is whole", lambda it=bucket: it.dbsize() == len(state) and contents(it) == state)

        backup("restore", tmp_path, "--bucket", "world", "--as", "beside", node=a)
        wait_for("beside", saved)
        assert described(b, "beside")["policy"]["scope"] == "global"

        # The floors of the purge have passed the saved writes, so a restore must give them new times.
        theirs.delete(*saved)
        wait_until_purged([a, b], "hash", "counter", bucket="world")
        backup("restore", tmp_path, "--bucket", "world", node=a)
        wait_for("world", saved)
        assert ours.incr("counter") >= 43 and theirs.incr("counter") >= 43
        wait_until("both increments count once", lambda: ours.get("counter") == theirs.get("counter") == b"44")
    with running(1) as alone:
        backup("restore", tmp_path, node=alone.nodes[0])
        assert contents(client(alone.nodes[0], "world")) == saved


def test_next_leader_continues_the_schedule(tmp_path):
    with running(3, "--membership", "local") as cluster:
        cluster.wait_until_three_vote()
        ballast = random_values(3000, 4096)
        write(client(cluster.nodes[0]), ballast)
        ids = [cluster.status(index)["node"] for index in range(3)]
        leader = cluster.nodes[ids.index(wait_until("one leads", lambda: cluster.status()["layout_leader"]))]
        other = next(node for node in cluster.nodes if node is not leader)
        backup("schedule", tmp_path, "--every", "1h", node=other)
        wait_until("it runs", lambda: list(tmp_path.glob("unfinished/2*")) or list(tmp_path.glob("manifests/2*")))
        leader.kill()
        last = wait_until("a backup ends", lambda: backup("status", node=other)["last"])
        wait_until("no unfinished backup is left", lambda: not backup("list", tmp_path)["unfinished"])
        assert last["id"] in backup("verify", tmp_path)["good"] and metric(other, "backup_failing") == 0

        leader.start()
        client(other).set("later", "v")
        backup("schedule", tmp_path, "--every", "1s", node=leader)
        count = len(backup("list", tmp_path)["backups"])
        wait_until("increments follow", lambda: len(backup("list", tmp_path)["backups"]) >= count + 2)
        backup("schedule", "--off", node=other)
        assert len({taken["chain"] for taken in backup("list", tmp_path)["backups"]}) == 1
    with running(1) as target:
        backup("restore", tmp_path, node=target.nodes[0])
        assert contents(client(target.nodes[0])).items() == expected(ballast | {"later": b"v"})


def test_hung_schedule_fails_and_recovers(tmp_path):
    """A pipe without a writer holds its reader, as a hung volume does."""
    key = tmp_path / "key"
    key.write_text("ab" * 32)
    os.mkfifo(tmp_path / "pipe")
    with running(1) as cluster:
        node = cluster.nodes[0]
        failure = lambda: (backup("status", node=node)["failure"] or {}).get("message", "")
        backup("schedule", tmp_path, "--every", "1s", "--key-file", key, node=node)
        (tmp_path / "pipe").rename(key)
        wait_until("it fails", lambda: metric(node, "backup_failing") == 1 or time.sleep(1))
        wait_until("no second thread begins", lambda: "still hangs" in failure())
        assert "no progress for 60s" in node.log.read_text()
        names = [path.read_text() for path in pathlib.Path(f"/proc/{node.process.pid}/task").glob("*/comm")]
        assert names.count("backup\n") == 1
        with key.open("w"):
            key.unlink()
            key.write_text("ab" * 32)
        wait_until("a backup succeeds", lambda: not failure())
        assert backup("verify", tmp_path, "--key-file", key)["good"]

"""A backup of a bucket with several shards contains all writes of a transaction, or none."""

import random
import time

import pytest

from backups import backup, running
from conftest import slipring, wait_until
from purging import client
from test_across_shards import SHARDS, TRANSFER, create, multi, pairs, repeating, spread
from test_backup_moments import wait_until_covered
from test_rewind import done, rewind
from wire import OK

pytestmark = pytest.mark.feature_69

# Each client has its own accounts. So none waits for a lock, and most moments find a transaction between its phases.
ACCOUNTS = [spread(f"account{index}") for index in range(6)]
BALANCE = 1000


class Bank:
    """The bucket `bank`, whose clients move money between shards."""

    def __init__(self, cluster, spare):
        self.node = cluster.nodes[0]
        # A node of another cluster, which receives the restored buckets.
        self.spare = spare
        self.connect = create(cluster, "bank")
        # The acknowledged transfers of each client. The client also stores that number, as a part of each transfer.
        self.transfers = [0] * len(ACCOUNTS)
        for index, accounts in enumerate(ACCOUNTS):
            assert self.connect().ask("MSET", *pairs(accounts, BALANCE), f"transfers{index}", 0) == OK

    def teller(self, index):
        wire = self.connect(index)
        chance = random.Random(index)

        def transfer():
            source, target, last = chance.sample(ACCOUNTS[index], 3)
            amount = chance.randrange(1, 100)
            counter = f"transfers{index}"
            if index % 2:
                script = f"redis.call('INCR', '{counter}') {TRANSFER}"
                assert isinstance(wire.ask("EVAL", script, 2, source, target, amount), int)
            else:
                moves = [["DECRBY", source, amount + 1], ["INCRBY", target, amount], ["INCR", last]]
                assert multi(wire, *moves, ["INCR", counter])[-1] == self.transfers[index] + 1
            self.transfers[index] += 1

        return transfer

    def busy(self):
        return repeating(*map(self.teller, range(len(ACCOUNTS))))

    def moment(self):
        """A Unix millisecond after further transfers, and the transfers that were acknowledged well before it."""
        acknowledged = list(self.transfers)
        wait_until(
            "all go on", lambda: all(now >= then + 5 for now, then in zip(self.transfers, acknowledged, strict=True))
        )
        return int(time.time() * 1000), acknowledged

    def audit(self, bucket, acknowledged):
        """Checks the sums in a bucket, and that it contains these transfers and has no locks. Returns its counters."""
        assert [sum(map(int, bucket.mget(accounts))) for accounts in ACCOUNTS] == [BALANCE * SHARDS] * len(ACCOUNTS)
        counters = [int(bucket.get(f"transfers{index}")) for index in range(len(ACCOUNTS))]
        assert all(found >= least for found, least in zip(counters, acknowledged, strict=True)), (
            counters,
            acknowledged,
        )
        assert bucket.dbsize() == (SHARDS + 1) * len(ACCOUNTS)
        assert bucket.mset({key: bucket.get(key) for accounts in ACCOUNTS for key in accounts})
        return counters

    def audit_restore(self, target, acknowledged, *choice):
        backup("restore", target, "--bucket", "bank", "--as", "copy", *choice, node=self.spare)
        counters = self.audit(client(self.spare, "copy"), acknowledged)
        slipring("bucket", "delete", "copy", "--yes", node=self.spare)
        return counters


@pytest.fixture
def bank():
    with running(3) as cluster, running(1) as other:
        yield Bank(cluster, other.nodes[0])


def schedule(bank, target, interval):
    backup("schedule", target, "--every", interval, "--keep", 1000, node=bank.node)
    wait_until("a backup ends", lambda: backup("status", node=bank.node)["last"])


def test_full_and_incremental_backups_keep_the_sum(bank, tmp_path):
    taken = []
    with bank.busy():
        for options in ([], [], [], ["--full"], []):
            _, acknowledged = bank.moment()
            taken.append((backup("create", tmp_path, *options, node=bank.node)["id"], acknowledged))
    assert backup("verify", tmp_path)["problems"] == []
    for name, acknowledged in taken:
        bank.audit_restore(tmp_path, acknowledged, "--backup", name)


def test_backup_has_one_moment_of_all_strong_buckets(tmp_path):
    """The outbox of an entity and its queue are such buckets: with two moments, a restore would lose or repeat messages."""
    names = ["second", "first", "third"]
    with running(1) as cluster, running(1) as other:
        [node], [spare] = cluster.nodes, other.nodes
        for name, shards in zip(names, (1, 1, 2), strict=True):
            slipring("bucket", "create", name, "--preset", "strong", "--set", f"shards={shards}", node=node)
        buckets = [client(node, name) for name in sorted(names)]

        def count():
            for bucket in buckets:
                bucket.incr("count")

        count()
        with repeating(count):
            taken = [backup("create", tmp_path, node=node)["id"] for _ in range(2)]
        for number, backup_id in enumerate(taken):
            counts = []
            for name in sorted(names):
                copy = f"{name}-{number}"
                backup("restore", tmp_path, "--backup", backup_id, "--bucket", name, "--as", copy, node=spare)
                counts.append(int(client(spare, copy).get("count")))
            assert counts[0] >= counts[1] >= counts[2] >= counts[0] - 1, counts


@pytest.mark.parametrize("interval", ["1h", "2s"], ids=["one_backup", "many_backups"])
def test_each_moment_of_the_archive_keeps_the_sum(bank, tmp_path, interval):
    with bank.busy():
        schedule(bank, tmp_path, interval)
        moments = [bank.moment() for _ in range(6)]
        wait_until_covered(moments[-1][0], tmp_path)
        # The logs of the shards end at different entries while clients write.
        bank.audit_restore(tmp_path, moments[-1][1], "--at", "latest")
    counters = [bank.audit_restore(tmp_path, acknowledged, "--at", moment) for moment, acknowledged in moments]
    for history in zip(*counters, strict=True):
        assert list(history) == sorted(history) and history[0] < history[-1]


def test_moments_between_two_backups_keep_the_sum(bank, tmp_path):
    with bank.busy():
        backup("create", tmp_path, node=bank.node)
        moments = [bank.moment() for _ in range(4)]
        backup("create", tmp_path, node=bank.node)
    for moment, acknowledged in moments:
        bank.audit_restore(tmp_path, acknowledged, "--at", moment)


def test_rewind_keeps_the_sum(bank, tmp_path):
    with bank.busy():
        schedule(bank, tmp_path, "2s")
        moments = [bank.moment() for _ in range(2)]
        wait_until_covered(bank.moment()[0], tmp_path)
    for moment, acknowledged in reversed(moments):
        done(rewind(bank.node, "--to", moment, "--yes"))
        counters = bank.audit(client(bank.node, "bank"), acknowledged)
        assert sum(counters) < sum(bank.transfers)
        bank.transfers = counters
        done(rewind(bank.node, "--finish", "--yes"))

"""No sequence of ordinary commands loses data: after each step, clients see what the operator's model says."""

import os

import pytest

from backups import running
from holding_target import Backup
from operator_commands import EXEMPT, administrative_redis_commands, subcommands
from operator_model import Bucket, Model, Moment, changed, differences
from operator_rules import RULED_COMMANDS
from operator_sequences import Operator, play, replay

pytestmark = pytest.mark.feature_69
SEEDS = [int(seed) for seed in os.environ.get("SLIPRING_SEEDS", "1 2 3 4 5 6").split()]
STEPS = int(os.environ.get("SLIPRING_STEPS", "60"))


def play_seed(seed, size, count):
    play(size, lambda run: Operator(run, seed).steps(count), f"seed {seed}")


def offered(*words):
    """The commands that have no subcommands."""
    below = subcommands(*words)
    return {leaf for name in below for leaf in offered(*words, name)} if below else {" ".join(["slipring", *words])}


def test_each_command_has_a_rule_or_a_reason():
    with running(1) as cluster:
        commands = offered() | administrative_redis_commands(cluster.nodes[0])
    listed = [*RULED_COMMANDS, *(command for group in EXEMPT.values() for command in group)]
    assert commands - set(listed) == set(), "add a rule to operator_rules.py, or a reason to operator_commands.py"
    assert set(listed) - commands == set(), "these commands do not exist"
    assert len(listed) == len(set(listed))


def test_model_accepts_only_the_last_backup_before_a_moment():
    backups = [Backup("old", "old", 15, 16, True), Backup("last", "old", 25, 26, True)]
    backups.append(Backup("running", "old", 35, 60, True))
    model = Model(backups, 0)
    model.record({1: Bucket("carts", 2, False, {"s1": "old"})}, 10, 11)
    for at_ms, value in [(20, "last"), (30, "running"), (50, "later")]:
        model.record(changed(model.live, 1, cells={"s1": value}), at_ms, at_ms + 1)
    expected = model.at(Moment(40, model.history[-2].state, 0))
    results = {value: [Bucket("carts", 2, False, {"s1": value})] for value in ("old", "last", "running", "later")}
    results |= {"empty": [Bucket("carts", 2, False, {})], "absent": []}
    results |= {"renumbered": [Bucket("carts", 3, False, {"s1": "last"})]}
    assert {name for name, found in results.items() if not differences(found, expected)} == {"last", "running"}


def test_short_seeded_sequence():
    play_seed(0, 1, 20)


@pytest.mark.parametrize("seed", SEEDS)
def test_seeded_sequence(seed):
    """One node is faster, and three can pause."""
    play_seed(seed, 3 if seed % 2 else 1, STEPS)


def test_flush_through_a_paused_node_follows_the_swap():
    turn = """
        write 0 s1
        write 2 s2
        pause {0}
        swapdb 0 2
        flushdb 2 via={0}
    """
    replay(3, "create spare 2 strong" + turn.format(1) + turn.format(2))


def test_backup_has_a_bucket_that_is_converted_meanwhile():
    steps = """
        create orders 2 quorum
        write 2 s1 h1.f1
        backup hold=unfinished
        convert orders strong
        release
        rebuild
    """
    replay(1, steps)


def test_latest_has_a_bucket_that_no_backup_has_seen_since_its_conversion():
    steps = """
        create sessions 2 strong
        write 2 s1 h1.f1
        schedule 2s keep=1000
        saved
        stall unfinished
        convert sessions quorum
        moment converted
        archived converted
        rebuild at=latest
    """
    replay(1, steps)


def test_restores_do_not_prune_their_own_moment():
    """The first restore makes the schedule take a third full backup, because the second chain has grown."""
    steps = """
        write 0 s1
        schedule 1d keep=2
        saved
        moment good
        flushall
        backup full
        ballast 0 5
        backup
        restore default into=first at=good
        saved
        restore default into=second at=good
        restore default into=third at=good
    """
    replay(1, steps)


def test_moment_lacks_a_flush_that_a_running_backup_has_seen():
    steps = """
        create carts 2 quorum
        write 2 s1 h1.f1
        schedule 1d
        saved
        backup hold=unfinished
        moment good
        flushall
        release
        rebuild at=good
    """
    replay(1, steps)


def test_moment_has_its_own_names():
    steps = """
        create prices 2 strong
        create next 3 strong
        write 2 s1
        write 3 s1
        schedule 1d
        saved
        moment good
        rename prices previous
        rename next prices
        backup
        restore prices into=before at=good
    """
    replay(1, steps)


def test_prune_spares_a_running_restore():
    steps = """
        write 0 s1
        backup
        rebuild hold=data
        backup full
        prune 1
        release
    """
    replay(1, steps)


def test_moment_of_a_rewind_can_be_restored_before_the_next_backup():
    steps = """
        write 0 s1
        schedule 2s keep=1000
        saved
        moment good
        stall unfinished
        rewind good
        moment rewound
        rebuild at=latest
        rebuild at=good
    """
    replay(1, steps)


def test_archive_has_the_last_writes_before_an_undo():
    steps = """
        schedule 1d
        saved
        moment first
        rewind first
        saved
        backup
        write 0 s1
        moment last
        undo
        finish
        rewind last
    """
    replay(1, steps)

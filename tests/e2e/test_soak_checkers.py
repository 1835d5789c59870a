"""Each checker of the soak accepts a true history, and catches the same history with one falsified field."""

import collections
import dataclasses

import pytest

import soak_checkers as checkers
from soak_checkers import DONE, LATE_S, REJECTED, UNKNOWN


def at(second, kind, key=None, value=None, result=None, outcome=DONE, falsified=()):
    """An operation, and the changes of which each makes its history wrong."""
    return checkers.Operation(kind, key, value, result, outcome, second, second), falsified


def results(*wrong):
    return [{"result": result} for result in wrong]


def accounts(own, rival=(0, 0, 0), balances=None):
    """The result of a read of transfers. By default, the balances agree with the books."""
    balances = balances or [ours + theirs for ours, theirs in zip(own, rival, strict=True)]
    return {"balances": balances, "own": own, "rival": rival}


AS_DONE = [{"outcome": DONE}]
AS_REJECTED = [{"outcome": REJECTED}]
HISTORIES = {
    checkers.Registers: [
        at(0, "write", "a", 1),
        at(1, "write", "a", 2, outcome=REJECTED, falsified=AS_DONE),
        at(2, "read", "a", result=1, falsified=results(None, 2, "damaged")),
        at(3, "write", "a", 3, outcome=UNKNOWN, falsified=AS_DONE + AS_REJECTED),
        at(4, "read", "a", result=1),
        at(5, "read", "a", result=3),
        at(6, "read", "a", result=3, falsified=results(1)),
        at(7, "write", "a", None),
        at(8, "write", "b", None, outcome=UNKNOWN),
        at(9 + LATE_S, "write", "b", 4),
        at(10 + LATE_S, "state", result={"b": 4}, falsified=results({}, {"a": 3, "b": 4}, {"b": 4, "c": 1})),
    ],
    lambda: checkers.Registers(may_be_stale=True): [
        at(0, "write", "a", 1, outcome=UNKNOWN, falsified=AS_REJECTED),
        at(1, "write", "a", 2),
        at(2, "write", "a", 3),
        at(3, "read", "a", result=1, falsified=results(4)),
        at(4, "state", result={"a": 3}, falsified=results({}, {"a": 2})),
    ],
    lambda: checkers.EvictedRegisters(volatile={"v", "w"}, max_bytes=100): [
        at(0, "write", "a", 1),
        at(1, "write", "v", 2),
        at(2, "write", "v", 3),
        at(3, "write", "w", 4),
        at(4, "write", "w", None, outcome=UNKNOWN, falsified=AS_REJECTED),
        at(5, "read", "w", result=None),
        at(6, "size", result=20, falsified=results(130)),
        at(7, "read", "v", result=3, falsified=results(2, "damaged")),
        at(8, "read", "v", result=None),
        at(9, "size", result=95, falsified=results(70, 130)),
        at(10, "read", "a", result=1, falsified=results(None)),
        at(11, "state", result={"a": 1}, falsified=results({}, {"a": 1, "v": 3})),
    ],
    checkers.RewoundRegisters: [
        at(0, "write", "a", 1),
        at(1, "write", "b", 2),
        at(2, "moment", result={"a": 1, "b": 2}, falsified=results({"a": 1})),
        at(3, "write", "a", 3),
        at(4, "write", "b", None),
        at(5, "write", "c", 4),
        at(6, "write", "a", 5, outcome=UNKNOWN),
        at(
            7,
            "rewind",
            result={"a": 1, "b": 2},
            falsified=results({"a": 3, "c": 4}, {"a": 1}, {"a": 5, "b": 2}, {"a": 1, "b": 2, "c": 4}),
        ),
        at(8, "read", "a", result=1, falsified=results(3, 5)),
        at(9, "moment", result={"a": 1, "b": 2}),
        at(10, "write", "a", 6, falsified=AS_REJECTED),
        at(11, "rewind", result={"a": 1, "b": 2}),
    ],
    checkers.Counter: [
        at(0, "write"),
        at(1, "write", outcome=REJECTED, falsified=AS_DONE),
        at(2, "write", outcome=UNKNOWN, falsified=AS_DONE + AS_REJECTED),
        at(3, "read", result=1, falsified=results(0)),
        at(4, "read", result=2),
        at(5, "state", result=2, falsified=results(1, 3)),
    ],
    lambda: checkers.Transfers(accounts=3): [
        at(0, "write", (0, 1), 5, falsified=AS_REJECTED),
        at(1, "write", (1, 2), 7, outcome=REJECTED, falsified=AS_DONE),
        at(
            2,
            "read",
            result=accounts([-5, 5, 0]),
            falsified=results(
                accounts([0, 0, 0]),
                accounts([-10, 10, 0]),
                accounts([-5, 0, 5]),
                accounts([-5, 5, 0], balances=[-5, 0, 0]),
                accounts([-5, 5, 0], rival=[0, -1, 1], balances=[-5, 5, 0]),
            ),
        ),
        at(3, "write", (2, 0), 20, outcome=UNKNOWN, falsified=AS_DONE + AS_REJECTED),
        at(4, "write", (2, 1), 300, outcome=UNKNOWN, falsified=AS_DONE),
        at(5, "read", result=accounts([-5, 5, 0], rival=[0, -1, 1])),
        at(6, "read", result=accounts([15, 5, -20], rival=[0, -1, 1])),
        at(7, "read", result=accounts([15, 5, -20]), falsified=results(accounts([-5, 5, 0]), accounts([35, 5, -40]))),
        at(5 + LATE_S, "read", result=accounts([15, 5, -20])),
        at(6 + LATE_S, "state", result=accounts([15, 5, -20]), falsified=results(accounts([15, 305, -320]))),
    ],
    checkers.Logins: [
        at(0, "write", "a", 10, True, falsified=AS_REJECTED),
        at(5, "renew", "a", 10, True, falsified=AS_REJECTED + results(False)),
        at(12, "read", "a", result=True, falsified=results(False)),
        at(16, "read", "a", result=False, falsified=results(True)),
        at(17, "write", "b", 10, True),
        at(18, "logout", "b", outcome=UNKNOWN, falsified=AS_DONE),
        at(19, "read", "b", result=True),
        at(20, "logout", "b"),
        at(21, "write", "c", 10, outcome=UNKNOWN, falsified=AS_REJECTED),
        at(22, "write", "d", 10, True),
        at(23, "state", result=["c", "d"], falsified=results(["c"], ["b", "c", "d"])),
    ],
    checkers.Jobs: [
        at(0, "write", 1),
        at(1, "write", 2, outcome=UNKNOWN, falsified=AS_REJECTED),
        at(2, "write", 3),
        at(3, "receive", value=5, result=[1, 2]),
        at(4, "receive", value=5, result=[], falsified=results([1], [4])),
        at(9, "receive", value=5, result=[1]),
        at(10, "acknowledge", 1, falsified=AS_REJECTED),
        at(11, "acknowledge", 2, outcome=UNKNOWN, falsified=AS_DONE),
        at(12, "state", result=[2, 3], falsified=results([2], [1, 2, 3], [2, 3, 3])),
    ],
    checkers.Lock: [
        at(0, "write", value=5, result=10),
        at(3, "renew", value=5, result=True, falsified=results(False)),
        at(6, "write", value=5, result=None, falsified=results(11)),
        at(9, "write", value=5, result=12, falsified=results(10)),
        at(10, "release", outcome=UNKNOWN, falsified=AS_REJECTED),
        at(11, "state", result=13, falsified=results(4)),
    ],
    checkers.AuditLog: [
        at(0, "write", value="a", result=0),
        at(1, "write", value="b", outcome=UNKNOWN, falsified=AS_REJECTED),
        at(2, "write", value="c", result=2, falsified=results(0)),
        at(3, "read", 0, result="a", falsified=results("b", None)),
        at(4, "state", result=[*"abc"], falsified=results([*"ab"], [*"acb"], [*"abcb"])),
    ],
}


def violations(checker, history):
    return [violation for op in history for violation in checker.check(op)]


@pytest.mark.parametrize("checker", HISTORIES)
def test_checker_catches_each_falsified_history(checker):
    history = [op for op, _ in HISTORIES[checker]]
    assert violations(checker(), history) == []
    for index, (op, changes) in enumerate(HISTORIES[checker]):
        for change in changes:
            falsified = [*history[:index], dataclasses.replace(op, **change), *history[index + 1 :]]
            assert violations(checker(), falsified), (op, change)


def test_workload_that_only_reads_has_stalled():
    before = collections.Counter(write=5, read=5)
    after = collections.Counter(write=5, read=9)
    assert checkers.stalled(["write", "read", "renew"], before, after) == ["write", "renew"]


def test_leak_is_growth_but_warm_up_and_cycles_are_not():
    level = [min(second, 100) + second % 20 for second in range(400)]
    assert checkers.growth(level) <= 0
    assert checkers.growth([size + second / 4 for second, size in enumerate(level)]) > 30

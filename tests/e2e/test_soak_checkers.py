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
    checkers.Counter: [
        at(0, "write"),
        at(1, "write", outcome=REJECTED, falsified=AS_DONE),
        at(2, "write", outcome=UNKNOWN, falsified=AS_DONE + AS_REJECTED),
        at(3, "read", result=1, falsified=results(0)),
        at(4, "read", result=2),
        at(5, "state", result=2, falsified=results(1, 3)),
    ],
    checkers.Transfers: [
        at(0, "write", falsified=AS_REJECTED),
        at(1, "read", result=[1, -5, 5], falsified=results([1, -5, 0], [0, 0, 0], [2, -10, 10])),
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

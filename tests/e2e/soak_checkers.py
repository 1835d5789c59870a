"""The checkers of the soak. Each is pure, and judges the history of one sequential client, operation by operation.

A done write must stay, a rejected write must never appear, and an unknown write may take effect once, also late.
`check` yields the violations of an operation. It then adopts what the client saw, so that one loss is reported once.
The operation `state` reads all data of a workload in a healthy cluster.
"""

import collections
import dataclasses
import itertools
import math
import statistics
from typing import Any

DONE = "done"
REJECTED = "rejected"
UNKNOWN = "unknown"
# An unknown write may replace later writes for so long. This exceeds the longest pause or network partition.
LATE_S = 60
# The error of TTLs and leases, from drift and from changes of the leader.
DRIFT_S = 0.5
# The most unknown transfers that may take effect between two reads. It bounds the search for them.
LATE_TRANSFERS_MAX = 6


@dataclasses.dataclass
class Operation:
    kind: str
    key: Any = None
    value: Any = None
    result: Any = None
    outcome: str = DONE
    began: float = 0
    ended: float = 0
    node: int | None = None
    error: str | None = None


class Registers:
    """Keys with unique values. A write of None deletes. With `may_be_stale`, only `state` must be current."""

    def __init__(self, may_be_stale=False):
        self.may_be_stale = may_be_stale
        self.current = {}
        self.unknown = collections.defaultdict(list)
        self.written = collections.defaultdict(set)

    def check(self, op):
        if op.kind == "write" and op.outcome != REJECTED:
            self.write(op)
        elif op.outcome != DONE:
            return
        elif op.kind == "state":
            for key in sorted({*self.current, *op.result}):
                yield from self.read(key, op.result.get(key))
        elif not self.may_be_stale:
            yield from self.read(op.key, op.result)
        elif op.result is not None and op.result not in self.written[op.key]:
            yield f"{op.key} has {op.result}, which was rejected or never written"

    def write(self, op):
        self.written[op.key].add(op.value)
        if op.outcome == UNKNOWN:
            self.unknown[op.key].append(op)
        else:
            self.current[op.key] = op.value
            self.unknown[op.key] = [write for write in self.unknown[op.key] if op.began < write.ended + LATE_S]

    def read(self, key, found):
        if found == self.current.get(key):
            return
        if late := next((write for write in self.unknown[key] if write.value == found), None):
            self.unknown[key].remove(late)
        else:
            yield f"{key} has {found} instead of {self.current.get(key)}"
        self.current[key] = found


class EvictedRegisters(Registers):
    """Keys in a bucket with a size limit. Only the `volatile` keys may vanish. The operation `size` returns bytes."""

    # Shards learn each other's sizes late, and the client deletes keys too.
    TOLERANCE = 0.25

    def __init__(self, volatile, max_bytes):
        super().__init__()
        self.volatile = volatile
        self.max_bytes = max_bytes
        self.evictions = 0

    def check(self, op):
        if op.kind != "size":
            yield from super().check(op)
        elif op.outcome != DONE:
            return
        elif op.result > (1 + self.TOLERANCE) * self.max_bytes:
            yield f"the bucket has {op.result} bytes, far above its limit of {self.max_bytes}"
        elif self.evictions and op.result < (1 - self.TOLERANCE) * self.max_bytes:
            yield f"the bucket has evicted keys, but has {op.result} bytes, far below its limit of {self.max_bytes}"

    def read(self, key, found):
        if found is None and key in self.volatile and self.current.get(key) is not None:
            may_be_deleted = any(write.value is None for write in self.unknown[key])
            self.evictions += not may_be_deleted
            self.current[key] = None
        yield from super().read(key, found)


class RewoundRegisters(Registers):
    """`moment` and `rewind` read all keys, like `state`. A rewind must find exactly the keys of the last moment."""

    def __init__(self):
        super().__init__()
        self.moment = None

    def check(self, op):
        if op.kind not in ("moment", "rewind"):
            yield from super().check(op)
            return
        if op.kind == "rewind":
            if self.current == self.moment:
                yield "nothing has changed since the moment, so the rewind proves nothing"
            self.current = dict(self.moment)
            self.unknown.clear()
        yield from super().check(dataclasses.replace(op, kind="state"))
        self.moment = dict(self.current)


class Counter:
    """Each increment counts once."""

    def __init__(self):
        self.least = 0
        self.most = 0

    def check(self, op):
        if op.kind == "write":
            self.least += op.outcome == DONE
            self.most += op.outcome != REJECTED
        elif op.outcome == DONE:
            yield from self.read(op.result)

    def read(self, count):
        if not self.least <= count <= self.most:
            yield f"the count is {count} instead of {self.least} to {self.most}"
        self.least = count
        self.most = max(self.most, count)


class Transfers:
    """Two clients move amounts between shared accounts. The key of a write is the indexes of its payer and its payee.

    A transfer also enters its amount in the book of its client. A read returns the `balances`, and the books `own` and
    `rival`, each with a number for each account.
    """

    def __init__(self, accounts):
        self.book = [0] * accounts
        self.unknown = []
        self.total = 0
        self.unbooked = [0] * accounts

    def check(self, op):
        if op.kind != "write":
            if op.outcome == DONE:
                yield from self.read_balances(**op.result)
                yield from self.read_book(op)
        elif op.outcome == DONE:
            self.book = booked(self.book, [op])
        elif op.outcome == UNKNOWN:
            self.unknown.append(op)

    def read_balances(self, balances, own, rival):
        unbooked = [balance - ours - theirs for balance, ours, theirs in zip(balances, own, rival, strict=True)]
        if sum(balances) != self.total:
            yield f"the balances add up to {sum(balances)} instead of {self.total}"
        elif unbooked != self.unbooked:
            yield f"the balances differ from the books by {unbooked}"
        self.total = sum(balances)
        self.unbooked = unbooked

    def read_book(self, op):
        found = op.result["own"]
        counts = range(min(len(self.unknown), LATE_TRANSFERS_MAX) + 1)
        choices = (choice for count in counts for choice in itertools.combinations(self.unknown, count))
        applied = next((choice for choice in choices if booked(self.book, choice) == found), None)
        if applied is None:
            yield f"the book has {found} instead of {self.book}, and no unknown transfers explain that"
        self.book = found
        self.unknown = [one for one in self.unknown if one not in (applied or ()) and op.began < one.ended + LATE_S]


def booked(book, transfers):
    book = list(book)
    for transfer in transfers:
        payer, payee = transfer.key
        book[payer] -= transfer.value
        book[payee] += transfer.value
    return book


@dataclasses.dataclass
class Login:
    present_until: float = -math.inf
    absent_from: float = -math.inf
    # An unknown write can keep the login until then, even after a logout.
    uncertain_until: float = -math.inf
    is_logged_out: bool = False


class Logins:
    """A login exists until its logout or the end of its TTL, and never again. The value of an operation is the TTL."""

    def __init__(self):
        self.logins = collections.defaultdict(Login)

    def check(self, op):
        if op.outcome == DONE and op.kind == "state":
            for key in sorted({*self.logins, *op.result}):
                yield from self.read(op, key, key in op.result)
        elif op.outcome == DONE and op.kind in ("read", "renew"):
            yield from self.read(op, op.key, op.result)
        if op.outcome != REJECTED and op.kind in ("write", "renew", "logout"):
            self.write(op, self.logins[op.key])

    def write(self, op, login):
        if op.kind == "logout":
            login.is_logged_out = True
            if op.outcome == DONE:
                login.absent_from = op.ended
        elif op.outcome == UNKNOWN:
            login.uncertain_until = op.ended + LATE_S + op.value
        elif op.result:
            login.present_until = op.began + op.value - DRIFT_S
            login.absent_from = op.ended + op.value + DRIFT_S

    def read(self, op, key, exists):
        login = self.logins[key]
        if exists and op.began >= max(login.absent_from, login.uncertain_until):
            login.uncertain_until = math.inf
            yield f"{key} exists after its end"
        if not exists and not login.is_logged_out and op.ended < login.present_until:
            login.is_logged_out = True
            yield f"{key} is gone {login.present_until - op.ended:.1f} s early"


class Jobs:
    """A job stays until its acknowledgement, and has one receiver during a lease. The value of a receive is the lease."""

    def __init__(self):
        self.required = set()
        self.possible = set()
        self.leased_until = {}

    def check(self, op):
        if op.outcome == REJECTED:
            return
        if op.kind == "write":
            self.possible.add(op.key)
            if op.outcome == DONE:
                self.required.add(op.key)
        elif op.kind == "acknowledge":
            self.required.discard(op.key)
            if op.outcome == DONE:
                self.possible.discard(op.key)
        elif op.outcome == DONE:
            yield from self.read(op)

    def read(self, op):
        found = set(op.result)
        if len(found) < len(op.result):
            yield f"a job is there twice: {op.result}"
        if extra := found - self.possible:
            yield f"the jobs {sorted(extra)} were acknowledged, rejected or never sent"
        self.possible |= found
        if op.kind == "state":
            if lost := self.required - found:
                yield f"the jobs {sorted(lost)} are lost"
            self.required &= found
            return
        for job in found:
            if op.ended < self.leased_until.get(job, -math.inf):
                yield f"job {job} has two receivers"
            self.leased_until[job] = op.began + op.value - DRIFT_S


class Lock:
    """A lock has one holder, and rising fencing tokens. A write acquires it, and returns the token or None."""

    def __init__(self):
        self.token = 0
        self.held_until = -math.inf

    def check(self, op):
        if op.kind == "release":
            if op.outcome != REJECTED:
                self.held_until = -math.inf
        elif op.outcome != DONE:
            return
        elif op.kind == "renew":
            if not op.result and op.ended < self.held_until:
                yield f"the lease of token {self.token} has ended early"
            self.held_until = op.began + op.value - DRIFT_S if op.result else -math.inf
        elif op.result:
            if op.ended < self.held_until:
                yield f"the tokens {self.token} and {op.result} hold the lock together"
            if op.result <= self.token:
                yield f"token {op.result} follows token {self.token}"
            self.token = op.result
            self.held_until = op.began + (op.value or 0) - DRIFT_S


class AuditLog:
    """Each entry keeps the index that its append has returned."""

    def __init__(self):
        self.entries = {}
        self.possible = set()
        self.last = -1

    def check(self, op):
        if op.kind == "write" and op.outcome != REJECTED:
            self.possible.add(op.value)
        if op.outcome != DONE:
            return
        if op.kind == "write":
            if op.result <= self.last:
                yield f"index {op.result} follows index {self.last}"
            self.last = op.result
            self.entries[op.result] = op.value
        elif op.kind == "read":
            yield from self.read(op.key, op.result)
        else:
            found = dict(enumerate(op.result))
            for index in sorted({*found, *self.entries}):
                yield from self.read(index, found.get(index))
            if len(set(op.result)) < len(op.result):
                yield "an entry is there twice"

    def read(self, index, found):
        if found != self.entries.get(index, found):
            yield f"entry {index} is {found} instead of {self.entries[index]}"
        elif found not in self.possible:
            yield f"entry {index} is {found}, which was rejected or never appended"
        self.entries[index] = found


def stalled(kinds, before, after):
    """The kinds of operations that have not succeeded between two counts."""
    return [kind for kind in kinds if after[kind] <= before[kind]]


def growth(samples):
    """How far the median of the last quarter exceeds the peaks of the second. Logs and caches fill in the first."""
    quarter = len(samples) // 4
    peak = statistics.quantiles(samples[quarter : 2 * quarter], n=10)[-1]
    return statistics.median(samples[-quarter:]) - peak

"""Decides whether transactions on lists are strictly serializable, by a search for a cycle among their dependencies.

Clients only append, and each element is unique. So the longest read of a list reveals the order of its writes.

Source: Kingsbury and Alvaro, "Elle: inferring isolation anomalies from experimental observations" (2020).
"""

import bisect
import collections
import dataclasses
import graphlib
import itertools
import typing


class Append(typing.NamedTuple):
    key: str
    element: int


class Read(typing.NamedTuple):
    key: str
    elements: list[int]


@dataclasses.dataclass(eq=False)
class Transaction:
    """A transaction as its client has seen it. Only an acknowledged transaction has an `end` and reads.

    A rejected transaction has had no effect. Any other without an `end` may take effect at any later time, or never.
    """

    steps: list[Append | Read]
    start: int
    end: int | None = None
    is_rejected: bool = False
    client: str = ""


class Anomaly(AssertionError):
    """No serial order explains a history."""


class Graph:
    """The predecessors of each node, with the kind of each edge. A node is a transaction or a time."""

    def __init__(self):
        self.predecessors = collections.defaultdict(dict)

    def add(self, earlier, later, kind):
        if earlier is not later:
            self.predecessors[later].setdefault(earlier, kind)

    def add_real_time(self, history):
        """Transactions meet on a chain of end times, which avoids an edge for each pair of transactions."""
        ends = sorted({one.end for one in history if one.end is not None})
        for earlier, later in itertools.pairwise(ends):
            self.add(earlier, later, "real-time")
        for transaction in history:
            if transaction.end is not None:
                self.add(transaction, transaction.end, "real-time")
            if ended := bisect.bisect_left(ends, transaction.start):
                self.add(ends[ended - 1], transaction, "real-time")

    def add_list(self, key, writers, reads):
        """`writers` maps each element to its transaction. `reads` contains pairs of a transaction and a list."""
        witness, longest = max(reads, key=lambda read: len(read[1]))
        check_elements(key, writers, witness, longest)
        order = [writers[element] for element in longest]
        # An unknown outcome needs no special case. If no read has found any element of the transaction, no edge
        # leaves it, so it is on no cycle. Otherwise it has committed, and all its appends count.
        unseen = [writers[element] for element in writers.keys() - set(longest) if not writers[element].is_rejected]

        def following(length):
            return order[length : length + 1] or unseen

        for length, writer in enumerate(order, 1):
            for later in following(length):
                self.add(writer, later, f"write-write on {key}")
        for reader, elements in reads:
            if elements != longest[: len(elements)]:
                raise Anomaly(f"incompatible orders of {key}: {reader} and {witness}")
            if elements:
                self.add(order[len(elements) - 1], reader, f"write-read on {key}")
            for later in following(len(elements)):
                self.add(reader, later, f"read-write on {key}")

    def check(self):
        try:
            graphlib.TopologicalSorter(self.predecessors).prepare()
        except graphlib.CycleError as error:
            lines = [
                f"{earlier}\n  precedes by {self.predecessors[later][earlier]}"
                for earlier, later in itertools.pairwise(error.args[1])
                if isinstance(earlier, Transaction)
            ]
            raise Anomaly("\n".join(["cycle:", *lines, "the first transaction"])) from None


def appended(steps, key):
    return [step.element for step in steps if isinstance(step, Append) and step.key == key]


def check_elements(key, writers, reader, elements):
    """A list consists of the complete appends of transactions that may have committed, and then of the reader's own."""
    if len(set(elements)) < len(elements):
        raise Anomaly(f"duplicate in {key}: {reader}")
    for writer, run in itertools.groupby(elements, writers.get):
        if writer is None:
            raise Anomaly(f"element of no transaction in {key}: {reader}")
        if writer.is_rejected:
            raise Anomaly(f"aborted read of {key}: {reader} has seen {writer}")
        if writer is not reader and list(run) != appended(writer.steps, key):
            raise Anomaly(f"intermediate read of {key}: {reader} has seen a part or another order of {writer}")


def check_own_steps(transaction):
    """Each read returns the list as the transaction has found it, and then the transaction's earlier appends."""
    found = {}
    for index, step in enumerate(transaction.steps):
        if isinstance(step, Read):
            own = appended(transaction.steps, step.key)
            foreign = found.setdefault(step.key, [element for element in step.elements if element not in own])
            if step.elements != foreign + appended(transaction.steps[:index], step.key):
                raise Anomaly(f"inconsistent steps on {step.key}: {transaction}")


def check(history):
    """Raises `Anomaly` unless one order of the transactions explains all reads and respects real time.

    A stale read and a lost append are cycles with a real-time edge. Only a later read can reveal a lost append.
    """
    writers = collections.defaultdict(dict)
    reads = collections.defaultdict(list)
    for transaction in history:
        check_own_steps(transaction)
        for step in transaction.steps:
            if isinstance(step, Append):
                writers[step.key][step.element] = transaction
            else:
                reads[step.key].append((transaction, step.elements))
    graph = Graph()
    for key in reads:
        graph.add_list(key, writers[key], reads[key])
    graph.add_real_time(history)
    graph.check()

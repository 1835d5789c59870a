"""Without a failure, one coordinator runs the writes of a key: during purges, moves, splits and rolling restarts."""

import collections
import contextlib
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from conftest import PATIENCE, Cluster, Node, slipring, wait_until
from operated import metric
from purging import OFTEN, client

# With this timeout, no node of a busy machine counts as failed.
OPTIONS = (*OFTEN, "--request-timeout-ms", "20000", "--background-share", "50")
INCREASE = "local n = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], n) return n"
KEYS = 16


@pytest.fixture(scope="module")
def four() -> Iterator[Cluster]:
    with contextlib.closing(Cluster(4, OPTIONS)) as cluster:
        wait_until_whole(cluster.nodes[0])
        yield cluster


def wait_until_whole(node: Node) -> None:
    slipring("ok-to-stop", "--wait", "--timeout", str(PATIENCE), node=node)


class Contest:
    """In each round, a client of each node takes the same new locks and raises the same counters."""

    def __init__(self, name: str, nodes: Sequence[Node]) -> None:
        self.name = name
        self.clients = [client(node, retry=None) for node in nodes]
        self.counters = [f"{name}:counter:{number}" for number in range(KEYS)]
        self.rounds = 0
        self.is_over = threading.Event()

    def locks(self) -> list[str]:
        return [f"{self.name}:lock:{self.rounds}:{number}" for number in range(KEYS)]

    def compete(self, rival: redis.Redis) -> list[str]:
        """Returns the locks that this client has won. Any error reply raises an exception."""
        pipeline = rival.pipeline(transaction=False)
        for lock in self.locks():
            pipeline.set(lock, 1, nx=True)
        for counter in self.counters:
            pipeline.eval(INCREASE, 1, counter)
        replies = pipeline.execute()[:KEYS]
        return [lock for lock, has_won in zip(self.locks(), replies, strict=True) if has_won]

    def run(self) -> None:
        with ThreadPoolExecutor(len(self.clients)) as pool:
            while not self.is_over.is_set():
                winners = collections.Counter(lock for won in pool.map(self.compete, self.clients) for lock in won)
                assert winners == dict.fromkeys(self.locks(), 1)
                self.rounds += 1
        counts = [int(count) for count in self.clients[0].mget(self.counters)]
        assert counts == [self.rounds * len(self.clients)] * KEYS


@contextlib.contextmanager
def contested(name: str, nodes: Sequence[Node]) -> Iterator[None]:
    """Runs a contest from before the block until after it."""
    contest = Contest(name, nodes)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(contest.run)

        def wait_for_rounds() -> None:
            goal = contest.rounds + 3
            wait_until("the clients compete", lambda: contest.rounds >= goal or running.done())

        try:
            wait_for_rounds()
            yield
            wait_for_rounds()
        finally:
            contest.is_over.set()
        running.result()


def test_one_coordinator_during_purges(four: Cluster) -> None:
    deleter = client(four.nodes[0])

    def rounds_after_a_deletion() -> float:
        deleter.set("deleted", 1)
        deleter.delete("deleted")
        return sum(metric(node, "purge_rounds_total") for node in four.nodes)

    with contested("purge", four.nodes):
        for _ in range(25):
            before = rounds_after_a_deletion()
            wait_until("a purge round has ended", lambda before=before: rounds_after_a_deletion() > before)


def test_one_coordinator_during_a_rolling_restart(four: Cluster) -> None:
    for node in four.nodes:
        others = [other for other in four.nodes if other is not node]
        with contested(f"restart-{node.index}", others):
            assert node.terminate() == 0
            node.start()
            wait_until_whole(others[0])


def test_one_coordinator_during_a_drain(four: Cluster) -> None:
    with contested("drain", four.nodes):
        slipring("drain", four.nodes[-1].peer, "--wait", node=four.nodes[0])


def test_one_coordinator_during_a_split(four: Cluster) -> None:
    partitions = 2 * int(metric(four.nodes[0], "layout_partitions"))
    with contested("split", four.nodes):
        slipring("layout", "commit", "--split", node=four.nodes[0])
        wait_until(
            "all nodes have split", lambda: all(metric(node, "layout_partitions") == partitions for node in four.nodes)
        )

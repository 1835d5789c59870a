"""A real cluster beside its model: runs commands, and compares what clients see with what the model says."""

import contextlib
import dataclasses
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import holding_target
from conftest import BINARY, COMMAND_TIMEOUT, PATIENCE, Cluster, Node, http, wait_until
from holding_target import NODES, Hold, Target, now_ms
from operator_model import Bucket, Model, Must, State
from wire import OK, Wire, Word, error_of

REQUEST_TIMEOUT_S = 4
# A command that must succeed is repeated for so long: a leader may be missing, or the archive behind the moment.
INSIST_S = 60
# The model has no cache, whose reads may be stale, and does not follow the key that makes backups large.
CACHE = "cache"
BALLAST = "ballast"
# The `filled_ms` of a bucket that the present step has filled.
JUST_FILLED = -1


class TargetCluster(Cluster):
    """A cluster whose schedule can use a target in memory. Its bucket `default` is strong."""

    def __init__(self, size: int, target: Target, *flags: str) -> None:
        self.target = target
        timeout = ("--request-timeout-ms", str(REQUEST_TIMEOUT_S * 1000))
        super().__init__(size, ("--default-preset", "strong", *timeout, *flags))

    def join(self, extra: Sequence[str] = ()) -> Node:
        node = Node(self.folder, len(self.started), self.nodes[0].peer if self.nodes else None, extra)
        node.environment = self.target.variables(NODES)
        self.started.append(node)
        self.nodes.append(node.start())
        return node


@dataclasses.dataclass(frozen=True)
class Outcome:
    is_done: bool
    output: str = ""
    messages: str = ""
    is_killed: bool = False

    @property
    def is_unknown(self) -> bool:
        return not self.is_done and bool(
            re.search("unknown|may have|no answer|timed out", self.messages, re.IGNORECASE)
        )

    @property
    def text(self) -> str:
        return self.output + self.messages

    def json(self) -> Any:
        return json.loads(self.output)


@dataclasses.dataclass(frozen=True)
class Background:
    """A command that runs while other steps do."""

    words: Sequence[object]
    process: subprocess.Popen[str]
    hold: Hold | None
    # The rest of its rule.
    judge: Callable[[Outcome], None]


def begin(node: Node | None, words: Sequence[object], variables: dict[str, str]) -> subprocess.Popen[str]:
    command = [str(BINARY), *map(str, words), *(["--node", f"http://{node.http}"] if node else [])]
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "SLIPRING_"))}
    pipes: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.Popen(command, text=True, env=environment | variables, **pipes)


def end(process: subprocess.Popen[str]) -> Outcome:
    try:
        output, messages = process.communicate(timeout=COMMAND_TIMEOUT)
    finally:
        process.kill()
    assert process.returncode in (0, 1, -signal.SIGKILL), f"exit code {process.returncode}: {messages}"
    return Outcome(process.returncode == 0, output, messages, process.returncode < 0)


def listed(node: Node) -> list[Bucket]:
    """The buckets that a node knows, without their cells."""
    buckets = json.loads(http(node, "GET", "/v1/buckets")[1])["buckets"]
    is_strong = lambda one: one["policy"].get("consistency") == "strong"
    return [Bucket(one["name"], one["number"], is_strong(one), {}) for one in buckets if one["name"] != CACHE]


def is_filling(node: Node) -> bool:
    """Whether a rewind has begun, and has not switched."""
    status, body, _ = http(node, "GET", "/v1/backups/rewind")
    return bool(status == 200 and (json.loads(body) or {}).get("state") == "filling")


class Clients:
    """A connection to each database of each node. It stays open while any bucket has its number, as in an application."""

    def __init__(self) -> None:
        self.wires: dict[tuple[Node, int], Wire] = {}

    def wire(self, node: Node, number: int) -> Wire:
        if (node, number) not in self.wires:
            wire = self.wires[node, number] = Wire(node.redis_port, None, timeout=PATIENCE)
            wait_until(
                f"node {node.index} has the database {number}", lambda: wire.ask("SELECT", number) == OK, INSIST_S
            )
        return self.wires[node, number]

    def note_error(self, node: Node, number: int, error: str) -> None:
        """After a long pause, a node rejects the commands that have waited, and closes their connection."""
        if "stood still" in error:
            self.wires.pop((node, number)).close()

    def keep_only(self, numbers: Sequence[int]) -> None:
        for place in [place for place in self.wires if place[1] not in numbers]:
            self.wires.pop(place).close()

    def cells(self, node: Node, number: int) -> dict[str, str]:
        """The first complete answer. A node may reject a read, but never give an old one."""

        def answered(replies: list[Any]) -> list[Any]:
            if error := next(filter(None, map(error_of, replies)), None):
                self.note_error(node, number, error)
                raise ConnectionRefusedError(error)
            return replies

        def read() -> tuple[dict[str, str]]:
            wire = self.wire(node, number)
            (names,) = answered([wire.ask("KEYS", "*")])
            keys = sorted({name.decode() for name in names} - {BALLAST})
            for key in keys:
                wire.send("HGETALL" if key.startswith("h") else "GET", key)
            cells: dict[str, str] = {}
            for key, reply in zip(keys, answered([wire.read() for _ in keys]), strict=True):
                if isinstance(reply, list):
                    cells |= {f"{key}.{f.decode()}": v.decode() for f, v in zip(reply[::2], reply[1::2], strict=True)}
                else:
                    cells[key] = reply.decode() if isinstance(reply, bytes) else "listed, but without a value"
            return (cells,)

        is_rejection = lambda error: isinstance(error, ConnectionRefusedError)
        found: tuple[dict[str, str]] = wait_until(f"node {node.index} reads {number}", read, INSIST_S, is_rejection)
        return found[0]

    def buckets(self, node: Node, names: Sequence[str] | None = None) -> list[Bucket]:
        """All buckets of a node with their cells, or those with some names."""
        chosen = [bucket for bucket in listed(node) if names is None or bucket.name in names]
        return [dataclasses.replace(bucket, cells=self.cells(node, bucket.number)) for bucket in chosen]


class Run:
    def __init__(self, cluster: TargetCluster, stack: contextlib.ExitStack) -> None:
        self.cluster = cluster
        self.target = cluster.target
        self.stack = stack
        self.model = Model(self.target.backups, now_ms())
        self.clients = Clients()
        # The number of the present step, its start, and the node through which it goes.
        self.step = 0
        self.step_began_ms = now_ms()
        self.node: Node = cluster.nodes[0]
        self.paused: Node | None = None
        self.background: Background | None = None
        self.schedule_hold: Hold | None = None
        # The bucket that a restore in the background fills. Clients keep away from it.
        self.filling: str | None = None
        # What the commands of the present step have answered.
        self.notes: list[str] = []

    def wake(self, node: Node | None) -> None:
        """Continues a node if it is the paused one."""
        if node and node.process and node is self.paused:
            node.process.send_signal(signal.SIGCONT)
            self.paused = None

    def begin(self, *words: object, node: Node | None = None) -> subprocess.Popen[str]:
        process = begin(node or self.node, words, self.target.variables(self.user))
        self.stack.callback(process.kill)
        self.wake(node or self.node)
        return process

    def end(self, process: subprocess.Popen[str]) -> Outcome:
        return self.note(end(process))

    def command(self, *words: object, node: Node | None = None) -> Outcome:
        return self.end(self.begin(*words, node=node))

    def redis(self, number: int, *words: Word) -> Outcome:
        """A paused node finds the command in its socket when it continues, beside the news that it has missed."""
        if (self.node, number) not in self.clients.wires:
            self.wake(self.node)
        wire = self.clients.wire(self.node, number)
        wire.send(*words)
        self.wake(self.node)
        error = error_of(wire.read())
        self.clients.note_error(self.node, number, error)
        return self.note(Outcome(not error, messages=error))

    def note(self, outcome: Outcome) -> Outcome:
        if not outcome.is_done and outcome.messages.strip() not in self.notes:
            self.notes.append(outcome.messages.strip())
        return outcome

    def change(self, must: Must, after: State, attempt: Callable[[], Outcome]) -> bool:
        """Runs a command that leads to a known state, or changes nothing. Returns whether it has taken effect."""
        began_ms = now_ms()

        def settled() -> Outcome:
            outcome = attempt()
            if outcome.is_unknown:
                self.outlast_requests()
                if not self.lists_live_buckets(self.node):
                    return Outcome(True)
            return outcome

        is_done = self.insist(must, settled).is_done
        if is_done:
            self.record(after, began_ms)
        return is_done

    def write(self, after: State, attempt: Callable[[], Outcome]) -> None:
        """Repeats an idempotent write until it is acknowledged."""
        began_ms = now_ms()

        def is_acknowledged() -> bool:
            outcome = attempt()
            if outcome.is_unknown:
                self.outlast_requests()
            return outcome.is_done

        wait_until("the write is acknowledged", is_acknowledged, INSIST_S)
        self.record(after, began_ms)

    def outlast_requests(self) -> None:
        """Waits until no request with an unknown outcome can take effect any more. Only time guarantees that."""
        self.wake(self.paused)
        time.sleep(REQUEST_TIMEOUT_S)
        self.cluster.wait_until_whole()

    def insist(self, must: Must, attempt: Callable[[], Outcome]) -> Outcome:
        """Holds a command to its promise. The live data must be whole after each failure."""
        deadline = time.monotonic() + INSIST_S
        outcome = attempt()
        while must is Must.SUCCEED and not outcome.is_done:
            assert time.monotonic() < deadline, f"the command must succeed, but says: {outcome.messages}"
            self.wake(self.paused)
            self.check()
            time.sleep(0.3)
            outcome = attempt()
        assert must is not Must.FAIL or not outcome.is_done, f"the command must fail, but says: {outcome.output}"
        return outcome

    def record(self, state: State, began_ms: int, filling_ms: int | None = None) -> None:
        """Makes a state the live one. Buckets with `JUST_FILLED` were filled from `began_ms`, or from `filling_ms`."""
        ended_ms = now_ms()
        stamped = dict(state)
        for identity, bucket in state.items():
            if bucket.filled_ms == JUST_FILLED:
                stamped[identity] = dataclasses.replace(bucket, filling_ms=filling_ms or began_ms, filled_ms=ended_ms)
        self.model.record(stamped, began_ms, ended_ms)
        self.clients.keep_only([bucket.number for bucket in state.values()])

    def usable_buckets(self) -> list[Bucket]:
        return [bucket for bucket in self.model.live.values() if bucket.name != self.filling]

    def lists_live_buckets(self, node: Node) -> bool:
        kinds = {bucket.labels: bucket.is_strong for bucket in listed(node) if bucket.name != self.filling}
        live = self.usable_buckets()
        has_labels = set(kinds) == {bucket.labels for bucket in live}
        return has_labels and all(bucket.is_strong in (kinds[bucket.labels], None) for bucket in live)

    def check(self) -> None:
        """Compares each node with the model, beginning with the node of the step."""
        for node in sorted(self.cluster.nodes, key=lambda node: node is not self.node):
            for bucket in self.usable_buckets():
                cells = self.clients.cells(node, bucket.number)
                assert cells == bucket.cells, f"the clients of node {node.index} see {cells} instead of {bucket}"
        # A list is no read of data, and may lag.
        deadline = time.monotonic() + INSIST_S
        for node in self.cluster.nodes:
            while not self.lists_live_buckets(node):
                assert time.monotonic() < deadline, f"node {node.index} lists {listed(node)}, not {self.model.live}"
                time.sleep(0.02)

    @property
    def user(self) -> str:
        """The name under which the commands of the present step ask the target."""
        return f"step-{self.step}"

    def start(
        self,
        must: Must,
        words: Sequence[object],
        judge: Callable[[Outcome], None],
        hold: Hold | None = None,
        node: Node | None = None,
        has_begun: Callable[[], bool] = lambda: True,
    ) -> bool:
        """Runs a long command. Returns whether it waits at `hold`, and so stays in the background."""
        waiting: list[Background] = []

        def attempt() -> Outcome:
            process = self.begin(*words, node=node)
            if hold and must is not Must.FAIL:
                is_held = lambda: hold.reached.is_set() and has_begun()
                wait_until("the command waits or ends", lambda: process.poll() is not None or is_held())
                if process.poll() is None:
                    waiting.append(Background(words, process, hold, judge))
                    return Outcome(True)
            return self.end(process)

        outcome = self.insist(must, attempt)
        if waiting:
            (self.background,) = waiting
            return True
        if hold:
            hold.released.set()
        judge(outcome)
        return False


@contextlib.contextmanager
def running(size: int) -> Iterator[Run]:
    with contextlib.ExitStack() as stack:
        target = stack.enter_context(holding_target.serving())
        run = Run(stack.enter_context(contextlib.closing(TargetCluster(size, target))), stack)
        stack.callback(run.clients.keep_only, [])
        yield run

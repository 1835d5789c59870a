"""Plays sequences of the operator's steps, and draws them from a seed.

A sequence has one step on each line. `via=2` sends a step through the third node, and continues that node if it is paused.
"""

import random
import time
from collections.abc import Callable, Iterable, Iterator

from holding_target import now_ms
from operator_model import Bucket
from operator_rules import RULES
from operator_run import Run, running

# There are few names, numbers and keys, so that they are often taken, and often used again.
NAMES = ("ant", "bee", "cat", "dog")
NUMBERS = (2, 3, 4, 5, 6)
KEYS = ("s1", "s2", "s3", "s4")
CELLS = (*KEYS, "h1.f1", "h1.f2", "h2.f1", "-s1", "-s2", "-h1")
BUCKETS_MAX = 6

Steps = Iterator[str]


def play(size: int, steps: Callable[[Run], Iterable[str]], title: str) -> None:
    """Compares a cluster with the model after each step. A failure lists the steps in the form that `replay` takes."""
    played = []
    with running(size) as run:
        try:
            for line in steps(run):
                began = time.monotonic()
                try:
                    take(run, line)
                finally:
                    notes = "".join(f"\n#     {text}" for note in run.notes for text in note.splitlines())
                    played.append(f"{line:60} # {run.step}: {time.monotonic() - began:.1f} s{notes}")
        except Exception as error:
            raise AssertionError("\n".join([f"{title} on {size} nodes: {error}", *played])) from error
    print(title, *played, sep="\n")


def replay(size: int, text: str) -> None:
    lines = [line.partition("#")[0].strip() for line in text.splitlines()]
    play(size, lambda _: filter(None, lines), "a fixed sequence")


def take(run: Run, line: str) -> None:
    name, *words = line.split()
    options = dict(word.split("=") for word in words if "=" in word)
    run.step += 1
    run.step_began_ms = now_ms()
    run.node = run.cluster.nodes[int(options.pop("via", 0))]
    run.notes = []
    RULES[name](run, *(word for word in words if "=" not in word), **options)
    # Reads would wait for elections, and make every pause a long one.
    if run.paused is None:
        run.check()


class Operator:
    """Draws each step after the one before has run, so that most steps fit the buckets that exist."""

    def __init__(self, run: Run, seed: int) -> None:
        self.run = run
        self.model = run.model
        self.random = random.Random(seed)

    def steps(self, count: int) -> Steps:
        for line in self.day(count):
            nodes = [node.index for node in self.run.cluster.nodes if node is not self.run.paused]
            needs_node = len(self.run.cluster.nodes) > 1 and "via=" not in line
            yield f"{line} via={self.random.choice(nodes)}" if needs_node else line

    def day(self, count: int) -> Steps:
        yield f"create ant 2 {self.random.choice(['strong', 'sharded'])}"
        yield "create bee 3 quorum"
        for bucket in self.buckets():
            yield from self.write(bucket)
        # The short interval lets backups overlap every step. The long one leaves the work to the archive of logs.
        yield self.random.choice(["schedule 2s keep=1000", "schedule 1d"])
        yield from self.moment()
        choices = {self.change: 12, self.moment: 3, self.maintain: 3, self.restore: 3, self.overlap: 3}
        choices |= {self.rewind: 4}
        choices |= {self.pause: 3} if len(self.run.cluster.nodes) > 1 else {}
        while self.run.step < count:
            yield from self.draw(choices)
        yield "verify"
        yield "rebuild"

    def draw(self, weights: dict[Callable[[], Steps], int]) -> Steps:
        return self.random.choices(list(weights), list(weights.values()))[0]()

    def happens(self, chance: float) -> bool:
        return self.random.random() < chance

    def buckets(self) -> list[Bucket]:
        return sorted(self.run.usable_buckets(), key=lambda bucket: bucket.name)

    def bucket(self) -> Bucket:
        return self.random.choice(self.buckets())

    def settled_bucket(self) -> Bucket:
        """A command that waits for a conversion would lose a bucket that is renamed."""
        settled = [bucket for bucket in self.buckets() if bucket.is_strong is not None]
        return self.random.choice([bucket for bucket in settled if bucket.name != "default"] or settled)

    def new_name(self) -> str:
        """Now and then it is taken."""
        names = [name for name in NAMES if name != self.run.filling]
        free = [name for name in names if name not in {bucket.name for bucket in self.buckets()}]
        return self.random.choice(free if free and self.happens(0.85) else names)

    def past(self) -> str:
        return self.random.choice(list(self.model.moments)[-3:])

    def change(self) -> Steps:
        yield from self.draw({self.write: 5, self.relabel: 6, self.flush: 2, self.convert: 2})

    def write(self, bucket: Bucket | None = None) -> Steps:
        if bucket is None and self.happens(0.2):
            yield f"put {self.bucket().name} {self.random.choice(KEYS)}"
        else:
            yield f"write {(bucket or self.bucket()).number} {' '.join(self.random.sample(CELLS, 3))}"

    def flush(self) -> Steps:
        is_whole = self.run.filling is None and self.happens(0.3)
        yield "flushall" if is_whole else f"flushdb {self.bucket().number}"

    def relabel(self) -> Steps:
        buckets = self.buckets()
        action = self.random.choice(["create", "delete", "rename", "swapdb"] if len(buckets) > 2 else ["create"])
        if action == "create" and len(buckets) < BUCKETS_MAX and self.run.filling is None:
            free = [number for number in NUMBERS if number not in {bucket.number for bucket in buckets}]
            number = self.random.choice(free if free and self.happens(0.85) else NUMBERS)
            name = self.new_name()
            yield f"create {name} {number} {self.random.choice(['strong', 'sharded', 'quorum', 'quorum'])}"
            if self.run.paused is None:
                for bucket in [bucket for bucket in self.buckets() if bucket.name == name]:
                    yield from self.write(bucket)
        elif action == "swapdb":
            yield "swapdb {} {}".format(*(bucket.number for bucket in self.random.sample(buckets, 2)))
        elif action == "rename":
            if (name := self.settled_bucket().name) != (new_name := self.new_name()):
                yield f"rename {name} {new_name}"
        else:
            yield f"delete {self.settled_bucket().name}"

    def convert(self, hold: str = "") -> Steps:
        """A fresh cluster has a strong `default`, so the bucket of that name stays strong."""
        bucket = self.settled_bucket()
        if bucket.name != "default" and all(other.is_strong is not None for other in self.buckets()):
            yield f"convert {bucket.name} {'quorum' if bucket.is_strong else 'strong'}{hold}"

    def moment(self) -> Steps:
        """Most moments are ones that the cluster must be able to restore."""
        if self.happens(0.85) or not self.model.moments:
            yield "saved"
            if not all(self.model.has_saved(bucket, now_ms()) for bucket in self.buckets()):
                yield "backup"
            yield from self.write()
        yield f"moment m{self.run.step + 1}"

    def maintain(self) -> Steps:
        choices = ["backup", "backup", "backup full", "backup full", "prune 1", "prune 2"]
        if self.run.background is None:
            copies = self.random.choice([3, 4, 5])
            choices += [
                f"replicate {self.bucket().name} {copies}",
                f"transfer {self.bucket().name} {self.bucket().name}",
            ]
        yield self.random.choice(choices)

    def restore(self, hold: str = "") -> Steps:
        past = self.past()
        at = self.random.choice(["", " at=latest", f" at={past}", f" at={past}", f" at={past}"])
        if self.happens(0.4) or len(self.buckets()) >= BUCKETS_MAX:
            yield f"rebuild{at}{hold}"
        else:
            name = self.random.choice(sorted(bucket.name for bucket in self.model.moments[past].state.values()))
            into = f" into={self.new_name()}" if name == "default" or self.happens(0.75) else ""
            yield f"restore {name}{into}{at}{hold}"

    def rewind(self, hold: str = "") -> Steps:
        if self.model.rewound and self.happens(0.85):
            yield "undo" if not self.model.rewound.is_undone and self.happens(0.6) else "finish"
        else:
            yield self.rewind_step() + hold

    def rewind_step(self) -> str:
        past = self.past()
        names = sorted(bucket.name for bucket in self.model.moments[past].state.values())
        count = min(self.random.choice([0, 0, 1, 2]), len(names))
        return " ".join(["rewind", past, *self.random.sample(names, count)])

    def overlap(self) -> Steps:
        """Holds a long command while others run."""
        kind = self.random.choice(["backup", "schedule", "convert", "restore", "rewind", "rewind"])
        folder = self.random.choice(["unfinished", "data", "manifests"])
        meanwhile = {self.change: 6}
        if kind == "backup":
            yield f"backup {self.random.choice(['any', 'full'])} hold={folder}"
        elif kind == "schedule":
            yield f"stall {'unfinished' if folder == 'data' else folder}"
        elif kind == "convert":
            yield from self.convert(" hold=yes")
        elif kind == "restore":
            yield from self.restore(" hold=data")
        else:
            if self.model.rewound:
                yield "finish"
            yield f"{self.rewind_step()} hold=data"
        # A moment within a restore would contain a bucket that the model does not know yet.
        if self.run.filling is None:
            meanwhile[lambda: iter([f"moment m{self.run.step + 1}"])] = 2
        meanwhile[self.maintain] = 2
        for _ in range(self.random.randint(1, 4)):
            yield from self.draw(meanwhile)
        if kind == "schedule":
            yield from self.restore()
            yield "unstall"
        elif self.model.rewinding:
            yield from self.random.choice([["release"], ["release"], ["kill", "release"], ["undo", "release"]])
        else:
            yield "kill" if self.happens(0.2) else "release"

    def pause(self) -> Steps:
        """A node misses some changes, and gets a command at the moment when it continues."""
        index = self.random.randrange(len(self.run.cluster.nodes))
        before = self.buckets()
        yield f"pause {index}"
        for _ in range(self.random.randint(1, 2)):
            yield from self.draw({self.relabel: 6, self.write: 1, self.rewind: 2})
        touched = [bucket for bucket in self.buckets() if bucket not in before]
        bucket = self.random.choice(touched or self.buckets())
        old_name = self.random.choice([one for one in before if one not in self.buckets()] or before).name
        choices = [f"flushdb {bucket.number}", f"write {bucket.number} s1 -s2", f"read {bucket.number}"]
        yield f"{self.random.choice([*choices, f'put {old_name} s3', f'delete {old_name}'])} via={index}"

"""What an operator believes about a cluster: its buckets now, their past, and what backups can bring back.

The model runs no command, and knows nothing of ids, epochs or logs. A bucket has one identity from its creation on,
whatever happens to its name, its number or its kind.
"""

import dataclasses
import enum
import itertools
import math
from collections.abc import Iterable, Mapping, Sequence

from holding_target import Backup


@dataclasses.dataclass(frozen=True)
class Bucket:
    name: str
    number: int
    # `None` while a conversion runs.
    is_strong: bool | None
    # The strings by key, and the fields of hashes by `key.field`.
    cells: Mapping[str, str]
    # The start and the end of the step that has created, converted, restored or rewound it.
    filling_ms: int = dataclasses.field(default=0, compare=False, repr=False)
    filled_ms: int = dataclasses.field(default=0, compare=False, repr=False)

    @property
    def labels(self) -> tuple[str, int]:
        return self.name, self.number


# The buckets that clients see, by identity.
State = Mapping[int, Bucket]


@dataclasses.dataclass(frozen=True)
class Version:
    """A state, and the times of the step that has led to it."""

    state: State
    began_ms: int
    ended_ms: int


@dataclasses.dataclass(frozen=True)
class Moment:
    """A time at which no step changed anything."""

    at_ms: int
    state: State
    schedule_began_ms: int | None


@dataclasses.dataclass(frozen=True)
class Restorable:
    """What a restore or a rewind may make of one bucket."""

    labels: set[tuple[str, int]]
    # The bucket comes from one of these. Each has the versions that one backup may have read, cell by cell.
    sources: list[list[Bucket]]
    is_required: bool

    def allows(self, found: Bucket) -> bool:
        return any(is_mixture(found, versions) for versions in self.sources)


@dataclasses.dataclass(frozen=True)
class Rewound:
    """A rewind that has switched, until `--finish`."""

    replaced: State
    returned: State
    is_undone: bool = False


class Must(enum.Enum):
    """The outcome that the manual promises for a command."""

    SUCCEED = enum.auto()
    FAIL = enum.auto()
    DO_EITHER = enum.auto()


def is_mixture(found: Bucket, versions: Sequence[Bucket]) -> bool:
    """Whether the kind and each cell of a bucket are those of some version."""
    cells = {cell for bucket in [found, *versions] for cell in bucket.cells}
    has_kind = any(version.is_strong in (found.is_strong, None) for version in versions)
    return has_kind and all(found.cells.get(cell) in {one.cells.get(cell) for one in versions} for cell in cells)


def named(state: State, name: str) -> int | None:
    return next((identity for identity, bucket in state.items() if bucket.name == name), None)


def numbered(state: State, number: int) -> int | None:
    return next((identity for identity, bucket in state.items() if bucket.number == number), None)


def changed(state: State, identity: int, **fields: object) -> State:
    return {**state, identity: dataclasses.replace(state[identity], **fields)}  # type: ignore[arg-type]


def without(state: State, identities: Iterable[int]) -> State:
    gone = set(identities)
    return {identity: bucket for identity, bucket in state.items() if identity not in gone}


def has_clash(buckets: Iterable[Bucket]) -> bool:
    """Whether two buckets share a name or a number."""
    return any(a.name == b.name or a.number == b.number for a, b in itertools.combinations(buckets, 2))


def differences(found: Sequence[Bucket], expected: Mapping[int, Restorable]) -> list[str]:
    """Why these buckets are not the result of a restore of all buckets."""
    problems = []
    for bucket in found:
        namesakes = [one for one in expected.values() if bucket.labels in one.labels]
        if not any(one.allows(bucket) for one in namesakes):
            problems.append(f"found {bucket}, expected {namesakes or 'no such bucket'}")
    for one in expected.values():
        if one.is_required and not any(bucket.labels in one.labels and one.allows(bucket) for bucket in found):
            problems.append(f"did not find {one}")
    return problems


class Model:
    def __init__(self, backups: Sequence[Backup], now_ms: int) -> None:
        """The target appends to `backups`, because the model cannot know when a schedule takes them."""
        self.identities = itertools.count(1)
        self.history = [Version({0: Bucket("default", 0, True, {})}, now_ms, now_ms)]
        self.backups = backups
        # The ids that `backup prune` has removed. The pruning of a schedule ends no promise, so it is not here.
        self.pruned: set[str] = set()
        self.moments: dict[str, Moment] = {}
        self.schedule_began_ms: int | None = None
        # Whether a schedule has ever archived logs in the target.
        self.has_archive = False
        # The moment and the names of a rewind that has begun, and has not switched.
        self.rewinding: tuple[Moment, tuple[str, ...]] | None = None
        self.rewound: Rewound | None = None
        # The time by which the last rewind or undo had switched.
        self.switched_ms = 0

    @property
    def live(self) -> State:
        return self.history[-1].state

    def record(self, state: State, began_ms: int, ended_ms: int) -> None:
        self.history.append(Version(state, began_ms, ended_ms))

    def states(self, from_ms: int, until_ms: int) -> list[State]:
        """Each state that clients may have seen between two times."""
        ends = [version.ended_ms for version in self.history[1:]] + [math.inf]
        versions = zip(self.history, ends, strict=True)
        return [version.state for version, end_ms in versions if version.began_ms <= until_ms and from_ms <= end_ms]

    def versions(self, identity: int, from_ms: int, until_ms: int) -> list[Bucket]:
        return [state[identity] for state in self.states(from_ms, until_ms) if identity in state]

    def last_backups(self, from_ms: int, until_ms: int, identity: int | None = None) -> list[Backup]:
        """The backups that may count as the last one, of all buckets or of one, at some time between two times."""
        begun = [backup for backup in self.backups if backup.started_ms <= until_ms]
        ended = [backup for backup in begun if backup.finished_ms <= from_ms and self.surely_has(backup, identity)]
        newest_ms = max((backup.started_ms for backup in ended), default=0)
        return [backup for backup in begun if backup.finished_ms >= newest_ms]

    def surely_has(self, backup: Backup, identity: int | None) -> bool:
        states = self.states(backup.started_ms, backup.finished_ms)
        return backup.is_complete and (identity is None or all(identity in state for state in states))

    def may_lack_rewind(self, at_ms: int) -> bool:
        """Whether no backup that has ended by then is surely from after the last rewind or undo."""
        ended = [backup for backup in self.backups if backup.is_complete and backup.finished_ms <= at_ms]
        return self.rewinding is not None or all(backup.started_ms <= self.switched_ms for backup in ended)

    def at_latest(self, from_ms: int, until_ms: int) -> dict[int, Restorable]:
        """The result of `--at latest`: nothing is older than the last backup."""
        return self.within([(backup.started_ms, until_ms) for backup in self.last_backups(from_ms, until_ms)])

    def within(self, spans: Sequence[tuple[int, int]]) -> dict[int, Restorable]:
        states = [state for span in spans for state in self.states(*span)]
        return {
            identity: Restorable(
                labels={state[identity].labels for state in states if identity in state},
                sources=[self.versions(identity, *span) for span in spans],
                is_required=all(identity in state for state in states),
            )
            for identity in {identity for state in states for identity in state}
        }

    def at(self, moment: Moment) -> dict[int, Restorable]:
        """The result of a restore or a rewind to a moment."""
        return {identity: self.bucket_at(moment, identity) for identity in moment.state}

    def bucket_at(self, moment: Moment, identity: int) -> Restorable:
        bucket = moment.state[identity]
        if bucket.is_strong:
            return Restorable({bucket.labels}, [[bucket]], is_required=True)
        sources = []
        is_saved = False
        for backup in self.last_backups(moment.at_ms, moment.at_ms, identity):
            # A bucket that was strong at that backup may come from the end of its archived log.
            is_same = bucket.is_strong is False and bucket.filled_ms <= backup.started_ms
            until_ms = min(backup.finished_ms, moment.at_ms) if is_same else moment.at_ms
            sources.append(self.versions(identity, backup.started_ms, until_ms))
            is_kept = backup.finished_ms <= moment.at_ms and backup.id not in self.pruned
            is_saved |= is_kept and self.surely_has(backup, identity)
        if not is_saved:
            sources.append([dataclasses.replace(bucket, cells={})])
        return Restorable({bucket.labels}, sources, is_required=is_saved)

    def archived_from_ms(self, bucket: Bucket) -> float:
        """The archive follows the log of a strong bucket from the first backup that the schedule takes of it."""
        if self.schedule_began_ms is None:
            return math.inf
        starts = [backup.started_ms for backup in self.backups if backup.is_scheduled]
        return min((ms for ms in starts if ms >= max(bucket.filling_ms, self.schedule_began_ms)), default=math.inf)

    def has_saved(self, bucket: Bucket, until_ms: int) -> bool:
        """Whether a backup is left that has a bucket as it is, and that the archive continues if it is strong."""
        from_ms = max(bucket.filled_ms, self.archived_from_ms(bucket) if bucket.is_strong else 0)
        kept = [backup for backup in self.backups if backup.is_complete and backup.id not in self.pruned]
        return any(from_ms <= backup.started_ms and backup.finished_ms <= until_ms for backup in kept)

    def promises(self, moment: Moment, identities: Iterable[int]) -> bool:
        """Whether the cluster must be able to return these buckets to a moment."""
        buckets = [moment.state[identity] for identity in identities]
        is_archived = self.schedule_began_ms is not None and moment.schedule_began_ms == self.schedule_began_ms
        return is_archived and all(one.is_strong is not None and self.has_saved(one, moment.at_ms) for one in buckets)

    def being_rewound(self) -> set[int]:
        """The buckets that a rewind is filling."""
        if self.rewinding is None:
            return set()
        moment, names = self.rewinding
        chosen = [identity for identity, bucket in moment.state.items() if not names or bucket.name in names]
        return {identity for identity in chosen if self.bucket_at(moment, identity).is_required}

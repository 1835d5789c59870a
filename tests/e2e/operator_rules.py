"""The rules of the operator's model: for each step, its command, when it must succeed or fail, and its result.

A step is the name of a rule with its arguments, such as `restore at=m1 bucket=orders into=copy hold=data`.
`hold` names the folder of the target at which the command waits, until a step `release` or `kill`.
"""

import contextlib
import dataclasses
import os
import time
from collections.abc import Callable, Iterable, Mapping
from http.client import HTTPConnection

from conftest import PATIENCE, freeze, wait_until
from holding_target import NODES, URL, now_ms
from operator_model import (
    Bucket,
    Model,
    Moment,
    Must,
    Restorable,
    Rewound,
    State,
    changed,
    differences,
    has_clash,
    is_mixture,
    named,
    numbered,
    without,
)
from operator_run import (
    BALLAST,
    CACHE,
    INSIST_S,
    JUST_FILLED,
    Background,
    Clients,
    Outcome,
    Run,
    TargetCluster,
    is_filling,
)
from wire import error_of

Rule = Callable[..., None]
# The rules by the names of their steps, and the commands that they run.
RULES: dict[str, Rule] = {}
RULED_COMMANDS: set[str] = set()

KINDS = {
    "quorum": ("--preset", "durable"),
    "strong": ("--preset", "strong"),
    "sharded": ("--preset", "strong", "--set", "shards=2"),
}
# The clock of a shard may differ a little from that of the test, so no step comes closer to a moment.
QUIET_MS = 100
MIB = 1 << 20
# The repetition of a killed command may come after the switch.
SWITCHED = "has switched already"


def rule(*commands: str) -> Callable[[Rule], Rule]:
    def enter(function: Rule) -> Rule:
        RULES[function.__name__] = function
        RULED_COMMANDS.update(commands)
        return function

    return enter


def must_unless(is_wrong: bool, is_open: bool = False) -> Must:
    """`is_open` tells that the manual promises neither outcome."""
    return Must.FAIL if is_wrong else Must.DO_EITHER if is_open else Must.SUCCEED


def must_relabel(model: Model, identities: Iterable[int], after: State, is_wrong: bool = False) -> Must:
    """For a command that renames, swaps, converts or deletes buckets."""
    touched = set(identities)
    is_wrong = is_wrong or has_clash(after.values()) or bool(touched & model.being_rewound())
    is_converting = any(model.live[identity].is_strong is None for identity in touched)
    return must_unless(is_wrong, is_converting or model.rewinding is not None)


def with_cell(state: State, identity: int, cell: str, value: str | None) -> State:
    """Without a value, it deletes the cell, or the whole hash of that name."""
    cells = {name: old for name, old in state[identity].cells.items() if cell not in (name, name.partition(".")[0])}
    return changed(state, identity, cells=cells if value is None else {**cells, cell: value})


def identity_of(run: Run, place: str) -> int:
    """The bucket with a name or a number, for a step that needs it to exist."""
    live = run.model.live
    identity = numbered(live, int(place)) if place.isdigit() else named(live, place)
    assert identity is not None, f"the sequence is wrong: there is no bucket {place}"
    return identity


# Clients


@rule()
def write(run: Run, number: str, *cells: str) -> None:
    """Gives cells such as `s1` or `h1.f2` a value that no other step writes. `-s1` and `-h1` delete keys."""
    identity = identity_of(run, number)
    for cell in cells:
        value = f"v{run.step}"
        key, _, field = cell.partition(".")
        if cell.startswith("-"):
            after, words = with_cell(run.model.live, identity, cell[1:], None), ["DEL", cell[1:]]
        else:
            after = with_cell(run.model.live, identity, cell, value)
            words = ["HSET", key, field, value] if field else ["SET", key, value]
        run.write(after, lambda words=words: run.redis(int(number), *words))  # type: ignore[misc]


@rule()
def put(run: Run, name: str, key: str) -> None:
    """Writes over HTTP, where clients choose a bucket by its name."""
    value = f"v{run.step}"

    def attempt() -> Outcome:
        with contextlib.closing(HTTPConnection(str(run.node.http), timeout=PATIENCE)) as connection:
            connection.request("PUT", f"/v1/kv/{name}/{key}", value)
            run.wake(run.node)
            response = connection.getresponse()
            return run.note(Outcome(response.status < 300, messages=response.read().decode()))

    if (identity := named(run.model.live, name)) is None:
        run.insist(Must.FAIL, attempt)
    else:
        run.write(with_cell(run.model.live, identity, key, value), attempt)


@rule()
def read(run: Run, number: str) -> None:
    """Every step ends with a comparison. This one lets a paused node answer first."""
    bucket = run.model.live[identity_of(run, number)]
    strings = {cell: value for cell, value in bucket.cells.items() if "." not in cell}
    if strings and (wire := run.clients.wires.get((run.node, bucket.number))):
        key = min(strings)
        wire.send("GET", key)
        run.wake(run.node)
        reply = wire.read()
        run.clients.note_error(run.node, bucket.number, error_of(reply))
        assert reply == strings[key].encode() or error_of(reply), f"GET {key} returns {reply} instead of {bucket}"
    run.wake(run.node)


@rule()
def ballast(run: Run, number: str, mebibytes: str) -> None:
    """Makes the next backup of a strong bucket large."""
    for _ in range(int(mebibytes)):
        run.write(run.model.live, lambda: run.redis(int(number), "SET", BALLAST, os.urandom(MIB)))
    run.write(run.model.live, lambda: run.redis(int(number), "DEL", BALLAST))


@rule("FLUSHDB")
def flushdb(run: Run, number: str) -> None:
    run.write(changed(run.model.live, identity_of(run, number), cells={}), lambda: run.redis(int(number), "FLUSHDB"))


@rule("FLUSHALL")
def flushall(run: Run) -> None:
    """It reaches no bucket that a rewind fills or has set aside."""
    emptied = {identity: dataclasses.replace(bucket, cells={}) for identity, bucket in run.model.live.items()}
    run.write(emptied, lambda: run.redis(0, "FLUSHALL"))


@rule("SWAPDB")
def swapdb(run: Run, first: str, second: str) -> None:
    one, other = identity_of(run, first), identity_of(run, second)
    after = changed(changed(run.model.live, one, number=int(second)), other, number=int(first))
    run.change(must_relabel(run.model, [one, other], after), after, lambda: run.redis(0, "SWAPDB", first, second))


# Buckets


@rule("slipring bucket create")
def create(run: Run, name: str, number: str, kind: str) -> None:
    model = run.model
    bucket = Bucket(name, int(number), kind != "quorum", {}, filled_ms=JUST_FILLED)
    after = {**model.live, next(model.identities): bucket}
    words = ("bucket", "create", name, "--number", number, *KINDS[kind])
    if any(bucket.labels == other.labels for other in model.live.values()):
        # The repetition of a command is no error, and empties nothing.
        run.change(Must.DO_EITHER, model.live, lambda: run.command(*words))
    else:
        must = must_unless(has_clash(after.values()), model.rewinding is not None)
        run.change(must, after, lambda: run.command(*words))


@rule("slipring bucket delete")
def delete(run: Run, name: str) -> None:
    live = run.model.live
    must, after = Must.FAIL, live
    if (identity := named(live, name)) is not None:
        after = without(live, [identity])
        must = must_relabel(run.model, [identity], after, name == "default" or live[identity].number == 0)
    run.change(must, after, lambda: run.command("bucket", "delete", name, "--yes"))


@rule("slipring bucket rename")
def rename(run: Run, name: str, new_name: str) -> None:
    live = run.model.live
    must, after = Must.FAIL, live
    if (identity := named(live, name)) is not None:
        after = changed(live, identity, name=new_name)
        must = must_relabel(run.model, [identity], after, name == "default")
    run.change(must, after, lambda: run.command("bucket", "rename", name, new_name))


@rule("slipring bucket convert")
def convert(run: Run, name: str, kind: str, hold: str | None = None) -> None:
    """With any `hold`, the next steps do not wait for the conversion."""
    model, identity = run.model, identity_of(run, name)
    words = ("bucket", "convert", name, *KINDS[kind], "--wait")
    must = must_relabel(model, [identity], model.live)
    began_ms = now_ms()

    def converted() -> State:
        return changed(model.live, identity, is_strong=kind != "quorum", filled_ms=JUST_FILLED)

    def judge(outcome: Outcome) -> None:
        assert outcome.is_done, f"the conversion must succeed, but says: {outcome.messages}"
        run.record(converted(), now_ms(), began_ms)

    if hold and must is Must.SUCCEED:
        run.record(changed(model.live, identity, is_strong=None), began_ms)
        run.background = Background(words, run.begin(*words), None, judge)
    else:
        run.change(must, converted(), lambda: run.command(*words))


@rule("slipring bucket set")
def replicate(run: Run, name: str, copies: str) -> None:
    """Another number of copies changes nothing that clients see."""
    words = ("bucket", "set", name, "--replicas", copies, "--wait")
    run.change(Must.DO_EITHER, run.model.live, lambda: run.command(*words))


@rule("slipring export", "slipring import")
def transfer(run: Run, source: str, name: str) -> None:
    """Replaces the keys of a bucket with those of another."""
    live = run.model.live
    file = run.cluster.folder / f"export-{run.step}.rdb"
    run.insist(Must.SUCCEED, lambda: run.command("export", file, "--bucket", source))
    identity = identity_of(run, name)
    began_ms = now_ms()
    run.insist(Must.SUCCEED, lambda: run.command("import", file, "--bucket", name, "--replace"))
    # A backup may see the bucket between the deletion and the import.
    run.record(changed(live, identity, cells={}), began_ms)
    run.record(changed(live, identity, cells=live[identity_of(run, source)].cells), began_ms)


# Backups


@rule("slipring backup create")
def backup(run: Run, kind: str = "any", hold: str | None = None) -> None:
    """A backup that overlaps other steps may fail. Later restores judge its content."""
    words = ("backup", "create", URL, *(["--full"] if kind == "full" else []))
    is_busy = run.filling is not None or run.model.rewinding is not None or run.background is not None
    run.start(
        must_unless(False, is_busy), words, lambda _: None, run.target.hold(run.user, "PUT", hold) if hold else None
    )


@rule("slipring backup schedule")
def schedule(run: Run, every: str, keep: str = "2") -> None:
    options = ["--off"] if every == "off" else [URL, "--every", every, "--keep", keep]
    began_ms = now_ms()
    run.insist(Must.SUCCEED, lambda: run.command("backup", "schedule", *options))
    run.model.schedule_began_ms = None if every == "off" else began_ms
    run.model.has_archive |= every != "off"


@rule()
def saved(run: Run) -> None:
    """The schedule saves each new strong bucket by itself, whatever its interval."""
    strong = [bucket for bucket in run.model.live.values() if bucket.is_strong]
    has_saved = lambda: all(run.model.archived_from_ms(bucket) <= now_ms() for bucket in strong)
    wait_until("the schedule has saved each strong bucket", has_saved, INSIST_S)


@rule()
def stall(run: Run, folder: str) -> None:
    """The next backup of the schedule waits at a folder, until a step `unstall`."""
    run.schedule_hold = run.target.hold(NODES, "PUT", folder)


@rule()
def unstall(run: Run) -> None:
    assert run.schedule_hold, "the sequence is wrong: nothing stalls"
    run.schedule_hold.released.set()
    run.schedule_hold = None


@rule()
def moment(run: Run, name: str) -> None:
    time.sleep(QUIET_MS / 1000)
    run.model.moments[name] = Moment(now_ms(), run.model.live, run.model.schedule_began_ms)
    time.sleep(QUIET_MS / 1000)


@rule()
def archived(run: Run, name: str) -> None:
    """The schedule archives the logs up to a moment by itself."""

    def has_moment() -> bool:
        outcome = run.command("backup", "list", URL, "--json")
        covers = [cover for one in outcome.json()["backups"] for cover in one["covers"] or []]
        return any(cover["until_ms"] >= run.model.moments[name].at_ms for cover in covers)

    wait_until("the archive has the moment", has_moment, INSIST_S)


@rule("slipring backup prune")
def prune(run: Run, keep: str) -> None:
    must = must_unless(False, not run.model.backups)
    outcome = run.insist(must, lambda: run.command("backup", "prune", URL, "--keep", keep, "--json"))
    removed = outcome.json()["removed"] if outcome.output else []
    run.model.pruned.update(removed)
    complete = sorted((one for one in run.model.backups if one.is_complete), key=lambda one: one.id, reverse=True)
    chains = list(dict.fromkeys(one.chain for one in complete))[: int(keep)]
    lost = [one.id for one in complete if one.chain in chains and one.id in removed]
    assert not lost, f"--keep {keep} has removed {lost}"


@rule("slipring backup verify")
def verify(run: Run) -> None:
    """No sequence of commands leaves damage in the target."""
    run.insist(must_unless(False, not run.model.backups), lambda: run.command("backup", "verify", URL))


# Restores


def restorable(model: Model, at: str | None, began_ms: int) -> dict[int, Restorable]:
    return model.at_latest(began_ms, now_ms()) if at in (None, "latest") else model.at(model.moments[at])


def must_restore(model: Model, at: str | None, name: str | None) -> Must:
    """Whether the target has a bucket, or all buckets."""
    if at in model.moments:
        then = model.moments[at]
        chosen = [identity for identity, bucket in then.state.items() if name in (None, bucket.name)]
        # With `--bucket`, a moment needs a log.
        has_log = name is None or all(then.state[identity].is_strong for identity in chosen)
        return must_unless(not chosen, not (has_log and model.promises(then, chosen)))
    last = model.last_backups(now_ms(), now_ms())
    saved = restorable(model, at, now_ms()).values()
    has_name = name is None or any(one.is_required and {name} == {label for label, _ in one.labels} for one in saved)
    # `latest` fails if the archive may lack writes. With an archive, a plain restore may also ask for a moment.
    is_sure = at is None and not model.has_archive and has_name and bool(last) and all(one.is_complete for one in last)
    return must_unless(False, not is_sure)


def has_restored(model: Model, must: Must, at: str | None, outcome: Outcome) -> bool:
    """A restore to the latest moment exits with 1 if writes may be missing, and still restores all that the target has."""
    assert outcome.is_done or outcome.is_killed or must is not Must.SUCCEED, f"the restore fails: {outcome.messages}"
    has_report = at in (None, "latest") and bool(outcome.output) and all(one.is_complete for one in model.backups)
    return outcome.is_done or has_report


def options_of(model: Model, at: str | None) -> list[object]:
    return [] if at is None else ["--at", at if at == "latest" else model.moments[at].at_ms]


def check_claim(model: Model, at: str | None, found: Bucket, origins: Iterable[int], told: Mapping[str, int]) -> None:
    """A restore says to which time it has returned each bucket, and that is true."""
    if (at_ms := told.get("at_ms")) is not None:
        assert at in (None, "latest") or at_ms == model.moments[at].at_ms, f"another time: {told}"
        versions = [model.versions(identity, at_ms - QUIET_MS, at_ms + QUIET_MS) for identity in origins]
        assert any(is_mixture(found, one) for one in versions), f"{told}, but {found} is none of {versions}"
    elif at in model.moments and found.cells:
        assert not all(model.moments[at].state[identity].is_strong for identity in origins), f"no at_ms: {told}"
        assert 0 < (told.get("saved_ms") or 0) <= model.moments[at].at_ms, f"no earlier saved_ms: {told}"


@rule("slipring backup restore", "slipring backup abandon")
def restore(run: Run, bucket: str, into: str | None = None, at: str | None = None, hold: str | None = None) -> None:
    """Restores one bucket into the live cluster, under its own name or another."""
    model, name, began_ms = run.model, into or bucket, now_ms()
    present = named(model.live, name)
    has_keys = present is not None and bool(model.live[present].cells)
    must = Must.FAIL if has_keys else must_restore(model, at, bucket)
    if must is Must.SUCCEED and (present is not None or model.rewinding is not None):
        must = Must.DO_EITHER
    run.filling = None if has_keys else name

    def judge(outcome: Outcome) -> None:
        if has_keys:
            return
        if not outcome.is_done:
            run.insist(Must.SUCCEED, lambda: run.command("backup", "abandon"))
        run.cluster.wait_until_whole()
        run.filling = None
        found = run.clients.buckets(run.node, [name])
        if has_restored(model, must, at, outcome):
            assert found, f"it ends without the bucket: {outcome.text}"
            saved = restorable(model, at, began_ms).items()
            namesakes = {identity: one for identity, one in saved if bucket in {label for label, _ in one.labels}}
            origins = [identity for identity, one in namesakes.items() if one.allows(found[0])]
            assert origins, f"found {found[0]}, expected one of {list(namesakes.values())}"
            check_claim(model, at, found[0], origins, outcome.json()["buckets"][0])
        # After a failure, the bucket has the keys that the restore has written so far.
        if found:
            identity = next(model.identities) if present is None else present
            run.record({**model.live, identity: dataclasses.replace(found[0], filled_ms=JUST_FILLED)}, began_ms)

    words = ["backup", "restore", URL, "--bucket", bucket, *(["--as", into] if into else []), "--json"]
    run.start(must, [*words, *options_of(model, at)], judge, run.target.hold(run.user, "GET", hold) if hold else None)


@rule("slipring backup restore")
def rebuild(run: Run, at: str | None = None, hold: str | None = None) -> None:
    """Restores all buckets into a fresh cluster, as after the loss of this one."""
    model, began_ms = run.model, now_ms()
    must = must_restore(model, at, None)
    had_backup = any(one.is_complete for one in model.backups)
    fresh = run.stack.enter_context(contextlib.closing(TargetCluster(1, run.target)))

    def judge(outcome: Outcome) -> None:
        lacks_rewind = "since the last rewind" in outcome.messages
        if lacks_rewind:
            assert model.may_lack_rewind(began_ms), outcome.messages
        elif at == "latest" and had_backup:
            assert outcome.output or outcome.is_killed, outcome.messages
        if has_restored(model, must, at, outcome):
            clients = Clients()
            found = clients.buckets(fresh.nodes[0])
            clients.keep_only([])
            expected = restorable(model, at, began_ms)
            problems = differences(found, expected)
            assert not problems, "\n".join([*problems, outcome.text])
            told = {one["name"]: one for one in outcome.json()["buckets"] if one["name"] != CACHE}
            for bucket in found:
                origins = [identity for identity, one in expected.items() if bucket.labels in one.labels]
                check_claim(model, at, bucket, origins, told[bucket.name])
            if at in model.moments:
                for name in {bucket.name for bucket in model.moments[at].state.values()} - set(told):
                    assert name in outcome.text, f"it leaves {name} out without a word: {outcome.text}"
        fresh.nodes[0].kill()

    words = ["backup", "restore", URL, "--json", *options_of(model, at)]
    run.start(must, words, judge, run.target.hold(run.user, "GET", hold) if hold else None, fresh.nodes[0])


# Rewinds


def must_rewind(model: Model, then: Moment, names: tuple[str, ...]) -> Must:
    chosen = {identity: bucket for identity, bucket in then.state.items() if not names or bucket.name in names}
    saved = {identity: bucket for identity, bucket in chosen.items() if model.bucket_at(then, identity).is_required}
    staying = without(model.live, chosen) if names else {}
    is_wrong = (
        model.schedule_began_ms is None
        or model.rewound is not None
        or model.rewinding not in (None, (then, names))
        or len(chosen) < len(names)
        or has_clash([*saved.values(), *staying.values()])
    )
    is_converting = any(bucket.is_strong is None for bucket in model.live.values())
    return must_unless(is_wrong, is_converting or not model.promises(then, chosen))


@rule("slipring backup rewind")
def rewind(run: Run, at: str, *names: str, hold: str | None = None) -> None:
    """The nodes fill the copies, so a hold concerns their reads."""
    model, then = run.model, run.model.moments[at]
    must = must_rewind(model, then, names)
    if must is Must.SUCCEED and run.filling:
        must = Must.DO_EITHER
    chosen = [identity for identity, bucket in then.state.items() if not names or bucket.name in names]
    step = run.step
    planned = set(model.live)

    def judge(outcome: Outcome) -> None:
        if must is Must.FAIL:
            return
        if run.step != step and model.rewinding is None:
            assert not outcome.is_done, f"a cancelled rewind has switched: {outcome.text}"
        elif outcome.is_done or run.step != step and SWITCHED in outcome.messages:
            switch(run, then, chosen, set() if names else planned, outcome)
        else:
            is_promised = must is Must.SUCCEED and must_rewind(model, then, names) is Must.SUCCEED
            assert not is_promised, f"the rewind fails: {outcome.messages}"
            # It may have begun. An operator cancels it, and the live data must stay as it is.
            if is_filling(run.node):
                run.insist(Must.SUCCEED, lambda: run.command("backup", "rewind", "--undo"))
            model.rewinding = None

    # A rewind of empty buckets reads no file, and would switch while the model thinks that it waits.
    expected = [model.bucket_at(then, identity) for identity in chosen]
    reads_files = any(one.is_required and all(v.cells for source in one.sources for v in source) for one in expected)
    held = run.target.hold(NODES, "GET", hold) if hold and reads_files and must is not Must.FAIL else None
    buckets = [word for name in names for word in ("--bucket", name)]
    words = ["backup", "rewind", "--to", then.at_ms, *buckets, "--yes", "--json"]
    if run.start(must, words, judge, held, has_begun=lambda: is_filling(run.node)):
        model.rewinding = (then, names)


def switch(run: Run, then: Moment, chosen: list[int], planned: set[int], outcome: Outcome) -> None:
    """Judges the buckets that a rewind has returned, and enters them into the model.

    It sets aside the buckets of `planned` that do not return. One that was created while it filled stays if it can.
    """
    model = run.model
    found = {bucket.labels: bucket for bucket in run.clients.buckets(run.node)}
    # A command that follows a running rewind prints no plan.
    plan = outcome.output and outcome.json()["buckets"] or []
    effects = {row["new_name"]: row["effect"] for row in plan}
    returned, left_alone = {}, {}
    for identity in chosen:
        expected, name = model.bucket_at(then, identity), then.state[identity].name
        bucket = found.get(then.state[identity].labels)
        live = model.live.get(identity)
        is_unchanged = found.get(live.labels) == live if live else not bucket
        if not expected.is_required and (effects.get(name) not in ("exact", "older") if plan else is_unchanged):
            left_alone |= {identity: live} if live else {}
        else:
            assert bucket and expected.allows(bucket), f"found {bucket}, expected {expected}\n{outcome.text}"
            assert effects.get(name) != "exact" or bucket == then.state[identity], f"{bucket} is not exact"
            returned[identity] = dataclasses.replace(bucket, filled_ms=JUST_FILLED)
    others = without(model.live, [*chosen, *planned]).items()
    staying = left_alone | {identity: one for identity, one in others if not has_clash([one, *returned.values()])}
    model.rewound = Rewound(replaced=without(model.live, staying), returned=returned)
    model.rewinding = None
    model.switched_ms = now_ms()
    run.record({**staying, **returned}, run.step_began_ms)


@rule("slipring backup rewind")
def undo(run: Run) -> None:
    """Buckets that were created after the switch stay, unless they have the name or number of a replaced one."""
    model, rewound = run.model, run.model.rewound
    attempt = lambda: run.command("backup", "rewind", "--undo")
    if rewound is None or rewound.is_undone:
        if run.change(must_unless(False, model.rewinding is None), model.live, attempt):
            model.rewinding = None
        return
    back = {identity: dataclasses.replace(one, filled_ms=JUST_FILLED) for identity, one in rewound.replaced.items()}
    others = without(model.live, rewound.returned)
    staying = {identity: one for identity, one in others.items() if not has_clash([one, *back.values()])}
    is_busy = run.filling is not None or any(bucket.is_strong is None for bucket in model.live.values())
    # Clients need a database 0, and a bucket `default`.
    after = {**staying, **back}
    is_usable = numbered(after, 0) is not None and named(after, "default") is not None
    if run.change(must_unless(not is_usable, is_busy), after, attempt):
        model.rewound = dataclasses.replace(rewound, is_undone=True)
        model.switched_ms = now_ms()


@rule("slipring backup rewind")
def finish(run: Run) -> None:
    model = run.model
    must = must_unless(model.rewinding is not None, model.rewound is None)
    if run.change(must, model.live, lambda: run.command("backup", "rewind", "--finish", "--yes")):
        model.rewound = None


# Overlaps and pauses


@rule()
def release(run: Run) -> None:
    """Lets the command in the background end, if it has not ended before its hold."""
    if background := run.background:
        run.background = None
        if background.hold:
            background.hold.released.set()
        run.wake(run.paused)
        background.judge(run.end(background.process))


@rule()
def kill(run: Run) -> None:
    """Kills the command that waits at its hold. A rewind goes on without it, so the same command follows that again."""
    if (background := run.background) and background.hold:
        background.process.kill()
        background.process.wait()
        if run.model.rewinding:
            run.end(background.process)
            run.background = dataclasses.replace(background, process=run.begin(*background.words))
            return
    release(run)


@rule()
def pause(run: Run, index: str) -> None:
    """Stops a node until a step goes through it."""
    run.paused = run.cluster.nodes[int(index)]
    freeze(run.paused.process)

"""The case `scheduled` in the archive of a release: a node, and the encrypted target of its schedule.

The target has a chain of backups, a partial backup, and archived logs. Between the moments that the model notes,
buckets are edited, flushed, renamed, swapped, converted and deleted. The case `rewound` has a schedule too.
"""

import copy
import time

import stored_keys
from backups import backup
from conftest import slipring, wait_until
from formats import DISK_KEY
from stored_keys import SMALL, connect
from stored_services import call

# The layout stores absolute paths. These follow the working directory of the node, wherever a test unpacks the case.
SCHEDULE = {"target": "/proc/self/cwd/target", "key_file": "/proc/self/cwd/key"}
STRONG = ("--preset", "strong")
BUCKETS = {
    "ledger": STRONG,
    "sharded": (*STRONG, "--set", "shards=2"),
    "live": STRONG,
    "resharded": STRONG,
    "dropped": STRONG,
    "carts": ("--preset", "durable"),
    "notes": ("--preset", "durable"),
}
QUORUM_BUCKETS = ("carts", "notes")
MOMENTS = ("edited", "flushed", "relabelled", "converted", "last")


def target(case):
    """The arguments that name the target."""
    return (case.folder / "target", "--key-file", case.folder / "key")


def numbers(node):
    return {bucket["name"]: bucket["number"] for bucket in call(node, "GET", "/v1/buckets")["buckets"]}


def databases(node):
    """The keys of each database that has any, by its number."""
    found = {}
    for name, number in numbers(node).items():
        [keys] = wait_until(f"{name} is read", lambda name=name: [stored_keys.read(connect(node, name))])
        if keys:
            found[str(number)] = keys
    return found


def modelled_databases(case):
    """The model in the form of `databases`."""
    known = numbers(case.nodes[0])
    return {str(known[name]): copy.deepcopy(keys) for name, keys in case.expected["keys"].items() if keys}


def edit(case, label):
    """Changes all strong buckets. Quorum buckets have no moments, so they stay as the backups have them."""
    [node] = case.nodes
    for name in case.expected["keys"]:
        if call(node, "GET", f"/v1/buckets/{name}")["policy"].get("consistency") == "strong":
            keys = case.keys(node, name)
            stored_keys.count(keys)
            for key in keys.model:
                if key.startswith(("small:", "large:")) and keys.model[key]["type"] != "stream":
                    stored_keys.change_key(keys, key, label)


def note_moment(case):
    """Returns the present moment with its model, once the target covers it for every strong bucket."""
    [node] = case.nodes
    # No write may share the moment's millisecond.
    time.sleep(0.05)
    at_ms = int(1000 * (time.time() - node.clock_lag_s))
    time.sleep(0.05)
    buckets = call(node, "GET", "/v1/buckets")["buckets"]
    count = sum(bucket["policy"].get("consistency") == "strong" for bucket in buckets)

    def is_covered():
        # A later backup may cover the moment before the archive does, but it cannot serve a restore of all buckets.
        earlier = [taken for taken in backup("list", *target(case))["backups"] if taken["started_ms"] <= at_ms]
        newest = [taken for taken in earlier if "partial" not in taken["id"]][-1]
        return sum(cover["from_ms"] <= at_ms <= cover["until_ms"] for cover in newest["covers"]) >= count

    wait_until("the archive has the moment", is_covered)
    return {"at_ms": at_ms, "databases": modelled_databases(case)}


def last_backup(node):
    return (backup("status", node=node)["last"] or {}).get("id")


def convert(node, name, *options):
    """Converts a bucket, and waits for the backup that the schedule then takes."""
    before = last_backup(node)
    slipring("bucket", "convert", name, *options, "--wait", node=node)
    wait_until("another backup ends", lambda: last_backup(node) != before)


def begin_schedule(case):
    [node] = case.nodes
    (case.folder / "target").mkdir()
    (case.folder / "key").write_text(DISK_KEY)
    schedule = (SCHEDULE["target"], "--key-file", SCHEDULE["key_file"], "--every", "1h", "--keep", 7)
    backup("schedule", *schedule, node=node)
    wait_until("the first backup ends", lambda: last_backup(node))


def write(case):
    """Fills the case, whose node runs with the profile `redis`."""
    [node] = case.nodes
    model = case.expected["keys"]
    moments = case.expected["moments"] = {}
    for name, options in BUCKETS.items():
        slipring("bucket", "create", name, *options, node=node)
    # The first command creates a reserved database.
    reserved = connect(node, "default")
    reserved.pipeline(transaction=False).execute_command("SELECT", 3).execute_command("DEL", "nothing").execute()
    for name in ("default", "db3", *BUCKETS):
        stored_keys.fill(case.keys(node, name), "small", SMALL, name not in QUORUM_BUCKETS)
        stored_keys.fill_pages(case.keys(node, name), "small")
    stored_keys.fill(case.keys(node, "ledger"), "large", stored_keys.LARGE, is_strong=True)
    begin_schedule(case)

    edit(case, "edited")
    stored_keys.fill_pages(case.keys(node, "ledger"), "logged")
    moments["edited"] = note_moment(case)

    case.keys(node, "sharded").run("FLUSHDB")
    model["sharded"].clear()
    case.keys(node, "ledger").delete("small:pages:edited")
    edit(case, "flushed")
    moments["flushed"] = note_moment(case)

    slipring("bucket", "rename", "live", "previous", node=node)
    model["previous"] = model.pop("live")
    case.keys(node, "default").run("SWAPDB", 3, numbers(node)["ledger"])
    # A release before 0.1.4 notes the new numbers only with its next upload, and restores the former ones until then.
    note_moment(case)
    edit(case, "relabelled")
    moments["relabelled"] = note_moment(case)

    slipring("bucket", "delete", "dropped", "--yes", node=node)
    del model["dropped"]
    convert(node, "carts", *STRONG)
    convert(node, "resharded", "--set", "shards=2")
    edit(case, "converted")
    moments["converted"] = note_moment(case)

    edit(case, "last")
    moments["last"] = note_moment(case)
    case.keys(node, "notes").set("only in the partial backup", "yes")
    case.expected["partial"] = backup("create", *target(case), "--bucket", "notes", node=node)["id"]
    case.expected["schedule"] = backup("status", node=node)["schedule"]
    case.expected["backups"] = [taken["id"] for taken in backup("list", *target(case))["backups"]]
    begin_conversion(case)
    case.check(node)
    # The next start must archive these.
    edit(case, "before the kill")


def begin_conversion(case):
    """Leaves a conversion that waits until somebody deletes the key `huge`."""
    [node] = case.nodes
    case.keys(node, "notes").set("huge", "x" * 1_200_000)
    slipring("bucket", "convert", "notes", "--preset", "cache", "--set", "max_bytes=1MiB", node=node)
    wait_until("it waits", lambda: "does not fit" in slipring("bucket", "convert", "notes", node=node).stdout)


def write_rewind(case):
    """Leaves a rewind that has switched, and can still be undone."""
    [node] = case.nodes
    for name in ("ledger", "sharded"):
        slipring("bucket", "create", name, *BUCKETS[name], node=node)
        stored_keys.fill(case.keys(node, name), "small", SMALL, is_strong=True)
    begin_schedule(case)
    edit(case, "before the moment")
    moment, rewound = note_moment(case), copy.deepcopy(case.expected["keys"])
    edit(case, "a mistake")
    slipring("backup", "rewind", "--to", str(moment["at_ms"]), "--yes", node=node)
    case.expected |= {"set_aside": case.expected["keys"], "keys": rewound}
    edit(case, "after the rewind")
    case.check(node)

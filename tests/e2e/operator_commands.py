"""The commands that the binary offers, and the reasons why some need no rule in the operator's model."""

import contextlib
import re

from conftest import Node, slipring
from wire import Wire


def subcommands(*words: str) -> list[str]:
    rest = slipring(*words, "--help").stdout.partition("\nCommands:\n")[2]
    listing = re.split(r"^\S", rest, maxsplit=1, flags=re.MULTILINE)[0]
    return [name for name in re.findall(r"^  (\S+)", listing, re.MULTILINE) if name != "help"]


def administrative_redis_commands(node: Node) -> set[str]:
    """Those in the category `dangerous`, which includes `admin`, and those that write without naming a key."""
    with contextlib.closing(Wire(node.redis_port)) as wire:
        commands = wire.ask("COMMAND")
    found = set()
    for name, _, flags, _, _, _, categories, _, key_specs, _ in [leaf for one in commands for leaf in one[9] or [one]]:
        if ("+", "@dangerous") in categories or ("+", "write") in flags and not key_specs:
            found.add(name.decode().replace("|", " ").upper())
    return found


def tool(names: str) -> list[str]:
    return [f"slipring {name.strip()}" for name in names.split(",")]


def redis(names: str) -> list[str]:
    return [name.strip() for name in names.split(",")]


EXEMPT = {
    "It only reads.": tool(
        """audit, backup export, backup list, backup status, blob get, blob list, blob sample, blob status,
        bucket list, ca show,
        completions, config, conflicts list, conflicts show, credits balances, explain, federation status, get, health,
        history, layout plan, layout show, layout watch, log checkpoint, log get, log key, log list, log prove,
        log verify, man, names get, names inspect, names list, queue stats, status, token list, top,
        clients, hot-keys, large-keys, slow-log, upgrade status, user export, user keys, user list, user tokens,
        watch"""
    ),
    "It is a client's request, and changes only the key, blob, queue or entry that it names.": tool(
        """blob delete, blob put, conflicts restore, credits transfer, del, limit, lock, log append, names put, put,
        queue ack, queue delete, queue extend, queue receive, queue redrive, queue release, queue send"""
    ),
    "It passes on the commands of clients, which have their own rules.": tool("cli, sidecar"),
    "It adds to a bucket of blobs or an audit log, and changes no bucket of keys.": tool(
        "blob create-bucket, log disable, log enable"
    ),
    "It changes who may connect, and no data.": tool(
        """ca rotate, federation invite, token create, token revoke, user add, user allow, user delete, user disable,
        user enable, user key, user passwd, user revoke, user token"""
    ),
    "It changes where or how copies are stored, and no key, name or number.": tool(
        "drain, join, key rotate, layout commit, layout revert, remove, replace, restore, shrink, start, upgrade finish"
    ),
    "It changes how nodes behave, and no data.": tool("settings"),
    "It keeps numbers for later buckets, and changes no existing one.": tool("bucket reserve"),
    "It changes which node may stop or which alert is shown, and no data.": tool("dismiss, ok-to-stop"),
    "It changes which clusters share the global buckets, and no local bucket.": tool(
        "federation join, federation leave, federation remove"
    ),
    "It works on no cluster that serves clients: on its own nodes, or on a stopped node's directory.": tool(
        "clone, demo, recover"
    ),
    "It only reads, or resets statistics.": redis(
        """ACL DRYRUN, ACL GETUSER, ACL LIST, ACL LOG, ACL USERS, CLIENT LIST, CLUSTER COUNT-FAILURE-REPORTS,
        CLUSTER REPLICAS, CLUSTER SLAVES, CONFIG GET, CONFIG RESETSTAT, INFO, KEYS, LASTSAVE, LATENCY DOCTOR,
        LATENCY GRAPH, LATENCY HISTOGRAM, LATENCY HISTORY, LATENCY LATEST, LATENCY RESET, MODULE LIST, MONITOR,
        REPLCONF, ROLE, SLOWLOG GET, SLOWLOG LEN, SLOWLOG RESET, SORT_RO, SYNC"""
    ),
    "It changes only the key or the functions that it is about, in the selected database.": redis(
        "FUNCTION DELETE, FUNCTION FLUSH, FUNCTION LOAD, FUNCTION RESTORE, RESTORE, SORT"
    ),
    "It changes users, connections or their settings, and no data.": redis(
        """ACL DELUSER, ACL SETUSER, CLIENT KILL, CLIENT NO-EVICT, CLIENT PAUSE, CLIENT UNBLOCK, CLIENT UNPAUSE,
        DEBUG"""
    ),
    "It changes settings, or a size limit as `slipring bucket set` does, which has a rule.": redis("CONFIG SET"),
    "A node rejects it, or does nothing.": redis(
        """ACL LOAD, ACL SAVE, CLUSTER ADDSLOTS, CLUSTER ADDSLOTSRANGE, CLUSTER BUMPEPOCH, CLUSTER DELSLOTS,
        CLUSTER DELSLOTSRANGE, CLUSTER FAILOVER, CLUSTER FLUSHSLOTS, CLUSTER FORGET, CLUSTER MEET, CLUSTER REPLICATE,
        CLUSTER RESET, CLUSTER SAVECONFIG, CLUSTER SET-CONFIG-EPOCH, CLUSTER SETSLOT, CONFIG REWRITE, MODULE LOAD,
        MODULE LOADEX, MODULE UNLOAD, SENTINEL CONFIG, SENTINEL FAILOVER, SENTINEL FLUSHCONFIG, SENTINEL MONITOR,
        SENTINEL REMOVE, SENTINEL RESET, SENTINEL SET, SHUTDOWN"""
    ),
}

//! The names of the commands and categories that rules may contain.
//!
//! The list has all commands of Redis 8.8 and Valkey 9.1, also those that Slipring does not offer, so that existing rules are accepted.
//! Without it, a misspelled `-flushall` would allow `FLUSHALL`.

use std::collections::BTreeSet;
use std::sync::LazyLock;

static COMMANDS: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| include_str!("redis_commands.txt").lines().collect());

const CATEGORIES: [&str; 21] = [
    "admin",
    "bitmap",
    "blocking",
    "connection",
    "dangerous",
    "fast",
    "geo",
    "hash",
    "hyperloglog",
    "keyspace",
    "list",
    "pubsub",
    "read",
    "scripting",
    "set",
    "slow",
    "sortedset",
    "stream",
    "string",
    "transaction",
    "write",
];

/// The categories of Redis and of its modules in which Slipring has no command.
const EMPTY_CATEGORIES: [&str; 9] =
    ["array", "bloom", "cms", "cuckoo", "json", "search", "tdigest", "timeseries", "topk"];
/// The modules that come with Redis or Valkey, by the word before the dot in their commands.
const MODULES: [&str; 8] = ["bf", "cf", "cms", "ft", "json", "tdigest", "topk", "ts"];

/// Whether Redis, Valkey or Slipring itself has a command with this name in lower case. A subcommand is `config|get`.
#[must_use]
pub fn is_redis_command(name: &str) -> bool {
    COMMANDS.contains(name) || name.split_once('.').is_some_and(|(module, _)| MODULES.contains(&module))
}

/// Whether a Redis server without modules accepts a rule for this command or category.
pub(crate) fn is_portable(word: &str) -> bool {
    let command = word.split('|').next().unwrap_or_default();
    word.starts_with('@') || COMMANDS.contains(command) && command != "sentinel" && !command.contains('.')
}

pub(crate) fn is_empty_category(name: &str) -> bool {
    EMPTY_CATEGORIES.contains(&name)
}

pub(crate) fn is_category(name: &str) -> bool {
    CATEGORIES.contains(&name)
}

/// Whether a command has subcommands.
pub(crate) fn is_family(name: &str) -> bool {
    COMMANDS
        .range(name..)
        .nth(1)
        .is_some_and(|next| next.strip_prefix(name).is_some_and(|rest| rest.starts_with('|')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_and_their_subcommands_are_known() {
        for name in ["get", "config|get", "acl", "hset"] {
            assert!(is_redis_command(name), "{name}");
        }
        assert!(!is_redis_command("nosuch") && !is_redis_command("config|nosuch") && !is_redis_command(""));
        assert_eq!(["config", "get", "zscore", "xinfo"].map(is_family), [true, false, false, true]);
    }
}

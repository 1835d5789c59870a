//! The names of the commands and categories that rules may contain.
//!
//! The list has all commands of Redis, also those that Slipring does not offer, so that existing rules are accepted.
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

/// Whether Redis or Slipring itself has a command with this name in lower case. A subcommand is `config|get`.
#[must_use]
pub fn is_redis_command(name: &str) -> bool {
    COMMANDS.contains(name)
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

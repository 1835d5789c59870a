//! The commands of Redis 7 that this server does not have. The error of each names the next step.
//!
//! Together with the command table, this is the list of all commands of Redis 7. An end-to-end test
//! compares it with redis-server.

/// Commands without a row, and the reason.
pub(crate) struct Missing {
    /// The group in the Redis manual.
    pub(crate) group: &'static str,
    /// The names in lower case, with spaces between.
    pub(crate) names: &'static str,
    /// The reason, and the next step for a client.
    pub(crate) why: &'static str,
}

const fn missing(group: &'static str, names: &'static str, why: &'static str) -> Missing {
    Missing { group, names, why }
}

const JOIN: &str = "nodes join a cluster with `slipring start --join`";
const SAVED: &str = "the policy of each bucket defines when writes reach the disk";

pub(crate) const MISSING: &[Missing] = &[
    missing("hyperloglog", "pfdebug pfselftest", "it tests the code of Redis itself; use PFADD and PFCOUNT"),
    missing("generic", "migrate", "the cluster moves partitions by itself; see `slipring layout show`"),
    missing("server", "bgrewriteaof bgsave save", SAVED),
    missing("server", "failover", "every replica accepts writes, so no failover is needed"),
    missing("server", "psync replicaof slaveof", JOIN),
    missing("server", "restore-asking", "the cluster moves partitions by itself; use RESTORE"),
];

/// The reason why this server does not have a command of Redis.
pub(super) fn why(name: &[u8]) -> Option<&'static str> {
    let has = |missing: &&Missing| {
        missing.names.split(' ').any(|other| name.eq_ignore_ascii_case(other.as_bytes()))
    };
    MISSING.iter().find(has).map(|missing| missing.why)
}

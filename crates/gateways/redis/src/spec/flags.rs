//! Properties of commands in Redis: flags, ACL categories, the use of keys, and tips for clients.
//!
//! One bit set holds all of them, so that a row of the command table is short. Services have the same set, and the bits
//! below are those that only commands of the server need. An end-to-end test compares the table with the replies of
//! redis-server.

pub(crate) use slipring_service::redis_flags::*;

use std::iter::repeat;

use bytes::Bytes;
use slipring_model::BucketId;
use slipring_node::accounts::{Caller, Command as Named, Demand, Denied, KeyUse};
use slipring_types::{Find, Group, KeySpec};

use super::grammar::Keys;
use super::{CommandGroup, Spec, channels, keys_at};

pub(crate) const ADMIN: Flags = 1 << 3;
pub(crate) const NOSCRIPT: Flags = 1 << 4;
pub(crate) const LOADING: Flags = 1 << 5;
pub(crate) const STALE: Flags = 1 << 6;
pub(crate) const NO_AUTH: Flags = 1 << 8;
pub(crate) const ALLOW_BUSY: Flags = 1 << 9;
/// Not allowed in a transaction.
pub(crate) const NO_MULTI: Flags = 1 << 10;
/// Not kept in the slow log.
pub(crate) const SKIP_SLOWLOG: Flags = 1 << 11;
pub(crate) const NO_ASYNC_LOADING: Flags = 1 << 12;

pub(crate) const PUBSUB: Flags = 1 << 13;
/// MONITOR would show the commands inside it.
pub(crate) const SKIP_MONITOR: Flags = 1 << 15;
/// It may name no key.
pub(crate) const NO_MANDATORY_KEYS: Flags = 1 << 16;
/// It does not say that it writes, but may.
pub(crate) const MAY_WRITE: Flags = 1 << 17;
/// The names of sharded channels have the place of keys, but are none.
pub(crate) const NOT_KEY: Flags = 1 << 29;

/// ACL categories that do not follow from the group or from flags.
pub(crate) const KEYSPACE: Flags = 1 << 32;
pub(crate) const CONNECTION: Flags = 1 << 33;
pub(crate) const ADMINISTRATION: Flags = 1 << 35;

pub(crate) const ALL_NODES: Flags = 1 << 42;
pub(crate) const ALL_SHARDS: Flags = 1 << 43;
pub(crate) const SPECIAL_REQUEST: Flags = 1 << 45;
pub(crate) const SPECIAL_RESPONSE: Flags = 1 << 49;

pub(crate) const ALL_OF: Flags = 1 << 54;
pub(crate) const ONE_SUCCEEDED: Flags = 1 << 55;

/// Runs at once, even between MULTI and EXEC.
pub(crate) const NEVER_QUEUED: Flags = 1 << 60;
/// Has arguments that may be passwords, so logs omit them.
pub(crate) const SECRET: Flags = 1 << 61;

/// Allowed on a RESP2 connection with subscriptions.
pub(crate) const WHILE_SUBSCRIBED: Flags = 1 << 62;
/// Sends a message. Several of them need not wait for each other.
pub(crate) const PUBLISHES: Flags = 1 << 63;

/// Allowed in every state of a server.
pub(crate) const ANY_TIME: Flags = LOADING | STALE;
/// Concerns the connection or the server, and is allowed in every state.
pub(crate) const PLAIN: Flags = NOSCRIPT | ANY_TIME;
/// Manages the server.
pub(crate) const MANAGES: Flags = ADMIN | PLAIN;

type Names = [(Flags, &'static str)];

const COMMAND_FLAGS: &Names = &[
    (WRITE, "write"),
    (READONLY, "readonly"),
    (DENYOOM, "denyoom"),
    (ADMIN, "admin"),
    (PUBSUB, "pubsub"),
    (NOSCRIPT, "noscript"),
    (BLOCKING, "blocking"),
    (LOADING, "loading"),
    (STALE, "stale"),
    (SKIP_MONITOR, "skip_monitor"),
    (NO_MANDATORY_KEYS, "no_mandatory_keys"),
    (FAST, "fast"),
    (NO_AUTH, "no_auth"),
    (ALLOW_BUSY, "allow_busy"),
    (NO_MULTI, "no_multi"),
    (SKIP_SLOWLOG, "skip_slowlog"),
    (NO_ASYNC_LOADING, "no_async_loading"),
];

const KEY_FLAGS: &Names = &[
    (RO, "RO"),
    (RW, "RW"),
    (OW, "OW"),
    (RM, "RM"),
    (ACCESS, "access"),
    (UPDATE, "update"),
    (INSERT, "insert"),
    (DELETE, "delete"),
    (VARIABLE, "variable_flags"),
    (NOT_KEY, "not_key"),
];

const TIPS: &Names = &[
    (VARYING, "nondeterministic_output"),
    (VARYING_ORDER, "nondeterministic_output_order"),
    (ALL_NODES, "request_policy:all_nodes"),
    (ALL_SHARDS, "request_policy:all_shards"),
    (MULTI_SHARD, "request_policy:multi_shard"),
    (SPECIAL_REQUEST, "request_policy:special"),
    (ALL_SUCCEEDED, "response_policy:all_succeeded"),
    (ONE_SUCCEEDED, "response_policy:one_succeeded"),
    (ALL_OF, "response_policy:agg_logical_and"),
    (SUM, "response_policy:agg_sum"),
    (MINIMUM, "response_policy:agg_min"),
    (SPECIAL_RESPONSE, "response_policy:special"),
];

/// The ACL categories.
pub(crate) const CATEGORIES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

fn named(names: &Names, flags: Flags) -> Vec<&'static str> {
    names.iter().filter(|(bit, _)| flags & bit != 0).map(|(_, name)| *name).collect()
}

/// How the replies of a service to several keys become one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Combination {
    Array,
    AllSucceeded,
    Sum,
    Minimum,
}

impl Spec {
    pub(crate) fn combination(&self) -> Combination {
        match self.flags {
            // Its tip for cluster clients says otherwise, but it replies with 1 or 0.
            _ if self.facts.is_msetex => Combination::Minimum,
            flags if flags & ALL_SUCCEEDED != 0 => Combination::AllSucceeded,
            flags if flags & SUM != 0 => Combination::Sum,
            flags if flags & MINIMUM != 0 => Combination::Minimum,
            _ => Combination::Array,
        }
    }

    pub(crate) fn flag_names(&self) -> Vec<&'static str> {
        named(COMMAND_FLAGS, self.flags)
            .into_iter()
            .chain(self.has_movable_keys().then_some("movablekeys"))
            .collect()
    }

    /// The places of the keys with the steps between them, and the names of their use.
    pub(crate) fn key_uses(&self) -> Vec<((Find, i64), Vec<&'static str>)> {
        if !self.key_specs.is_empty() {
            return self
                .key_specs
                .iter()
                .map(|(find, flags)| ((*find, 1), named(KEY_FLAGS, *flags)))
                .collect();
        }
        let of_part = |(keys, flags): (Keys, Flags)| {
            ((Find::Range(keys.first as usize, keys.last), keys.step), named(KEY_FLAGS, flags))
        };
        self.key_flags().into_iter().map(of_part).collect()
    }

    /// The keys that a command names, each with its use.
    fn used_keys<'c>(&self, command: &'c [Bytes]) -> Vec<(&'c Bytes, Flags)> {
        if !self.key_specs.is_empty() {
            let of_spec = |(find, flags): &KeySpec| {
                find.indices(command).into_iter().filter_map(|at| command.get(at)).zip(repeat(*flags))
            };
            return self.key_specs.iter().flat_map(of_spec).collect();
        }
        let exact = self.exact_flags(command);
        self.key_flags()
            .into_iter()
            .flat_map(|(keys, flags)| keys_at(keys, command).zip(repeat(exact.unwrap_or(flags))))
            .collect()
    }

    /// The same, with the names of the uses.
    pub(crate) fn named_uses<'c>(&self, command: &'c [Bytes]) -> Vec<(&'c Bytes, Vec<&'static str>)> {
        self.used_keys(command).into_iter().map(|(key, flags)| (key, named(KEY_FLAGS, flags))).collect()
    }

    fn key_flags(&self) -> Vec<(Keys, Flags)> {
        let Keys { first, last, step } = self.keys;
        let others = match self.flags {
            _ if first == 0 => return Vec::new(),
            flags if flags & REPLACES_OTHER != 0 => OW | UPDATE,
            flags if flags & INSERTS_OTHER != 0 => OW | INSERT,
            flags if flags & READS_OTHERS != 0 => READS,
            flags => flags,
        };
        if named(KEY_FLAGS, self.flags) == named(KEY_FLAGS, others) {
            return vec![(self.keys, self.flags)];
        }
        let rest = Keys { first: first + step, last, step };
        vec![(Keys { first, last: first, step }, self.flags), (rest, others)]
    }

    /// The use of the key if it depends on the options: SET may read the old value, and BITFIELD may only read.
    fn exact_flags(&self, command: &[Bytes]) -> Option<Flags> {
        let has =
            |from, word: &[u8]| command.iter().skip(from).any(|option| option.eq_ignore_ascii_case(word));
        match self.name.as_str() {
            "set" if has(3, b"get") => Some(RW | ACCESS | UPDATE),
            "set" if self.has_executor_form(command) => Some(RW | UPDATE),
            "set" => Some(OW | UPDATE),
            "delex" if self.typed.is_some() && command.len() == 2 => Some(RM | DELETE),
            "delex" if self.typed.is_some() => Some(RW | DELETE),
            "bitfield" if has(2, b"set") || has(2, b"incrby") => Some(RW | ACCESS | UPDATE),
            "bitfield" => Some(RO | ACCESS),
            _ => None,
        }
    }

    /// The keys that a command names, and the permission that each of them needs.
    pub(crate) fn needs<'c>(&self, command: &'c [Bytes]) -> Vec<(&'c [u8], KeyUse)> {
        let of_key = |(key, flags): (&'c Bytes, Flags)| {
            let used = KeyUse { reads: flags & ACCESS != 0, writes: flags & (UPDATE | INSERT | DELETE) != 0 };
            // A service may name no use.
            let is_unnamed = used == KeyUse::default() && flags & WRITE != 0;
            (key.as_ref(), if is_unnamed { KeyUse::BOTH } else { used })
        };
        if self.has(NOT_KEY) { Vec::new() } else { self.used_keys(command).into_iter().map(of_key).collect() }
    }

    /// Checks whether a user may run a command in a bucket.
    pub(crate) fn check(
        &self,
        caller: &Caller,
        bucket: Option<BucketId>,
        command: &[Bytes],
    ) -> Result<(), Denied> {
        let (categories, first) =
            (self.categories(), command.get(self.name.split('|').count()).map(AsRef::as_ref));
        let (keys, channels) = (self.needs(command), channels(self, command));
        caller.check(&Demand {
            command: Named { name: &self.name, categories: &categories, first },
            bucket,
            keys: &keys,
            channels: &channels,
        })
    }

    pub(crate) fn tips(&self) -> Vec<&'static str> {
        named(TIPS, self.flags)
    }

    /// The ACL categories. As in Redis, most follow from flags. A command that only groups subcommands has none but its
    /// speed.
    pub(crate) fn categories(&self) -> Vec<&'static str> {
        let subject = match self.group {
            _ if self.flags == 0 && !self.subcommands.is_empty() => None,
            _ if self.has(KEYSPACE) => Some("keyspace"),
            _ if self.has(CONNECTION) => Some("connection"),
            CommandGroup::Strings => Some("string"),
            CommandGroup::Bitmaps => Some("bitmap"),
            CommandGroup::Generic => Some("keyspace"),
            CommandGroup::Connection => Some("connection"),
            CommandGroup::Transactions => Some("transaction"),
            CommandGroup::Typed(Group::SortedSet) => Some("sortedset"),
            CommandGroup::Typed(Group::Generic) => None,
            CommandGroup::Typed(_) | CommandGroup::Scripting => Some(self.group.name()),
            CommandGroup::Server | CommandGroup::Cluster | CommandGroup::PubSub | CommandGroup::Service => {
                None
            }
        };
        let from_flags = [
            (WRITE, "write"),
            // The commands inside a script need that right, and the script does not.
            (if self.group == CommandGroup::Scripting { 0 } else { READONLY }, "read"),
            (BLOCKING, "blocking"),
            (PUBSUB, "pubsub"),
            (ADMIN | ADMINISTRATION, "admin"),
            (ADMIN | ADMINISTRATION | DANGEROUS, "dangerous"),
        ];
        let speed = if self.has(FAST) { "fast" } else { "slow" };
        let sorted: &[&str] = if self.group == CommandGroup::Typed(Group::Generic) {
            &["set", "sortedset", "list"]
        } else {
            &[]
        };
        subject
            .into_iter()
            .chain(sorted.iter().copied())
            .chain(named(&from_flags, self.flags))
            .chain([speed])
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn property_has_a_bit_of_its_own() {
        let names = [COMMAND_FLAGS, KEY_FLAGS, TIPS].concat();
        let private = [
            KEYSPACE,
            CONNECTION,
            DANGEROUS,
            ADMINISTRATION,
            NEVER_QUEUED,
            SECRET,
            WHILE_SUBSCRIBED,
            PUBLISHES,
        ];
        let bits: Vec<Flags> = names.iter().map(|(bit, _)| *bit).chain(private).collect();
        let all = bits
            .iter()
            .chain(&[
                ALL_OR_NONE,
                STRINGS,
                GENERIC,
                BITMAPS,
                READS_OTHERS,
                REPLACES_OTHER,
                INSERTS_OTHER,
                DIFFERS,
            ])
            .fold(0, |all, bit| {
                assert_eq!((bit.count_ones(), all & bit), (1, 0), "{bit:b}");
                all | bit
            });
        assert_ne!(all, 0);
    }
}

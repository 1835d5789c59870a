//! A named key space and the promises of its copies.

mod fields;
mod policy;
mod size_limit;
mod spec;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::limits;
pub use policy::BucketPolicy;
pub use size_limit::{Eviction, LimitScope, SizeLimit};
pub use spec::{
    BucketScope, BucketSpec, ConflictResolution, QuorumMode, ReadMode, ReplicaCount, Replication,
};

/// A bucket's id, given once and never used again. It is also its number for `SELECT`, unless the cluster has reserved, chosen or
/// swapped database numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BucketId(pub u32);

/// A bucket's name: 1 to 64 characters out of `a-z`, `0-9`, `-` and `_`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BucketName(String);

/// A text that cannot name a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidName;

impl fmt::Display for InvalidName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a bucket name has 1 to 64 characters out of a-z, 0-9, '-' and '_'")
    }
}

impl std::error::Error for InvalidName {}

impl FromStr for BucketName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        let fits = (1..=limits::BUCKET_NAME_BYTES_MAX).contains(&text.len());
        if fits && text.bytes().all(allowed) { Ok(Self(text.to_owned())) } else { Err(InvalidName) }
    }
}

impl TryFrom<String> for BucketName {
    type Error = InvalidName;

    fn try_from(text: String) -> Result<Self, InvalidName> {
        text.parse()
    }
}

impl From<BucketName> for String {
    fn from(name: BucketName) -> Self {
        name.0
    }
}

impl fmt::Display for BucketName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Where a bucket keeps its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineKind {
    /// On disk; survives restarts.
    #[default]
    Disk,
    /// In memory. A node loses these records when it restarts, and its peers fill it again.
    Memory,
}

/// The durability that one replica's acknowledgement promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// In memory only.
    None,
    /// Handed to the operating system: survives the death of the process, not the loss of power.
    #[default]
    Buffered,
    /// Forced to the disk: survives the loss of power.
    Fsync,
}

/// How concurrent writes to one key are settled on reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnConflict {
    /// The latest by hybrid logical clock wins among truly concurrent values.
    #[default]
    Latest,
    /// The client receives all of them and resolves.
    Siblings,
}

/// The behaviour of a bucket in memory when its memory is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFull {
    /// The node refuses writes that need more memory.
    #[default]
    Refuse,
    /// The node removes the keys that were used least.
    Evict,
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::Quorum;
    use crate::copies::ON_ALL_NODES;

    /// A preset with some changed settings. Their numbers include the marks of a policy.
    fn specs() -> impl Strategy<Value = BucketSpec> {
        let number = || select(vec![0, 1, 2, 3, 8, 64, 129, ON_ALL_NODES]);
        let changes = prop::collection::vec((0..12, number(), number()), 0..5);
        (select(vec!["durable", "cache", "everywhere", "strong"]), changes).prop_map(|(name, changes)| {
            let mut spec = BucketSpec::preset(name).expect("a preset");
            for (setting, first, second) in changes {
                spec = match setting {
                    0 => spec.with_replicas(ReplicaCount::Fixed(first)),
                    1 => spec.with_replication(Replication::Raft { shards: first }),
                    2 => spec.with_replication(Replication::Quorum {
                        read_acks: Some(first),
                        write_acks: Some(second),
                    }),
                    3 => spec.with_max_bytes(NonZeroU64::new(!0xff | u64::from(first))),
                    4 => spec.with_scope(BucketScope::Global),
                    5 => spec.with_resolution(ConflictResolution::Merge),
                    6 => spec.with_quorum_mode(QuorumMode::Sloppy),
                    7 => spec.with_reads(ReadMode::Lease),
                    8 => spec.with_max_bytes(NonZeroU64::new(u64::from(first) << (second % 57).max(20))),
                    9 => spec.with_eviction(Eviction::ALL[usize::from(first) % Eviction::ALL.len()]),
                    10 => spec.with_limit_scope(LimitScope::Shared),
                    _ => spec.with_resolution(ConflictResolution::Siblings),
                };
            }
            spec
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]

        #[test]
        fn spec_is_rejected_or_stored_unchanged(spec in specs()) {
            match BucketPolicy::try_from(spec.clone()) {
                Ok(policy) => {
                    let stored = serde_json::to_string(&policy).expect("plain data");
                    let read: BucketPolicy = serde_json::from_str(&stored).expect("a policy");
                    prop_assert_eq!(read.validate(), Ok(()));
                    prop_assert_eq!(read.spec(), spec);
                }
                Err(_) => prop_assert!(spec.validate().is_err() || spec.max_bytes().is_some()),
            }
        }
    }

    #[test]
    fn presets_are_valid() {
        for name in ["durable", "cache", "everywhere", "strong"] {
            assert_eq!(BucketPolicy::preset(name).map(|policy| policy.validate()), Some(Ok(())));
        }
    }

    #[test]
    fn small_clusters_use_the_majority_of_their_nodes() {
        let policy = BucketPolicy::durable();
        assert_eq!(policy.quorum(1), Quorum { n: 1, r: 1, w: 1 });
        assert_eq!(policy.quorum(2), Quorum { n: 2, r: 2, w: 2 });
        assert_eq!(policy.quorum(3), Quorum { n: 3, r: 2, w: 2 });
    }

    #[test]
    fn names_are_checked() {
        assert!("users-2_x".parse::<BucketName>().is_ok());
        for bad in ["", "Users", "a/b", &"x".repeat(65)] {
            assert_eq!(bad.parse::<BucketName>(), Err(InvalidName));
        }
        let name: BucketName = "users".parse().expect("a name");
        assert_eq!((name.to_string(), String::from(name)), ("users".to_owned(), "users".to_owned()));
        assert!(InvalidName.to_string().contains("64"), "the error names the limit");
    }

    #[test]
    fn impossible_policies_are_refused() {
        let durable = BucketPolicy::durable;
        let impossible = [
            BucketPolicy { replicas: 0, ..durable() },
            BucketPolicy { replicas: limits::REPLICAS_MAX + 1, ..durable() },
            BucketPolicy { read_acks: Some(4), ..durable() },
            BucketPolicy { write_acks: Some(0), ..durable() },
            BucketPolicy { engine: EngineKind::Memory, ..durable() },
            BucketPolicy { durability: Durability::None, ..durable() },
            BucketPolicy { on_full: OnFull::Evict, ..durable() },
            BucketPolicy { replicas: ON_ALL_NODES, ..durable() },
            BucketPolicy { max_bytes: NonZeroU64::new(1 << 30), ..durable() },
            BucketPolicy { max_bytes: NonZeroU64::new(limits::CACHE_BYTES_MIN - 1), ..BucketPolicy::cache() },
        ];
        for policy in impossible {
            assert!(policy.validate().is_err(), "{policy:?}");
        }
        let most =
            BucketPolicy { replicas: limits::REPLICAS_MAX, durability: Durability::Fsync, ..durable() };
        assert_eq!(most.validate(), Ok(()));
    }

    #[test]
    fn mark_of_a_strong_policy_stays_inside() {
        let strong = BucketPolicy::strong().with_shards(8);
        assert_eq!((strong.shards(), strong.quorum(3)), (Some(8), Quorum { n: 3, r: 2, w: 2 }));
        let mut shown = serde_json::to_value(&strong).expect("plain data");
        assert!(
            shown["read_acks"].is_null() && shown["write_acks"].is_null() && shown["shards"] == 8,
            "{shown}"
        );
        assert_eq!(serde_json::from_value(shown.clone()).ok(), Some(strong.clone()));

        let changed = [
            BucketPolicy { read_acks: Some(1), ..strong.clone() },
            BucketPolicy { write_acks: Some(2), ..strong.clone() },
            BucketPolicy { write_acks: None, ..strong.clone() },
            strong.clone().with_shards(129),
        ];
        assert!(changed.iter().all(|policy| policy.validate().is_err()));

        (shown["consistency"], shown["shards"]) = ("quorum".into(), serde_json::Value::Null);
        (shown["read_acks"], shown["write_acks"]) = (strong.read_acks.into(), strong.write_acks.into());
        assert!(serde_json::from_value::<BucketPolicy>(shown).is_err());
    }

    #[test]
    fn marks_of_scope_and_merge_stay_inside() {
        let policy = BucketPolicy::durable().global().merging();
        let mut shown = serde_json::to_value(&policy).expect("plain data");
        assert!(
            shown["scope"] == "global" && shown["on_conflict"] == "merge" && shown["max_bytes"].is_null()
        );
        assert_eq!(serde_json::from_value(shown.clone()).ok(), Some(policy.clone()));
        (shown["scope"], shown["on_conflict"]) = ("local".into(), "latest".into());
        assert_eq!(serde_json::from_value(shown.clone()).ok(), Some(BucketPolicy::durable()));
        shown["max_bytes"] = policy.max_bytes.map(NonZeroU64::get).into();
        assert!(serde_json::from_value::<BucketPolicy>(shown).is_err());
        for base in [BucketPolicy::cache(), BucketPolicy::strong()] {
            assert!(base.clone().global().validate().is_err() && base.merging().validate().is_err());
        }
        let largest = BucketPolicy { max_bytes: Some(NonZeroU64::MAX), ..BucketPolicy::cache() };
        assert_eq!((largest.validate(), largest.cache_bytes()), (Ok(()), largest.max_bytes));
    }

    #[test]
    fn limit_of_a_strong_policy_is_shown_in_plain_fields() {
        let spec = BucketSpec::strong()
            .with_reads(ReadMode::Lease)
            .with_max_bytes(NonZeroU64::new(1 << 30))
            .with_eviction(Eviction::VolatileTtl)
            .with_limit_scope(LimitScope::Shared);
        let policy = BucketPolicy::try_from(spec.clone()).expect("it is valid");
        let shown = serde_json::json!(policy);
        assert!(shown["max_bytes"] == 1 << 30 && shown["eviction"] == "volatile-ttl", "{shown}");
        assert!(shown["limit_scope"] == "shared" && shown["reads"] == "lease", "{shown}");
        assert_eq!(serde_json::from_value::<BucketPolicy>(shown).expect("a policy").spec(), spec);
        assert_eq!(policy.level(), crate::Feature::Eviction.level());
        assert!(BucketPolicy::try_from(spec.with_service("queue")).is_err());
    }

    #[test]
    fn number_of_copies_is_a_number_or_all() {
        let everywhere = serde_json::to_value(BucketPolicy::everywhere()).expect("plain data");
        assert_eq!(everywhere["replicas"], "all");
        assert_eq!(serde_json::from_value(everywhere.clone()).ok(), Some(BucketPolicy::everywhere()));
        for (replicas, expected) in [("5", true), ("\"all\"", true), ("300", false), ("\"some\"", false)] {
            let text = everywhere.to_string().replace("\"all\"", replicas);
            assert_eq!(serde_json::from_str::<BucketPolicy>(&text).is_ok(), expected, "{replicas}");
        }
    }

    #[test]
    fn caches_wait_for_one_replica_of_two() {
        let cache = BucketPolicy::cache();
        assert_eq!((cache.replicas, cache.quorum(2)), (2, Quorum { n: 2, r: 1, w: 1 }));
    }
}

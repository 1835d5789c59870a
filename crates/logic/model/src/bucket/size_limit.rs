//! The limit on the size of a strong bucket, and the choice of the keys that it evicts.
//!
//! Source: the settings `maxmemory` and `maxmemory-policy` of Redis.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

/// The keys that a strong bucket evicts at its `max_bytes`. The `Volatile` policies take only keys with a TTL.
// The order is stored, so new variants must come at the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Eviction {
    /// None: the bucket rejects writes that add data.
    #[default]
    #[serde(rename = "noeviction")]
    Never,
    /// The least recently used keys.
    AllkeysLru,
    /// The least frequently used keys.
    AllkeysLfu,
    /// The least recently modified keys.
    AllkeysLrm,
    /// Any keys.
    AllkeysRandom,
    /// The least recently used keys with a TTL.
    VolatileLru,
    /// The least frequently used keys with a TTL.
    VolatileLfu,
    /// The least recently modified keys with a TTL.
    VolatileLrm,
    /// Any keys with a TTL.
    VolatileRandom,
    /// The keys that expire first.
    VolatileTtl,
}

impl Eviction {
    /// All policies, in the order of their declaration.
    pub const ALL: &'static [Self] = &[
        Self::Never,
        Self::AllkeysLru,
        Self::AllkeysLfu,
        Self::AllkeysLrm,
        Self::AllkeysRandom,
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileLrm,
        Self::VolatileRandom,
        Self::VolatileTtl,
    ];

    /// The name that Redis gives it, such as `allkeys-lru`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Never => "noeviction",
            Self::AllkeysLru => "allkeys-lru",
            Self::AllkeysLfu => "allkeys-lfu",
            Self::AllkeysLrm => "allkeys-lrm",
            Self::AllkeysRandom => "allkeys-random",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileLrm => "volatile-lrm",
            Self::VolatileRandom => "volatile-random",
            Self::VolatileTtl => "volatile-ttl",
        }
    }

    /// The policy with this [name](Self::name).
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|policy| policy.name() == name)
    }

    /// Whether it takes only keys with a TTL.
    #[must_use]
    pub fn is_volatile(self) -> bool {
        matches!(
            self,
            Self::VolatileLru
                | Self::VolatileLfu
                | Self::VolatileLrm
                | Self::VolatileRandom
                | Self::VolatileTtl
        )
    }
}

/// The data that counts against the `max_bytes` of a strong bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LimitScope {
    /// That of this bucket.
    #[default]
    Bucket,
    /// That of all buckets with this scope and the same `max_bytes` and `eviction`, like the databases of one Redis server.
    Shared,
}

/// The three settings of a strong bucket that limit its size. The default is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct SizeLimit {
    /// The most bytes of keys and records, counted once for all replicas.
    pub max_bytes: Option<NonZeroU64>,
    /// The keys that are evicted.
    pub eviction: Eviction,
    /// The data that counts.
    pub scope: LimitScope,
}

impl SizeLimit {
    /// The highest `max_bytes` of a strong bucket.
    pub const BYTES_MAX: u64 = (1 << 56) - 1;

    /// Whether all three settings have their defaults.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a bucket with these settings and a bucket with `other` have one limit together.
    #[must_use]
    pub fn is_shared_with(self, other: Self) -> bool {
        self.scope == LimitScope::Shared && self == other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_are_stored_under_their_names_and_listed_in_order() {
        for (number, policy) in Eviction::ALL.iter().enumerate() {
            assert_eq!(serde_json::json!(policy), policy.name());
            assert_eq!((Eviction::named(policy.name()), *policy as usize), (Some(*policy), number));
            assert_eq!(policy.is_volatile(), policy.name().starts_with("volatile"));
        }
    }
}

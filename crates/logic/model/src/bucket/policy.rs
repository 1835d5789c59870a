//! The settings of a bucket, and their presets.
//!
//! Invariant: each field has one meaning, and setting it changes no other.

use std::convert::Infallible;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::fields::Fields;
use super::{
    BucketScope, Durability, EngineKind, Eviction, LimitScope, OnConflict, OnFull, QuorumMode, ReadMode,
    ReplicaCount, Replication, SizeLimit,
};
use crate::copies::{self, ON_ALL_NODES};
use crate::{Error, Quorum, Together, Versions};

/// The first protocol version with strong buckets, global buckets and `on_conflict = merge`.
const KINDS_LEVEL: u8 = 12;
/// The first protocol version with sloppy quorums.
const SLOPPY_LEVEL: u8 = 13;
/// The first protocol version with leases, and with size limits of strong buckets.
const LEASES_LEVEL: u8 = 14;
/// The first protocol version with `together`.
const TOGETHER_LEVEL: u8 = 15;

/// The settings of a bucket. Begin with a preset, and set its fields or call its `with_` methods, in any order.
///
/// Only `replicas`, `reads`, `max_bytes`, `eviction` and `limit_scope` can change during the life of a bucket.
///
/// ```
/// use slipring_model::BucketPolicy;
///
/// let policy = BucketPolicy { replicas: 5, ..BucketPolicy::strong().with_shards(4) };
/// assert_eq!(policy.shards, Some(4));
/// assert!(policy.validate().is_ok());
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Fields", into = "Fields")]
pub struct BucketPolicy {
    /// The service that runs on the bucket.
    pub service: String,
    /// The copies of each key, from 1 to 7. A smaller cluster stores one on each node. [`ReplicaCount::AllNodes`] is `u8::MAX` here.
    pub replicas: u8,
    /// The answers that a read of a quorum bucket waits for; a majority when absent.
    pub read_acks: Option<u8>,
    /// The acknowledgements that a write to a quorum bucket waits for; a majority when absent.
    pub write_acks: Option<u8>,
    /// The number of Raft groups of a strong bucket. A quorum bucket has none.
    pub shards: Option<u8>,
    /// How a read resolves concurrent writes.
    pub on_conflict: OnConflict,
    /// The clusters that store the bucket.
    pub scope: BucketScope,
    /// The nodes that count toward a quorum.
    pub quorum_mode: QuorumMode,
    /// How a strong bucket confirms its reads.
    pub reads: ReadMode,
    /// The engine that stores the records.
    pub engine: EngineKind,
    /// The durability that an acknowledgement promises.
    pub durability: Durability,
    /// The TTL of a value whose write sets none.
    pub ttl_ms: Option<NonZeroU64>,
    /// The behaviour when the memory is full.
    pub on_full: OnFull,
    /// The memory limit of a cache on each node, or the size limit of a strong bucket.
    pub max_bytes: Option<NonZeroU64>,
    /// The keys that a strong bucket evicts at its `max_bytes`.
    pub eviction: Eviction,
    /// The data that counts against the `max_bytes` of a strong bucket.
    pub limit_scope: LimitScope,
    /// The keys that a strong bucket keeps in one shard.
    pub together: Together,
}

impl BucketPolicy {
    /// Three copies on disk, and majorities. Each copy forces a write to disk before it acknowledges it.
    #[must_use]
    pub fn durable() -> Self {
        Self {
            service: "kv".to_owned(),
            replicas: 3,
            read_acks: None,
            write_acks: None,
            shards: None,
            on_conflict: OnConflict::Latest,
            scope: BucketScope::Local,
            quorum_mode: QuorumMode::Strict,
            reads: ReadMode::Quorum,
            engine: EngineKind::Disk,
            durability: Durability::Fsync,
            ttl_ms: None,
            on_full: OnFull::Refuse,
            max_bytes: None,
            eviction: Eviction::Never,
            limit_scope: LimitScope::Bucket,
            together: Together::default(),
        }
    }

    /// Two copies in memory, one acknowledgement, and eviction. Acknowledged writes can be lost.
    #[must_use]
    pub fn cache() -> Self {
        Self {
            replicas: 2,
            read_acks: Some(1),
            write_acks: Some(1),
            engine: EngineKind::Memory,
            durability: Durability::None,
            on_full: OnFull::Evict,
            ..Self::durable()
        }
    }

    /// A copy on the disk of each node. Each node reads its own copy, and accepts writes without the others.
    #[must_use]
    pub fn everywhere() -> Self {
        Self { replicas: ON_ALL_NODES, read_acks: Some(1), write_acks: Some(1), ..Self::durable() }
    }

    /// The default: one Raft group of three replicas, which force each write to disk.
    #[must_use]
    pub fn strong() -> Self {
        Self { shards: Some(1), ..Self::durable() }
    }

    /// The preset with this name: `durable`, `cache`, `everywhere` or `strong`.
    #[must_use]
    pub fn preset(name: &str) -> Option<Self> {
        match name {
            "durable" => Some(Self::durable()),
            "cache" => Some(Self::cache()),
            "everywhere" => Some(Self::everywhere()),
            "strong" => Some(Self::strong()),
            _ => None,
        }
    }

    /// Sets the service that runs on the bucket.
    #[must_use]
    pub fn with_service(self, service: &str) -> Self {
        Self { service: service.to_owned(), ..self }
    }

    /// Sets the number of copies of each key.
    #[must_use]
    pub fn with_replicas(self, replicas: ReplicaCount) -> Self {
        let replicas = match replicas {
            // An impossible count must stay impossible, and not turn into a copy on each node.
            ReplicaCount::Fixed(count) => count.min(ON_ALL_NODES - 1),
            ReplicaCount::AllNodes => ON_ALL_NODES,
        };
        Self { replicas, ..self }
    }

    /// Sets the kind of the bucket.
    #[must_use]
    pub fn with_replication(self, replication: Replication) -> Self {
        match replication {
            Replication::Quorum { read_acks, write_acks } => {
                Self { shards: None, read_acks, write_acks, ..self }
            }
            Replication::Raft { shards } => self.with_shards(shards),
        }
    }

    /// Makes the bucket strong, with this many shards.
    #[must_use]
    pub fn with_shards(self, shards: u8) -> Self {
        Self { shards: Some(shards), read_acks: None, write_acks: None, ..self }
    }

    /// Sets the rule for concurrent writes, `on_conflict`.
    #[must_use]
    pub fn with_resolution(self, on_conflict: OnConflict) -> Self {
        Self { on_conflict, ..self }
    }

    /// Lets the service merge concurrent values. If it has no result, the last write wins.
    #[must_use]
    pub fn merging(self) -> Self {
        self.with_resolution(OnConflict::Merge)
    }

    /// Sets the clusters that store the bucket.
    #[must_use]
    pub fn with_scope(self, scope: BucketScope) -> Self {
        Self { scope, ..self }
    }

    /// Stores the bucket in all clusters of a federation.
    #[must_use]
    pub fn global(self) -> Self {
        self.with_scope(BucketScope::Global)
    }

    /// Sets the nodes that count toward a quorum.
    #[must_use]
    pub fn with_quorum_mode(self, quorum_mode: QuorumMode) -> Self {
        Self { quorum_mode, ..self }
    }

    /// Sets how a strong bucket confirms its reads.
    #[must_use]
    pub fn with_reads(self, reads: ReadMode) -> Self {
        Self { reads, ..self }
    }

    /// Sets the engine that stores the records.
    #[must_use]
    pub fn with_engine(self, engine: EngineKind) -> Self {
        Self { engine, ..self }
    }

    /// Sets the durability that an acknowledgement promises.
    #[must_use]
    pub fn with_durability(self, durability: Durability) -> Self {
        Self { durability, ..self }
    }

    /// Sets the TTL of a value whose write sets none.
    #[must_use]
    pub fn with_ttl_ms(self, ttl_ms: Option<NonZeroU64>) -> Self {
        Self { ttl_ms, ..self }
    }

    /// Sets the behaviour when the memory is full.
    #[must_use]
    pub fn with_on_full(self, on_full: OnFull) -> Self {
        Self { on_full, ..self }
    }

    /// Sets the memory limit of a cache on each node, or the size limit of a strong bucket.
    #[must_use]
    pub fn with_max_bytes(self, max_bytes: Option<NonZeroU64>) -> Self {
        Self { max_bytes, ..self }
    }

    /// Sets the keys that a strong bucket evicts at its `max_bytes`.
    #[must_use]
    pub fn with_eviction(self, eviction: Eviction) -> Self {
        Self { eviction, ..self }
    }

    /// Sets the data that counts against the `max_bytes` of a strong bucket.
    #[must_use]
    pub fn with_limit_scope(self, limit_scope: LimitScope) -> Self {
        Self { limit_scope, ..self }
    }

    /// Sets the keys that a strong bucket keeps in one shard.
    #[must_use]
    pub fn with_together(self, together: Together) -> Self {
        Self { together, ..self }
    }

    /// Sets all settings that limit the size of a strong bucket.
    #[must_use]
    #[doc(hidden)]
    pub fn with_size_limit(self, limit: SizeLimit) -> Self {
        Self { max_bytes: limit.max_bytes, eviction: limit.eviction, limit_scope: limit.scope, ..self }
    }

    /// The size limit of a strong bucket. The `max_bytes` of a cache is no part of it.
    #[must_use]
    #[doc(hidden)]
    #[inline]
    pub fn size_limit(&self) -> SizeLimit {
        let max_bytes = self.max_bytes.filter(|_| self.is_strong());
        SizeLimit { max_bytes, eviction: self.eviction, scope: self.limit_scope }
    }

    /// Whether requests are linearizable.
    #[must_use]
    #[inline]
    pub fn is_strong(&self) -> bool {
        self.shards.is_some()
    }

    /// Whether all clusters of a federation store the bucket.
    #[must_use]
    #[inline]
    pub fn is_global(&self) -> bool {
        self.scope == BucketScope::Global
    }

    /// Whether other nodes stand in for absent replicas.
    #[must_use]
    #[inline]
    pub fn is_sloppy(&self) -> bool {
        self.quorum_mode == QuorumMode::Sloppy
    }

    /// Whether clients receive all concurrent values.
    #[must_use]
    #[inline]
    pub fn keeps_siblings(&self) -> bool {
        self.on_conflict == OnConflict::Siblings
    }

    /// Whether deletions leave tombstones until a purge. A Raft log orders its deletions, and a cache may forget them.
    #[must_use]
    #[inline]
    pub fn keeps_tombstones(&self) -> bool {
        !self.is_strong() && self.on_full != OnFull::Evict
    }

    /// The quorum among `n` replicas, which may be fewer than the bucket asks for. Acknowledgements are clamped to `n`.
    #[must_use]
    pub fn quorum(&self, n: u8) -> Quorum {
        let clamped = |acks: Option<u8>| acks.unwrap_or(Quorum::majority(n)).clamp(1, n.max(1));
        Quorum { n, r: clamped(self.read_acks), w: clamped(self.write_acks) }
    }

    /// The first protocol version with these settings.
    #[must_use]
    pub fn level(&self) -> u8 {
        if !self.together.is_empty() {
            TOGETHER_LEVEL
        } else if !self.size_limit().is_default() || self.reads == ReadMode::Lease {
            LEASES_LEVEL
        } else if self.is_sloppy() {
            SLOPPY_LEVEL
        } else if self.is_strong() || self.is_global() || self.on_conflict == OnConflict::Merge {
            KINDS_LEVEL
        } else if self.on_full == OnFull::Evict || self.replicas == ON_ALL_NODES {
            copies::LEVEL
        } else {
            Versions::UNANNOUNCED.newest
        }
    }
}

/// Lets `?` follow a conversion that cannot fail, such as `try_into` on a policy.
impl From<Infallible> for Error {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

//! The settings of a bucket, their presets and their rules.
//!
//! Invariant: each field has one meaning. The layout validates with these rules, so all releases must accept the same settings.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::{Durability, EngineKind, Eviction, LimitScope, OnFull, SizeLimit};
use crate::copies::{self, ON_ALL_NODES};
use crate::{Feature, Quorum, Versions, limits};

/// The first protocol version with strong buckets, global buckets and `on_conflict = merge`.
const KINDS_LEVEL: u8 = 12;
/// The first protocol version with sloppy quorums.
const SLOPPY_LEVEL: u8 = 13;
pub(super) const ACKS_RANGE: &str = "read_acks and write_acks must lie in 1..=replicas";
pub(super) const NEEDS_EVICTION: &str = "max_bytes needs on_full = evict";
pub(super) const NEEDS_STRONG: &str = "only a strong bucket has the fields eviction and limit_scope: remove them, or use \
                                       the preset strong";
pub(super) const LIMIT_TOO_HIGH: &str = "max_bytes is too large: remove it to lift the limit";
pub(super) const NEEDS_LEADER: &str =
    "only a strong bucket has a leader that can hold a lease: use reads = quorum, or the preset strong";

/// The kind of a bucket: how its replicas commit a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Replication {
    /// A quorum bucket. Any replica coordinates a request.
    Quorum {
        /// The answers that a read waits for; a majority when absent.
        read_acks: Option<u8>,
        /// The acknowledgements that a write waits for; a majority when absent.
        write_acks: Option<u8>,
    },
    /// A strong bucket. Requests are linearizable.
    Raft {
        /// The number of Raft groups. A transaction within one shard is faster than one across shards.
        shards: u8,
    },
}

impl Replication {
    const MAJORITY: Self = Self::Quorum { read_acks: None, write_acks: None };
    const ONE_ACK: Self = Self::Quorum { read_acks: Some(1), write_acks: Some(1) };

    /// The quorum among `n` replicas. Acknowledgement counts are clamped to `n`.
    pub(super) fn quorum(self, n: u8) -> Quorum {
        let majority = Quorum::majority(n);
        let clamped = |acks: Option<u8>| acks.unwrap_or(majority).clamp(1, n.max(1));
        match self {
            Self::Quorum { read_acks, write_acks } => {
                Quorum { n, r: clamped(read_acks), w: clamped(write_acks) }
            }
            Self::Raft { .. } => Quorum { n, r: majority, w: majority },
        }
    }
}

/// The replication factor of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaCount {
    /// 1 to 7 copies. A smaller cluster stores one on each node.
    Fixed(u8),
    /// One copy on each node.
    AllNodes,
}

impl ReplicaCount {
    /// Reads the number that the layout and the gRPC API use.
    #[must_use]
    pub fn from_number(number: u8) -> Self {
        if number == ON_ALL_NODES { Self::AllNodes } else { Self::Fixed(number) }
    }

    /// The number that the layout and the gRPC API use.
    #[must_use]
    pub fn to_number(self) -> u8 {
        match self {
            Self::Fixed(count) => count,
            Self::AllNodes => ON_ALL_NODES,
        }
    }
}

/// How a read resolves concurrent writes to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ConflictResolution {
    /// The last write wins, by hybrid logical clock.
    Latest,
    /// The client receives all siblings.
    Siblings,
    /// The service merges the siblings. If it has no result, the last write wins.
    Merge,
}

/// The clusters that store a bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum BucketScope {
    /// This cluster only.
    #[default]
    Local,
    /// All clusters of the federation. Each reads and writes its own copies, and all converge.
    Global,
}

/// The nodes that count toward a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum QuorumMode {
    /// Only the replicas of the key.
    #[default]
    Strict,
    /// Other nodes stand in for absent replicas. A read may miss their writes until the handoff.
    Sloppy,
}

/// How the leader of a shard confirms that a read is current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ReadMode {
    /// It asks a majority, which takes a round trip and depends on no clock.
    #[default]
    Quorum,
    /// It answers at once while it holds a lease. The rates of the nodes' clocks must differ by less than a tenth.
    Lease,
}

/// The settings of a bucket. Begin with a preset, and change it with the `with_` methods.
///
/// `try_into` validates the settings, and converts them for a function that takes a [`BucketPolicy`](super::BucketPolicy).
///
/// ```
/// use slipring_model::bucket::{BucketPolicy, BucketSpec, Replication};
///
/// let spec = BucketSpec::strong().with_replication(Replication::Raft { shards: 4 });
/// let policy: BucketPolicy = spec.try_into()?;
/// assert_eq!(policy.shards(), Some(4));
/// # Ok::<(), slipring_model::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketSpec {
    pub(super) service: String,
    pub(super) replicas: ReplicaCount,
    pub(super) replication: Replication,
    pub(super) resolution: ConflictResolution,
    pub(super) scope: BucketScope,
    pub(super) quorum_mode: QuorumMode,
    pub(super) reads: ReadMode,
    pub(super) engine: EngineKind,
    pub(super) durability: Durability,
    pub(super) ttl_ms: Option<NonZeroU64>,
    pub(super) on_full: OnFull,
    pub(super) max_bytes: Option<NonZeroU64>,
    pub(super) eviction: Eviction,
    pub(super) limit_scope: LimitScope,
}

impl BucketSpec {
    /// The default: three copies on disk, and majorities.
    #[must_use]
    pub fn durable() -> Self {
        Self {
            service: "kv".to_owned(),
            replicas: ReplicaCount::Fixed(3),
            replication: Replication::MAJORITY,
            resolution: ConflictResolution::Latest,
            scope: BucketScope::Local,
            quorum_mode: QuorumMode::Strict,
            reads: ReadMode::Quorum,
            engine: EngineKind::Disk,
            durability: Durability::Buffered,
            ttl_ms: None,
            on_full: OnFull::Refuse,
            max_bytes: None,
            eviction: Eviction::Never,
            limit_scope: LimitScope::Bucket,
        }
    }

    /// Two copies in memory, one acknowledgement, and eviction. Acknowledged writes can be lost.
    #[must_use]
    pub fn cache() -> Self {
        Self {
            replicas: ReplicaCount::Fixed(2),
            replication: Replication::ONE_ACK,
            engine: EngineKind::Memory,
            durability: Durability::None,
            on_full: OnFull::Evict,
            ..Self::durable()
        }
    }

    /// A copy on the disk of each node. Each node reads its own copy, and accepts writes without the others.
    #[must_use]
    pub fn everywhere() -> Self {
        Self { replicas: ReplicaCount::AllNodes, replication: Replication::ONE_ACK, ..Self::durable() }
    }

    /// One Raft group of three replicas, which force each write to disk.
    #[must_use]
    pub fn strong() -> Self {
        Self {
            replication: Replication::Raft { shards: 1 },
            durability: Durability::Fsync,
            ..Self::durable()
        }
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
        Self { replicas, ..self }
    }

    /// Sets the kind of the bucket.
    #[must_use]
    pub fn with_replication(self, replication: Replication) -> Self {
        Self { replication, ..self }
    }

    /// Sets the rule for concurrent writes, `on_conflict`.
    #[must_use]
    pub fn with_resolution(self, resolution: ConflictResolution) -> Self {
        Self { resolution, ..self }
    }

    /// Sets the clusters that store the bucket.
    #[must_use]
    pub fn with_scope(self, scope: BucketScope) -> Self {
        Self { scope, ..self }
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

    /// Sets all settings that limit the size of a strong bucket.
    #[must_use]
    #[doc(hidden)]
    pub fn with_size_limit(self, limit: SizeLimit) -> Self {
        Self { max_bytes: limit.max_bytes, eviction: limit.eviction, limit_scope: limit.scope, ..self }
    }

    /// The service that runs on the bucket.
    #[must_use]
    #[inline]
    pub fn service(&self) -> &str {
        &self.service
    }

    /// The number of copies of each key.
    #[must_use]
    #[inline]
    pub fn replicas(&self) -> ReplicaCount {
        self.replicas
    }

    /// The kind of the bucket.
    #[must_use]
    #[inline]
    pub fn replication(&self) -> Replication {
        self.replication
    }

    /// The rule for concurrent writes, `on_conflict`.
    #[must_use]
    #[inline]
    pub fn resolution(&self) -> ConflictResolution {
        self.resolution
    }

    /// The clusters that store the bucket.
    #[must_use]
    #[inline]
    pub fn scope(&self) -> BucketScope {
        self.scope
    }

    /// How a strong bucket confirms its reads.
    #[must_use]
    pub fn reads(&self) -> ReadMode {
        self.reads
    }

    /// The engine that stores the records.
    #[must_use]
    #[inline]
    pub fn engine(&self) -> EngineKind {
        self.engine
    }

    /// The durability that an acknowledgement promises.
    #[must_use]
    #[inline]
    pub fn durability(&self) -> Durability {
        self.durability
    }

    /// The TTL of a value whose write sets none.
    #[must_use]
    #[inline]
    pub fn ttl_ms(&self) -> Option<NonZeroU64> {
        self.ttl_ms
    }

    /// The behaviour when the memory is full.
    #[must_use]
    #[inline]
    pub fn on_full(&self) -> OnFull {
        self.on_full
    }

    /// The memory limit of a cache on each node, or the size limit of a strong bucket.
    #[must_use]
    #[inline]
    pub fn max_bytes(&self) -> Option<NonZeroU64> {
        self.max_bytes
    }

    /// The keys that a strong bucket evicts at its `max_bytes`.
    #[must_use]
    pub fn eviction(&self) -> Eviction {
        self.eviction
    }

    /// The data that counts against the `max_bytes` of a strong bucket.
    #[must_use]
    pub fn limit_scope(&self) -> LimitScope {
        self.limit_scope
    }

    /// The size limit of a strong bucket. The `max_bytes` of a cache is none.
    pub(super) fn size_limit(&self) -> SizeLimit {
        let max_bytes = self.max_bytes.filter(|_| self.is_strong());
        SizeLimit { max_bytes, eviction: self.eviction, scope: self.limit_scope }
    }

    /// The number of shards of a strong bucket. `None` for a quorum bucket.
    #[must_use]
    #[inline]
    pub fn shards(&self) -> Option<u8> {
        match self.replication {
            Replication::Raft { shards } => Some(shards),
            Replication::Quorum { .. } => None,
        }
    }

    /// Whether requests are linearizable.
    #[must_use]
    #[inline]
    pub fn is_strong(&self) -> bool {
        matches!(self.replication, Replication::Raft { .. })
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
        self.resolution == ConflictResolution::Siblings
    }

    /// Whether deletions leave tombstones until a purge. A Raft log orders its deletions, and a cache may forget them.
    #[must_use]
    #[inline]
    pub fn keeps_tombstones(&self) -> bool {
        !self.is_strong() && self.on_full != OnFull::Evict
    }

    /// The quorum among `n` replicas, which may be fewer than the bucket asks for.
    #[must_use]
    pub fn quorum(&self, n: u8) -> Quorum {
        self.replication.quorum(n)
    }

    /// The first protocol version with these settings.
    pub(super) fn level(&self) -> u8 {
        if !self.size_limit().is_default() {
            Feature::Eviction.level()
        } else if self.reads == ReadMode::Lease {
            Feature::Leases.level()
        } else if self.is_sloppy() {
            SLOPPY_LEVEL
        } else if self.is_strong() || self.is_global() || self.resolution == ConflictResolution::Merge {
            KINDS_LEVEL
        } else if self.on_full == OnFull::Evict || self.replicas == ReplicaCount::AllNodes {
            copies::LEVEL
        } else {
            Versions::UNANNOUNCED.newest
        }
    }

    /// Checks every setting against its range and against the others.
    pub(super) fn validate(&self) -> Result<(), String> {
        if let ReplicaCount::Fixed(count) = self.replicas
            && !(1..=limits::REPLICAS_MAX).contains(&count)
        {
            return Err(format!("replicas must lie in 1..={}, or be all", limits::REPLICAS_MAX));
        }
        match self.replication {
            Replication::Quorum { read_acks, write_acks } => {
                self.validate_acks(read_acks)?;
                self.validate_acks(write_acks)?;
            }
            Replication::Raft { shards } => self.validate_strong(shards)?,
        }
        if self.is_sloppy() {
            self.validate_sloppy()?;
        }
        if self.reads == ReadMode::Lease && !self.is_strong() {
            return Err(NEEDS_LEADER.to_owned());
        }
        if !self.size_limit().is_default() {
            self.validate_size_limit()?;
        }
        match self.on_full {
            OnFull::Evict => self.validate_cache()?,
            OnFull::Refuse if self.max_bytes.is_some() && !self.is_strong() => {
                return Err(NEEDS_EVICTION.to_owned());
            }
            OnFull::Refuse => {}
        }
        if self.max_bytes.is_some_and(|bytes| bytes.get() < limits::CACHE_BYTES_MIN) {
            return Err(format!("max_bytes must be at least {}", limits::CACHE_BYTES_MIN));
        }
        match (self.engine, self.durability) {
            (EngineKind::Memory, Durability::Buffered | Durability::Fsync) => {
                Err("a memory bucket cannot promise durability: use durability = none".to_owned())
            }
            (EngineKind::Disk, Durability::None) => {
                Err("a disk bucket is at least buffered: use durability = buffered or fsync".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn validate_acks(&self, acks: Option<u8>) -> Result<(), &'static str> {
        match (self.replicas, acks) {
            (ReplicaCount::AllNodes, None) => {
                Err("a bucket with a copy on each node needs read_acks and write_acks, such as 1")
            }
            (_, Some(0)) => Err(ACKS_RANGE),
            (ReplicaCount::Fixed(count), Some(acks)) if acks > count => Err(ACKS_RANGE),
            _ => Ok(()),
        }
    }

    fn validate_strong(&self, shards: u8) -> Result<(), &'static str> {
        if !shards.is_power_of_two() || shards > limits::BUCKET_SHARDS_MAX {
            Err("shards must be 1, 2, 4, 8, 16, 32 or 64")
        } else if self.engine != EngineKind::Disk || self.durability != Durability::Fsync {
            Err("a strong bucket needs engine = disk and durability = fsync: begin with the preset strong")
        } else if self.resolution != ConflictResolution::Latest {
            Err("a strong bucket has no concurrent values: remove on_conflict")
        } else if self.replicas == ReplicaCount::AllNodes {
            Err("a strong bucket needs a number of replicas, such as 3 or 5")
        } else if self.is_global() {
            Err("a strong bucket has one leader, so it cannot be global: begin with the preset durable")
        } else {
            Ok(())
        }
    }

    fn validate_sloppy(&self) -> Result<(), &'static str> {
        if self.is_strong() {
            Err("a strong bucket cannot have a sloppy quorum: begin with the preset durable")
        } else if self.is_global() {
            Err("a global bucket cannot have a sloppy quorum: remove scope or quorum")
        } else if self.on_full == OnFull::Evict {
            Err("a sloppy quorum needs tombstones, which a cache evicts: use on_full = refuse")
        } else if self.resolution != ConflictResolution::Latest {
            Err("a sloppy quorum orders writes and deletions by the clock: use on_conflict = latest")
        } else if self.replicas == ReplicaCount::AllNodes {
            Err("with a copy on each node, no node is left for a sloppy quorum: remove quorum")
        } else {
            Ok(())
        }
    }

    fn validate_size_limit(&self) -> Result<(), &'static str> {
        if !self.is_strong() {
            Err(NEEDS_STRONG)
        } else if self.service != "kv" {
            Err(
                "only a bucket of the service kv can have a size limit: remove max_bytes, eviction and limit_scope",
            )
        } else if self.max_bytes.is_some_and(|bytes| bytes.get() > SizeLimit::BYTES_MAX) {
            Err(LIMIT_TOO_HIGH)
        } else {
            Ok(())
        }
    }

    fn validate_cache(&self) -> Result<(), &'static str> {
        if self.is_strong() {
            Err(
                "a strong bucket evicts by a policy: remove on_full, and set max_bytes and eviction = allkeys-lru",
            )
        } else if self.engine == EngineKind::Disk {
            Err("only a memory bucket can evict keys: use engine = memory")
        } else if self.is_global() {
            Err("a global bucket cannot evict keys: use on_full = refuse")
        } else if self.resolution == ConflictResolution::Merge {
            Err("a cache cannot have on_conflict = merge: use latest, which also follows the service's rule")
        } else {
            Ok(())
        }
    }
}

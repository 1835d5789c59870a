//! The released form of a bucket's settings, and its conversion to and from [`BucketSpec`].
//!
//! The public fields of [`BucketPolicy`] cannot grow, so it encodes newer settings as marks in older fields.
//!
//! Invariant: only this file reads or writes a mark, and no mark is stored or sent.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::fields::Fields;
use super::spec::{ACKS_RANGE, LIMIT_TOO_HIGH, NEEDS_EVICTION, NEEDS_LEADER, NEEDS_STRONG};
use super::{
    BucketScope, BucketSpec, ConflictResolution, Durability, EngineKind, Eviction, LimitScope, OnConflict,
    OnFull, QuorumMode, ReadMode, ReplicaCount, Replication, SizeLimit,
};
use crate::{Error, ErrorKind, Quorum};

/// A strong policy has `read_acks` of zero, and its shards with this bit as `write_acks`.
const SHARDS_MARK: u8 = 0x80;
/// A policy that is global, merges, is sloppy or has leases has these bits in `max_bytes`, and one bit for each choice.
const MARKS: u64 = !0xff;
const GLOBAL: u64 = 1;
const MERGES: u64 = 2;
const SLOPPY: u64 = 4;
const LEASE: u64 = 8;
/// A strong policy with a size limit has the bytes in the lower part of `max_bytes`. Above them are the number of its [`Eviction`],
/// and two bits.
const EVICTION_SHIFT: u32 = SizeLimit::BYTES_MAX.count_ones();
const LIMIT_IS_SHARED: u64 = 1 << 61;
const LIMIT_WITH_LEASE: u64 = 1 << 62;

/// The promises of a bucket. Only the number of copies, `max_bytes`, the [`Eviction`], the [`LimitScope`] and the [`ReadMode`]
/// change during the life of a bucket.
///
/// Prefer to build a [`BucketSpec`] and convert it. If you overwrite both acknowledgements of a strong policy, it becomes a
/// quorum policy. If you overwrite `max_bytes`, a policy is no longer global, merging or sloppy, and has no leases
/// and no [`Eviction`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Fields", into = "Fields")]
pub struct BucketPolicy {
    /// The service that runs on this bucket.
    pub service: String,
    /// Copies of each key, `1..=7`; a smaller cluster holds as many as it has nodes. [`crate::copies::ON_ALL_NODES`] is one on each
    /// node.
    pub replicas: u8,
    /// Answers a read waits for; a majority when absent. A strong bucket keeps a mark here: see [`Self::acks`].
    pub read_acks: Option<u8>,
    /// Acknowledgements a write waits for; a majority when absent. A strong bucket keeps a mark here too.
    pub write_acks: Option<u8>,
    /// How concurrent writes are settled.
    pub on_conflict: OnConflict,
    /// Where the bucket keeps its records.
    pub engine: EngineKind,
    /// The durability that an acknowledgement promises.
    pub durability: Durability,
    /// Milliseconds until a value expires if its write sets no expiry.
    pub ttl_ms: Option<NonZeroU64>,
    /// The behaviour when the memory is full.
    pub on_full: OnFull,
    /// The memory for this bucket on each node in bytes, if it evicts. Absent: all memory for buckets of the node. Some
    /// other policies keep a mark here: see [`Self::cache_bytes`].
    pub max_bytes: Option<NonZeroU64>,
}

impl BucketPolicy {
    /// The default: three copies on disk, majorities.
    #[must_use]
    pub fn durable() -> Self {
        Self::encode(&BucketSpec::durable())
    }

    /// Two copies in memory, one acknowledgement: fast, but acknowledged writes can be lost. Full memory keeps the keys
    /// in use.
    #[must_use]
    pub fn cache() -> Self {
        Self::encode(&BucketSpec::cache())
    }

    /// The first protocol version with these settings.
    #[must_use]
    pub fn level(&self) -> u8 {
        self.spec().level()
    }

    /// A copy on each node, on disk. Each node reads its own copy, and accepts writes without the others.
    #[must_use]
    pub fn everywhere() -> Self {
        Self::encode(&BucketSpec::everywhere())
    }

    /// Three copies that agree on each write and force it to disk. Requests are linearizable, and a transaction may use any keys.
    #[must_use]
    pub fn strong() -> Self {
        Self::encode(&BucketSpec::strong())
    }

    /// The same policy for a strong bucket with so many shards. Each has a leader of its own.
    #[must_use]
    pub fn with_shards(self, shards: u8) -> Self {
        Self { read_acks: Some(0), write_acks: Some(SHARDS_MARK | shards.min(!SHARDS_MARK)), ..self }
    }

    /// Completes a policy with the acknowledgements that a user has written. With shards it becomes strong.
    ///
    /// # Errors
    /// The acknowledgements do not fit the kind of bucket.
    pub fn with_consistency(self, shards: Option<u8>) -> Result<Self, &'static str> {
        match shards {
            None if self.is_strong() => Err(ACKS_RANGE),
            None => Ok(self),
            Some(_) if self.read_acks.or(self.write_acks).is_some() => {
                Err("a strong bucket always uses a majority: remove read_acks and write_acks")
            }
            Some(shards) => Ok(self.with_shards(shards)),
        }
    }

    /// The acknowledgements of reads and of writes as a user would write them. A strong bucket has none, for majorities.
    #[must_use]
    #[inline]
    pub fn acks(&self) -> (Option<u8>, Option<u8>) {
        if self.is_strong() { (None, None) } else { (self.read_acks, self.write_acks) }
    }

    /// The number of shards of a strong bucket. `None` for a quorum bucket.
    #[must_use]
    #[inline]
    pub fn shards(&self) -> Option<u8> {
        self.write_acks.filter(|_| self.read_acks == Some(0))?.checked_sub(SHARDS_MARK)
    }

    /// Whether requests are linearizable.
    #[must_use]
    #[inline]
    pub fn is_strong(&self) -> bool {
        self.shards().is_some()
    }

    /// The same policy for a bucket that all clusters of a federation have. Each reads and writes its own copies, and all converge.
    ///
    /// ```
    /// let policy = slipring_model::BucketPolicy::durable().global();
    /// assert!(policy.is_global() && policy.validate().is_ok());
    /// ```
    #[must_use]
    pub fn global(self) -> Self {
        self.marked(GLOBAL)
    }

    /// The same policy with `on_conflict = merge`: the service merges concurrent values. If it has no result, the latest wins.
    #[must_use]
    pub fn merging(self) -> Self {
        Self { on_conflict: OnConflict::Latest, ..self.marked(MERGES) }
    }

    /// Completes a policy with the scope and the choice of `merge` that a user has written.
    ///
    /// # Errors
    /// The policy has a limit on its memory.
    #[doc(hidden)]
    pub fn with_choices(self, is_global: bool, merges: bool) -> Result<Self, &'static str> {
        let has_choice = is_global || merges;
        if self.max_bytes.is_some() && self.on_full == OnFull::Refuse && (has_choice || self.marks() != 0) {
            return Err(NEEDS_EVICTION);
        }
        let policy = if is_global { self.global() } else { self };
        Ok(if merges { policy.merging() } else { policy })
    }

    /// Whether all clusters of a federation have the bucket.
    #[must_use]
    #[inline]
    pub fn is_global(&self) -> bool {
        self.marks() & GLOBAL != 0
    }

    /// Whether `on_conflict` is `merge`.
    #[must_use]
    pub fn merges(&self) -> bool {
        self.marks() & MERGES != 0
    }

    /// Whether other nodes stand in for absent replicas.
    #[must_use]
    pub fn is_sloppy(&self) -> bool {
        self.marks() & SLOPPY != 0
    }

    pub(super) fn quorum_mode(&self) -> QuorumMode {
        if self.is_sloppy() { QuorumMode::Sloppy } else { QuorumMode::Strict }
    }

    /// Completes a policy with the mode that a user has written.
    pub(super) fn with_quorum_mode(self, mode: QuorumMode) -> Result<Self, &'static str> {
        match mode {
            QuorumMode::Strict => Ok(self),
            QuorumMode::Sloppy if self.cache_bytes().is_some() && self.on_full == OnFull::Refuse => {
                Err(NEEDS_EVICTION)
            }
            QuorumMode::Sloppy => Ok(self.marked(SLOPPY)),
        }
    }

    /// How a strong bucket confirms its reads.
    #[must_use]
    pub fn reads(&self) -> ReadMode {
        let has_lease = match self.marked_limit() {
            Some(_) => self.max_bytes.is_some_and(|bits| bits.get() & LIMIT_WITH_LEASE != 0),
            None => self.marks() & LEASE != 0,
        };
        if has_lease { ReadMode::Lease } else { ReadMode::Quorum }
    }

    /// The size limit of a strong bucket. Other buckets have the default.
    #[must_use]
    #[doc(hidden)]
    #[inline]
    pub fn size_limit(&self) -> SizeLimit {
        self.marked_limit().unwrap_or_default()
    }

    #[inline]
    fn marked_limit(&self) -> Option<SizeLimit> {
        let bits = self.max_bytes.filter(|_| self.is_strong())?.get();
        // The other marks have the highest bit, so they are no number of a policy.
        let number = (bits & !(LIMIT_IS_SHARED | LIMIT_WITH_LEASE)) >> EVICTION_SHIFT;
        Some(SizeLimit {
            max_bytes: NonZeroU64::new(bits & SizeLimit::BYTES_MAX),
            eviction: *Eviction::ALL.get(number as usize)?,
            scope: if bits & LIMIT_IS_SHARED == 0 { LimitScope::Bucket } else { LimitScope::Shared },
        })
    }

    /// Completes a policy with the limit that a user has written. It must be the last step.
    pub(super) fn with_size_limit(self, limit: SizeLimit) -> Result<Self, &'static str> {
        if limit.is_default() {
            Ok(self)
        } else if !self.is_strong() {
            Err(NEEDS_STRONG)
        } else if limit.max_bytes.is_some_and(|bytes| bytes.get() > SizeLimit::BYTES_MAX) {
            Err(LIMIT_TOO_HIGH)
        } else {
            Ok(self.limited(limit))
        }
    }

    fn limited(self, limit: SizeLimit) -> Self {
        // Another mark makes a strong policy invalid, and must stay for the validation to find it.
        if limit.is_default() || self.marks() & !LEASE != 0 {
            return self;
        }
        let mut bits = limit.max_bytes.map_or(0, NonZeroU64::get) | (limit.eviction as u64) << EVICTION_SHIFT;
        if limit.scope == LimitScope::Shared {
            bits |= LIMIT_IS_SHARED;
        }
        if self.reads() == ReadMode::Lease {
            bits |= LIMIT_WITH_LEASE;
        }
        Self { max_bytes: NonZeroU64::new(bits), ..self }
    }

    /// Completes a policy with the reads that a user has written.
    pub(super) fn with_reads(self, reads: ReadMode) -> Result<Self, &'static str> {
        match reads {
            ReadMode::Quorum => Ok(self),
            ReadMode::Lease if !self.is_strong() => Err(NEEDS_LEADER),
            ReadMode::Lease if self.cache_bytes().is_some() => Err(NEEDS_EVICTION),
            ReadMode::Lease => Ok(self.marked(LEASE)),
        }
    }

    /// `max_bytes` as a user would write it.
    #[must_use]
    pub fn cache_bytes(&self) -> Option<NonZeroU64> {
        match self.marked_limit() {
            Some(limit) => limit.max_bytes,
            None => self.max_bytes.filter(|_| self.marks() == 0),
        }
    }

    #[inline]
    fn marks(&self) -> u64 {
        let marks = self.max_bytes.and_then(|bytes| bytes.get().checked_sub(MARKS));
        marks.filter(|marks| *marks <= GLOBAL | MERGES | SLOPPY | LEASE).unwrap_or(0)
    }

    fn marked(self, mark: u64) -> Self {
        Self { max_bytes: NonZeroU64::new(MARKS | self.marks() | mark), ..self }
    }

    /// The preset with this name: `durable`, `cache`, `everywhere` or `strong`.
    #[must_use]
    pub fn preset(name: &str) -> Option<Self> {
        BucketSpec::preset(name).as_ref().map(Self::encode)
    }

    /// The quorum in a replica set of `n` nodes, which may be smaller than `replicas`.
    ///
    /// Acknowledgement counts are clamped to the size of that set.
    #[must_use]
    pub fn quorum(&self, n: u8) -> Quorum {
        self.replication().quorum(n)
    }

    /// Checks every field against its range and against the others.
    ///
    /// # Errors
    /// A sentence that names the field and its range.
    pub fn validate(&self) -> Result<(), String> {
        self.spec().validate()?;
        if self.merges() && self.on_conflict == OnConflict::Siblings {
            return Err("on_conflict is either merge or siblings".to_owned());
        }
        Ok(())
    }

    /// The same settings, with a type for each choice.
    #[must_use]
    pub fn spec(&self) -> BucketSpec {
        BucketSpec {
            service: self.service.clone(),
            replicas: ReplicaCount::from_number(self.replicas),
            replication: self.replication(),
            resolution: self.resolution(),
            scope: if self.is_global() { BucketScope::Global } else { BucketScope::Local },
            quorum_mode: self.quorum_mode(),
            reads: self.reads(),
            engine: self.engine,
            durability: self.durability,
            ttl_ms: self.ttl_ms,
            on_full: self.on_full,
            max_bytes: self.cache_bytes(),
            eviction: self.size_limit().eviction,
            limit_scope: self.size_limit().scope,
        }
    }

    fn replication(&self) -> Replication {
        match self.shards() {
            Some(shards) => Replication::Raft { shards },
            None => Replication::Quorum { read_acks: self.read_acks, write_acks: self.write_acks },
        }
    }

    pub(super) fn resolution(&self) -> ConflictResolution {
        match self.on_conflict {
            OnConflict::Latest if self.merges() => ConflictResolution::Merge,
            OnConflict::Latest => ConflictResolution::Latest,
            OnConflict::Siblings => ConflictResolution::Siblings,
        }
    }

    /// Converts valid settings. Invalid numbers could be mistaken for marks.
    fn encode(spec: &BucketSpec) -> Self {
        let policy = Self {
            service: spec.service.clone(),
            replicas: spec.replicas.to_number(),
            read_acks: None,
            write_acks: None,
            on_conflict: OnConflict::Latest,
            engine: spec.engine,
            durability: spec.durability,
            ttl_ms: spec.ttl_ms,
            on_full: spec.on_full,
            max_bytes: spec.max_bytes,
        };
        let policy = match spec.replication {
            Replication::Quorum { read_acks, write_acks } => Self { read_acks, write_acks, ..policy },
            Replication::Raft { shards } => policy.with_shards(shards),
        };
        let policy = match spec.resolution {
            ConflictResolution::Latest => policy,
            ConflictResolution::Siblings => Self { on_conflict: OnConflict::Siblings, ..policy },
            ConflictResolution::Merge => policy.merging(),
        };
        let policy = if spec.is_sloppy() { policy.marked(SLOPPY) } else { policy };
        let policy = if spec.reads == ReadMode::Lease { policy.marked(LEASE) } else { policy };
        let policy = if spec.is_global() { policy.global() } else { policy };
        policy.limited(spec.size_limit())
    }
}

impl TryFrom<BucketSpec> for BucketPolicy {
    type Error = Error;

    fn try_from(spec: BucketSpec) -> Result<Self, Error> {
        spec.validate().map_err(|problem| Error::new(ErrorKind::Invalid, problem))?;
        let policy = Self::encode(&spec);
        // A few sizes close to 2^64 would be read as marks.
        if policy.cache_bytes() != spec.max_bytes {
            return Err(Error::new(
                ErrorKind::Invalid,
                "max_bytes is too large: remove it to use all memory",
            ));
        }
        Ok(policy)
    }
}

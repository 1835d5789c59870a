//! The rules that the settings of a bucket must meet.
//!
//! Invariant: the layout applies its log with these rules, so all releases must accept the same settings.

use std::ops::RangeInclusive;

use super::{BucketPolicy, Durability, EngineKind, OnConflict, OnFull, ReadMode, SizeLimit};
use crate::copies::ON_ALL_NODES;
use crate::{Error, ErrorKind, limits};

/// Nodes of 0.1.4 reject these sizes of a cache.
const RESERVED_SIZES: RangeInclusive<u64> = u64::MAX - 254..=u64::MAX - 240;

impl BucketPolicy {
    /// Checks every setting against its range and against the others. `create_bucket` does this too.
    ///
    /// # Errors
    /// `Invalid`, with the field and the way to correct it.
    pub fn validate(&self) -> Result<(), Error> {
        self.validate_settings().map_err(|problem| Error::new(ErrorKind::Invalid, problem))
    }

    fn validate_settings(&self) -> Result<(), String> {
        self.validate_kind()?;
        if self.replicas != ON_ALL_NODES && !(1..=limits::REPLICAS_MAX).contains(&self.replicas) {
            return Err(format!("replicas must lie in 1..={}, or be all", limits::REPLICAS_MAX));
        }
        if let Some(shards) = self.shards {
            self.validate_strong(shards)?;
        } else {
            self.validate_acks("read_acks", self.read_acks)?;
            self.validate_acks("write_acks", self.write_acks)?;
        }
        if self.is_sloppy() {
            self.validate_sloppy()?;
        }
        if !self.size_limit().is_default() {
            self.validate_size_limit()?;
        }
        if self.on_full == OnFull::Evict {
            self.validate_cache()?;
        } else if self.max_bytes.is_some() && self.is_global() {
            return Err("a global bucket cannot have a size limit: remove max_bytes or scope".to_owned());
        } else if self.max_bytes.is_some() && !self.is_strong() {
            return Err(
                "max_bytes needs on_full = evict: remove it, or begin with the preset cache or strong"
                    .to_owned(),
            );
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

    /// Rejects the settings that only the other kind of bucket has.
    pub(super) fn validate_kind(&self) -> Result<(), &'static str> {
        if self.is_strong() && self.read_acks.or(self.write_acks).is_some() {
            Err("a strong bucket always uses a majority: remove read_acks and write_acks")
        } else if !self.is_strong() && self.reads == ReadMode::Lease {
            Err(
                "only a strong bucket has a leader that can hold a lease: use reads = quorum, or the preset strong",
            )
        } else if !self.is_strong() && !self.size_limit().is_default() {
            Err(
                "only a strong bucket has the fields eviction and limit_scope: remove them, or use the preset strong",
            )
        } else if !self.together.is_empty() && (!self.is_strong() || self.service != "kv") {
            Err("together needs a strong bucket of the service kv: remove it, or use the preset strong")
        } else {
            Ok(())
        }
    }

    fn validate_acks(&self, field: &str, acks: Option<u8>) -> Result<(), String> {
        match acks {
            None if self.replicas == ON_ALL_NODES => {
                Err("a bucket with a copy on each node needs read_acks and write_acks, such as 1".to_owned())
            }
            Some(acks) if !(1..=self.replicas).contains(&acks) => Err(format!(
                "{field} must lie in 1..=replicas, but is {acks}: change it, or remove it to use a majority"
            )),
            _ => Ok(()),
        }
    }

    fn validate_strong(&self, shards: u8) -> Result<(), &'static str> {
        if !shards.is_power_of_two() || shards > limits::BUCKET_SHARDS_MAX {
            Err("shards must be 1, 2, 4, 8, 16, 32 or 64")
        } else if self.engine != EngineKind::Disk || self.durability != Durability::Fsync {
            Err("a strong bucket needs engine = disk and durability = fsync: begin with the preset strong")
        } else if self.on_conflict != OnConflict::Latest {
            Err("a strong bucket has no concurrent values: remove on_conflict")
        } else if self.replicas == ON_ALL_NODES {
            Err("a strong bucket needs a number of replicas, such as 3 or 5")
        } else if self.is_global() {
            Err(
                "a strong bucket has one leader, so it cannot be global: remove scope, or begin with the preset durable",
            )
        } else {
            Ok(())
        }
    }

    fn validate_sloppy(&self) -> Result<(), &'static str> {
        if self.is_strong() {
            Err(
                "a strong bucket cannot have a sloppy quorum: remove quorum, or begin with the preset durable",
            )
        } else if self.is_global() {
            Err("a global bucket cannot have a sloppy quorum: remove scope or quorum")
        } else if self.on_full == OnFull::Evict {
            Err("a sloppy quorum needs tombstones, which a cache evicts: use on_full = refuse")
        } else if self.on_conflict != OnConflict::Latest {
            Err("a sloppy quorum orders writes and deletions by the clock: use on_conflict = latest")
        } else if self.replicas == ON_ALL_NODES {
            Err("with a copy on each node, no node is left for a sloppy quorum: remove quorum")
        } else {
            Ok(())
        }
    }

    fn validate_size_limit(&self) -> Result<(), &'static str> {
        if self.service != "kv" {
            Err(
                "only a bucket of the service kv can have a size limit: remove max_bytes, eviction and limit_scope",
            )
        } else if self.max_bytes.is_some_and(|bytes| bytes.get() > SizeLimit::BYTES_MAX) {
            Err("max_bytes is too large: remove it to lift the limit")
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
            Err("only a memory bucket can evict keys: use engine = memory, or on_full = refuse")
        } else if self.is_global() {
            Err("a global bucket cannot evict keys: use on_full = refuse")
        } else if self.on_conflict == OnConflict::Merge {
            Err("a cache cannot have on_conflict = merge: use latest, which also follows the service's rule")
        } else if self.max_bytes.is_some_and(|bytes| RESERVED_SIZES.contains(&bytes.get())) {
            Err("max_bytes is too large: remove it to use all memory")
        } else {
            Ok(())
        }
    }
}

//! The fields of a policy as they are stored and shown.
//!
//! Invariant: a field with the value that an older release implies is left out, because that release refuses unknown fields.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::{
    BucketPolicy, BucketScope, ConflictResolution, Durability, EngineKind, Eviction, LimitScope, OnConflict,
    OnFull, QuorumMode, ReadMode, SizeLimit,
};
use crate::copies;

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Consistency {
    #[default]
    Quorum,
    Strong,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fields {
    service: String,
    #[serde(with = "copies")]
    replicas: u8,
    read_acks: Option<u8>,
    write_acks: Option<u8>,
    on_conflict: ConflictResolution,
    engine: EngineKind,
    durability: Durability,
    ttl_ms: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "is_default")]
    on_full: OnFull,
    #[serde(default, skip_serializing_if = "is_default")]
    max_bytes: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "is_default")]
    consistency: Consistency,
    #[serde(default, skip_serializing_if = "is_default")]
    shards: Option<u8>,
    #[serde(default, skip_serializing_if = "is_default")]
    scope: BucketScope,
    #[serde(default, skip_serializing_if = "is_default")]
    quorum: QuorumMode,
    #[serde(default, skip_serializing_if = "is_default")]
    reads: ReadMode,
    #[serde(default, skip_serializing_if = "is_default")]
    eviction: Eviction,
    #[serde(default, skip_serializing_if = "is_default")]
    limit_scope: LimitScope,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl From<BucketPolicy> for Fields {
    fn from(policy: BucketPolicy) -> Self {
        let (shards, (read_acks, write_acks)) = (policy.shards(), policy.acks());
        Self {
            scope: if policy.is_global() { BucketScope::Global } else { BucketScope::Local },
            quorum: policy.quorum_mode(),
            reads: policy.reads(),
            eviction: policy.size_limit().eviction,
            limit_scope: policy.size_limit().scope,
            on_conflict: policy.resolution(),
            max_bytes: policy.cache_bytes(),
            service: policy.service,
            replicas: policy.replicas,
            read_acks,
            write_acks,
            engine: policy.engine,
            durability: policy.durability,
            ttl_ms: policy.ttl_ms,
            on_full: policy.on_full,
            consistency: shards.map_or(Consistency::Quorum, |_| Consistency::Strong),
            shards,
        }
    }
}

impl TryFrom<Fields> for BucketPolicy {
    type Error = &'static str;

    fn try_from(fields: Fields) -> Result<Self, &'static str> {
        let shards = match (fields.consistency, fields.shards) {
            (Consistency::Quorum, None) => None,
            (Consistency::Quorum, Some(_)) => {
                return Err("only a strong bucket has shards: use the preset strong");
            }
            (Consistency::Strong, shards) => shards.or(Some(1)),
        };
        let limit = SizeLimit {
            max_bytes: fields.max_bytes.filter(|_| shards.is_some()),
            eviction: fields.eviction,
            scope: fields.limit_scope,
        };
        let policy = Self {
            service: fields.service,
            replicas: fields.replicas,
            read_acks: fields.read_acks,
            write_acks: fields.write_acks,
            on_conflict: match fields.on_conflict {
                ConflictResolution::Latest | ConflictResolution::Merge => OnConflict::Latest,
                ConflictResolution::Siblings => OnConflict::Siblings,
            },
            engine: fields.engine,
            durability: fields.durability,
            ttl_ms: fields.ttl_ms,
            on_full: fields.on_full,
            max_bytes: fields.max_bytes.filter(|_| shards.is_none()),
        };
        let policy = policy.with_choices(
            fields.scope == BucketScope::Global,
            fields.on_conflict == ConflictResolution::Merge,
        )?;
        let policy = policy.with_quorum_mode(fields.quorum)?.with_consistency(shards)?;
        policy.with_reads(fields.reads)?.with_size_limit(limit)
    }
}

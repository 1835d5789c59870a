//! The fields of a policy as they are stored and shown.
//!
//! Invariant: a field with the value that an older release implies is left out, because that release refuses unknown fields.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::{
    BucketPolicy, BucketScope, Durability, EngineKind, Eviction, LimitScope, OnConflict, OnFull, QuorumMode,
    ReadMode,
};
use crate::{Together, copies};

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
    on_conflict: OnConflict,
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
    #[serde(default, skip_serializing_if = "is_default")]
    together: Together,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl From<BucketPolicy> for Fields {
    fn from(policy: BucketPolicy) -> Self {
        Self {
            consistency: if policy.is_strong() { Consistency::Strong } else { Consistency::Quorum },
            shards: policy.shards,
            quorum: policy.quorum_mode,
            service: policy.service,
            replicas: policy.replicas,
            read_acks: policy.read_acks,
            write_acks: policy.write_acks,
            on_conflict: policy.on_conflict,
            engine: policy.engine,
            durability: policy.durability,
            ttl_ms: policy.ttl_ms,
            on_full: policy.on_full,
            max_bytes: policy.max_bytes,
            scope: policy.scope,
            reads: policy.reads,
            eviction: policy.eviction,
            limit_scope: policy.limit_scope,
            together: policy.together,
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
        let policy = Self {
            shards,
            quorum_mode: fields.quorum,
            service: fields.service,
            replicas: fields.replicas,
            read_acks: fields.read_acks,
            write_acks: fields.write_acks,
            on_conflict: fields.on_conflict,
            engine: fields.engine,
            durability: fields.durability,
            ttl_ms: fields.ttl_ms,
            on_full: fields.on_full,
            max_bytes: fields.max_bytes,
            scope: fields.scope,
            reads: fields.reads,
            eviction: fields.eviction,
            limit_scope: fields.limit_scope,
            together: fields.together,
        };
        // A log entry with any other invalid setting must decode, so that each node refuses it alike.
        policy.validate_kind()?;
        Ok(policy)
    }
}

//! The fields of a bucket's policy, as people write them.

use serde_json::{Map, Value};
use slipring_input::{Problem, duration, number, size};
use slipring_model::{BucketId, BucketPolicy, Error, ErrorKind, limits};
use slipring_node::{Internals, Node};
use slipring_ring::Layout;

use super::failure::Failure;

pub(super) fn preset(name: &str) -> Result<BucketPolicy, Failure> {
    BucketPolicy::preset(name).ok_or_else(|| {
        Failure::invalid(format!(
            "there is no preset \"{name}\": choose durable, cache, everywhere or strong"
        ))
    })
}

/// The fields `shards=auto` and `shard_bytes`, which are no part of a policy.
#[derive(Clone, Copy)]
pub(super) struct Splitting {
    is_auto: bool,
    shard_bytes: Option<u64>,
}

impl Splitting {
    /// Takes these fields from the others. Returns `None` if there are none.
    pub(super) fn take(fields: &mut Map<String, Value>) -> Result<Option<Self>, Failure> {
        let is_auto = fields
            .get("shards")
            .and_then(Value::as_str)
            .is_some_and(|text| text.trim().eq_ignore_ascii_case("auto"));
        if is_auto {
            fields.remove("shards");
        }
        let shard_bytes =
            match fields.remove("shard_bytes").or_else(|| fields.remove("shard-bytes")) {
                Some(Value::String(text)) => Some(size::parse(&text).map_err(|problem| {
                    Failure::invalid(format!("policy: shard_bytes = \"{text:.40}\" {problem}"))
                })?),
                Some(other) => Some(other.as_u64().ok_or_else(|| {
                    Failure::invalid("policy: shard_bytes must be a size, such as \"1GiB\"")
                })?),
                None => None,
            };
        Ok((is_auto || shard_bytes.is_some()).then_some(Self { is_auto, shard_bytes }))
    }

    /// The choice for a new bucket with this policy.
    pub(super) fn for_creation(
        self,
        policy: &BucketPolicy,
        names_shards: bool,
    ) -> Result<ChosenGrowth, Failure> {
        self.shard_bytes(policy, (!names_shards).then_some(limits::SHARD_BYTES_DEFAULT))?;
        Ok(ChosenGrowth::Auto(self.shard_bytes))
    }

    /// The new `shard_bytes` of a bucket with this policy and this present value.
    pub(super) fn shard_bytes(self, policy: &BucketPolicy, present: Option<u64>) -> Result<u64, Failure> {
        let bytes = self.shard_bytes.or(present).unwrap_or(limits::SHARD_BYTES_DEFAULT);
        if !self.is_auto && present.is_none() {
            Err(Failure::invalid("shard_bytes needs shards=auto; nothing was changed"))
        } else if !policy.is_strong() {
            Err(Failure::invalid(
                "shards=auto needs a strong bucket; nothing was changed: see `slipring bucket convert`",
            ))
        } else if bytes < limits::SHARD_BYTES_MIN {
            Err(Failure::invalid(format!(
                "shard_bytes must be at least {}; nothing was changed",
                limits::SHARD_BYTES_MIN
            )))
        } else {
            Ok(bytes)
        }
    }
}

/// What the creator of a bucket has said about its splits.
#[derive(Clone, Copy)]
pub(super) enum ChosenGrowth {
    /// It has named a number of shards.
    Fixed,
    /// It has asked for `shards=auto`, perhaps with a `shard_bytes`.
    Auto(Option<u64>),
}

impl ChosenGrowth {
    /// Returns `None` if the bucket exists as chosen, so that a repeated creation changes nothing.
    pub(super) fn unless_present(self, layout: &Layout, name: &str) -> Result<Option<Self>, Error> {
        let Some((bucket, _)) = layout.bucket_named(name) else { return Ok(Some(self)) };
        match (self, layout.shard_bytes(bucket)) {
            (Self::Fixed, None) | (Self::Auto(None), Some(_)) => Ok(None),
            (Self::Auto(chosen), present) if chosen.is_some() && chosen == present => Ok(None),
            _ => {
                let message = format!(
                    "the bucket \"{name}\" exists with other shards or shard_bytes; nothing was changed: use `slipring bucket set`"
                );
                Err(Error::new(ErrorKind::Conflict, message))
            }
        }
    }

    /// Gives the choice to a new bucket, if that differs from the default.
    pub(super) async fn apply(self, node: &Node, bucket: BucketId) -> Result<(), Error> {
        let shard_bytes = match self {
            Self::Fixed => None,
            Self::Auto(bytes) => bytes.or(Some(limits::SHARD_BYTES_DEFAULT)),
        };
        if node.layout().shard_bytes(bucket) == shard_bytes {
            return Ok(());
        }
        Internals::of(node).set_shard_bytes(bucket, shard_bytes, None).await
    }
}

/// A valid policy that differs from `base` in these fields.
pub(super) fn changed(base: &BucketPolicy, changes: Map<String, Value>) -> Result<BucketPolicy, Failure> {
    let Ok(Value::Object(mut fields)) = serde_json::to_value(base) else {
        unreachable!("a policy is a struct")
    };
    for (name, value) in changes {
        let name = name.replace('-', "_");
        let value = match value.as_str() {
            Some(text) => read(&name, text)
                .map_err(|problem| Failure::invalid(format!("policy: {name} = \"{text:.40}\" {problem}")))?,
            None => value,
        };
        fields.insert(name, value);
    }
    let policy: BucketPolicy = serde_json::from_value(fields.into())
        .map_err(|error| Failure::invalid(format!("policy: {error}")))?;
    policy.validate().map_err(|error| Failure::invalid(error.to_string()))?;
    Ok(policy)
}

fn read(name: &str, text: &str) -> Result<Value, Problem> {
    let word = text.trim().to_ascii_lowercase();
    match name {
        "service" | "together" => Ok(text.into()),
        "max_bytes" => size::parse(text).map(Value::from),
        "ttl_ms" => duration::milliseconds(text).map(Value::from),
        "replicas" | "shards" | "read_acks" | "write_acks" if word != "all" => {
            number::parse::<u8>(text).map(Value::from)
        }
        _ => Ok(word.into()),
    }
}

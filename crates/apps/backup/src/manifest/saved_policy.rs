//! The policy of a saved bucket. Release 0.1.4 has written its leases and its size limit into fields beside it.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use slipring_model::BucketPolicy;
use slipring_model::bucket::{ReadMode, SizeLimit};

#[derive(Serialize, Deserialize)]
struct Fields {
    policy: BucketPolicy,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reads: Option<ReadMode>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    size_limit: Option<SizeLimit>,
}

pub(super) fn serialize<S: Serializer>(policy: &BucketPolicy, serializer: S) -> Result<S::Ok, S::Error> {
    Fields { policy: policy.clone(), reads: None, size_limit: None }.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BucketPolicy, D::Error> {
    let Fields { policy, reads, size_limit } = Fields::deserialize(deserializer)?;
    if reads.is_none() && size_limit.is_none() {
        return Ok(policy);
    }
    let policy = policy.with_reads(reads.unwrap_or_default()).with_size_limit(size_limit.unwrap_or_default());
    policy.validate().map_err(de::Error::custom)?;
    Ok(policy)
}

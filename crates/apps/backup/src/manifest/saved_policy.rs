//! The policy of a saved bucket, with its leases and its size limit in fields beside it.
//!
//! Release 0.1.3 would take a policy with an unknown field for damage. It ignores the further fields, and restores neither.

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
    let reads = Some(policy.reads).filter(|reads| *reads != ReadMode::Quorum);
    let size_limit = Some(policy.size_limit()).filter(|limit| !limit.is_default());
    let policy = if reads.is_none() && size_limit.is_none() {
        policy.clone()
    } else {
        policy.clone().with_reads(ReadMode::Quorum).with_size_limit(SizeLimit::default())
    };
    Fields { policy, reads, size_limit }.serialize(serializer)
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

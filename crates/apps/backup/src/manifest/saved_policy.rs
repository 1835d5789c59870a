//! The policy of a saved bucket, with its leases in a field beside it.
//!
//! Release 0.1.3 would take a policy with an unknown field for damage. It ignores the further field, and restores no leases.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use slipring_model::BucketPolicy;
use slipring_model::bucket::ReadMode;

#[derive(Serialize, Deserialize)]
struct Fields {
    policy: BucketPolicy,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reads: Option<ReadMode>,
}

pub(super) fn serialize<S: Serializer>(policy: &BucketPolicy, serializer: S) -> Result<S::Ok, S::Error> {
    let fields = match policy.reads() {
        ReadMode::Quorum => Fields { policy: policy.clone(), reads: None },
        reads => {
            let plain = policy.spec().with_reads(ReadMode::Quorum).try_into().map_err(ser::Error::custom)?;
            Fields { policy: plain, reads: Some(reads) }
        }
    };
    fields.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BucketPolicy, D::Error> {
    let Fields { policy, reads } = Fields::deserialize(deserializer)?;
    let Some(reads) = reads else { return Ok(policy) };
    policy.spec().with_reads(reads).try_into().map_err(de::Error::custom)
}

//! The question with which a replica becomes the only coordinator of a partition's writes.

use serde::{Deserialize, Serialize};
use slipring_model::BucketId;

/// Asks a node to stop coordinating the writes of a partition. It answers once its writes in flight have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The bucket.
    pub bucket: BucketId,
    /// A layout with the partition's replicas as the sender knows them. The receiver answers once it has this layout.
    pub epoch: u64,
    /// The number of bits of a position that name its partition.
    pub bits: u8,
    /// The partition.
    pub partition: u16,
    /// A Lamport timestamp. Of concurrent claims, the lowest ticket goes first, and then the lowest node id.
    pub ticket: u64,
}

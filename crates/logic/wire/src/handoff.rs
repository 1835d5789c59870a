//! The questions about the writes that stand-ins hold for the replicas of a sloppy bucket.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::BucketId;

/// Asks a replica to store cells on a write quorum. The answer counts those for which that has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOff {
    /// The bucket.
    pub bucket: BucketId,
    /// The layout under which the stand-in has read the cells.
    pub epoch: u64,
    /// Keys and their cells.
    pub cells: Vec<(Bytes, Bytes)>,
}

/// Asks for the number of keys that a node holds as a stand-in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountHeld {
    /// The bucket.
    pub bucket: BucketId,
    /// The node answers once it uses this layout.
    pub epoch: u64,
}

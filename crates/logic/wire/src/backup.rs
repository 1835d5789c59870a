//! The messages with which a backup reads a quorum bucket, and a restore fills one.

use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, Position};
use slipring_service::SavedRecord;

/// Asks a replica for the next records of its partition, with every acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Save {
    /// The bucket.
    pub bucket: BucketId,
    /// The replica needs a layout that is not older.
    pub epoch: u64,
    /// The first position.
    pub from: Position,
}

/// All records of a range before `next`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPage {
    /// They are in the order of their positions.
    pub records: Vec<SavedRecord>,
    /// The position of the rest.
    pub next: Option<Position>,
}

/// Asks a replica to write records of its partition. Each cell follows its header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The bucket.
    pub bucket: BucketId,
    /// The replica needs a layout that is not older.
    pub epoch: u64,
    /// The records.
    pub records: Vec<SavedRecord>,
}

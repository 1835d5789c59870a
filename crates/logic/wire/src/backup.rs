//! The messages with which a backup or a snapshot reads a bucket, and a restore fills one.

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

/// Names an entry in the log of a shard. Time and revision tell it from one of another history, as after a forced recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogMark {
    /// The term of its leader.
    pub term: u64,
    /// Its place in the log.
    pub index: u64,
    /// The revision of the shard after it.
    pub revision: u64,
    /// The Unix millisecond at which its requests ran.
    pub time_ms: u64,
}

/// An entry, as a backup has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedEntry {
    /// Its name.
    pub mark: LogMark,
    /// The records that it changes, in order. The value of a record may be a splice.
    pub records: Vec<SavedRecord>,
}

/// A strong bucket with its present number of shards. A split, a conversion and a rewind each end it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShardedBucket {
    /// Its id.
    pub id: BucketId,
    /// The number of its shards.
    pub shards: u8,
}

/// A question of a snapshot about a [`ShardedBucket`]. It may be repeated. Commands send it in postcard, so new variants must come at
/// the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotStep {
    /// Answered by the [`LogMark`] of each shard, which is not before any acknowledged write.
    Marks,
    /// Gives each shard an entry after this Unix millisecond, which one of them must have reached. The answer is empty.
    PassTime(u64),
    /// Answered by a [`SavedPage`].
    Page {
        /// The first position.
        from: Position,
        /// The records are not older than this entry of their shard.
        index: u64,
    },
    /// Answered by a list of at least one [`SavedEntry`].
    Log {
        /// The number of the shard.
        shard: u8,
        /// The entry before the first one.
        after: LogMark,
    },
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

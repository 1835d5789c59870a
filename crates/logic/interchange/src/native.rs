//! The data of a bucket that Redis has no type for: siblings and queues. It travels in JSON lines, and through the HTTP port.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_formats::rdb::{Piece, Value};
use slipring_model::Position;
use slipring_model::saved_queue::bounded;
pub use slipring_model::saved_queue::{SavedMessage, SavedQueue};
use slipring_service::SavedRecord;
use slipring_wire::{ShardedBucket, SnapshotStep};

/// A request of an export or an import, in postcard after the name of its bucket. It may be repeated.
///
/// New variants must come at the end, and fields must not change.
#[derive(Debug, Serialize, Deserialize)]
pub enum NodeRequest {
    /// Reads the next [`Page`].
    Read(Position),
    /// Writes a key.
    Write(Native),
    /// A step of a snapshot.
    Snapshot(ShardedBucket, SnapshotStep),
}

/// Consecutive records of a bucket, with every write that was acknowledged before the request.
#[derive(Debug, Serialize, Deserialize)]
pub struct Page {
    /// The records that the user may read, by position.
    pub records: Vec<SavedRecord>,
    /// The position of the next page.
    pub next: Option<Position>,
    /// The number of keys that the user may not read.
    pub forbidden_keys: u64,
    /// The time of the cluster, in Unix milliseconds.
    pub now_ms: u64,
}

/// A key, or a piece of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Native {
    /// The key.
    pub key: Bytes,
    /// Its content.
    pub content: Content,
}

/// The content of a [`Native`] key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// Concurrent writes, the latest last.
    Siblings(#[serde(deserialize_with = "bounded")] Vec<Sibling>),
    /// A piece of a queue.
    Queue {
        /// The counters, and some messages.
        saved: SavedQueue,
        /// Whether no piece of this queue came before.
        is_first: bool,
        /// Whether no piece of this queue follows.
        is_last: bool,
    },
}

/// One of the concurrent writes to a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sibling {
    /// `None` for a deletion.
    pub value: Option<Bytes>,
    /// The expiry, in Unix milliseconds.
    pub expires_at: Option<u64>,
}

impl Native {
    /// Whether no piece of this key follows.
    pub fn is_last(&self) -> bool {
        !matches!(self.content, Content::Queue { is_last: false, .. })
    }

    /// The sibling that `GET` returns, for a format or a bucket that cannot store the others.
    pub fn latest_sibling(&self, database: u32) -> Option<Piece> {
        let Content::Siblings(siblings) = &self.content else { return None };
        let latest = siblings.last()?;
        Some(Piece::whole(
            database,
            self.key.clone(),
            Value::String(latest.value.clone()?),
            latest.expires_at,
        ))
    }
}

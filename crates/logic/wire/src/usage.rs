//! The questions with which operators find the keys that load a node: the most used and the largest.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, Position};

/// Asks a node to watch the requests of its clients for a second, and to name the most used keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampleKeys;

/// A key, and its requests in one second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HotKey {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The requests that only read.
    pub reads: u64,
    /// The others.
    pub writes: u64,
}

/// Asks a replica for the largest keys from a position on. The replica ends with the partition, or earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasureKeys {
    /// The bucket.
    pub bucket: BucketId,
    /// The first position.
    pub from: Position,
}

/// The answer to a [`MeasureKeys`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasuredKeys {
    /// The largest keys of the range, the largest first.
    pub keys: Vec<LargeKey>,
    /// The number of keys in the range.
    pub count: u64,
    /// The position after the range. `None` at the end of the ring.
    pub next: Option<Position>,
}

/// A key, and the size of one copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LargeKey {
    /// The key.
    pub key: Bytes,
    /// The bytes of its records and their names, before compression.
    pub bytes: u64,
    /// Its records. A collection has one for each member or page.
    pub records: u64,
    /// Whether it may have more records than were measured.
    pub is_partial: bool,
}

/// Sums the reads and writes of each key, and returns at most `limit` keys, the most used first.
pub fn most_used(
    uses: impl IntoIterator<Item = ((BucketId, Bytes), (u64, u64))>,
    limit: usize,
) -> Vec<HotKey> {
    let mut sums = BTreeMap::<_, (u64, u64)>::new();
    for (key, (reads, writes)) in uses {
        let sum = sums.entry(key).or_default();
        *sum = (sum.0.saturating_add(reads), sum.1.saturating_add(writes));
    }
    let mut keys: Vec<_> = sums
        .into_iter()
        .map(|((bucket, key), (reads, writes))| HotKey { bucket, key, reads, writes })
        .collect();
    keys.sort_by_key(|key| Reverse(key.reads.saturating_add(key.writes)));
    keys.truncate(limit);
    keys
}

impl MeasuredKeys {
    /// The most keys in an answer.
    pub const KEYS_MAX: usize = 20;

    /// Keeps a key if it is one of the largest. A key that comes in two parts, as during its migration, gets their sum.
    pub fn offer(&mut self, mut key: LargeKey) {
        if let Some(at) = self.keys.iter().position(|kept| kept.key == key.key) {
            let part = self.keys.remove(at);
            key.bytes = key.bytes.saturating_add(part.bytes);
            key.records = key.records.saturating_add(part.records);
            key.is_partial |= part.is_partial;
        }
        let rank = self.keys.partition_point(|kept| kept.bytes >= key.bytes);
        self.keys.insert(rank, key);
        self.keys.truncate(Self::KEYS_MAX);
    }
}

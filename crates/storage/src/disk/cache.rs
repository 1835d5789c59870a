//! Copies of records that the store has, so that reads of hot records do not ask it.
//!
//! A position is a hash of its key, so the cache finds a record by bucket and position alone. An entry is one allocation: the
//! length of the key in two bytes, the key, and the record. Two keys with one position take turns in their entry.

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use foldhash::fast::RandomState;
use quick_cache::Weighter;
use quick_cache::sync::{Cache as QuickCache, DefaultLifecycle};
use slipring_model::{BucketId, Position};

use crate::RecordKey;

/// The memory that an entry takes besides its own bytes.
const ENTRY_BYTES: u64 = 96;
/// The expected average size of an entry.
const USUAL_BYTES: u64 = 256;
/// Longer records are not worth their place.
const RECORD_BYTES_MAX: usize = 64 * 1024;

type Key = (BucketId, Position);

/// The cache. A record in a table is newer than the one here.
pub(super) struct Cache {
    entries: QuickCache<Key, Arc<[u8]>, Weights, RandomState>,
    /// Whether it has ever had a record.
    is_used: AtomicBool,
}

#[derive(Clone)]
struct Weights;

impl Weighter<Key, Arc<[u8]>> for Weights {
    fn weight(&self, _: &Key, entry: &Arc<[u8]>) -> u64 {
        ENTRY_BYTES + entry.len() as u64
    }
}

impl Cache {
    /// A cache of at most so many bytes.
    pub(super) fn new(bytes: u64) -> Self {
        let count = (bytes / USUAL_BYTES) as usize;
        let entries =
            QuickCache::with(count, bytes, Weights, RandomState::default(), DefaultLifecycle::default());
        Self { entries, is_used: AtomicBool::new(false) }
    }

    /// Limits the cache to so many bytes.
    pub(super) fn set_limit(&self, bytes: u64) {
        self.entries.set_capacity(bytes);
    }

    /// Removes all records.
    pub(super) fn clear(&self) {
        self.entries.clear();
    }

    /// Calls `with` and returns `true` if the cache has the record.
    pub(super) fn read(&self, at: RecordKey<'_>, with: impl FnOnce(&[u8])) -> bool {
        let entry = self.entries.get(&(at.bucket, at.position));
        let record =
            entry.as_deref().and_then(|entry| entry.strip_prefix(&length_of(at.key))?.strip_prefix(at.key));
        record.map(with).is_some()
    }

    /// Loads records into the processor's cache. In such a short loop, their waits for memory overlap.
    pub(super) fn prefetch(&self, bucket: BucketId, positions: &[Position]) {
        if !self.is_used.load(Ordering::Relaxed) {
            return;
        }
        for entry in positions.iter().filter_map(|position| self.entries.peek(&(bucket, *position))) {
            black_box([entry.get(entry.len() / 2), entry.last()].map(Option::<&u8>::copied));
        }
    }

    /// Replaces the record of a key; `None` removes it.
    pub(super) fn set(&self, at: RecordKey<'_>, record: Option<&[u8]>) {
        let key = (at.bucket, at.position);
        match record.filter(|record| record.len() <= RECORD_BYTES_MAX) {
            Some(record) => self.entries.insert(key, [&length_of(at.key), at.key, record].concat().into()),
            None => drop(self.entries.remove(&key)),
        }
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
    }
}

fn length_of(key: &[u8]) -> [u8; 2] {
    u16::try_from(key.len()).expect("keys are shorter than 64 KiB").to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_never_gets_the_record_of_another_at_its_position() {
        let cache = Cache::new(1 << 20);
        let at = |key| RecordKey { bucket: BucketId(0), position: Position(1), key };
        let read = |key| {
            let mut found = None;
            cache.read(at(key), |record| found = Some(record.to_vec()));
            found
        };
        cache.set(at(b"ab"), Some(b"c"));
        assert_eq!(
            [read(b"a"), read(b"ab"), read(b"abc"), read(b"ba")],
            [None, Some(b"c".to_vec()), None, None]
        );
    }
}

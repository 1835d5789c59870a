//! The record cache: copies of records in tables, so that reads of hot records decode no block.
//!
//! The copies are in a memory engine, so a hit costs as much as a read from a memory bucket. An index has their sizes, and
//! chooses the copies to drop. It learns of hits only once the cache has been full.
//!
//! A copy has the length of the key in two bytes, the key, and the record. Keys with one position replace each other, which
//! is rare. The limit does not count the shards of the engine, up to 500 KB for each bucket.
//!
//! Invariant: after each call, the index has the position of every copy.
//! Source: S3-FIFO (SOSP 2023), in the library `quick_cache`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use foldhash::fast::RandomState;
use parking_lot::Mutex;
use quick_cache::sync::Cache as QuickCache;
use quick_cache::{Lifecycle, OptionsBuilder, Weighter};
use slipring_model::{BucketId, Position};
use smallvec::SmallVec;

use crate::{Engine, MemoryEngine, RecordKey, Write};

/// The memory that a copy takes besides its own bytes.
const ENTRY_BYTES: u64 = 96;
/// The expected average size of a copy.
const USUAL_BYTES: usize = 256;
/// The parts of the index. They share the limit, so their number must not depend on the machine.
const SHARDS: usize = 16;
/// Longer records are not worth their place.
const RECORD_BYTES_MAX: usize = 64 * 1024;

type Place = (BucketId, Position);
type Index = QuickCache<Place, u32, Weights, RandomState, Dropped>;

/// The cache. A record in a memtable is newer than the one here.
pub(super) struct Cache {
    copies: MemoryEngine,
    index: ArcSwap<Index>,
    /// The limit for which the index is built.
    first_bytes: u64,
    dropped: Dropped,
    has_been_full: AtomicBool,
}

#[derive(Clone)]
struct Weights;

impl Weighter<Place, u32> for Weights {
    fn weight(&self, _: &Place, bytes: &u32) -> u64 {
        ENTRY_BYTES + u64::from(*bytes)
    }
}

/// The places that the index has dropped or replaced.
#[derive(Clone, Default)]
struct Dropped(Arc<Mutex<Vec<Place>>>);

impl Lifecycle<Place, u32> for Dropped {
    type RequestState = ();

    fn begin_request(&self) {}

    fn on_evict(&self, (): &mut (), place: Place, _: u32) {
        self.0.lock().push(place);
    }
}

impl Cache {
    /// A cache of at most so many bytes.
    pub(super) fn new(bytes: u64) -> Self {
        let dropped = Dropped::default();
        let index = ArcSwap::from_pointee(new_index(bytes, &dropped));
        Self {
            copies: MemoryEngine::new(),
            index,
            first_bytes: bytes,
            dropped,
            has_been_full: AtomicBool::new(false),
        }
    }

    /// Limits the cache to so many bytes.
    pub(super) fn set_limit(&self, bytes: u64) {
        self.index.load().set_capacity(bytes);
        self.remove_dropped();
    }

    /// Removes all records, and frees the index, which never shrinks by itself. No call of [`Self::set`] may run at the same time.
    pub(super) fn clear(&self) {
        let empty = new_index(self.first_bytes, &self.dropped);
        empty.set_capacity(self.index.load().capacity());
        self.has_been_full.store(false, Ordering::Relaxed);
        for (place, _) in self.index.swap(Arc::new(empty)).drain() {
            self.store(place, None);
        }
    }

    /// Calls `with` and returns `true` if the cache has the record.
    pub(super) fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        let mut is_found = false;
        let read = self.copies.read(RecordKey { key: &[], ..at }, &mut |copy| {
            let record = copy.and_then(|copy| copy.strip_prefix(&length_of(at.key))?.strip_prefix(at.key));
            is_found = record.inspect(|record| with(Some(record))).is_some();
        });
        read.expect("memory returns every record");
        if is_found && self.has_been_full.load(Ordering::Relaxed) {
            self.index.load().get(&(at.bucket, at.position));
        }
        is_found
    }

    /// As [`Engine::prefetch`].
    pub(super) fn prefetch(&self, bucket: BucketId, positions: &[Position]) {
        self.copies.prefetch(bucket, positions);
    }

    /// Replaces the record of a key; `None` removes it.
    pub(super) fn set(&self, at: RecordKey<'_>, record: Option<&[u8]>) {
        let place = (at.bucket, at.position);
        let Some(record) = record.filter(|record| record.len() <= RECORD_BYTES_MAX) else {
            self.index.load().remove(&place);
            self.store(place, None);
            return;
        };
        let mut copy = SmallVec::<[u8; USUAL_BYTES]>::new();
        for part in [&length_of(at.key), at.key, record] {
            copy.extend_from_slice(part);
        }
        // The index already knows a copy of the same size, or has dropped it and is about to remove it.
        if self.store(place, Some(&copy)) != Some(copy.len()) {
            self.index.load().insert(place, copy.len() as u32);
            self.remove_dropped();
        }
    }

    fn remove_dropped(&self) {
        let dropped = std::mem::take(&mut *self.dropped.0.lock());
        for place in dropped.into_iter().filter(|place| !self.index.load().contains_key(place)) {
            self.has_been_full.store(true, Ordering::Relaxed);
            self.store(place, None);
        }
    }

    /// Returns the length of the copy before.
    fn store(&self, (bucket, position): Place, record: Option<&[u8]>) -> Option<usize> {
        let at = RecordKey { bucket, position, key: &[] };
        self.copies.replace(&Write { at, record })
    }
}

fn new_index(bytes: u64, dropped: &Dropped) -> Index {
    let mut options = OptionsBuilder::new();
    options.shards(SHARDS).estimated_items_capacity(bytes as usize / USUAL_BYTES).weight_capacity(bytes);
    let options = options.build().expect("both capacities are set");
    QuickCache::with_options(options, Weights, RandomState::default(), dropped.clone())
}

fn length_of(key: &[u8]) -> [u8; 2] {
    u16::try_from(key.len()).expect("keys are shorter than 64 KiB").to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_cache_keeps_its_limit_and_its_hot_records() {
        let cache = Cache::new(1 << 20);
        let at = |number: u64| RecordKey { bucket: BucketId(0), position: Position(number << 40), key: b"" };
        let mut misses = 0;
        for number in 0..50_000 {
            cache.set(at(100 + number), Some(&[0; 200]));
            if !cache.read(at(number % 100), &mut |_| {}) {
                misses += 1;
                cache.set(at(number % 100), Some(&[0; 200]));
            }
        }
        assert!(misses <= 300 && cache.copies.used() < 9 << 17, "{misses}, {}", cache.copies.used());
        cache.set_limit(1 << 10);
        cache.set(at(0), Some(&[0; 2_000]));
        assert!(cache.copies.used() < 2 << 10, "{}", cache.copies.used());
        cache.clear();
        assert_eq!(cache.copies.used(), 0);
    }

    #[test]
    fn key_never_gets_the_record_of_another_at_its_position() {
        let cache = Cache::new(1 << 20);
        let at = |key| RecordKey { bucket: BucketId(0), position: Position(1), key };
        let read = |key| {
            let mut found = None;
            cache.read(at(key), &mut |record| found = record.map(<[u8]>::to_vec));
            found
        };
        cache.set(at(b"ab"), Some(b"c"));
        assert_eq!(
            [read(b"a"), read(b"ab"), read(b"abc"), read(b"ba")],
            [None, Some(b"c".to_vec()), None, None]
        );
    }
}

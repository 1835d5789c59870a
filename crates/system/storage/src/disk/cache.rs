//! The record cache: copies of records in tables, so that reads of hot records decode no block.
//!
//! The copies are in a memory engine, so a hit costs as much as a read from a memory bucket. A copy has a counter of hits in one
//! byte, the length of the key in two, the key, and the record. Keys with one position replace each other, which is rare.
//!
//! In a full cache, a hand moves over the positions. It evicts the copies without hits, and takes one hit from the others. So the
//! cache needs no index, and both a flush and the hand visit memory in order.
//! Source: generalized CLOCK (Smith 1978).

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slipring_model::{BucketId, Position};
use smallvec::SmallVec;

use crate::machine_memory::memory_of_process;
use crate::{Engine, MemoryEngine, RecordKey, Write};

/// The expected average size of a copy.
const USUAL_BYTES: usize = 256;
/// Longer records are not worth their place. Neither are those above the limit divided by `RECORD_SHARE`.
const RECORD_BYTES_MAX: u64 = 64 * 1024;
const RECORD_SHARE: u64 = 16;
/// A copy without further hits survives at most this many turns of the hand.
const HITS_MAX: u8 = 3;
/// The copies that the hand passes in one step.
const STEP_COPIES: usize = 64;

/// The cache. A record in a memtable is newer than the one here.
pub(super) struct Cache {
    copies: MemoryEngine,
    bytes_max: AtomicU64,
    hand: Mutex<Hand>,
}

/// The place at which eviction continues.
struct Hand {
    bucket: BucketId,
    after: Option<Position>,
}

impl Cache {
    /// A cache of at most the given number of bytes.
    pub(super) fn new(bytes: u64) -> Self {
        Self {
            copies: MemoryEngine::for_memory(memory_of_process()),
            bytes_max: AtomicU64::new(bytes),
            hand: Mutex::new(Hand { bucket: BucketId(0), after: None }),
        }
    }

    /// Limits the cache to the given number of bytes.
    pub(super) fn set_limit(&self, bytes: u64) {
        self.bytes_max.store(bytes, Ordering::Relaxed);
        self.evict_down_to(bytes);
    }

    /// Removes all records. No call of [`Self::set`] may run at the same time.
    pub(super) fn clear(&self) {
        self.evict_down_to(0);
    }

    /// Calls `with` and returns `true` if the cache has the record.
    pub(super) fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        let found = self.copies.get_mut(RecordKey { key: &[], ..at }, |copy| {
            let (hits, rest) = copy.split_first_mut()?;
            let record = rest.strip_prefix(&length_of(at.key))?.strip_prefix(at.key)?;
            if *hits < HITS_MAX {
                *hits += 1;
            }
            with(Some(record));
            Some(())
        });
        found.flatten().is_some()
    }

    /// As [`Engine::prefetch`].
    pub(super) fn prefetch(&self, bucket: BucketId, positions: &[Position]) {
        self.copies.prefetch(bucket, positions);
    }

    /// Replaces the record of a key; `None` removes it.
    pub(super) fn set(&self, at: RecordKey<'_>, record: Option<&[u8]>) {
        let place = RecordKey { key: &[], ..at };
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        let record_bytes_max = RECORD_BYTES_MAX.min(bytes_max / RECORD_SHARE);
        let Some(record) = record.filter(|record| record.len() as u64 <= record_bytes_max) else {
            return self.copies.replace(&Write { at: place, record: None });
        };
        let [low, high] = length_of(at.key);
        let mut copy = SmallVec::<u8, USUAL_BYTES>::new();
        for part in [&[0, low, high], at.key, record] {
            copy.extend_from_slice_copy(part);
        }
        self.copies.replace(&Write { at: place, record: Some(&copy) });
        self.evict_down_to(bytes_max);
    }

    fn evict_down_to(&self, bytes: u64) {
        while self.copies.used() > bytes {
            let passed = self.advance_hand();
            // If all of them have hits, the coldest one goes. Otherwise a single read could wait for several whole turns.
            let least = passed.iter().map(|(_, hits)| *hits).min();
            for (at, hits) in passed {
                if hits == 0 || Some(hits) == least && self.copies.used() > bytes {
                    self.copies.replace(&Write { at, record: None });
                } else {
                    self.copies
                        .get_mut(at, |copy| *copy.first_mut().expect("a copy has a counter") = hits - 1);
                }
            }
        }
    }

    /// Returns the copies that the hand has passed, each with its hits.
    fn advance_hand(&self) -> Vec<(RecordKey<'static>, u8)> {
        let mut hand = self.hand.lock();
        let bucket = hand.bucket;
        let after = hand.after.map(|position| (position, &[][..]));
        let mut passed = Vec::with_capacity(STEP_COPIES);
        let all = Position(0)..=Position(u64::MAX);
        let scanned = self.copies.scan(bucket, all, after, &mut |position, _, copy| {
            let hits = copy.and_then(<[u8]>::first).expect("a copy has a counter");
            passed.push((RecordKey { bucket, position, key: &[] }, *hits));
            passed.len() < STEP_COPIES
        });
        scanned.expect("memory returns every record");
        hand.after = passed.get(STEP_COPIES - 1).map(|(at, _)| at.position);
        if hand.after.is_none() {
            let next = self.copies.buckets().into_iter().filter(|other| *other > bucket).min();
            hand.bucket = next.unwrap_or(BucketId(0));
        }
        passed
    }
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

    fn scattered(bucket: u32, number: u64) -> RecordKey<'static> {
        RecordKey { bucket: BucketId(bucket), position: Position::of(&number.to_le_bytes()), key: b"" }
    }

    #[test]
    fn unused_bucket_makes_room_and_hot_records_outlast_a_flood() {
        let cache = Cache::new(1 << 20);
        let misses = |at| {
            let is_miss = !cache.read(at, &mut |_| {});
            if is_miss {
                cache.set(at, Some(&[0; 200]));
            }
            u32::from(is_miss)
        };
        let first: u32 = (0..12_000).map(|number| misses(scattered(u32::MAX, number % 3_000))).sum();
        assert_eq!(first, 3_000, "they all fit");
        let mut late_misses = 0;
        for number in 0..40_000 {
            misses(scattered(3, 1_000 + number));
            late_misses += misses(scattered(3, number % 500)) * u32::from(number >= 30_000);
            assert!(cache.copies.used() <= 1 << 20);
        }
        assert!(late_misses <= 10, "{late_misses}");
        assert!(!(0..3_000).any(|number| cache.read(scattered(u32::MAX, number), &mut |_| {})));
    }

    #[test]
    fn eviction_among_hot_records_takes_one_step() {
        let cache = Cache::new(1 << 20);
        let at = |number| RecordKey { bucket: BucketId(0), position: Position(number), key: b"" };
        for number in 1..=1_000 {
            cache.set(at(number), Some(b"hot"));
            assert!(cache.read(at(number), &mut |_| {}));
        }
        cache.set_limit(cache.copies.used() - 1);
        assert_eq!(cache.hand.lock().after, Some(Position(STEP_COPIES as u64)));
        assert_eq!((1..=1_000).filter(|number| cache.read(at(*number), &mut |_| {})).count(), 999);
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

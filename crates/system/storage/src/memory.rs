//! The memory engine: ordered tables in shards.
//!
//! A shard holds the positions with the same top bits, usually twelve. A batch locks all its shards before it changes any. So a read,
//! or a scan within one shard, never sees half of a batch. A scan over several shards may see one of them before a batch and
//! the next one after it.

mod blocks;
mod buckets;
mod hint;
mod key;
mod shard;

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slipring_model::{BucketId, Position, Room, Space};
use smallvec::SmallVec;

use crate::{Engine, Error, RecordKey, Write};
use blocks::Growth;
use buckets::{Buckets, GROUP_SHARDS, SHARD_BITS};
pub use hint::hint_all;
use key::{Key, KeyBuffer};
pub(crate) use shard::PREFETCH_RECORDS;
use shard::Shard;

/// The memory of a record besides key and bytes: its table entry, its lengths, and unused space around it.
const RECORD_BYTES: u64 = 72;
/// An engine with fewer bytes stays in the processor's cache, so it needs no prefetch.
const CACHED_BYTES: u64 = 4 * 1024 * 1024;
/// A batch of up to this many writes needs no allocation.
pub(crate) const USUAL_WRITES: usize = 32;
/// The writes whose places are prefetched together.
const PREFETCH_WRITES: usize = 16;
/// The bytes of the process's memory for each shard that a buffer of the disk engine has in a bucket.
const MEMORY_BYTES_PER_SHARD: u64 = 1024 * 1024;
/// The allocator rounds sizes up, by at most the size divided by this.
const ROUNDING_SHARE: u64 = 8;
/// Counters in a full store sometimes grow by a byte. Such growth may exceed the limit, by at most the limit
/// divided by `CREEP_SHARE`.
const CREEP_BYTES: u64 = 16;
const CREEP_SHARE: u64 = 64;
/// Copies of other replicas' data may exceed the limit by at most the limit divided by this.
const COPIES_SHARE: u64 = 16;

/// Records in memory, lost when the process ends.
#[derive(Default)]
pub struct MemoryEngine {
    buckets: Buckets,
    used: AtomicU64,
    /// The limit in bytes; 0 for none.
    limit: AtomicU64,
    growth: Growth,
    /// How many times the number of shards is halved.
    halvings: u32,
}

/// The bytes that a record counts for, if it has this length together with its key.
fn cost(length: usize) -> u64 {
    let bytes = length as u64;
    RECORD_BYTES + bytes + bytes / ROUNDING_SHARE
}

impl MemoryEngine {
    /// An empty engine.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty engine for a process with `memory` bytes. No limit counts the shards, so a small process gets fewer of them.
    pub(crate) fn for_memory(memory: Option<u64>) -> Self {
        let shards = (memory.unwrap_or(u64::MAX) / MEMORY_BYTES_PER_SHARD).max(GROUP_SHARDS as u64);
        Self { halvings: u32::from(SHARD_BITS).saturating_sub(shards.ilog2()), ..Self::default() }
    }

    /// Declares that the engine is filled once and then dropped. It spends some memory on faster inserts.
    pub(crate) fn short_lived(self) -> Self {
        Self { growth: Growth::Doubling, ..self }
    }

    /// Refuses writes that would grow the store beyond the given number of bytes; 0 for no limit.
    pub fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Ordering::Relaxed);
    }

    fn judge(&self, growth: u64, limit: u64) -> Room {
        let used = self.used.load(Ordering::Relaxed);
        let creeps = growth <= CREEP_BYTES && used <= limit.saturating_add(limit / CREEP_SHARE);
        match limit {
            0 => Room::Ample,
            limit if used.saturating_add(growth) <= limit || growth > 0 && creeps => Room::Ample,
            _ => Room::Scarce,
        }
    }

    /// Applies a write to its shard. Returns the change of the bytes in use.
    #[inline(always)]
    fn change(&self, shard: &mut Shard, Write { at, record }: &Write<'_>) -> i64 {
        let before = match record {
            Some(record) => shard.set((at.position, at.key), record, self.growth),
            None => shard.remove((at.position, at.key)),
        };
        let cost = |bytes: Option<usize>| bytes.map_or(0, |bytes| cost(at.key.len() + bytes).cast_signed());
        cost(record.map(<[u8]>::len)) - cost(before)
    }

    /// The changed shards must still be locked. Otherwise a later removal could count first, and the sum would wrap.
    fn count_used(&self, change: i64) {
        if change != 0 {
            self.used.fetch_add(change.cast_unsigned(), Ordering::Relaxed);
        }
    }

    /// Applies one write.
    pub(crate) fn replace(&self, write: &Write<'_>) {
        if let Some(mut shard) = self.shard_for(write).map(Mutex::lock) {
            self.count_used(self.change(&mut shard, write));
        }
    }

    /// As [`Engine::prefetch`]. Passes `found` the indices of positions that are known to have a record.
    pub(crate) fn prefetch_with(&self, bucket: BucketId, positions: &[Position], found: impl FnMut(usize)) {
        let Some(shards) = self.buckets.get(bucket).filter(|_| self.used() >= CACHED_BYTES) else { return };
        shard::prefetch(positions, |position| shards.get(self.shard_index(position)), found);
    }

    /// The shard for a write. A shard that does not exist has no record to remove.
    #[inline(always)]
    fn shard_for(&self, Write { at, record }: &Write<'_>) -> Option<&Mutex<Shard>> {
        let add = |_| self.buckets.get_or_add(at.bucket).get_or_add(self.shard_index(at.position));
        self.shard_of(at).or_else(|| record.map(add))
    }

    #[inline]
    fn shard_of(&self, at: &RecordKey<'_>) -> Option<&Mutex<Shard>> {
        self.buckets.get(at.bucket)?.get(self.shard_index(at.position))
    }

    #[inline]
    fn shard_index(&self, position: Position) -> usize {
        position.partition(SHARD_BITS).index() >> self.halvings
    }

    /// Locks all shards in a fixed order, so that batches cannot deadlock.
    fn apply_together(&self, writes: &[Write<'_>]) {
        // Most writes to a memtable are inserts. On a follower and in a replay, no read has loaded their places either.
        let prefetches = self.growth == Growth::Doubling && self.used() >= CACHED_BYTES;
        if prefetches {
            for shard in writes.iter().filter_map(|write| self.shard_of(&write.at)) {
                hint_all(shard);
            }
        }
        // Each number has the bucket, the shard and the index of a write. So writes to one record keep their order.
        let number = |(index, write): (usize, &Write<'_>)| {
            u128::from(write.at.bucket.0) << 96
                | (self.shard_index(write.at.position) as u128) << 64
                | index as u128
        };
        let write_of = |number: &u128| writes.get(*number as usize);
        let mut order: SmallVec<_, USUAL_WRITES> = writes.iter().enumerate().map(number).collect();
        order.sort_unstable();
        let mut locked = SmallVec::<_, USUAL_WRITES>::with_capacity(writes.len());
        for numbers in order.chunk_by(|one, other| one >> 64 == other >> 64) {
            if let Some(shard) = numbers.iter().find_map(|number| self.shard_for(write_of(number)?)) {
                locked.push((shard.lock(), numbers));
            }
        }
        let mut change = 0;
        for group in locked.chunks_mut(PREFETCH_WRITES) {
            if prefetches {
                shard::prefetch_writes(group.iter().filter_map(|(shard, numbers)| {
                    Some((&**shard, write_of(numbers.first()?)?.at.position))
                }));
            }
            for (shard, numbers) in group {
                for write in numbers.iter().filter_map(write_of) {
                    change += self.change(shard, write);
                }
            }
        }
        self.count_used(change);
    }

    /// Calls `with` if the engine has the record.
    #[inline]
    pub(crate) fn get<R>(&self, at: RecordKey<'_>, with: impl FnOnce(&[u8]) -> R) -> Option<R> {
        self.shard_of(&at)?.lock().get((at.position, at.key)).map(with)
    }

    /// Lets `with` change the record in place, if the engine has it.
    #[inline]
    pub(crate) fn get_mut<R>(&self, at: RecordKey<'_>, with: impl FnOnce(&mut [u8]) -> R) -> Option<R> {
        self.shard_of(&at)?.lock().get_mut((at.position, at.key)).map(with)
    }

    /// The bytes in use.
    pub(crate) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// The buckets that were ever written to.
    pub(crate) fn buckets(&self) -> Vec<BucketId> {
        self.buckets.ids()
    }
}

impl Engine for MemoryEngine {
    fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        match self.shard_of(&at) {
            Some(shard) => with(shard.lock().get((at.position, at.key))),
            None => with(None),
        }
        Ok(())
    }

    fn prefetch(&self, bucket: BucketId, positions: &[Position]) {
        self.prefetch_with(bucket, positions, drop);
    }

    fn apply(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        match writes {
            [write] => self.replace(write),
            _ => self.apply_together(writes),
        }
        Ok(())
    }

    fn scan(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<(), Error> {
        let start = after.map_or(*range.start(), |(position, _)| position.max(*range.start()));
        let range = start.0..=range.end().0;
        if range.is_empty() {
            return Ok(());
        }
        let Some(shards) = self.buckets.get(bucket) else { return Ok(()) };
        let indices = self.shard_index(start)..=self.shard_index(Position(*range.end()));
        let mut buffer = KeyBuffer::new();
        for shard in shards.range(indices) {
            let shard = shard.lock();
            if shard.is_empty() {
                continue;
            }
            let from = after.filter(|(position, _)| *position == start).unwrap_or((start, &[]));
            let is_after =
                |position, key: Key<'_>| after.is_some_and(|after| after.0 == position && key.is(after.1));
            let records = shard.from(from).skip_while(|(position, key, _)| is_after(*position, *key));
            let mut records = records.take_while(|(position, ..)| range.contains(&position.0));
            if !records.all(|(position, key, record)| with(position, key.whole(&mut buffer), Some(record))) {
                break;
            }
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(())
    }

    fn room(&self, growth: u64) -> Room {
        self.judge(growth, self.limit.load(Ordering::Relaxed))
    }

    fn room_for_copy(&self, growth: u64) -> Room {
        let limit = self.limit.load(Ordering::Relaxed);
        self.judge(growth, limit.saturating_add(limit / COPIES_SHARE))
    }

    fn space(&self) -> Space {
        let (used, limit) = (self.used.load(Ordering::Relaxed), self.limit.load(Ordering::Relaxed));
        let free = if limit == 0 { u64::MAX } else { limit.saturating_sub(used) };
        // The store is full if it has no room for the smallest record.
        Space { room: self.room(RECORD_BYTES), used, free, limit, reserve: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(engine: &MemoryEngine, position: u64, key: &[u8], record: Option<&[u8]>) {
        let at = RecordKey { bucket: BucketId(0), position: Position(position), key };
        engine.apply(&[Write { at, record }]).expect("memory takes every write");
    }

    #[test]
    fn bytes_in_use_follow_each_change() {
        let engine = MemoryEngine::new();
        let used = || engine.space().used;
        write(&engine, 1, b"a", Some(&[0; 79]));
        assert_eq!(used(), RECORD_BYTES + 90);
        // Two keys with one position: the second is in the separate table, and moves when the first is
        // removed.
        write(&engine, 1, b"b", Some(&[0; 39]));
        assert_eq!(used(), 2 * RECORD_BYTES + 135);
        write(&engine, 1, b"a", None);
        assert_eq!(used(), RECORD_BYTES + 45);
        write(&engine, 1, b"a", None);
        assert_eq!(used(), RECORD_BYTES + 45, "nothing was there");
        write(&engine, 1, b"b", Some(&[0; 7]));
        assert_eq!(used(), RECORD_BYTES + 9);
        let at = |key| RecordKey { bucket: BucketId(0), position: Position(1), key };
        engine
            .apply(&[Write { at: at(b"b"), record: None }, Write { at: at(b"c"), record: Some(b"cc") }])
            .expect("memory takes every write");
        assert_eq!(used(), RECORD_BYTES + 3);
        write(&engine, 1, b"c", None);
        assert_eq!(used(), 0);
    }

    #[test]
    fn memtable_of_a_small_process_has_few_shards_and_keeps_its_order() {
        const MEMORY: u64 = 256 << 20;
        let engine = MemoryEngine::for_memory(Some(MEMORY)).short_lived();
        let bucket = BucketId(0);
        let mut model = std::collections::BTreeMap::new();
        let mut rng = fastrand::Rng::with_seed(1);
        for round in 0..1_000 {
            let record = vec![round as u8; rng.usize(..400)];
            let mut writes = Vec::new();
            for _ in 0..50 {
                let position = Position::of(&rng.u16(..).to_le_bytes());
                writes.push(Write { at: RecordKey { bucket, position, key: b"" }, record: Some(&record) });
                model.insert(position, record.clone());
            }
            engine.apply(&writes).expect("memory takes every write");
        }
        assert_eq!(engine.used(), model.values().map(|record| cost(record.len())).sum::<u64>());
        assert!(engine.used() > CACHED_BYTES, "the last batches were prefetched");
        let scanned =
            engine.scan(bucket, Position(0)..=Position(u64::MAX), None, &mut |position, _, record| {
                assert_eq!(model.pop_first(), record.map(|record| (position, record.to_vec())));
                true
            });
        assert!(scanned.is_ok() && model.is_empty());
        let shards = engine.buckets.get(bucket).expect("it was written").range(0..=1 << SHARD_BITS);
        let bytes = shards.map(size_of_val).sum::<usize>() * slipring_model::limits::BUCKETS_MAX;
        assert!(bytes as u64 <= MEMORY / 24, "the shards of all buckets would take {bytes} bytes");
    }

    #[test]
    fn room_below_at_and_above_the_limit() {
        let engine = MemoryEngine::new();
        assert_eq!((engine.room(u64::MAX), engine.space().limit), (Room::Ample, 0), "no limit is set");
        write(&engine, 1, b"a", Some(&[0; 799]));
        let used = engine.space().used;
        engine.set_limit(used + 100);
        let copies = (used + 100) / COPIES_SHARE;
        let rooms = [99, 100, 101].map(|growth| engine.room_for_copy(copies + growth));
        assert_eq!(rooms, [Room::Ample, Room::Ample, Room::Scarce]);
        let rooms = [99, 100, 101, u64::MAX].map(|growth| engine.room(growth));
        assert_eq!(rooms, [Room::Ample, Room::Ample, Room::Scarce, Room::Scarce]);
        assert_eq!(engine.space().limit, used + 100);
        engine.set_limit(used);
        let rooms = [0, 1, CREEP_BYTES, CREEP_BYTES + 1].map(|growth| engine.room(growth));
        assert_eq!(rooms, [Room::Ample, Room::Ample, Room::Ample, Room::Scarce]);
        assert_eq!(engine.space().room, Room::Scarce, "no record fits");
        engine.set_limit(used - used / 32);
        assert_eq!([0, 1].map(|growth| engine.room(growth)), [Room::Scarce, Room::Scarce], "it crept so far");
    }
}

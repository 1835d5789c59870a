//! A memtable: the newest records and tombstones, in a memory engine until a flush writes them to tables.
//!
//! A tombstone is an empty record. To keep the two apart, a record that is empty or has only zeros gets one more zero.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use slipring_model::{BucketId, Position};
use smallvec::SmallVec;

use super::record::{push_key, record_key, seal};
use super::sstable::index_bytes;
use super::values::LARGE_VALUE_BYTES;
use crate::machine_memory::memory_of_process;
use crate::memory::{PREFETCH_RECORDS, USUAL_WRITES};
use crate::{Engine, MemoryEngine, RecordKey, Write};

pub(super) const ALL_POSITIONS: RangeInclusive<Position> = Position(0)..=Position(u64::MAX);
/// The most records and bytes that are copied while a part of the memtable is locked.
const CHUNK_RECORDS: usize = 64;
const CHUNK_BYTES: usize = 256 * 1024;
/// The replay of a write takes about as long as that of this many bytes.
const WRITE_OVERHEAD_BYTES: usize = 64;

/// Records in memory, and the amount of the WAL that they stand for.
pub(super) struct Memtable {
    records: MemoryEngine,
    /// The bytes of all writes, also of overwritten ones.
    inserted_bytes: AtomicU64,
    /// The part of them that belongs to large values.
    large_bytes: AtomicU64,
    /// The bytes that all writes would add to the indexes of a table.
    index_bytes: AtomicU64,
    /// The bytes of Raft entries that the WAL got while this memtable was active.
    logged_bytes: AtomicU64,
    /// The work of a replay apart from its bytes. One step is the insert of one record.
    pub(super) replay_steps: AtomicU64,
}

/// Copies of some consecutive records, in the form that a table stores.
#[derive(Default)]
pub(super) struct Chunk {
    bytes: Vec<u8>,
    lengths: Vec<Lengths>,
    /// The last key, if more records may follow it.
    pub(super) continues_after: Option<Vec<u8>>,
}

struct Lengths {
    key: usize,
    record: usize,
}

impl Default for Memtable {
    fn default() -> Self {
        Self {
            records: MemoryEngine::for_memory(memory_of_process()).short_lived(),
            inserted_bytes: AtomicU64::new(0),
            large_bytes: AtomicU64::new(0),
            index_bytes: AtomicU64::new(0),
            logged_bytes: AtomicU64::new(0),
            replay_steps: AtomicU64::new(0),
        }
    }
}

impl Memtable {
    /// Applies all writes at once.
    pub(super) fn insert(&self, writes: &[Write<'_>]) {
        let values = writes.iter().filter_map(|write| write.record);
        let longest_zeros = values.filter(|value| is_zeros(value)).map(|value| value.len() + 1).max();
        let zeros = vec![0; longest_zeros.unwrap_or(0)];
        // `with_capacity` would copy the whole inline array.
        let mut encoded = SmallVec::<Write<'_>, USUAL_WRITES>::new();
        encoded.reserve(writes.len());
        let mut bytes = 0;
        let mut indexed = 0;
        for write in writes {
            let record = match write.record {
                None => &[],
                Some(value) if is_zeros(value) => zeros.split_at(value.len() + 1).0,
                Some(value) => value,
            };
            if record.len() >= LARGE_VALUE_BYTES {
                self.large_bytes.fetch_add(record.len() as u64, Ordering::Relaxed);
            }
            bytes += WRITE_OVERHEAD_BYTES + write.at.key.len() + record.len();
            indexed += index_bytes(write.at.key.len() as u64, (write.at.key.len() + record.len()) as u64);
            encoded.push(Write { at: write.at, record: Some(record) });
        }
        self.replay_steps.fetch_add(writes.len() as u64, Ordering::Relaxed);
        self.inserted_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.index_bytes.fetch_add(indexed, Ordering::Relaxed);
        self.records.apply(&encoded).expect("memory takes every write");
    }

    /// Inserts all records and tombstones of a newer memtable.
    pub(super) fn insert_all(&self, newer: &Self) {
        for bucket in newer.buckets() {
            let scanned = newer.records.scan(bucket, ALL_POSITIONS, None, &mut |position, key, stored| {
                self.insert(&[Write {
                    at: RecordKey { bucket, position, key },
                    record: stored.and_then(decode),
                }]);
                true
            });
            scanned.expect("memory returns every record");
        }
        self.count_logged(newer.replay_bytes());
    }

    /// Calls `with` and returns `true` if the memtable has a record or a tombstone for the key.
    pub(super) fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        self.records.get(at, |stored| with(decode(stored))).is_some()
    }

    /// Prefetches the records at some positions, and removes the positions that it has found.
    pub(super) fn prefetch(&self, bucket: BucketId, positions: &mut SmallVec<Position, PREFETCH_RECORDS>) {
        let mut found = SmallVec::<usize, PREFETCH_RECORDS>::new();
        self.records.prefetch_with(bucket, positions, |index| found.push(index));
        if found.len() == positions.len() {
            return positions.clear();
        }
        for index in found.iter().rev() {
            positions.swap_remove(*index);
        }
    }

    /// The first records of a bucket within a range, strictly after the stored key `after` unless that is empty. A record of more
    /// than `bytes_max` is copied as empty.
    pub(super) fn chunk(
        &self,
        bucket: BucketId,
        range: &RangeInclusive<Position>,
        after: &[u8],
        bytes_max: usize,
    ) -> Chunk {
        let mut chunk = Chunk::default();
        let after = record_key(after).map(|at| (at.position, at.key));
        let scanned = self.records.scan(bucket, range.clone(), after, &mut |position, key, stored| {
            let record =
                stored.and_then(decode).map(|record| if record.len() > bytes_max { &[] } else { record });
            // A large value begins a chunk, so a scan that ends before it does not copy it.
            let is_too_long = chunk.bytes.len() + record.map_or(0, <[u8]>::len) > CHUNK_BYTES;
            if chunk.lengths.len() >= CHUNK_RECORDS || is_too_long && !chunk.lengths.is_empty() {
                chunk.continues_after = chunk.records().last().map(|(key, _)| key.to_vec());
                return false;
            }
            if chunk.lengths.len() == 1 {
                chunk.lengths.reserve(CHUNK_RECORDS);
                chunk.bytes.reserve(CHUNK_BYTES.min(CHUNK_RECORDS * chunk.bytes.len()));
            }
            chunk.push(RecordKey { bucket, position, key }, record);
            true
        });
        scanned.expect("memory returns every record");
        chunk
    }

    /// The position at which [`Self::chunk`] would begin.
    pub(super) fn first_position(
        &self,
        bucket: BucketId,
        range: &RangeInclusive<Position>,
        after: &[u8],
    ) -> Option<Position> {
        let mut first = None;
        let after = record_key(after).map(|at| (at.position, at.key));
        let scanned = self.records.scan(bucket, range.clone(), after, &mut |position, _, _| {
            first = Some(position);
            false
        });
        scanned.expect("memory returns every record");
        first
    }

    /// The buckets with records, in order.
    pub(super) fn buckets(&self) -> Vec<BucketId> {
        let mut buckets = self.records.buckets();
        buckets.sort_unstable();
        buckets
    }

    pub(super) fn count_logged(&self, bytes: u64) {
        self.logged_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.records.used()
    }

    /// About the bytes that a flush writes, and at least [`Self::memory_bytes`].
    pub(super) fn flush_bytes(&self) -> u64 {
        let memory = self.memory_bytes();
        // The count includes overwritten records.
        memory + self.index_bytes.load(Ordering::Relaxed).min(2 * memory)
    }

    pub(super) fn large_bytes(&self) -> u64 {
        self.large_bytes.load(Ordering::Relaxed)
    }

    /// The bytes that a start would have to replay. A Raft entry and the writes that apply it count once.
    pub(super) fn replay_bytes(&self) -> u64 {
        self.inserted_bytes.load(Ordering::Relaxed).max(self.logged_bytes.load(Ordering::Relaxed))
    }
}

fn is_zeros(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

fn decode(stored: &[u8]) -> Option<&[u8]> {
    if is_zeros(stored) { stored.get(1..) } else { Some(stored) }
}

impl Chunk {
    /// Each key, and its record with a checksum. A tombstone is empty.
    pub(super) fn records(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = self.bytes.as_slice();
        self.lengths.iter().map_while(move |lengths| {
            Some((rest.split_off(..lengths.key)?, rest.split_off(..lengths.record)?))
        })
    }

    fn push(&mut self, at: RecordKey<'_>, record: Option<&[u8]>) {
        let start = self.bytes.len();
        push_key(at, &mut self.bytes);
        let key = self.bytes.len() - start;
        if let Some(record) = record {
            seal(record, &mut self.bytes);
        }
        self.lengths.push(Lengths { key, record: self.bytes.len() - start - key });
    }
}

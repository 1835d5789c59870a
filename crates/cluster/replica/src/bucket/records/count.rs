//! Counts the keys that existed when the bucket was opened, piece by piece while the bucket is in use.
//!
//! Reading all records takes long, so a start does not wait for it. Each partition counts from its first position on,
//! under its lock. A change updates the count only at positions that are counted already. A clean shutdown stores the
//! count for the next start, which then reads no records.
//!
//! The same pass shows the engine where its packs are, so their filter is complete, saved and restored with the count.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use slipring_model::{Error, PartitionId, Position, record_name};
use slipring_service::Cell;
use slipring_tasks::lock;

use super::live::{Counts, Live};
use super::scan::{PieceSize, WITHOUT_PAGES};
use super::shards::is_flushed;
use super::verdicts::Headers;
use crate::bucket::{Partition, RecordStore};
use crate::budget::PIECE_RECORDS;
use crate::failure::{is_damage, stored};

/// Bytes of records that one piece counts under its lock.
const PIECE_BYTES: usize = 256 * 1024;

/// Marks a saved count if cells with subkeys may expire. The number of bits is lower.
const CELLS_END: u8 = 0x80;

impl RecordStore {
    /// Whether all keys that existed at the opening of the bucket are counted.
    pub fn is_counted(&self) -> bool {
        self.is_counted.load(Ordering::Acquire)
    }

    /// Whether all keys of a partition, one of `1 << bits`, are counted.
    pub fn counts(&self, partition: PartitionId, bits: u8) -> bool {
        let (start, end) = (partition.start(bits), partition.end(bits));
        let parts = start.partition(self.bits).index()..=end.partition(self.bits).index();
        let parts = self.partitions.get(parts).unwrap_or_default();
        self.is_counted() || parts.iter().all(|part| lock(part).uncounted.is_none_or(|from| from > end))
    }

    /// Whether a partition is known to have no key with a value.
    pub fn has_no_keys(&self, partition: PartitionId) -> bool {
        self.counts(partition, self.bits) && self.live.keys(partition, self.bits) == 0
    }

    /// Counts some keys of a partition. Returns `true` while uncounted keys are left.
    pub fn count_some(&self, partition: PartitionId) -> Result<bool, Error> {
        let end = partition.end(self.bits);
        let mut guard = self.partition(end);
        let Some(from) = guard.uncounted.filter(|_| !guard.is_over) else { return Ok(false) };
        let mut counters = Vec::new();
        let size = PieceSize { records: PIECE_RECORDS, bytes: PIECE_BYTES };
        let flushed_until = self.flushed_until(end);
        let next = self.scan_piece_in(WITHOUT_PAGES, from..=end, size, |position, key, record| {
            let cell = self.decode(position, key, record);
            if record_name::is_of_object(key)
                || cell.as_ref().is_some_and(|cell| is_flushed(flushed_until, key, cell))
            {
                return true;
            }
            // A damaged record counts until it is repaired.
            let worth = cell.as_ref().map_or_else(Counts::of_damaged, Counts::without_digest);
            match record_name::is_cell(key) {
                true => self.live.note_cell(worth),
                false => self.live.note(position, Counts::default(), worth),
            }
            self.live.note_tombstone(position, Counts::default(), worth);
            cell.iter().filter(|_| worth.is_tombstone).for_each(|cell| guard.note_tombstone(position, cell));
            guard.expiries.note(position, key, None, worth.end);
            if record_name::is_cell(key) && cell.is_some_and(|cell| cell.has_exact_sums()) {
                counters.extend(record.map(|record| (key.to_vec(), record.to_vec())));
            }
            true
        })?;
        guard.uncounted = next;
        let mut headers = Headers::default();
        for (name, record) in &counters {
            // A damaged header allows no clearing until it is repaired.
            if let Ok(Some((key, header))) = headers.of(self, name)
                && let (Ok(header), Ok(member)) = (Cell::decode(header), Cell::decode(record))
            {
                guard.quorum.early_sums.note_member(key, &header, &member);
            }
        }
        Ok(next.is_some())
    }

    /// The count for the next start. `None` if the count is incomplete, or if the state of the engine is unknown.
    pub fn saved_count(&self) -> Option<Vec<u8>> {
        let batches = self.engine.batches().filter(|_| self.is_counted())?;
        // Only a new count would find them again.
        if self.partitions.iter().any(|part| !lock(part).quorum.early_sums.is_empty()) {
            return None;
        }
        let bits = self.bits | if self.live.have_cells_ends() { CELLS_END } else { 0 };
        let mut bytes = [batches.to_le_bytes().as_slice(), &[bits]].concat();
        bytes.extend(self.live.numbers().flat_map(u32::to_le_bytes));
        if let Some(packed) = &self.hooks.packed {
            packed.save_filter(&mut bytes);
        }
        // The numbers may include entries that only the table of a shard has.
        self.checkpoint_tables().ok()?;
        (self.engine.batches() == Some(batches)).then_some(bytes)
    }

    /// Uses the count that the last shutdown stored, if it fits the current content of the engine. Returns whether it
    /// does.
    pub fn restore_count(&self, bytes: &[u8]) -> bool {
        let Some((batches, rest)) = bytes.split_first_chunk::<8>() else { return false };
        let Some(([bits], rest)) = rest.split_first_chunk::<1>() else { return false };
        let Some((numbers, filter)) = rest.split_at_checked(4 * Live::len()) else { return false };
        let (numbers, _) = numbers.as_chunks::<4>();
        let is_of_this =
            Some(u64::from_le_bytes(*batches)) == self.engine.batches() && *bits & !CELLS_END == self.bits;
        if !is_of_this
            || !self.hooks.packed.as_ref().map_or(filter.is_empty(), |packed| packed.restore_filter(filter))
        {
            return false;
        }
        let do_cells_end = *bits & CELLS_END != 0;
        self.live.note_cell(Counts { end: do_cells_end.then_some(0), ..Counts::default() });
        self.live.set(numbers.iter().map(|number| u32::from_le_bytes(*number)));
        for (index, part) in self.partitions.iter().enumerate() {
            let mut guard = lock(part);
            guard.uncounted = None;
            // The count has only the number of expiring values. The node reads their keys and times later.
            if do_cells_end || self.live.ending(PartitionId(index as u16), self.bits) > 0 {
                guard.expiries.doubt();
            }
            if self.live.tombstones(PartitionId(index as u16), self.bits) > 0 {
                guard.quorum.tombstones.doubt();
            }
        }
        self.is_counted.store(true, Ordering::Release);
        true
    }

    /// Updates and returns whether every partition is counted.
    pub fn finish_counting(&self) -> bool {
        let is_counted = self.partitions.iter().all(|part| lock(part).uncounted.is_none());
        if is_counted && let Some(packed) = &self.hooks.packed {
            packed.note_all_scanned();
        }
        self.is_counted.store(is_counted, Ordering::Release);
        is_counted
    }

    /// Drops the count and starts again from the first position.
    pub(crate) fn recount(&self) {
        self.recount_within(&(Position(0)..=Position(u64::MAX)));
    }

    /// Counts the partitions of a range again.
    pub fn recount_within(&self, range: &RangeInclusive<Position>) {
        self.is_counted.store(false, Ordering::Release);
        for partition in self.partitions_of(range) {
            let mut guard = self.partition(partition.start(self.bits));
            self.live.clear(partition, self.bits);
            guard.uncounted = Some(partition.start(self.bits));
            guard.expiries.clear();
        }
    }

    /// Whether the engine stores any record of this bucket.
    pub(crate) fn holds_any(&self) -> Result<bool, Error> {
        let mut holds_any = false;
        let all = Position(0)..=Position(u64::MAX);
        let scanned = self.engine.scan(self.id, all, None, &mut |_, _, _| {
            holds_any = true;
            false
        });
        match scanned.map_err(stored) {
            Err(error) if is_damage(&error) => Ok(true),
            scanned => scanned.map(|()| holds_any),
        }
    }

    /// The number of keys with a value at `now_ms` in a partition, one of `1 << bits`.
    ///
    /// `bits` is 1 to 14 and may differ from that of the bucket.
    pub fn live(&self, partition: PartitionId, bits: u8, now_ms: u64) -> u64 {
        self.live.keys(partition, bits).saturating_sub(self.expired(partition, bits, now_ms))
    }

    /// The number of keys as in [`RecordStore::live`] that will expire.
    pub fn ending(&self, partition: PartitionId, bits: u8, now_ms: u64) -> u64 {
        self.live.ending(partition, bits).saturating_sub(self.expired(partition, bits, now_ms))
    }

    /// Counts the keys of a partition that have expired at `now_ms`, and that the node has not removed yet.
    pub(super) fn expired(&self, partition: PartitionId, bits: u8, now_ms: u64) -> u64 {
        let (start, end) = (partition.start(bits), partition.end(bits));
        let parts = start.partition(self.bits).index()..=end.partition(self.bits).index();
        let parts = self.partitions.get(parts).unwrap_or_default();
        parts.iter().map(|part| lock(part).expiries.passed(now_ms, start, end) as u64).sum()
    }

    /// As [`RecordStore::keys_roughly`], in a partition.
    pub fn live_roughly(&self, partition: PartitionId, bits: u8) -> u64 {
        self.live.keys(partition, bits)
    }

    /// The number of keys with a value, including those that have expired a moment ago. Waits for no lock.
    pub fn keys_roughly(&self) -> u64 {
        (0..2).map(|half| self.live.keys(PartitionId(half), 1)).sum()
    }
}

impl Partition {
    /// Notes the change of a record. Only headers count as keys.
    #[inline(always)]
    pub(crate) fn note(&mut self, live: &Live, (at, name): (Position, &[u8]), was: Counts, is: Counts) {
        if was.is_live != is.is_live || was.is_tombstone != is.is_tombstone || was.end.or(is.end).is_some() {
            self.update_counts(live, at, name, was, is);
        }
    }

    fn update_counts(&mut self, live: &Live, at: Position, name: &[u8], was: Counts, is: Counts) {
        let is_counted = self.uncounted.is_none_or(|from| at < from);
        if !record_name::is_key(name) {
            live.note_cell(is);
        } else if is_counted && !was.is_flushed {
            live.note(at, was, is);
        }
        if is_counted {
            live.note_tombstone(at, was, is);
        }
        self.expiries.note(at, name, was.end, is.end);
    }

    /// The position from which a part of this partition, from `start` to `end`, is not counted yet.
    pub(super) fn uncounted_within(&self, start: Position, end: Position) -> Option<Position> {
        self.uncounted.map(|from| from.max(start)).filter(|from| *from <= end)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::{Actor, BucketId, BucketPolicy, Room};
    use slipring_service::{Cells, Context};
    use slipring_storage::faults::FaultyEngine;
    use slipring_storage::{Engine, Error, MemoryEngine, Write};

    use super::*;
    use crate::bucket::{CellAddress, QuorumReplica};

    const KEYS: u64 = 3 * PIECE_RECORDS as u64;
    const BITS: u8 = 2;

    fn open(engine: &Arc<dyn Engine>) -> QuorumReplica {
        let name = "default".parse().expect("a name");
        QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), Arc::clone(engine), BITS)
            .expect("a bucket")
    }

    fn run(bucket: &QuorumReplica, number: u64, change: impl FnOnce(&mut Cells<'_>)) {
        let actor = Actor { assignment: 1, incarnation: 1 };
        let position = Position(number << 54);
        let address = CellAddress {
            position,
            key: b"k",
            actor,
            is_alone: false,
            others: Room::Ample,
            wall_ms: &|| Some(5),
        };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        bucket.execute(&address, context, 1, |_, cells| change(cells)).expect("there is room");
    }

    fn put(bucket: &QuorumReplica, number: u64) {
        run(bucket, number, |cells| cells.put("v", None));
    }

    fn filled() -> Arc<dyn Engine> {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let bucket = open(&engine);
        assert!(bucket.is_counted(), "a new bucket has no keys to count");
        (0..KEYS).for_each(|number| put(&bucket, number));
        engine
    }

    fn live(bucket: &QuorumReplica) -> u64 {
        (0..1 << BITS).map(|partition| bucket.live(PartitionId(partition), BITS, 0)).sum()
    }

    fn count_all(bucket: &QuorumReplica) {
        for partition in (0..1 << bucket.bits()).map(PartitionId) {
            while bucket.count_some(partition).expect("read") {}
        }
        assert!(bucket.finish_counting());
    }

    #[test]
    fn keys_written_or_deleted_during_the_count_count_once() {
        let engine = filled();
        let bucket = open(&engine);
        assert!(!bucket.is_counted() && !bucket.counts(PartitionId(0), BITS));
        // Write and delete on both sides of the position that the count has reached.
        put(&bucket, 0);
        run(&bucket, 1, |cells| cells.remove());
        assert!(bucket.count_some(PartitionId(0)).expect("read"));
        put(&bucket, 1);
        run(&bucket, 2, |cells| cells.remove());
        run(&bucket, KEYS - 1, |cells| cells.remove());
        put(&bucket, KEYS);
        count_all(&bucket);
        assert!(bucket.is_counted() && bucket.counts(PartitionId(0), BITS));
        assert_eq!(live(&bucket), KEYS - 1);
        put(&bucket, KEYS - 1);
        assert_eq!(live(&bucket), KEYS);
    }

    #[test]
    fn split_bucket_continues_the_count_of_the_whole() {
        let bucket = open(&filled());
        assert!(bucket.count_some(PartitionId(0)).expect("read"));
        let cut = bucket.split(BITS + 2);
        assert!(cut.counts(PartitionId(0), 5) && !cut.counts(PartitionId(0), BITS), "32 of 96 are counted");
        count_all(&cut);
        assert_eq!(live(&cut), KEYS);
    }

    #[test]
    fn count_is_restored_only_after_a_clean_shutdown() {
        let engine = filled();
        let bucket = open(&engine);
        assert_eq!(bucket.saved_count(), None, "the count is not complete yet");
        count_all(&bucket);
        let stock = bucket.saved_count().expect("the count is complete");
        let next = open(&engine);
        let mut other = stock.clone();
        if let Some(first) = other.first_mut() {
            *first ^= 1;
        }
        let cut = |bytes: usize| stock.get(..bytes).expect("shorter");
        for wrong in [&other, cut(0), cut(8), cut(9), cut(stock.len() - 1), cut(stock.len() - 4)] {
            assert!(!next.restore_count(wrong) && !next.is_counted());
        }
        assert!(!next.restore_count(&[stock.as_slice(), &[0; 4]].concat()));
        assert!(next.restore_count(&stock) && next.is_counted());
        assert_eq!(live(&next), KEYS);
        run(&next, 7, |cells| cells.remove());
        assert_eq!(live(&next), KEYS - 1);
    }

    #[test]
    fn failed_write_prevents_saving_the_count() {
        let engine = FaultyEngine::new();
        let bucket = open(&(Arc::new(engine.clone()) as Arc<dyn Engine>));
        put(&bucket, 0);
        assert!(bucket.saved_count().is_some());
        engine.fail_with(Some(Error::Full { place: "here".to_owned() }));
        let at = bucket.at(Position(1 << 54), b"k");
        assert!(engine.apply(&[Write { at, record: Some(b"cut short") }]).is_err());
        assert_eq!(bucket.saved_count(), None, "the write may be visible");
        engine.fail_with(None);
        assert!(engine.check_room().expect("it has room") && bucket.saved_count().is_some());
    }

    #[test]
    fn doubtful_count_starts_again() {
        let bucket = open(&filled());
        count_all(&bucket);
        bucket.doubt();
        assert!(!bucket.is_counted());
        run(&bucket, 7, |cells| cells.remove());
        count_all(&bucket);
        assert_eq!(live(&bucket), KEYS - 1);
    }
}

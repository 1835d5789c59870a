//! What readers must know about each shard of a strong bucket, without the lock of its replica: its table, its flush mark, and its totals.
//!
//! Shards split, each at its own moment. So the facts are kept for the smallest shards that a bucket can have, and a larger shard
//! uses those at its start.
//!
//! Invariant: no count includes a key that a flush has ended.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use slipring_model::limits::BUCKET_SHARDS_MAX;
use slipring_model::{Error, Position, record_name};
use slipring_service::Cell;
use slipring_service::keyspace::{ShardRecord, flush_mark};

use super::table::ShardTable;
use crate::bucket::RecordStore;
use crate::failure::{is_damage, stored};

#[derive(Default)]
pub(super) struct ShardFacts {
    /// The number of shards into which the replica of these positions divides the bucket.
    shards: AtomicU8,
    /// The revision of the stored flush mark, or 0. All positions of a shard have it, because each read needs it.
    flushed_until: AtomicU64,
    totals: Mutex<Option<KeyTotals>>,
    /// No key expires before this time, so until then a count need not ask each partition. Its lock precedes theirs.
    first_expiry_ms: Mutex<u64>,
    /// The lower half of a shard inherits it, empty.
    pub(super) table: OnceLock<Arc<ShardTable>>,
}

impl ShardFacts {
    pub(super) fn all(shards: u8) -> Arc<[Self]> {
        (0..BUCKET_SHARDS_MAX).map(|_| Self { shards: AtomicU8::new(shards), ..Self::default() }).collect()
    }

    /// The index of the facts at the start of the shard, if these facts have the index `own`.
    #[inline]
    pub(super) fn first_of_shard(&self, own: usize) -> usize {
        let width = usize::from(BUCKET_SHARDS_MAX) >> self.shards.load(Ordering::Acquire).trailing_zeros();
        own & !(width - 1)
    }
}

/// The numbers of a shard's keys. An expired key counts until its removal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyTotals {
    /// The keys with a value.
    pub keys: u64,
    /// Those that expire.
    pub ending: u64,
}

/// Whether a flush at this revision has ended the value in a record.
#[inline]
pub(crate) fn is_flushed(until: u64, name: &[u8], cell: &Cell<'_>) -> bool {
    until > 0
        && cell.has_value()
        && record_name::is_key(name)
        && cell.context.iter().all(|dot| dot.counter <= until)
}

impl RecordStore {
    /// The keys up to this revision are deleted in the shard with a position, although they may have records. Usually 0.
    #[inline]
    pub fn flushed_until(&self, position: Position) -> u64 {
        self.facts_at(position).map_or(0, |facts| facts.flushed_until.load(Ordering::Acquire))
    }

    /// The totals that the replica has published for the shard with a position, without the keys that have expired at `now_ms`.
    pub fn shard_totals(&self, position: Position, now_ms: u64) -> Option<KeyTotals> {
        let facts = self.facts(position)?;
        let totals = (*facts.totals.lock())?;
        if totals.ending == 0 {
            return Some(totals);
        }
        let shard = self.shard_of(position);
        let mut first_expiry_ms = facts.first_expiry_ms.lock();
        if *first_expiry_ms <= now_ms {
            *first_expiry_ms = self.next_expiry_ms(&shard);
        }
        if now_ms < *first_expiry_ms {
            return Some(totals);
        }
        drop(first_expiry_ms);
        let partitions = self.partitions_of(&shard);
        let expired = partitions.map(|partition| self.expired(partition, self.bits, now_ms)).sum();
        let expired = totals.ending.min(expired);
        Some(KeyTotals { keys: totals.keys.saturating_sub(expired), ending: totals.ending - expired })
    }

    /// Publishes the totals of the shard with a position, or withdraws them.
    pub fn publish_totals(&self, position: Position, totals: Option<KeyTotals>) {
        if let Some(facts) = self.facts(position) {
            *facts.totals.lock() = totals;
        }
    }

    /// Notes that the shard with a position has stored a value with this deadline.
    pub(crate) fn note_deadline(&self, position: Position, at_ms: u64) {
        if let Some(facts) = self.facts(position) {
            let mut first_expiry_ms = facts.first_expiry_ms.lock();
            *first_expiry_ms = at_ms.min(*first_expiry_ms);
        }
    }

    /// Whether all keys in a range of partitions are counted.
    pub fn has_counted(&self, range: &RangeInclusive<Position>) -> bool {
        self.partitions_of(range)
            .all(|partition| self.partition(partition.start(self.bits)).uncounted.is_none())
    }

    /// The totals of a range of partitions, as far as they are counted.
    pub fn counted_totals(&self, range: &RangeInclusive<Position>) -> KeyTotals {
        KeyTotals {
            keys: self.partitions_of(range).map(|partition| self.live.keys(partition, self.bits)).sum(),
            ending: self.partitions_of(range).map(|partition| self.live.ending(partition, self.bits)).sum(),
        }
    }

    /// Stores the cells of a strong bucket apart from its keys from now on.
    ///
    /// # Errors
    /// The format of the directory cannot be raised.
    pub fn divide_spaces(&self) -> Result<(), Error> {
        self.write_back.as_ref().map_or(Ok(()), |engine| engine.behind_tables().divide().map_err(stored))
    }

    /// The table of the shard that begins at a position.
    ///
    /// # Panics
    /// The bucket is not strong.
    pub fn table(&self, shard_start: Position) -> &Arc<ShardTable> {
        self.write_back.as_ref().expect("only a strong bucket has shards").table(shard_start)
    }

    /// Takes a [checkpoint](ShardTable::checkpoint) of each shard.
    ///
    /// # Errors
    /// The engine takes no writes.
    pub fn checkpoint_tables(&self) -> Result<(), Error> {
        let mut tables = self.shards.iter().filter_map(|facts| facts.table.get());
        tables.try_for_each(|table| table.checkpoint()).map_err(stored)
    }

    /// Notes that the replica of a shard opens, in a bucket with `shards` shards, and reads its flush mark.
    ///
    /// # Errors
    /// The engine cannot be read.
    pub fn open_shard(&self, shard: u8, shards: u8) -> Result<(), Error> {
        let range = Position::of_shard(shard, shards);
        if self.shard_of(*range.start()) == range && self.shard_of(*range.end()) == range {
            return Ok(());
        }
        self.publish_totals(*range.start(), None);
        for facts in self.facts_within(&range) {
            facts.shards.store(shards, Ordering::Release);
        }
        self.publish_totals(*range.start(), None);
        self.note_deadline(*range.start(), 0);
        self.load_flush_marks(&range)
    }

    /// The positions of the shard whose replica has the records at a position.
    #[must_use]
    pub fn shard_of(&self, position: Position) -> RangeInclusive<Position> {
        let count = self.facts_at(position).map_or(1, |facts| facts.shards.load(Ordering::Acquire));
        Position::of_shard(position.shard(count), count)
    }

    /// Reads the flush marks that lie in a range.
    pub(crate) fn load_flush_marks(&self, range: &RangeInclusive<Position>) -> Result<(), Error> {
        let starts =
            (0..self.shards.len() as u8).map(|shard| *Position::of_shard(shard, BUCKET_SHARDS_MAX).start());
        for start in starts.filter(|start| self.shard_of(*start).start() == start) {
            let name = flush_mark(start);
            let position = Position::of(&name);
            if range.contains(&position) {
                match self.read(position, &name, &mut |mark| self.note_flush_mark(position, mark)) {
                    // The replica gives up its lead, and fetches the mark.
                    Err(error) if is_damage(&error) => {}
                    read => read?,
                }
            }
        }
        Ok(())
    }

    pub(crate) fn note_flush_mark(&self, position: Position, mark: Option<&[u8]>) {
        let revision = mark.and_then(ShardRecord::decode).map_or(0, |mark| mark.revision);
        for facts in self.facts_within(&self.shard_of(position)) {
            facts.flushed_until.store(revision, Ordering::Release);
        }
    }

    /// Takes all keys of the shard with a position out of the counts.
    pub(crate) fn uncount_shard(&self, position: Position) {
        self.publish_totals(position, Some(KeyTotals::default()));
        for partition in self.partitions_of(&self.shard_of(position)) {
            let mut guard = self.partition(partition.start(self.bits));
            self.live.clear(partition, self.bits);
            guard.uncounted = None;
            guard.expiries.clear();
        }
    }

    /// The facts of the shard with a position.
    fn facts(&self, position: Position) -> Option<&ShardFacts> {
        self.facts_at(*self.shard_of(position).start())
    }

    #[inline]
    fn facts_at(&self, position: Position) -> Option<&ShardFacts> {
        self.shards.get(usize::from(position.shard(BUCKET_SHARDS_MAX)))
    }

    fn facts_within(&self, range: &RangeInclusive<Position>) -> &[ShardFacts] {
        let [first, last] =
            [range.start(), range.end()].map(|position| usize::from(position.shard(BUCKET_SHARDS_MAX)));
        self.shards.get(first..=last).unwrap_or_default()
    }
}

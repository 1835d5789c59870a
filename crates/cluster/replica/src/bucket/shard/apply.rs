//! Brings an entry into the [table](crate::bucket::records::table) of its shard: first it is staged, and once committed, applied.
//!
//! The commands of a leader have made the changes already, so staging only seals them. Any other replica makes them just before it
//! applies the entry, with the same undo log.
//!
//! Invariant: an entry is applied whole or not at all, and its counts change under the locks of their partitions.

use bytes::Bytes;
use slipring_model::{Error, PartitionId, Position, planted};
use slipring_service::keyspace::is_flush_mark;
use slipring_service::keyspace::table::{Name, Version};
use slipring_storage::Write;
use smallvec::SmallVec;

use super::splices::{Fetching, SpliceResolver};
use crate::bucket::changes::{self, Changed, SpliceNames};
use crate::bucket::records::live::Effect;
use crate::bucket::records::store::{Held, Sorted};
use crate::bucket::records::table::{CountedChange, ShardTable, StagedEntry, TableUsage};
use crate::bucket::{Refusal, ShardState};
use crate::failure::stored;

/// A committed entry.
#[derive(Clone, Copy)]
pub struct Committed<'e> {
    /// The encoded changes of the entry.
    pub changes: &'e Bytes,
    /// The state of the replica's records before the entry.
    pub fetching: &'e Fetching,
    /// The writes to the log that the engine must get together with the entry's records.
    pub notes: &'e [Write<'e>],
}

impl StagedEntry {
    /// Describes an entry whose changes are already in the table. `positions` is empty, or yields the position of each change besides the
    /// blanks.
    pub(super) fn of_leader(changes: &Bytes, mut positions: impl Iterator<Item = Position>) -> Self {
        let mut entry = Self { changes: changes.clone(), ..Self::default() };
        let mut names = SpliceNames::default();
        for change in changes::each(changes).filter(|change| !change.is_blank()) {
            let position = positions.next();
            if change.is_splice() {
                entry.note(position, &names.complete(&change), &change);
            } else {
                entry.note(position, change.name, &change);
            }
        }
        entry
    }

    #[inline]
    fn note(&mut self, position: Option<Position>, name: &[u8], change: &Changed<'_>) {
        let position = || position.unwrap_or_else(|| Position::of(name));
        let Changed { was, is, record, .. } = *change;
        self.count += 1;
        if was.is_live != is.is_live || was.end != is.end {
            self.counted.push(CountedChange {
                position: position(),
                name: name.into(),
                effect: Effect { was, is },
            });
        }
        if is_flush_mark(name) {
            self.flush_mark = Some((position(), record.map(|record| self.changes.slice_ref(record))));
        }
        if change.begins_flush() {
            // The flush also deletes the keys that this entry has written so far.
            self.counted.clear();
            self.begins_flush = true;
        }
    }
}

impl ShardState {
    /// Applies the next entry of the shard with this table. Returns the table's memory use.
    ///
    /// If this replica has staged other changes as a leader, this entry supersedes them, and they are dropped.
    ///
    /// # Errors
    /// `Stale`: the bucket was split, so the next view has its successor. Otherwise, the base of a splice cannot be read. Either way,
    /// nothing is applied.
    pub fn apply(&self, table: &ShardTable, committed: Committed<'_>) -> Result<TableUsage, Refusal> {
        let Committed { changes, fetching, notes } = committed;
        // Planted bug: the log notes an entry as applied, and drops earlier ones, before a checkpoint has their records.
        if planted("CutLogBeforeCheckpoint") {
            table.engine().apply_unlogged(notes).map_err(stored)?;
        }
        let own = table.log().take_staged(changes);
        if let Some(entry) = own {
            return self.commit(table, &entry, notes).inspect_err(|_| table.log().staged.push_front(entry));
        }
        if changes::each(changes).next().is_none() {
            return self.commit(table, &StagedEntry::default(), notes);
        }
        table.unstage();
        let staged = self.stage(table, changes, fetching).map_err(Refusal::from);
        // A fetch may replace the records before the next attempt.
        staged.and_then(|entry| self.commit(table, &entry, notes)).inspect_err(|_| table.unstage())
    }

    /// Makes the changes of another replica's entry. After an error, the caller must undo them.
    fn stage(&self, table: &ShardTable, changes: &Bytes, fetching: &Fetching) -> Result<StagedEntry, Error> {
        let mut entry =
            StagedEntry { changes: changes.clone(), bytes: changes.len(), ..StagedEntry::default() };
        let mut names = SpliceNames::default();
        let mut resolver = SpliceResolver::new(self, table.engine(), fetching);
        let mut rows = table.rows();
        for change in changes::each(changes).filter(|change| !change.is_blank()) {
            if change.is_splice() {
                let name = names.complete(&change);
                let position = Position::of(&name);
                if resolver.apply(&mut rows, position, &name, change.record.unwrap_or_default())? {
                    entry.note(Some(position), &name, &change);
                }
            } else {
                let position = Position::of(change.name);
                let record = change.record.map(|record| changes.slice_ref(record));
                rows.put(position, change.name, record.map_or(Version::Absent, Version::Record));
                entry.note(Some(position), change.name, &change);
            }
        }
        entry.steps = rows.seal();
        Ok(entry)
    }

    fn commit(
        &self,
        table: &ShardTable,
        entry: &StagedEntry,
        notes: &[Write<'_>],
    ) -> Result<TableUsage, Refusal> {
        if let Some((position, mark)) = entry.flush_mark.as_ref().filter(|_| entry.begins_flush) {
            self.note_flush_mark(*position, mark.as_deref());
            self.uncount_shard(*position);
        }
        // The orders belong to one set of partitions, so even an entry without counts must notice the end of that set.
        let positions = entry.counted.iter().map(|change| change.position);
        let mut held = self.lock_partitions(positions.chain([table.start()]))?;
        let has_orders = !self.orders.is_empty();
        let mut ordered = Vec::<(Position, Name, Version)>::new();
        let mut log = table.log();
        let mut rows = table.rows();
        log.commit(&mut rows, entry, notes, |position, name, newest| {
            self.large.note(position, newest.bytes());
            // A conversion scans only after it has begun to capture, and its scan needs the lock of the table.
            self.capture.note(&[Write { at: self.at(position, name), record: None }], 1);
            if has_orders {
                // The orders of a leader follow its latest proposal.
                ordered.push((position, name.into(), newest.clone()));
            }
        });
        let usage = log.usage(&rows);
        drop(rows);
        drop(log);
        for CountedChange { position, name, effect } in &entry.counted {
            let partition = held.partition(position.partition(self.bits));
            partition.note(&self.live, (*position, name), effect.was, effect.is);
        }
        drop(held);
        for (position, name, version) in &ordered {
            let record = version.record();
            let write = Write { at: self.at(*position, name), record: record.as_deref() };
            self.note_in_indexes(&mut self.partition(*position), &write);
        }
        if let Some(at_ms) = entry.counted.iter().filter_map(|change| change.effect.is.end).min() {
            self.note_deadline(table.start(), at_ms);
        }
        // A scan needs the mark until the last flushed key is gone.
        if let Some((position, mark)) = &entry.flush_mark {
            self.note_flush_mark(*position, mark.as_deref());
        }
        Ok(usage)
    }

    /// Locks the partitions of some positions.
    pub(super) fn lock_partitions(
        &self,
        positions: impl Iterator<Item = Position>,
    ) -> Result<Sorted<'_>, Refusal> {
        let mut ids: SmallVec<PartitionId, 16> =
            positions.map(|position| position.partition(self.bits)).collect();
        ids.sort_unstable();
        ids.dedup();
        // Other users of a strong bucket lock one partition at a time, so no deadlock is possible.
        let held = Sorted(ids.into_iter().map(|id| (id, self.partition(id.start(self.bits)))).collect());
        if held.0.iter().any(|(_, partition)| partition.is_over) { Err(Refusal::Stale) } else { Ok(held) }
    }
}

#[cfg(test)]
mod tests;

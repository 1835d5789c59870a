//! The table of a shard: the records and pages that its entries have changed since the last checkpoint.
//!
//! ```text
//!  entry ──stage──► staged ──commit──► applied ──checkpoint──► engine
//!                     │                   │
//!            the leader's proposals   every reader
//! ```
//!
//! A page that many entries change reaches the engine once. The table also keeps the notes of the log that belong to its applied
//! records, so any thread may take a checkpoint, without the lock of the replica.
//!
//! Invariant: a checkpoint is one batch with the state after a committed entry, and with the notes of exactly that entry.

mod rows;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use slipring_model::{BucketId, Position, planted};
use slipring_storage::{Engine, Error, RecordKey, SpacedEngine, Write};
use slipring_tasks::{lock, run_for};

use super::live::Effect;
pub(crate) use rows::{Name, Rows, Version};

/// A checkpoint holds up its shard. Keys, unlike pages, seldom change twice before it, so more of them would gain nothing.
const KEYS_MAX: usize = 2048;

/// The changed records of one shard on this node.
pub struct ShardTable {
    bucket: BucketId,
    /// The first position of its shard.
    start: Position,
    engine: Arc<SpacedEngine>,
    /// The locks of partitions precede this one.
    state: Mutex<TableState>,
}

#[derive(Default)]
pub(crate) struct TableState {
    pub(crate) rows: Rows,
    /// The entries of the staged versions, oldest first.
    pub(crate) staged: VecDeque<StagedEntry>,
    notes: LogNotes,
    unstored: Unstored,
}

/// An entry that is not applied, and all that its commit must do besides changing rows.
#[derive(Default)]
pub(crate) struct StagedEntry {
    pub(crate) changes: Bytes,
    /// The number of its versions.
    pub(crate) versions: usize,
    /// The changes that affect the count of keys, or a deadline.
    pub(crate) counted: Vec<CountedChange>,
    /// Its last change of the flush mark.
    pub(crate) flush_mark: Option<(Position, Option<Bytes>)>,
    /// Whether it ends all keys before its first counted change.
    pub(crate) begins_flush: bool,
}

pub(crate) struct CountedChange {
    pub(crate) position: Position,
    pub(crate) name: Name,
    pub(crate) effect: Effect,
}

/// The applied entries since the last checkpoint. A start would have to replay them.
#[derive(Clone, Copy, Default)]
struct Unstored {
    entries: usize,
    changes: usize,
    /// The rows share the memory of these entries.
    bytes: usize,
}

/// The writes to the log that must not precede the applied records.
#[derive(Default)]
struct LogNotes {
    /// The latest version of a few records, such as the applied index.
    records: Vec<LogNote>,
    removed_entries: Vec<(BucketId, Position)>,
}

struct LogNote {
    bucket: BucketId,
    position: Position,
    key: Name,
    record: Vec<u8>,
}

/// The memory of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableUsage {
    /// The bytes that a checkpoint frees.
    pub applied_bytes: usize,
    /// The bytes of the staged versions, besides their entries.
    pub staged_bytes: usize,
    keys: usize,
}

impl TableUsage {
    /// Whether a table with this limit needs a checkpoint.
    #[must_use]
    pub fn exceeds(self, bytes_max: usize) -> bool {
        self.applied_bytes > bytes_max || self.keys >= KEYS_MAX
    }
}

impl ShardTable {
    pub(super) fn new(bucket: BucketId, start: Position, engine: Arc<SpacedEngine>) -> Self {
        Self { bucket, start, engine, state: Mutex::default() }
    }

    /// Writes each applied record to the engine, in one unlogged batch with the notes of the log. Staged versions stay.
    ///
    /// # Errors
    /// The engine takes no writes. The table keeps everything, so readers miss nothing.
    pub fn checkpoint(&self) -> Result<(), Error> {
        let state = &mut *self.lock();
        if state.unstored.entries == 0 {
            return Ok(());
        }
        let at = |position, key| RecordKey { bucket: self.bucket, position, key };
        let mut writes = Vec::with_capacity(state.rows.len() + state.notes.len());
        for (position, name, record) in state.rows.applied() {
            writes.push(Write { at: at(position, name), record });
        }
        // Planted bug: a checkpoint leaves the applied index of the log behind its records.
        if !planted("CheckpointWithoutIndex") {
            writes.extend(state.notes.writes());
        }
        run_for(state.rows.applied_bytes(), || self.engine.apply_unlogged(&writes))?;
        self.engine.count_replay(state.unstored.entries, state.unstored.changes);
        state.rows.forget_applied();
        state.notes.clear();
        state.unstored = Unstored::default();
        Ok(())
    }

    /// Whether an entry was applied since the last checkpoint.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        self.lock().unstored.entries > 0
    }

    /// Drops all staged versions, because their entries may never be committed.
    pub fn unstage(&self) {
        // Planted bug: a leader that steps down keeps the versions of its entries in flight.
        if !planted("KeepStagedVersions") {
            self.lock().unstage();
        }
    }

    /// Frees the room for further rows if the table is empty. No budget counts that room.
    pub fn shrink(&self) {
        let state = &mut *self.lock();
        if state.unstored.entries == 0 && state.staged.is_empty() {
            *state = TableState::default();
        }
    }

    /// Its memory now.
    #[must_use]
    pub fn usage(&self) -> TableUsage {
        self.lock().usage()
    }

    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, TableState> {
        lock(&self.state)
    }

    #[inline]
    pub(crate) fn start(&self) -> Position {
        self.start
    }

    /// The engine behind the table.
    #[inline]
    pub(crate) fn engine(&self) -> &dyn Engine {
        self.engine.as_ref()
    }
}

impl TableState {
    /// Takes the oldest staged entry, if it has these very changes. Equal bytes of another entry do not count.
    #[inline]
    pub(crate) fn take_staged(&mut self, changes: &[u8]) -> Option<StagedEntry> {
        self.staged.pop_front_if(|entry| std::ptr::eq(&entry.changes[..], changes))
    }

    /// Applies the versions of an entry that has left `staged`, and shows each to `visit`.
    #[inline]
    pub(crate) fn commit(
        &mut self,
        entry: &StagedEntry,
        notes: &[Write<'_>],
        mut visit: impl FnMut(Version<'_>),
    ) {
        for _ in 0..entry.versions {
            visit(self.rows.commit_first());
        }
        notes.iter().for_each(|note| self.notes.add(note));
        self.unstored.entries += 1;
        self.unstored.changes += entry.versions;
        self.unstored.bytes += entry.changes.len();
    }

    pub(crate) fn unstage(&mut self) {
        self.staged.clear();
        self.rows.unstage();
    }

    #[inline]
    pub(crate) fn usage(&self) -> TableUsage {
        TableUsage {
            applied_bytes: self.rows.applied_bytes() + self.unstored.bytes + self.notes.bytes(),
            staged_bytes: self.rows.staged_bytes(),
            keys: self.rows.applied_keys(),
        }
    }
}

impl LogNotes {
    fn add(&mut self, &Write { at, record }: &Write<'_>) {
        let RecordKey { bucket, position, key } = at;
        let Some(record) = record else {
            assert!(at.is_raft_entry(), "the log removes only entries");
            return self.removed_entries.push((bucket, position));
        };
        match self.records.iter_mut().find(|note| note.at() == at) {
            Some(note) => record.clone_into(&mut note.record),
            None => self.records.push(LogNote { bucket, position, key: key.into(), record: record.to_vec() }),
        }
    }

    fn writes(&self) -> impl Iterator<Item = Write<'_>> {
        let removal =
            |&(bucket, position)| Write { at: RecordKey { bucket, position, key: &[] }, record: None };
        let records = self.records.iter().map(|note| Write { at: note.at(), record: Some(&note.record) });
        self.removed_entries.iter().map(removal).chain(records)
    }

    fn len(&self) -> usize {
        self.records.len() + self.removed_entries.len()
    }

    fn bytes(&self) -> usize {
        size_of_val(self.removed_entries.as_slice())
    }

    fn clear(&mut self) {
        self.records.clear();
        self.removed_entries.clear();
    }
}

impl LogNote {
    fn at(&self) -> RecordKey<'_> {
        RecordKey { bucket: self.bucket, position: self.position, key: &self.key }
    }
}

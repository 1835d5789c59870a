//! Merges of the store's tables, each only if the disk has room for its result.
//!
//! A merge needs the room of its result until it removes the merged tables. So the files are small against the reserve, and
//! the disk keeps room for the one merge that all others wait for: that of the first level.
//!
//! Invariant: one thread at a time changes the store, so a strategy chooses the same tables when it is asked again.

use std::sync::Arc;

use fjall::{AbstractTree, AnyTree};
use lsm_tree::compaction::{Choice, CompactionStrategy, Leveled, MoveDown};
use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, Result, SeqNo, Table};
use slipring_tasks::warn_limited;

use super::levels::{BLOCK_BYTES, LAST, Levels, Run, index_bytes, is_compressed};
use super::sizes::Sizes;
use super::store::COUNT_KEY;
use crate::disk_space::DiskSpace;

/// With so many tables in its first level, the store gets no further one.
const UNMERGED_MAX: u64 = 12;
/// The disk is tight if it has no room for so many more tables. The store then gets a table only when no merge is due.
const TIGHT_TABLES: u64 = 8;
/// On a tight disk, a merge of the first level cuts the top into so many files.
const TIGHT_TOP_FILES: usize = 12;
/// The log may grow by so many tables during a merge.
const LOG_TABLES: u64 = 2;
/// The bytes that a record takes in a table besides its key and its value, at most.
const RECORD_BYTES: u64 = 16;
/// The store compresses from this level on, counted from the top.
const COMPRESSING_LEVEL: u8 = 2;
const COMPRESSION_MAX: u64 = 256;

/// The tree of the store, and its disk.
pub(super) struct Merges<'s> {
    pub(super) tree: &'s AnyTree,
    pub(super) space: &'s DiskSpace,
    pub(super) sizes: Sizes,
}

impl Merges<'_> {
    pub(super) fn levels(&self) -> Levels {
        Levels::of(self.tree, self.sizes)
    }

    /// Tells the disk which room the next merge of the first level needs.
    pub(super) fn keep_room(&self) {
        let levels = self.levels();
        let bytes = levels.first_merge_bytes() + 2 * LOG_TABLES * self.sizes.table;
        self.space.set_needed(levels.with_indexes(bytes));
    }

    /// Whether due merges must run before the store gets another table.
    pub(super) fn is_behind(&self) -> bool {
        let levels = self.levels();
        levels.level(0).iter().flatten().count() as u64 >= UNMERGED_MAX
            || levels.bytes(0) >= UNMERGED_MAX * self.sizes.table
            || levels.is_top_heavy()
            || self.is_tight(&levels)
    }

    fn is_tight(&self, levels: &Levels) -> bool {
        !self.space.has_room(levels.with_indexes(TIGHT_TABLES * self.sizes.table))
    }

    /// Runs the next merge. Returns `false` if none is due, or none has room.
    pub(super) fn next(&self) -> Result<bool> {
        let levels = self.levels();
        if let Some((from, to)) = levels.due_move() {
            return self.move_level(from, to).map(|()| true);
        }
        let is_top_heavy = levels.is_top_heavy();
        if is_top_heavy && levels.can_sink() && self.run(levels.lowest())? {
            return Ok(true);
        }
        if self.run(levels.usual())? {
            return Ok(true);
        }
        // On a full disk, each further table takes room from the merge of the first level, and also adds to its result.
        let is_urgent = !self.space.has_room(0) && !levels.level(0).is_empty();
        if !(is_top_heavy || is_urgent || levels.is_first_due()) {
            return Ok(false);
        }
        Ok(self.merge_first_level()? || is_urgent && levels.can_sink() && self.run(levels.lowest())?)
    }

    /// Merges the first level at any size. Returns `false` if it is empty, or the disk lacks the room.
    ///
    /// Tombstones disappear only by sinking, and a file sinks by rewriting all files below it. So a tight disk needs
    /// small files in the top. The library writes at most as many as it finds in the first level, so this adds tiny
    /// tables there. Each holds a copy of the newest batch number, and so changes nothing, also after a crash.
    pub(super) fn merge_first_level(&self) -> Result<bool> {
        let levels = self.levels();
        if levels.level(0).is_empty() || !self.is_tight(&levels) || !levels.is_top_filling() {
            return self.run(levels.first());
        }
        if !self.prepare(&levels.first())? {
            return Ok(false);
        }
        if let Some(batch_number) = self.tree.get(COUNT_KEY, SeqNo::MAX)? {
            for _ in levels.level(0).len()..TIGHT_TOP_FILES {
                let mut ingestion = self.tree.ingestion()?;
                ingestion.write(COUNT_KEY, batch_number.clone())?;
                ingestion.finish()?;
            }
        }
        self.run(self.levels().first_into_small_files())
    }

    /// Merges all tables, so that only the newest record of each key is left. Does nothing without room.
    pub(super) fn all(&self) -> Result<()> {
        let levels = self.levels();
        let runs: Vec<Run> = levels.above(LAST + 1).cloned().collect();
        if self.borrow_room(&runs, true, true)? {
            self.tree.major_compact(levels.last_file_bytes(), SeqNo::MAX)?;
        }
        Ok(())
    }

    /// Moves a level with one run to an empty level. No level between the two may have tables with other content for its keys.
    pub(super) fn move_level(&self, from: u8, to: u8) -> Result<()> {
        self.tree.compact(Arc::new(MoveDown(from, to)), SeqNo::MAX)
    }

    /// Runs the merge that a strategy chooses. Returns `false` if it chooses none, or one without room.
    pub(super) fn run(&self, strategy: Leveled) -> Result<bool> {
        let is_possible = self.prepare(&strategy)?;
        if is_possible {
            // Readers have snapshots with tables of their own, so no merge has to keep an old record for them.
            self.tree.compact(Arc::new(strategy), SeqNo::MAX)?;
        }
        Ok(is_possible)
    }

    /// Borrows the room for the merge that a strategy chooses. Returns `false` as [`Self::run`] does.
    fn prepare(&self, strategy: &Leveled) -> Result<bool> {
        #[allow(clippy::default_trait_access, reason = "the library exports no name for this type")]
        let choice =
            strategy.choose(&self.tree.current_version(), self.tree.tree_config(), &Default::default());
        Ok(match choice {
            Choice::DoNothing => false,
            Choice::Move(_) | Choice::Drop(_) => true,
            Choice::Merge(input) => {
                let chosen =
                    |run: &Run| run.iter().filter(|at| input.table_ids.contains(&at.id())).cloned().collect();
                let runs: Vec<Run> = self.levels().above(LAST + 1).map(chosen).collect();
                self.borrow_room(&runs, input.dest_level == LAST, input.canonical_level >= COMPRESSING_LEVEL)?
            }
        })
    }

    /// The bytes that a merge may write.
    pub(super) fn room(&self) -> u64 {
        self.space.free().saturating_sub(LOG_TABLES * self.sizes.table)
    }

    /// Borrows the room for the result of a merge. Returns `false` if the disk lacks it.
    fn borrow_room(&self, runs: &[Run], drops_removals: bool, compresses: bool) -> Result<bool> {
        let written = |table: &Table| match !compresses && is_compressed(table) {
            true => table.metadata.file_size * COMPRESSION_MAX,
            false => rewritten_bytes(table),
        };
        let (mut bytes, room) = (runs.iter().flatten().map(written).sum::<u64>(), self.room());
        if bytes > room {
            // The result is smaller if the tables replace or remove each other's records.
            bytes = 0;
            for record in newest(runs) {
                let record = record?;
                bytes += if drops_removals && record.is_tombstone() { 0 } else { bytes_of(&record) };
                if bytes > room {
                    warn_limited!(room, "a merge of stored files waits for room; delete data, or add space");
                    return Ok(false);
                }
            }
        }
        self.space.lend(bytes);
        Ok(true)
    }
}

/// The most bytes of a new file with the records of a table, at the same compression.
pub(super) fn rewritten_bytes(table: &Table) -> u64 {
    table.metadata.file_size + index_bytes(table).max(table.metadata.file_size / 16)
}

/// The bytes of a record in a table that is not compressed, with its share of the indexes.
pub(super) fn bytes_of(record: &InternalValue) -> u64 {
    let key = record.key.user_key.len() as u64;
    let bytes = key + record.value.len() as u64 + RECORD_BYTES;
    // An index repeats the last key of each block, and has an index of its own.
    let index = key * bytes.min(BLOCK_BYTES) / BLOCK_BYTES;
    bytes + index + key * index.min(BLOCK_BYTES) / BLOCK_BYTES
}

/// The newest record of each key in some runs. Each run has one open file at a time.
pub(super) fn newest(runs: &[Run]) -> impl Iterator<Item = Result<InternalValue>> {
    let records = |table: &Table| {
        let (records, error) = table.scan().map_or_else(|error| (None, Some(error)), |all| (Some(all), None));
        records.into_iter().flatten().chain(error.map(Err))
    };
    let mut last = None;
    Merger::new(runs.iter().map(|run| run.iter().flat_map(records)).collect()).filter(move |record| {
        let Ok(InternalValue { key, .. }) = record else { return true };
        last.replace(key.user_key.clone()).as_ref() != Some(&key.user_key)
    })
}

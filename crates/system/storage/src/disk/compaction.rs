//! Size-tiered compaction: merges neighbouring runs into the oldest of them, one output table at a time.
//!
//! Each step moves the lowest keys of its inputs into a new table, and trims the inputs to the remaining keys. So a compaction
//! of any size needs the room of a few tables, and flushes and smaller compactions run between its steps.
//!
//! Invariant: every step leaves a complete version. A restart forgets only the plan, and loses no work.
//! Source: universal compaction in RocksDB, and incremental compaction in ScyllaDB.

use std::ops::RangeInclusive;

use lsm_tree::{CompressionType, Result};
use slipring_tasks::warn_limited;

use super::sizes::Sizes;
use super::sstable::{Entries, Entry, Sstable, TableFolder};
use super::version::{Merge, Run, Version};

/// The number of runs of similar size from which they are merged.
const RUNS_MIN: usize = 4;
/// A store with fewer runs lets them wait for a compaction of all runs that is near.
const WAITING_RUNS_MAX: usize = 8;
/// The most inputs of one compaction. Each has an open file.
const RUNS_MAX: usize = 16;
/// A run is merged with the newer ones if it has at most this percentage of their size.
const SIMILAR_PERCENT: u64 = 125;
/// A compaction must process this many bytes for each byte that is flushed meanwhile.
const PACE: u64 = 4;
/// A step ends after it has read this many times the size of a table, even if it has dropped most entries.
const STEP_TABLES: u64 = 8;

/// The compactions in progress. Each later one has newer runs.
#[derive(Default)]
pub(super) struct Compactions(Vec<Compaction>);

struct Compaction {
    run_ids: RangeInclusive<u64>,
    consumed_bytes: u64,
}

impl Compactions {
    /// Drops the finished compactions, and begins the one that is due.
    pub(super) fn plan(&mut self, version: &Version, sizes: Sizes) {
        self.0.retain(|compaction| !compaction.is_finished(version));
        let upper_bytes: u64 = version.runs.iter().skip(1).map(Run::bytes).sum();
        let upper_bytes_max = sizes.upper_runs(version.base_bytes());
        if self.0.is_empty() && upper_bytes > upper_bytes_max {
            return self.begin(&version.runs);
        }
        let idle = self.0.last().map_or(&version.runs[..], |busy| version.newer_than(*busy.run_ids.end()));
        // Tiny runs count as equal, so that few of them exist.
        let mut newer_bytes = sizes.table(0) / RUNS_MAX as u64;
        let mut count = 0;
        for (index, run) in idle.iter().rev().enumerate() {
            if run.bytes() * 100 <= newer_bytes * SIMILAR_PERCENT {
                count = index + 1;
            }
            newer_bytes += run.bytes();
        }
        let similar = idle.split_at(idle.len() - count).1;
        // The compaction of all runs would rewrite the output before as many bytes are flushed again.
        let is_short_lived = upper_bytes + similar.iter().map(Run::bytes).sum::<u64>() > upper_bytes_max;
        if count >= RUNS_MIN && (!is_short_lived || version.runs.len() >= WAITING_RUNS_MAX) {
            self.begin(similar);
        }
    }

    /// Begins a compaction of all runs, which leaves only the newest value of each key.
    pub(super) fn plan_full(&mut self, version: &Version) {
        self.0.clear();
        self.begin(&version.runs);
    }

    fn begin(&mut self, runs: &[Run]) {
        if let [oldest, .., newest] = runs.split_at(runs.len().saturating_sub(RUNS_MAX)).1 {
            self.0.push(Compaction { run_ids: oldest.id..=newest.id, consumed_bytes: 0 });
        }
    }

    /// Whether a compaction must catch up before the next flush.
    pub(super) fn is_behind(&self, version: &Version) -> bool {
        self.0.iter().any(|compaction| compaction.is_behind(version))
    }

    /// Runs a step, and returns the next version. Returns `None` if no compaction has work that fits into `room` bytes.
    /// [`Self::plan`] must have seen `version`.
    pub(super) fn step(
        &mut self,
        version: &Version,
        folder: &TableFolder,
        table_bytes: u64,
        room: u64,
    ) -> Result<Option<Version>> {
        let possible = self.0.iter_mut().filter(|compaction| {
            let fits = compaction.needed_room(version, table_bytes) <= room;
            if !fits {
                warn_limited!(room, "a merge of stored files waits for room; delete data, or add space");
            }
            fits
        });
        // Among equals the last one wins: it is the smallest, and so reduces the number of runs soonest.
        let next = possible.max_by_key(|compaction| compaction.is_behind(version));
        next.map(|compaction| compaction.step(version, folder, table_bytes)).transpose()
    }
}

/// The free space that a compaction of some runs needs: for its output, and for one partly merged table of each run.
pub(super) fn headroom(runs: &[Run], table_bytes: u64) -> u64 {
    let partly_merged: u64 = runs.iter().map(largest_table).sum();
    (table_bytes + partly_merged).min(runs.iter().map(Run::bytes).sum())
}

/// The most bytes that one step writes. The last value of its table may be as large as any input table.
pub(super) fn step_bytes(runs: &[Run], table_bytes: u64) -> u64 {
    headroom(runs, table_bytes).min(table_bytes + runs.iter().map(largest_table).max().unwrap_or(0))
}

fn largest_table(run: &Run) -> u64 {
    run.tables.iter().map(Sstable::disk_bytes).max().unwrap_or(0)
}

impl Compaction {
    fn inputs<'v>(&self, version: &'v Version) -> &'v [Run] {
        let older = version.older_than(*self.run_ids.start()).len();
        version.older_than(self.run_ids.end() + 1).split_at(older).1
    }

    fn is_finished(&self, version: &Version) -> bool {
        match self.inputs(version) {
            [] => true,
            [target] => !target.tables.iter().any(Sstable::is_trimmed),
            _ => false,
        }
    }

    fn is_behind(&self, version: &Version) -> bool {
        let flushed_bytes: u64 = version.newer_than(*self.run_ids.end()).iter().map(Run::bytes).sum();
        self.consumed_bytes < PACE * flushed_bytes
    }

    fn needed_room(&self, version: &Version, table_bytes: u64) -> u64 {
        if self.consumed_bytes == 0 {
            headroom(self.inputs(version), table_bytes)
        } else {
            step_bytes(self.inputs(version), table_bytes)
        }
    }

    fn step(&mut self, version: &Version, folder: &TableFolder, table_bytes: u64) -> Result<Version> {
        let runs = self.inputs(version);
        let (target, upper) = runs.split_first().expect("a finished compaction gets no step");
        let is_base = version.older_than(target.id).is_empty();
        let lowest = upper.iter().filter_map(|run| run.tables.first()).map(|table| &table.first).min();
        let is_done = |table: &&Sstable| !table.is_trimmed() && lowest.is_none_or(|key| table.last() < key);
        let (done, rest) = target.tables.split_at(target.tables.iter().take_while(is_done).count());

        let inputs = [rest].into_iter().chain(upper.iter().map(|run| &run.tables[..]));
        let mut merge = Merge::new(
            inputs.map(|tables| -> Entries<'_> { Box::new(tables.iter().flat_map(Sstable::read_all)) }),
        )?;
        // Upper runs are rewritten soon, so they are not compressed. But no output may be larger than its inputs.
        let is_compressed = |table: &Sstable| table.compression() != CompressionType::None;
        let compresses = is_base || runs.iter().flat_map(|run| &run.tables).any(is_compressed);
        let mut output =
            folder.create(if compresses { CompressionType::Lz4 } else { CompressionType::None })?;
        while let Some(entry) = merge.pop()? {
            // No run is older than the base, so a tombstone there would shadow nothing.
            if !(is_base && entry.is_tombstone()) {
                output.copy(entry)?;
            }
            let is_full = output.bytes >= table_bytes || merge.consumed_bytes >= STEP_TABLES * table_bytes;
            if is_full || can_skip_next_table(&merge, table_bytes) {
                break;
            }
        }
        let mut output = output.finish()?;
        self.consumed_bytes += merge.consumed_bytes;

        let mut next = version.clone();
        let changed = next.runs.iter_mut().filter(|run| self.run_ids.contains(&run.id));
        for (run, head) in changed.zip(merge.heads()) {
            trim(run, head);
            if run.id == target.id {
                run.tables.splice(..0, done.iter().cloned().chain(output.take()));
            }
        }
        Ok(next)
    }
}

/// Whether the target continues with a whole table in whose range the upper runs have no key. Small tables are merged anyway.
fn can_skip_next_table(merge: &Merge<'_>, table_bytes: u64) -> bool {
    let mut heads = merge.heads();
    let Some(next) = heads.next().flatten() else { return false };
    *next.key() == next.table.first
        && !next.table.is_trimmed()
        && next.table.bytes() >= table_bytes / 2
        && heads.flatten().all(|upper| upper.key() > next.table.last())
}

/// Removes all entries before `head` from a run.
fn trim(run: &mut Run, head: Option<&Entry<'_>>) {
    let Some(head) = head else { return run.tables.clear() };
    run.tables.retain(|table| table.last() >= head.key());
    if let Some(table) = run.tables.first_mut() {
        table.first = head.key().clone();
    }
}

//! Gives back the space of deleted records, one table at a time.
//!
//! Tombstones are small, so they hardly trigger compactions. The purge rewrites a single table without the entries that newer
//! runs shadow, and without the tombstones that shadow nothing. It needs at most the room of that table, so it works on a full disk.
//!
//! Invariant: a purge changes the result of no read, also after a crash. So it ignores the memtables.

use lsm_tree::{Result, Slice};
use slipring_tasks::warn_limited;

use super::sstable::{Entry, Sstable, TableFolder};
use super::version::{Merge, Run, Version, lookup};

/// A table is purged if that frees its size divided by this.
const FREED_SHARE: u64 = 8;
const THOROUGH_FREED_SHARE: u64 = 128;
/// Positions are hashes, so the first entries of a table are a sample.
const SAMPLE_ENTRIES: usize = 128;

/// One pass over all tables. It begins with the oldest run, whose purge makes the tombstones of newer runs needless.
#[derive(Default)]
pub(super) struct Purge {
    /// The current run, and the last key of its tables that are done.
    run_id: u64,
    after: Option<Slice>,
    /// For a disk with little room: the pass reads all entries, and purges tables with little garbage.
    pub(super) is_thorough: bool,
    pub(super) purged_tables: u64,
}

/// A table between the runs that decide which of its entries count.
pub(super) struct Candidate<'v> {
    pub(super) table: &'v Sstable,
    older: &'v [Run],
    newer: &'v [Run],
}

#[derive(PartialEq, Eq)]
enum Liveness {
    Live,
    /// Replaced by a value of similar size. Such writes trigger compactions by themselves.
    Overwritten,
    /// Includes a value that a much shorter one has replaced, because the tombstones of a cluster are short values.
    Deleted,
}

/// The bytes of some entries of a table.
#[derive(Default)]
struct Survey {
    live: u64,
    overwritten: u64,
    deleted: u64,
}

impl Purge {
    pub(super) fn new(is_thorough: bool) -> Self {
        Self { is_thorough, ..Self::default() }
    }

    /// Advances to the next table. Returns `None` at the end of the pass.
    pub(super) fn advance<'v>(&mut self, version: &'v Version) -> Option<Candidate<'v>> {
        for run in version.runs.iter().filter(|run| run.id >= self.run_id) {
            let after = self.after.as_ref().filter(|_| run.id == self.run_id);
            if let Some(table) = run.tables.iter().find(|table| Some(table.last()) > after) {
                self.run_id = run.id;
                self.after = Some(table.last().clone());
                return Some(Candidate {
                    table,
                    older: version.older_than(run.id),
                    newer: version.newer_than(run.id),
                });
            }
        }
        None
    }

    /// Whether a table has enough garbage, and its live entries fit into `room` bytes.
    pub(super) fn is_worthwhile(&self, candidate: &Candidate<'_>, room: u64) -> bool {
        // A table that cannot be read is left to its readers, which report the damage.
        self.examine(candidate, room).unwrap_or_else(|error| {
            let file = candidate.table.blocks.path.display();
            warn_limited!(%file, %error, "cannot look for deleted records in a file");
            false
        })
    }

    fn examine(&self, candidate: &Candidate<'_>, room: u64) -> Result<bool> {
        let table = candidate.table;
        if !self.is_thorough && !self.frees_enough(&candidate.sample()?) {
            return Ok(false);
        }
        let whole = candidate.survey(table.read_all())?;
        let needed = whole.live.min(table.disk_bytes() + table.disk_bytes() / 16);
        Ok((table.is_trimmed() || self.frees_enough(&whole)) && needed <= room)
    }

    fn frees_enough(&self, survey: &Survey) -> bool {
        let all = survey.live + survey.overwritten + survey.deleted;
        match self.is_thorough {
            true => all - survey.live > all / THOROUGH_FREED_SHARE,
            false => survey.deleted > all / FREED_SHARE,
        }
    }
}

impl<'v> Candidate<'v> {
    /// Writes the live entries to a new table.
    pub(super) fn rewrite(&self, folder: &TableFolder) -> Result<Option<Sstable>> {
        let mut output = folder.create(self.table.compression())?;
        // A table of an earlier release may have older values behind a tombstone, and the merge skips them.
        let mut entries = Merge::new([self.table.read_all()].into_iter())?;
        while let Some(entry) = entries.pop()? {
            if self.liveness(&entry)? == Liveness::Live {
                output.copy(entry)?;
            }
        }
        output.finish()
    }

    fn sample(&self) -> Result<Survey> {
        if self.table.value_file_bytes <= self.table.bytes() / FREED_SHARE {
            return self.survey(self.table.read_all().take(SAMPLE_ENTRIES));
        }
        // A few large values may be most of this table, and its first entries would miss them.
        let is_small =
            |entry: &Result<Entry<'_>>| entry.as_ref().is_ok_and(|entry| entry.pointer().is_none());
        let entries = self.table.read_all().enumerate();
        self.survey(
            entries
                .filter_map(|(index, entry)| (index < SAMPLE_ENTRIES || !is_small(&entry)).then_some(entry)),
        )
    }

    fn survey(&self, entries: impl Iterator<Item = Result<Entry<'v>>>) -> Result<Survey> {
        let mut survey = Survey::default();
        for entry in entries {
            let entry = entry?;
            match self.liveness(&entry)? {
                Liveness::Live => survey.live += entry.bytes(),
                Liveness::Overwritten => survey.overwritten += entry.bytes(),
                Liveness::Deleted => survey.deleted += entry.bytes(),
            }
        }
        Ok(survey)
    }

    fn liveness(&self, entry: &Entry<'_>) -> Result<Liveness> {
        Ok(match lookup(self.newer, entry.key())? {
            Some(newer) if newer.is_tombstone() || 2 * newer.bytes() <= entry.bytes() => Liveness::Deleted,
            Some(_) => Liveness::Overwritten,
            None if entry.is_tombstone() && lookup(self.older, entry.key())?.is_none() => Liveness::Deleted,
            None => Liveness::Live,
        })
    }
}

//! Gives back the space of removed records, one table of the last level at a time.
//!
//! Removals are small, so the usual merges hardly move them down. And one table of removals covers so many tables that its merge
//! may need as much room as the store has. So the purge copies only the removals for one table into a new table, puts that
//! directly above the last level, and merges the two. This needs the room of one table, at any size of the store.
//! A record that replaces a much longer one counts as a removal: the tombstones of a cluster are such records.
//!
//! Invariant: the new table has only copies of the newest records. So it changes no key in any level, also after a crash.

use fjall::Slice;
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{InternalValue, Result, SeqNo, Table};
use slipring_tasks::warn_limited;

use super::levels::{LAST, Levels};
use super::merges::{Merges, bytes_of, rewritten_bytes};

/// A table is purged if this frees its size divided by the first number; on a disk with little room, by the second.
const FREED_SHARES: (u64, u64) = (8, 128);
/// Positions are hashes, so the first records of a table are a sample: so many, or its size divided by the second number.
const SAMPLE: (usize, u64) = (128, 8);
/// A sample of fewer records, however large they are, would often miss the removed ones in every pass.
const SAMPLE_RECORDS_MIN: usize = 24;

/// One pass over the last level.
#[derive(Default)]
pub(super) struct Purge {
    /// The last key of the tables that are done.
    after: Option<Slice>,
    /// Whether the pass reads all records, and purges tables with few removed ones.
    pub(super) is_thorough: bool,
    /// The number of tables that were purged.
    pub(super) purged: u64,
}

/// The bytes of some records of a table.
#[derive(Default)]
struct Survey {
    all: u64,
    /// The bytes of the removed ones, and of their removals.
    removed: u64,
    removals: u64,
}

impl Purge {
    pub(super) fn new(is_thorough: bool) -> Self {
        Self { is_thorough, ..Self::default() }
    }

    /// Looks at the next table, and purges it or prepares that. Returns `false` at the end of the pass.
    pub(super) fn step(&mut self, merges: &Merges<'_>) -> Result<bool> {
        let levels = merges.levels();
        let is_next = |table: &&Table| Some(table.metadata.key_range.min()) > self.after.as_ref();
        let Some(table) = levels.level(LAST).iter().flatten().find(is_next) else { return Ok(false) };
        // A table that cannot be read is left to its readers, which report the damage.
        let is_worth = self.is_worth(&levels, table, merges.room()).unwrap_or_else(|error| {
            warn_limited!(file = %table.path.display(), %error, "cannot look for deleted records in a file");
            false
        });
        if is_worth {
            if !levels.level(0).is_empty() {
                return merges.merge_first_level();
            }
            if !levels.level(LAST - 1).is_empty() && !lift(merges, &levels)? {
                return merges.run(levels.lowest());
            }
            copy_removals(merges, &levels, table)?;
            merges.move_level(0, LAST - 1)?;
            self.purged += u64::from(merges.run(levels.lowest())?);
        }
        self.after = Some(table.metadata.key_range.max().clone());
        Ok(true)
    }

    /// Whether a table has enough removed records, and the disk has room for the others.
    fn is_worth(&self, levels: &Levels, table: &Table, room: u64) -> Result<bool> {
        let (bytes, share) =
            (table.metadata.file_size, if self.is_thorough { FREED_SHARES.1 } else { FREED_SHARES.0 });
        let frees = |survey: &Survey| survey.removed > 0 && survey.removed >= survey.all / share;
        if !self.is_thorough && !frees(&survey(levels, table, SAMPLE.0, bytes / SAMPLE.1)?) {
            return Ok(false);
        }
        let whole = survey(levels, table, usize::MAX, u64::MAX)?;
        Ok(frees(&whole)
            && (whole.all - whole.removed).min(rewritten_bytes(table)) + 2 * whole.removals <= room)
    }
}

/// Reads the first records of a table, up to a number of records and of bytes.
fn survey(levels: &Levels, table: &Table, records_max: usize, bytes_max: u64) -> Result<Survey> {
    let mut survey = Survey::default();
    for (count, record) in (1..).zip(table.scan()?.take(records_max)) {
        let record = record?;
        survey.all += bytes_of(&record);
        if let Some(removal) = removal_of(levels, &record)? {
            survey.removed += bytes_of(&record);
            survey.removals += bytes_of(&removal);
        }
        if survey.all >= bytes_max && count >= SAMPLE_RECORDS_MIN {
            break;
        }
    }
    Ok(survey)
}

/// The newest record for the key of a record in the last level, if that is a removal or at most half as long.
fn removal_of(levels: &Levels, record: &InternalValue) -> Result<Option<InternalValue>> {
    let key = &record.key.user_key;
    let hash = Filter::get_hash(key);
    for run in levels.above(LAST) {
        let table = run.get(run.partition_point(|table| table.metadata.key_range.max() < key));
        let table = table.filter(|table| table.metadata.key_range.min() <= key);
        if let Some(newer) = table.map(|table| table.get(key, SeqNo::MAX, hash)).transpose()?.flatten() {
            return Ok((newer.is_tombstone() || 2 * bytes_of(&newer) <= bytes_of(record)).then_some(newer));
        }
    }
    // A table that has moved to the last level without a merge still has its removals.
    Ok(record.is_tombstone().then(|| record.clone()))
}

/// Moves levels up, so that the one above the last is empty. Returns `false` if all levels are in use.
fn lift(merges: &Merges<'_>, levels: &Levels) -> Result<bool> {
    let Some(free) = (1..LAST).rfind(|level| levels.level(*level).is_empty()) else { return Ok(false) };
    (free..LAST - 1).try_for_each(|to| merges.move_level(to + 1, to))?;
    Ok(true)
}

/// Writes the removals of a table's records into the first level.
fn copy_removals(merges: &Merges<'_>, levels: &Levels, table: &Table) -> Result<()> {
    let (mut ingestion, mut last) = (merges.tree.ingestion()?, None);
    for record in table.scan()? {
        let record = record?;
        // The store of an earlier release may have several records of one key in a table. The newest one comes first.
        if last.replace(record.key.user_key.clone()).as_ref() == Some(&record.key.user_key) {
            continue;
        }
        match removal_of(levels, &record)? {
            Some(removal) if removal.is_tombstone() => ingestion.write_tombstone(record.key.user_key)?,
            Some(removal) => ingestion.write(record.key.user_key, removal.value)?,
            None => {}
        }
    }
    ingestion.finish()
}

//! Tables with an unreadable block: the search for them, and their replacement.
//!
//! A damaged table would fail every compaction. So its readable entries go into a new table, which takes its place in the run.
//!
//! Invariant: an unreadable entry never uncovers an older one. Each key that older runs have in the gap gets a tombstone.

use std::ops::{Bound, Range};
use std::sync::atomic::AtomicBool;

use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::{InternalValue, Result, Slice};
use slipring_model::{BucketId, Position};

use super::DiskEngine;
use super::record::record_key;
use super::sstable::{Entries, Entry, Sstable, TableFolder, unless_damaged};
use super::version::{Merge, Version, copy_newest};
use crate::{Engine, Error, Unreadable};

/// One in this many keys is looked up, which reads every block of the table's filter.
const LOOKUP_EVERY: usize = 16;

enum Damage {
    /// All entries are readable, and only the way to find them is damaged.
    Index,
    /// The keys that the unreadable entries can have.
    Gap(Range<Slice>),
}

impl Damage {
    /// Reads a whole table. Returns `None` if it has no damage.
    fn of(table: &Sstable) -> Result<Option<Self>> {
        if unless_damaged(verify(table))?.is_some() {
            return Ok(None);
        }
        let mut start = table.first.clone();
        for entry in without_index(table) {
            let Some(entry) = unless_damaged(entry)? else { break };
            start = successor(entry.key());
        }
        if start > *table.last() {
            return Ok(Some(Self::Index));
        }
        let mut end = successor(table.last());
        for entry in table.blocks.range(start.clone()..).rev() {
            let Some(entry) = unless_damaged(entry)? else { break };
            end = entry.key.user_key;
        }
        Ok(Some(Self::Gap(start..end)))
    }

    fn unreadable(&self, table: &Sstable) -> Unreadable {
        let place =
            |key: &Slice| record_key(key).map_or((BucketId(0), Position(0)), |at| (at.bucket, at.position));
        let places = match self {
            Self::Index => (BucketId(0), Position(1))..=(BucketId(0), Position(0)),
            Self::Gap(keys) => place(&keys.start)..=place(&keys.end),
        };
        Unreadable { table: table.id(), places }
    }
}

/// Reads the blocks, the index and the filter of a table.
fn verify(table: &Sstable) -> Result<()> {
    let look_up = |key: &Slice| table.get(key, BloomFilter::get_hash(key)).map(drop);
    for (index, entry) in table.read_all().enumerate() {
        let entry = entry?;
        if index % LOOKUP_EVERY == 0 {
            look_up(entry.key())?;
        }
    }
    look_up(table.last())
}

/// The entries of a table, read block after block from the start of its file.
fn without_index(table: &Sstable) -> Entries<'_> {
    let is_trimmed =
        |stored: &Result<InternalValue>| stored.as_ref().is_ok_and(|at| at.key.user_key < table.first);
    match table.blocks.scan() {
        Ok(all) => Box::new(all.skip_while(is_trimmed).map(|stored| Ok(Entry { stored: stored?, table }))),
        Err(error) => Box::new(std::iter::once(Err(error))),
    }
}

/// The next possible key.
fn successor(key: &[u8]) -> Slice {
    [key, &[0]].concat().into()
}

fn find(version: &Version) -> Result<Option<Unreadable>> {
    // The oldest run comes first, because the repair of a table reads the older runs.
    for table in version.tables() {
        if let Some(damage) = Damage::of(table)? {
            return Ok(Some(damage.unreadable(table)));
        }
    }
    Ok(None)
}

/// The version in which a table has only its readable entries. `None` if its damage is no longer `part`.
fn rewrite(part: &Unreadable, version: &Version, folder: &TableFolder) -> Result<Option<Version>> {
    let mut tables = version.runs.iter().flat_map(|run| run.tables.iter().map(move |table| (run, table)));
    let Some((run, table)) = tables.find(|(_, table)| table.id() == part.table) else { return Ok(None) };
    let Some(damage) = Damage::of(table)?.filter(|damage| damage.unreadable(table) == *part) else {
        return Ok(None);
    };
    let mut output = folder.create(table.compression())?;
    match damage {
        Damage::Index => copy_newest(without_index(table), &mut output)?,
        Damage::Gap(keys) => {
            // Only the known damage may end the copy. Any earlier error fails it.
            let mut next = table.first.clone();
            let before = without_index(table).take_while(|entry| {
                let is_before = next < keys.start;
                if let Ok(entry) = entry {
                    next = successor(entry.key());
                }
                is_before
            });
            copy_newest(Box::new(before), &mut output)?;
            let mut uncovered = Merge::range(version.older_than(run.id), &keys.start, &keys.end)?;
            while let Some(entry) = uncovered.pop()? {
                output.add(entry.key(), &[])?;
            }
            if keys.end <= *table.last() {
                copy_newest(table.range(&keys.end, Bound::Unbounded), &mut output)?;
            }
        }
    }
    Ok(Some(version.with_replaced(table, output.finish()?)))
}

impl DiskEngine {
    /// As [`Engine::find_unreadable`].
    pub(super) fn find_damage(&self) -> std::result::Result<Option<Unreadable>, Error> {
        let mut known = self.unreadable.lock();
        if known.is_none() {
            let open = self.opened()?;
            let view = open.records.tree.view.load_full();
            *known = find(&view.version).map_err(|error| self.health.failure(&error))?;
        }
        if known.is_none() {
            self.health.clear_damage();
        }
        Ok(known.clone())
    }

    /// As [`Engine::drop_unreadable`].
    pub(super) fn drop_damage(&self, part: &Unreadable) -> std::result::Result<(), Error> {
        *self.unreadable.lock() = None;
        let open = self.opened()?;
        // The records that replace the lost ones must be durable first, and the WAL may not have them.
        self.health.change(|| open.records.flush_memtable(&AtomicBool::new(false)))?;
        self.sync()?;
        if !open.records.tree.writer().repair(|version, folder| rewrite(part, version, folder))? {
            return Err(self.health.damaged("its damage has changed since the search"));
        }
        self.health.resume_compactions();
        Ok(())
    }
}

#[cfg(test)]
mod tests;

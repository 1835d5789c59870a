//! Tables with an unreadable block: the search for them, and their replacement.
//!
//! The store cannot skip a block, so a damaged table would fail every merge. Its readable records go into a new file, which takes
//! the place of the old one while the store is closed. So the table keeps its number and its level, and one rename decides.
//!
//! Invariant: an unreadable record never uncovers an older one. Each key that deeper tables have in the range gets a removal.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use fjall::{AbstractTree, Slice};
use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{InternalValue, SeqNo, Table};
use slipring_model::{BucketId, Position};

use super::DiskEngine;
use super::record::record_key;
use super::store::{COUNT_KEY, Store};
use crate::files::sync_folders;
use crate::{Engine, Error, Unreadable};

/// The name of the new file. It is outside of the store, which removes files that it does not know.
const REWRITTEN: &str = "rewritten-table";
/// One in so many keys is looked up, which reads every block of the table's index and filter.
const LOOKUP_EVERY: usize = 16;

/// The keys of a table around its unreadable records.
struct Gap {
    /// The last key before them, and the first one after them. Absent at an end of the table.
    around: (Option<Slice>, Option<Slice>),
    /// Whether all records are readable, and only the way to find them is damaged.
    is_empty: bool,
}

impl Gap {
    /// Reads a whole table. Returns `None` if it has no damage.
    fn of(table: &Table) -> lsm_tree::Result<Option<Self>> {
        let (mut last, mut can_find) = (None, true);
        for (index, record) in table.scan()?.enumerate() {
            let Some(record) = whole(record)? else {
                let before = |record: &InternalValue| Some(&record.key.user_key) > last.as_ref();
                let behind = table.iter().rev().map_while(Result::ok).take_while(before);
                let next = behind.last().map(|record| record.key.user_key);
                return Ok(Some(Self { around: (last, next), is_empty: false }));
            };
            if can_find && index % LOOKUP_EVERY == 0 {
                can_find = whole(get(table, &record.key.user_key))?.is_some();
            }
            last = Some(record.key.user_key);
        }
        Ok((!can_find).then_some(Self { around: (last, None), is_empty: true }))
    }

    /// The keys that the unreadable records can have.
    fn keys(&self, table: &Table) -> (Bound<Slice>, Bound<Slice>) {
        let all = &table.metadata.key_range;
        let bound = |key: &Option<Slice>, end: &Slice| {
            key.clone().map_or(Bound::Included(end.clone()), Bound::Excluded)
        };
        (bound(&self.around.0, all.min()), bound(&self.around.1, all.max()))
    }

    fn unreadable(&self, table: &Table) -> Unreadable {
        let all = &table.metadata.key_range;
        let place =
            |key: &Slice| record_key(key).map_or((BucketId(0), Position(0)), |at| (at.bucket, at.position));
        let places = match self.is_empty {
            true => (BucketId(0), Position(1))..=(BucketId(0), Position(0)),
            false => {
                place(self.around.0.as_ref().unwrap_or(all.min()))
                    ..=place(self.around.1.as_ref().unwrap_or(all.max()))
            }
        };
        Unreadable { table: table.id(), places }
    }
}

/// The result of a read, or `None` if it has met damage.
fn whole<T>(read: lsm_tree::Result<T>) -> lsm_tree::Result<Option<T>> {
    match read {
        Ok(value) => Ok(Some(value)),
        Err(lsm_tree::Error::Io(error))
            if !matches!(Error::io(Path::new(""), &error), Error::Damaged { .. }) =>
        {
            Err(lsm_tree::Error::Io(error))
        }
        Err(_) => Ok(None),
    }
}

fn get(table: &Table, key: &[u8]) -> lsm_tree::Result<Option<InternalValue>> {
    table.get(key, SeqNo::MAX, Filter::get_hash(key))
}

impl Store {
    /// All tables, in the order in which a read looks into them.
    fn tables(&self) -> Vec<Table> {
        self.tree.current_version().iter_tables().cloned().collect()
    }

    fn find_unreadable(&self) -> lsm_tree::Result<Option<Unreadable>> {
        for table in self.tables() {
            if let Some(gap) = Gap::of(&table)? {
                return Ok(Some(gap.unreadable(&table)));
            }
        }
        Ok(None)
    }

    /// Writes the readable records of a table to a new file. Returns the path of the table, or `None` if its damage is another one.
    fn rewrite(&self, part: &Unreadable, path: PathBuf) -> lsm_tree::Result<Option<PathBuf>> {
        let tables = self.tables();
        let Some(place) = tables.iter().position(|table| table.id() == part.table) else { return Ok(None) };
        let (newer, [table, older @ ..]) = tables.split_at(place) else { return Ok(None) };
        let Some(gap) = Gap::of(table)?.filter(|gap| gap.unreadable(table) == *part) else { return Ok(None) };
        let mut writer = Writer::new(path, table.id(), 0)?.use_partitioned_index().use_partitioned_filter();
        let mut write = |mut record: InternalValue| {
            // The store adds this number to each record that it reads from the table.
            record.key.seqno = record.key.seqno.saturating_sub(table.global_seqno());
            writer.write(record)
        };
        table.scan()?.map_while(Result::ok).try_for_each(&mut write)?;
        if !gap.is_empty {
            let mut removals = uncovered(gap.keys(table), newer, older)?;
            // The store accepts no empty table.
            if gap.around == (None, None) {
                removals.entry(table.metadata.key_range.min().clone()).or_default();
            }
            removals
                .into_iter()
                .try_for_each(|(key, seqno)| write(InternalValue::new_tombstone(key, seqno)))?;
        }
        if let Some(next) = gap.around.1 {
            table.range(next..).try_for_each(|record| write(record?))?;
        }
        Ok(writer.finish()?.map(|_| table.path.to_path_buf()))
    }
}

/// The keys of a range that only older tables have, each with the sequence number of a removal that hides it.
fn uncovered(
    keys: (Bound<Slice>, Bound<Slice>),
    newer: &[Table],
    older: &[Table],
) -> lsm_tree::Result<BTreeMap<Slice, SeqNo>> {
    let mut removals = BTreeMap::new();
    for record in older.iter().flat_map(|table| table.range(keys.clone())) {
        let record = record?;
        let seqno: &mut SeqNo = removals.entry(record.key.user_key).or_default();
        *seqno = (record.key.seqno + 1).max(*seqno);
    }
    for record in newer.iter().flat_map(|table| table.range(keys.clone())) {
        removals.remove(&record?.key.user_key);
    }
    Ok(removals)
}

impl DiskEngine {
    /// As [`Engine::find_unreadable`].
    pub(super) fn find_damage(&self) -> Result<Option<Unreadable>, Error> {
        let mut known = self.unreadable.lock();
        if known.is_none() {
            let open = self.opened()?;
            *known =
                open.records.store.find_unreadable().map_err(|error| self.health.failure(error.into()))?;
        }
        if known.is_none() {
            self.health.clear_damage();
        }
        Ok(known.clone())
    }

    /// As [`Engine::drop_unreadable`].
    pub(super) fn drop_damage(&self, part: &Unreadable) -> Result<(), Error> {
        *self.unreadable.lock() = None;
        let (open, path) = (self.opened()?, self.dir.join(REWRITTEN));
        // The table may have had the newest number of a batch, and the log must follow that number.
        if part.places.start() <= &(BucketId(0), Position(0))
            && open.records.store.tree.get(COUNT_KEY, SeqNo::MAX).is_err()
        {
            open.records.move_table(&AtomicBool::new(false))?;
        }
        self.sync()?;
        // Only an attempt that was interrupted leaves this file.
        let _ = std::fs::remove_file(&path);
        let table = open
            .records
            .store
            .rewrite(part, path.clone())
            .map_err(|error| self.health.failure(error.into()))?;
        let table = table.ok_or_else(|| self.health.damaged("its damage has changed since the search"))?;
        drop(open);
        self.reopen_around(|| {
            std::fs::rename(&path, &table).map_err(|error| Error::io(&table, &error))?;
            sync_folders(&self.dir)
        })
    }
}

#[cfg(test)]
mod tests;

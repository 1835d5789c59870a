//! A version: the tables of the LSM tree at one moment, as sorted runs. It never changes, so its readers take no lock.
//!
//! Invariant: the tables of a run do not overlap, and an entry of a later run shadows the entries of earlier runs.

use std::ops::Bound;

use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::{Result, Slice};

use super::sstable::{Entries, Entry, Sstable, TableWriter};

/// The tables at one moment. Their files stay while this exists.
#[derive(Clone, Default)]
pub(super) struct Version {
    /// The oldest run first. It usually has most records.
    pub(super) runs: Vec<Run>,
    /// Tells the WAL up to where the tables contain its batches.
    pub(super) flush_marker: Vec<u8>,
}

/// Tables with ascending keys.
#[derive(Clone)]
pub(super) struct Run {
    /// Higher in each later run. Valid until the store closes.
    pub(super) id: u64,
    pub(super) tables: Vec<Sstable>,
}

/// Merges sorted inputs. Of each key, it returns only the newest entry, which may be a tombstone.
pub(super) struct Merge<'v> {
    /// The oldest first.
    inputs: Vec<Input<'v>>,
    /// The bytes of all entries that it has returned or skipped.
    pub(super) consumed_bytes: u64,
}

struct Input<'v> {
    head: Option<Entry<'v>>,
    rest: Entries<'v>,
}

impl Version {
    pub(super) fn tables(&self) -> impl Iterator<Item = &Sstable> {
        self.runs.iter().flat_map(|run| &run.tables)
    }

    /// The sum of [`Sstable::bytes`] in the oldest run: an estimate of the live data.
    pub(super) fn base_bytes(&self) -> u64 {
        self.runs.first().map_or(0, Run::bytes)
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.tables().map(Sstable::disk_bytes).sum()
    }

    /// The number of entries, including shadowed ones and tombstones.
    pub(super) fn entries(&self) -> u64 {
        self.tables().map(|table| table.blocks.metadata.item_count).sum()
    }

    pub(super) fn older_than(&self, run: u64) -> &[Run] {
        self.runs.split_at(self.runs.partition_point(|other| other.id < run)).0
    }

    pub(super) fn newer_than(&self, run: u64) -> &[Run] {
        self.runs.split_at(self.runs.partition_point(|other| other.id <= run)).1
    }

    /// The version in which one table is replaced or removed.
    pub(super) fn with_replaced(&self, old: &Sstable, mut new: Option<Sstable>) -> Self {
        let mut next = self.clone();
        for run in &mut next.runs {
            if let Some(index) = run.tables.iter().position(|table| table.id() == old.id()) {
                run.tables.splice(index..=index, new.take());
            }
        }
        next
    }
}

impl Run {
    pub(super) fn bytes(&self) -> u64 {
        self.tables.iter().map(Sstable::bytes).sum()
    }

    /// The tables that end at `key` or later.
    pub(super) fn tables_from(&self, key: &[u8]) -> &[Sstable] {
        self.tables.split_at(self.tables.partition_point(|table| **table.last() < *key)).1
    }
}

/// The newest entry of a key in some runs.
pub(super) fn lookup<'v>(runs: &'v [Run], key: &[u8]) -> Result<Option<Entry<'v>>> {
    let hash = BloomFilter::get_hash(key);
    for run in runs.iter().rev() {
        if let Some(table) = run.tables_from(key).first()
            && *table.first <= *key
            && let Some(entry) = table.get(key, hash)?
        {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

/// Copies the newest entry of each key.
pub(super) fn copy_newest(entries: Entries<'_>, output: &mut TableWriter<'_>) -> Result<()> {
    let mut newest = Merge::new([entries].into_iter())?;
    while let Some(entry) = newest.pop()? {
        output.copy(entry)?;
    }
    Ok(())
}

impl<'v> Merge<'v> {
    /// `inputs` has the oldest first.
    pub(super) fn new(inputs: impl Iterator<Item = Entries<'v>>) -> Result<Self> {
        let inputs = inputs.map(|mut rest| Ok(Input { head: rest.next().transpose()?, rest }));
        Ok(Self { inputs: inputs.collect::<Result<_>>()?, consumed_bytes: 0 })
    }

    /// Merges the keys `start..end` of some runs.
    pub(super) fn range(runs: &'v [Run], start: &'v Slice, end: &'v Slice) -> Result<Self> {
        Self::new(runs.iter().map(|run| -> Entries<'v> {
            let tables = run.tables_from(start).iter().take_while(|table| table.first < *end);
            Box::new(tables.flat_map(|table| table.range(start, Bound::Excluded(end.clone()))))
        }))
    }

    /// The next entry of each input.
    pub(super) fn heads(&self) -> impl Iterator<Item = Option<&Entry<'v>>> {
        self.inputs.iter().map(|input| input.head.as_ref())
    }

    /// Returns the entry with the lowest key. The merge must not be used after an error.
    pub(super) fn pop(&mut self) -> Result<Option<Entry<'v>>> {
        // Among equal keys, the first one wins.
        let newest_first = self.inputs.iter().enumerate().rev();
        let keys = newest_first.filter_map(|(index, input)| Some((index, &**input.head.as_ref()?.key())));
        let Some((winner, _)) = keys.min_by_key(|(_, key)| *key) else { return Ok(None) };
        let inputs = self.inputs.split_at_mut(winner + 1).0;
        let entry = inputs.last_mut().map_or(Ok(None), Input::advance)?.expect("the winner has a head");
        self.consumed_bytes += entry.bytes();
        for input in inputs {
            while let Some(shadowed) = input.head.as_ref().filter(|head| head.key() == entry.key()) {
                self.consumed_bytes += shadowed.bytes();
                input.advance()?;
            }
        }
        Ok(Some(entry))
    }
}

impl<'v> Input<'v> {
    fn advance(&mut self) -> Result<Option<Entry<'v>>> {
        Ok(std::mem::replace(&mut self.head, self.rest.next().transpose()?))
    }
}

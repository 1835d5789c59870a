//! The changes of the entries that a leader has sent and not applied yet. The next proposal runs on top of them.
//!
//! Invariant: none of them reaches the engine before its entry is committed. A leader that steps down drops them all.

use std::cell::Cell as Flag;
use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use foldhash::fast::RandomState;
use slipring_model::{Error, Position, record_name};
use slipring_service::Cell;
use slipring_storage::Write;

use super::fetched::Fetched;
use crate::bucket::{RecordStore, Refusal, ShardState, SplicedRecords, changes};

/// The memory of one record in the index.
const INDEXED_BYTES: usize = 128;

/// The entries in flight, oldest first.
#[derive(Default)]
pub struct Uncommitted {
    entries: VecDeque<Changes>,
    /// The number of entries that have left.
    applied: u64,
    /// So many entries are in `latest`. An entry that is applied before the next proposal needs no index.
    indexed: usize,
    latest: HashMap<Bytes, Version, RandomState>,
    spliced_bytes: usize,
    is_seen: Flag<bool>,
}

struct Changes {
    encoded: Bytes,
    spliced: SplicedRecords,
}

struct Version {
    /// The number of its entry.
    entry: u64,
    record: Option<Bytes>,
}

/// The records before a proposal or a transaction: the stored ones, under those of the entries in flight.
#[derive(Clone, Copy)]
pub(crate) struct Base<'b> {
    pub(crate) bucket: &'b RecordStore,
    overlay: Overlay<'b>,
}

#[derive(Clone, Copy)]
enum Overlay<'b> {
    None,
    InFlight(&'b Uncommitted),
    /// It replaces all stored records, because they belong to other nodes.
    Fetched(&'b Fetched),
}

impl Changes {
    /// The names of [`Changes::records`], without the cost of sharing them.
    fn names(&self) -> impl Iterator<Item = &[u8]> {
        let mut spliced = self.spliced.iter();
        changes::each(&self.encoded).filter(|change| !change.is_blank()).map(move |change| {
            if change.is_splice() {
                spliced.next().expect("each splice has a result").name
            } else {
                change.name
            }
        })
    }

    /// The names and the whole records, in their order.
    fn records(&self) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
        let mut spliced = self.spliced.iter();
        changes::each(&self.encoded).filter(|change| !change.is_blank()).map(move |change| {
            if change.is_splice() {
                let result = spliced.next().expect("each splice has a result");
                return (
                    self.spliced.share(result.name),
                    result.record.map(|record| self.spliced.share(record)),
                );
            }
            (self.encoded.slice_ref(change.name), change.record.map(|record| self.encoded.slice_ref(record)))
        })
    }
}

impl Uncommitted {
    /// Adds the next entry, with the result of each of its splices.
    pub fn push(&mut self, changes: Bytes, spliced: SplicedRecords) {
        self.spliced_bytes += spliced.bytes();
        self.entries.push_back(Changes { encoded: changes, spliced });
    }

    /// Stores the oldest entry, which must be committed, as [`ShardState::apply`] does.
    ///
    /// # Errors
    /// Those of [`ShardState::apply`]. The entry stays.
    ///
    /// # Panics
    /// No entry is in flight.
    pub fn apply_first(&mut self, bucket: &ShardState, also: &[Write<'_>]) -> Result<(), Refusal> {
        let first = self.entries.front().expect("an entry is in flight");
        bucket.apply(&first.encoded, &first.spliced, also)?;
        // The store has just taken the orders back to this entry, but they must follow the latest proposal.
        let has_orders = !bucket.orders.is_empty();
        if has_orders && self.entries.len() > 1 {
            self.index();
        }
        let first = self.entries.pop_front().expect("an entry is in flight");
        self.spliced_bytes -= first.spliced.bytes();
        if self.indexed > 0 {
            self.indexed -= 1;
            for name in first.names() {
                match self.latest.get(name) {
                    Some(version) if version.entry == self.applied => _ = self.latest.remove(name),
                    Some(version) if has_orders => {
                        let write = bucket.write(name, version.record.as_deref());
                        bucket.note_in_order(&mut bucket.partition(write.at.position), &write);
                    }
                    _ => {}
                }
            }
        }
        self.applied += 1;
        if self.entries.is_empty() {
            assert!(self.latest.is_empty(), "each version leaves with its entry");
            self.latest = HashMap::default();
        }
        Ok(())
    }

    /// Its memory besides the entries themselves, about.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.spliced_bytes + self.latest.len() * INDEXED_BYTES
    }

    /// Whether the last proposal has used something that is not committed. Its replies must wait for all entries then.
    #[must_use]
    pub fn is_seen(&self) -> bool {
        self.is_seen.get()
    }

    fn index(&mut self) {
        for (entry, changes) in (self.applied..).zip(&self.entries).skip(self.indexed) {
            for (name, record) in changes.records() {
                // The old name would keep an earlier entry in memory.
                self.latest.remove(&name);
                self.latest.insert(name, Version { entry, record });
            }
        }
        self.indexed = self.entries.len();
    }
}

impl<'b> Base<'b> {
    #[inline(always)]
    pub(crate) fn stored(bucket: &'b RecordStore) -> Self {
        Self { bucket, overlay: Overlay::None }
    }

    pub(super) fn after(bucket: &'b RecordStore, uncommitted: &'b mut Uncommitted) -> Self {
        uncommitted.index();
        uncommitted.is_seen.set(false);
        let overlay =
            if uncommitted.entries.is_empty() { Overlay::None } else { Overlay::InFlight(uncommitted) };
        Self { bucket, overlay }
    }

    pub(super) fn across_shards(bucket: &'b RecordStore, fetched: &'b Fetched) -> Self {
        Self { bucket, overlay: Overlay::Fetched(fetched) }
    }

    /// Present in a transaction across shards.
    #[inline]
    pub(super) fn fetched(self) -> Option<&'b Fetched> {
        if let Overlay::Fetched(fetched) = self.overlay { Some(fetched) } else { None }
    }

    #[inline]
    fn uncommitted(self) -> Option<&'b Uncommitted> {
        if let Overlay::InFlight(uncommitted) = self.overlay { Some(uncommitted) } else { None }
    }

    /// Whether these are the stored records.
    pub(super) fn is_stored(self) -> bool {
        matches!(self.overlay, Overlay::None)
    }

    /// Notes that a result depends on more than single records, such as the revision.
    pub(super) fn see_all(self) {
        if let Some(uncommitted) = self.uncommitted() {
            uncommitted.is_seen.set(true);
        }
    }

    /// The record that the entries in flight leave, if they change it.
    #[inline]
    pub(super) fn changed(self, name: &[u8]) -> Option<Option<&'b Bytes>> {
        let version = match self.overlay {
            Overlay::None => return None,
            Overlay::InFlight(uncommitted) => uncommitted.latest.get(name)?,
            Overlay::Fetched(fetched) => return Some(fetched.record(name)),
        };
        self.see_all();
        Some(version.record.as_ref())
    }

    /// The names of all records that the entries in flight change, in no fixed order.
    pub(super) fn changed_names(self) -> impl Iterator<Item = &'b Bytes> {
        self.see_all();
        self.uncommitted().into_iter().flat_map(|uncommitted| uncommitted.latest.keys())
    }

    /// The changes of each entry in flight, oldest first.
    pub(super) fn entries(self) -> impl Iterator<Item = &'b [u8]> {
        self.see_all();
        self.uncommitted()
            .into_iter()
            .flat_map(|uncommitted| &uncommitted.entries)
            .map(|entry| &entry.encoded[..])
    }

    /// As [`RecordStore::read`].
    #[inline(always)]
    pub(crate) fn read(
        self,
        position: Position,
        name: &[u8],
        with: &mut dyn FnMut(Option<&[u8]>),
    ) -> Result<(), Error> {
        let Some(record) = self.changed(name) else { return self.bucket.read(position, name, with) };
        with(record.map(|record| &record[..]));
        Ok(())
    }

    /// As [`RecordStore::cell`].
    #[inline]
    pub(super) fn record(self, position: Position, name: &[u8]) -> Result<Option<Bytes>, Error> {
        match self.changed(name) {
            // A slice would keep the whole entry in the page cache.
            Some(record) => Ok(record.map(|record| Bytes::copy_from_slice(record))),
            None => self.bucket.cell(position, name),
        }
    }

    /// Whether a key has a cell that `counts`, after the clearings of `header`. `None` if so many stored records do not tell.
    pub(super) fn has_cell(
        self,
        name: &[u8],
        header: &Cell<'_>,
        records_max: usize,
        counts: impl Fn(&[u8], &Cell<'_>) -> bool,
    ) -> Result<Option<bool>, Error> {
        let cleared = header.cleared().unwrap_or_default();
        let mut changed_count = 0;
        let fetched = self.fetched().map_or(&[][..], |fetched| fetched.cells_of(name));
        let changed = self.changed_names().filter(|cell| record_name::subkey_under(name, cell).is_some());
        for cell_name in changed.chain(fetched) {
            changed_count += 1;
            if let Some(Some(record)) = self.changed(cell_name)
                && counts(cell_name, &crate::bucket::decode(Some(record))?.after(&cleared))
            {
                return Ok(Some(true));
            }
        }
        if self.fetched().is_some() {
            return Ok(Some(false));
        }
        let is_current = |cell_name: &[u8], _: &[u8], cell: &Cell<'_>| {
            self.changed(cell_name).is_none() && counts(cell_name, cell)
        };
        self.bucket.has_member(name, header, records_max.saturating_add(changed_count), is_current)
    }
}

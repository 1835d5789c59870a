//! The records on which a proposal or a transaction runs: the applied records, overlaid by a leader's entries in flight.

use std::cell::Cell as Flag;

use bytes::Bytes;
use slipring_model::{Error, Position, record_name};
use slipring_service::Cell;
use slipring_service::keyspace::table::Version;
use slipring_tasks::{lock, run_for};

use super::fetched::Fetched;
use crate::bucket::RecordStore;
use crate::bucket::records::table::ShardTable;
use crate::bucket::write_set::WriteSet;

/// The records before a proposal or a transaction.
#[derive(Clone, Copy)]
pub(crate) struct Base<'b> {
    pub(crate) bucket: &'b RecordStore,
    overlay: Overlay<'b>,
}

#[derive(Clone, Copy)]
enum Overlay<'b> {
    None,
    /// The table of a leader that has no entry in flight.
    Drained(&'b ShardTable),
    /// The table of a leader that has entries in flight. The flag is set once a result may depend on them.
    InFlight(&'b ShardTable, &'b Flag<bool>),
    /// The records of a transaction across shards. They replace all stored records, because they belong to other nodes.
    Fetched(&'b Fetched),
}

impl<'b> Base<'b> {
    #[inline(always)]
    pub(crate) fn stored(bucket: &'b RecordStore) -> Self {
        Self { bucket, overlay: Overlay::None }
    }

    pub(super) fn after_staged(
        bucket: &'b RecordStore,
        table: &'b ShardTable,
        is_seen: &'b Flag<bool>,
    ) -> Self {
        let has_staged = !table.log().staged.is_empty();
        Self {
            bucket,
            overlay: if has_staged { Overlay::InFlight(table, is_seen) } else { Overlay::Drained(table) },
        }
    }

    pub(super) fn across_shards(bucket: &'b RecordStore, fetched: &'b Fetched) -> Self {
        Self { bucket, overlay: Overlay::Fetched(fetched) }
    }

    /// The fetched records, in a transaction across shards.
    #[inline]
    pub(super) fn fetched(self) -> Option<&'b Fetched> {
        if let Overlay::Fetched(fetched) = self.overlay { Some(fetched) } else { None }
    }

    /// The table with the entries in flight. Notes that the caller's result may depend on those entries.
    fn in_flight(self) -> Option<&'b ShardTable> {
        let Overlay::InFlight(table, is_seen) = self.overlay else { return None };
        is_seen.set(true);
        Some(table)
    }

    /// Whether the base is just the stored records, with nothing overlaid.
    pub(super) fn is_stored(self) -> bool {
        matches!(self.overlay, Overlay::None | Overlay::Drained(_))
    }

    /// Notes that a result depends on more than single records, such as the revision.
    pub(super) fn see_all(self) {
        self.in_flight();
    }

    /// Calls `with` on a record as it is after the entries in flight, if they change it.
    #[inline(always)]
    fn with_changed<R>(
        self,
        position: Position,
        name: &[u8],
        with: impl FnOnce(Option<&[u8]>) -> R,
    ) -> Option<R> {
        match self.overlay {
            Overlay::None | Overlay::Drained(_) => None,
            Overlay::InFlight(table, is_seen) => {
                let result = with(table.rows().in_flight(position, name)?.record().as_deref());
                is_seen.set(true);
                Some(result)
            }
            Overlay::Fetched(fetched) => Some(with(fetched.record(name).as_deref())),
        }
    }

    /// A record as it is after the entries in flight, if they change it.
    pub(super) fn changed(self, name: &[u8]) -> Option<Option<Bytes>> {
        if self.is_stored() {
            return None;
        }
        self.with_changed(Position::of(name), name, |record| record.map(Bytes::copy_from_slice))
    }

    /// Whether the entries in flight change a record. Unlike [`Base::changed`], this takes no longer for a record that has many changes.
    pub(super) fn is_changed(self, name: &[u8]) -> bool {
        let Overlay::InFlight(table, is_seen) = self.overlay else { return self.changed(name).is_some() };
        let is_changed =
            table.rows().newest(Position::of(name), name).is_some_and(|(_, is_in_flight)| is_in_flight);
        is_seen.set(is_seen.get() || is_changed);
        is_changed
    }

    /// The names of the records that the entries in flight change, filtered by `is_chosen`.
    pub(super) fn changed_names(self, is_chosen: impl Fn(&[u8]) -> bool) -> Vec<Bytes> {
        let Some(table) = self.in_flight() else { return Vec::new() };
        table.rows().names_in_flight().filter(|name| is_chosen(name)).map(Bytes::copy_from_slice).collect()
    }

    /// The changes of each entry in flight, oldest first.
    pub(super) fn entries(self) -> Vec<Bytes> {
        let Some(table) = self.in_flight() else { return Vec::new() };
        table.log().staged.iter().map(|entry| entry.changes.clone()).collect()
    }

    /// As [`RecordStore::read`].
    #[inline(always)]
    pub(crate) fn read(
        self,
        position: Position,
        name: &[u8],
        with: &mut dyn FnMut(Option<&[u8]>),
    ) -> Result<(), Error> {
        match self.with_changed(position, name, &mut *with) {
            Some(()) => Ok(()),
            None => self.bucket.read(position, name, with),
        }
    }

    /// As [`Base::read`], with the changes of a log entry on top.
    #[inline]
    pub(crate) fn read_newest(
        self,
        writes: &WriteSet,
        position: Position,
        name: &[u8],
        with: &mut dyn FnMut(Option<&[u8]>),
    ) -> Result<(), Error> {
        let shard = match self.overlay {
            Overlay::Drained(table) | Overlay::InFlight(table, _) => Some(table),
            Overlay::None | Overlay::Fetched(_) => None,
        };
        if let Some(table) = writes.table().filter(|_| shard.is_some() || !writes.is_empty())
            && let Some((version, is_in_flight)) = lock(table).newest(position, name)
        {
            if is_in_flight {
                self.see_all();
            }
            match version {
                Version::Open(number) => with(writes.record(*number)),
                _ => run_for(version.bytes(), || with(version.record().as_deref())),
            }
            return Ok(());
        }
        match shard {
            Some(table) => self.bucket.read_from(table.engine(), position, name, with),
            None => self.read(position, name, with),
        }
    }

    /// As [`RecordStore::cell`].
    #[inline]
    pub(super) fn record(self, position: Position, name: &[u8]) -> Result<Option<Bytes>, Error> {
        let mut copy = None;
        self.read(position, name, &mut |record| copy = record.map(Bytes::copy_from_slice))?;
        Ok(copy)
    }

    /// Whether a key has a cell for which `counts` holds, once the clearings in `header` are applied. `None` if a scan of `records_max`
    /// stored records, or damage, leaves that open.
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
        let changed = self.changed_names(|cell| record_name::subkey_under(name, cell).is_some());
        for cell_name in changed.iter().chain(fetched) {
            changed_count += 1;
            if let Some(Some(record)) = self.changed(cell_name)
                && counts(cell_name, &crate::bucket::decode(Some(&record))?.after(&cleared))
            {
                return Ok(Some(true));
            }
        }
        if self.fetched().is_some() {
            return Ok(Some(false));
        }
        let is_current = |cell_name: &[u8], _: &[u8], cell: &Cell<'_>| {
            !self.is_changed(cell_name) && counts(cell_name, cell)
        };
        self.bucket.has_member(name, header, records_max.saturating_add(changed_count), is_current)
    }
}

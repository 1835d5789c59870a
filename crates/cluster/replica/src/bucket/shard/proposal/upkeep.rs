//! The changes of a shard that no service makes: expiry, and the removal of dead cells.
//!
//! They go through the log like any other change, so that all replicas keep the same records.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::limits::SCAN_PIECE_RECORDS;
use slipring_model::{Error, Position, record_name};
use slipring_service::Cell;

use super::Proposal;
use crate::bucket::decode;
use crate::bucket::records::live::{Counts, Difference};
use crate::bucket::records::verdicts::{self, Found};
use crate::failure::stored;

impl Proposal<'_> {
    /// Removes the value of a record if it has expired, unless a transaction has locked its key.
    ///
    /// # Errors
    /// The record is damaged, or the disk is full.
    pub fn expire(&mut self, name: &Bytes) -> Result<(), Error> {
        let position = Position::of(name);
        // No transaction has seen a flushed value, and it must be removed before its flush mark.
        if self.is_locked(position) && !self.is_flushed(name)? {
            return Ok(());
        }
        self.visit(position, name, &mut |_, _| {})
    }

    /// Notes a time from which the hash with this header may have an expired field.
    pub(super) fn note_field_expiry(&mut self, name: &[u8], at_ms: u64) {
        match self.made.field_expiries.last_mut() {
            Some((last, last_ms)) if *last == name => *last_ms = at_ms.min(*last_ms),
            // The name may be a part of a client's buffer.
            _ => self.made.field_expiries.push((Bytes::copy_from_slice(name), at_ms)),
        }
    }

    /// Removes the keys that are empty because their last cell has expired. Call it after the last request.
    ///
    /// # Errors
    /// A record is damaged, or the disk is full.
    pub fn end_hollow_keys(&mut self) -> Result<(), Error> {
        if self.expiring.is_empty() {
            return Ok(());
        }
        // The cells that this proposal removes are still stored.
        let records_max = self.writes.records().count() + SCAN_PIECE_RECORDS;
        for name in std::mem::take(self.expiring) {
            let position = Position::of(&name);
            let record = self.load(position, &name)?;
            let header = decode(record.as_deref())?;
            // A request that writes a cell also changes the header. Otherwise this proposal has only removed cells of the key.
            if self.has_changed(&name) || !header.only_holds_cells() {
                continue;
            }
            let stays = |cell_name: &[u8], cell: &Cell<'_>| cell.has_value() && !self.removes(cell_name);
            if self.base.has_cell(&name, &header, records_max, stays)? == Some(false) {
                self.remove(position, &name)?;
            }
        }
        Ok(())
    }

    /// Removes the dead cells among the first records of a range, and the headers of deleted keys without cells. Returns the position of the rest.
    ///
    /// # Errors
    /// A record is damaged.
    pub fn sweep(&mut self, range: RangeInclusive<Position>) -> Result<Option<Position>, Error> {
        let page = self.bucket.brief_page(range)?;
        let mut cells = Vec::new();
        let mut bare_headers = Vec::new();
        for (name, record) in &page.records {
            self.note_if_detached(name);
            // The stored records say nothing about a key that this proposal has changed.
            // An entry in flight names each record. So the dead cells of a key are swept even while it is written without a pause.
            if self.has_changed(name)
                || self.has_changed(record_name::split(name).0)
                || self.base.is_changed(name)
            {
                continue;
            }
            let cell = decode(Some(record))?;
            if record_name::is_cell(name) {
                cells.push(Found::of(Position::of(name), name, &cell));
            } else if cell.is_bare() {
                bare_headers.push((name, record));
            } else if record_name::is_of_object(name) && self.may_detach {
                self.doubted_objects.insert(name.clone());
            }
        }
        let mut dead = verdicts::dead_among(self.bucket, cells, |_| {})?.dead.into_iter().peekable();
        for (name, record) in &page.records {
            if dead.next_if(|cell| cell.name == name).is_some() {
                self.discard(name, record)?;
            }
        }
        // Only its header shows that a cell is dead, so the header must not be removed in an earlier entry than the cell.
        for (name, record) in bare_headers {
            if !self.may_have_cells(name)? {
                self.discard(name, record)?;
            }
        }
        Ok(page.next)
    }

    /// Removes a record that no request can see.
    pub(super) fn discard(&mut self, name: &Bytes, record: &[u8]) -> Result<(), Error> {
        let was = Counts::of(&decode(Some(record))?);
        let difference = Difference { before: record.len(), is_kept: false, was, is: Counts::default() };
        self.put_own(name, &difference, None);
        Ok(())
    }

    /// Whether this proposal, or else an entry in flight, removes a record.
    fn removes(&self, name: &[u8]) -> bool {
        if !self.has_changed(name) && !self.base.is_changed(name) {
            return false;
        }
        let mut is_removed = false;
        // The table has the record, so this cannot fail.
        drop(
            self.base.read_newest(self.writes, Position::of(name), name, &mut |record| {
                is_removed = record.is_none()
            }),
        );
        is_removed
    }

    /// Whether a key may have cells after this proposal. If many were removed lately, only a later sweep can tell in a short time.
    fn may_have_cells(&self, header: &Bytes) -> Result<bool, Error> {
        let mut has_cells = false;
        let visit = &mut |_, name: &[u8], _: Option<&[u8]>| {
            has_cells =
                matches!(record_name::split(name), (of, Some(_)) if of == header) && !self.removes(name);
            !has_cells
        };
        let rest = self
            .bucket
            .engine
            .scan_briefly(self.bucket.id, Position::of(header).of_cells(), visit)
            .map_err(stored)?;
        Ok(has_cells || rest.is_some())
    }
}

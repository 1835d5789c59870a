//! Scans of a bucket's records: in pieces, so that no lock or thread is held for long, or over the members of one key.
//!
//! A visitor gets `None` for a damaged record, and must not read other records.

use std::ops::RangeInclusive;

use slipring_model::limits::{SCAN_PIECE_BYTES, SCAN_PIECE_RECORDS};
use slipring_model::{Error, Position, record_name};

use crate::bucket::Bucket;
use crate::failure::stored;

/// A piece of a scan is full at so many records, or so many bytes of names and records.
#[derive(Clone, Copy)]
pub(crate) struct PieceSize {
    pub(crate) records: usize,
    pub(crate) bytes: usize,
}

impl PieceSize {
    pub(crate) const USUAL: Self = Self { records: SCAN_PIECE_RECORDS, bytes: SCAN_PIECE_BYTES };

    pub(crate) const fn of_records(records: usize) -> Self {
        Self { records, bytes: usize::MAX }
    }
}

impl Bucket {
    /// Visits the first records of a range, until the piece is full or `visit` returns `false`. Returns the start of the next piece.
    ///
    /// That start is only a position, so a piece always includes the remaining records at its last position.
    pub(crate) fn scan_piece(
        &self,
        range: RangeInclusive<Position>,
        size: PieceSize,
        mut visit: impl FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<Option<Position>, Error> {
        let mut records = 0;
        let mut bytes = 0;
        let mut full_at = None;
        let mut next = None;
        let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
            if full_at.is_some_and(|last| last != position) {
                next = Some(position);
                return false;
            }
            records += 1;
            bytes += name.len() + record.map_or(0, <[u8]>::len);
            if !visit(position, name, record) || records >= size.records || bytes >= size.bytes {
                full_at = Some(position);
            }
            true
        };
        self.engine.scan(self.id, range, None, visit).map_err(stored)?;
        Ok(next)
    }

    /// Visits the subkeys and records of a key's members in a range, until `visit` returns `false`.
    pub(crate) fn scan_members(
        &self,
        header: &[u8],
        range: RangeInclusive<Position>,
        mut visit: impl FnMut(&[u8], Option<&[u8]>) -> bool,
    ) -> Result<(), Error> {
        // Other keys can be at these positions, too.
        let visit = &mut |_, name: &[u8], record: Option<&[u8]>| {
            record_name::subkey_under(header, name).is_none_or(|subkey| visit(subkey, record))
        };
        self.engine.scan(self.id, range, None, visit).map_err(stored)
    }
}

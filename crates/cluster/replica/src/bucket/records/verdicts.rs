//! Judges cells by the headers of their keys: a cell is dead once a clearing has covered its writes.

use bytes::Bytes;
use slipring_model::{Dot, Error, Position, planted, record_name};
use slipring_service::{Cell, Content};

use super::live::Counts;
use crate::bucket::{RecordStore, decode};

/// A record that a scan has found.
pub(crate) struct Found {
    pub(crate) position: Position,
    pub(crate) name: Bytes,
    pub(crate) counts: Counts,
    /// The surviving writes of a cell.
    writes: Vec<Dot>,
    /// Those among them that are no tombstones.
    values: Vec<Dot>,
    pub(crate) has_counted: bool,
    is_buried: bool,
}

/// The state of some cells under their headers.
#[derive(Default)]
pub(crate) struct Verdicts {
    /// The dead cells, in record order.
    pub(crate) dead: Vec<Found>,
    /// The cells with dead values beside a living tombstone or TTL.
    pub(crate) half_dead: Vec<Found>,
    /// The headers of keys that have living cells but no value.
    pub(crate) ended: Vec<Bytes>,
}

impl Found {
    pub(crate) fn of(position: Position, name: &[u8], cell: &Cell<'_>) -> Self {
        let writes = cell.siblings.iter().map(|sibling| sibling.dot).collect();
        let values = cell.siblings.iter().filter(|sibling| sibling.content != Content::Tombstone);
        Self {
            position,
            name: Bytes::copy_from_slice(name),
            counts: Counts::of(cell),
            writes,
            values: values.map(|sibling| sibling.dot).collect(),
            has_counted: cell.has_counted(),
            is_buried: cell.is_buried(),
        }
    }
}

/// The stored header of the last cell that was looked at.
#[derive(Default)]
pub(crate) struct Headers(Option<(Bytes, Option<Bytes>)>);

impl Headers {
    /// The name and the record of the header of a cell.
    pub(crate) fn of(
        &mut self,
        bucket: &RecordStore,
        name: &[u8],
    ) -> Result<Option<(&Bytes, &Bytes)>, Error> {
        let (of, _) = record_name::split(name);
        // The cells of a key follow each other.
        if self.0.as_ref().is_none_or(|(name, _)| name != of) {
            self.0 = Some((Bytes::copy_from_slice(of), bucket.cell(Position::of(of), of)?));
        }
        Ok(self.0.as_ref().and_then(|(name, record)| Some((name, record.as_ref()?))))
    }

    /// The record of the header, if `name` is that of a cell.
    #[inline]
    pub(crate) fn of_member(&mut self, bucket: &RecordStore, name: &[u8]) -> Result<Option<&[u8]>, Error> {
        if !record_name::is_cell(name) {
            return Ok(None);
        }
        Ok(self.of(bucket, name)?.map(|(_, record)| &record[..]))
    }

    /// Uses a header that is about to be stored.
    pub(crate) fn set(&mut self, name: &Bytes, record: &[u8]) {
        self.0 = Some((name.clone(), Some(Bytes::copy_from_slice(record))));
    }

    /// Whether a cell that arrives is dead. Once stored, it could outlive the purge of its header.
    pub(crate) fn is_dead(&mut self, bucket: &RecordStore, name: &[u8], cell: &[u8]) -> Result<bool, Error> {
        let header = if record_name::is_cell(name) { self.of(bucket, name)? } else { None };
        let (Some((_, header)), Ok(cell)) = (header, Cell::decode(cell)) else { return Ok(false) };
        let writes: Vec<Dot> = cell.siblings.iter().map(|sibling| sibling.dot).collect();
        Ok(decode(Some(header))?.has_cleared(&writes) && !cell.is_buried())
    }
}

/// Judges some cells by their headers. `doubt` gets each emptied header that has a living cell.
pub(crate) fn dead_among(
    bucket: &RecordStore,
    cells: Vec<Found>,
    doubt: impl Fn(&[u8]),
) -> Result<Verdicts, Error> {
    let mut verdicts = Verdicts::default();
    let mut headers = Headers::default();
    for cell in cells.into_iter().filter(|cell| !cell.is_buried) {
        let Some((name, record)) = headers.of(bucket, &cell.name)? else { continue };
        let header = decode(Some(record))?;
        // Planted bug: the removal of dead cells also removes those that were written after the clearing.
        let is_mistaken = planted("BuryLater") && header.cleared().is_some_and(|seen| !seen.is_empty());
        if header.has_cleared(&cell.writes) || is_mistaken {
            verdicts.dead.push(cell);
            continue;
        }
        if header.is_emptied() {
            if cell.counts.is_live {
                doubt(name);
            }
        } else if header.is_bare() && is_announced(&cell, &header) && verdicts.ended.last() != Some(name) {
            verdicts.ended.push(name.clone());
        }
        if !cell.values.is_empty() && header.has_cleared(&cell.values) {
            verdicts.half_dead.push(cell);
        }
    }
    Ok(verdicts)
}

fn is_announced(cell: &Found, header: &Cell<'_>) -> bool {
    cell.writes.iter().all(|write| header.context.covers(*write))
}

//! The records that are known to be damaged. Every reader notes them here, and each kind of bucket repairs them in its own way.

use std::ops::{Bound, RangeInclusive};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use slipring_model::{Error, Position};
use slipring_service::Cell;

use crate::bucket::RecordStore;
use crate::failure::{damaged, is_damage};

/// The number of damaged keys that a bucket remembers. The scrub finds the rest again.
const DAMAGED_KEYS_MAX: usize = 100_000;

impl RecordStore {
    /// Returns `result` unchanged. Notes damage for repair.
    #[inline(always)]
    pub(crate) fn noting<R>(
        &self,
        position: Position,
        key: &[u8],
        result: Result<R, Error>,
    ) -> Result<R, Error> {
        if let Err(error) = &result
            && is_damage(error)
        {
            self.note_damage(position, key);
        }
        result
    }

    #[cold]
    pub(crate) fn note_damage(&self, position: Position, key: &[u8]) {
        self.troubles.fetch_add(1, Ordering::Release);
        let mut damaged = self.damaged.lock();
        if damaged.len() < DAMAGED_KEYS_MAX {
            damaged.insert((position, Bytes::copy_from_slice(key)));
        }
    }

    /// Decodes a scanned record as a cell. Notes damage for repair.
    #[inline]
    pub(crate) fn decode<'r>(
        &self,
        position: Position,
        key: &[u8],
        record: Option<&'r [u8]>,
    ) -> Option<Cell<'r>> {
        let cell = record.and_then(|record| Cell::decode(record).ok());
        if cell.is_none() {
            self.note_damage(position, key);
        }
        cell
    }

    /// Decodes a record that was read by its name. Notes damage for repair.
    #[inline(always)]
    pub(crate) fn decode_named<'r>(&self, name: &[u8], record: Option<&'r [u8]>) -> Result<Cell<'r>, Error> {
        let Some(record) = record else { return Ok(Cell::default()) };
        Cell::decode(record).map_err(|cause| {
            self.note_damage(Position::of(name), name);
            damaged(cause)
        })
    }

    /// Up to `limit` keys with a damaged record, starting after the key `after`.
    pub fn damaged(&self, after: &(Position, Bytes), limit: usize) -> Vec<(Position, Bytes)> {
        let after = (Bound::Excluded(after.clone()), Bound::Unbounded);
        self.damaged.lock().range(after).take(limit).cloned().collect()
    }

    /// The number of keys that are known to have a damaged record.
    pub fn damaged_count(&self) -> usize {
        self.damaged.lock().len()
    }

    /// Whether a record between two positions is known to be damaged and not repaired yet.
    pub fn is_damaged_within(&self, from: Position, to: Position) -> bool {
        let range = (Bound::Included((from, Bytes::new())), Bound::Unbounded);
        self.damaged.lock().range(range).next().is_some_and(|(position, _)| *position <= to)
    }

    /// The first position of a range with a record that is known to be damaged.
    pub fn first_damage(&self, range: &RangeInclusive<Position>) -> Option<Position> {
        let damaged = self.damaged.lock();
        let (position, _) = damaged.range((*range.start(), Bytes::new())..).next()?;
        range.contains(position).then_some(*position)
    }

    /// A number that changes with each damaged record and each failed write. `None` while damage is not repaired.
    pub fn troubles(&self) -> Option<u64> {
        let count = self.troubles.load(Ordering::Acquire);
        (self.damaged_count() == 0).then_some(count)
    }
}

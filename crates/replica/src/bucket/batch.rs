//! Changes to several records of one bucket, applied together under the locks of their partitions.

use slipring_model::Position;
use slipring_service::Cell;

use super::live::Worth;

/// The changes. One buffer contains all keys and records.
#[derive(Default)]
pub(super) struct Batch {
    bytes: Vec<u8>,
    pub(super) changes: Vec<Changed>,
}

/// One change, and the counts of its record before and after.
pub(super) struct Changed {
    pub(super) position: Position,
    pub(super) was: Worth,
    pub(super) is: Worth,
    /// The end of its key in the buffer. The key begins at the end of the previous change.
    key_end: usize,
    end: usize,
    is_kept: bool,
}

impl Batch {
    /// Replaces a record with a cell, or removes it if there is no cell.
    pub(super) fn add(&mut self, position: Position, key: &[u8], was: Worth, cell: Option<&Cell<'_>>) {
        self.bytes.extend_from_slice(key);
        let key_end = self.bytes.len();
        cell.into_iter().for_each(|cell| cell.encode(&mut self.bytes));
        let is = cell.map(Worth::of).unwrap_or_default();
        let (end, is_kept) = (self.bytes.len(), cell.is_some());
        self.changes.push(Changed { position, was, is, key_end, end, is_kept });
    }

    /// Replaces a record with another one, which has other counts. `None` removes it.
    pub(super) fn add_record(
        &mut self,
        position: Position,
        key: &[u8],
        (was, is): (Worth, Worth),
        record: Option<&[u8]>,
    ) {
        self.bytes.extend_from_slice(key);
        let key_end = self.bytes.len();
        self.bytes.extend_from_slice(record.unwrap_or_default());
        self.changes.push(Changed {
            position,
            was,
            is,
            key_end,
            end: self.bytes.len(),
            is_kept: record.is_some(),
        });
    }

    /// An empty batch with room for so many usual changes.
    pub(super) fn with_room_for(count: usize) -> Self {
        Self { bytes: Vec::with_capacity(count * 192), changes: Vec::with_capacity(count) }
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.changes.clear();
    }

    /// The bytes of all keys and records.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    /// All keys with their new records.
    pub(super) fn records(&self) -> impl Iterator<Item = (Position, &[u8], Option<&[u8]>)> {
        let starts = std::iter::once(0).chain(self.changes.iter().map(|change| change.end));
        self.changes.iter().zip(starts).map(|(change, start)| {
            let key = self.bytes.get(start..change.key_end).unwrap_or_default();
            let record = self.bytes.get(change.key_end..change.end).unwrap_or_default();
            (change.position, key, change.is_kept.then_some(record))
        })
    }
}

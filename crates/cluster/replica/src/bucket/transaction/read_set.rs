//! Stored records of one locked partition, copied into one buffer so that their cells can borrow from it.

use std::ops::Range;

use slipring_model::{Error, Position, VersionVector, record_name};
use slipring_service::Cell;
use slipring_storage::PackCache;

use super::super::Bucket;
use super::super::write_set::append;
use super::records::position_beside;

/// The bytes of a usual member with its name.
const USUAL_RECORD_BYTES: usize = 96;

pub(super) struct ReadSet {
    /// A position in the partition.
    home: Position,
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    pack: PackCache,
}

struct Entry {
    position: Position,
    name: Range<usize>,
    /// The length of the name of its header.
    header_bytes: usize,
    record: Option<Range<usize>>,
}

/// A record and its cell. An absent record has an empty cell.
pub(super) struct Stored<'r> {
    pub(super) position: Position,
    pub(super) name: &'r [u8],
    pub(super) record: Option<&'r [u8]>,
    pub(super) cell: Cell<'r>,
}

impl<'r> Stored<'r> {
    /// The cell of a member without the writes that a clearing has seen. `None` if it has no such write.
    pub(super) fn without(&self, cleared: &VersionVector) -> Option<Cell<'r>> {
        let has_cleared_write = self.cell.siblings.iter().any(|sibling| cleared.covers(sibling.dot));
        has_cleared_write.then(|| self.cell.clone().after(cleared))
    }
}

impl ReadSet {
    pub(super) fn with_room_for(count: usize, home: Position) -> Self {
        let bytes = Vec::with_capacity(count * USUAL_RECORD_BYTES);
        Self { home, bytes, entries: Vec::with_capacity(count), pack: PackCache::default() }
    }

    /// Reads a record that the set does not contain yet.
    pub(super) fn load(&mut self, bucket: &Bucket, name: &[u8]) -> Result<(), Error> {
        let (header, subkey) = record_name::split(name);
        let same_key = self.entries.last().filter(|last| {
            last.header_bytes == header.len() && self.bytes.split_at(last.name.start).1.starts_with(header)
        });
        let position = match same_key.zip(subkey) {
            Some((last, subkey)) => last.position.of_cell(subkey),
            None => position_beside(bucket, self.home, name)?,
        };
        let mut record = None;
        bucket.read_locked(position, name, &mut self.pack, &mut |found| {
            record = found.map(|found| append(&mut self.bytes, found));
        })?;
        let name = append(&mut self.bytes, name);
        self.entries.push(Entry { position, name, header_bytes: header.len(), record });
        Ok(())
    }

    /// The bytes of all names and records.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Decodes the records in the order in which they were loaded.
    pub(super) fn decode(&self, bucket: &Bucket) -> Result<Vec<Stored<'_>>, Error> {
        let bytes = |range: &Range<usize>| self.bytes.get(range.clone()).unwrap_or_default();
        let mut all = Vec::with_capacity(self.entries.len());
        for entry in &self.entries {
            let name = bytes(&entry.name);
            let record = entry.record.as_ref().map(bytes);
            all.push(Stored {
                position: entry.position,
                name,
                record,
                cell: bucket.decode_named(name, record)?,
            });
        }
        Ok(all)
    }
}

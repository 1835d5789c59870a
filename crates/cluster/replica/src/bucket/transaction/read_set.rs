//! Stored records of one locked partition, copied into one buffer so that their cells can borrow from it.

use std::borrow::Cow;
use std::ops::Range;

use slipring_model::{Error, Position, VersionVector, record_name};
use slipring_service::Cell;
use slipring_storage::{PackCache, RecordKey};

use super::super::QuorumReplica;
use super::super::write_set::append;
use super::records::counted_bytes;

/// The bytes of a usual member with its name.
const USUAL_RECORD_BYTES: usize = 96;

#[derive(Default)]
pub(super) struct ReadSet {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    /// The part of `bytes` that [`counted_bytes`] leaves out.
    uncounted: usize,
}

struct Entry {
    position: Position,
    name: Range<usize>,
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
    /// The writes that the clearings of this header have seen.
    pub(super) fn cleared(&self) -> Cow<'_, VersionVector> {
        match &*self.cell.siblings {
            [only] => only.cleared.as_deref().map(Cow::Borrowed),
            _ => self.cell.cleared().map(|cleared| Cow::Owned(*cleared)),
        }
        .unwrap_or_default()
    }

    /// The cell of a member without the writes that a clearing has seen. `None` if it has no such write.
    pub(super) fn without(&self, cleared: &VersionVector) -> Option<Cell<'r>> {
        let has_cleared_write = self.cell.siblings.iter().any(|sibling| cleared.covers(sibling.dot));
        has_cleared_write.then(|| self.cell.clone().after(cleared))
    }
}

impl ReadSet {
    pub(super) fn with_room_for(count: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(count * USUAL_RECORD_BYTES),
            entries: Vec::with_capacity(count),
            uncounted: 0,
        }
    }

    /// Reads the header or a member of the key that the bucket has opened last.
    pub(super) fn load(
        &mut self,
        bucket: &QuorumReplica,
        header: RecordKey<'_>,
        subkey: Option<&[u8]>,
        packs: &mut PackCache,
    ) -> Result<(), Error> {
        let mut record = None;
        bucket.read_of_key(header, subkey, packs, |found| {
            self.uncounted += found.len() - counted_bytes(found);
            record = Some(append(&mut self.bytes, found));
        })?;
        let start = self.bytes.len();
        match subkey {
            Some(subkey) => record_name::append_cell(&mut self.bytes, header.key, subkey),
            None => self.bytes.extend_from_slice(header.key),
        }
        let position = subkey.map_or(header.position, |subkey| header.position.of_cell(subkey));
        self.entries.push(Entry { position, name: start..self.bytes.len(), record });
        Ok(())
    }

    /// The bytes with which all names and records count.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len() - self.uncounted
    }

    /// Decodes the records in the order in which they were loaded.
    pub(super) fn decode(&self, bucket: &QuorumReplica) -> Result<Vec<Stored<'_>>, Error> {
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

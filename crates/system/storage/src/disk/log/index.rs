//! The index of the Raft entries: where each one lies in the files of the WAL.
//!
//! Each flush saves the index in a file: a checksum, and 28 bytes for each entry. So a start reads no old segment, and damage in
//! one costs only the entries that it hits.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use slipring_model::{BucketId, Position};
use xxhash_rust::xxh3::xxh3_64;

use super::folder::{Folder, Kind, Name, damaged};
use crate::{Error, Write};

const ROW_BYTES: usize = 28;

/// The key of an entry.
pub(super) type Place = (BucketId, Position);

/// The section of a file that contains an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) file: u64,
    pub(super) offset: u32,
    pub(super) length: u32,
}

impl Location {
    /// A section of the frame at `frame_offset`.
    pub(super) fn new(file: Name, frame_offset: u64, section: Range<usize>) -> Self {
        let offset = u32::try_from(frame_offset + section.start as u64);
        let offset = offset.expect("writers wait for a flush long before a file has 4 GiB");
        Self { file: file.number, offset, length: section.len() as u32 }
    }
}

/// An entry, and its location.
#[derive(Clone, Copy)]
pub(super) struct Row {
    pub(super) place: Place,
    pub(super) location: Location,
}

#[derive(Clone, Default)]
pub(super) struct Index {
    locations: BTreeMap<Place, Location>,
    /// The bytes of all entries.
    pub(super) bytes: u64,
}

impl Index {
    /// Applies the writes of entries; `added` has the location of each new one. Returns the writes that belong to the tree.
    pub(super) fn apply<'s, 'w>(
        &mut self,
        writes: &'s [Write<'w>],
        mut added: impl Iterator<Item = Location>,
    ) -> Cow<'s, [Write<'w>]> {
        if !writes.iter().any(|write| write.at.is_raft_entry()) {
            return Cow::Borrowed(writes);
        }
        let mut others = Vec::with_capacity(writes.len() - 1);
        for write in writes {
            let place = (write.at.bucket, write.at.position);
            if !write.at.is_raft_entry() {
                others.push(*write);
            } else if write.record.is_some()
                && let Some(location) = added.next()
            {
                self.insert(place, location);
            } else if let Some(removed) = self.locations.remove(&place) {
                self.bytes -= u64::from(removed.length);
            } else {
                // The migration from format 1 leaves its entries in the tree, where they stay until they are removed.
                others.push(*write);
            }
        }
        Cow::Owned(others)
    }

    pub(super) fn insert(&mut self, place: Place, location: Location) {
        self.bytes += u64::from(location.length);
        if let Some(replaced) = self.locations.insert(place, location) {
            self.bytes -= u64::from(replaced.length);
        }
    }

    pub(super) fn get(&self, place: Place) -> Option<Location> {
        self.locations.get(&place).copied()
    }

    pub(super) fn first_in(&self, bucket: BucketId, range: &RangeInclusive<Position>) -> Option<Position> {
        let (first, _) = self.locations.range((bucket, *range.start())..).next()?;
        (*first <= (bucket, *range.end())).then_some(first.1)
    }

    pub(super) fn rows(&self) -> Vec<Row> {
        self.locations.iter().map(|(place, location)| Row { place: *place, location: *location }).collect()
    }

    /// Reads what [`save`] has written.
    pub(super) fn load(folder: &Folder, number: u64) -> Result<Self, Error> {
        if number == 0 {
            return Ok(Self::default());
        }
        let file = folder.open(Name { number, kind: Kind::Index })?;
        let content = file.read(0, file.length()?)?;
        let whole = content.split_last_chunk().filter(|(rows, sum)| xxh3_64(rows).to_le_bytes() == **sum);
        let (rows, _) = whole.ok_or_else(|| damaged(&file.path, "its checksum does not match"))?;
        let locations: BTreeMap<_, _> = rows.chunks(ROW_BYTES).filter_map(decode).collect();
        Ok(Self { bytes: locations.values().map(|location| u64::from(location.length)).sum(), locations })
    }
}

/// Writes and syncs a file with these rows. Returns its number, or 0 if no rows need a file.
pub(super) fn save(folder: &Folder, rows: &[Row]) -> Result<u64, Error> {
    if rows.is_empty() {
        return Ok(0);
    }
    let mut bytes = Vec::with_capacity((rows.len() + 1) * ROW_BYTES);
    for Row { place: (bucket, position), location } in rows {
        bytes.extend_from_slice(&bucket.0.to_le_bytes());
        bytes.extend_from_slice(&position.0.to_le_bytes());
        bytes.extend_from_slice(&location.file.to_le_bytes());
        bytes.extend_from_slice(&location.offset.to_le_bytes());
        bytes.extend_from_slice(&location.length.to_le_bytes());
    }
    bytes.extend_from_slice(&xxh3_64(&bytes).to_le_bytes());
    let file = folder.create(Kind::Index, |file| {
        file.write(0, &bytes)?;
        file.sync()?;
        folder.sync()
    })?;
    Ok(file.name.number)
}

fn decode(row: &[u8]) -> Option<(Place, Location)> {
    let (bucket, rest) = row.split_first_chunk()?;
    let (position, rest) = rest.split_first_chunk()?;
    let (file, rest) = rest.split_first_chunk()?;
    let (offset, length) = rest.split_first_chunk()?;
    let location = Location {
        file: u64::from_le_bytes(*file),
        offset: u32::from_le_bytes(*offset),
        length: u32::from_le_bytes(*length.first_chunk()?),
    };
    Some(((BucketId(u32::from_le_bytes(*bucket)), Position(u64::from_le_bytes(*position))), location))
}

//! The frame around each batch in a file.
//!
//! A frame has the length of its body (4 bytes), its number (8), the checksum of the body (8), the last synced batch (8), the
//! checksum of these (4), the body, and padding. Numbers are little-endian.
//!
//! Each write ends with an *end marker*, which the next frame overwrites. A start that finds the marker knows that
//! no later batch was synced. Headers and markers depend on the segment's name, so old content of the file never counts.

use slipring_model::planted;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::folder::{Kind, LogFile, Name};
use crate::Error;

pub(super) const HEADER_BYTES: usize = 32;
pub(super) const MARKER_BYTES: usize = 8;
/// Frames in a segment begin at multiples of this. So a marker lies within one sector, and a search for headers is fast.
pub(super) const ALIGNMENT: usize = 8;
/// The smallest page of the system's cache. The death of a process can end a write between two pages.
pub(super) const PAGE_BYTES: u64 = 4096;

/// The header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// The length of the body.
    pub(super) length: u32,
    /// Each batch has the next number.
    pub(super) number: u64,
    /// In a sealed log, the checksum is that of the sealed bytes. Otherwise it would tell something about the writes.
    pub(super) sum: u64,
    /// The last batch that was synced when this one was written.
    pub(super) synced: u64,
}

impl Header {
    /// Writes the header to the start of a frame.
    pub(super) fn encode(self, file: Name, frame: &mut [u8]) {
        let (header, _) = frame.split_at_mut(HEADER_BYTES);
        let (fields, check) = header.split_last_chunk_mut().expect("a header ends with its checksum");
        let (length, numbers) = fields.split_at_mut(4);
        length.copy_from_slice(&self.length.to_le_bytes());
        for (place, number) in numbers.as_chunks_mut().0.iter_mut().zip([self.number, self.sum, self.synced])
        {
            *place = number.to_le_bytes();
        }
        *check = (checksum(file, fields) as u32).to_le_bytes();
    }

    /// The header at the start of `bytes`, if there is a whole one.
    pub(super) fn decode(file: Name, bytes: &[u8]) -> Option<Self> {
        let (fields, check) = bytes.get(..HEADER_BYTES)?.split_last_chunk()?;
        if u32::from_le_bytes(*check) != checksum(file, fields) as u32 {
            return None;
        }
        let (length, numbers) = fields.split_first_chunk()?;
        let mut numbers = numbers.as_chunks().0.iter().map(|number| u64::from_le_bytes(*number));
        Some(Self {
            length: u32::from_le_bytes(*length),
            number: numbers.next()?,
            sum: numbers.next()?,
            synced: numbers.next()?,
        })
    }

    /// The number that a header at the start of `bytes` would have.
    pub(super) fn peek_number(bytes: &[u8]) -> Option<u64> {
        Some(u64::from_le_bytes(*bytes.get(4..)?.first_chunk()?))
    }

    /// The length of the frame.
    pub(super) fn frame_bytes(self) -> usize {
        (HEADER_BYTES + self.length as usize).next_multiple_of(ALIGNMENT)
    }

    /// The body of a frame, unless it is corrupt.
    pub(super) fn body(self, frame: &[u8]) -> Option<&[u8]> {
        let body = frame.get(HEADER_BYTES..)?.get(..self.length as usize)?;
        (xxh3_64(body) == self.sum).then_some(body)
    }
}

pub(super) fn end_marker(segment: Name, offset: u64) -> [u8; MARKER_BYTES] {
    checksum(segment, &offset.to_le_bytes()).to_le_bytes()
}

/// Writes a frame and its end marker over the marker at `offset`, so that the death of the process leaves no torn tail.
pub(super) fn append_at(segment: &LogFile, offset: u64, bytes: &[u8]) -> Result<(), Error> {
    if offset % PAGE_BYTES + bytes.len() as u64 <= PAGE_BYTES {
        return segment.write(offset, bytes);
    }
    // The old marker is replaced last. Until then a start finds a clean end, and rightly so: a sync covers a batch only after this
    // function has returned. Damage to a complete frame does not restore the marker, so it is still noticed.
    let (over_marker, rest) = bytes.split_at(MARKER_BYTES);
    segment.write(offset + MARKER_BYTES as u64, rest)?;
    segment.write(offset, over_marker)
}

/// Makes `offset` the end of the batches in a file, and removes all that follows.
pub(super) fn end_at(file: &LogFile, offset: u64) -> Result<(), Error> {
    file.truncate(offset + MARKER_BYTES as u64)?;
    file.write(offset, &end_marker(file.name, offset))
}

fn checksum(file: Name, bytes: &[u8]) -> u64 {
    match file.kind {
        // Planted bug: a start accepts the batches that a reused segment had before.
        Kind::Segment { salt } if !planted("AcceptOldContent") => {
            xxh3_64_with_seed(bytes, file.number ^ u64::from(salt) << 32)
        }
        _ => xxh3_64(bytes),
    }
}

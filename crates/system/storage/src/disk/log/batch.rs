//! A batch of writes as the body of a frame, and back.
//!
//! A *section* is a list of writes, which a sealed directory seals together. Each write has the length of its key (2 bytes), the
//! length of its record (4), the key and the record, both in their stored form. A body has several sections, each after
//! its length (4). A Raft entry has its own section, so that it can be read alone.

use std::borrow::Cow;
use std::ops::Range;

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::folder::Name;
use super::frame::{ALIGNMENT, HEADER_BYTES, Header, MARKER_BYTES, end_marker};
use crate::Write;
use crate::disk::record::{self, PLACE_BYTES, SUM_BYTES, push_key, record_key};
use crate::seal::Seal;

const WRITE_HEAD_BYTES: usize = 6;
const SECTION_HEAD_BYTES: usize = 4;

/// An encoded batch, with space for its header.
pub(super) struct Batch {
    pub(super) bytes: Vec<u8>,
    header: Header,
    /// The sections of its Raft entries within the frame.
    pub(super) entries: SmallVec<Range<usize>, 2>,
}

impl Batch {
    pub(super) fn of(writes: &[Write<'_>], seal: Option<&Seal>) -> Self {
        let write_bytes =
            |write| SECTION_HEAD_BYTES + WRITE_HEAD_BYTES + key_bytes(write) + record_bytes(write);
        let body_bytes: usize = writes.iter().map(write_bytes).sum();
        let mut bytes = Vec::with_capacity(HEADER_BYTES + body_bytes + ALIGNMENT + MARKER_BYTES);
        bytes.resize(HEADER_BYTES, 0);
        let mut entries = SmallVec::new();
        for section in writes.chunk_by(|one, next| !adds_entry(one) && !adds_entry(next)) {
            bytes.extend_from_slice(&[0; SECTION_HEAD_BYTES]);
            let start = bytes.len();
            push_section(section, seal, &mut bytes);
            let (before, content) = bytes.split_at_mut(start);
            *before.last_chunk_mut().expect("it was just added") = length_of(content).to_le_bytes();
            if section.first().is_some_and(adds_entry) {
                entries.push(start..bytes.len());
            }
        }
        let (_, body) = bytes.split_at(HEADER_BYTES);
        let header = Header { length: length_of(body), number: 0, sum: xxh3_64(body), synced: 0 };
        Self { bytes, header, entries }
    }

    /// Completes the bytes for a place in a segment. Returns the offset of the next frame.
    pub(super) fn frame(&mut self, file: Name, offset: u64, number: u64, synced: u64) -> u64 {
        Header { number, synced, ..self.header }.encode(file, &mut self.bytes);
        self.bytes.resize(self.header.frame_bytes(), 0);
        let end = offset + self.bytes.len() as u64;
        self.bytes.extend_from_slice(&end_marker(file, end));
        end
    }
}

pub(super) fn adds_entry(write: &Write<'_>) -> bool {
    write.at.is_raft_entry() && write.record.is_some()
}

fn key_bytes(write: &Write<'_>) -> usize {
    PLACE_BYTES + write.at.key.len()
}

fn record_bytes(write: &Write<'_>) -> usize {
    write.record.map_or(0, |record| SUM_BYTES + record.len())
}

fn length_of(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("batches are shorter than 4 GiB")
}

fn push_section(writes: &[Write<'_>], seal: Option<&Seal>, bytes: &mut Vec<u8>) {
    let start = bytes.len();
    for write in writes {
        let key_bytes = u16::try_from(key_bytes(write)).expect("keys are shorter than 64 KiB");
        let record_bytes = u32::try_from(record_bytes(write)).expect("records are shorter than 4 GiB");
        bytes.extend_from_slice(&key_bytes.to_le_bytes());
        bytes.extend_from_slice(&record_bytes.to_le_bytes());
        push_key(write.at, bytes);
        if let Some(record) = write.record {
            record::seal(record, bytes);
        }
    }
    if let Some(seal) = seal {
        let clear = bytes.split_off(start);
        seal.batches.seal_randomly(&clear, bytes);
    }
}

/// The sections of a body, each with its range within the frame.
pub(super) fn sections(mut body: &[u8]) -> impl Iterator<Item = (Range<usize>, &[u8])> {
    let body_end = HEADER_BYTES + body.len();
    std::iter::from_fn(move || {
        let length = u32::from_le_bytes(*body.split_off(..SECTION_HEAD_BYTES)?.first_chunk()?) as usize;
        let start = body_end - body.len();
        let section = body.split_off(..length).filter(|section| !section.is_empty())?;
        Some((start..start + length, section))
    })
}

/// A section in clear. `None` if it was changed, or if another key has sealed it.
pub(in crate::disk) fn open<'b>(section: &'b [u8], seal: Option<&Seal>) -> Option<Cow<'b, [u8]>> {
    match seal {
        Some(seal) => seal.batches.open_random(section).map(Cow::Owned),
        None => Some(Cow::Borrowed(section)),
    }
}

/// The writes of a section in clear. `None` if one is corrupt.
pub(in crate::disk) fn writes(mut section: &[u8]) -> Option<SmallVec<Write<'_>, 4>> {
    let mut writes = SmallVec::new();
    while !section.is_empty() {
        let (key_bytes, rest) = section.split_first_chunk()?;
        let (record_bytes, rest) = rest.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(u16::from_le_bytes(*key_bytes).into())?;
        let (stored, rest) = rest.split_at_checked(u32::from_le_bytes(*record_bytes) as usize)?;
        let record = if stored.is_empty() { None } else { Some(record::unseal(stored)?) };
        writes.push(Write { at: record_key(key)?, record });
        section = rest;
    }
    Some(writes)
}

//! Reads the frames of one file of the WAL.

use std::io::{BufReader, Read};
use std::ops::RangeInclusive;

use super::folder::LogFile;
use super::frame::{ALIGNMENT, HEADER_BYTES, Header, end_marker};
use crate::Error;

const BUFFER_BYTES: usize = 256 * 1024;

/// What follows the last whole frame of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The end marker.
    Clean,
    /// A frame that is longer than the rest of the file.
    Unfinished,
    Corrupt,
    /// A batch without its predecessor.
    Gap,
}

pub(super) struct Frame<'r> {
    pub(super) number: u64,
    pub(super) offset: u64,
    pub(super) bytes: &'r [u8],
    pub(super) body: &'r [u8],
}

pub(super) struct Reader<'f> {
    file: &'f LogFile,
    input: BufReader<&'f std::fs::File>,
    length: u64,
    /// The end of the last whole frame.
    pub(super) offset: u64,
    frame: Vec<u8>,
}

impl<'f> Reader<'f> {
    pub(super) fn new(file: &'f LogFile) -> Result<Self, Error> {
        let input = BufReader::with_capacity(BUFFER_BYTES, &file.file);
        Ok(Self { file, input, length: file.length()?, offset: 0, frame: Vec::new() })
    }

    /// The next frame, if it is whole and leaves no gap after the batch `last`.
    pub(super) fn next(&mut self, last: u64) -> Result<Result<Frame<'_>, End>, Error> {
        let name = self.file.name;
        let offset = self.offset;
        let left = (self.length - offset) as usize;
        self.frame.clear();
        self.fill(left.min(HEADER_BYTES))?;
        let is_clean = self.frame.starts_with(&end_marker(name, offset));
        let header = match Header::decode(name, &self.frame) {
            _ if is_clean => return Ok(Err(End::Clean)),
            None if left < HEADER_BYTES => return Ok(Err(End::Unfinished)),
            None => return Ok(Err(End::Corrupt)),
            Some(header) if header.number > last + 1 => return Ok(Err(End::Gap)),
            Some(header) if header.frame_bytes() > left => return Ok(Err(End::Unfinished)),
            Some(header) => header,
        };
        self.fill(header.frame_bytes())?;
        let Some(body) = header.body(&self.frame) else { return Ok(Err(End::Corrupt)) };
        self.offset += self.frame.len() as u64;
        Ok(Ok(Frame { number: header.number, offset, bytes: &self.frame, body }))
    }

    fn fill(&mut self, length: usize) -> Result<(), Error> {
        let known = self.frame.len();
        self.frame.resize(length, 0);
        self.input.read_exact(self.frame.split_at_mut(known).1).map_err(|error| self.file.failure(&error))
    }
}

/// The header at the start of a file, if there is one.
pub(super) fn first_header(file: &LogFile) -> Result<Option<Header>, Error> {
    let length = file.length()?.min(HEADER_BYTES as u64);
    Ok(Header::decode(file.name, &file.read(0, length)?))
}

/// Searches a segment from `offset` on for the last header with one of these numbers.
pub(super) fn last_header(
    segment: &LogFile,
    offset: u64,
    numbers: &RangeInclusive<u64>,
) -> Result<Option<Header>, Error> {
    let length = segment.length()?;
    let mut found = None;
    for start in (offset..length).step_by(BUFFER_BYTES) {
        let piece = segment.read(start, (length - start).min((BUFFER_BYTES + HEADER_BYTES) as u64))?;
        for bytes in piece.windows(HEADER_BYTES).step_by(ALIGNMENT) {
            if Header::peek_number(bytes).is_some_and(|number| numbers.contains(&number)) {
                // Many places are tried, so a checksum of 4 bytes would not be proof enough.
                let is_plausible = |header: &Header| header.synced < header.number;
                found = Header::decode(segment.name, bytes).filter(is_plausible).or(found);
            }
        }
    }
    Ok(found)
}

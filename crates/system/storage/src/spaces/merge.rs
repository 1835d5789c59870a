//! A scan of several spaces, in the order of their records.
//!
//! A visitor must not call its engine, so each space is read ahead in chunks. A chunk leaves large records unread, because the scan
//! may end before them.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};

use slipring_model::{BucketId, Position};

use super::{RecordSpace, Visitor};
use crate::engine::{Engine, RecordKey};
use crate::error::Error;

/// The first chunk covers a piece of background work. Each further one has twice as many records, up to the limits.
const CHUNK_RECORDS_MIN: usize = 40;
const CHUNK_RECORDS_MAX: usize = 320;
const CHUNK_BYTES_MAX: usize = 256 * 1024;

pub(super) struct MergedScan<'e> {
    engine: &'e dyn Engine,
    readers: Vec<SpaceReader>,
    /// The last position. It moves forward if a space has many removed records.
    last: Position,
    rest: Option<Position>,
}

struct SpaceReader {
    id: BucketId,
    bytes: Vec<u8>,
    chunk: VecDeque<Copied>,
    chunk_records: usize,
    /// The start of the next chunk.
    next: Option<Position>,
}

struct Copied {
    position: Position,
    name: Range<usize>,
    /// `None` if the record is damaged.
    record: Option<Range<usize>>,
}

impl<'e> MergedScan<'e> {
    pub(super) fn new(
        engine: &'e dyn Engine,
        bucket: BucketId,
        spaces: &[RecordSpace],
        range: RangeInclusive<Position>,
    ) -> Self {
        let reader = |space: &RecordSpace| SpaceReader {
            id: space.id_in(bucket),
            bytes: Vec::new(),
            chunk: VecDeque::new(),
            chunk_records: CHUNK_RECORDS_MIN,
            next: Some(*range.start()),
        };
        Self { engine, readers: spaces.iter().map(reader).collect(), last: *range.end(), rest: None }
    }

    /// As [`Engine::scan_briefly`].
    pub(super) fn run(mut self, with: Visitor<'_>) -> Result<Option<Position>, Error> {
        loop {
            for reader in self.readers.iter_mut().filter(|reader| reader.chunk.is_empty()) {
                if let Some(rest) = reader.read_chunk(self.engine, self.last)? {
                    self.last = Position(rest.0 - 1);
                    self.rest = Some(rest);
                }
            }
            let last = self.last;
            let readers =
                self.readers.iter_mut().filter(|reader| reader.head().is_some_and(|(at, _)| at <= last));
            let Some(first) = readers.min_by(|one, other| one.head().cmp(&other.head())) else {
                return Ok(self.rest);
            };
            if !first.visit_head(self.engine, with)? {
                return Ok(None);
            }
        }
    }
}

impl SpaceReader {
    fn head(&self) -> Option<(Position, &[u8])> {
        self.chunk.front().map(|head| (head.position, self.part(&head.name)))
    }

    fn part(&self, range: &Range<usize>) -> &[u8] {
        self.bytes.get(range.clone()).expect("the chunk contains its records")
    }

    /// Returns the position of the rest if the engine has stopped among removed records.
    fn read_chunk(&mut self, engine: &dyn Engine, last: Position) -> Result<Option<Position>, Error> {
        let Some(from) = self.next.take().filter(|from| *from <= last) else { return Ok(None) };
        self.bytes.clear();
        let rest = engine.skim(self.id, from..=last, &mut |position, name, record| {
            let is_full = self.chunk.len() >= self.chunk_records || self.bytes.len() >= CHUNK_BYTES_MAX;
            if is_full && self.chunk.back().is_some_and(|before| before.position != position) {
                self.next = Some(position);
                return false;
            }
            let mut copy = |part: &[u8]| {
                self.bytes.extend_from_slice(part);
                self.bytes.len() - part.len()..self.bytes.len()
            };
            self.chunk.push_back(Copied { position, name: copy(name), record: record.map(copy) });
            true
        })?;
        self.chunk_records = CHUNK_RECORDS_MAX.min(2 * self.chunk_records);
        Ok(rest)
    }

    /// Returns whether the scan goes on.
    fn visit_head(&mut self, engine: &dyn Engine, with: Visitor<'_>) -> Result<bool, Error> {
        let Copied { position, name, record } = self.chunk.pop_front().expect("the reader has a head");
        let key = self.part(&name);
        if !record.as_ref().is_some_and(Range::is_empty) {
            return Ok(with(position, key, record.map(|record| self.part(&record))));
        }
        let mut goes_on = true;
        let read = engine.read(RecordKey { bucket: self.id, position, key }, &mut |record| {
            goes_on = record.is_none() || with(position, key, record);
        });
        match read {
            Err(Error::Damaged { .. }) => Ok(with(position, key, None)),
            read => read.map(|()| goes_on),
        }
    }
}

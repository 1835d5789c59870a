//! Records in order, from the memtables and the tables together.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use lsm_tree::Slice;
use slipring_model::{BucketId, Position};

use super::memtable::{Chunk, Memtable};
use super::record::{PLACE_BYTES, SUM_BYTES, end_key, record_key, store_key, unseal};
use super::sealed::TableScan;
use super::tree::{Tree, View};
use super::values::LARGE_VALUE_BYTES;
use super::version::Merge;
use crate::{Error, RecordKey};

/// The receiver of a scan, as in [`crate::Engine::scan`].
type Visitor<'v> = &'v mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool;

/// The approximate number of removals that a brief scan passes in the memtables.
const BRIEF_MEMTABLE_REMOVALS: usize = 1024;
/// The approximate number of removals that a brief scan passes in the tables, where they cost less.
const BRIEF_TABLE_REMOVALS: usize = 16 * 1024;
/// A search for the next record of a memtable ends with these bits of the position, because it also passes empty parts.
const LOOKAHEAD: u64 = u64::MAX >> 8;

/// What a scan may leave out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effort {
    Whole,
    /// It ends among many removed records.
    Brief,
    /// It also reads no large value.
    Skim,
}

/// One pass over a range of a bucket.
struct Scan<'s> {
    view: &'s View,
    bucket: BucketId,
    /// The key of the last visited record, or the one after which the scan begins. Empty before the first.
    after: Vec<u8>,
    with: Visitor<'s>,
    effort: Effort,
    /// The tombstones that it may still pass, and the position at which it has ended for them.
    tombstones_left: usize,
    rest: Option<Position>,
    gap: Gap,
}

/// The positions ahead of a scan at which the memtables have no record.
#[derive(Clone, Copy)]
enum Gap {
    /// They have none to visit before this position.
    Unknown(Position),
    /// They have none before this one, and need a visit there.
    Until(Position),
}

/// The result of visiting the memtables up to a key of the tables.
enum Reached {
    Key,
    ShadowedKey,
    End,
}

impl Tree {
    /// Visits records as [`crate::Engine::scan`] does.
    pub(super) fn scan(
        &self,
        bucket: BucketId,
        range: &RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: Visitor<'_>,
    ) -> Result<(), Error> {
        self.scan_with(Effort::Whole, bucket, range, after, with).map(drop)
    }

    /// Returns the position of the rest if it has ended among removed records.
    pub(super) fn scan_with(
        &self,
        effort: Effort,
        bucket: BucketId,
        range: &RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: Visitor<'_>,
    ) -> Result<Option<Position>, Error> {
        let view = self.view.load_full();
        let after = after.filter(|(position, _)| position >= range.start());
        let after = after.map(|(position, key)| store_key(RecordKey { bucket, position, key }));
        let start = match &after {
            // The next possible key has one more zero byte.
            Some(after) => [after, &[0][..]].concat(),
            None => store_key(RecordKey { bucket, position: *range.start(), key: &[] }),
        };
        let end = Slice::from(end_key(bucket, *range.end()));
        if *start >= *end {
            return Ok(None);
        }
        let failed = |error| self.health.failure(&error);
        // Sealed names have another order than names, so a sealed position is read from its start.
        let from = Slice::from(if self.seal.is_some() { start.split_at(PLACE_BYTES).0 } else { &start });
        let entries = Merge::range(&view.version.runs, &from, &end).map_err(failed)?;
        let mut tables = TableScan::new(&view.version, entries, self.seal.as_deref());
        let mut tombstones_left = usize::MAX;
        if effort != Effort::Whole {
            tombstones_left = BRIEF_MEMTABLE_REMOVALS;
            tables.tombstones_left = BRIEF_TABLE_REMOVALS;
        }
        let after = after.unwrap_or_default();
        let mut scan = Scan {
            view: &view,
            bucket,
            after,
            with,
            effort,
            tombstones_left,
            rest: None,
            gap: Gap::Unknown(*range.start()),
        };
        while let Some(found) = tables.pop().map_err(failed)? {
            let key = found.key;
            let at = record_key(&key).ok_or_else(|| self.health.damaged("it holds an invalid key"))?;
            if *key < *start {
                continue;
            }
            let is_large = found.entry.as_ref().is_some_and(|entry| entry.pointer().is_some());
            let reached = match scan.is_before_memtables(at.position, *range.end()) {
                true => Reached::Key,
                false => scan.visit_memtables(&(*range.start()..=at.position), Some(&key)),
            };
            let goes_on = match reached {
                Reached::Key if effort == Effort::Skim && is_large => {
                    scan.advance(&key) && (scan.with)(at.position, at.key, Some(&[]))
                }
                Reached::Key => {
                    let value = tables.value(&key, found.entry).map_err(failed)?;
                    scan.advance(&key) && (scan.with)(at.position, at.key, unseal(&value))
                }
                Reached::ShadowedKey => true,
                Reached::End => false,
            };
            if !goes_on {
                return Ok(scan.rest);
            }
        }
        let last = tables.last_position.unwrap_or(*range.end());
        Ok(match scan.visit_memtables(&(*range.start()..=last), None) {
            Reached::Key if last < *range.end() => Some(Position(last.0 + 1)),
            _ => scan.rest,
        })
    }
}

impl Scan<'_> {
    /// Whether the memtables have nothing to visit up to a position. Otherwise the caller must visit them.
    ///
    /// Most records lie in the tables, and a visit for each of them would cost as much as its reading.
    fn is_before_memtables(&mut self, position: Position, end: Position) -> bool {
        let until = match self.gap {
            Gap::Until(until) => until,
            Gap::Unknown(from) => {
                let ahead = from..=end.min(Position(position.0 | LOOKAHEAD));
                let memtables = std::iter::once(&self.view.active).chain(&self.view.frozen);
                let first = memtables
                    .filter_map(|memtable| memtable.first_position(self.bucket, &ahead, &self.after))
                    .min();
                first.unwrap_or(*ahead.end())
            }
        };
        self.gap = if position < until { Gap::Until(until) } else { Gap::Unknown(position) };
        position < until
    }

    /// Visits the records of the memtables up to and including the key `until`.
    fn visit_memtables(&mut self, range: &RangeInclusive<Position>, until: Option<&[u8]>) -> Reached {
        loop {
            let bytes_max = if self.effort == Effort::Skim { LARGE_VALUE_BYTES } else { usize::MAX };
            let chunk = |memtable: &Memtable| memtable.chunk(self.bucket, range, &self.after, bytes_max);
            let active = chunk(&self.view.active);
            let frozen = self.view.frozen.as_deref().map(chunk).unwrap_or_default();
            // Beyond the end of a chunk that continues, the records of its memtable are unknown.
            let known = active.continues_after.iter().chain(&frozen.continues_after).min();
            let is_known = |key: &[u8]| known.is_none_or(|known| key <= known.as_slice());
            for (key, record) in newest(&active, &frozen).take_while(|(key, _)| is_known(key)) {
                let order = until.map(|until| key.cmp(until));
                if order == Some(Ordering::Greater) {
                    return Reached::Key;
                }
                if !self.advance(key) || !self.visit(key, record) {
                    return Reached::End;
                }
                if order == Some(Ordering::Equal) {
                    return Reached::ShadowedKey;
                }
            }
            if known.is_none() {
                return Reached::Key;
            }
        }
    }

    /// Moves on to a key. Returns `false` if the scan ends before it, because it has passed too many tombstones.
    fn advance(&mut self, key: &[u8]) -> bool {
        if self.tombstones_left == 0 {
            let [last, next] = [&self.after, key].map(|key| record_key(key).map(|at| at.position));
            if next != last {
                self.rest = next;
                return false;
            }
        }
        key.clone_into(&mut self.after);
        true
    }

    /// Passes on a record of a memtable, unless it is a tombstone. Returns whether the scan goes on.
    fn visit(&mut self, key: &[u8], record: &[u8]) -> bool {
        if record.is_empty() {
            self.tombstones_left = self.tombstones_left.saturating_sub(1);
            return true;
        }
        record_key(key).is_none_or(|at| (self.with)(at.position, at.key, record.get(SUM_BYTES..)))
    }
}

/// The records of two chunks in order. The newer chunk shadows the older one.
fn newest<'c>(newer: &'c Chunk, older: &'c Chunk) -> impl Iterator<Item = (&'c [u8], &'c [u8])> {
    let mut newer = newer.records().peekable();
    let mut older = older.records().peekable();
    std::iter::from_fn(move || {
        let Some((next, _)) = newer.peek().copied() else { return older.next() };
        older.next_if(|(key, _)| *key == next);
        older.next_if(|(key, _)| *key < next).or_else(|| newer.next())
    })
}

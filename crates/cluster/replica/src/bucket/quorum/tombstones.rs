//! The positions of a partition's tombstones, so that the purge reads no other records.
//!
//! A bucket remembers as many of them as it does expiry times. If a partition has more, the purge reads all its slots that have any.
//!
//! Invariant: each tombstone is in `noted`, lies above `unnoted`, or is ahead of the current pass or of the count.

use std::collections::BTreeMap;

use slipring_model::{Floor, Position, Timestamp};

use crate::bucket::records::expiries::most_remembered;

/// The tombstones of one partition.
#[derive(Default)]
pub(crate) struct Tombstones {
    /// Absent until the first tombstone, so that an empty bucket stays small.
    known: Option<Box<Known>>,
    max: usize,
    /// The stamp of the newest tombstone.
    pub(super) latest: Timestamp,
    /// Whether a pass may find something that the last one has not.
    pub(super) is_due: bool,
    pub(super) pass: Option<Pass>,
}

#[derive(Default)]
struct Known {
    /// The lowest floor that may free a record at each position. The record may have a value again.
    noted: BTreeMap<Position, Floor>,
    /// The lowest floor that may free any other record.
    unnoted: Option<Floor>,
}

/// One walk through the tombstones of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pass {
    pub(super) next: Position,
    /// Whether it reads whole slots, and not only noted positions.
    pub(super) reads_slots: bool,
}

impl Tombstones {
    /// Creates an empty set for a partition that is one of `1 << bits`.
    pub(crate) fn new(bits: u8) -> Self {
        Self { max: most_remembered() >> bits, ..Self::default() }
    }

    /// Notes a tombstone, and the floor that frees it.
    pub(super) fn note(&mut self, at: Position, end: Floor) {
        self.latest = self.latest.max(end.stamp);
        let known = self.known.get_or_insert_default();
        if known.noted.len() < self.max {
            known.noted.entry(at).and_modify(|floor| *floor = floor.below(end)).or_insert(end);
        } else {
            known.unnoted = Some(known.unnoted.map_or(end, |floor| floor.below(end)));
        }
    }

    /// Notes that any record may be a tombstone.
    pub(crate) fn doubt(&mut self) {
        self.known.get_or_insert_default().unnoted = Some(Floor::default());
        self.pass = None;
        self.is_due = true;
    }

    /// The pass that is under way, or a new one if it is due.
    pub(super) fn go_on(&mut self, start: Position, swept: Floor) -> Option<Pass> {
        if self.pass.is_none()
            && std::mem::take(&mut self.is_due)
            && let Some(known) = &mut self.known
        {
            let reads_slots = known.unnoted.take_if(|lowest| swept.covers(*lowest)).is_some();
            if reads_slots {
                known.noted.clear();
            }
            self.pass = (reads_slots || !known.noted.is_empty()).then_some(Pass { next: start, reads_slots });
        }
        self.pass
    }

    /// Removes up to `limit` positions that a floor may free, from a position on, and returns them.
    pub(super) fn take_under(&mut self, swept: Floor, from: Position, limit: usize) -> Vec<Position> {
        let Some(known) = &mut self.known else { return Vec::new() };
        let under = known.noted.extract_if(from.., |_, end| swept.covers(*end));
        under.take(limit).map(|(at, _)| at).collect()
    }

    /// The tombstones of a part of this partition, one of `1 << bits`.
    pub(crate) fn within(&self, from: Position, to: Position, bits: u8) -> Self {
        let mut part = Self { latest: self.latest, is_due: true, ..Self::new(bits) };
        let Some(known) = &self.known else { return part };
        part.known.get_or_insert_default().unnoted =
            self.pass.map_or(known.unnoted, |_| Some(Floor::default()));
        known.noted.range(from..=to).for_each(|(at, end)| part.note(*at, *end));
        part
    }
}

//! The state of one partition, and the changes of a cell under its lock.

use slipring_model::{Actor, Dot, Error, ErrorKind, Mutant, Position, Timestamp};
use slipring_service::{Cell, Change, Kind, PlainCell};

use super::ends::Ends;
use super::live::{Counts, Difference};
use super::summaries::Summaries;
use crate::failure::damaged;

/// Scratch space that a partition keeps between writes. After a larger write, the partition frees it.
const SCRATCH_BYTES_MAX: usize = 4 * 1024;

#[derive(Default)]
pub(super) struct Partition {
    /// The partition refuses requests made under a layout older than this epoch.
    pub(super) fence: u64,
    /// Whether the node is still removing the leftovers of an earlier assignment.
    pub(super) is_closed: bool,
    /// Whether the partition was split into others. If so, nothing changes here any more.
    pub(super) is_over: bool,
    pub(super) counter: u64,
    pub(super) draws: u64,
    pub(super) last_stamp: Timestamp,
    /// Rises with each change. It shows whether `root` is still valid.
    pub(super) version: u64,
    pub(super) root: Option<(u64, u128)>,
    /// The times at which the values of this partition expire.
    pub(super) ends: Ends,
    /// The position from which the keys are not counted yet.
    pub(super) uncounted: Option<Position>,
    /// Whether cells may have died since the last sweep.
    pub(super) has_dead_cells: bool,
    pub(super) summaries: Summaries,
    pub(super) scratch: Vec<u8>,
}

/// A change of one cell, and its author.
#[derive(Clone, Copy)]
pub(super) struct Edit<'e> {
    pub(super) change: &'e Change,
    pub(super) actor: Actor,
    /// The timestamp of a new write.
    pub(super) stamp: Timestamp,
    /// Whether this node holds the only copy, so that a deletion needs no tombstone.
    pub(super) is_alone: bool,
    /// Whether the cell is a header, and the request also changes cells of its key.
    pub(super) has_cells: bool,
    pub(super) kind: Kind,
}

/// The result of merging a cell.
pub(super) struct Merged {
    /// `None` if the stored cell did not change.
    pub(super) difference: Option<Difference>,
    /// Whether the winning value is unknown to the other replica.
    pub(super) is_overtaken: bool,
}

impl Partition {
    /// The dot of the next change.
    #[inline]
    pub(super) fn next_dot(&self, actor: Actor) -> Dot {
        Dot { actor, counter: self.counter + 1 }
    }

    /// The timestamp of the next write to a cell.
    #[inline]
    pub(super) fn next_stamp(&self, wall_ms: u64, cell: &Cell<'_>) -> Timestamp {
        Timestamp::next(wall_ms, self.last_stamp, cell.last_stamp())
    }

    /// Turns a change into a record. Every write of this node begins here, alone, in a transaction or in a clearing.
    ///
    /// Leaves the new record in `scratch`, and returns how it differs from `record`, which has `cell`.
    pub(super) fn change(&mut self, record: Option<&[u8]>, cell: &Cell<'_>, edit: &Edit<'_>) -> Difference {
        let Edit { change, actor, stamp, is_alone, has_cells, kind } = *edit;
        let (dot, was) = (self.next_dot(actor), Counts::of(cell));
        // The end of a key is as old as its last write, so that every concurrent write wins over it.
        let stamp = if matches!(change, Change::End) { cell.last_stamp() } else { stamp };
        self.counter = dot.counter;
        self.last_stamp = self.last_stamp.max(stamp);
        let is_clearing = matches!(change, Change::Clear { .. } | Change::End);
        self.has_dead_cells |= is_clearing && !cell.context.is_empty();
        self.scratch.clear();
        if !has_cells
            && kind == Kind::String
            && cell.encode_overwritten(change, (dot, stamp), &mut self.scratch)
            && let Change::Put { expires_at, .. } = change
        {
            return Difference::to_value(record, was, *expires_at);
        }
        let changed = cell.clone().changed(change, dot, stamp).with_kind(dot, kind);
        let changed = if has_cells { changed.with_cells(dot) } else { changed };
        changed.encode(&mut self.scratch);
        let is_last = is_alone || Mutant::DropTombstone.is_planted();
        // The cells of a deleted key are dead only as long as its header says so.
        let is_kept = !is_last || !changed.is_bare() || changed.cleared().is_some();
        Difference { is_kept, ..Difference::between(record, was, &changed) }
    }

    /// The record that the last change or merge has made. `None` if it removes the record.
    #[inline]
    pub(super) fn record(&self, difference: &Difference) -> Option<&[u8]> {
        difference.is_kept.then_some(&self.scratch)
    }

    /// Merges a cell into a record. Leaves the merged cell in `scratch`, and returns how it differs from the old one.
    pub(super) fn merge(&mut self, record: Option<&[u8]>, received: &[u8]) -> Result<Merged, Error> {
        if let Some(theirs) = PlainCell::of(received).filter(|_| !Mutant::RestampOnReplay.is_planted())
            && let Some(was) = replaced_by(record, &theirs)
        {
            self.scratch.clear();
            self.scratch.extend_from_slice(received);
            self.last_stamp = self.last_stamp.max(theirs.stamp);
            let difference = Some(Difference::to_value(record, was, theirs.expires_at));
            return Ok(Merged { difference, is_overtaken: false });
        }
        let ours = decode(record)?;
        let was = Counts::of(&ours);
        let mut theirs = Cell::decode(received).map_err(|_| not_a_cell())?;
        if Mutant::RestampOnReplay.is_planted() {
            self.last_stamp = Timestamp::next(0, self.last_stamp, theirs.last_stamp());
            theirs.siblings.iter_mut().for_each(|sibling| sibling.stamp = self.last_stamp);
        }
        self.scratch.clear();
        let (merged, is_overtaken) = if theirs.replaces(&ours) && !Mutant::RestampOnReplay.is_planted() {
            self.scratch.extend_from_slice(received);
            (theirs, false)
        } else {
            let seen = theirs.context.clone();
            let merged = ours.merge(theirs);
            merged.encode(&mut self.scratch);
            let is_overtaken = merged.winner().is_some_and(|dot| !seen.covers(dot));
            (merged, is_overtaken)
        };
        // The timestamp of the next write must be later than all timestamps that this partition has seen.
        self.last_stamp = self.last_stamp.max(merged.last_stamp());
        let is_changed = record != Some(self.scratch.as_slice());
        let difference = is_changed.then(|| Difference::between(record, was, &merged));
        Ok(Merged { difference, is_overtaken })
    }

    /// Notes that the records have changed, or may have.
    #[inline]
    pub(super) fn forget_sum(&mut self) {
        self.version += 1;
    }

    #[inline]
    pub(super) fn tidy(&mut self) {
        if self.scratch.capacity() > SCRATCH_BYTES_MAX {
            self.scratch = Vec::new();
        }
    }

    /// SplitMix64 over the actor and a counter. The result differs for each request, and repeats for the same history.
    #[inline]
    pub(super) fn draw(&mut self, actor: Actor) -> u64 {
        self.draws += 1;
        let mut mixed = (actor.assignment << 32 ^ actor.incarnation)
            .wrapping_add(self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }
}

/// The counts of a record, if the bytes alone show that a received cell replaces it.
#[inline]
fn replaced_by(record: Option<&[u8]>, theirs: &PlainCell<'_>) -> Option<Counts> {
    let Some(record) = record else { return Some(Counts::default()) };
    let ours = PlainCell::of(record).filter(|ours| theirs.follows(ours))?;
    Some(Counts { is_live: true, end: ours.expires_at })
}

pub(super) fn decode(record: Option<&[u8]>) -> Result<Cell<'_>, Error> {
    record.map_or_else(|| Ok(Cell::default()), |bytes| Cell::decode(bytes).map_err(damaged))
}

pub(super) fn not_a_cell() -> Error {
    Error::new(ErrorKind::Invalid, "a peer sent bytes that are not a cell; nothing was stored")
}

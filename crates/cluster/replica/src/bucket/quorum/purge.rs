//! The purge on one replica: it follows the floors of its partitions, and removes the tombstones under them.
//!
//! Invariant: the header of a key goes after all its cells.

use std::ops::RangeInclusive;

use slipring_model::{Error, Floor, Floors, PartitionId, Position, Slot, Timestamp, record_name};
use slipring_service::{Cell, Retired};

use super::dead_cells::{has_cells, is_unended};
use super::tombstones::Pass;
use crate::bucket::records::live::Counts;
use crate::bucket::records::scan::PieceSize;
use crate::bucket::records::verdicts::Found;
use crate::bucket::write_set::WriteSet;
use crate::bucket::{Partition, QuorumReplica};
use crate::budget::PIECE_RECORDS;

/// The records that one piece of a pass has found.
struct Piece {
    swept: Floor,
    batch: WriteSet,
    /// Cleared headers under the floor.
    headers: Vec<(Found, Floor)>,
    staying: Vec<(Position, Floor)>,
    needs_sweep: bool,
}

impl QuorumReplica {
    /// Sets the floors of a partition. It then refuses requests that were made under a layout older than `since`, or all requests if
    /// `since` is `None`.
    ///
    /// When this returns, all requests that were admitted before have finished.
    pub fn raise(&self, id: PartitionId, since: Option<u64>, (floors, retired): (Floors, Retired)) {
        let partition = &mut *self.partition(id.start(self.bits));
        partition.quorum.tombstones.is_due |= partition.quorum.floors.swept != floors.swept;
        partition.quorum.last_stamp = partition.quorum.last_stamp.max(floors.sealed.stamp);
        // The first write may need a dot before its own.
        partition.counter = partition.counter.max((!retired.last.is_empty()).into());
        partition.quorum.fence = since.unwrap_or(u64::MAX);
        if *partition.quorum.floors != floors {
            partition.quorum.floors = floors.into();
        }
        if *partition.quorum.retired != retired {
            partition.quorum.retired = retired.into();
        }
    }

    /// The number of tombstones in a partition. Waits for no lock.
    pub fn tombstones(&self, partition: PartitionId) -> u64 {
        self.live.tombstones(partition, self.bits)
    }

    /// The latest stamp of a partition, and whether a round of the purge would let it remove something.
    pub fn stock(&self, id: PartitionId) -> (Timestamp, bool) {
        let partition = self.partition(id.start(self.bits));
        let wants_round = self.tombstones(id) > 0
            || partition.quorum.awaits_floor
            || partition.quorum.crowded > partition.quorum.floors.seen.stamp;
        (partition.quorum.last_stamp.max(partition.quorum.tombstones.latest), wants_round)
    }

    /// Whether [`QuorumReplica::purge_some`] has work.
    pub fn is_purge_due(&self, id: PartitionId) -> bool {
        let partition = self.partition(id.start(self.bits));
        !partition.is_over
            && (partition.quorum.tombstones.is_due || partition.quorum.tombstones.pass.is_some())
    }

    /// Removes some tombstones of a partition. Returns their number.
    ///
    /// # Errors
    /// The engine has failed. A later call reads the partition again.
    pub fn purge_some(&self, id: PartitionId) -> Result<usize, Error> {
        let partition = &mut *self.partition(id.start(self.bits));
        let pass = partition.quorum.tombstones.go_on(id.start(self.bits), partition.quorum.floors.swept);
        let Some(pass) = pass.filter(|_| !partition.is_over) else { return Ok(0) };
        self.purge_piece(partition, pass, id.end(self.bits))
            .inspect_err(|_| partition.quorum.tombstones.doubt())
    }

    fn purge_piece(&self, partition: &mut Partition, pass: Pass, end: Position) -> Result<usize, Error> {
        let swept = partition.quorum.floors.swept;
        let mut piece = Piece {
            swept,
            batch: WriteSet::default(),
            headers: Vec::new(),
            staying: Vec::new(),
            needs_sweep: false,
        };
        let next = if pass.reads_slots {
            self.read_slots(pass.next..=end, &mut piece)?
        } else {
            let positions = partition.quorum.tombstones.take_under(swept, pass.next, PIECE_RECORDS);
            positions.iter().try_for_each(|at| self.read_tombstones(*at..=*at, &mut piece).map(drop))?;
            positions.last().filter(|last| **last < end).map(|last| Position(last.0 + 1))
        };
        self.store_all(partition, &piece.batch)?;
        // The tombstones are the last sign that a header may have outlived its members.
        for (_, name, _) in piece.batch.records().filter(|(_, name, _)| record_name::is_cell(name)) {
            self.doubt_key(name);
        }
        let mut headers = WriteSet::default();
        for (header, end) in piece.headers {
            if has_cells(self, &header)? {
                piece.needs_sweep = true;
                piece.staying.push((header.position, end));
            } else {
                headers.remove(header.position, &header.name, header.counts);
            }
        }
        self.store_all(partition, &headers)?;
        piece.staying.into_iter().for_each(|(at, end)| partition.quorum.tombstones.note(at, end));
        partition.has_dead_cells |= piece.needs_sweep;
        partition.quorum.tombstones.pass = next.map(|next| Pass { next, ..pass });
        Ok(piece.batch.len() + headers.len())
    }

    /// Reads on in the first slots that have tombstones. Returns the position of the next piece.
    fn read_slots(
        &self,
        range: RangeInclusive<Position>,
        piece: &mut Piece,
    ) -> Result<Option<Position>, Error> {
        let (from, end) = range.into_inner();
        let slots = (from.slot().0..=end.slot().0).skip_while(|slot| !self.live.has_tombstones(*slot));
        let mut slots = slots.take_while(|slot| self.live.has_tombstones(*slot)).map(Slot);
        let Some(first) = slots.next() else { return Ok(None) };
        let to = slots.last().unwrap_or(first).end();
        let next = self.read_tombstones(from.max(first.start())..=to, piece)?;
        Ok(next.or_else(|| (to < end).then(|| Position(to.0 + 1))))
    }

    /// Adds the tombstones among the first records of a range to a piece. Returns the position of the next record.
    fn read_tombstones(
        &self,
        range: RangeInclusive<Position>,
        piece: &mut Piece,
    ) -> Result<Option<Position>, Error> {
        self.scan_piece(range, PieceSize::USUAL, |position, name, record| {
            if let Some(cell) = self.decode(position, name, record) {
                piece.add(position, name, &cell);
            }
            true
        })
    }
}

impl Piece {
    fn add(&mut self, position: Position, name: &[u8], cell: &Cell<'_>) {
        let Some(end) = cell.end().filter(|_| cell.is_spent()) else { return };
        if !self.swept.covers(end) {
            self.staying.push((position, end));
        } else if record_name::is_cell(name) || cell.cleared().is_none() {
            self.batch.remove(position, name, Counts::of(cell));
        } else if is_unended(cell) {
            self.needs_sweep = true;
            self.staying.push((position, end));
        } else {
            self.headers.push((Found::of(position, name, cell), end));
        }
    }
}

impl Partition {
    /// Notes a stored tombstone.
    pub(crate) fn note_tombstone(&mut self, at: Position, cell: &Cell<'_>) {
        if let Some(end) = cell.end().filter(|_| self.quorum.keeps_tombstones) {
            self.quorum.tombstones.note(at, end);
            self.quorum.tombstones.is_due |= self.quorum.floors.swept.covers(end);
        }
    }
}

#[cfg(test)]
mod tests;

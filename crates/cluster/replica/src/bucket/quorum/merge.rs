//! Merges the cells that other replicas send into the stored ones.

use bytes::Bytes;
use slipring_model::{Dot, Error, Position, Timestamp, planted};
use slipring_service::{Bundle, Cell, Kind, LostRenewal, PlainCell};

use crate::bucket::records::live::{Counts, Difference, Digest};
use crate::bucket::records::room::Demand;
use crate::bucket::records::verdicts::Headers;
use crate::bucket::write_set::WriteSet;
use crate::bucket::{Locked, Partition, QuorumReplica, Refusal, Writer, decode, not_a_cell};

/// The result of merging a cell.
pub(crate) struct Merged {
    /// `None` if the stored cell did not change.
    pub(crate) difference: Option<Difference>,
    /// Whether a sibling is unknown to the other replica.
    pub(crate) has_unseen_write: bool,
    /// Whether a value loses that the stored cell did not have as a loser.
    pub(crate) has_new_loser: bool,
    /// Whether the cell is a header that may be wrong about the existence of members.
    pub(crate) may_disagree: bool,
    /// The content that the stored cell had kept alive with a TTL that the received write has missed.
    pub(crate) lost_renewal: Option<Box<LostRenewal>>,
}

impl Merged {
    pub(crate) const UNCHANGED: Self = Self {
        difference: None,
        has_unseen_write: false,
        has_new_loser: false,
        may_disagree: false,
        lost_renewal: None,
    };
}

impl QuorumReplica {
    /// Merges a cell that another replica sent under the layout `epoch`, or a bundle of cells of the same partition.
    pub fn merge(&self, position: Position, key: &[u8], cell: &[u8], epoch: u64) -> Result<(), Refusal> {
        self.merge_and_look(position, key, cell, epoch).map(drop)
    }

    /// Merges a cell as [`QuorumReplica::merge`] does. Returns the merged cell if a write that the other replica has not seen
    /// still counts in it.
    pub fn merge_and_look(
        &self,
        position: Position,
        key: &[u8],
        cell: &[u8],
        epoch: u64,
    ) -> Result<Option<Bytes>, Refusal> {
        if Bundle::is(cell) {
            return Writer::change_one(self, |writer| writer.merge(position, key, cell, epoch));
        }
        let mut partition = self.enter(position)?;
        partition.admit(epoch)?;
        self.merge_in(Locked { partition: &mut partition, batch: None }, position, key, cell)
    }

    pub(crate) fn merge_in(
        &self,
        Locked { partition, batch }: Locked<'_>,
        position: Position,
        key: &[u8],
        cell: &[u8],
    ) -> Result<Option<Bytes>, Refusal> {
        let mut headers = Headers::default();
        // A dead cell may still replace a stored value that the clearing has not covered.
        if partition.quorum.floors.epoch > 0
            && headers.is_dead(self, key, cell)?
            && self.cell(position, key)?.is_none()
        {
            return Ok(None);
        }
        let header = headers.of_member(self, key)?;
        let (mut outcome, mut is_overlooked) = (Ok(Merged::UNCHANGED), false);
        self.read(position, key, &mut |record| match self.is_overlooked(key, record, cell) {
            true => is_overlooked = true,
            false => outcome = partition.merge(record, cell, header),
        })?;
        if is_overlooked {
            self.evict_overlooked(partition, position)?;
        }
        let merged = self.noting(position, key, outcome)?;
        let is_overtaken = merged.has_unseen_write && self.is_overtaken(&partition.scratch, cell);
        let winning = is_overtaken.then(|| Bytes::copy_from_slice(&partition.scratch));
        self.note_merged(key, header, &merged, partition);
        if let Some(difference) = merged.difference {
            self.store_one(Locked { partition, batch }, self.at(position, key), &difference, None)?;
            partition.trim_scratch();
        }
        Ok(winning)
    }

    /// Adds the merged cell in `partition.scratch` to a batch, if it differs from the stored one. The caller must check the demand.
    pub(crate) fn add_merged(
        &self,
        partition: &mut Partition,
        batch: &mut WriteSet,
        demand: &mut Demand,
        key: &[u8],
        header: Option<&[u8]>,
        merged: Result<Merged, Error>,
    ) -> Result<(), Error> {
        let position = Position::of(key);
        let merged = self.noting(position, key, merged)?;
        self.note_merged(key, header, &merged, partition);
        let Some(difference) = merged.difference else { return Ok(()) };
        self.add_demand(demand, key, partition.scratch.len(), &difference)
            .inspect_err(|_| partition.trim_scratch())?;
        batch.add_record(position, key, &difference, partition.record(&difference));
        partition.trim_scratch();
        Ok(())
    }
}

impl Partition {
    /// Merges a cell into a record. Leaves the merged cell in `scratch`, and returns how it differs from the old one.
    ///
    /// `header` is the stored header, if the record is a member.
    pub(crate) fn merge(
        &mut self,
        record: Option<&[u8]>,
        received: &[u8],
        header: Option<&[u8]>,
    ) -> Result<Merged, Error> {
        // Planted bug: a replica stamps a received cell as if it had been written on arrival.
        if let Some(theirs) = PlainCell::of(received).filter(|_| !planted("RestampOnReplay"))
            && theirs.expires_at.is_none_or(|at| at > self.quorum.floors.seen.expired_ms)
            && let Some(was) = replaced_by(record, &theirs, self.quorum.tree.is_some())
        {
            self.scratch.clear();
            self.scratch.extend_from_slice(received);
            self.quorum.last_stamp = self.quorum.last_stamp.max(theirs.stamp);
            let difference = Some(Difference::to_value(record, was, theirs.expires_at));
            return Ok(Merged { difference, ..Merged::UNCHANGED });
        }
        let ours = decode(record)?;
        let (was, cleared) = (self.counts_of(&ours), ours.cleared());
        let lost: Vec<Dot> = ours.losers().map(|loser| loser.dot).collect();
        let mut theirs = Cell::decode(received).map_err(|_| not_a_cell())?;
        if planted("RestampOnReplay") {
            self.quorum.last_stamp = Timestamp::next(0, self.quorum.last_stamp, theirs.last_stamp());
            theirs.siblings.iter_mut().for_each(|sibling| sibling.stamp = self.quorum.last_stamp);
        }
        if record.is_none() && theirs.is_under(self.quorum.floors.swept) {
            return Ok(Merged::UNCHANGED);
        }
        let lost_renewal = ours.lost_renewal(&theirs, header).map(Box::new);
        self.scratch.clear();
        let mut is_corrected = false;
        let (merged, has_unseen_write) =
            if header.is_some() && (theirs.has_exact_sums() || ours.has_exact_sums()) {
                let cleared = decode(header).ok().and_then(|header| header.cleared()).unwrap_or_default();
                let merged;
                (merged, is_corrected) = ours.merge_member(theirs, self.quorum.floors.seen, &cleared);
                merged.encode(&mut self.scratch);
                (merged, false)
            } else if theirs.replaces(&ours) && !planted("RestampOnReplay") {
                self.scratch.extend_from_slice(received);
                (theirs, false)
            } else {
                let seen = theirs.context.clone();
                let merged = ours.merge_above(theirs, self.quorum.floors.seen);
                let merged = if self.quorum.is_sloppy { merged.ordered_by_clock() } else { merged };
                merged.encode(&mut self.scratch);
                let has_unseen_write = merged.siblings.iter().any(|sibling| !seen.covers(sibling.dot));
                (merged, has_unseen_write)
            };
        // In a local bucket, the next write must be later than all timestamps that this partition has seen.
        self.quorum.last_stamp = self.quorum.last_stamp.max(merged.last_stamp());
        if let Some(seen) = merged.cleared() {
            self.has_dead_cells |=
                merged.is_bare() && !merged.is_emptied() || !seen.is_empty() && Some(seen) != cleared;
        }
        let is_changed = record != Some(self.scratch.as_slice());
        let difference = is_changed.then(|| Difference::between(record, was, &merged));
        let has_new_loser = merged.losers().any(|loser| !lost.contains(&loser.dot))
            || is_changed && merged.hidden_increments().is_some();
        let may_disagree = merged.is_emptied() || merged.kind() != Kind::String && merged.cleared().is_some();
        // The cluster that has sent the sum still counts increments that are deleted.
        self.quorum.has_own_change |= is_changed && is_corrected;
        Ok(Merged { difference, has_unseen_write, has_new_loser, may_disagree, lost_renewal })
    }
}

/// The counts of a record, if the bytes alone show that a received cell replaces it.
#[inline]
fn replaced_by(record: Option<&[u8]>, theirs: &PlainCell<'_>, needs_digest: bool) -> Option<Counts> {
    let Some(record) = record else { return Some(Counts::default()) };
    let ours = PlainCell::of(record).filter(|ours| theirs.follows(ours))?;
    let digest = if needs_digest { Digest::Of(ours.digest()) } else { Digest::Unknown };
    Some(Counts { digest, ..Counts::of_value(ours.expires_at) })
}

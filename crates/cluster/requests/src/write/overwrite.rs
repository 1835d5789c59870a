//! Writes that must win over every value acknowledged before them, even if clocks differ.
//!
//! A blind write gets a later timestamp than the value that its coordinator holds. But the coordinator may lack a value
//! with an even later timestamp. Two write quorums share a replica, so one replica of the new quorum has that value. It
//! returns the value instead of an acknowledgement, and the coordinator merges it. If no quorum can acknowledge the
//! write as it is, the request runs again on top of the merged value.
//!
//! The winning value may also be newer, and come from a client that has already read this write. A second run would
//! replace it. So a write that may have been read runs again only if it has the latest timestamp in the cell, or if that
//! timestamp is clearly ahead of the clock. Otherwise its outcome is unknown.
//!
//! A missed write can also count without winning: increments add to the new value, for example. The replica reports it
//! in the same way (`QuorumReplica::keeps_missed_write`), and the second run replaces it.
//!
//! A write that first read a quorum has seen every value acknowledged before it began. A value that wins over it is
//! concurrent, so either order is correct. Such a write never runs again, because its response would no longer be
//! valid.
//!
//! Invariant: only the last run answers the client. An earlier run can no longer be acknowledged, because each run has
//! an id of its own.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Dot, Error, ErrorKind, Moment, NodeId, Position, limits};
use slipring_replica::{Refusal, View, damaged};
use slipring_replication::{WriteCoordinator, WriteInput};
use slipring_service::Cell;

use crate::execution::Demands;
use crate::in_flight::{Overwrite, WriteEntry, WrittenCell, WrittenCells};
use crate::requests::Requests;
use crate::target::Target;

impl Requests {
    /// Gives each bucket the rules of its service, by which it recognizes the missed writes that still count.
    pub(crate) fn share_rules(&self, view: &View) {
        for known in view.quorum_buckets() {
            if let Ok(rules) = self.rules(&known.bucket.policy.service) {
                known.bucket.quorum().merge_values_by(rules);
            }
        }
    }

    /// Merges the cell of a replica, in which a write of this node has not replaced all that it must.
    pub(crate) fn overtaken(self: &Arc<Self>, id: u64, from: NodeId, cell: &Bytes) {
        let awaited = self.with_write(id, |write, _| match &write.cells {
            WrittenCells::One(written @ WrittenCell { overwrite: Some(Overwrite { dot, .. }), .. })
                if write.machine.awaits(from) =>
            {
                if !Cell::decode(cell).is_ok_and(|cell| self.may_replace(&cell, *dot, write.deadline)) {
                    write.machine.wait_for_late_answers();
                }
                Some((write.bucket, written.key.clone(), write.epoch))
            }
            _ => None,
        });
        let Some((bucket, key, epoch)) = awaited.flatten() else {
            self.local.peering.metrics.replies_late.inc();
            return;
        };
        let view = self.local.view();
        let bucket = view.bucket(bucket);
        let merged = bucket.map(|bucket| bucket.bucket.quorum().merge(Position::of(&key), &key, cell, epoch));
        self.local.stores.syncer.mark_dirty();
        let input = match merged {
            // If the layout has changed, the write runs again as soon as this node uses the new layout.
            Some(Ok(()) | Err(Refusal::Stale)) => WriteInput::Overtaken { from },
            Some(Err(Refusal::Failed(error))) => {
                tracing::warn!(%error, "a value that a replica holds could not be merged here");
                WriteInput::Failed { from }
            }
            None => WriteInput::Failed { from },
        };
        self.drive_write(id, input);
    }

    /// Runs a write again if its client has no answer yet.
    pub(super) fn repeat(self: &Arc<Self>, mut written: WrittenCell, mut entry: Box<WriteEntry>) {
        let view = self.local.view();
        let key = written.key.clone();
        let give_up = |entry, why: &str| self.give_up_overwrite(entry, &key, why);
        let target = Target::of(&view, entry.bucket, Position::of(&key));
        let (Ok(target), Some(previous)) = (target, written.overwrite) else {
            return give_up(entry, "the bucket was deleted during the write");
        };
        if previous.runs >= limits::WRITE_RUNS_MAX {
            return give_up(entry, "other writes to the key won again and again");
        }
        let runs = previous.runs + 1;
        self.metrics.writes_repeated.inc();
        let (cell, dot) = match self.run_again(target, &mut entry, &written, previous.dot) {
            Ok(again) => again,
            Err(Refusal::Stale) => {
                written.overwrite = Some(Overwrite { runs, ..previous });
                return self.repeat_when_adopted(written, entry, view.epoch_to_wait_for());
            }
            Err(Refusal::Failed(_)) if self.local.now() >= entry.deadline => {
                return give_up(entry, "the time limit ended while another write to the key won");
            }
            Err(Refusal::Failed(error)) => return give_up(entry, &error.message),
        };
        let quorums = target.place.write_quorums(entry.write_acks);
        entry.machine = if dot == previous.dot {
            entry.machine.retry(quorums)
        } else {
            WriteCoordinator::new(self.local.me, quorums)
        };
        entry.asked.clear();
        entry.epoch = view.epoch();
        entry.cells = WrittenCells::One(WrittenCell { key, cell, overwrite: Some(Overwrite { dot, runs }) });
        self.launch(target.bucket, entry);
    }

    /// Returns the cell to send now, and the dot of the write in that cell. If no older write counts in this node's
    /// own cell, it returns that cell. Otherwise the request runs again first.
    fn run_again(
        &self,
        target: Target<'_>,
        entry: &mut WriteEntry,
        written: &WrittenCell,
        dot: Dot,
    ) -> Result<(Bytes, Dot), Refusal> {
        let deadline = entry.deadline;
        let is_outdated = target.place.floors.epoch > entry.epoch;
        let gone = || Refusal::from(Error::unavailable("this node no longer has the write"));
        // If this node no longer holds a copy, its data proves nothing. The other replicas are asked again.
        if target.place.mine.is_none() {
            return if is_outdated { Err(gone()) } else { Ok((written.cell.clone(), dot)) };
        }
        let own = target.bucket.bucket.cell(target.position, &written.key)?.ok_or_else(gone)?;
        let cell = Cell::decode(&own).map_err(damaged)?;
        if is_outdated && !cell.context.covers(dot) {
            return Err(gone());
        }
        // The writes of this actor were either seen by the write or made on top of it, so it has missed none of them.
        let sent = Cell::decode(&written.cell).unwrap_or_default();
        let is_missed = |other: Dot| other.actor != dot.actor && !sent.context.covers(other);
        // If a later write has replaced this one, the missed writes are the concern of that write.
        let keeps_missed_write =
            cell.winner() == Some(dot) && target.bucket.bucket.quorum().keeps_missed_write(&cell, is_missed);
        if cell.is_after(dot) && !keeps_missed_write {
            return Ok((own, dot));
        }
        if entry.machine.may_have_been_read() && !self.may_replace(&cell, dot, deadline) {
            return Err(Error::unavailable("another write to the key won, and their order is unknown").into());
        }
        let Some(batch) = &mut entry.batch else { return Ok((own, dot)) };
        let demands = Demands { is_alone: false, is_blind: true, write_acks: entry.write_acks, deadline };
        let executed = self.execute_operation(target, demands, batch.only())?;
        executed.response?;
        Ok(match (executed.cell, executed.overwrite) {
            (Some(cell), Some(dot)) => (cell, dot),
            _ => (own, dot),
        })
    }

    /// Whether a second run of the write `dot` may replace a cell even if a client has read the first run.
    fn may_replace(&self, cell: &Cell<'_>, dot: Dot, deadline: Moment) -> bool {
        let Some(latest) = cell.siblings.iter().max_by_key(|sibling| (sibling.stamp, sibling.dot)) else {
            return false;
        };
        // A write that has seen the first run has a later timestamp, so the cell contains none.
        if latest.dot == dot {
            return true;
        }
        // The clocks differ by more than the time in which a reader could have seen the request.
        let age = self.local.timeouts.request.saturating_sub(deadline.since(self.local.now()));
        let wall_ms = self.local.peering.time.wall_ms();
        Duration::from_millis(latest.stamp.unix_ms().saturating_sub(wall_ms)) > age
    }

    fn repeat_when_adopted(self: &Arc<Self>, written: WrittenCell, entry: Box<WriteEntry>, epoch: u64) {
        let requests = Arc::clone(self);
        self.local.peering.tasks.spawn("overwrite of an older layout", async move {
            match requests.local.routing.at_least(epoch, entry.deadline.since(requests.local.now())).await {
                true => requests.repeat(written, entry),
                false => requests.give_up_overwrite(entry, &written.key, "the layout is changing"),
            }
        });
    }

    /// Answers with an unknown outcome: some replicas hold the write, but none can confirm that it wins.
    fn give_up_overwrite(&self, entry: Box<WriteEntry>, key: &Bytes, why: &str) {
        let view = self.local.view();
        if let Some((_, place)) = view.place(entry.bucket, Position::of(key)) {
            place.others(self.local.me).for_each(|other| self.hints.keep(other, entry.bucket, key));
        }
        if let Some(batch) = entry.batch {
            let message = format!("{why}; the write may have happened");
            self.answer(batch, Err(Error::new(ErrorKind::OutcomeUnknown, message)));
        }
    }
}

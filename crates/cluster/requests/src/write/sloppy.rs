//! Writes of a sloppy bucket whose replicas are away.
//!
//! Invariant: a stand-in builds each write on an empty cell. After the handoff it has forgotten the write, and its next dot replaces
//! it, so the write must carry no baseline and no clearing.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{Actor, Error, ErrorKind, NodeId, Position, Room};
use slipring_replica::{LockedStandIn, Refusal, StandInStore, damaged, too_late};
use slipring_replication::{WriteCoordinator, WriteEffect};
use slipring_service::keyspace::Intent;
use slipring_service::{Access, Cell, Cells, Change};

use crate::batch::Batch;
use crate::in_flight::{WriteEntry, WrittenCell, WrittenCells};
use crate::operation::run::ChangeMemory;
use crate::requests::Requests;
use crate::stand_ins;
use crate::target::Target;

impl Requests {
    /// Answers a request that has found no quorum of replicas. A deletion goes on as a blind write instead, on this replica's copy.
    pub(crate) fn reject_unless_deletion(
        self: &Arc<Self>,
        target: Target<'_>,
        mut batch: Batch,
        error: Error,
    ) {
        if error.kind != ErrorKind::Unavailable
            || !stand_ins::may_delete(target, &mut batch)
            || self.local.now() >= batch.params.deadline
        {
            return self.answer(batch, Err(error));
        }
        batch.params.access = Access::BlindWrite;
        self.write(target, batch);
    }

    /// Coordinates a blind write or a deletion in place of its replicas.
    pub(crate) fn write_as_stand_in(self: &Arc<Self>, target: Target<'_>, mut batch: Batch) {
        batch.params.access = Access::BlindWrite;
        match self.hold_write(target, &mut batch) {
            Ok(Some(cell)) => {
                let written = WrittenCell { key: batch.only().key().clone(), cell, overwrite: None };
                let quorums = target.place.write_quorums(batch.params.write_acks);
                let machine = WriteCoordinator::new(self.local.me, quorums).on_stand_in();
                self.replicate(target, batch, WrittenCells::One(written), machine);
            }
            Ok(None) => self.answer(batch, Ok(())),
            Err(Refusal::Stale) => self.submit_again(batch, self.local.view().epoch()),
            Err(Refusal::Failed(error)) => match error.kind {
                ErrorKind::Unavailable | ErrorKind::Overloaded | ErrorKind::Corrupt => {
                    self.pass_on(batch, &error)
                }
                _ => self.answer(batch, Err(error)),
            },
        }
    }

    /// Runs the request and stores its write. Returns the cell for the other nodes, unless nothing has changed.
    fn hold_write(&self, target: Target<'_>, batch: &mut Batch) -> Result<Option<Bytes>, Refusal> {
        let local = &self.local;
        let bucket = &target.bucket.bucket;
        let quorums = stand_ins::widen(local, target, target.place.write_quorums(batch.params.write_acks));
        self.check_quorums(&[&quorums])?;
        if local.room_of_others(&bucket.policy, || quorums) != Room::Ample {
            return Err(LockedStandIn::no_room().into());
        }
        let mut held = stand_ins::admit(local, target, target.view.epoch())?;
        let member = target.view.layout.nodes().get(&local.me).expect("a stand-in is a member");
        let dot = held.next_dot(Actor::of_stand_in(member.raft_id, local.peering.own.incarnation));

        let context = local.context(&bucket.policy);
        // The response to a deletion tells whether this node has held a value. Its tombstone builds on nothing, like any write here.
        let is_deletion = batch.only().is_deletion();
        let record = if is_deletion { StandInStore::cell(bucket, batch.only().key())? } else { None };
        let seen = record.as_deref().map(Cell::decode).transpose().map_err(damaged)?;
        let seen = seen.unwrap_or_default().ordered_by_clock();
        let mut cells = Cells::new(&seen, context.now_ms).before(dot);
        cells.expect_stand_ins(true);
        let memory = ChangeMemory::new(&self.clients);
        batch.only().run(&self.runner(target.view, bucket.id, Some(&memory)), &context, &mut cells)?;
        let Some(change) = cells.header_change() else { return Ok(None) };

        if !self.is_in_time(batch.params.deadline) {
            return Err(too_late().into());
        }
        let stamp = held.next_stamp(local.peering.time.wall_ms(), target.place.floors.sealed.stamp);
        let removal = Change::Remove { seen: None };
        let write = if is_deletion {
            Cell::default().changed(&removal, dot, stamp).deleted_by_clock(dot)
        } else {
            Cell::default().changed(change, dot, stamp)
        };
        if !cells.stated_intent().is_none_or(Intent::is_overwrite)
            || !write.suits_stand_in(self.rules(&bucket.policy.service)?)
        {
            let message = "this write merges with the stored value, so no stand-in can take it; nothing was done: try again after the \
                replicas of the key have returned";
            return Err(Error::unavailable(message).into());
        }
        let mut encoded = Vec::new();
        write.encode(&mut encoded);
        held.hold(batch.only().key(), write)?;
        Ok(Some(self.clients.budget.track(encoded.into())))
    }

    /// Whether a stand-in must take the place of a node that has failed.
    pub(super) fn needs_stand_in(&self, entry: &WriteEntry, failed: NodeId) -> bool {
        entry.batch.as_ref().is_some_and(|batch| batch.params.access == Access::BlindWrite)
            && entry.machine.depends_on(failed)
            && self
                .local
                .routing
                .load()
                .bucket(entry.bucket)
                .is_some_and(|bucket| !bucket.stand_ins.is_empty())
    }

    /// Sends a single write to its next stand-in, if one is left.
    pub(super) fn ask_stand_in(&self, entry: &mut WriteEntry, effects: &mut Vec<WriteEffect>) {
        let WrittenCells::One(written) = &entry.cells else { return };
        let view = self.local.routing.load();
        let Ok(target) = Target::of(&view, entry.bucket, Position::of(&written.key)) else { return };
        let policy = &target.bucket.bucket.policy;
        let is_usable = |node: &NodeId| {
            *node != self.local.me && !entry.asked.contains(node) && self.local.has_room(*node, policy)
        };
        let next = stand_ins::candidates(&self.local, target).find(is_usable);
        if let Some(node) = next
            && let Ok(rules) = self.rules(&policy.service)
            && Cell::decode(&written.cell).is_ok_and(|cell| cell.suits_stand_in(rules))
        {
            entry.machine.add_stand_in(node, effects);
        }
    }
}

//! Reads that this node coordinates, including the quorum read before a change.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, Error, Mutant, NodeId, Position};
use slipring_replica::{Refusal, damaged, is_damage, transaction};
use slipring_replication::{Quorums, ReadCoordinator, ReadEffect, ReadInput, ReadOutcome};
use slipring_service::{Access, digest_of};
use slipring_transport::SendError;
use slipring_wire::{Digest, Fetch, Message, Request, Store};

use crate::failure::{overloaded, too_few, unreachable};
use crate::in_flight::{Entry, Nodes, Work, note_asked};
use crate::requests::Requests;
use crate::target::Target;
use slipring_clients::counted;

impl Requests {
    /// Coordinates a request on this node.
    pub(crate) fn coordinate(self: &Arc<Self>, target: Target<'_>, work: Work) {
        // The tenure comes before the quorum read, so that the read sees every write of the previous coordinator.
        let Some(mut work) = self.with_tenure(target, work) else { return };
        if let Some(trace) = &mut work.trace {
            trace.coordinate(&self.local.traces);
        }
        let peering = &self.local.peering;
        let reads = target.place.read_quorums(work.read_acks);
        let only_reads = work.params.is_read;
        let writes = (!only_reads).then(|| target.place.write_quorums(work.write_acks));
        let needs_read = only_reads || work.params.access == Access::ReadModifyWrite;
        let needed = [needs_read.then_some(&reads), writes.as_ref()];
        // This check comes before any change here. If a replica is overloaded later, the outcome of the write is
        // unknown.
        let is_up = |node| peering.is_reachable(node);
        let is_free = |node| is_up(node) && peering.takes_more(node);
        let lacks = |holds: &dyn Fn(NodeId) -> bool| {
            needed.into_iter().flatten().find(|quorums| !quorums.is_met(holds))
        };
        if let Some(busy) = lacks(&is_free) {
            let error = match lacks(&is_up) {
                Some(lacking) => unreachable(lacking.shortfall(is_up)),
                None => overloaded(busy.shortfall(is_free)),
            };
            return self.answer(work.operation, Err(error));
        }
        if let Some(work) = self.compare_first(target, work) {
            self.read_and_write(target, work);
        }
    }

    /// Runs a request, after a read from a quorum if it needs one.
    pub(crate) fn read_and_write(self: &Arc<Self>, target: Target<'_>, work: Work) {
        let reads = target.place.read_quorums(work.read_acks);
        let is_enough_alone = reads.is_met(|node| node == self.local.me);
        if work.params.access == Access::BlindWrite
            || is_enough_alone && work.params.access == Access::ReadModifyWrite
        {
            return self.write(target, work);
        }
        self.read(target, work, (reads, is_enough_alone));
    }

    fn read(
        self: &Arc<Self>,
        target: Target<'_>,
        mut work: Work,
        (needed, is_enough_alone): (Quorums, bool),
    ) {
        let Target { view, bucket, place, position } = target;
        let (me, peering) = (self.local.me, &self.local.peering);
        if !place.is_held_by(me) && bucket.bucket.is_closed(position.partition(view.bits)) {
            let reason = Error::unavailable("this node is still removing an earlier copy of the key");
            return self.pass_on(work, &reason);
        }
        let copy = transaction::copy(&bucket.bucket, position, work.operation.key(), &work.operation.scope());
        let own = copy.and_then(|own| {
            let digest = own.as_deref().map(digest_of);
            Ok((own, digest.transpose().map_err(damaged)?))
        });
        let (own, digest) = match own {
            Ok(own) => own,
            Err(error) if is_damage(&error) => return self.pass_on(work, &error),
            Err(error) => return self.answer(work.operation, Err(error)),
        };
        if is_enough_alone && !self.still_holds(view.epoch(), (work.params.bucket, position)) {
            return self.submit_again(work, view.epoch());
        }
        if is_enough_alone {
            let result = self.execute_on(target, own.as_deref(), work.operation.as_mut());
            return self.answer(work.operation, result);
        }
        work.held = None;
        let bytes = counted(own.as_ref().map_or(0, Bytes::len));
        if bytes > 0 {
            match self.clients.memory.hold(bytes) {
                Ok(held) => work.held = Some(held),
                Err(refusal) => return self.answer(work.operation, Err(refusal)),
            }
        }
        let mut others: Nodes = place.others(me).collect();
        others.sort_by_key(|node| !peering.is_reachable(*node));
        let machine =
            Box::new(ReadCoordinator::new(me, needed, own.zip(digest), others).above(place.floors.seen));
        let deadline = work.params.deadline;
        let entry = Entry::Read { machine, work, epoch: view.epoch(), asked: Nodes::new() };
        let id = self.in_flight.insert(entry, deadline);
        self.in_flight.arm_hedge(id, self.local.now().after(self.local.timeouts.hedge));
        self.drive_read(id, ReadInput::Started);
    }

    /// Whether this node's copy of a key is still valid for the layout `epoch`. A read of the copy counts only if it
    /// is.
    pub(crate) fn still_holds(&self, epoch: u64, (bucket, position): (BucketId, Position)) -> bool {
        let now = self.local.routing.load();
        now.place(bucket, position).is_some_and(|(_, place)| place.still_counts(epoch))
    }

    /// Passes one input to a read in flight and carries out its effects.
    pub(crate) fn drive_read(self: &Arc<Self>, id: u64, input: ReadInput) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut effects = Vec::new();
            let handled = self.in_flight.with(id, |entry| {
                let Entry::Read { machine, work, epoch, asked } = entry else { return (None, false) };
                machine.handle(input, &mut effects);
                note_asked(asked, effects.iter().filter_map(ReadEffect::asks));
                let is_over = matches!(effects.last(), Some(ReadEffect::Settle(_)));
                let names_keys = effects.iter().any(|effect| !matches!(effect, ReadEffect::Settle(_)));
                let keys = names_keys.then(|| (work.operation.key().clone(), work.operation.scope()));
                let trace = work.trace.as_ref().map(|trace| trace.context());
                (Some((work.params.bucket, keys, (*epoch, trace))), is_over)
            });
            let Some((Some((bucket, keys, (epoch, trace))), mut settled)) = handled else { return };
            for effect in effects {
                let (key, more) = keys.clone().unwrap_or_default();
                let (to, request) = match effect {
                    ReadEffect::Digest { to } => (to, Request::Digest(Digest { bucket, epoch, key, more })),
                    ReadEffect::Fetch { to } => (to, Request::Fetch(Fetch { bucket, epoch, key, more })),
                    ReadEffect::Repair { to, cell } => {
                        self.metrics.read_repairs.inc();
                        (to, Request::Store(Store { bucket, epoch, key, cell }))
                    }
                    ReadEffect::RepairHere { cell } => {
                        let repaired = self.repair_here(Store { bucket, epoch, key, cell });
                        // Without this repair, fewer replicas than required hold the answer.
                        if let Err(refusal) = repaired
                            && !Mutant::DecideOnStaleCopy.is_planted()
                            && let Some(Entry::Read { work, .. }) =
                                settled.take().or_else(|| self.in_flight.remove(id))
                        {
                            return match refusal {
                                Refusal::Stale => {
                                    self.submit_again(work, self.local.view().epoch_to_wait_for());
                                }
                                Refusal::Failed(error) => self.pass_on(work, &error),
                            };
                        }
                        continue;
                    }
                    ReadEffect::Settle(outcome) => {
                        if let Some(Entry::Read { work, .. }) = settled.take() {
                            self.settle_read(work, outcome, epoch);
                        }
                        continue;
                    }
                };
                let message = Message::Request { id, request, trace };
                if let Err(refusal) = self.local.peering.try_send(to, message) {
                    self.in_flight.note_overload(id, refusal == SendError::Overloaded);
                    inputs.push(ReadInput::Failed { from: to });
                }
            }
        }
    }

    /// Merges the cell that a quorum agreed on into this node's copy.
    fn repair_here(&self, Store { bucket, epoch, key, cell }: Store) -> Result<(), Refusal> {
        self.metrics.read_repairs.inc();
        let view = self.local.view();
        let Some(bucket) = view.bucket(bucket) else { return Ok(()) };
        let merged = bucket.bucket.merge(Position::of(&key), &key, &cell, epoch);
        if let Err(Refusal::Failed(error)) = &merged {
            tracing::warn!(%error, "a read repair could not be stored here");
        }
        self.local.stores.syncer.mark_dirty();
        merged
    }

    /// Completes a read that ran under the layout `epoch`.
    fn settle_read(self: &Arc<Self>, mut work: Work, outcome: ReadOutcome, epoch: u64) {
        let view = self.local.view();
        let Ok(target) = Target::of(&view, work.params.bucket, work.position) else {
            let error = Error::unavailable("the bucket was deleted during the request");
            return self.answer(work.operation, Err(error));
        };
        if epoch < target.place.since && !Mutant::IgnoreFence.is_planted() {
            return self.submit_again(work, view.epoch());
        }
        match (outcome, work.params.access) {
            (ReadOutcome::TooFew { answered }, _) => {
                let error = if work.is_overloaded { overloaded(answered) } else { too_few(answered) };
                self.answer(work.operation, Err(error));
            }
            (ReadOutcome::Answered(cell), Access::Read) => {
                let result = self.execute_on(target, cell.as_deref(), work.operation.as_mut());
                self.answer(work.operation, result);
            }
            (ReadOutcome::Answered(_), _) => self.write(target, work),
        }
    }
}

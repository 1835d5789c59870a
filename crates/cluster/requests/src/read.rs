//! Reads that this node coordinates, including the quorum read before a change.
//!
//! One machine asks the replicas for a whole batch. It can repair only one key, so for a shared batch it merely counts the
//! answers, and `digests` compares them.

mod digests;

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, planted};
use slipring_replica::{Refusal, StandInStore, damaged, is_damage, transaction};
use slipring_replication::{Quorums, ReadCoordinator, ReadEffect, ReadInput, ReadOutcome};
use slipring_service::{Access, digest_of};
use slipring_transport::SendError;
use slipring_wire::{Digest, Fetch, Message, Reply, Request, Store};

use crate::batch::Batch;
use crate::call::CallOptions;
use crate::failure::{overloaded, too_few, unreachable};
use crate::in_flight::{CellDigest, Entry, Nodes, ReadEntry, add_missing};
use crate::operation::hold;
use crate::requests::Requests;
use crate::stand_ins;
use crate::target::Target;

/// The largest read quorum of a shared batch, which compares its digests with those of one other replica.
pub(crate) const SHARED_QUORUM_MAX: u8 = 2;

impl Requests {
    /// Coordinates requests with the replicas of `target`.
    pub(crate) fn coordinate(self: &Arc<Self>, target: Target<'_>, mut batch: Batch) {
        // The tenure comes before the quorum read, so that the read sees every write of the previous coordinator.
        if !self.try_tenures(target, &mut batch) {
            return self.wait_for_tenure(target, batch);
        }
        if let Some(trace) = &mut batch.trace {
            trace.coordinate(&self.local.traces);
        }
        if batch.is_shared {
            self.metrics.count_batch(batch.len());
        }
        if batch.params.is_blind() {
            return self.write(target, batch);
        }
        // Without a quorum, or with keys that differ, its requests come here again one by one.
        if batch.is_shared {
            return self.read(target, batch);
        }
        let mut reads = target.place.read_quorums(batch.params.read_acks);
        if target.place.is_sloppy && stand_ins::may_serve(&mut batch) {
            reads = stand_ins::widen(&self.local, target, reads);
        }
        let writes = target.place.write_quorums(batch.params.write_acks);
        let needed: &[_] = if batch.params.is_read { &[&reads] } else { &[&reads, &writes] };
        if let Err(error) = self.check_quorums(needed) {
            return self.reject_unless_deletion(target, batch, error);
        }
        if let Some(batch) = self.compare_first(target, batch) {
            self.read(target, batch);
        }
    }

    /// Whether a read asks for one answer, and this node may give it.
    #[inline]
    pub(crate) fn is_own_copy_enough(
        &self,
        Target { bucket, place, .. }: Target<'_>,
        options: &CallOptions,
    ) -> bool {
        options.read_acks.unwrap_or(place.quorum.r) == 1
            && place.next.is_none()
            && !place.is_sloppy
            && place.is_held_by(self.local.me)
            && self.local.may_read(bucket, place)
    }

    /// Checks that enough replicas take messages. This comes before any change here. If a replica is overloaded later, the
    /// outcome of a write is unknown.
    pub(crate) fn check_quorums(&self, needed: &[&Quorums]) -> Result<(), Error> {
        let is_up = |node| self.local.peering.is_reachable(node);
        let is_free = |node| is_up(node) && self.local.peering.takes_more(node);
        let Some(busy) = needed.iter().find(|quorums| !quorums.is_met(is_free)) else { return Ok(()) };
        Err(match needed.iter().find(|quorums| !quorums.is_met(is_up)) {
            Some(lacking) => unreachable(lacking.shortfall(is_up)),
            None => overloaded(busy.shortfall(is_free)),
        })
    }

    /// Runs requests after a read from a quorum.
    pub(crate) fn read(self: &Arc<Self>, target: Target<'_>, mut batch: Batch) {
        let Target { view, bucket, place, position } = target;
        let me = self.local.me;
        let params = batch.params;
        let epoch = view.epoch();
        let needed = place.read_quorums(params.read_acks);
        let is_enough_alone = needed.is_met(|node| node == me);
        if is_enough_alone && params.access != Access::Read {
            if batch.is_shared && params.is_transaction && place.alone().is_none() {
                digests::widen(self, target, &mut batch);
            }
            return self.write(target, batch);
        }
        let stands_in = place.is_sloppy && place.mine.is_none() && stand_ins::may_serve(&mut batch);
        let mut own = None;
        let mut own_digests = Vec::new();
        let question = if batch.is_shared {
            if is_enough_alone {
                return digests::answer(self, target, batch, epoch, None);
            }
            digests::question(self, target, &mut batch, &mut own_digests)
        } else {
            if !place.is_held_by(me)
                && !stands_in
                && bucket.bucket.quorum().is_closed(position.partition(view.bits))
            {
                let reason = Error::unavailable("this node is still removing an earlier copy of the key");
                return self.pass_on(batch, &reason);
            }
            let key = batch.only().key().clone();
            let more = batch.only().scope();
            let copy = if stands_in {
                StandInStore::cell(&bucket.bucket, &key)
            } else {
                transaction::copy(bucket.bucket.quorum(), position, &key, &more)
            };
            own = match copy.and_then(with_digest) {
                Ok(own) => own,
                Err(error) if is_damage(&error) => return self.pass_on(batch, &error),
                Err(error) => return self.answer(batch, Err(error)),
            };
            if is_enough_alone && !self.still_holds(epoch, (params.bucket, position)) {
                return self.submit_again(batch, epoch);
            }
            if is_enough_alone {
                return self.answer_from(target, own.map(|(cell, _)| cell), batch);
            }
            Request::Digest(Digest { bucket: params.bucket, epoch, key, more })
        };
        let _held = match hold(own.as_ref().map_or(0, |(cell, _)| cell.len()), &self.clients.memory) {
            Ok(held) => held,
            Err(refusal) => return self.answer(batch, Err(refusal)),
        };
        let mut others: Nodes =
            place.others(me).filter(|node| self.local.peering.is_reachable(*node)).collect();
        // A shared batch has not checked its quorum, so it must not wait for a replica that is away.
        if !batch.is_shared {
            add_missing(&mut others, place.others(me));
        }
        let count = batch.len();
        let mut machine = ReadCoordinator::new(me, needed, own, others).above(place.floors.seen);
        if stands_in {
            machine.add_stand_in(me);
        }
        let read = Box::new(ReadEntry {
            machine,
            batch,
            epoch,
            question,
            asked: Nodes::new(),
            own_digests,
            is_overloaded: false,
            _held,
        });
        let id = self.in_flight.insert(count, Entry::Read(read), params.deadline);
        self.in_flight.arm_hedge(id, self.local.now().after(self.local.timeouts.hedge));
        self.drive_read(id, ReadInput::Started, None);
    }

    /// Whether this node's copy of a key is still valid for the layout `epoch`. A read of the copy counts only if it
    /// is.
    pub(crate) fn still_holds(&self, epoch: u64, (bucket, position): (BucketId, Position)) -> bool {
        let now = self.local.routing.load();
        now.place(bucket, position).is_some_and(|(_, place)| place.still_counts(epoch))
    }

    /// Passes on the reply of a replica that was asked.
    pub(crate) fn read_replied(self: &Arc<Self>, id: u64, from: NodeId, reply: Reply, is_shared: bool) {
        let input = match (reply, is_shared) {
            (Reply::DigestMany(digests), true) => {
                return self.drive_read(id, ReadInput::Digested { from, digest: None }, Some(&digests));
            }
            (Reply::Digest(digest), false) => ReadInput::Digested { from, digest },
            (Reply::Cell(cell), false) => ReadInput::Fetched { from, cell },
            (Reply::Stored, false) => ReadInput::Repaired { from },
            (reply @ Reply::Stale { .. }, false) | (reply, true) => {
                let Some(Entry::Read(read)) = self.in_flight.remove(id) else { return };
                return match reply {
                    Reply::Stale { epoch } if !is_shared => self.submit_again(read.batch, epoch),
                    // The rejection may concern only one of the keys.
                    _ => self.submit(read.batch, &[], None),
                };
            }
            (refusal, false) => {
                let is_overloaded = matches!(refusal, Reply::Failed { kind: ErrorKind::Overloaded, .. });
                return self.read_failed(id, from, is_overloaded);
            }
        };
        self.drive_read(id, input, None);
    }

    fn read_failed(self: &Arc<Self>, id: u64, from: NodeId, is_overloaded: bool) {
        self.in_flight.with(id, |entry| match entry {
            Entry::Read(read) => (read.is_overloaded |= is_overloaded, false),
            _ => ((), false),
        });
        self.drive_read(id, ReadInput::Failed { from }, None);
    }

    /// Passes one input to a read in flight and carries out its effects. The answer to a shared batch comes with its `digests`.
    pub(crate) fn drive_read(self: &Arc<Self>, id: u64, input: ReadInput, digests: Option<&[CellDigest]>) {
        let mut effects = Vec::new();
        let mut question = None;
        let handled = self.in_flight.with(id, |entry| {
            let Entry::Read(read) = entry else { return (None, false) };
            if let ReadInput::Failed { from } = input {
                self.replace_by_stand_in(read, from);
            }
            read.machine.handle(input, &mut effects);
            add_missing(&mut read.asked, effects.iter().filter_map(ReadEffect::asks));
            if effects.iter().any(|effect| !matches!(effect, ReadEffect::Settle(_))) {
                question = Some(read.question.clone());
            }
            let trace = read.batch.trace.as_ref().map(|trace| trace.context());
            (trace, matches!(effects.last(), Some(ReadEffect::Settle(_))))
        });
        let Some((trace, mut settled)) = handled else { return };
        let mut failures = Vec::new();
        for effect in effects {
            let (to, request) = match (effect, question.clone()) {
                (ReadEffect::Digest { to }, Some(question)) => (to, question),
                (ReadEffect::Fetch { to }, Some(Request::Digest(Digest { bucket, epoch, key, more }))) => {
                    (to, Request::Fetch(Fetch { bucket, epoch, key, more }))
                }
                (
                    ReadEffect::Repair { to, cell },
                    Some(Request::Digest(Digest { bucket, epoch, key, .. })),
                ) => {
                    self.metrics.read_repairs.inc();
                    (to, Request::Store(Store { bucket, epoch, key, cell }))
                }
                (
                    ReadEffect::RepairHere { cell },
                    Some(Request::Digest(Digest { bucket, epoch, key, .. })),
                ) => {
                    // Without this repair, fewer replicas than required hold the answer.
                    // Planted bug: a request continues with a stale copy although the disk refused to update it.
                    if let Err(refusal) = self.repair_here(Store { bucket, epoch, key, cell })
                        && !planted("DecideOnStaleCopy")
                        && let Some(Entry::Read(read)) = settled.take().or_else(|| self.in_flight.remove(id))
                    {
                        return match refusal {
                            Refusal::Stale => {
                                self.submit_again(read.batch, self.local.view().epoch_to_wait_for())
                            }
                            Refusal::Failed(error) => self.pass_on(read.batch, &error),
                        };
                    }
                    continue;
                }
                (ReadEffect::Settle(outcome), _) => {
                    if let Some(Entry::Read(read)) = settled.take() {
                        self.settle_read(read, outcome, digests);
                    }
                    continue;
                }
                _ => unreachable!("the machine of a shared batch gets no cell and no digest"),
            };
            if let Err(refusal) = self.local.peering.try_send(to, Message::Request { id, request, trace }) {
                failures.push((to, refusal));
            }
        }
        while let Some((from, refusal)) = failures.pop() {
            self.read_failed(id, from, refusal == SendError::Overloaded);
        }
    }

    /// Gives a read of a sloppy bucket its next stand-in, if it would fail without that.
    fn replace_by_stand_in(&self, read: &mut ReadEntry, failed: NodeId) {
        if read.is_overloaded || !stand_ins::may_serve(&mut read.batch) || !read.machine.depends_on(failed) {
            return;
        }
        let view = self.local.routing.load();
        let Ok(target) = Target::of(&view, read.batch.params.bucket, read.batch.position()) else { return };
        let is_new = |node: &NodeId| *node != self.local.me && !read.asked.contains(node);
        let next = stand_ins::candidates(&self.local, target).find(is_new);
        if let Some(node) = next {
            read.machine.add_stand_in(node);
        }
    }

    /// Merges the cell that a quorum agreed on into this node's copy.
    fn repair_here(&self, Store { bucket, epoch, key, cell }: Store) -> Result<(), Refusal> {
        self.metrics.read_repairs.inc();
        let view = self.local.view();
        let Some(bucket) = view.bucket(bucket) else { return Ok(()) };
        let merged = bucket.bucket.quorum().merge(Position::of(&key), &key, &cell, epoch);
        if let Err(Refusal::Failed(error)) = &merged {
            tracing::warn!(%error, "a read repair could not be stored here");
        }
        self.local.stores.syncer.mark_dirty();
        merged
    }

    fn settle_read(
        self: &Arc<Self>,
        read: Box<ReadEntry>,
        outcome: ReadOutcome,
        theirs: Option<&[CellDigest]>,
    ) {
        let mut batch = read.batch;
        let is_change = batch.params.access != Access::Read;
        let view = self.local.routing.load();
        let Ok(target) = Target::of(&view, batch.params.bucket, batch.position()) else {
            return self.answer(batch, Err(Error::unavailable("the bucket was deleted during the request")));
        };
        if batch.is_shared {
            let is_malformed = theirs.is_some_and(|theirs| theirs.len() != batch.len());
            let may_retry =
                matches!(outcome, ReadOutcome::TooFew { .. }) && self.local.now() < batch.params.deadline;
            // Under another layout, the writes may no longer have the same replicas.
            if is_malformed || may_retry || is_change && view.epoch() != read.epoch {
                // Planted bug: a replica answers requests that were made under an older layout.
                return self.submit(batch, &[], None);
            }
        } else if read.epoch < target.place.since && !planted("IgnoreFence") {
            return self.submit_again(batch, view.epoch());
        }
        match outcome {
            ReadOutcome::TooFew { answered } => {
                let error = if read.is_overloaded { overloaded(answered) } else { too_few(answered) };
                self.reject_unless_deletion(target, batch, error);
            }
            ReadOutcome::Answered(_) if is_change => {
                digests::keep_equal(self, &mut batch, &read.own_digests, theirs.unwrap_or_default());
                self.write(target, batch);
            }
            ReadOutcome::Answered(_) if batch.is_shared => {
                digests::answer(self, target, batch, read.epoch, theirs)
            }
            ReadOutcome::Answered(None) if !read.machine.has_heard_replica() => {
                let message = "no replica of the key answers, and its stand-ins hold no value; try again, and see `slipring status`";
                self.answer(batch, Err(Error::unavailable(message)));
            }
            ReadOutcome::Answered(cell) => self.answer_from(target, cell, batch),
        }
    }

    fn answer_from(&self, target: Target<'_>, cell: Option<Bytes>, mut batch: Batch) {
        let result = self.execute_on(target, cell.as_deref(), batch.only());
        self.answer(batch, result);
    }
}

fn with_digest(copy: Option<Bytes>) -> Result<Option<(Bytes, u64)>, Error> {
    let digest = copy.as_deref().map(digest_of).transpose().map_err(damaged)?;
    Ok(copy.zip(digest))
}

//! Writes that this node coordinates: it applies each write to its own copy, and then sends it to the other replicas.

pub(crate) mod overwrite;

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, BucketSpec, Error, ErrorKind, Moment, Mutant, NodeId, Position};
use slipring_replica::{BucketView, Executed, Refusal, View, Waiter, is_damage, transaction};
use slipring_replication::{Quorums, WriteCoordinator, WriteEffect, WriteInput, WriteOutcome};
use slipring_service::{Access, Bundle};
use slipring_wire::{Message, Request, Store};

use crate::execution::Demands;
use crate::failure::unacknowledged;
use crate::in_flight::{Entry, Nodes, Overwrite, Work, WriteEntry, note_asked};
use crate::requests::Requests;
use crate::target::Target;

impl Requests {
    pub(crate) fn write(self: &Arc<Self>, target: Target<'_>, mut work: Work) {
        let is_alone = target.place.alone().is_some();
        let demands = Demands { is_alone, write_acks: work.write_acks, deadline: work.params.deadline };
        let executed = self.execute_operation(target, demands, work.operation.as_mut());
        self.replicate(target, work, executed);
    }

    /// Starts a transaction outside of all batches. The only copy runs it at once.
    pub(crate) fn start_transaction(self: &Arc<Self>, target: Target<'_>, mut work: Work) {
        if self.can_answer_now(target, work.params.access) {
            match self.execute_operation(
                target,
                Demands::alone(work.params.deadline),
                work.operation.as_mut(),
            ) {
                Ok(executed) => return self.answer(work.operation, executed.response),
                Err(Refusal::Failed(error)) => return self.answer(work.operation, Err(error)),
                // The layout has changed, or a large key needs its summary first.
                Err(Refusal::Stale) => {}
            }
        }
        self.submit(work, Nodes::new(), None);
    }

    /// Goes on with a write that has run on this node's copy, or that the copy has refused.
    pub(crate) fn replicate(
        self: &Arc<Self>,
        Target { view, bucket, place, position }: Target<'_>,
        work: Work,
        executed: Result<Executed<Result<(), Error>>, Refusal>,
    ) {
        let (spec, key) = (&bucket.bucket.spec, work.operation.key().clone());
        let executed = match executed {
            Ok(executed) => executed,
            Err(Refusal::Stale) => return self.submit_again(work, view.epoch_to_wait_for()),
            // The record on this node is damaged, or the disk accepts no more writes.
            Err(Refusal::Failed(error)) if is_damage(&error) || error.kind == ErrorKind::Unavailable => {
                return self.pass_on(work, &error);
            }
            Err(Refusal::Failed(error)) if error.kind == ErrorKind::Overloaded => {
                self.local.stores.note_refusal();
                return match self.local.another_has_room(place, spec) {
                    true => self.pass_on(work, &error),
                    false => self.answer(work.operation, Err(error)),
                };
            }
            Err(Refusal::Failed(error)) => return self.answer(work.operation, Err(error)),
        };
        if executed.response.is_err() || !executed.is_changed {
            return self.answer(work.operation, executed.response);
        }
        let quorums = place.write_quorums(work.write_acks);
        let overwrite = executed.overwrite.filter(|_| is_ordered(work.params.access, spec, &quorums));
        // Without other replicas, no node needs the cell now. But the partition may begin to move before the disk has
        // the cell.
        let copy =
            || transaction::copy(&bucket.bucket, position, &key, &work.operation.scope()).ok().flatten();
        let cell = executed.cell.or_else(|| copy().map(|cell| self.clients.budget.track(cell)));
        let deadline = work.params.deadline;
        let entry = WriteEntry {
            machine: WriteCoordinator::new(self.local.me, quorums),
            asked: Nodes::new(),
            bucket: work.params.bucket,
            key,
            cell: cell.unwrap_or_default(),
            write_acks: work.write_acks,
            epoch: view.epoch(),
            overwrite: overwrite.map(|dot| Overwrite { dot, deadline, runs: 1 }),
            operation: Some(work.operation),
            trace: work.trace,
            _tenure: work.tenure,
        };
        self.launch(bucket, Box::new(entry), deadline);
    }

    /// Sends a write that was applied on this node to the other replicas.
    pub(crate) fn launch(self: &Arc<Self>, bucket: &BucketView, entry: Box<WriteEntry>, deadline: Moment) {
        self.local.stores.syncer.mark_dirty();
        let id = self.in_flight.insert(Entry::Write(entry), deadline);
        self.drive_write(id, WriteInput::Started);
        let from = self.local.me;
        if !self.local.stores.must_wait(&bucket.bucket, || Waiter::Request { from, id }) {
            self.drive_write(id, WriteInput::Persisted);
        }
    }

    /// Passes one input to a write in flight and carries out its effects.
    pub(crate) fn drive_write(self: &Arc<Self>, id: u64, input: WriteInput) {
        self.with_write(id, |entry, effects| entry.machine.handle(input, effects));
    }

    /// Changes a write in flight and carries out the effects.
    pub(crate) fn with_write(
        self: &Arc<Self>,
        id: u64,
        change: impl FnOnce(&mut WriteEntry, &mut Vec<WriteEffect>),
    ) {
        let mut effects = Vec::new();
        let handled = self.in_flight.with(id, |entry| {
            let Entry::Write(write) = entry else { return (None, false) };
            change(write, &mut effects);
            note_asked(&mut write.asked, effects.iter().filter_map(WriteEffect::asks));
            let is_over = matches!(effects.last(), Some(WriteEffect::Finish | WriteEffect::Repeat));
            let settles = effects.iter().any(|effect| matches!(effect, WriteEffect::Settle(_)));
            let trace = write.trace.as_ref().map(|trace| trace.context());
            let operation = if settles { (write.operation.take(), write.trace.take()) } else { (None, None) };
            // Once the client has its answer, the order is settled.
            let is_overwrite = write.overwrite.is_some() && !write.machine.is_settled();
            let (bucket, epoch) = (write.bucket, write.epoch);
            // Most acknowledgements have no effect.
            let store = (!effects.is_empty()).then(|| Store {
                bucket,
                epoch,
                key: write.key.clone(),
                cell: write.cell.clone(),
            });
            (store.map(|store| ((store, trace), operation, is_overwrite)), is_over)
        });
        let Some((Some(((store, trace), (mut operation, _ends_here), is_overwrite)), mut removed)) = handled
        else {
            return;
        };
        let mut failed = Nodes::new();
        for effect in effects {
            match effect {
                WriteEffect::Send { to } => {
                    let request = match is_overwrite {
                        true => Request::Overwrite(store.clone()),
                        false => Request::Store(store.clone()),
                    };
                    if !self.local.peering.send(to, Message::Request { id, request, trace }) {
                        failed.push(to);
                    }
                }
                WriteEffect::StoreHint { intended } => {
                    self.keep_hints(intended, store.bucket, &store.key, &store.cell)
                }
                WriteEffect::Settle(outcome) => {
                    if let Some(operation) = operation.take() {
                        self.answer(operation, settled(outcome));
                    }
                }
                WriteEffect::StartTimer => {
                    self.in_flight.arm_hedge(id, self.local.now().after(self.local.timeouts.hedge));
                }
                WriteEffect::Repeat => {
                    if let Some(Entry::Write(entry)) = removed.take() {
                        self.repeat(entry);
                    }
                }
                WriteEffect::Finish => {}
            }
        }
        failed.into_iter().rev().for_each(|from| self.drive_write(id, WriteInput::Failed { from }));
    }

    /// Stores hints that a replica lacks the keys of a write.
    pub(crate) fn keep_hints(&self, intended: NodeId, bucket: BucketId, key: &[u8], cell: &[u8]) {
        match Bundle::decode(cell) {
            Ok(bundle) => bundle.0.keys().for_each(|key| self.hints.keep(intended, bucket, key)),
            Err(_) => self.hints.keep(intended, bucket, &Bytes::copy_from_slice(key)),
        }
    }

    /// Sends the cell of a write to a replica again once this node uses the layout `epoch`.
    ///
    /// A cell that is older than a round of the purge may have values that were deleted without a trace. So it is read again.
    pub(crate) fn send_again(self: &Arc<Self>, id: u64, to: NodeId, epoch: u64) {
        let requests = Arc::clone(self);
        self.local.peering.tasks.spawn("write of an older layout", async move {
            if !requests.local.routing.at_least(epoch, requests.local.timeouts.request).await {
                return;
            }
            let view = requests.local.view();
            let current = requests.read_again(&view, id);
            requests.with_write(id, |entry, effects| {
                if is_outdated(&view, entry) {
                    match current {
                        _ if entry.overwrite.is_some() && entry.machine.repeat(effects) => return,
                        // The reply to an overwrite has a cell, and no reply tells under which epoch it was read.
                        Some(cell) if entry.overwrite.is_none() => entry.cell = cell,
                        _ => return entry.machine.handle(WriteInput::Failed { from: to }, effects),
                    }
                    regroup(&view, entry, effects);
                    entry.epoch = view.epoch();
                }
                regroup(&view, entry, effects);
                let is_sent = effects.contains(&WriteEffect::Send { to });
                if !is_sent {
                    entry.machine.resend(to, effects);
                }
            });
        });
    }

    /// This node's current cells of an outdated write. `None` unless they still include the write.
    fn read_again(&self, view: &View, id: u64) -> Option<Bytes> {
        let (write, _) = self.in_flight.with(id, |entry| match entry {
            Entry::Write(write) if is_outdated(view, write) => {
                (Some((write.bucket, write.key.clone(), write.cell.clone())), false)
            }
            _ => (None, false),
        })?;
        let (bucket, key, sent) = write?;
        let (bucket, _) = view.place(bucket, Position::of(&key)).filter(|(_, place)| place.mine.is_some())?;
        transaction::copy_again(&bucket.bucket, &key, &sent)
    }

    /// Makes all single writes in flight use the quorums of a new view.
    pub(crate) fn regroup(self: &Arc<Self>, view: &View) {
        for id in self.in_flight.ids() {
            self.with_write(id, |entry, effects| regroup(view, entry, effects));
        }
    }
}

fn regroup(view: &View, entry: &mut WriteEntry, effects: &mut Vec<WriteEffect>) {
    let Some((_, place)) = view.place(entry.bucket, Position::of(&entry.key)) else { return };
    if entry.epoch >= view.epoch() {
        return;
    }
    if place.held_since > entry.epoch {
        // A replica that has acknowledged the write may since have received a value that wins over it.
        let is_repeated = entry.overwrite.is_some() && entry.machine.repeat(effects);
        if !is_repeated {
            entry.machine.regroup(place.write_quorums(entry.write_acks), effects);
        }
    }
    if !is_outdated(view, entry) {
        entry.epoch = view.epoch();
    }
}

/// Whether a round of the purge has come since the cell of a write was read.
fn is_outdated(view: &View, entry: &WriteEntry) -> bool {
    let place = view.place(entry.bucket, Position::of(&entry.key));
    place.is_some_and(|(_, place)| place.floors.epoch > entry.epoch)
}

/// Whether a write may run again so that it wins over every value acknowledged before it. If write quorums need not
/// overlap, no replica can report all those values. If clients resolve conflicts, no value wins.
pub(crate) fn is_ordered(access: Access, spec: &BucketSpec, quorums: &Quorums) -> bool {
    access == Access::BlindWrite && !spec.keeps_siblings() && quorums.overlap()
}

pub(crate) fn settled(outcome: WriteOutcome) -> Result<(), Error> {
    match outcome {
        WriteOutcome::Stored => Ok(()),
        WriteOutcome::Unknown { acked } if Mutant::TimeOutIsFailure.is_planted() => {
            Err(Error::unavailable(format!("{acked} acknowledged in time")))
        }
        WriteOutcome::Unknown { acked } => Err(unacknowledged(acked)),
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::{BucketId, PartitionId};
    use slipring_samples::{create_bucket, join, node, settled, view_of};

    use super::*;

    #[test]
    fn write_uses_the_quorums_of_later_moves_only() {
        let mut layout = settled(3);
        join(&mut layout, 4);
        create_bucket(&mut layout, "later");
        let (id, holders) =
            layout.moves().find(|(id, _)| id.table == slipring_ring::TableId(3)).expect("a move");
        let since = holders.since;
        assert!(since < layout.epoch());
        let position = PartitionId(id.partition).start(layout.bits());
        let keys = (0..64_u8).map(|byte| vec![byte]);
        let key = keys.into_iter().find(|key| Position::of(key).partition(1) == position.partition(1));
        let key = Bytes::from(key.expect("one of 64"));
        let view = view_of(&layout, 1);
        let regrouped = |epoch| {
            let before = view_of(&settled(3), 1);
            let (_, place) = before.place(BucketId(0), position).expect("it is held");
            let mut entry = WriteEntry {
                machine: WriteCoordinator::new(node(1), place.write_quorums(None)),
                asked: Nodes::new(),
                bucket: BucketId(0),
                key: key.clone(),
                cell: Bytes::new(),
                write_acks: None,
                epoch,
                overwrite: None,
                operation: None,
                trace: None,
                _tenure: None,
            };
            let mut effects = Vec::new();
            regroup(&view, &mut entry, &mut effects);
            (effects, entry.epoch)
        };
        let sent = vec![WriteEffect::Send { to: node(4) }];
        assert_eq!(regrouped(since - 1), (sent, layout.epoch()));
        assert_eq!(regrouped(since), (vec![], layout.epoch()), "it was begun under this move");
        assert_eq!(
            regrouped(layout.epoch() + 1),
            (vec![], layout.epoch() + 1),
            "it knows more than the view"
        );
    }
}

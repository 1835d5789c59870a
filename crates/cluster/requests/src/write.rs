//! Writes that this node coordinates: it applies a batch to its own copies, with few writes to its disk. Then `replicate` brings
//! the changed cells to the other replicas.
//!
//! Invariant: a batch gets no further write once its message exists.

mod overwrite;
pub(crate) mod replicate;
mod sloppy;

use std::sync::Arc;

use slipring_model::bucket::Durability;
use slipring_model::{Error, ErrorKind, limits, planted};
use slipring_replica::{Executed, Refusal, Writer, is_damage, too_late, transaction};
use slipring_replication::WriteCoordinator;
use slipring_service::Access;
use slipring_tasks::block_in_place;
use slipring_wire::{Packed, Packer};

use crate::batch::Batch;
use crate::execution::Demands;
use crate::in_flight::{Nodes, Overwrite, Row, WriteEntry, WrittenCell, WrittenCells};
use crate::local_node::arrival::Arrival;
use crate::on_demand::{MOMENT, TimeSlice};
use crate::operation::Operation;
use crate::operation::transaction::QuorumTransaction;
use crate::params::{Origin, RequestParams};
use crate::requests::Requests;
use crate::stand_ins;
use crate::target::Target;
use replicate::rows_of;

/// The result of a write on this node's copy. `None` if the request has left the batch before.
type Applied = Result<Option<Executed<Result<(), Error>>>, Refusal>;

impl Requests {
    /// Starts a transaction that shares no batch.
    pub(crate) fn start_transaction(
        self: &Arc<Self>,
        target: Target<'_>,
        params: RequestParams,
        mut transaction: QuorumTransaction,
    ) {
        if !self.try_on_only_copy(target, &params, &mut transaction) {
            self.submit(Batch::of(params, target.position, transaction), &[], None);
        }
    }

    /// Runs and answers a transaction that needs neither another node nor a sync. Returns whether it did.
    fn try_on_only_copy(
        &self,
        target: Target<'_>,
        params: &RequestParams,
        transaction: &mut dyn Operation,
    ) -> bool {
        if !self.can_answer_now(target, params.access) {
            return false;
        }
        match self.execute_operation(target, Demands::alone(params.deadline), transaction) {
            Ok(executed) => self.answer_in_place(transaction, executed.response),
            Err(Refusal::Failed(error)) => self.answer_in_place(transaction, Err(error)),
            // The layout has changed, or a large key needs its summary first.
            Err(Refusal::Stale) => return false,
        }
        true
    }

    /// Runs writes with the replicas of `target`, in order. Those that need a quorum read have had it.
    pub(crate) fn write(self: &Arc<Self>, target: Target<'_>, batch: Batch) {
        let may_run_long = batch.len() == 1 && !involves_peers(target, &batch.params);
        self.write_within(target, batch, if may_run_long { TimeSlice::Extensible } else { TimeSlice::Fixed });
    }

    /// Runs a long transaction in a task of its own. It keeps its tenure and its quorum read: a second read would end in the task of
    /// a peer's connection again.
    fn write_apart(self: &Arc<Self>, batch: Batch, epoch: u64) {
        let requests = Arc::clone(self);
        self.local.peering.tasks.spawn("long transaction", async move {
            let deadline = batch.params.deadline;
            let patience = deadline.since(requests.local.now());
            let Ok(_permit) = tokio::time::timeout(patience, requests.long_runs.acquire()).await else {
                return requests.answer(batch, Err(too_late()));
            };
            let view = requests.local.view();
            match Target::of(&view, batch.params.bucket, batch.position()) {
                Ok(target) if view.epoch() == epoch => {
                    block_in_place(|| requests.write_within(target, batch, TimeSlice::Until(deadline)));
                }
                _ => requests.submit(batch, &[], None),
            }
        });
    }

    fn write_within(self: &Arc<Self>, target: Target<'_>, mut batch: Batch, time_slice: TimeSlice) {
        let bucket = &target.bucket.bucket;
        let params = batch.params;
        let quorums = target.place.write_quorums(params.write_acks);
        if !params.is_read
            && let Err(error) = self.check_quorums(&[&quorums])
            && (params.access != Access::BlindWrite
                || self.check_quorums(&[&stand_ins::widen(&self.local, target, quorums.clone())]).is_err())
        {
            return self.answer(batch, Err(error));
        }
        let waits_for_sync = bucket.policy.durability == Durability::Fsync;
        let ends_here = target.place.alone().is_some() && !waits_for_sync;
        let is_ordered = params.is_ordered(&bucket.policy, &quorums);
        let (results, mut rows, mut cells) = self.apply(target, &mut batch, time_slice);
        let mut postponed = Vec::new();
        let mut in_message = rows.iter_mut().peekable();
        for (index, applied) in results.into_iter().enumerate() {
            let Some(executed) = applied.transpose() else { continue };
            self.note(&executed);
            let first_run = |dot| is_ordered.then_some(Overwrite { dot, runs: 1 });
            match (executed, in_message.next_if(|row| row.index == index)) {
                (Ok(executed), Some(row)) => row.overwrite = executed.overwrite.and_then(first_run),
                (Ok(executed), None) if ends_here || !executed.is_changed || executed.response.is_err() => {
                    self.answer_member(&mut batch, index, executed.response);
                }
                (Ok(executed), None) => {
                    let Some(mut own) = batch.take(index) else { continue };
                    let key = own.only().key().clone();
                    // Without other replicas, no node needs the cell now. But the partition may begin to move before the
                    // disk has the cell.
                    let cell = executed.cell.or_else(|| {
                        let copy =
                            transaction::copy(bucket.quorum(), own.position(), &key, &own.only().scope());
                        Some(self.clients.budget.track(copy.ok()??))
                    });
                    let overwrite = executed.overwrite.and_then(first_run);
                    let written = WrittenCell { key, cell: cell.unwrap_or_default(), overwrite };
                    let machine = WriteCoordinator::new(self.local.me, quorums.clone());
                    self.replicate(target, own, WrittenCells::One(written), machine);
                }
                (Err(Refusal::Failed(error)), _) if ends_here && !params.stays_here => {
                    self.answer_member(&mut batch, index, Err(error));
                }
                (Err(Refusal::Stale), _) if params.is_transaction && batch.is_shared => {
                    postponed.extend(batch.take(index));
                }
                (Err(Refusal::Stale), _) if params.is_transaction && time_slice == TimeSlice::Fixed => {
                    let Some(own) = batch.take(index) else { continue };
                    self.write_apart(own, target.view.epoch());
                }
                (Err(refusal), _) => {
                    let Some(own) = batch.take(index) else { continue };
                    self.write_refused(target, own, refusal);
                }
            }
        }
        // If the engine has refused a write, its cells must not reach the other replicas.
        let is_member = |row: &Row| batch.operations.key(row.index).is_some();
        if !rows.iter().all(is_member) {
            let all = rows_of(&cells).into_iter().zip(&rows);
            cells = Packed::of(all.filter(|(_, row)| is_member(row)).map(|(cell, _)| cell));
            rows.retain(is_member);
        }
        // Planted bug: the last write of a group shares the acknowledgement of a message that left without it.
        if planted("ShareLateAck") && rows.len() > 1 {
            cells = Packed::of(rows_of(&cells).into_iter().take(rows.len() - 1));
        }
        if !rows.is_empty() {
            let machine = WriteCoordinator::new(self.local.me, quorums);
            self.replicate(target, batch, WrittenCells::Many { cells, rows, waits_for_sync }, machine);
        }
        // These may run for long, so the other writes are answered or sent first.
        if params.is_sequence && !postponed.is_empty() {
            block_in_place(|| self.write_singly(target, params, postponed));
        } else {
            self.write_singly(target, params, postponed);
        }
    }

    /// Runs the transactions that have left a batch, in order.
    fn write_singly(self: &Arc<Self>, target: Target<'_>, mut params: RequestParams, batches: Vec<Batch>) {
        for mut own in batches {
            // A stall of the node outlasts a timeout. The deadline then stays, so no write that has waited through it begins.
            let now = self.local.now();
            if params.is_sequence && now < params.deadline {
                params.deadline = now.after(params.deadline.since(params.began));
                params.began = now;
                own.params = params;
            }
            if params.origin == Origin::Peer
                || !self.try_on_only_copy(target.at(own.position()), &params, own.only())
            {
                self.submit(own, &[], None);
            }
        }
    }

    /// Runs all writes on this node's copies. For a shared batch, also returns the small cells, each with its row.
    fn apply(
        &self,
        target: Target<'_>,
        batch: &mut Batch,
        time_slice: TimeSlice,
    ) -> (Vec<Applied>, Vec<Row>, Packed<2>) {
        let bucket = &target.bucket.bucket;
        let arrival = Arrival::at(&self.local);
        let Batch { params, positions, operations, is_shared, .. } = batch;
        if positions.len() > 1 {
            bucket.prefetch(positions);
        }
        let is_alone = target.place.alone().is_some();
        let room = if *is_shared && !is_alone { positions.len() } else { 0 };
        let mut rows = Vec::with_capacity(room);
        let mut cells = Packer::with_room_for(room);
        let items = positions.iter().enumerate().map(|(index, position)| (*position, index));
        let is_blind = params.access == Access::BlindWrite;
        let demands =
            Demands { is_alone, is_blind, write_acks: params.write_acks, deadline: params.deadline };
        let mut has_postponed = false;
        let results = Writer::change_all(bucket.quorum(), items, |writer, position, index| {
            let Some(operation) = operations.get(index) else { return Ok(None) };
            // The only copy keeps the order of a pipeline, so no write overtakes a postponed one.
            if has_postponed {
                return Err(Refusal::Stale);
            }
            let pack = |key: &[u8], cell: &[u8]| {
                if !*is_shared || cell.len() > limits::BATCH_ITEM_BYTES_MAX {
                    return false;
                }
                rows.push(Row { index, overwrite: None });
                cells.push(key);
                cells.push(cell);
                true
            };
            let executed = self.execute_with(
                writer,
                target.at(position),
                &arrival,
                operation,
                demands,
                time_slice,
                pack,
            );
            has_postponed = is_alone && params.is_transaction && matches!(executed, Err(Refusal::Stale));
            // Many scripts that each fit their time slice would together keep the partitions locked for too long.
            has_postponed |= params.is_sequence && self.local.now().since(arrival.now) >= MOMENT;
            executed.map(Some)
        });
        (results, rows, cells.finish())
    }

    /// Goes on with a write that this node's copy has refused.
    fn write_refused(self: &Arc<Self>, target: Target<'_>, batch: Batch, refusal: Refusal) {
        let Refusal::Failed(error) = refusal else {
            return self.submit_again(batch, target.view.epoch_to_wait_for());
        };
        // The record on this node is damaged, or the disk accepts no more writes.
        if is_damage(&error) || error.kind == ErrorKind::Unavailable {
            return self.pass_on(batch, &error);
        }
        if error.kind == ErrorKind::Overloaded {
            self.local.stores.note_refusal();
            if self.local.another_has_room(target.place, &target.bucket.bucket.policy) {
                return self.pass_on(batch, &error);
            }
        }
        self.answer(batch, Err(error));
    }

    fn replicate(
        self: &Arc<Self>,
        target: Target<'_>,
        mut batch: Batch,
        cells: WrittenCells,
        machine: WriteCoordinator,
    ) {
        let entry = Box::new(WriteEntry {
            machine,
            asked: Nodes::new(),
            bucket: batch.params.bucket,
            cells,
            write_acks: batch.params.write_acks,
            deadline: batch.params.deadline,
            epoch: target.view.epoch(),
            tenures: std::mem::take(&mut batch.tenures),
            batch: Some(batch),
        });
        self.launch(target.bucket, entry);
    }
}

/// Whether writes may begin in the task of a peer's connection: that peer has forwarded them, or has answered their quorum read.
fn involves_peers(target: Target<'_>, params: &RequestParams) -> bool {
    params.origin == Origin::Peer || target.place.alone().is_none()
}

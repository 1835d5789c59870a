//! Writes of a batch: this node applies them with few writes to its disk, and sends all cells to each other replica in one message.
//!
//! While every replica answers the same for all cells, one machine counts for all writes. Otherwise, or if the layout changes,
//! the batch splits: each write goes on alone with a copy of the machine. The batch then passes later replies on to them.
//!
//! Invariant: a batch gets no further write once its message exists.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::bucket::Durability;
use slipring_model::{Error, ErrorKind, Mutant, NodeId, limits};
use slipring_replica::{Executed, Refusal, View, Waiter, Writer};
use slipring_replication::{Quorums, WriteCoordinator, WriteEffect, WriteInput};
use slipring_wire::{Ack, Message, Packed, Packer, Reply, Request, StoreMany};

use crate::batching::batch::{Batch, Row, Writes};
use crate::batching::members::Members;
use crate::execution::Demands;
use crate::in_flight::{Entry, Overwrite, WriteEntry};
use crate::local_node::arrival::Arrival;
use crate::on_demand::TimeSlice;
use crate::requests::Requests;
use crate::target::Target;
use crate::write::{is_ordered, settled};

/// The result of a write on this node's copy. `None` if the request has left the batch before.
type Applied = Result<Option<Executed<Result<(), Error>>>, Refusal>;

/// Starts writes with the replicas of `target`, in order. Those that need a quorum read have had it.
pub(super) fn start(requests: &Arc<Requests>, target: Target<'_>, mut members: Members) {
    let (peering, spec) = (&requests.local.peering, &target.bucket.bucket.spec);
    let (quorums, is_alone) = (target.place.write_quorums(None), target.place.alone().is_some());
    if !quorums.is_met(|node| peering.is_reachable(node) && peering.takes_more(node)) {
        return requests.submit_each(members);
    }
    let (results, mut rows, mut cells) = apply(requests, target, &mut members);
    let is_ordered = is_ordered(members.params.access, spec, &quorums);
    let mut postponed = Vec::new();
    let mut in_message = rows.iter_mut().peekable();
    for (index, applied) in results.into_iter().enumerate() {
        let Some(executed) = applied.transpose() else { continue };
        requests.note(&executed);
        match (executed, in_message.next_if(|row| row.index == index)) {
            (Ok(executed), Some(row)) => row.overwrite = executed.overwrite.filter(|_| is_ordered),
            (Ok(executed), None) if is_alone || !executed.is_changed => {
                requests.answer_member(&mut members, index, executed.response);
            }
            (Err(Refusal::Failed(error)), _) if is_alone && !members.params.stays_here => {
                requests.answer_member(&mut members, index, Err(error));
            }
            (Err(Refusal::Stale), _) if members.params.is_transaction => {
                postponed.extend(members.take(index))
            }
            (executed, _) => {
                let Some(work) = members.take(index) else { continue };
                requests.replicate(target.at(work.position), work, executed);
            }
        }
    }
    // If the engine has refused a write, its cells must not reach the other replicas.
    let is_member = |row: &Row| members.operations.key(row.index).is_some();
    if !rows.iter().all(is_member) {
        let all = rows_of(&cells);
        cells =
            Packed::of(all.into_iter().zip(&rows).filter(|(_, row)| is_member(row)).map(|(cell, _)| cell));
        rows.retain(is_member);
    }
    if !rows.is_empty() {
        launch(requests, target, (members, rows, cells), quorums);
    }
    // These may run for long, so the other writes are answered or sent first.
    for work in postponed {
        requests.start_transaction(target.at(work.position), work);
    }
}

/// Runs all writes on this node's copies. Also returns the small cells for the other replicas, each with its row.
fn apply(
    requests: &Requests,
    target: Target<'_>,
    members: &mut Members,
) -> (Vec<Applied>, Vec<Row>, Packed<2>) {
    let (bucket, arrival) = (&target.bucket.bucket, Arrival::at(&requests.local));
    let Members { params, positions, operations, .. } = members;
    bucket.prefetch(positions);
    let room = if target.place.alone().is_some() { 0 } else { positions.len() };
    let (mut rows, mut cells) = (Vec::with_capacity(room), Packer::with_room_for(room));
    let items = positions.iter().enumerate().map(|(index, position)| (*position, index));
    let is_alone = target.place.alone().is_some();
    let demands = Demands { is_alone, write_acks: None, deadline: params.deadline };
    let time_slice = if positions.len() == 1 { TimeSlice::Extensible } else { TimeSlice::Fixed };
    let mut has_postponed = false;
    let results = Writer::change_all(bucket, items, |writer, position, index| {
        let Some(operation) = operations.get(index) else { return Ok(None) };
        // The only copy keeps the order of a pipeline, so no write overtakes a postponed one.
        if has_postponed {
            return Err(Refusal::Stale);
        }
        let pack = |key: &[u8], cell: &[u8]| {
            if cell.len() > limits::TURN_ITEM_BYTES_MAX {
                return false;
            }
            rows.push(Row { index, overwrite: None });
            cells.push(key);
            cells.push(cell);
            true
        };
        let executed = requests.execute_with(
            writer,
            target.at(position),
            &arrival,
            operation,
            demands,
            time_slice,
            pack,
        );
        has_postponed = is_alone && params.is_transaction && matches!(executed, Err(Refusal::Stale));
        executed.map(Some)
    });
    (results, rows, cells.finish())
}

fn launch(
    requests: &Arc<Requests>,
    target: Target<'_>,
    (mut members, rows, mut cells): (Members, Vec<Row>, Packed<2>),
    quorums: Quorums,
) {
    let (me, count, bucket) = (requests.local.me, rows.len(), &target.bucket.bucket);
    if Mutant::ShareLateAck.is_planted() && count > 1 {
        cells = Packed::of(rows_of(&cells).into_iter().take(count - 1));
    }
    let is_overwrite = rows.iter().any(|row| row.overwrite.is_some());
    let message = StoreMany { bucket: bucket.id, epoch: target.view.epoch(), is_overwrite, cells };
    let (machine, asked) = (WriteCoordinator::new(me, quorums), target.place.others(me).collect());
    let (deadline, waits_for_sync) = (members.params.deadline, bucket.spec.durability() == Durability::Fsync);
    let writes = Writes {
        machine,
        message,
        asked,
        deadline,
        waits_for_sync,
        tenures: std::mem::take(&mut members.tenures),
        members: Some(members),
        rows,
        singles: Vec::new(),
    };
    let id = requests.batches.insert_for(count, Batch::Writes(writes), deadline);
    drive(requests, id, WriteInput::Started);
    if !requests.local.stores.must_wait(bucket, || Waiter::Request { from: me, id }) {
        drive(requests, id, WriteInput::Persisted);
    }
}

/// Passes one input to all writes of a batch, and carries out its effects.
pub(crate) fn drive(requests: &Arc<Requests>, id: u64, input: WriteInput) {
    let (mut effects, mut members, mut singles) = (Vec::new(), None, Vec::new());
    let handled = requests.batches.with(id, |batch| {
        let Batch::Writes(writes) = batch else { return (None, false) };
        writes.machine.handle(input, &mut effects);
        writes.waits_for_sync &= input != WriteInput::Persisted;
        singles.clone_from(&writes.singles);
        if effects.iter().any(|effect| matches!(effect, WriteEffect::Settle(_))) {
            members = writes.members.take();
        }
        let message = (singles.is_empty() && !effects.is_empty()).then(|| writes.message.clone());
        (message, effects.last() == Some(&WriteEffect::Finish))
    });
    singles.into_iter().for_each(|(single, _)| requests.drive_write(single, input));
    let Some((Some(message), _)) = handled else { return };
    for effect in effects {
        match effect {
            WriteEffect::Send { to } => {
                if !requests.local.peering.send(to, Message::request(id, Request::StoreMany(message.clone())))
                {
                    drive(requests, id, WriteInput::Failed { from: to });
                }
            }
            WriteEffect::StoreHint { intended } => {
                for [key, cell] in rows_of(&message.cells) {
                    requests.keep_hints(intended, message.bucket, key, cell);
                }
            }
            WriteEffect::Settle(outcome) => {
                let Some(mut members) = members.take() else { continue };
                (0..members.len())
                    .for_each(|index| requests.answer_member(&mut members, index, settled(outcome)));
            }
            // Only single writes are overtaken.
            WriteEffect::StartTimer | WriteEffect::Repeat | WriteEffect::Finish => {}
        }
    }
}

/// Passes on the reply of a replica that was asked.
pub(crate) fn replied(requests: &Arc<Requests>, id: u64, from: NodeId, reply: Reply) {
    match reply {
        Reply::Stored => drive(requests, id, WriteInput::Acked { from }),
        Reply::Acks(acks) => acked_each(requests, id, from, acks.into_iter()),
        // One invalid write must not fail the others, so each is sent again alone.
        Reply::Failed { kind: ErrorKind::Invalid, .. } => {
            acked_each(requests, id, from, std::iter::repeat(Ack::Again { epoch: 0 }));
        }
        _ => drive(requests, id, WriteInput::Failed { from }),
    }
}

fn acked_each(requests: &Arc<Requests>, id: u64, from: NodeId, acks: impl Iterator<Item = Ack>) {
    split(requests, id);
    let singles = requests.batches.with(id, |batch| {
        let Batch::Writes(writes) = batch else { return (Vec::new(), false) };
        // After a split, the machine of the batch only tells when all replicas have answered.
        let mut effects = Vec::new();
        writes.machine.handle(WriteInput::Failed { from }, &mut effects);
        (writes.singles.clone(), effects.last() == Some(&WriteEffect::Finish))
    });
    for ((single, is_overwrite), ack) in singles.into_iter().flat_map(|(singles, _)| singles).zip(acks) {
        match ack {
            Ack::Overtaken(cell) if is_overwrite => requests.overtaken(single, from, &cell),
            Ack::Stored | Ack::Overtaken(_) => requests.drive_write(single, WriteInput::Acked { from }),
            Ack::Again { epoch } => requests.send_again(single, from, epoch),
            Ack::Failed => requests.drive_write(single, WriteInput::Failed { from }),
        }
    }
}

/// Makes all writes in flight use the quorums of a new view.
pub fn regroup(requests: &Arc<Requests>, view: &View) {
    requests.batches.ids().into_iter().for_each(|id| drop(split(requests, id)));
    requests.regroup(view);
}

/// Gives each write of a batch an entry of its own, unless it has one. Returns the ids of these entries.
pub(crate) fn split(requests: &Requests, id: u64) -> Vec<u64> {
    let ids = requests.batches.with(id, |batch| {
        let Batch::Writes(writes) = batch else { return (None, false) };
        let Writes { machine, message, asked, deadline, waits_for_sync, members, tenures, rows, singles } =
            writes;
        let mut members = members.take();
        for (Row { index, overwrite }, [key, cell]) in rows.drain(..).zip(rows_of(&message.cells)) {
            let entry = WriteEntry {
                machine: machine.clone(),
                asked: asked.clone(),
                bucket: message.bucket,
                key: Bytes::copy_from_slice(key),
                cell: message.cells.share(cell),
                write_acks: None,
                epoch: message.epoch,
                overwrite: overwrite.map(|dot| Overwrite { dot, deadline: *deadline, runs: 1 }),
                operation: members.as_mut().and_then(|members| members.operations.take(index)),
                trace: None,
                _tenure: tenures.get(index).cloned(),
            };
            let id = requests.in_flight.insert(Entry::Write(Box::new(entry)), *deadline);
            singles.push((id, overwrite.is_some()));
            // The batch may end before its sync.
            if *waits_for_sync {
                requests.local.stores.syncer.wait(Waiter::Request { from: requests.local.me, id });
            }
        }
        tenures.clear();
        (Some(singles.iter().map(|(id, _)| *id).collect()), false)
    });
    let Some((Some(ids), _)) = ids else { return Vec::new() };
    requests.batches.count_once(id);
    ids
}

fn rows_of(cells: &Packed<2>) -> Vec<[&[u8]; 2]> {
    cells.rows().expect("this node has packed the cells of one turn")
}

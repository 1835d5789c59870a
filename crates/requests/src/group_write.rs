//! Writes of a group: this node applies them in batches, and sends all cells to each other replica in one message.
//!
//! While every replica answers the same for all cells, one machine counts for all writes. Otherwise, or if the layout changes,
//! the group splits: each write goes on alone with a copy of the machine. The group then passes later replies on to them.
//!
//! Invariant: a group gets no further write once its message exists.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{ErrorKind, Moment, Mutant, NodeId, limits};
use slipring_replica::{Executed, Refusal, View, Writer};
use slipring_replication::{Quorums, WriteCoordinator, WriteEffect, WriteInput};
use slipring_wire::{Ack, Message, Packed, Reply, Request, StoreMany};

use crate::execution::Target;
use crate::group::{Group, Member, Writes};
use crate::in_flight::{Entry, Overwrite, Work, WriteEntry};
use crate::requests::Requests;
use crate::write::{is_ordered, settled};

/// Starts blind writes with the replicas of `target`, in order.
pub(crate) fn start(requests: &Arc<Requests>, target: Target<'_>, mut works: Vec<Work>, deadline: Moment) {
    let (peering, bucket) = (&requests.site.peering, &target.bucket.bucket);
    let (quorums, is_alone) = (target.place.write_quorums(None), target.place.alone().is_some());
    if !quorums.is_met(|node| peering.is_reachable(node) && peering.takes_more(node)) {
        return requests.submit_each(works);
    }
    bucket.prefetch(&works.iter().map(|work| work.position).collect::<Vec<_>>());
    let clocks = (requests.site.context(&bucket.policy), peering.time.wall_ms());
    let operations = works.iter_mut().map(|work| (work.position, work.operation.as_mut()));
    let results = Writer::change_all(bucket, operations, |writer, position, operation| {
        requests.execute_with(writer, target.at(position), clocks, operation)
    });
    let mut members = Vec::with_capacity(if is_alone { 0 } else { works.len() });
    for (work, executed) in works.into_iter().zip(results) {
        requests.note(&executed);
        match executed {
            Ok(executed) if is_alone => requests.answer(work.operation, executed.response),
            Err(Refusal::Failed(error)) if is_alone && !work.stays_here => {
                requests.answer(work.operation, Err(error))
            }
            Ok(Executed { response: Ok(()), cell: Some(cell), overwrite, .. })
                if cell.len() <= limits::TURN_ITEM_BYTES_MAX =>
            {
                let overwrite = overwrite.filter(|_| is_ordered(&work, &bucket.policy, &quorums));
                members.push(Member { cell, overwrite, operation: Some(work.operation) });
            }
            executed => requests.replicate(target.at(work.position), work, executed),
        }
    }
    if !members.is_empty() {
        launch(requests, target, members, quorums, deadline);
    }
}

fn launch(
    requests: &Arc<Requests>,
    target: Target<'_>,
    members: Vec<Member>,
    quorums: Quorums,
    deadline: Moment,
) {
    let (me, count) = (requests.site.me, members.len());
    let sent = members.iter().take(count - usize::from(Mutant::ShareLateAck.is_planted() && count > 1));
    let rows =
        sent.filter_map(|member| Some([member.operation.as_ref()?.key().as_ref(), member.cell.as_ref()]));
    let message = StoreMany {
        bucket: target.bucket.bucket.id,
        epoch: target.view.epoch(),
        is_overwrite: members.iter().any(|member| member.overwrite.is_some()),
        cells: Packed::of(rows),
    };
    let (machine, asked) = (WriteCoordinator::new(me, quorums), target.place.others(me).collect());
    let writes = Writes { machine, message, asked, deadline, members, singles: Vec::new() };
    let id = requests.groups.insert_for(count, Group::Writes(writes), deadline);
    drive(requests, id, WriteInput::Started);
    drive(requests, id, WriteInput::Persisted);
}

/// Passes one input to all writes of a group, and carries out its effects.
pub(crate) fn drive(requests: &Arc<Requests>, id: u64, input: WriteInput) {
    let (mut effects, mut operations, mut singles) = (Vec::new(), Vec::new(), Vec::new());
    let handled = requests.groups.with(id, |group| {
        let Group::Writes(writes) = group else { return (None, false) };
        writes.machine.handle(input, &mut effects);
        singles.clone_from(&writes.singles);
        if effects.iter().any(|effect| matches!(effect, WriteEffect::Settle(_))) {
            operations.extend(writes.members.iter_mut().map(|member| member.operation.take()));
        }
        let message = (singles.is_empty() && !effects.is_empty()).then(|| writes.message.clone());
        (message, effects.last() == Some(&WriteEffect::Finish))
    });
    singles.into_iter().for_each(|(single, _)| requests.drive_write(single, input));
    let Some((Some(message), _)) = handled else { return };
    for effect in effects {
        match effect {
            WriteEffect::Send { to } => {
                if !requests.site.peering.send(to, Message::request(id, Request::StoreMany(message.clone())))
                {
                    drive(requests, id, WriteInput::Failed { from: to });
                }
            }
            WriteEffect::StoreHint { intended } => {
                keys(&message).for_each(|key| requests.hints.keep(intended, message.bucket, &key));
            }
            WriteEffect::Settle(outcome) => {
                operations
                    .drain(..)
                    .flatten()
                    .for_each(|operation| requests.answer(operation, settled(outcome)));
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
        // A replica of an earlier release knows only single writes.
        Reply::Failed { kind: ErrorKind::Invalid, .. } => {
            acked_each(requests, id, from, std::iter::repeat(Ack::Again { epoch: 0 }));
        }
        _ => drive(requests, id, WriteInput::Failed { from }),
    }
}

fn acked_each(requests: &Arc<Requests>, id: u64, from: NodeId, acks: impl Iterator<Item = Ack>) {
    split(requests, id);
    let singles = requests.groups.with(id, |group| {
        let Group::Writes(writes) = group else { return (Vec::new(), false) };
        // After a split, the machine of the group only tells when all replicas have answered.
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
    requests.groups.ids().into_iter().for_each(|id| split(requests, id));
    requests.regroup(view);
}

/// Gives each write of a group an entry of its own, unless it has one.
fn split(requests: &Requests, id: u64) {
    let is_split = requests.groups.with(id, |group| {
        let Group::Writes(Writes { machine, message, asked, deadline, members, singles }) = group else {
            return (false, false);
        };
        for (Member { cell, overwrite, operation }, key) in members.drain(..).zip(keys(message)) {
            let entry = WriteEntry {
                machine: machine.clone(),
                asked: asked.clone(),
                bucket: message.bucket,
                key,
                cell,
                write_acks: None,
                epoch: message.epoch,
                overwrite: overwrite.map(|dot| Overwrite { dot, deadline: *deadline, runs: 1 }),
                operation,
                trace: None,
            };
            singles.push((
                requests.in_flight.insert(Entry::Write(Box::new(entry)), *deadline),
                overwrite.is_some(),
            ));
        }
        (true, false)
    });
    if let Some((true, _)) = is_split {
        requests.groups.count_once(id);
    }
}

fn keys(message: &StoreMany) -> impl Iterator<Item = Bytes> {
    let rows = message.cells.rows().expect("this node has packed the cells of one turn");
    rows.into_iter().map(|[key, _]| Bytes::copy_from_slice(key))
}

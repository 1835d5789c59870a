//! Forwarded batches: requests with the same coordinator share one entry, one message and one reply.
//!
//! The coordinator answers each request as it would answer a single one. If it refuses a request, that one goes on alone.

use std::sync::Arc;

use slipring_model::{Mutant, NodeId, limits};
use slipring_wire::{ExecuteMany, Packed, Packer, Request};

use crate::batching::members::Members;
use crate::in_flight::{Forward, Forwarded, Nodes};
use crate::requests::Requests;
use crate::target::Target;

/// Forwards requests to the coordinator `to`, in order.
pub(super) fn start(requests: &Arc<Requests>, target: Target<'_>, mut members: Members, to: NodeId) {
    let (bucket, epoch) = (members.params.bucket, target.view.epoch());
    let now = requests.local.now();
    let (deadline_ms, deadline) =
        (members.params.time_left_ms(now), members.params.deadline_for(&requests.local.peering, to, now));
    let Some((deadline, packed)) = deadline.and_then(|deadline| Some((deadline, pack(&mut members)?))) else {
        return members.into_works().for_each(|work| requests.forward(work, to, Nodes::new(), epoch));
    };
    let request = if members.params.is_transaction { Request::TransactMany } else { Request::ExecuteMany };
    let forward = Forward { requests: Forwarded::Batch(members), to, tried: Nodes::from_slice(&[to]) };
    let message = ExecuteMany { bucket, epoch, deadline_ms, requests: packed, deadline };
    requests.send_forward(forward, request(message));
}

/// Encodes the requests, if they fit into one message.
fn pack(members: &mut Members) -> Option<Packed<2>> {
    let mut packer = Packer::with_room_for(members.len());
    for index in 0..members.len() {
        let is_left_out = Mutant::AckUnforwarded.is_planted() && index + 1 == members.len();
        let operation = members.operations.get(if is_left_out { 0 } else { index })?;
        packer.push(operation.key());
        packer.push_with(|bytes| operation.encode(bytes)).ok()?;
        if packer.bytes() > limits::TRANSACTION_BYTES_MAX / 2 {
            return None;
        }
    }
    Some(packer.finish())
}

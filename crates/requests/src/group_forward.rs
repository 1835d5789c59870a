//! Forwarded groups: blind writes with the same coordinator share one entry, one message and one reply.
//!
//! The coordinator answers each write as it would answer a single one. If it refuses a write, that write goes on alone.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{Mutant, NodeId, limits};
use slipring_wire::{ExecuteMany, Packed, Request};

use crate::execution::Target;
use crate::in_flight::{Forward, Nodes, Work};
use crate::requests::Requests;

/// Forwards writes of one bucket to the coordinator `to`, in order.
pub(crate) fn start(requests: &Arc<Requests>, target: Target<'_>, works: Vec<Work>, to: NodeId) {
    let epoch = target.view.epoch();
    let Some(encoded) = encode(&works) else {
        return works.into_iter().for_each(|work| requests.forward(work, to, Nodes::new(), epoch));
    };
    let rows = works.iter().zip(&encoded).map(|(work, request)| [work.operation.key().as_ref(), request]);
    let left_out = usize::from(Mutant::AckUnforwarded.is_planted());
    let packed = Packed::of(rows.clone().take(works.len() - left_out).chain(rows.take(left_out)));
    let forward = Forward { works: works.into(), to, tried: Nodes::from_slice(&[to]) };
    let (bucket, deadline_ms) = (target.bucket.bucket.id, forward.time_left_ms(requests.site.now()));
    let message = ExecuteMany { bucket, epoch, deadline_ms, requests: packed };
    requests.send_forward(forward, Request::ExecuteMany(message));
}

/// Encodes the requests, if they are several and fit into one message.
fn encode(works: &[Work]) -> Option<Vec<Bytes>> {
    if works.len() < 2 {
        return None;
    }
    let mut encoded = Vec::with_capacity(works.len());
    for work in works {
        encoded.push(work.operation.encode().ok()?);
    }
    (encoded.iter().map(Bytes::len).sum::<usize>() <= limits::TRANSACTION_BYTES_MAX / 2).then_some(encoded)
}

//! Batches that another node coordinates: one message carries their requests, and one reply their responses.
//!
//! Invariant: a write goes to a second coordinator only if it has had no effect on the first one.

use std::collections::BTreeMap;
use std::iter::{once, repeat};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, NodeId, check_message_size, limits, planted};
use slipring_peering::Outcome;
use slipring_wire::{Execute, ExecuteMany, Message, Packed, Packer, Reply, Request};

use crate::batch::Batch;
use crate::failure::{not_sent_in_time, unsent};
use crate::in_flight::{Entry, Forward, Nodes};
use crate::operation::encoded;
use crate::requests::Requests;

impl Requests {
    /// Sends requests to the coordinator `to`, in order. If their message cannot leave, they go to another node.
    pub(crate) fn forward(self: &Arc<Self>, mut batch: Batch, to: NodeId, tried: &[NodeId], epoch: u64) {
        // The claim of the other coordinator would wait for these requests.
        batch.tenures.clear();
        let params = batch.params;
        let now = self.local.now();
        let Some(deadline) = params.deadline_for(&self.local.peering, to, now) else {
            return self.forward_when_timed(batch, to, Nodes::from(tried));
        };
        let deadline_ms = params.time_left_ms(now);
        let request = if batch.is_shared {
            let Some(requests) = pack(&mut batch) else {
                return batch.split().for_each(|own| self.forward(own, to, tried, epoch));
            };
            let many = ExecuteMany { bucket: params.bucket, epoch, deadline_ms, requests, deadline };
            if params.is_transaction { Request::TransactMany(many) } else { Request::ExecuteMany(many) }
        } else {
            let check_size =
                |request: Bytes| check_message_size(request.len(), "the request has").map(|()| request);
            let request = match encoded(|bytes| batch.only().encode(bytes)).and_then(check_size) {
                Ok(request) => request,
                Err(error) => return self.answer(batch, Err(error)),
            };
            Request::Execute(Execute {
                bucket: params.bucket,
                epoch,
                read_acks: params.read_acks.unwrap_or(0),
                write_acks: params.write_acks.unwrap_or(0),
                deadline_ms,
                deadline,
                key: batch.only().key().clone(),
                request,
                is_transaction: params.is_transaction,
            })
        };
        let count = batch.len();
        let trace = batch.trace.as_ref().map(|trace| trace.context());
        let mut forward = Box::new(Forward { batch, to, tried: Nodes::from(tried) });
        forward.tried.push(to);
        let id = self.in_flight.insert(count, Entry::Forward(forward), params.deadline);
        self.metrics.forwarded.inc_by(count as u64);
        if let Err(refusal) = self.local.peering.try_send(to, Message::Request { id, request, trace })
            && let Some(Entry::Forward(forward)) = self.in_flight.remove(id)
        {
            self.submit(forward.batch, &forward.tried, unsent(refusal));
        }
    }

    /// Starts writes again once a peer has reported its clock. If the peer does not, they go to another replica.
    fn forward_when_timed(self: &Arc<Self>, batch: Batch, to: NodeId, mut tried: Nodes) {
        let requests = Arc::clone(self);
        self.local.peering.tasks.spawn("write for a peer with an unknown clock", async move {
            let refusal = requests.local.peering.deadline_for(to, batch.params.deadline).await.err();
            tried.extend(refusal.is_some().then_some(to));
            requests.submit(batch, &tried, refusal);
        });
    }

    /// Answers one request of a shared batch, which has a large response.
    pub(crate) fn member_replied(&self, from: NodeId, id: u64, index: usize, response: Bytes) {
        let taken = self.in_flight.with(id, |entry| match entry {
            Entry::Forward(forward) if forward.to == from && forward.batch.is_shared => {
                (forward.batch.take(index), false)
            }
            _ => (None, false),
        });
        match taken {
            Some((Some(mut own), _)) => {
                let result = own.only().take_response(response);
                self.answer(own, result);
            }
            Some((None, _)) => self.local.peering.metrics.note_unasked(from),
            None => drop(self.local.peering.metrics.replies_late.inc()),
        }
    }

    pub(crate) fn forward_replied(self: &Arc<Self>, mut forward: Box<Forward>, reply: Reply) {
        let is_shared = forward.batch.is_shared;
        let error = match reply {
            Reply::Executed(response) if !is_shared => {
                return self.finish_forward(&mut forward, once(Ok(response)));
            }
            Reply::ExecutedMany(all) if is_shared && all.len() == forward.batch.len() => {
                return self.finish_forward(&mut forward, all.into_iter());
            }
            // One invalid request must not fail the others, so each is sent again alone.
            Reply::Failed { kind: ErrorKind::Invalid, .. } if is_shared => {
                return self.submit(forward.batch, &[], None);
            }
            Reply::Failed { kind, message } => Error::new(kind, message),
            Reply::NoService { message } => {
                forward.batch.lacks_service = true;
                Error::unavailable(message)
            }
            Reply::RolledBack => Error::unavailable(
                "another node refuses the requests of this one, because its start is not its latest",
            ),
            Reply::Stale { epoch } => return self.submit_again(forward.batch, epoch),
            // The peer violates the protocol, so its reply counts as no answer.
            _ => return self.fail_unanswered(forward.batch),
        };
        self.finish_forward(&mut forward, repeat(Err(error)));
    }

    /// Answers the clients. A request that the coordinator has rejected goes to the next one.
    fn finish_forward(
        self: &Arc<Self>,
        Forward { batch, to, tried }: &mut Forward,
        responses: impl Iterator<Item = Result<Bytes, Error>>,
    ) {
        let mut after = self.local.now().since(batch.params.began);
        let mut is_given = false;
        let mut has_succeeded = false;
        for (index, response) in responses.take(batch.len()).enumerate() {
            let Some(operation) = batch.operations.get(index) else { continue };
            if batch.params.is_transaction && operation.is_script() {
                after = Duration::ZERO;
            }
            let mut result = response.and_then(|response| operation.take_response(response));
            if let Err(error) = &mut result {
                // A large response was lost. A read can run again.
                if batch.is_shared && batch.params.is_read && error.kind == ErrorKind::OutcomeUnknown {
                    error.kind = ErrorKind::Unavailable;
                }
                if matches!(error.kind, ErrorKind::Unavailable | ErrorKind::Overloaded)
                    && let Some(own) = batch.take(index)
                {
                    self.submit(own, tried, result.err());
                    continue;
                }
            }
            is_given = true;
            has_succeeded |= result.is_ok();
            self.answer_member(batch, index, result);
        }
        // If every replica refuses, blame none. If one succeeds, blame those that refused.
        if has_succeeded && !batch.lacks_service {
            for node in tried.iter().filter(|node| *node != to) {
                self.judge(*node, Outcome::Refused);
            }
        }
        if is_given {
            self.judge(*to, Outcome::Given { after });
        }
    }

    /// Goes on after the loss of a coordinator. `is_unsent`: the message has never left this node.
    pub(crate) fn coordinator_lost(self: &Arc<Self>, forward: Forward, is_unsent: bool) {
        // Planted bug: if a coordinator falls silent, the node sends its write to the next replica.
        if is_unsent || forward.batch.params.is_read || planted("RetryUnknownWrite") {
            return self.submit(forward.batch, &forward.tried, None);
        }
        self.fail_unanswered(forward.batch);
    }

    /// Ends the batches of one coordinator at their deadline. A batch that was not yet sent has had no effect.
    pub(crate) fn give_up_forwarded(&self, to: NodeId, late: BTreeMap<u64, Batch>) {
        let unsent = self.local.peering.withdraw(to, &late.keys().copied().collect());
        for (id, batch) in late {
            self.judge(to, Outcome::None { after: self.local.now().since(batch.params.began) });
            match unsent.contains(&id) {
                true => self.answer(batch, Err(not_sent_in_time())),
                false => self.fail_unanswered(batch),
            }
        }
    }

    fn fail_unanswered(&self, batch: Batch) {
        if batch.params.is_read {
            return self.answer(batch, Err(Error::unavailable("no replica answered in time")));
        }
        let message = "the node that coordinated the write did not answer; it may have happened";
        self.answer(batch, Err(Error::new(ErrorKind::OutcomeUnknown, message)));
    }

    fn judge(&self, peer: NodeId, outcome: Outcome) {
        self.local.peering.judge(peer, outcome, self.local.timeouts.request);
    }
}

/// Encodes the requests, if they fit into one message.
fn pack(batch: &mut Batch) -> Option<Packed<2>> {
    let mut packer = Packer::with_room_for(batch.len());
    for index in 0..batch.len() {
        // Planted bug: a forwarded group has its first write in place of its last one, which gets that response.
        let is_left_out = planted("AckUnforwarded") && index + 1 == batch.len();
        let operation = batch.operations.get(if is_left_out { 0 } else { index })?;
        packer.push(operation.key());
        packer.push_with(|bytes| operation.encode(bytes)).ok()?;
        if packer.bytes() > limits::GATHERED_BYTES_MAX / 2 {
            return None;
        }
    }
    Some(packer.finish())
}

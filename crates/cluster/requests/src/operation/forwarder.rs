//! The peer that has forwarded a request, and the way of the response back to it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{Error, ErrorKind, NodeId, limits};
use slipring_peering::Peering;
use slipring_wire::{Message, Reply};

/// A response of this size reaches a peer even while its queue is full.
const SMALL_RESPONSE_BYTES: usize = 1024;
/// So does a message of this size with responses and errors.
const SMALL_MESSAGE_BYTES: usize = 128 * 1024;

/// Stands for a large response in the reply to a batch. The peer reads it only if the response itself was not sent.
const SENT_APART: &str = "the request was run, but its large response has not reached the node of the client";

/// The receiver of one response.
#[derive(Clone)]
pub(crate) enum Forwarder {
    /// The request came in a message of its own, with this id.
    Single { node: NodeId, id: u64 },
    /// The request has this index in a batch.
    Batch { reply: Arc<BatchReply>, index: usize },
}

/// The reply to a forwarded batch. It leaves with the last response. A large response leaves earlier, on its own.
pub(crate) struct BatchReply {
    node: NodeId,
    id: u64,
    responses: Mutex<Responses>,
}

struct Responses {
    /// All responses so far.
    bytes: Vec<u8>,
    each: Vec<Result<Range<usize>, Error>>,
    missing: usize,
}

impl Forwarder {
    /// The receivers for the `count` requests of one message. Each of them must be answered exactly once.
    pub(crate) fn of_batch(node: NodeId, id: u64, count: usize) -> impl Iterator<Item = Self> {
        let reply = Arc::new(BatchReply { node, id, responses: Mutex::new(Responses::of(count)) });
        (0..count).map(move |index| Self::Batch { reply: Arc::clone(&reply), index })
    }

    /// Sends the response that `encode` appends, or its error.
    pub(crate) fn answer(
        &self,
        encode: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), Error>,
        is_read: bool,
        peering: &Peering,
    ) {
        let to = match self {
            Self::Single { node, .. } => *node,
            Self::Batch { reply, .. } => reply.node,
        };
        let encode = &mut |bytes: &mut Vec<u8>| {
            let start = bytes.len();
            encode(bytes)?;
            check_room_for_response(peering, to, bytes.len() - start, is_read)
                .inspect_err(|_| bytes.truncate(start))
        };
        let send = |id, reply| match peering.takes_more(to) {
            true => peering.answer(to, id, reply),
            false => send_past_queue(peering, to, Message::Reply { id, reply }),
        };
        match self {
            Self::Single { id, .. } => {
                let mut bytes = Vec::new();
                let reply = encode(&mut bytes).map_or_else(Reply::from, |()| Reply::Executed(bytes.into()));
                send(*id, reply);
            }
            Self::Batch { reply: batch, index } => {
                // The lock keeps each large response before the reply to the batch.
                batch.responses.lock().add(*index, encode, |reply| send(batch.id, reply));
            }
        }
    }

    /// Sends an error.
    pub(crate) fn refuse(&self, error: Error, peering: &Peering) {
        self.answer(&mut |_| Err(error.clone()), false, peering);
    }
}

/// Checks that a response can travel to the node of its client. An error is better than a dropped response, because it comes at once.
///
/// # Errors
/// The queue for that node is full.
pub fn check_room_for_response(
    peering: &Peering,
    to: NodeId,
    bytes: usize,
    is_read: bool,
) -> Result<(), Error> {
    if bytes <= SMALL_RESPONSE_BYTES || peering.takes_more(to) {
        return Ok(());
    }
    Err(match is_read {
        true => Error::new(
            ErrorKind::Overloaded,
            "too many replies wait for the node of the client; nothing was done: back off and try again",
        ),
        false => Error::new(ErrorKind::OutcomeUnknown, SENT_APART),
    })
}

/// Sends the outcomes of requests to a peer whose queue is full, if they are small. Their clients would otherwise wait in vain.
pub fn send_past_queue(peering: &Peering, to: NodeId, message: Message) {
    if message.weight() > SMALL_MESSAGE_BYTES || peering.transport().send_urgent(to, message).is_err() {
        peering.metrics.replies_dropped.inc();
    }
}

impl Responses {
    fn of(count: usize) -> Self {
        Self { bytes: Vec::with_capacity(count * 8), each: vec![Ok(0..0); count], missing: count }
    }

    /// Stores a response, and sends the replies that are due.
    fn add(
        &mut self,
        index: usize,
        encode: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), Error>,
        mut send: impl FnMut(Reply),
    ) {
        let start = self.bytes.len();
        let mut response = encode(&mut self.bytes).map(|()| start..self.bytes.len());
        if response.as_ref().is_ok_and(|range| range.len() > limits::BATCH_ITEM_BYTES_MAX) {
            let earlier = self.bytes.get(..start).unwrap_or_default().to_vec();
            let all = Bytes::from(std::mem::replace(&mut self.bytes, earlier));
            send(Reply::ExecutedOne { index: index as u32, response: all.slice(start..) });
            response = Err(Error::new(ErrorKind::OutcomeUnknown, SENT_APART));
        }
        *self.each.get_mut(index).expect("each receiver has a place") = response;
        self.missing -= 1;
        if self.missing == 0 {
            let bytes = Bytes::from(std::mem::take(&mut self.bytes));
            send(Reply::ExecutedMany(self.each.drain(..).map(|range| Ok(bytes.slice(range?))).collect()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_has_the_order_of_the_requests_and_no_large_response() {
        let (mut responses, refusal, mut sent) = (Responses::of(4), Error::unavailable("no"), Vec::new());
        let large = Bytes::from(vec![0; limits::BATCH_ITEM_BYTES_MAX + 1]);
        let answers =
            [(3, Ok("ab".into())), (2, Ok(large.clone())), (0, Err(refusal.clone())), (1, Ok("a".into()))];
        for (index, answer) in answers {
            let encode =
                &mut |bytes: &mut Vec<u8>| answer.clone().map(|response: Bytes| bytes.extend(response));
            responses.add(index, encode, |reply| sent.push(reply));
        }
        let apart = Error::new(ErrorKind::OutcomeUnknown, SENT_APART);
        let all = vec![Err(refusal), Ok("a".into()), Err(apart), Ok("ab".into())];
        assert!(sent == [Reply::ExecutedOne { index: 2, response: large }, Reply::ExecutedMany(all)]);
    }
}

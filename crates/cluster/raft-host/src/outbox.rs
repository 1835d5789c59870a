//! Collects the messages of many shards, so that each peer gets one for urgent matters and one for data.
//!
//! A large message travels alone, because it would delay the other shards of its envelope. So does every message for a peer that is
//! not connected, or that may run the previous release.

use slipring_model::{NodeId, limits, planted};
use slipring_replica::View;
use slipring_requests::{LocalNode, send_past_queue};
use slipring_wire::{Message, Packer, Request};

use crate::host::ShardHost;
use crate::message::{Body, ShardId, encode};

/// The protocol version from which members read several messages about shards in one.
const SHARED_LEVEL: u8 = 15;
/// A message of this size travels alone.
const LARGE_BYTES: usize = 256 * 1024;
/// An envelope of this size takes no further message.
const ENVELOPE_BYTES: usize = 1024 * 1024;

/// Messages that have not left yet.
pub(crate) struct Outbox {
    epoch: u64,
    may_share: bool,
    envelopes: Vec<Envelope>,
}

/// The place of an envelope in its outbox.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct EnvelopeId(usize);

struct Envelope {
    to: NodeId,
    is_urgent: bool,
    has_outcomes: bool,
    content: Content,
}

enum Content {
    Single { request: Request, may_be_relayed: bool },
    Shared { messages: Packer<1>, count: usize },
}

impl Outbox {
    /// The receivers assume the epoch of `view` for all messages.
    pub(crate) fn new(view: &View) -> Self {
        Self { epoch: view.epoch(), may_share: view.layout.has_used(SHARED_LEVEL), envelopes: Vec::new() }
    }

    /// Adds a message that has no answer. Messages of equal urgency keep their order.
    pub(crate) fn push(&mut self, host: &ShardHost, to: NodeId, shard: ShardId, body: &Body) -> EnvelopeId {
        // Planted bug: votes and heartbeats wait behind the entries on a connection.
        let is_urgent = body.is_urgent() && !planted("HeartbeatsBehindData");
        let has_outcomes = matches!(body, Body::Ran { .. });
        let seen_ms =
            if has_outcomes || matches!(body, Body::Run { .. }) { host.seen_time.get_ms() } else { 0 };
        let message = (shard, body, self.epoch, seen_ms);
        let bytes = body.bytes();
        let last = self.envelopes.iter().rposition(|last| last.to == to && last.is_urgent == is_urgent);
        let open =
            last.filter(|at| bytes < LARGE_BYTES && self.envelopes.get(*at).is_some_and(Envelope::has_room));
        let at = open.unwrap_or_else(|| {
            let may_share = bytes < LARGE_BYTES && self.may_share && host.local.peering.is_reachable(to);
            let content = if may_share {
                Content::Shared { messages: Packer::with_room_for(4 + bytes / 32), count: 0 }
            } else {
                Content::Single {
                    request: Request::Shard(encode(&message)),
                    may_be_relayed: body.may_be_relayed(),
                }
            };
            self.envelopes.push(Envelope { to, is_urgent, has_outcomes, content });
            self.envelopes.len() - 1
        });
        let envelope = self.envelopes.get_mut(at).expect("it was found or added");
        envelope.has_outcomes |= has_outcomes;
        if let Content::Shared { messages, count } = &mut envelope.content {
            messages
                .push_with(|bytes| postcard::to_extend(&message, bytes))
                .expect("messages are plain data");
            *count += 1;
        }
        EnvelopeId(at)
    }

    /// Queues all envelopes for their peers. Returns those that will never leave.
    pub(crate) fn send(&mut self, local: &LocalNode) -> Vec<EnvelopeId> {
        let peering = &local.peering;
        let mut unsent = Vec::new();
        for (at, Envelope { to, is_urgent, has_outcomes, content }) in self.envelopes.drain(..).enumerate() {
            let (request, may_be_relayed) = match content {
                Content::Single { request, may_be_relayed } => (request, may_be_relayed),
                Content::Shared { messages, .. } => (Request::Shards(messages.finish()), false),
            };
            let message = Message::request(0, request);
            let is_sent = if may_be_relayed && !peering.is_reachable(to) {
                peering.send_or_relay(to, message)
            } else if is_urgent {
                peering.transport().send_urgent(to, message).is_ok()
            } else if has_outcomes {
                // If outcomes were dropped, their clients would wait in vain. The clone shares the bytes.
                if !peering.send(to, message.clone()) {
                    send_past_queue(peering, to, message);
                }
                true
            } else {
                peering.send(to, message)
            };
            if !is_sent {
                unsent.push(EnvelopeId(at));
            }
        }
        unsent
    }
}

impl Envelope {
    fn has_room(&self) -> bool {
        match &self.content {
            Content::Single { .. } => false,
            Content::Shared { messages, count } => {
                *count < limits::BATCH_REQUESTS_MAX && messages.bytes() < ENVELOPE_BYTES
            }
        }
    }
}

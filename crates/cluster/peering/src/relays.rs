//! Reaches a member through a third one, while the link between the two is cut.
//!
//! A quorum bucket has other replicas to ask, but only the leader of a shard can serve its requests. So these requests and their
//! answers may take a detour. The messages of Raft never do: a replica that is cut off must look like one.
//!
//! Invariant: a node uses a detour only shortly after a message has come that way. So a dead peer soon counts as unreachable again.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::{ClusterId, Moment, NodeId};
use slipring_wire::{Frame, Message, Relay, Request};

use crate::authority::Standing;
use crate::peering::Peering;

/// The time for which a detour counts as open after its last message.
const LIFETIME: Duration = Duration::from_secs(2);
/// The protocol version from which members pass messages on.
const RELAY_LEVEL: u8 = 15;

#[derive(Default)]
pub(crate) struct Detours(Mutex<BTreeMap<NodeId, Detour>>);

struct Detour {
    via: NodeId,
    until: Moment,
}

impl Detours {
    pub(crate) fn close_through(&self, via: NodeId) {
        self.0.lock().retain(|_, detour| detour.via != via);
    }
}

impl Peering {
    /// Queues a message for a peer, through a third member if that is the only way. Returns `false` if it will never leave.
    pub fn send_or_relay(&self, to: NodeId, message: Message) -> bool {
        if self.transport.is_connected(to) {
            return self.send(to, message);
        }
        let now = self.now();
        let via = self.detours.0.lock().get(&to).filter(|detour| now < detour.until).map(|detour| detour.via);
        via.is_some_and(|via| self.send_via(via, to, message))
    }

    /// Asks a member to pass a message on. Its answer opens the detour.
    pub fn send_via(&self, via: NodeId, to: NodeId, message: Message) -> bool {
        if !self.layout().is_some_and(|layout| layout.has_used(RELAY_LEVEL)) {
            return false;
        }
        let frame =
            Frame { cluster: ClusterId::default(), credit: 0, messages: vec![message], unknown: Vec::new() };
        self.send(via, Message::request(0, Request::Relay(Relay { peer: to, frame: frame.encode() })))
    }

    /// Passes the message of one member on to another. The sender repeats it or times out if it is lost.
    pub fn relay(&self, from: NodeId, Relay { peer, frame }: Relay) {
        self.send(peer, Message::request(0, Request::Relayed(Relay { peer: from, frame })));
    }

    /// Unpacks the messages that a member has passed on. It drops those that may take no detour.
    pub fn take_relayed(&self, via: NodeId, Relay { peer: sender, frame }: Relay) -> Vec<Message> {
        if self.standing(sender) != Standing::Member {
            return Vec::new();
        }
        self.detours.0.lock().insert(sender, Detour { via, until: self.now().after(LIFETIME) });
        let mut messages = Frame::decode(frame).map(|frame| frame.messages).unwrap_or_default();
        messages.retain(|message| match message {
            Message::Request { request, .. } => may_be_relayed(request),
            Message::Reply { .. } => true,
        });
        messages
    }
}

/// Whether a request may be one for the leader of a shard.
pub(crate) fn may_be_relayed(request: &Request) -> bool {
    matches!(request, Request::Shard(_) | Request::Scan(_) | Request::Count(_) | Request::MeasureKeys(_))
}

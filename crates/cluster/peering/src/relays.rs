//! Reaches a member through a third one, while the link between the two is cut.
//!
//! A quorum bucket has other replicas to ask, but only the leader of a shard can serve its requests. So these requests and their
//! answers may take a detour. The messages of Raft never do: a replica that is cut off must look like one.

use slipring_model::{ClusterId, NodeId};
use slipring_wire::{Frame, Message, Relay, Request};

use crate::authority::Standing;
use crate::detours::may_be_relayed;
use crate::peering::Peering;

/// The protocol version from which members pass messages on.
const RELAY_LEVEL: u8 = 15;

impl Peering {
    /// Queues a message for a peer, through a third member if that is the only way. Returns `false` if it will never leave.
    pub fn send_or_relay(&self, to: NodeId, message: Message) -> bool {
        if self.transport.is_connected(to) {
            return self.send(to, message);
        }
        self.detours.via(to, self.now()).is_some_and(|via| self.send_via(via, to, message))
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
        self.detours.open(sender, via, self.now());
        let mut messages = Frame::decode(frame).map(|frame| frame.messages).unwrap_or_default();
        messages.retain(|message| match message {
            Message::Request { request, .. } => may_be_relayed(request),
            Message::Reply { .. } => true,
        });
        messages
    }
}

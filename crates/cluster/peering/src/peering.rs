//! The connections to other nodes: messages, questions and answers, and the conclusions about a peer from its replies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::registry::Registry;
use slipring_model::{Error, ErrorKind, Moment, NodeId};
use slipring_ring::Layout;
use slipring_tasks::{Boxed, Tasks, join_all, warn_limited};
use slipring_transport::{SendError, Transport};
use slipring_wire::{Message, OwnStatus, Question, Reply, Request, StoreRooms, Unanswered};
use tokio::sync::watch;

use crate::authority::Standing;
use crate::clocks::AgreedTime;
use crate::deadlines::PeerClocks;
use crate::detours::{Detours, may_be_relayed};
use crate::disputes::{Disputes, NO_MEMBER};
use crate::gossip::Gossip;
use crate::health::{Health, Outcome};
use crate::metrics::PeerMetrics;
use crate::moved_members::MovedMembers;
use crate::newer_members::NewerMembers;
use crate::peer_rooms::PeerRooms;
use crate::questions::{Questions, Unexpected};
use crate::stalls::Stalls;
use crate::starts::Starts;
use crate::this_node::ThisNode;

/// This node's knowledge of the other nodes, and its connections to them.
pub struct Peering {
    /// This node, as it presents itself to peers.
    pub own: ThisNode,
    /// The time that the members' clocks agree on.
    pub time: AgreedTime,
    /// The node's background tasks.
    pub tasks: Tasks,
    /// The starts of this node and of its peers.
    pub starts: Starts,
    /// Reasons why this node must not serve.
    pub disputes: Disputes,
    /// The pauses of this process, and whether its disk hangs.
    pub stalls: Stalls,
    /// The peers that refuse requests or answer late.
    pub health: Health,
    /// The members that are up.
    pub gossip: Gossip,
    /// The room of the peers' stores.
    pub rooms: PeerRooms,
    /// Counters.
    pub metrics: PeerMetrics,
    pub(crate) peer_clocks: PeerClocks,
    pub(crate) newer_members: NewerMembers,
    pub(crate) moved_members: MovedMembers,
    /// The layout that lists the members. `None` until this node is a member.
    pub(crate) layout: watch::Sender<Option<Arc<Layout>>>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) detours: Detours,
    questions: Questions,
}

impl Peering {
    /// Creates the peering of a node that has just started. `follow` is a node that the operator named: it may bring a
    /// layout.
    #[must_use]
    pub fn new(
        (own, time): (ThisNode, AgreedTime),
        transport: Arc<dyn Transport>,
        tasks: Tasks,
        follow: Option<NodeId>,
        registry: &mut Registry,
    ) -> Self {
        Self {
            questions: Questions::new(own.incarnation),
            detours: Detours::default(),
            own,
            time,
            tasks,
            starts: Starts::default(),
            disputes: Disputes::default(),
            stalls: Stalls::register(registry),
            peer_clocks: PeerClocks::default(),
            health: Health::default(),
            gossip: Gossip::default(),
            rooms: PeerRooms::default(),
            metrics: PeerMetrics::register(registry),
            newer_members: NewerMembers::new(follow),
            moved_members: MovedMembers::default(),
            layout: watch::Sender::new(None),
            transport,
        }
    }

    /// The node's monotonic time.
    #[must_use]
    pub fn now(&self) -> Moment {
        self.time.now()
    }

    /// The transport, for questions to addresses.
    #[must_use]
    pub fn transport(&self) -> &Arc<dyn Transport> {
        &self.transport
    }

    /// Queues a message for a peer. Returns `false` if the message was not sent and will not be.
    pub fn send(&self, to: NodeId, message: Message) -> bool {
        self.try_send(to, message).is_ok()
    }

    /// Queues a message for a peer.
    ///
    /// # Errors
    /// [`SendError`]: the message was not sent and will not be.
    pub fn try_send(&self, to: NodeId, message: Message) -> Result<(), SendError> {
        if message.is_urgent() {
            self.transport.send_urgent(to, message)
        } else {
            self.transport.send(to, message)
        }
    }

    /// Answers a request of a peer.
    pub fn answer(&self, to: NodeId, id: u64, reply: Reply) {
        if let Reply::Failed { message, .. } = &reply {
            self.metrics.note_refused(to, message);
        }
        let is_page = matches!(reply, Reply::Page(_));
        if !self.send_or_relay(to, Message::Reply { id, reply }) {
            // Pages of large values fill the queue. The peer would wait for several timeouts before it asks again.
            if is_page && !self.takes_more(to) {
                let error = Error::new(ErrorKind::Overloaded, "too many pages wait for this peer; ask again");
                return self.answer(to, id, error.into());
            }
            self.metrics.replies_dropped.inc();
            warn_limited!(peer = %to.short(), "a reply is dropped, because the peer is gone or its queue is full");
        }
    }

    /// Asks a peer and waits for its answer.
    ///
    /// # Errors
    /// [`Unanswered`]: the peer refuses, or no answer comes in time.
    pub async fn ask<Q: Question>(
        &self,
        to: NodeId,
        question: Q,
        patience: Duration,
    ) -> Result<Q::Answer, Unanswered> {
        let reply = self.request(to, question.into(), patience).await.ok_or(Unanswered::Silent)?;
        Q::answer(reply).map_err(Unanswered::of)
    }

    /// Sends a request to a peer and waits for the reply; `None` if none comes in time.
    pub fn request(&self, to: NodeId, request: Request, patience: Duration) -> Boxed<'_, Option<Reply>> {
        Boxed::new(async move {
            let question = self.questions.open(to);
            let send = if may_be_relayed(&request) { Self::send_or_relay } else { Self::send };
            if !send(self, to, Message::request(question.id, request)) {
                return None;
            }
            question.answer(patience).await
        })
    }

    /// The status that a peer reports of itself; `None` if none comes in time.
    pub fn status_of(&self, peer: NodeId, patience: Duration) -> Boxed<'_, Option<OwnStatus>> {
        Boxed::new(async move { read_status(&self.request(peer, Request::Status, patience).await?) })
    }

    /// The nodes that may lack writes which they have acknowledged: they run from a copied directory, or do not say that they do not.
    pub fn doubted_among(&self, nodes: Vec<NodeId>, patience: Duration) -> Boxed<'_, Vec<NodeId>> {
        Boxed::new(async move {
            let ask = |node| async move {
                let is_doubted = match node == self.own.id {
                    true => self.starts.may_lack_writes(),
                    false => self.status_of(node, patience).await.is_none_or(|own| own.may_lack_writes),
                };
                is_doubted.then_some(node)
            };
            join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect()
        })
    }

    /// Sends a request over the connection to a peer, or to the peer's address if there is no connection.
    pub fn request_anyhow(
        &self,
        to: NodeId,
        request: Request,
        patience: Duration,
    ) -> Boxed<'_, Option<Reply>> {
        Boxed::new(async move {
            if self.transport.is_connected(to) {
                return self.request(to, request, patience).await;
            }
            let address = self.address_of(to)?;
            let (hello, reply) = self.transport.ask(address, request, patience).await.ok()?;
            (hello.node == to).then_some(reply)
        })
    }

    /// Passes a reply to the question that waits for it.
    pub fn replied(&self, from: NodeId, id: u64, reply: Reply) {
        let is_removed = reply == Reply::Removed;
        self.note_clock(from, &reply);
        match self.questions.answer(from, id, reply) {
            // This is the claim of one member, not of the layout group. The claim of a stranger does not count.
            Ok(()) if is_removed && self.standing(from) == Standing::Member => {
                self.was_claimed(from, NO_MEMBER)
            }
            Ok(()) => {}
            Err(Unexpected::Late) => drop(self.metrics.replies_late.inc()),
            Err(Unexpected::Unasked) => self.metrics.note_unasked(from),
        }
    }

    /// Ends the questions to a peer that has disconnected.
    pub fn peer_lost(&self, peer: NodeId) {
        self.questions.end(peer);
        self.peer_clocks.forget(peer);
        self.detours.close_through(peer);
        self.health.disconnected(peer);
    }

    /// Whether requests can be sent to a node. Always `true` for this node.
    #[must_use]
    pub fn is_reachable(&self, node: NodeId) -> bool {
        node == self.own.id || self.transport.is_connected(node) && !self.starts.refuses(node)
    }

    /// Whether the queue for a node has room for more messages. Always `true` for this node.
    #[must_use]
    pub fn takes_more(&self, node: NodeId) -> bool {
        node == self.own.id || !self.transport.is_overloaded(node)
    }

    /// Withdraws requests that have not been sent to a peer yet. Returns the ids of the withdrawn requests.
    #[must_use]
    pub fn withdraw(&self, from: NodeId, ids: &BTreeSet<u64>) -> BTreeSet<u64> {
        self.transport.withdraw(from, ids)
    }

    /// Connects to these nodes at these addresses, and to no others.
    pub(crate) fn connect_with(&self, mut peers: BTreeMap<NodeId, String>) {
        // A member of a clone has no address until its first start.
        peers.retain(|node, address| *node != self.own.id && !address.is_empty());
        self.transport.set_peers(peers);
    }

    /// Whether a node can be reached and gossip does not doubt it.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        self.is_reachable(node) && !self.gossip.doubts(node)
    }

    /// Whether another node should coordinate in this peer's place, if one can. The peer refuses or answers late, or
    /// gossip doubts it.
    #[must_use]
    pub fn is_doubtful(&self, peer: NodeId) -> bool {
        let is_avoided = || self.health.has_records() && self.health.is_avoided(peer, self.now());
        peer != self.own.id && (is_avoided() || self.gossip.doubts(peer))
    }

    /// Records the outcome of a request that was forwarded to a peer. `timeout` is the timeout of all requests.
    pub fn judge(&self, peer: NodeId, outcome: Outcome, timeout: Duration) {
        if self.health.judge(peer, outcome, self.now(), timeout) {
            self.metrics.avoided.inc();
            tracing::info!(peer = %peer.short(), "a peer refuses or answers late; others coordinate for now");
        }
    }

    /// Records the room of a member's stores. Returns whether the member has more room than before.
    pub fn record_room(&self, from: NodeId, now: StoreRooms) -> bool {
        let is_member = self.layout().is_some_and(|layout| layout.nodes().contains_key(&from));
        is_member && self.rooms.note(from, now)
    }

    /// Reports the room of this node's stores to a peer.
    pub fn send_room(&self, to: NodeId, rooms: StoreRooms) {
        // A lost report does no harm: this node repeats it, and an absent peer sends this node no requests.
        let _ = self.send(to, Message::request(0, Request::Room(rooms)));
    }

    /// Forgets the room of a peer that has just connected, and reports this node's room to it.
    pub(crate) fn begin_rooms(&self, peer: NodeId) {
        self.rooms.note(peer, StoreRooms::default());
        let own = self.rooms.own();
        if own != StoreRooms::default() {
            self.send_room(peer, own);
        }
    }
}

/// The code of an async function is compiled again in each crate that awaits it, and this parser is large.
fn read_status(reply: &Reply) -> Option<OwnStatus> {
    let Reply::Status(json) = reply else { return None };
    serde_json::from_slice(json).ok()
}

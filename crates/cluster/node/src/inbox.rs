//! Receives messages from other nodes, and passes each to the part of this node that answers it.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{ReentrantMutex, ReentrantMutexGuard, RwLock};
use slipring_bootstrap::Bootstrap;
use slipring_layout_group::{AnswerError, LayoutGroup};
use slipring_model::{Error, NodeId, TraceContext};
use slipring_peering::{Peering, Standing, is_question, may_ask, outdates};
use slipring_replica::Stores;
use slipring_requests::{PeerBatch, compare_here, count_held, first_here};
use slipring_tasks::warn_limited;
use slipring_transport::Inbox;
use slipring_wire::{
    BulkRequest, Hello, MemberRequest, Message, NewcomerRequest, Reply, Request, Sorted, StartProof,
    StoreRooms,
};

use crate::running::Running;

/// The longest wait for the node's parts. Without a limit, a transport whose creation waits for such a thread would never start.
const OPENING_TIMEOUT: Duration = Duration::from_secs(3);

/// The receiver of the transport's messages. It is empty until the node has its parts.
#[derive(Default)]
pub(crate) struct Receiver {
    stage: RwLock<Stage>,
    /// Reentrant, because a transport may call its inbox while it is created.
    opening: ReentrantMutex<()>,
}

/// The progress of the node's start. Weak references let the node end while the transport still exists.
#[derive(Clone, Default)]
enum Stage {
    /// Only the transport exists.
    #[default]
    Opening,
    /// The node is on its way into a cluster.
    Starting(Weak<Starting>),
    /// The node belongs to a cluster.
    Running(Weak<Running>),
}

/// A node that is on its way into a cluster.
pub(crate) struct Starting {
    pub(crate) peering: Arc<Peering>,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) stores: Arc<Stores>,
    /// Present while the node takes part in the layout group, and in nothing else ([`Bootstrap::raise_minimum`]).
    pub(crate) group: OnceLock<LayoutGroup>,
}

impl Starting {
    fn answer_group(&self, from: NodeId, id: u64, message: Bytes) {
        let peering = Arc::clone(&self.peering);
        let Some(group) = self.group.get().cloned() else {
            return peering.answer(from, id, not_joined().into());
        };
        self.peering.tasks.spawn("layout group", async move {
            let answer = group.answer(message).await.map_err(|error| Error::unavailable(error.to_string()));
            peering.answer(from, id, answer.map_or_else(Reply::from, Reply::Layout));
        });
    }
}

/// A node that can answer messages.
enum Present {
    Starting(Arc<Starting>),
    Running(Arc<Running>),
}

impl Present {
    fn peering(&self) -> &Arc<Peering> {
        match self {
            Self::Starting(node) => &node.peering,
            Self::Running(node) => &node.local.peering,
        }
    }

    fn bootstrap(&self) -> &Arc<Bootstrap> {
        match self {
            Self::Starting(node) => &node.bootstrap,
            Self::Running(node) => &node.bootstrap,
        }
    }
}

fn check_start(peering: &Peering, bootstrap: &Bootstrap, from: NodeId, proof: &StartProof) -> Reply {
    if outdates(proof, &peering.own) {
        bootstrap.heard_of_later_start(proof, peering.is_member_in_place(from));
    } else {
        peering.metrics.refusals.starts.inc();
        warn_limited!("a peer claims a later start of this node, and has no proof of it");
    }
    Reply::Done
}

impl Receiver {
    /// Makes other threads wait with their messages and connections, which a node without its parts would drop. The peer would
    /// learn that only from a timeout.
    pub(crate) fn pause(&self) -> ReentrantMutexGuard<'_, ()> {
        self.opening.lock()
    }

    pub(crate) fn start(&self, node: &Arc<Starting>) {
        *self.stage.write() = Stage::Starting(Arc::downgrade(node));
    }

    pub(crate) fn run(&self, node: &Arc<Running>) {
        *self.stage.write() = Stage::Running(Arc::downgrade(node));
    }

    fn node(&self) -> Option<Present> {
        self.present().or_else(|| {
            drop(self.opening.try_lock_for(OPENING_TIMEOUT));
            self.present()
        })
    }

    fn present(&self) -> Option<Present> {
        match &*self.stage.read() {
            Stage::Opening => None,
            Stage::Starting(node) => node.upgrade().map(Present::Starting),
            Stage::Running(node) => node.upgrade().map(Present::Running),
        }
    }
}

impl Inbox for Receiver {
    fn dialled(&self, by: &Hello, is_trusted: bool) {
        if let Some(node) = self.node() {
            node.bootstrap().was_dialled(by, is_trusted);
        }
    }

    fn connected(&self, peer: &Hello) {
        tracing::info!(peer = %peer.node.short(), incarnation = peer.incarnation, "connected");
        let Some(node) = self.node() else { return };
        let is_known = node.peering().connected(peer);
        if let Present::Running(node) = node
            && is_known
        {
            node.requests.peer_connected(peer.node);
            node.repair.peer_connected(peer.node);
            node.channels.peer_connected(peer.node);
        }
    }

    fn disconnected(&self, peer: NodeId, unsent: BTreeSet<u64>) {
        tracing::info!(peer = %peer.short(), "disconnected");
        let Some(node) = self.node() else { return };
        node.peering().peer_lost(peer);
        if let Present::Running(node) = node {
            node.requests.peer_lost(peer, &unsent);
            node.shards.peer_lost(peer);
        }
    }

    fn is_hung(&self) -> bool {
        self.node().is_some_and(|node| node.peering().stalls.is_disk_hung())
    }

    fn messages(&self, from: NodeId, messages: &mut dyn Iterator<Item = Message>) {
        let Some(node) = self.node() else { return messages.for_each(drop) };
        let standing = node.peering().standing(from);
        let mut turn = None;
        for message in messages {
            match message {
                Message::Request { id, request: Request::Layout(message), .. }
                    if standing == Standing::Member
                        && let Present::Starting(node) = &node =>
                {
                    node.answer_group(from, id, message);
                }
                Message::Request { id, request, trace } => match &node {
                    Present::Running(node) if may_ask(standing, &request) => {
                        let turn = turn.get_or_insert_with(|| PeerBatch::new(Arc::clone(&node.requests)));
                        node.serve(turn, (from, id), request, trace);
                    }
                    _ => deny(&node, (from, standing), id, request),
                },
                Message::Reply { .. } if standing == Standing::Outdated => {
                    node.peering().metrics.note_unasked(from);
                }
                Message::Reply { id, reply } if is_question(id) => node.peering().replied(from, id, reply),
                Message::Reply { id, reply } => {
                    if let Present::Running(node) = &node {
                        node.requests.replied(from, id, reply);
                    }
                }
            }
        }
        turn.iter_mut().for_each(PeerBatch::run);
    }

    fn asked(&self, hello: &Hello, request: Request) -> BoxFuture<'static, Reply> {
        let (node, from) = (self.node(), hello.node);
        Box::pin(async move {
            let answer = match (node, request.sort()) {
                (None, _) => Err(Error::unavailable("the node is starting or stopping; try again")),
                (Some(Present::Running(node)), Sorted::Newcomer(NewcomerRequest::Join(descriptor))) => {
                    let (group, is_open) = (node.local.routing.group(), node.accounts.are_open());
                    node.bootstrap.admit_node(group, from, &descriptor, is_open).await
                }
                (Some(_), Sorted::Newcomer(NewcomerRequest::Join(_))) => Err(not_joined()),
                (Some(node), Sorted::Newcomer(NewcomerRequest::Introduce(introduction))) => {
                    node.bootstrap().meet(from, &introduction)
                }
                (
                    Some(_),
                    Sorted::Execute(_)
                    | Sorted::ExecuteMany(_)
                    | Sorted::TransactMany(_)
                    | Sorted::Copy(_)
                    | Sorted::Batch(_)
                    | Sorted::Range(_)
                    | Sorted::Bulk(_)
                    | Sorted::Shard(_)
                    | Sorted::Shards(_)
                    | Sorted::Relay(_)
                    | Sorted::Relayed(_)
                    | Sorted::Member(_)
                    | Sorted::LaterStart(_),
                ) => {
                    let message = "a node that is not a member can only introduce itself or ask to join";
                    Err(Error::new(slipring_model::ErrorKind::Invalid, message))
                }
            };
            answer.unwrap_or_else(Reply::from)
        })
    }
}

/// Refuses a request that a peer may not send, and returns the reason.
fn deny(node: &Present, (from, standing): (NodeId, Standing), id: u64, request: Request) {
    let peering = node.peering();
    if let (Present::Starting(node), Request::LaterStart(proof)) = (node, &request) {
        return peering.answer(from, id, check_start(peering, &node.bootstrap, from, proof));
    }
    peering.metrics.refusals.requests.inc();
    let reply = match (standing, request) {
        (Standing::Outdated, _) => {
            peering.show_start(from);
            Reply::RolledBack
        }
        (Standing::NotAMember, Request::Layout(message)) => match node {
            Present::Running(node) => node.answer_stranger(from, &message),
            Present::Starting(_) => not_joined().into(),
        },
        (Standing::NotAMember, _) => {
            peering.look_for_newer_members();
            no_member(peering, from).into()
        }
        _ => no_member(peering, from).into(),
    };
    peering.answer(from, id, reply);
}

/// The reason why a peer gets no answer.
fn no_member(peering: &Peering, peer: NodeId) -> Error {
    let Some(layout) = peering.layout() else { return not_joined() };
    let (peer, epoch) = (peer.short(), layout.epoch());
    Error::unavailable(format!(
        "the layout of epoch {epoch} does not allow this request from node {peer}; try again later"
    ))
}

fn not_joined() -> Error {
    Error::unavailable("this node has not joined its cluster yet; try again later")
}

impl Running {
    /// Answers a request of a peer that may send it.
    fn serve(
        self: &Arc<Self>,
        turn: &mut PeerBatch,
        (from, id): (NodeId, u64),
        request: Request,
        trace: Option<TraceContext>,
    ) {
        let reply = match request.sort() {
            Sorted::Execute(execute) => return turn.coordinate(from, id, execute, trace),
            Sorted::ExecuteMany(many) => return turn.coordinate_many(from, id, &many, false),
            Sorted::TransactMany(many) => return turn.coordinate_many(from, id, &many, true),
            Sorted::Copy(request) => return self.copies.serve(from, id, request, trace),
            Sorted::Batch(request) => return self.copies.serve_batch(from, id, &request),
            Sorted::Range(request) if self.ranges.needs_leader(&request) => {
                let node = Arc::clone(self);
                return self.local.peering.tasks.spawn("scan or count of a shard", async move {
                    let reply = node.ranges.serve_as_leader(request).await.unwrap_or_else(Reply::from);
                    node.local.peering.answer(from, id, reply);
                });
            }
            Sorted::Range(request) => self.ranges.serve(request).unwrap_or_else(Reply::from),
            Sorted::Bulk(request) => {
                let node = Arc::clone(self);
                return self.local.peering.tasks.spawn("bulk request", async move {
                    let reply = node.serve_bulk(request).await;
                    node.local.peering.answer(from, id, reply);
                });
            }
            Sorted::Shard(message) => return self.shards.receive(from, id, &message),
            Sorted::Shards(messages) => return self.shards.receive_all(from, &messages),
            Sorted::Relay(relay) => return self.local.peering.relay(from, relay),
            Sorted::Relayed(relay) => {
                let peer = relay.peer;
                for message in self.local.peering.take_relayed(from, relay) {
                    match message {
                        Message::Request { id, request, trace } => {
                            self.serve(turn, (peer, id), request, trace)
                        }
                        Message::Reply { id, reply } => self.local.peering.replied(peer, id, reply),
                    }
                }
                return;
            }
            Sorted::Member(request) => return self.serve_member(from, id, request),
            Sorted::LaterStart(proof) => check_start(&self.local.peering, &self.bootstrap, from, &proof),
            // These requests never arrive on a connection between members.
            Sorted::Newcomer(NewcomerRequest::Join(_) | NewcomerRequest::Introduce(_)) => {
                no_member(&self.local.peering, from).into()
            }
        };
        self.local.peering.answer(from, id, reply);
    }

    /// Answers a request that reads or writes many records.
    async fn serve_bulk(&self, request: BulkRequest) -> Reply {
        let reply = match request {
            BulkRequest::Sums(ranges) => self.repair.sums(ranges).await,
            BulkRequest::Survey(survey) => self.repair.purge().survey(survey).await.map(Reply::Stocks),
            BulkRequest::Confirm(confirm) => {
                self.repair.purge().confirm(&self.requests, confirm).await.map(Reply::Confirmed)
            }
            BulkRequest::CompareClusters(clusters) => {
                self.repair.global().compare_for_round(clusters).await.map(Reply::Count)
            }
            BulkRequest::Inspect(key) => self.repair.inspect(key).await.map(Reply::Inspected),
            BulkRequest::ListConflicts(list) => self.repair.journal().list(list).await.map(Reply::Conflicts),
            BulkRequest::Restore(lost) => {
                self.repair.journal().restore(&self.requests, *lost).await.map(Reply::Count)
            }
            BulkRequest::Save(save) => self.repair.backup().save(save).await.map(Reply::Saved),
            BulkRequest::Load(load) => self.repair.backup().load(load).await.map(Reply::Count),
            BulkRequest::HandOff(cells) => self.repair.take_handoff(cells).await.map(Reply::Count),
            BulkRequest::CountHeld(bucket) => count_held(&self.local, bucket).await.map(Reply::Count),
            BulkRequest::SampleKeys => Ok(Reply::HotKeys(self.requests.hot_keys.watch().await)),
            BulkRequest::MeasureKeys(range) => self.ranges.largest_here(range).await.map(Reply::MeasuredKeys),
            BulkRequest::Application(question) => {
                self.answer_application(question).await.map(Reply::Executed)
            }
            BulkRequest::Digests(page) => self.repair.compare_page(page).await,
            BulkRequest::Pull(pull) => self.repair.hand_over(pull).await,
            BulkRequest::Clear(clear) => self.ranges.clear_here(&clear).await.map(Reply::Cleared),
            BulkRequest::MergeCleared(request) => return self.ranges.merge_cleared(request).await,
            BulkRequest::Invalidate(keys) => self.repair.invalidate(keys).await,
            BulkRequest::Compare(keys) => compare_here(&self.requests, &keys).await.map(Reply::Slices),
            BulkRequest::First(first) => first_here(&self.requests, &first).await.map(Reply::Places),
        };
        reply.unwrap_or_else(Reply::from)
    }

    /// Answers a request to this node in its role as a member.
    fn serve_member(self: &Arc<Self>, from: NodeId, id: u64, request: MemberRequest) {
        let peering = &self.local.peering;
        let reply = match request {
            MemberRequest::Layout(message) => {
                let node = Arc::clone(self);
                return peering.tasks.spawn("layout group", async move {
                    let reply = node.answer_group(from, message).await.unwrap_or_else(Reply::from);
                    node.local.peering.answer(from, id, reply);
                });
            }
            MemberRequest::Status => {
                let node = Arc::clone(self);
                return peering.tasks.spawn("status", async move {
                    node.local.peering.answer(from, id, Reply::Status(node.own_status_json()));
                });
            }
            MemberRequest::Goodbye => {
                tracing::info!(peer = %from.short(), "a peer stops; it stays a member");
                peering.health.stops(from, peering.now());
                Reply::Done
            }
            MemberRequest::Claim(claim) => return self.requests.serve_claim(from, id, claim),
            MemberRequest::Moves => self.repair.taken_over(),
            MemberRequest::AgreedTime => peering.time.confirmed_us().map_or(Reply::Done, Reply::Count),
            MemberRequest::Clock => {
                Reply::Clock { wall_us: peering.time.wall_us(), uptime: Some(peering.now()) }
            }
            MemberRequest::Members => peering.members().map_or_else(|| not_joined().into(), Reply::Members),
            MemberRequest::Gossip(datagram) => return peering.gossip.receive(from, &datagram),
            MemberRequest::Room(rooms) => return self.record_room(from, rooms),
            MemberRequest::Publish(message) => Reply::Count(self.channels.receive(&message)),
            MemberRequest::SubscriberCounts(report) => {
                crate::channels::SubscriberCounter::of(&self.channels).record(from, report);
                Reply::Done
            }
            MemberRequest::SkipEvents(skip) => {
                self.channels.skip_events(from, skip);
                Reply::Done
            }
            MemberRequest::Subscribed(which) => Reply::Subscribed(self.channels.subscribed_here(&which)),
        };
        peering.answer(from, id, reply);
    }

    fn record_room(&self, from: NodeId, rooms: StoreRooms) {
        if self.local.peering.record_room(from, rooms) {
            self.repair.peer_has_room(from);
        }
    }

    async fn answer_group(&self, from: NodeId, message: Bytes) -> Result<Reply, Error> {
        let peering = &self.local.peering;
        peering.check_disk()?;
        self.check_not_given_up(from)?;
        match self.local.routing.group().answer(message).await {
            Ok(answer) => Ok(Reply::Layout(answer)),
            Err(AnswerError::LeftBehind | AnswerError::Apart { .. }) if peering.is_given_up(from) => {
                Ok(Reply::Removed)
            }
            Err(AnswerError::KnewLess) if !peering.is_given_up(from) => {
                let reason = AnswerError::KnewLess.to_string();
                peering.was_claimed(from, &reason);
                Err(Error::unavailable(reason))
            }
            Err(AnswerError::Apart { goes_on }) => Err(self.met_another_recovery(from, goes_on)),
            Err(error) => Err(Error::unavailable(error.to_string())),
        }
    }

    /// A node that gets this kind of error from the layout group asks for its ticket.
    fn check_not_given_up(&self, peer: NodeId) -> Result<(), Error> {
        match self.local.view().layout.given_up_as(peer) {
            Some(_) => {
                Err(Error::new(slipring_model::ErrorKind::Conflict, "the cluster has given up this node"))
            }
            None => Ok(()),
        }
    }

    /// Answers a message of the layout group from a node that is not a member. It changes nothing on this node.
    ///
    /// If the group was recovered without that node, the node learns it from the answer.
    fn answer_stranger(&self, from: NodeId, message: &[u8]) -> Reply {
        let peering = &self.local.peering;
        if let Err(error) = self.check_not_given_up(from) {
            return error.into();
        }
        let verdict = self.local.routing.group().judge(message);
        let is_left_behind = matches!(verdict, Err(AnswerError::LeftBehind | AnswerError::Apart { .. }));
        if is_left_behind && peering.is_given_up(from) {
            return Reply::Removed;
        }
        if matches!(verdict, Err(AnswerError::NotYet)) {
            peering.warn_of_recovered(from);
        }
        peering.look_for_newer_members();
        no_member(peering, from).into()
    }

    /// Handles a peer from another recovery of the same group: the two recoveries did not know each other.
    ///
    /// The members of one of the two then serve no copies. Otherwise, both would give the same numbers to different
    /// things.
    fn met_another_recovery(&self, peer: NodeId, goes_on: bool) -> Error {
        let short = peer.short();
        if !goes_on {
            let reason = format!(
                "`slipring recover` ran twice, apart from each other, and only one of the two clusters may continue: \
                 to keep that of node {short}, remove this data directory and join as a new node; to keep this one, \
                 stop the nodes of the other cluster and start this node again"
            );
            self.local.peering.was_claimed(peer, &reason);
        }
        Error::unavailable(format!(
            "this layout group and that of node {short} were recovered apart from each other"
        ))
    }
}

#[cfg(test)]
mod tests;

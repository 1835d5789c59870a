//! The transport with mutual TLS on byte streams: one connection per pair of nodes, many messages per frame.
//!
//! Every node dials every peer to which it has no connection. If both nodes of a pair dial at once, the node with the
//! lower id chooses: it greets on only one of the two connections. So no message travels on the other one.
//!
//! A new start of a peer replaces its connection, unless it has another address while that connection lives. It then runs on a
//! copy of the data directory, and must not displace the original.
//!
//! Invariant: `connected` and `disconnected` of a peer alternate, beginning with `connected`. `connected`
//! comes only after the peer has proven its id.

mod backlog;
mod client;
mod failed;
mod handshake;
mod links;
mod lobby;
mod server;
mod socket;
mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_model::{ClusterId, NodeId, limits};
use slipring_security::{Credentials, PeerTls};
use slipring_wire::{Hello, Message, Reply, Request};
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedMutexGuard, Semaphore, watch};
use tokio::task::JoinHandle;

use failed::Failed;
use lobby::Lobby;

use crate::cluster_link::{ClusterLink, LinkListener};
use crate::identity::Identity;
use crate::incident::PeerIncident;
use crate::link::Link;
use crate::streams::StreamTransport;
use crate::tcp::CONNECT_TIMEOUT;
use crate::transport::{AskError, Inbox, SendError, Transport};

/// The timing and the limits of connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The interval of keep-alive frames on an idle connection.
    pub ping: Duration,
    /// After this long without a byte, a peer is disconnected.
    pub silence: Duration,
    /// The time limit for a new connection.
    pub connect: Duration,
    /// The first and the longest wait between two attempts to dial a peer.
    pub redial: (Duration, Duration),
    /// The most connections to the peer port. At most half of them may come from nodes that are not members.
    pub connections_max: usize,
    /// The bytes in the queue to a peer from which further messages are refused.
    pub queue_bytes_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            ping: Duration::from_millis(500),
            silence: Duration::from_secs(2),
            connect: CONNECT_TIMEOUT,
            redial: (Duration::from_millis(50), Duration::from_secs(2)),
            connections_max: limits::PEER_CONNECTIONS_MAX,
            queue_bytes_max: limits::PEER_QUEUE_BYTES_MAX,
        }
    }
}

/// Authenticated connections to peers.
pub struct TlsTransport(Arc<Shared>);

/// State shared by all connections of a node.
pub(crate) struct Shared {
    settings: Settings,
    hello: Hello,
    credentials: Arc<Credentials>,
    tls: PeerTls,
    /// Connections from nodes that are not members.
    lobby: Arc<Lobby>,
    cluster: OnceLock<ClusterId>,
    inbox: Arc<dyn Inbox>,
    link_listener: OnceLock<Weak<dyn LinkListener>>,
    /// The room for trusted links from other clusters.
    link_places: Semaphore,
    /// The task that accepts owns it, so that a shutdown frees the port.
    streams: Weak<dyn StreamTransport>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// Held while a link changes and the inbox learns of it. Taken before `peers`.
    reporting: Mutex<()>,
    link_ended: Notify,
    stopping: watch::Sender<bool>,
}

#[derive(Default)]
struct Peer {
    address: Option<String>,
    link: Option<Arc<Link>>,
    dialler: Option<JoinHandle<()>>,
    /// Ends the wait before the next dial.
    hastened: Arc<Notify>,
    /// See [`Choice`].
    choosing: Arc<AsyncMutex<()>>,
}

/// The right to greet a peer with a higher id. One handshake holds it until its connection is established or fails.
type Choice = OwnedMutexGuard<()>;

impl TlsTransport {
    /// Dials and accepts peers through `streams`, and presents this node with `identity`.
    #[must_use]
    pub fn start(
        settings: Settings,
        streams: Arc<dyn StreamTransport>,
        identity: Identity,
        inbox: Arc<dyn Inbox>,
    ) -> Self {
        let Identity { hello, credentials } = identity;
        let cluster = hello.cluster.map(OnceLock::from).unwrap_or_default();
        // The other connections are reserved for members.
        let guests_max = limits::UNPROVEN_CONNECTIONS_MAX.min(settings.connections_max / 2);
        let shared = Arc::new(Shared {
            link_listener: OnceLock::new(),
            link_places: Semaphore::new(settings.connections_max / 2),
            settings,
            hello,
            tls: credentials.tls(),
            credentials,
            lobby: Arc::new(Lobby::new(guests_max)),
            cluster,
            inbox,
            streams: Arc::downgrade(&streams),
            peers: Mutex::default(),
            reporting: Mutex::default(),
            link_ended: Notify::new(),
            stopping: watch::Sender::new(false),
        });
        slipring_tasks::spawn(server::run(Arc::clone(&shared), streams));
        Self(shared)
    }
}

/// The reason for a refusal, if two nodes share no protocol version. The acceptor sends it to the dialler.
fn version_mismatch(one: &Hello, other: &Hello) -> String {
    let (older, newer) =
        if one.versions.newest < other.versions.newest { (one, other) } else { (other, one) };
    format!(
        "node {} supports versions {} of the protocol and node {} supports {}: upgrade the first one, by way of a \
         release that shares a version with both",
        older.node.short(),
        older.versions,
        newer.node.short(),
        newer.versions,
    )
}

impl Shared {
    /// The description of this node for a new connection.
    fn hello(&self, is_question: bool) -> Hello {
        Hello { cluster: self.cluster.get().copied(), is_question, ..self.hello.clone() }
    }

    /// Whether this node keeps connections to `node`.
    fn is_member(&self, node: NodeId) -> bool {
        self.peers.lock().get(&node).is_some_and(|peer| peer.address.is_some())
    }

    fn cluster(&self) -> ClusterId {
        self.cluster.get().copied().unwrap_or_default()
    }

    /// Disconnects guests after their time limit, and admits those that have become members.
    fn let_members_through(&self) {
        self.lobby.sweep(|node| self.is_member(node));
    }

    /// The version for a connection with this node, or the reason to refuse one. A node may ask itself a
    /// question, because discovery can return its own address.
    fn check(&self, peer: &Hello, is_question: bool) -> Result<u8, Failed> {
        match (self.cluster.get(), peer.cluster) {
            (Some(ours), Some(theirs)) if *ours != theirs => Err(Failed::Refused(format!(
                "node {} belongs to cluster {}, this one to {}",
                peer.node.short(),
                theirs.short(),
                ours.short()
            ))),
            _ if peer.node == self.hello.node && !is_question => {
                Err(Failed::Unreachable("the address belongs to this node itself".to_owned()))
            }
            _ => {
                let agreed = self.hello.versions.agree(peer.versions);
                agreed.ok_or_else(|| Failed::Refused(version_mismatch(&self.hello, peer)))
            }
        }
    }

    /// Refuses a peer while another start of it, at another address, has a live connection.
    fn check_only_start(&self, peer: &Hello) -> Result<(), Failed> {
        let Some(link) = self.link(peer.node) else { return Ok(()) };
        let known = &link.peer;
        // The task of a connection closes it when the peer is silent, unless that task itself stands still.
        let is_alive = !link.is_closed() && !link.is_stuck_for(self.settings.silence);
        let is_same_start = known.incarnation == peer.incarnation && known.boot == peer.boot;
        if !is_alive || is_same_start || known.peer_address == peer.peer_address {
            return Ok(());
        }
        Err(Failed::Refused(format!(
            "node {} is still connected from {}, so its start at {} is refused: stop the one that runs on a copy of the \
             data directory; a node that has moved is accepted when its old connection has ended",
            peer.node.short(),
            known.peer_address,
            peer.peer_address,
        )))
    }

    /// Waits for the other handshakes with a peer, if this node chooses the connection of the pair.
    async fn choose(&self, node: NodeId) -> Option<Choice> {
        let choosing = self.peers.lock().get(&node).map(|peer| Arc::clone(&peer.choosing));
        Some(choosing.filter(|_| self.hello.node < node)?.lock_owned().await)
    }

    /// Whether the present connection with a peer stays in place of a new one. `is_ours` if this node dialled the new one.
    fn keeps_present(&self, peer: &Hello, is_ours: bool) -> bool {
        let keeps_ours = self.hello.node < peer.node;
        self.link(peer.node).is_some_and(|known| {
            known.is_ours == keeps_ours
                && is_ours != keeps_ours
                && known.peer.incarnation == peer.incarnation
                && !known.is_closed()
                // The peer has given such a connection up, and its task can neither close it nor dial again.
                && !known.is_stuck_for(self.settings.silence)
        })
    }

    fn link(&self, peer: NodeId) -> Option<Arc<Link>> {
        self.peers.lock().get(&peer).and_then(|peer| peer.link.clone())
    }

    /// Registers a new connection. Returns `false` if another connection of the pair stays instead.
    fn establish(&self, link: &Arc<Link>) -> bool {
        let _reporting = self.reporting.lock();
        // The other start may have connected during the handshake.
        if let Err(failed) = self.check_only_start(&link.peer) {
            PeerIncident::Refused.note(failed.reason());
            return false;
        }
        if self.keeps_present(&link.peer, link.is_ours) {
            return false;
        }
        let replaced = self.peers.lock().entry(link.peer.node).or_default().link.replace(Arc::clone(link));
        if let Some(known) = replaced {
            self.inbox.disconnected(link.peer.node, known.close_and_drain());
        }
        self.inbox.connected(&link.peer);
        true
    }

    /// Removes a closed connection.
    fn ended(&self, link: &Arc<Link>) {
        let _reporting = self.reporting.lock();
        let unsent = link.close_and_drain();
        let mut peers = self.peers.lock();
        let Some(peer) = peers.get_mut(&link.peer.node) else { return };
        if peer.link.as_ref().is_some_and(|known| Arc::ptr_eq(known, link)) {
            peer.link = None;
            if peer.address.is_none() {
                peers.remove(&link.peer.node);
            }
            drop(peers);
            self.inbox.disconnected(link.peer.node, unsent);
            self.link_ended.notify_waiters();
        }
    }

    async fn wait_until_disconnected(&self, peer: NodeId) {
        loop {
            let ended = self.link_ended.notified();
            if !self.is_connected(peer) {
                return;
            }
            ended.await;
        }
    }

    fn is_connected(&self, peer: NodeId) -> bool {
        let peers = self.peers.lock();
        peers.get(&peer).and_then(|peer| peer.link.as_ref()).is_some_and(|link| !link.is_closed())
    }

    fn address(&self, peer: NodeId) -> Option<String> {
        self.peers.lock().get(&peer).and_then(|peer| peer.address.clone())
    }
}

impl Transport for TlsTransport {
    fn send(&self, to: NodeId, message: Message) -> Result<(), SendError> {
        self.0.link(to).ok_or(SendError::NotConnected)?.push(message)
    }

    fn send_urgent(&self, to: NodeId, message: Message) -> Result<(), SendError> {
        self.0.link(to).ok_or(SendError::NotConnected)?.push_urgent(message)
    }

    fn set_peers(&self, addresses: BTreeMap<NodeId, String>) {
        let mut peers = self.0.peers.lock();
        // The tasks of a node end only a moment after its shutdown, and nothing would end their diallers.
        if *self.0.stopping.borrow() {
            return;
        }
        for (node, peer) in peers.iter_mut().filter(|(node, _)| !addresses.contains_key(node)) {
            // A former member stays in the map, and each round of the purge changes the layout.
            if peer.address.take().is_some() {
                tracing::info!(peer = %node.short(), "no longer a member");
            }
            if let Some(dialler) = peer.dialler.take() {
                dialler.abort();
            }
        }
        for (node, address) in addresses {
            let peer = peers.entry(node).or_default();
            let before = peer.address.replace(address);
            if before.is_some() && before != peer.address {
                peer.hastened.notify_one();
            }
            if peer.dialler.is_none() {
                let dialler = client::keep_dialling(Arc::clone(&self.0), node, Arc::clone(&peer.hastened));
                peer.dialler = Some(slipring_tasks::spawn(dialler));
            }
        }
        drop(peers);
        self.0.lobby.note_members_known();
        // A member that has connected earlier is still a guest, and its large messages wait.
        self.0.let_members_through();
    }

    fn set_cluster(&self, cluster: ClusterId) {
        self.0.cluster.get_or_init(|| cluster);
    }

    fn is_connected(&self, peer: NodeId) -> bool {
        self.0.is_connected(peer)
    }

    fn is_overloaded(&self, peer: NodeId) -> bool {
        self.0.link(peer).is_some_and(|link| link.is_full())
    }

    fn withdraw(&self, to: NodeId, ids: &BTreeSet<u64>) -> BTreeSet<u64> {
        self.0.link(to).map_or_else(BTreeSet::new, |link| link.withdraw(ids))
    }

    fn dial_now(&self, peer: NodeId) {
        if let Some(peer) = self.0.peers.lock().get(&peer) {
            peer.hastened.notify_one();
        }
    }

    fn ask(
        &self,
        address: String,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<(Hello, Reply), AskError>> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move { client::ask(&shared, address, request, deadline).await })
    }

    fn open_link(&self, address: String) -> BoxFuture<'static, Result<Arc<dyn ClusterLink>, String>> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move { client::open_link(&shared, &address).await.map_err(|failed| failed.reason()) })
    }

    fn accept_links(&self, listener: Weak<dyn LinkListener>) {
        self.0.link_listener.get_or_init(|| listener);
    }

    fn shutdown(&self) {
        self.0.stopping.send_replace(true);
        let links: Vec<Arc<Link>> = {
            let mut peers = self.0.peers.lock();
            peers.values_mut().filter_map(|peer| peer.dialler.take()).for_each(|dialler| dialler.abort());
            peers.values().filter_map(|peer| peer.link.clone()).collect()
        };
        links.iter().for_each(|link| link.close());
    }
}

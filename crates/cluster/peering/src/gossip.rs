//! The members that are up, according to the gossip of this node.
//!
//! The workers in `gossip_workers` run the membership machine. The rest of the node uses [`Gossip`]: the state of each
//! member, the time of its last change, and a few counters.
//!
//! Invariant: gossip changes neither the replicas of a partition nor whether a connected peer is asked.

mod carrier;
mod datagrams;
mod metrics;
mod secret;
mod standing;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_membership::{Counters, DATAGRAM_BYTES_MAX, Keyring, Membership, Metadata, Settings, Zone};
use slipring_model::{Moment, NodeId};
use slipring_storage::MetaStore;
use tokio::sync::{mpsc, oneshot};

pub use carrier::GossipCarrier;
pub(crate) use carrier::virtual_address;
pub use datagrams::{Datagrams, UdpDatagrams};
pub(crate) use metrics::GossipMetrics;
pub use secret::{ClusterSecret, InvalidSecret};
pub use standing::{GossipStatus, MemberState, MemberStatus};

use standing::Standings;

/// The maximum number of commands that wait for the driver. Further commands from connections are dropped, because
/// probes find the same facts.
const COMMANDS_MAX: usize = 1_024;
/// How long a stopping node waits until other members know that it stops.
const FAREWELL: Duration = Duration::from_millis(500);

/// A command from the rest of the node to the driver.
pub(crate) enum DriverCommand {
    /// A peer has connected.
    PeerConnected(NodeId),
    /// A datagram has arrived on the connection with a peer.
    Received(NodeId, Vec<u8>),
    /// A probe over a stream has ended.
    StreamProbed { token: u64, is_reachable: bool },
    /// The nodes in the layout with their addresses, and the facts about the layout that this node announces.
    Listed(BTreeMap<NodeId, Option<SocketAddr>>, Metadata),
    /// The keys of the datagrams have changed.
    Keys(Keyring),
    /// The node stops. The driver drops the sender when other members know.
    Leave(oneshot::Sender<()>),
}

/// The parts that gossip needs.
pub struct Dependencies {
    /// Carries the datagrams.
    pub carrier: GossipCarrier,
    /// Seals the datagrams.
    pub keys: Keyring,
    /// The seed of the random numbers.
    pub seed: u64,
    /// How fast gossip detects failures.
    pub settings: Settings,
    /// This node's zone.
    pub zone: Zone,
    /// Stores the addresses of known peers.
    pub meta: MetaStore,
}

/// The counters and the health of the membership machine.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) counters: Counters,
    pub(crate) health_score: u32,
    pub(crate) layout_epoch_heard: u64,
}

/// The believed states of the members, and the channel to the driver.
pub struct Gossip {
    pub(crate) commands: mpsc::Sender<DriverCommand>,
    /// Taken by the driver when it starts.
    pub(crate) inbox: Mutex<Option<mpsc::Receiver<DriverCommand>>>,
    standings: Mutex<Standings>,
    /// Whether any member is in doubt. Most requests check only this.
    has_doubts: AtomicBool,
    pub(crate) tally: Mutex<Tally>,
}

impl Default for Gossip {
    fn default() -> Self {
        let (commands, inbox) = mpsc::channel(COMMANDS_MAX);
        Self {
            commands,
            inbox: Mutex::new(Some(inbox)),
            standings: Mutex::default(),
            has_doubts: AtomicBool::new(false),
            tally: Mutex::default(),
        }
    }
}

impl Gossip {
    /// A peer is connected, so it is up.
    pub(crate) fn peer_connected(&self, peer: NodeId) {
        // If the channel is full, the driver is busy, and its probes will find the same fact.
        let _ = self.commands.try_send(DriverCommand::PeerConnected(peer));
    }

    /// Takes a datagram from the connection with a peer. It is lost if it is too long, or if the driver is busy.
    pub fn receive(&self, from: NodeId, datagram: &[u8]) {
        if datagram.len() <= DATAGRAM_BYTES_MAX {
            let _ = self.commands.try_send(DriverCommand::Received(from, datagram.to_vec()));
        }
    }

    /// Replaces the keys of the datagrams. Returns `false` if the driver is too busy.
    #[must_use]
    pub fn replace_keys(&self, keys: Keyring) -> bool {
        self.commands.try_send(DriverCommand::Keys(keys)).is_ok()
    }

    /// The believed state of a member. `None` if gossip does not run or does not know the member.
    #[must_use]
    pub fn member(&self, node: NodeId, now: Moment) -> Option<MemberStatus> {
        self.standings.lock().get(node, now)
    }

    /// Whether a member did not answer its last probe, or is gone.
    #[must_use]
    pub fn doubts(&self, peer: NodeId) -> bool {
        self.has_doubts.load(Ordering::Acquire) && self.standings.lock().is_in_doubt(peer)
    }

    /// The counters of gossip. `None` if gossip does not run.
    #[must_use]
    pub fn status(&self) -> Option<GossipStatus> {
        let is_running = self.inbox.lock().is_none();
        is_running.then(|| GossipStatus::new(*self.tally.lock()))
    }

    /// Reads the state of one member from the machine, or of all members if `node` is `None`.
    pub(crate) fn refresh(&self, machine: &Membership, node: Option<NodeId>, now: Moment) {
        let mut standings = self.standings.lock();
        match node {
            Some(node) => standings.refresh_one(machine, node, now),
            None => standings.take_stock(machine, now),
        }
        let [_, suspected, gone] = standings.census();
        self.has_doubts.store(suspected + gone > 0, Ordering::Release);
    }

    pub(crate) fn tally(&self) -> Tally {
        *self.tally.lock()
    }

    /// The numbers of members that are believed alive, suspected and gone, without this node.
    pub(crate) fn census(&self) -> [u64; 3] {
        self.standings.lock().census()
    }

    /// Announces that this node stops. The future ends when some members know, or after a short time.
    pub fn leave(&self) -> impl Future<Output = ()> + Send + use<> {
        let (left, others_know) = oneshot::channel();
        let is_running = self.inbox.lock().is_none();
        let is_told = is_running && self.commands.try_send(DriverCommand::Leave(left)).is_ok();
        async move {
            if is_told {
                // The node stops in any case. Other members find out by probing.
                let _ = tokio::time::timeout(FAREWELL, others_know).await;
            }
        }
    }
}

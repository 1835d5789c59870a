//! One lookup: enter the table, query the providers of the ring's name, and get an introduction from each of
//! them.
//!
//! Each lookup is a client with a new temporary key. So nothing accumulates between lookups, and false data
//! of an earlier one is forgotten.
//!
//! Invariant: a lookup ends within [`ENTERING`] and [`ASKING`], regardless of its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use libp2p::identity::Keypair;
use libp2p::kad::{GetProvidersOk, Mode, QueryResult};
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::swarm::{ConnectionId, DialError, Swarm, SwarmEvent};
use libp2p::{Multiaddr, PeerId, identify, kad};

use super::behaviour::{self, Behaviour, BehaviourEvent};
use super::{Dht, Ring, place};
use crate::source::Failure;

/// The time limit for the connections to the bootstrap peers.
const ENTERING: Duration = Duration::from_millis(2500);
/// The time limit for the table's answer and the providers' introductions.
const ASKING: Duration = Duration::from_secs(6);
/// The most providers to connect to, and the most of them from one peer's answer.
const PROVIDERS_MAX: usize = 256;
const PER_ANSWER_MAX: usize = 64;

/// A lookup in progress.
struct Lookup<'a> {
    ring: &'a Ring,
    swarm: Swarm<Behaviour>,
    /// Open attempts to connect to bootstrap peers, with their addresses.
    entering: BTreeMap<ConnectionId, Multiaddr>,
    /// Whether the table is entered.
    is_in: bool,
    /// The last problem with a peer.
    trouble: String,
    /// Peers that have introduced themselves, each with its address if it belongs to the ring.
    introductions: BTreeMap<PeerId, Option<String>>,
    /// The providers that the table returned.
    providers: BTreeSet<PeerId>,
    /// Providers without an introduction so far.
    awaited: BTreeSet<PeerId>,
    /// Whether the table's answer is complete.
    is_told: bool,
}

/// The addresses of all providers that introduce themselves as nodes of the ring.
///
/// # Errors
/// No bootstrap peer admits this node to the table.
pub(super) async fn find_nodes(dht: &Dht) -> Result<Vec<String>, Failure> {
    // This node's own table server is a valid bootstrap peer.
    let own = dht.own_server();
    let beginnings: Vec<Multiaddr> = dht.bootstrap.iter().cloned().chain(own).collect();
    let mut lookup = Lookup::begin(&dht.ring, place::resolved(&beginnings).await)?;
    // After a timeout, the results so far are used.
    let _ = tokio::time::timeout(ENTERING, lookup.run(|lookup| lookup.entering.is_empty())).await;
    if !lookup.is_in {
        return Err(Failure::say(format!("no peer admits this node to the table: {}", lookup.trouble)));
    }
    lookup.swarm.behaviour_mut().kad.get_providers(dht.ring.key());
    let is_done = |lookup: &Lookup| lookup.is_told && lookup.awaited.is_empty();
    let _ = tokio::time::timeout(ASKING, lookup.run(is_done)).await;
    Ok(lookup.found())
}

impl<'a> Lookup<'a> {
    fn begin(ring: &'a Ring, beginnings: Vec<Multiaddr>) -> Result<Self, Failure> {
        let mut swarm = behaviour::swarm(Keypair::generate_ed25519(), Mode::Client, "slipring".to_owned())?;
        let (mut entering, mut trouble) = (BTreeMap::new(), "there is none".to_owned());
        for address in beginnings {
            let how = DialOpts::from(address.clone());
            let connection = how.connection_id();
            match swarm.dial(how) {
                Ok(()) => drop(entering.insert(connection, address)),
                Err(error) => trouble = told(&error),
            }
        }
        Ok(Self {
            ring,
            swarm,
            entering,
            is_in: false,
            trouble,
            introductions: BTreeMap::new(),
            providers: BTreeSet::new(),
            awaited: BTreeSet::new(),
            is_told: false,
        })
    }

    async fn run(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            let event = self.swarm.select_next_some().await;
            self.handle(event);
        }
    }

    fn handle(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(BehaviourEvent::Identify(event)) => self.introduced(event),
            SwarmEvent::Behaviour(BehaviourEvent::Kad(kad::Event::OutboundQueryProgressed {
                result: QueryResult::GetProviders(answer),
                step,
                ..
            })) => {
                self.is_told |= step.last;
                if let Ok(GetProvidersOk::FoundProviders { providers, .. }) = answer {
                    self.named(providers);
                }
            }
            SwarmEvent::OutgoingConnectionError { connection_id, peer_id, error } => {
                self.failed(connection_id, peer_id, told(&error));
            }
            SwarmEvent::ConnectionClosed { connection_id, peer_id, num_established, .. } => {
                let gone = (num_established == 0).then_some(peer_id);
                self.failed(connection_id, gone, format!("{peer_id} closed the connection"));
            }
            _ => {}
        }
    }

    fn introduced(&mut self, event: identify::Event) {
        match event {
            identify::Event::Received { connection_id, peer_id, info } => {
                let dialled = self.entering.remove(&connection_id);
                let takes_part = self.swarm.behaviour_mut().meet(peer_id, &info, dialled.as_ref());
                if dialled.is_some() && !takes_part {
                    self.trouble = format!("{peer_id} does not serve a Slipring table");
                }
                self.is_in |= dialled.is_some() && takes_part;
                self.introductions.insert(peer_id, self.ring.address(&info.agent_version));
                self.awaited.remove(&peer_id);
            }
            identify::Event::Error { connection_id, peer_id, error } => {
                self.failed(connection_id, Some(peer_id), error.to_string());
            }
            _ => {}
        }
    }

    /// Records that a connection has failed, and that no introduction will come from its peer.
    fn failed(&mut self, connection: ConnectionId, peer: Option<PeerId>, reason: String) {
        if self.entering.remove(&connection).is_some() {
            self.trouble = reason;
        }
        if let Some(peer) = peer {
            self.awaited.remove(&peer);
        }
    }

    /// Handles a list of providers. From a very long one, a random selection is used, so that a malicious
    /// peer cannot hide real providers.
    fn named(&mut self, providers: std::collections::HashSet<PeerId>) {
        let mut named: Vec<PeerId> =
            providers.into_iter().filter(|peer| !self.providers.contains(peer)).collect();
        fastrand::shuffle(&mut named);
        let room = PROVIDERS_MAX.saturating_sub(self.providers.len());
        for peer in named.into_iter().take(room.min(PER_ANSWER_MAX)) {
            self.providers.insert(peer);
            if self.introductions.contains_key(&peer) {
                continue;
            }
            match self.swarm.dial(DialOpts::peer_id(peer).build()) {
                // Already connected, or connecting.
                Ok(()) | Err(DialError::DialPeerConditionFalse(_)) => drop(self.awaited.insert(peer)),
                Err(error) => tracing::debug!(%peer, %error, "a provider cannot be dialled"),
            }
        }
    }

    fn found(&self) -> Vec<String> {
        self.providers.iter().filter_map(|peer| self.introductions.get(peer).cloned().flatten()).collect()
    }
}

/// An error with its causes, shortened because peers can influence its text.
fn told(error: &DialError) -> String {
    Failure::new("it cannot be dialled", error).to_string().chars().take(300).collect()
}

//! The driver of gossip: it owns the membership machine, passes inputs to it and carries out its effects.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use slipring_membership::{Effect, Input, Membership, Metadata, Start, Timer};
use slipring_model::{BucketId, Moment, NodeId};
use slipring_wire::{Count, Message, Request};
use tokio::sync::{mpsc, oneshot};

use super::keeper::Keeper;
use crate::gossip::{Dependencies, DriverCommand, GossipCarrier, Tally, virtual_address};
use crate::peering::Peering;

/// The time limit for the lookup of this node's own address.
const OWN_LOOKUP: Duration = Duration::from_secs(2);

/// The machine and the parts that it needs.
struct Driver {
    peering: Arc<Peering>,
    machine: Membership,
    carrier: GossipCarrier,
    timers: BTreeSet<(Moment, Timer)>,
    keeper: Keeper,
    /// Whether a warning about datagrams under another key was logged.
    has_warned: bool,
    leaving: Option<oneshot::Sender<()>>,
    layout_epoch_heard: u64,
}

/// Runs gossip until the node stops.
pub(super) async fn run(
    peering: Arc<Peering>,
    dependencies: Dependencies,
    mut commands: mpsc::Receiver<DriverCommand>,
    keeper: Keeper,
) {
    let Some(mut driver) = Driver::new(peering, dependencies, keeper).await else { return };
    driver.feed(Input::Started);
    loop {
        let due = driver.timers.first().map_or(Moment(u64::MAX), |(at, _)| *at);
        let wait = due.since(driver.peering.now());
        let carrier = driver.carrier.clone();
        // Timers come first, so that a flood of datagrams cannot delay them.
        tokio::select! {
            biased;
            () = tokio::time::sleep(wait) => driver.fire(),
            Some(command) = commands.recv() => driver.obey(command),
            (from, bytes) = carrier.recv() => driver.receive(from, bytes),
        }
    }
}

impl Driver {
    async fn new(peering: Arc<Peering>, dependencies: Dependencies, keeper: Keeper) -> Option<Self> {
        let Dependencies { carrier, keys, seed, settings, .. } = dependencies;
        let own = carrier.resolve(peering.own.id, peering.own.addresses.peer.clone());
        let own = tokio::time::timeout(OWN_LOOKUP, own).await.ok().flatten();
        let now = peering.now();
        let start = Start {
            node: peering.own.id,
            // Other nodes reach this node at its address in the layout. This address only prevents messages to itself.
            address: own.unwrap_or(SocketAddr::from(([0, 0, 0, 0], 0))),
            start: keeper.next_start(peering.own.incarnation),
            metadata: Metadata::default(),
            keys,
            known_peers: keeper.known_peers(),
            zero_unix_ms: peering.time.wall_ms().saturating_sub(now.0 / 1_000),
        };
        let machine = match Membership::new(start, settings, Rng::with_seed(seed)) {
            Ok(machine) => machine,
            Err(error) => {
                peering.tasks.fail(format!("gossip cannot start: {error}"));
                return None;
            }
        };
        Some(Self {
            peering,
            machine,
            carrier,
            timers: BTreeSet::new(),
            keeper,
            has_warned: false,
            leaving: None,
            layout_epoch_heard: 0,
        })
    }

    /// Fires the timers that are due now. Timers armed during this call wait for the next call.
    fn fire(&mut self) {
        let now = self.peering.now();
        let due: Vec<(Moment, Timer)> =
            self.timers.iter().take_while(|(at, _)| *at <= now).copied().collect();
        for entry in due {
            self.timers.remove(&entry);
            self.feed(Input::Expired(entry.1));
        }
    }

    fn obey(&mut self, command: DriverCommand) {
        match command {
            DriverCommand::PeerConnected(peer) => self.feed(Input::Connected(peer)),
            DriverCommand::Received(peer, bytes) => {
                // A socket could not answer a virtual address. The peer falls back to probes over the stream.
                if matches!(self.carrier, GossipCarrier::Connections) {
                    self.receive(virtual_address(peer), bytes);
                }
            }
            DriverCommand::StreamProbed { token, is_reachable } => {
                self.feed(Input::StreamProbed { token, is_reachable });
            }
            DriverCommand::Listed(roster, metadata) => {
                self.feed(Input::RosterChanged(roster));
                self.feed(Input::Announced(metadata));
                let now = self.peering.now();
                self.peering.gossip.refresh(&self.machine, None, now);
            }
            DriverCommand::Keys(keys) => self.feed(Input::KeysChanged(keys)),
            DriverCommand::Leave(others_know) => {
                self.leaving = Some(others_know);
                self.feed(Input::Leaving);
            }
        }
    }

    fn send(&self, to: SocketAddr, bytes: Vec<u8>) {
        if let GossipCarrier::Socket(socket) = &self.carrier {
            return socket.send_to(to, &bytes);
        }
        if let Some(layout) = self.peering.layout()
            && let Some(node) = layout.nodes().keys().find(|node| virtual_address(**node) == to)
        {
            // A probe must not wait behind data. It may be lost, as any datagram.
            let _ =
                self.peering.transport.send_urgent(*node, Message::request(0, Request::Gossip(bytes.into())));
        }
    }

    fn receive(&mut self, from: SocketAddr, bytes: Vec<u8>) {
        let before = self.machine.counters().dropped_forged;
        self.feed(Input::Datagram { from, bytes });
        if self.machine.counters().dropped_forged > before && !self.has_warned {
            self.has_warned = true;
            tracing::warn!(
                %from,
                "datagrams arrive under another cluster key or for another cluster; they are \
                 dropped, and counted in slipring_gossip_dropped_total"
            );
        }
    }

    fn feed(&mut self, input: Input) {
        let (now, mut effects) = (self.peering.now(), Vec::new());
        self.machine.handle(now, input, &mut effects);
        for effect in effects {
            self.carry_out(now, effect);
        }
        let tally = Tally {
            counters: self.machine.counters(),
            health_score: self.machine.health_score(),
            layout_epoch_heard: self.layout_epoch_heard,
        };
        *self.peering.gossip.tally.lock() = tally;
    }

    fn carry_out(&mut self, now: Moment, effect: Effect) {
        match effect {
            Effect::Send { to, bytes } => self.send(to, bytes),
            Effect::Arm { timer, at } => drop(self.timers.insert((at, timer))),
            Effect::ProbeStream { token, node, within, .. } => {
                let probe = probe(Arc::clone(&self.peering), token, node, within);
                self.peering.tasks.spawn("gossip probe", probe);
            }
            Effect::Up(member) => {
                tracing::info!(
                    peer = %member.node.short(),
                    start = member.incarnation.start,
                    "a node answers: it is up"
                );
                self.peering.transport.dial_now(member.node);
                self.record_layout_epoch(member.node, &member.metadata);
                self.refresh_one(member.node, now);
            }
            Effect::Changed(member) => {
                self.record_layout_epoch(member.node, &member.metadata);
                self.refresh_one(member.node, now);
            }
            Effect::Restored(node) => self.refresh_one(node, now),
            Effect::Suspected(node) => {
                tracing::info!(peer = %node.short(), "a node does not answer; it is suspected");
                self.refresh_one(node, now);
            }
            Effect::Down(node) => {
                tracing::warn!(peer = %node.short(), "a node is down; it stays a member");
                self.refresh_one(node, now);
            }
            Effect::Left(node) => {
                tracing::info!(peer = %node.short(), "a node has left for now; it stays a member");
                self.refresh_one(node, now);
            }
            Effect::UnknownMember(member) => self.record_layout_epoch(member.node, &member.metadata),
            Effect::Persist(peers) => self.keeper.keep_peers(peers),
            Effect::StartRaised(start) => self.keeper.keep_start(start),
            // `Gossip::leave` waits until the sender is dropped.
            Effect::LeaveAnnounced => self.leaving = None,
        }
    }

    /// Records the layout epoch that a node announces. A fetch of a later layout from that node would start here.
    fn record_layout_epoch(&mut self, from: NodeId, metadata: &Metadata) {
        let (theirs, ours) =
            (metadata.layout_epoch, self.peering.layout().map_or(0, |layout| layout.epoch()));
        if theirs > ours && theirs > self.layout_epoch_heard {
            tracing::debug!(peer = %from.short(), theirs, ours, "a node uses a later layout");
        }
        self.layout_epoch_heard = self.layout_epoch_heard.max(theirs);
    }

    fn refresh_one(&self, node: NodeId, now: Moment) {
        self.peering.gossip.refresh(&self.machine, Some(node), now);
    }
}

/// Sends a probe over a stream. Reports to the driver whether the node answers.
async fn probe(peering: Arc<Peering>, token: u64, node: NodeId, within: Duration) {
    // The request asks for nothing. Any answer counts, even a refusal because the node may not serve yet.
    let nothing =
        Request::from(Count { bucket: BucketId(0), bits: 1, partitions: Vec::new(), is_ending: false });
    let answering = tokio::time::timeout(within, peering.request_anyhow(node, nothing, within)).await;
    let is_reachable = answering.is_ok_and(|answer| answer.is_some());
    // If the driver has ended, it does not need the result.
    let _ = peering.gossip.commands.send(DriverCommand::StreamProbed { token, is_reachable }).await;
}

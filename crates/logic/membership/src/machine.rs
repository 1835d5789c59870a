//! The membership machine: one input at a time, effects appended to the caller's buffer.
//!
//! A node probes one other member per interval. If no answer comes, it asks others to probe the member and
//! tries a stream itself. If these fail too, it suspects the member and informs it. If the member has not
//! refuted the suspicion by its end, the node probes once more and only then declares the member down.
//!
//! Invariant: after a pause, a node declares no member down on evidence from before the pause.
//! Invariant: a member's own claim in a later incarnation wins over any claim of others about an earlier one.

mod claims;
mod contact;
mod peers;
mod probing;
mod spreading;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use fastrand::Rng;
use slipring_model::{Moment, NodeId};

use crate::awareness::Awareness;
use crate::broadcasts::Broadcasts;
use crate::known::{KnownPeer, KnownPeers};
use crate::member::{Incarnation, Liveness, Member, Metadata};
use crate::replay::ReplayGuard;
use crate::seal::{Keyring, Sealer};
use crate::settings::{InvalidSettings, Settings};
use crate::table::Table;
use probing::Probes;

/// An event for the machine.
#[derive(Debug)]
pub enum Input {
    /// The machine starts and arms its first timers. Sent once, before all other inputs.
    Started,
    /// A datagram has arrived, with any content.
    Datagram {
        /// The sender's address.
        from: SocketAddr,
        /// The content.
        bytes: Vec<u8>,
    },
    /// A timer that was armed is due.
    Expired(Timer),
    /// A probe over a stream has ended.
    StreamProbed {
        /// The token of the effect that requested the probe.
        token: u64,
        /// Whether the node with the requested id answered.
        is_reachable: bool,
    },
    /// A seed or a discovery source returned this address. A node may be there.
    PeerLearnt(SocketAddr),
    /// The nodes that may be members, each with its address if known. From now on the machine ignores all
    /// other nodes and does not pass on news about them. New nodes in the roster count as alive until probes
    /// fail. Until the first roster arrives, any node may join.
    RosterChanged(BTreeMap<NodeId, Option<SocketAddr>>),
    /// A stream with this node was just established, so the node is present.
    Connected(NodeId),
    /// This node's metadata has changed and must reach all members.
    Announced(Metadata),
    /// The keys have changed.
    KeysChanged(Keyring),
    /// The node shuts down. Other nodes need not suspect it first.
    Leaving,
}

/// An instruction to the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send this datagram.
    Send {
        /// The receiver's address.
        to: SocketAddr,
        /// The content: at most 1,400 sealed bytes.
        bytes: Vec<u8>,
    },
    /// Return the timer as [`Input::Expired`] at this time or later.
    Arm {
        /// The timer.
        timer: Timer,
        /// The time.
        at: Moment,
    },
    /// Open a stream to this member, verify its id, and report with [`Input::StreamProbed`].
    ProbeStream {
        /// The id of the probe.
        token: u64,
        /// The member that must answer.
        node: NodeId,
        /// Its address.
        address: SocketAddr,
        /// The time after which the answer is useless.
        within: Duration,
    },
    /// A member is present: new, back, or restarted.
    Up(Member),
    /// A member has a new address or new metadata.
    Changed(Member),
    /// A member did not answer. It still counts as alive.
    Suspected(NodeId),
    /// A suspected member has answered after all.
    Restored(NodeId),
    /// A member is down. This may affect routing and nothing else.
    Down(NodeId),
    /// A member announced that it shuts down. It stays in the layout.
    Left(NodeId),
    /// Persist this list of known peers in place of the previous one.
    Persist(Vec<KnownPeer>),
    /// A node that holds the key but is not in the roster sent a message. The local roster may be outdated.
    UnknownMember(Member),
    /// The cluster knows a later start of this node than the current one, for example after a restore of its
    /// disk. The machine continues with this start number. Persist it, so that the next start has a higher
    /// one.
    StartRaised(u64),
    /// The announcement of the shutdown has spread. The driver may stop.
    LeaveAnnounced,
}

/// A timer. The machine ignores stale timers, so the driver need not cancel any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The next probe.
    Probe,
    /// The answer to a probe is due.
    Answer {
        /// The id of the probe.
        token: u64,
    },
    /// The answer to a probe on behalf of another member is due.
    Relay {
        /// The id of the probe.
        token: u64,
    },
    /// A suspicion may be over.
    Suspicion {
        /// The suspected member.
        node: NodeId,
    },
    /// Send news, if there are any.
    Gossip,
    /// Compare the view with another member's.
    Pull,
    /// Probe the known peers that are due.
    Rejoin,
    /// Persist the changed list of known peers.
    Persist,
}

/// The node's identity and state at its start.
#[derive(Debug)]
pub struct Start {
    /// Its id.
    pub node: NodeId,
    /// The address at which others reach it, by datagrams and by streams.
    pub address: SocketAddr,
    /// Its persisted start number, higher than at every earlier start.
    pub start: u64,
    /// Its metadata for other members.
    pub metadata: Metadata,
    /// The cluster's keys.
    pub keys: Keyring,
    /// The list that was last persisted; empty at the first start.
    pub known_peers: Vec<KnownPeer>,
    /// The wall clock at `Moment(0)`, in milliseconds since the Unix epoch. Used only for the list of known
    /// peers.
    pub zero_unix_ms: u64,
}

/// Counters since the start. The machine never answers a datagram that it drops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams sent.
    pub sent: u64,
    /// Datagrams received and decoded.
    pub received: u64,
    /// Dropped: longer than 1,400 bytes, or shorter than the seal.
    pub dropped_length: u64,
    /// Dropped: a format that this build does not support.
    pub dropped_version: u64,
    /// Dropped: wrong key, wrong cluster, or corrupted.
    pub dropped_forged: u64,
    /// Dropped: received before, or from an earlier start of the sender.
    pub dropped_replayed: u64,
    /// Dropped: authentic but malformed.
    pub dropped_malformed: u64,
    /// Dropped: sent by a node that is not in the roster.
    pub dropped_strangers: u64,
    /// Members that were not added because the view was full.
    pub members_refused: u64,
    /// Detected pauses of this node.
    pub pauses: u64,
    /// Suspicions of this node that it refuted.
    pub refutations: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    Leaving { until: Moment },
    Left,
}

/// The time of one input, and the buffer for its effects.
struct Step<'a> {
    now: Moment,
    effects: &'a mut Vec<Effect>,
}

impl Step<'_> {
    fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    fn arm(&mut self, timer: Timer, at: Moment) {
        self.push(Effect::Arm { timer, at });
    }
}

/// The due times of the periodic timers.
#[derive(Debug, Default)]
struct Agenda {
    probe: Moment,
    gossip: Moment,
    pull: Moment,
    rejoin: Option<Moment>,
    persist: Option<Moment>,
    /// Until this time, new contacts are not asked for their views.
    quiet: Moment,
}

/// SWIM on one node.
#[derive(Debug)]
pub struct Membership {
    settings: Settings,
    me: Member,
    sealer: Sealer,
    rng: Rng,
    zero_unix_ms: u64,
    phase: Phase,
    agenda: Agenda,
    table: Table,
    broadcasts: Broadcasts,
    awareness: Awareness,
    known: KnownPeers,
    /// The nodes that may be members. `None` admits any node.
    roster: Option<BTreeMap<NodeId, Option<SocketAddr>>>,
    replays: ReplayGuard,
    probes: Probes,
    counters: Counters,
}

impl Membership {
    /// A machine before its start.
    ///
    /// # Errors
    /// [`InvalidSettings`] if a setting is outside its range.
    pub fn new(start: Start, settings: Settings, mut rng: Rng) -> Result<Self, InvalidSettings> {
        settings.validate()?;
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let rejoin_max = Duration::from_millis(settings.rejoin_max_ms);
        let mut known = KnownPeers::new(
            size(settings.known_peers_max),
            settings.probe_interval().min(rejoin_max),
            rejoin_max,
        );
        for peer in start.known_peers {
            if peer.address != start.address && peer.node != Some(start.node) {
                known.learn(peer, Moment(0));
            }
        }
        let incarnation = Incarnation::at_start(start.start);
        let Start { node, address, metadata, .. } = start;
        Ok(Self {
            me: Member { node, address, incarnation, metadata },
            sealer: Sealer::new(start.keys, rng.u32(..).to_be_bytes()),
            rng,
            zero_unix_ms: start.zero_unix_ms,
            phase: Phase::Running,
            agenda: Agenda::default(),
            table: Table::new(size(settings.members_max)),
            broadcasts: Broadcasts::new(size(settings.members_max).saturating_add(1)),
            awareness: Awareness::new(u32::try_from(settings.awareness_max).unwrap_or(0)),
            known,
            roster: None,
            replays: ReplayGuard::new(size(settings.members_max)),
            probes: Probes::default(),
            counters: Counters::default(),
            settings,
        })
    }

    /// Applies one input. Never blocks, never fails, never reads a clock.
    pub fn handle(&mut self, now: Moment, input: Input, effects: &mut Vec<Effect>) {
        if self.phase == Phase::Left {
            return;
        }
        let step = &mut Step { now, effects };
        if !matches!(input, Input::Started) {
            self.notice_pause(step);
        }
        match input {
            Input::Started => self.start(step),
            Input::Datagram { from, bytes } => self.datagram(step, from, &bytes),
            Input::Expired(timer) => self.expired(step, timer),
            Input::StreamProbed { token, is_reachable } => self.stream_probed(step, token, is_reachable),
            Input::PeerLearnt(address) => self.learn(step, address),
            Input::RosterChanged(roster) => self.change_roster(step, roster),
            Input::Connected(node) => self.peer_connected(step, node),
            Input::Announced(metadata) => self.announce(metadata),
            Input::KeysChanged(keys) => self.change_keys(keys),
            Input::Leaving => self.leave(step),
        }
        self.schedule_known(step);
    }

    /// Whether a node counts as alive, suspected ones included. True of this node until it leaves.
    #[must_use]
    pub fn is_alive(&self, node: &NodeId) -> bool {
        self.liveness(node).is_some_and(|liveness| !liveness.is_gone())
    }

    /// The believed state of a node; `None` if it is not in the view.
    #[must_use]
    pub fn liveness(&self, node: &NodeId) -> Option<Liveness> {
        if *node == self.me.node {
            let is_running = self.phase == Phase::Running;
            return Some(if is_running { Liveness::Alive } else { Liveness::Left });
        }
        self.table.get(node).map(crate::table::Record::liveness)
    }

    /// Another member and its believed state; `None` if it is not in the view.
    #[must_use]
    pub fn member(&self, node: &NodeId) -> Option<(&Member, Liveness)> {
        self.table.get(node).map(|record| (&record.member, record.liveness()))
    }

    /// All other members of the view, ordered by id. Includes members that are gone.
    pub fn members(&self) -> impl Iterator<Item = (&Member, Liveness)> {
        self.table.iter().map(|record| (&record.member, record.liveness()))
    }

    /// This node's own description.
    #[must_use]
    pub fn me(&self) -> &Member {
        &self.me
    }

    /// The local health score: 0 is healthy, 8 the worst.
    #[must_use]
    pub fn health_score(&self) -> u32 {
        self.awareness.score()
    }

    /// Datagrams sent, received and dropped since the start.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The number of news items in the queue; at most one per member.
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.broadcasts.len()
    }

    /// The peers that would be probed after a restart.
    #[must_use]
    pub fn known_peers(&self) -> Vec<KnownPeer> {
        self.known.list()
    }

    fn start(&mut self, step: &mut Step<'_>) {
        // The first probe and the first comparison are randomized, so that nodes started together do not act
        // in lockstep.
        self.agenda.probe = step.now.after(self.settings.probe_interval().mul_f64(self.rng.f64()));
        self.agenda.gossip = step.now.after(self.settings.gossip_interval());
        self.agenda.pull = step.now.after(self.settings.pull_interval().mul_f64(self.rng.f64()));
        step.arm(Timer::Probe, self.agenda.probe);
        step.arm(Timer::Gossip, self.agenda.gossip);
        step.arm(Timer::Pull, self.agenda.pull);
    }

    fn expired(&mut self, step: &mut Step<'_>, timer: Timer) {
        let (now, is_running) = (step.now, self.phase == Phase::Running);
        match timer {
            Timer::Gossip if now >= self.agenda.gossip => self.gossip(step),
            Timer::Probe if is_running && now >= self.agenda.probe => self.probe_next(step),
            Timer::Pull if is_running && now >= self.agenda.pull => self.pull(step),
            Timer::Rejoin if is_running && self.agenda.rejoin.is_some_and(|at| now >= at) => {
                self.rejoin(step)
            }
            Timer::Persist if self.agenda.persist.is_some_and(|at| now >= at) => self.persist(step),
            Timer::Answer { token } => self.answer_due(step, token),
            Timer::Relay { token } => self.relay_due(step, token),
            Timer::Suspicion { node } if is_running => self.suspicion_due(step, node),
            Timer::Probe
            | Timer::Gossip
            | Timer::Pull
            | Timer::Rejoin
            | Timer::Persist
            | Timer::Suspicion { .. } => {}
        }
    }

    fn announce(&mut self, metadata: Metadata) {
        if self.me.metadata != metadata {
            self.me.metadata = metadata;
            self.renew(self.me.incarnation);
        }
    }

    /// The cluster's size in this node's view, this node included.
    fn size(&self) -> usize {
        self.table.present().saturating_add(1)
    }
}

#[cfg(test)]
mod tests;

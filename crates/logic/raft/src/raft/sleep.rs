//! Quiescence: the replicas of an idle group get no ticks, and one heartbeat between two nodes stands for all such groups.
//!
//! The leader falls asleep first. Its node then names the group and its last entry in each node heartbeat. A follower that has applied
//! this entry falls asleep too, and its node names the group in return. Any input wakes a replica, and so does a peer's silence.
//!
//! Invariant: silence during a sleep counts towards the election timeout. A node heartbeat confirms no read and commits no entry.

use slipring_model::{NodeId, planted};

use super::leader::{Leading, Progress};
use super::{Raft, Role};
use crate::log::EntryId;
use crate::message::Health;

/// The interval of node heartbeats.
pub const NODE_HEARTBEAT_TICKS: u32 = 2;
/// A leader falls asleep after this many ticks without a request.
const IDLE_TICKS: u32 = 10;
/// A peer's silence of this many ticks ends a sleep. It covers a heartbeat in each direction, and is too short to extend the election
/// timeout.
const SILENT_TICKS_MAX: u32 = 2 * NODE_HEARTBEAT_TICKS + 1;

/// The part of a sleeping replica that still gets ticks.
#[derive(Debug)]
pub struct Sleep {
    last: EntryId,
    peers: Vec<Peer>,
    ticks: u32,
}

#[derive(Debug)]
struct Peer {
    node: NodeId,
    silent_ticks: u32,
}

impl Sleep {
    /// The entry that node heartbeats name. It has the current term.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.last
    }

    /// The nodes that need a node heartbeat for this group.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().map(|peer| peer.node)
    }

    /// The ticks since the sleep began.
    #[must_use]
    pub fn ticks(&self) -> u32 {
        self.ticks
    }

    /// Whether a peer is silent, so that the replica needs the next tick itself.
    #[must_use]
    pub fn is_over(&self) -> bool {
        // Planted bug: a sleeping replica does not notice that the heartbeats of a node have stopped.
        self.peers.iter().any(|peer| peer.silent_ticks >= SILENT_TICKS_MAX) && !planted("SleepThroughSilence")
    }

    /// Counts a tick on behalf of the sleeping replica.
    pub fn tick(&mut self) {
        self.ticks = self.ticks.saturating_add(1);
        for peer in &mut self.peers {
            peer.silent_ticks += 1;
        }
    }

    /// Handles a node heartbeat on behalf of the sleeping replica.
    pub fn hear(&mut self, from: NodeId, last: EntryId) {
        if last == self.last
            && let Some(peer) = self.peers.iter_mut().find(|peer| peer.node == from)
        {
            peer.silent_ticks = 0;
        }
    }
}

impl Raft {
    /// Returns a sleep if this replica needs no ticks. The owner must pass it to [`Raft::wake`] before the next input.
    #[must_use]
    pub fn sleep(&self) -> Option<Sleep> {
        let peers: Vec<Peer> = match &self.role {
            Role::Leader(leading) if self.is_idle(leading) => leading
                .peers
                .iter()
                .map(|(node, peer)| Peer { node: *node, silent_ticks: peer.silent_ticks })
                .collect(),
            Role::Follower(following) if following.is_leader_asleep => {
                vec![Peer { node: following.leader?, silent_ticks: following.silent_ticks }]
            }
            _ => return None,
        };
        let last = self.log.last();
        let is_settled = self.applied == last.index
            && self.synced.index == last.index
            && self.syncing.is_none()
            && self.grace_ticks == 0
            && self.health == Health::GOOD
            && !self.is_in_doubt()
            && peers.iter().all(|peer| peer.silent_ticks <= NODE_HEARTBEAT_TICKS);
        is_settled.then_some(Sleep { last, peers, ticks: 0 })
    }

    /// Ends a sleep at this Unix time in milliseconds.
    pub fn wake(&mut self, sleep: &Sleep, time_ms: u64) {
        self.time_ms = time_ms;
        self.timing.skip(sleep.ticks);
        let mut silences: Vec<u32> = sleep.peers.iter().map(|peer| peer.silent_ticks).collect();
        silences.sort_unstable();
        // A follower has one peer. A leader has a quorum with half of its peers.
        let silent_ticks = silences.get(silences.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        match &mut self.role {
            Role::Leader(leading) => {
                leading.silent_ticks = silent_ticks;
                for (progress, peer) in leading.peers.values_mut().zip(&sleep.peers) {
                    progress.silent_ticks = peer.silent_ticks;
                }
            }
            Role::Follower(following) => {
                following.silent_ticks = silent_ticks;
                self.timer = self.patience().saturating_sub(silent_ticks);
            }
            Role::Candidate(_) => {}
        }
    }

    pub(super) fn heard_node_heartbeat(&mut self, from: NodeId, last: EntryId) {
        // Followers send these heartbeats too, so one does not prove that its sender leads.
        if from != self.me.node && self.leader() == Some(from) && last.term == self.vote.term {
            let has_all = last == self.log.last();
            self.hear(from).is_leader_asleep = has_all;
        }
    }

    /// Whether a leader has no entry to send, and no change of voters or of the leader to make.
    fn is_idle(&self, leading: &Leading) -> bool {
        let has_all = |peer: &Progress| peer.is_fit() && peer.synced == self.log.last().index;
        leading.idle_ticks >= IDLE_TICKS
            && leading.successor.is_none()
            && !self.desired.is_moving
            && self.desired.target.first() == Some(&self.me.node)
            && self.log.voters().members.len() == leading.peers.len() + 1
            && leading.peers.values().all(has_all)
    }
}

//! A leader decides whether a follower must begin its log again and fetch all records.
//!
//! That costs the follower its records, and a leader with a damaged disk may be unable to replace them.
//!
//! Invariant: a damaged leader resyncs one voter at a time, and only after fresh answers from the other voters.

use slipring_model::NodeId;

use super::leader::{Leading, Progress};
use super::{Effect, Raft, Role, SILENT_TICKS};
use crate::log::Base;
use crate::message::{Health, Message};
use crate::voters::Member;

impl Raft {
    /// Handles a follower that needs entries from before the leader's log.
    pub(super) fn fell_out_of_log(&mut self, follower: Member, effects: &mut Vec<Effect>) {
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(peer) = leading.peers.get_mut(&follower.node) else { return };
        let since = *peer.resync_round.get_or_insert(leading.round + 1);
        if !peer.health.is_whole || !self.spares(follower, since) {
            self.send_restart(follower.node, effects);
        }
    }

    /// Handles a follower whose history has diverged. Its records are no copy of the leader's, so its resync is never postponed.
    pub(super) fn heard_diverged(&mut self, follower: Member, health: Health, effects: &mut Vec<Effect>) {
        let Some(peer) = self.hear_follower(follower, 0) else { return };
        peer.health = Health { is_whole: false, ..health };
        self.send_restart(follower.node, effects);
    }

    /// Whether this leader is unhealthy, and has long postponed a voter's resync. The log of another replica may reach back further.
    pub(super) fn holds_up_resync(&self, leading: &Leading) -> bool {
        let waits = |peer: &Progress| peer.resync_round.is_some() && peer.is_useful();
        !self.health.wants_lead && leading.ticks > 3 * SILENT_TICKS && leading.peers.values().any(waits)
    }

    fn send_restart(&mut self, to: NodeId, effects: &mut Vec<Effect>) {
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(peer) = leading.peers.get_mut(&to) else { return };
        if !self.health.is_whole || !peer.health.has_room {
            return;
        }
        peer.next = self.applied + 1;
        peer.is_streaming = false;
        peer.resync_round = None;
        peer.restart_round = leading.round + 1;
        let (id, totals) = self.applied();
        let voters = self.log.voters_at(id.index).clone();
        self.send(to, Message::Restart(Base { id, totals, voters }), effects);
    }

    /// Whether to postpone the resync of a voter, so that it keeps its records. It has needed a `Restart` since round `since`.
    fn spares(&self, follower: Member, since: u64) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let voters = &self.log.voters().members;
        if !voters.contains(&follower) || !self.is_cut_by_damage && self.health.wants_lead {
            return false;
        }
        let mut others =
            voters.iter().filter(|member| ![self.me, follower].contains(member) && !self.absent.has(member));
        others.any(|member| match leading.peer(member).filter(|peer| peer.silent_ticks < SILENT_TICKS) {
            // A voter that is away may have the entries that this leader cannot read.
            None => self.is_cut_by_damage,
            // An earlier answer proves nothing: the voter may have died since, or a `Restart` may be on its way.
            Some(peer) if peer.health_round < since.max(peer.restart_round) => true,
            Some(peer) => !peer.health.is_whole && peer.health.has_room,
        })
    }
}

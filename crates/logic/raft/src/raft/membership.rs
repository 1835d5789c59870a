//! Membership changes and leadership transfer: a leader changes one voter at a time, and hands over to a better replica.
//!
//! Invariant: the voters change only after the last change and an entry of this term are committed. So the quorums of any two
//! leaders meet. A leader never removes itself: it hands over first.
//! Source: Ongaro (2014), 3.10 and 4.1, and his correction of 2015 for single changes.

use slipring_model::NodeId;

use super::leader::Leading;
use super::{Effect, Raft, Role, SILENT_TICKS};
use crate::log::Body;
use crate::message::Message;
use crate::voters::{Member, Voters};

/// A replica may become a voter or the leader once it lags by fewer than this many bytes of the log.
const CAUGHT_UP_BYTES: u64 = 256 * 1024;
/// Leadership moves to the preferred replica after it has been healthy for this many ticks.
const STEADY_TICKS: u32 = 2 * SILENT_TICKS;

impl Raft {
    /// Whether this replica leads, and another one could lead in its place.
    #[must_use]
    pub fn can_hand_over(&self) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        self.log.voters().members.iter().filter_map(|member| leading.peer(member)).any(|peer| peer.is_fit())
    }

    pub(super) fn steer(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leading) = &self.role else { return };
        if leading.successor.is_some() {
            return;
        }
        let is_settled = self.commit >= leading.first.max(self.log.voters_index());
        let may_change = is_settled && self.health.is_whole && self.desired.epoch >= self.log.voters().epoch;
        if let Some(members) = may_change.then(|| self.next_voters(leading)).flatten() {
            let before = &self.log.voters().members;
            let added = members.iter().filter(|member| !before.contains(member)).count();
            let removed = before.iter().filter(|member| !members.contains(member)).count();
            assert!(added + removed <= 1, "voters change one at a time");
            assert!(members.contains(&self.me), "a leader never removes itself");
            self.append_own(
                self.log.totals(),
                Body::Voters(Voters { members, epoch: self.desired.epoch }),
                effects,
            );
            return self.track_peers();
        }
        let successor = self.successor(leading).or_else(|| self.other_log(leading));
        if let Role::Leader(leading) = &mut self.role {
            leading.successor = successor.map(|node| (node, leading.ticks));
        }
    }

    fn next_voters(&self, leading: &Leading) -> Option<Vec<Member>> {
        let (voters, target) = (self.log.voters(), &self.desired.target);
        let without = |gone: &Member| {
            voters.members.iter().filter(|member| *member != gone).copied().collect::<Vec<_>>()
        };
        let others = || voters.members.iter().filter(|member| **member != self.me);
        if let Some(absent) = others().find(|member| self.absent.has(member)) {
            return Some(without(absent));
        }
        let learner = |node: &NodeId| {
            let peer =
                leading.peers.get(node).filter(|peer| peer.is_useful() && self.has_caught_up(peer.synced))?;
            Some(Member { node: *node, generation: peer.generation? })
        };
        if let Some(member) = target.iter().filter(|node| !voters.has_node(**node)).find_map(learner) {
            return Some(voters.members.iter().copied().chain([member]).collect());
        }
        if !self.has_target() {
            return None;
        }
        let surplus = || others().filter(|member| !target.contains(&member.node));
        if voters.epoch < self.desired.epoch && (self.desired.is_moving || surplus().next().is_some()) {
            return Some(voters.members.clone());
        }
        // A voter that has just died still looks useful, and the smaller group could never elect a leader without it. Only its
        // answer to an entry of this move shows that it runs.
        let answers = |member: &Member| {
            *member == self.me
                || leading
                    .peer(member)
                    .is_some_and(|peer| peer.is_useful() && peer.synced >= self.log.voters_index())
        };
        let keeps_quorum = |members: &Vec<Member>| {
            2 * members.iter().filter(|member| answers(member)).count() > members.len()
        };
        surplus().map(without).find(keeps_quorum)
    }

    fn successor(&self, leading: &Leading) -> Option<NodeId> {
        let (voters, target) = (self.log.voters(), &self.desired.target);
        let is_leaving =
            !target.contains(&self.me.node) && self.has_target() && self.desired.epoch >= voters.epoch;
        let must_go = !self.health.is_whole || is_leaving;
        let peers = voters.members.iter().filter_map(|member| Some((member.node, leading.peer(member)?)));
        let mut peers = peers.filter(|(_, peer)| peer.is_useful() && self.has_caught_up(peer.synced));
        if !must_go && self.health.wants_lead {
            let preferred =
                peers.find(|(node, peer)| target.first() == Some(node) && peer.fit_ticks >= STEADY_TICKS);
            return preferred.map(|(node, _)| node);
        }
        // A successor outside of the target would have to hand over again.
        let may_follow = |node: &NodeId| target.contains(node) || !is_leaving || !self.health.wants_lead;
        let peers = peers
            .filter(|(node, peer)| peer.is_fit() && may_follow(node) || must_go && target.contains(node));
        let best = peers
            .max_by_key(|(node, peer)| (peer.is_fit(), target.contains(node), target.first() == Some(node)));
        best.map(|(node, _)| node)
    }

    /// A voter whose log may contain the entries that this leader cannot send. It needs no records to pass them on.
    fn other_log(&self, leading: &Leading) -> Option<NodeId> {
        if !self.holds_up_resync(leading) {
            return None;
        }
        let has_log = |member: &&Member| {
            leading
                .peer(member)
                .is_some_and(|peer| peer.silent_ticks == 0 && peer.synced == self.log.last().index)
        };
        self.log.voters().members.iter().find(has_log).map(|member| member.node)
    }

    pub(super) fn ask_successor(&mut self, effects: &mut Vec<Effect>) {
        let last = self.log.last().index;
        let Role::Leader(leading) = &mut self.role else { return };
        let Some((node, since)) = leading.successor else { return };
        let peer = leading.peers.get_mut(&node);
        let (waited, commit_ticks) = (leading.ticks - since, self.timing.commit_ticks());
        // The successor may remove this replica before it hears of another commit, so its clients would get no outcome. But some
        // entries have no quorum until a new term begins.
        let has_outcomes = self.applied == last || self.applied == self.commit && waited > 2 + commit_ticks;
        if waited > SILENT_TICKS / 2 + 2 * commit_ticks {
            // The next attempt waits for its next answer, so requests run in between.
            peer.into_iter().for_each(|peer| (peer.fit_ticks, peer.silent_ticks) = (0, SILENT_TICKS));
            leading.successor = None;
        } else if peer.is_some_and(|peer| peer.synced == last) && has_outcomes && !leading.has_asked_successor
        {
            leading.has_asked_successor = true;
            self.give_up_lease(effects);
            self.send(node, Message::TakeOver, effects);
        }
    }

    fn has_target(&self) -> bool {
        !self.desired.target.is_empty()
            && self.desired.target.iter().all(|node| self.log.voters().has_node(*node))
    }

    fn has_caught_up(&self, synced: u64) -> bool {
        synced >= self.log.base().index && self.log.bytes_between(synced, self.commit) < CAUGHT_UP_BYTES
    }
}

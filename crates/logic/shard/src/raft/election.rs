//! Elections. A trial comes first, and only a replica that would win raises the term.
//!
//! Source: Ongaro (2014), 3.4 and 9.6.

use slipring_model::NodeId;

use super::follower::Following;
use super::{Effect, Raft, Role, SILENT_TICKS, Vote};
use crate::log::EntryId;
use crate::message::Message;
use crate::voters::Member;

impl Raft {
    pub(super) fn ticked(&mut self, effects: &mut Vec<Effect>) {
        let is_excused = self.excused_ticks > 0 && self.leader().is_some();
        self.excused_ticks = self.excused_ticks.saturating_sub(1);
        if let Role::Leader(_) = self.role {
            return self.tick_leader(is_excused);
        }
        if is_excused {
            return;
        }
        self.timer = self.timer.saturating_sub(1);
        if let Role::Follower(following) = &mut self.role {
            following.silent_ticks = following.silent_ticks.saturating_add(1);
            // The last ticks are left out, because those of other followers come a little earlier.
            following.leader = following.leader.filter(|_| following.silent_ticks < SILENT_TICKS - 1);
        }
        if self.timer == 0 && self.is_voter() {
            self.campaign(true, effects);
        }
    }

    /// A process that is killed closes its connections, so the election need not wait for the timer.
    pub(super) fn disconnected(&mut self, node: NodeId) {
        if let Role::Follower(following) = &mut self.role
            && following.leader.take_if(|leader| *leader == node).is_some()
        {
            self.timer = self.draw(1, 3) + self.reluctance();
        }
    }

    /// The ticks that a follower waits for its leader.
    pub(super) fn patience(&mut self) -> u32 {
        self.draw(SILENT_TICKS, SILENT_TICKS / 2) + self.reluctance()
    }

    /// Lets fitter replicas try first.
    fn reluctance(&self) -> u32 {
        if self.health.is_whole { 3 * u32::from(!self.health.wants_lead) } else { SILENT_TICKS }
    }

    pub(super) fn campaign(&mut self, is_trial: bool, effects: &mut Vec<Effect>) {
        if is_trial {
            self.timer = self.draw(2, 4) + self.reluctance();
        } else {
            self.vote = Vote { term: self.vote.term + 1, candidate: Some(self.me) };
            effects.push(Effect::SaveVote);
            // The votes must reach their disks first, which may be slow.
            self.timer = self.patience();
        }
        self.role = Role::Candidate { is_trial, granted: Vec::new() };
        for member in self.log.voters().members.iter().filter(|member| member.node != self.me.node) {
            self.send(member.node, Message::Vote { last: self.log.last(), is_trial }, effects);
        }
    }

    pub(super) fn asked_for_vote(
        &mut self,
        candidate: Member,
        last: EntryId,
        is_trial: bool,
        effects: &mut Vec<Effect>,
    ) {
        let is_free = match is_trial {
            true => self.leader().is_none_or(|leader| leader == candidate.node),
            false => self.vote.candidate.is_none_or(|chosen| chosen == candidate) && self.leader().is_none(),
        };
        let is_granted = is_free && last >= self.log.last();
        if is_granted && !is_trial {
            self.vote.candidate = Some(candidate);
            effects.push(Effect::SaveVote);
            self.timer = self.patience();
            self.role = Role::Follower(Following::owing_vote(candidate.node));
            return;
        }
        // If two trials cross, only one goes on. Otherwise they would split the votes.
        let is_better = (last, candidate) > (self.log.last(), self.me);
        if is_granted && is_better && matches!(self.role, Role::Candidate { is_trial: true, .. }) {
            self.step_down();
        }
        self.send(candidate.node, Message::Voted { is_granted, is_trial }, effects);
    }

    pub(super) fn voted(&mut self, voter: Member, is_granted: bool, was_trial: bool) {
        if let Role::Candidate { is_trial, granted } = &mut self.role
            && is_granted
            && *is_trial == was_trial
            && !granted.contains(&voter)
        {
            granted.push(voter);
        }
    }

    pub(super) fn count_votes(&mut self, effects: &mut Vec<Effect>) {
        let Role::Candidate { is_trial, granted } = &self.role else { return };
        let agrees = |member: &Member| *member == self.me || granted.contains(member);
        if !self.log.voters().is_quorum(agrees) {
            return;
        }
        if *is_trial {
            self.campaign(false, effects);
        } else if self.synced.vote == Some(self.vote) {
            self.begin_to_lead(effects);
        }
    }
}

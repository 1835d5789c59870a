//! Elections. A pre-vote comes first, so only a replica that would win raises the term.
//!
//! Source: Ongaro (2014), 3.4 and 9.6.

use slipring_model::{NodeId, planted};

use super::follower::Following;
use super::{Effect, Raft, Role, SILENT_TICKS, Vote};
use crate::log::EntryId;
use crate::message::Message;
use crate::voters::Member;

/// The answers that a candidate has collected.
pub(super) struct Candidacy {
    /// The replicas that have granted the current pre-vote. `None` outside of a pre-vote.
    pre_votes: Option<Vec<Member>>,
    /// The replicas that have voted for the candidate, if it stands in this term. Late votes still count during its next pre-vote.
    votes: Option<Vec<Member>>,
}

impl Raft {
    pub(super) fn ticked(&mut self, effects: &mut Vec<Effect>) {
        self.timing.tick();
        let is_in_grace = self.grace_ticks > 0 && self.leader().is_some();
        self.grace_ticks = self.grace_ticks.saturating_sub(1);
        if let Role::Leader(_) = self.role {
            return self.tick_leader(is_in_grace, effects);
        }
        if is_in_grace {
            return;
        }
        self.timer = self.timer.saturating_sub(1);
        if let Role::Follower(following) = &mut self.role {
            following.silent_ticks = following.silent_ticks.saturating_add(1);
            // Forget the leader one tick early, because the timers of other followers may fire slightly before this one.
            following.leader =
                following.leader.filter(|_| following.silent_ticks < self.timing.election_ticks() - 1);
        }
        if self.timer == 0 && self.may_campaign() && !self.is_storing_vote() {
            self.begin_pre_vote(effects);
        }
    }

    /// A process that is killed closes its connections, so the election need not wait for the timer.
    pub(super) fn disconnected(&mut self, node: NodeId) {
        if let Role::Leader(leading) = &mut self.role {
            // That follower has forgotten its leader, and a node heartbeat would not remind it.
            leading.idle_ticks = 0;
        }
        if let Role::Follower(following) = &mut self.role
            && following.leader.take_if(|leader| *leader == node).is_some()
        {
            self.timer = self.draw(1, 3) + self.reluctance();
        }
    }

    /// A randomized election timeout, in ticks.
    pub(super) fn patience(&mut self) -> u32 {
        let ticks = self.timing.election_ticks();
        self.draw(ticks, ticks / 2) + self.reluctance()
    }

    /// Extra ticks before an unhealthy replica campaigns, so that healthier replicas try first.
    fn reluctance(&self) -> u32 {
        if self.health.is_whole { 3 * u32::from(!self.health.wants_lead) } else { SILENT_TICKS }
    }

    /// Whether this replica's vote still waits for its sync. Another election would only make that sync useless.
    pub(super) fn is_storing_vote(&self) -> bool {
        // Planted bug: an election ends after a fixed time, even while its votes are on their way to the disks.
        self.vote.candidate.is_some()
            && self.synced.vote.is_some_and(|synced| synced != self.vote)
            && !planted("FixedElectionTimeout")
    }

    /// A candidate needs its own vote.
    pub(super) fn may_campaign(&self) -> bool {
        self.is_voter() && !self.is_in_doubt() && !self.is_bound_by_promise()
    }

    fn begin_pre_vote(&mut self, effects: &mut Vec<Effect>) {
        self.timer = self.draw(2, 4) + self.reluctance();
        let votes = match &mut self.role {
            Role::Candidate(candidacy) if !planted("FixedElectionTimeout") => candidacy.votes.take(),
            _ => None,
        };
        self.role = Role::Candidate(Candidacy { pre_votes: Some(Vec::new()), votes });
        self.ask_for_votes(true, effects);
    }

    pub(super) fn campaign(&mut self, effects: &mut Vec<Effect>) {
        self.set_vote(Vote { term: self.next_term(), candidate: Some(self.me) }, effects);
        self.timer = self.patience();
        self.role = Role::Candidate(Candidacy { pre_votes: None, votes: Some(Vec::new()) });
        self.ask_for_votes(false, effects);
    }

    /// Leads a new group without an election, before any other input but its desired voters and its health.
    ///
    /// The group comes from the split of a group that this replica has led in the same term, and all its voters begin with the same
    /// log and that term. So no other replica can claim the term. The owner must call this only when it creates the log.
    pub fn inherit_lead(&mut self, effects: &mut Vec<Effect>) {
        assert_eq!(self.log.last().term, self.vote.term, "the log ends with the split");
        self.set_vote(Vote { candidate: Some(self.me), ..self.vote }, effects);
        self.begin_to_lead(effects);
    }

    /// A term is at least the Unix second of its election.
    ///
    /// A voter with a restored disk has forgotten terms. If terms were only counted, it could help to repeat one, so that two entries
    /// had one id. And a replica that was away could win with a forgotten term, and replace the writes since the restore.
    fn next_term(&self) -> u64 {
        // Planted bug: a term is always the last one plus one, so a voter with a restored disk helps to repeat terms.
        let second = if planted("RepeatTerms") { 0 } else { self.time_ms / 1000 };
        second.max(self.vote.term + 1)
    }

    fn ask_for_votes(&self, is_pre_vote: bool, effects: &mut Vec<Effect>) {
        for member in self.log.voters().members.iter().filter(|member| member.node != self.me.node) {
            self.send(member.node, Message::Vote { last: self.log.last(), is_pre_vote }, effects);
        }
    }

    pub(super) fn asked_for_vote(
        &mut self,
        candidate: Member,
        last: EntryId,
        is_pre_vote: bool,
        effects: &mut Vec<Effect>,
    ) {
        let is_free = match is_pre_vote {
            true => self.leader().is_none_or(|leader| leader == candidate.node) && !self.is_storing_vote(),
            false => self.vote.candidate.is_none_or(|chosen| chosen == candidate) && self.leader().is_none(),
        };
        let is_granted = is_free && last >= self.vote_floor() && !self.is_bound_by_promise();
        if is_granted && !is_pre_vote {
            if self.vote.candidate.is_none() {
                self.set_vote(Vote { candidate: Some(candidate), ..self.vote }, effects);
            }
            self.timer = self.patience();
            self.role = Role::Follower(Following::owing_vote(candidate.node));
            return;
        }
        // If two pre-votes overlap, only one candidate continues. Otherwise they would split the votes.
        let is_better = (last, candidate) > (self.log.last(), self.me);
        if is_granted
            && is_better
            && matches!(self.role, Role::Candidate(Candidacy { pre_votes: Some(_), .. }))
        {
            self.step_down();
            // An immediate second pre-vote would count the late answers to this one.
            self.timer = self.timer.max(self.timing.election_ticks() / 2 + self.timing.commit_ticks());
        }
        self.send(candidate.node, Message::Voted { is_granted, is_pre_vote }, effects);
    }

    pub(super) fn voted(&mut self, voter: Member, is_granted: bool, was_pre_vote: bool) {
        let Role::Candidate(candidacy) = &mut self.role else { return };
        let votes = if was_pre_vote { &mut candidacy.pre_votes } else { &mut candidacy.votes };
        if let Some(votes) = votes
            && is_granted
            && !votes.contains(&voter)
        {
            votes.push(voter);
        }
    }

    pub(super) fn count_votes(&mut self, effects: &mut Vec<Effect>) {
        let Role::Candidate(candidacy) = &self.role else { return };
        let is_quorum = |votes: &Vec<Member>| {
            self.log.voters().is_quorum(|member| *member == self.me || votes.contains(member))
        };
        if candidacy.votes.as_ref().is_some_and(is_quorum) {
            if self.synced.vote == Some(self.vote) {
                self.begin_to_lead(effects);
            }
        } else if candidacy.pre_votes.as_ref().is_some_and(is_quorum) {
            self.campaign(effects);
        }
    }
}

//! A follower: it copies the log of its leader, and answers once for all messages that have arrived together.

use slipring_model::NodeId;

use super::{Effect, Raft, Role};
use crate::log::{Base, Entry, EntryId};
use crate::message::Message;

/// The state of a follower within one term.
#[derive(Default)]
pub(super) struct Following {
    pub(super) leader: Option<NodeId>,
    pub(super) silent_ticks: u32,
    /// The log equals the leader's up to here.
    matched: u64,
    round: u64,
    /// The synced index in the last answer.
    told: u64,
    /// Whether an answer is due even without more synced entries.
    must_answer: bool,
    /// The index that the leader should try, if the last entries did not fit.
    refusal: Option<u64>,
    /// The candidate that gets this replica's vote once it is on disk.
    candidate: Option<NodeId>,
}

impl Following {
    pub(super) fn owing_vote(candidate: NodeId) -> Self {
        Self { candidate: Some(candidate), ..Self::default() }
    }
}

impl Raft {
    pub(super) fn appended(
        &mut self,
        from: NodeId,
        (previous, entries): (EntryId, Vec<Entry>),
        (commit, round): (u64, u64),
        effects: &mut Vec<Effect>,
    ) {
        let is_in_order = entries
            .iter()
            .zip(1..)
            .all(|(entry, nth)| previous.index.checked_add(nth) == Some(entry.id.index));
        if !is_in_order || matches!(self.role, Role::Leader(_)) {
            return;
        }
        // All logs agree on committed entries.
        let fits = previous.index <= self.commit || self.log.has(previous);
        let last = self.log.last().index;
        let refusal = (!fits).then_some(if previous.index > last { last } else { self.commit });
        let end = previous.index + entries.len() as u64;
        if fits {
            entries.into_iter().for_each(|entry| self.store(entry, effects));
            self.commit = self.commit.max(commit.min(end));
        }
        let following = self.hear(from);
        following.must_answer |= round > following.round || following.refusal.is_some() || !fits;
        following.round = following.round.max(round);
        following.refusal = refusal;
        following.matched = following.matched.max(if fits { end } else { 0 });
    }

    pub(super) fn told_to_restart(&mut self, from: NodeId, base: Base, effects: &mut Vec<Effect>) {
        if matches!(self.role, Role::Leader(_)) {
            return;
        }
        let index = base.id.index;
        if index > self.commit && !self.log.has(base.id) {
            self.restart(base, effects);
        }
        let following = self.hear(from);
        (following.matched, following.refusal, following.must_answer) =
            (following.matched.max(index), None, true);
    }

    pub(super) fn answer_leader(&mut self, effects: &mut Vec<Effect>) {
        let (synced, is_vote_synced) = (self.synced_index(), self.synced.vote == Some(self.vote));
        let Role::Follower(following) = &mut self.role else { return };
        let candidate = following.candidate.take_if(|_| is_vote_synced);
        let synced = synced.min(following.matched);
        let leader = following.leader.filter(|_| following.must_answer || synced > following.told);
        let (refusal, round) = (following.refusal, following.round);
        let index = refusal.unwrap_or(following.matched);
        if let Some(leader) = leader {
            (following.told, following.must_answer) = (synced, false);
            let (is_accepted, health) = (refusal.is_none(), self.health);
            self.send(leader, Message::Appended { is_accepted, index, synced, round, health }, effects);
        }
        if let Some(candidate) = candidate {
            self.send(candidate, Message::Voted { is_granted: true, is_trial: false }, effects);
        }
    }

    fn store(&mut self, entry: Entry, effects: &mut Vec<Effect>) {
        let (index, last) = (entry.id.index, self.log.last().index);
        if index <= self.commit || self.log.has(entry.id) {
            return;
        }
        if index <= last {
            self.log.truncate(index);
            self.forget_synced(index - 1);
            effects.push(Effect::Remove(index..=last));
        }
        self.log.push(&entry);
        effects.push(Effect::Save(entry));
    }

    /// Notes a message of the leader.
    fn hear(&mut self, leader: NodeId) -> &mut Following {
        self.timer = self.patience();
        if !matches!(self.role, Role::Follower(_)) {
            self.role = Role::Follower(Following::default());
        }
        let Role::Follower(following) = &mut self.role else { unreachable!("the role was just set") };
        (following.leader, following.silent_ticks, following.candidate) = (Some(leader), 0, None);
        following
    }
}

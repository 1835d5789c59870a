//! A follower: it copies the log of its leader, and answers once for all messages that have arrived together.

use slipring_model::{NodeId, planted};

use super::{Effect, Raft, Role};
use crate::log::{Base, Entry, EntryId};
use crate::message::Message;

/// The state of a follower within one term.
#[derive(Default)]
pub(super) struct Following {
    pub(super) leader: Option<NodeId>,
    pub(super) silent_ticks: u32,
    /// Whether the last sign of the leader was a node heartbeat that names the end of this log.
    pub(super) is_leader_asleep: bool,
    /// The log equals the leader's up to here.
    matched: u64,
    round: u64,
    /// The synced index in the last answer.
    told: u64,
    /// Whether an answer is due even without more synced entries.
    must_answer: bool,
    /// The index after which the leader should retry, if the last `Append` was rejected.
    refusal: Option<u64>,
    /// The candidate that gets this replica's vote once it is on disk.
    candidate: Option<NodeId>,
    /// Whether the operator was told that this leader has another history.
    has_reported_divergence: bool,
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
        let ids = || std::iter::once(previous).chain(entries.iter().map(|entry| entry.id));
        let is_in_order = ids()
            .is_sorted_by(|one, next| one.index.checked_add(1) == Some(next.index) && one.term <= next.term);
        if !is_in_order || ids().any(|id| id.term > self.vote.term) || matches!(self.role, Role::Leader(_)) {
            return;
        }
        if ids().any(|id| self.contradicts_committed(id)) {
            return self.diverged(from, round, effects);
        }
        // A committed entry may be compacted. If it differed from the leader's, so does a later entry, at the latest the first of
        // this term.
        let fits = previous.index <= self.commit || self.log.has(previous);
        let last = self.log.last().index;
        let refusal = (!fits).then_some(if previous.index > last { last } else { self.commit });
        let end = previous.index + entries.len() as u64;
        if fits {
            entries.into_iter().for_each(|entry| self.store(entry, effects));
            self.commit_up_to(commit.min(end));
        }
        let following = self.hear(from);
        following.must_answer |= round > following.round || following.refusal.is_some() || !fits;
        following.round = following.round.max(round);
        following.refusal = refusal;
        following.matched = following.matched.max(if fits { end } else { 0 });
    }

    pub(super) fn told_to_restart(&mut self, from: NodeId, base: Base, effects: &mut Vec<Effect>) {
        if base.id.term > self.vote.term || matches!(self.role, Role::Leader(_)) {
            return;
        }
        let index = base.id.index;
        if index > self.commit && !self.log.has(base.id) || self.contradicts_committed(base.id) {
            self.restart(base, effects);
        }
        let following = self.hear(from);
        (following.matched, following.refusal, following.must_answer) =
            (following.matched.max(index), None, true);
    }

    pub(super) fn heard_heartbeat(&mut self, from: NodeId, round: u64, effects: &mut Vec<Effect>) {
        if !matches!(self.role, Role::Leader(_)) {
            self.hear(from);
            self.send(from, Message::Alive { round }, effects);
        }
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
            self.send(candidate, Message::Voted { is_granted: true, is_pre_vote: false }, effects);
        }
    }

    /// Whether this replica has committed another entry in the place of one of the leader's. Raft excludes that, unless a voter
    /// has forgotten entries because its disk was restored.
    fn contradicts_committed(&self, id: EntryId) -> bool {
        // Planted bug: a follower assumes that its committed entries equal the leader's.
        id.index <= self.commit && self.log.conflicts_with(id) && !planted("TrustCommittedEntries")
    }

    /// Acknowledges nothing, and asks for a `Restart` at most once per round.
    fn diverged(&mut self, leader: NodeId, round: u64, effects: &mut Vec<Effect>) {
        let following = self.hear(leader);
        if !following.has_reported_divergence {
            following.has_reported_divergence = true;
            effects.push(Effect::ReportDivergence);
        }
        let is_new_round = round > following.round;
        following.round = following.round.max(round);
        if is_new_round {
            self.send(leader, Message::Diverged(self.health), effects);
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
    pub(super) fn hear(&mut self, leader: NodeId) -> &mut Following {
        self.timer = self.patience();
        if !matches!(self.role, Role::Follower(_)) {
            self.role = Role::Follower(Following::default());
        }
        let Role::Follower(following) = &mut self.role else { unreachable!("the role was just set") };
        if following.leader.is_some() {
            self.timing.note_delay(following.silent_ticks);
        }
        (following.leader, following.silent_ticks, following.candidate) = (Some(leader), 0, None);
        following.is_leader_asleep = false;
        following
    }
}

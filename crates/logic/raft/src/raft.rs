//! One replica of a group: its term, its log and its role.
//!
//! The owner passes inputs to [`Raft::handle`], and calls [`Raft::flush`] after the last one. It stores effects in their order,
//! syncs when [`Raft::begin_sync`] says so, and applies committed entries.
//!
//! Invariant: a vote or an entry counts only once it is on disk. Safety depends on no clock while disks keep what they have synced.
//! Only reads under a `lease` do.

mod doubt;
mod election;
mod follower;
mod leader;
mod lease;
mod membership;
mod resync;
mod sleep;
mod timing;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Moment, NodeId, planted};

use crate::log::{Base, Body, Entry, EntryId, Log, Totals};
use crate::message::{Envelope, Health, Message};
use crate::notes::Notes;
use crate::voters::{Absent, Member, Voters};
use doubt::Doubt;
pub use doubt::PolledLog;
use election::Candidacy;
use follower::Following;
use leader::Leading;
pub use sleep::{NODE_HEARTBEAT_TICKS, Sleep};
use timing::Timing;

/// A follower begins an election after this many ticks without its leader, plus up to half as many. A leader steps down after this
/// many ticks without a quorum. `Timing` extends both.
const SILENT_TICKS: u32 = 10;
/// If entries may be lost, revisions continue at the Unix time in milliseconds multiplied by this number. No shard makes this many
/// changes in a millisecond, so no fencing token is issued twice.
const REVISIONS_PER_MS: u64 = 1000;

/// The term of a replica, and its vote in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The term.
    pub term: u64,
    /// The candidate that has the vote.
    pub candidate: Option<Member>,
}

/// The target configuration of a group, as the cluster layout sets it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredVoters {
    /// The nodes that should vote. The first one should lead.
    pub target: Vec<NodeId>,
    /// The layout epoch in which this target was set.
    pub epoch: u64,
    /// Whether a move is under way, which waits for a configuration with this epoch.
    pub is_moving: bool,
    /// The nodes that the operator has declared lost.
    pub lost: BTreeSet<NodeId>,
}

/// An event for the machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// The interval of heartbeats has passed.
    Ticked {
        /// The Unix time in milliseconds.
        time_ms: u64,
    },
    /// A message has arrived.
    Received(NodeId, Envelope),
    /// The heartbeat of a node says that its replica [sleeps](Sleep) after this entry.
    HeardSleeping(NodeId, EntryId),
    /// The connection to a node has ended.
    Disconnected(NodeId),
    /// The sync that [`Raft::begin_sync`] has asked for is complete.
    Synced,
    /// The layout has changed.
    Configured(DesiredVoters),
    /// The health of this replica has changed.
    Examined(Health),
    /// This node may not take part for now.
    Suspended,
    /// These nodes have answered a poll of a replica that [is in doubt](Raft::is_in_doubt).
    Polled(Vec<PolledLog>),
    /// The [pause of commit notices](Raft::are_commit_notices_paused) is over.
    NoticePauseEnded,
}

/// A task for the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a message. If there are indices, first add their entries to it.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        envelope: Envelope,
        /// The entries of an `Append`.
        entries: Option<RangeInclusive<u64>>,
    },
    /// Store [`Raft::vote`].
    SaveVote,
    /// Store an entry.
    Save(Entry),
    /// Remove entries.
    Remove(RangeInclusive<u64>),
    /// Tell the operator that the leader lacks an entry that this replica has committed.
    ReportDivergence,
    /// The log restarts after the entry that now counts as applied. The stored records no longer match the log.
    Restart {
        /// Remove all entries up to this index.
        last: u64,
    },
}

enum Role {
    Follower(Following),
    Candidate(Candidacy),
    Leader(Leading),
}

/// The part of the state that is on disk.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Durable {
    vote: Option<Vote>,
    index: u64,
    /// The index of the latest change of voters.
    voters_index: u64,
}

/// The machine of one replica.
pub struct Raft {
    me: Member,
    vote: Vote,
    log: Log,
    commit: u64,
    applied: u64,
    role: Role,
    synced: Durable,
    /// The state that the sync under way covers.
    syncing: Option<Durable>,
    /// The ticks until the next election.
    timer: u32,
    timing: Timing,
    /// The remaining ticks during which silence does not count towards the election timeout.
    grace_ticks: u32,
    /// Whether the log begins at its base because an earlier entry is damaged.
    is_cut_by_damage: bool,
    doubt: Option<Doubt>,
    led_term: Option<u64>,
    desired: DesiredVoters,
    absent: Absent,
    health: Health,
    time_ms: u64,
    uptime: Moment,
    /// The uptime before which this replica casts no vote, because of a lease promise.
    promised_until: Moment,
    random: u64,
}

impl Raft {
    /// Creates a replica from its stored state. None of it counts as synced: after a process crash, it may be only in the page cache.
    #[must_use]
    pub fn new(me: Member, (vote, log, applied): (Vote, Log, u64), seed: u64) -> Self {
        let mut raft = Self {
            me,
            vote,
            log,
            commit: applied,
            applied,
            role: Role::Follower(Following::default()),
            synced: Durable { vote: None, index: 0, voters_index: 0 },
            syncing: None,
            timer: 0,
            timing: Timing::default(),
            grace_ticks: 0,
            is_cut_by_damage: false,
            doubt: None,
            led_term: None,
            desired: DesiredVoters::default(),
            absent: Absent::default(),
            health: Health::default(),
            time_ms: 0,
            uptime: Moment::default(),
            promised_until: Moment::default(),
            random: seed,
        };
        raft.absent.generations.insert(me.node, me.generation);
        // A pre-vote disturbs no leader, so the first pre-vote need not wait long.
        let is_first = raft.log.voters().members.first() == Some(&me);
        raft.timer = if is_first { 0 } else { raft.draw(3, 4) };
        raft
    }

    /// Applies one input. Never blocks, never fails, never reads a clock.
    pub fn handle(&mut self, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Ticked { time_ms } => {
                self.time_ms = time_ms;
                self.ticked(effects);
            }
            Input::Received(from, envelope) => self.received(from, envelope, effects),
            Input::HeardSleeping(from, last) => self.heard_node_heartbeat(from, last),
            Input::Disconnected(node) => self.disconnected(node),
            Input::Synced => self.end_sync(),
            Input::Configured(desired) => {
                self.absent.lost.clone_from(&desired.lost);
                self.desired = desired;
                self.track_peers();
            }
            Input::Examined(health) => self.health = health,
            Input::Suspended => self.step_down(),
            Input::NoticePauseEnded => self.resume_commit_notices(),
            Input::Polled(answers) => self.polled(&answers),
        }
        self.settle_doubt();
        self.assert_invariants();
    }

    /// Counts the votes and acknowledgements received so far, and sends the messages that are due.
    pub fn flush(&mut self, effects: &mut Vec<Effect>) {
        self.count_votes(effects);
        self.answer_leader(effects);
        self.count_answers();
        self.steer(effects);
        self.replicate(effects);
        self.ask_successor(effects);
        self.assert_invariants();
    }

    /// Whether the owner must begin a sync now. It must have stored all effects.
    pub fn begin_sync(&mut self) -> bool {
        let now = Durable {
            vote: Some(self.vote),
            index: self.log.last().index,
            voters_index: self.log.voters_index(),
        };
        let is_due = self.syncing.is_none() && self.synced != now;
        if is_due {
            self.syncing = Some(now);
            self.timing.begin_sync();
        }
        is_due
    }

    /// Appends changes to the log of a leader. Returns the id of their entry.
    ///
    /// # Panics
    /// This replica does not lead.
    pub fn propose(
        &mut self,
        totals: Totals,
        (changes, notes): (Bytes, Notes),
        effects: &mut Vec<Effect>,
    ) -> EntryId {
        self.append_own(totals, Body::Changes { changes, notes }, effects)
    }

    /// Notes, before the first input, that the entries up to an index were committed before the start.
    pub fn restore_commit(&mut self, index: u64) {
        self.commit_up_to(index);
    }

    /// Notes that the owner has applied the next committed entry.
    pub fn note_applied(&mut self) {
        assert!(self.applied < self.commit, "only committed entries are applied");
        self.applied += 1;
    }

    /// Suspends the election timeout for `ticks`, because the replicas may need that long for a large entry and send nothing meanwhile.
    pub fn extend_election_timeout(&mut self, ticks: u32) {
        self.grace_ticks = self.grace_ticks.max(ticks);
    }

    /// Forgets the entries up to an index, as far as they are applied.
    pub fn compact(&mut self, index: u64) {
        self.log.compact(index.min(self.applied));
        self.is_cut_by_damage = false;
    }

    /// As [`Raft::compact`], for entries that cannot be read.
    pub fn skip_damage(&mut self, index: u64) {
        self.compact(index);
        self.is_cut_by_damage = true;
    }

    /// Whether the voters that this replica knows have lost their majority for good. Only a survey of all replicas can tell whether
    /// the group has.
    #[must_use]
    pub fn is_stranded(&self) -> bool {
        self.log.voters().are_stranded(&self.absent)
    }

    /// Counts the whole log as committed, as the first step of [`Raft::take_over_alone`].
    pub fn commit_alone(&mut self) {
        self.step_down();
        self.commit = self.log.last().index;
    }

    /// Makes this replica the only voter of a stranded group. Its log restarts after `beyond`, so all other replicas must resync.
    pub fn take_over_alone(&mut self, beyond: EntryId, revision: u64, effects: &mut Vec<Effect>) {
        let id = EntryId {
            term: beyond.term.max(self.vote.term) + 1,
            index: beyond.index.max(self.log.last().index) + 1,
        };
        let totals = self.log.totals();
        let revision = (totals.revision.max(revision) + 1).max(self.time_ms.saturating_mul(REVISIONS_PER_MS));
        self.enter_term(id.term, effects);
        let voters = Voters { members: vec![self.me], epoch: self.desired.epoch };
        self.restart(Base { id, totals: Totals { revision, ..totals }, voters }, effects);
        self.settle_doubt();
        self.timer = 0;
    }

    /// The id of this replica.
    #[must_use]
    pub fn me(&self) -> Member {
        self.me
    }

    /// The current term and vote.
    #[must_use]
    pub fn vote(&self) -> Vote {
        self.vote
    }

    /// The in-memory index of the log.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The commit index.
    #[must_use]
    pub fn commit(&self) -> u64 {
        self.commit
    }

    /// The last applied entry, and the totals after it.
    #[must_use]
    #[inline]
    pub fn applied(&self) -> (EntryId, Totals) {
        self.log.at(self.applied).expect("the base is applied")
    }

    /// The current leader, which may be this node.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(following) => following.leader,
            Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.me.node),
        }
    }

    /// Whether this replica is a voter.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.log.voters().members.contains(&self.me)
    }

    /// Whether this replica is the only voter.
    #[must_use]
    #[inline]
    pub fn is_only_voter(&self) -> bool {
        self.log.voters().members == [self.me]
    }

    /// A message that only keeps its receivers from starting an election. The owner sends it while it is too busy to run the machine.
    #[must_use]
    pub fn keepalive(&self) -> Option<(Vec<NodeId>, Envelope)> {
        let leader = self.leader()?;
        if leader != self.me.node {
            return Some((vec![leader], self.envelope(Message::Alive { round: 0 })));
        }
        Some((self.followers().collect(), self.envelope(Message::Heartbeat { round: 0 })))
    }

    fn assert_invariants(&self) {
        let last = self.log.last();
        assert!(self.log.base().index <= self.applied, "only applied entries leave the log");
        assert!(self.applied <= self.commit, "only committed entries are applied");
        assert!(self.commit <= last.index, "the log contains every committed entry");
        assert!(self.synced.index <= last.index, "a removed entry does not count as synced");
        if let Role::Leader(_) = self.role {
            assert_eq!(self.vote.candidate, Some(self.me), "a leader has its own vote");
            assert!(!self.is_in_doubt(), "a leader has every committed entry");
            assert_eq!(last.term, self.vote.term, "the log of a leader ends in its term");
        }
    }

    fn received(
        &mut self,
        from: NodeId,
        Envelope { term, generation, message }: Envelope,
        effects: &mut Vec<Effect>,
    ) {
        let known = self.absent.generations.entry(from).or_insert(generation);
        if generation < *known || from == self.me.node || self.absent.lost.contains(&from) {
            return;
        }
        *known = generation;
        if term > self.vote.term {
            self.enter_term(term, effects);
        }
        let sender = Member { node: from, generation };
        match message {
            // Any answer tells the sender the newer term.
            Message::Vote { .. }
            | Message::Append { .. }
            | Message::Restart(_)
            | Message::Heartbeat { .. }
                if term < self.vote.term =>
            {
                self.send(from, Message::Voted { is_granted: false, is_pre_vote: true }, effects);
            }
            _ if term < self.vote.term => {}
            Message::Vote { last, is_pre_vote } => self.asked_for_vote(sender, last, is_pre_vote, effects),
            Message::Voted { is_granted, is_pre_vote } => self.voted(sender, is_granted, is_pre_vote),
            Message::Append { previous, entries, commit, round } => {
                self.appended(from, (previous, entries), (commit, round), effects);
            }
            Message::Appended { is_accepted, index, synced, round, health } => {
                self.answered(sender, (is_accepted, index), (synced, round), health, effects);
            }
            Message::Restart(base) => self.told_to_restart(from, base, effects),
            Message::TakeOver if self.leader() == Some(from) => {
                self.release_promise();
                if self.may_campaign() {
                    self.campaign(effects);
                }
            }
            Message::TakeOver => {}
            Message::Heartbeat { round } => self.heard_heartbeat(from, round, effects),
            Message::Alive { round } => self.heard_alive(sender, round),
            Message::Diverged(health) => self.heard_diverged(sender, health, effects),
            Message::AskPromise { asked_at } => self.asked_for_promise(from, asked_at, effects),
            Message::Promised { asked_at } => self.heard_promise(sender, Moment(asked_at)),
            Message::ReleasePromise => self.release_promise(),
        }
    }

    fn enter_term(&mut self, term: u64, effects: &mut Vec<Effect>) {
        self.set_vote(Vote { term, candidate: None }, effects);
        self.step_down();
    }

    fn set_vote(&mut self, vote: Vote, effects: &mut Vec<Effect>) {
        assert!(vote.term >= self.vote.term, "a term never falls");
        assert!(
            vote.term > self.vote.term || self.vote.candidate.is_none(),
            "a replica votes once in a term"
        );
        if vote.candidate.is_some() {
            assert!(!self.is_bound_by_promise(), "a replica keeps its promise");
            self.timing.note_election();
        }
        self.vote = vote;
        effects.push(Effect::SaveVote);
    }

    /// Raises the commit index.
    fn commit_up_to(&mut self, index: u64) {
        if index <= self.commit {
            return;
        }
        let (id, _) = self.log.at(index).expect("only entries of the log are committed");
        self.commit = index;
        if id.term == self.vote.term {
            self.timing.end_backoff();
        } else {
            assert!(!matches!(self.role, Role::Leader(_)), "a leader commits by an entry of its own term");
        }
    }

    fn end_sync(&mut self) {
        let was_voting = self.is_storing_vote();
        self.synced = self.syncing.take().unwrap_or(self.synced);
        self.timing.end_sync();
        if was_voting && self.leader().is_none() {
            // The other voters may need as long again, if a sync was under way when they voted.
            self.timer = self.patience() + self.timing.commit_ticks();
        }
    }

    /// A follower or candidate keeps its election timer, so that a candidate that cannot win delays no other candidate.
    fn step_down(&mut self) {
        if let Role::Leader(_) = self.role {
            self.timer = self.patience();
        }
        self.role = Role::Follower(Following::default());
    }

    fn append_own(&mut self, totals: Totals, body: Body, effects: &mut Vec<Effect>) -> EntryId {
        let Role::Leader(leading) = &mut self.role else { unreachable!("only a leader makes entries") };
        leading.idle_ticks = 0;
        let id = EntryId { term: self.vote.term, index: self.log.last().index + 1 };
        let entry = Entry { id, totals, body };
        self.log.push(&entry);
        effects.push(Effect::Save(entry));
        id
    }

    fn restart(&mut self, base: Base, effects: &mut Vec<Effect>) {
        assert!(!matches!(self.role, Role::Leader(_)), "a leader only appends to its log");
        effects.push(Effect::Restart { last: self.log.last().index });
        (self.commit, self.applied) = (base.id.index, base.id.index);
        (self.log, self.is_cut_by_damage) = (Log::new(base), false);
        self.forget_synced(0);
    }

    /// Notes that the entries after an index were replaced, so no earlier sync covers them.
    fn forget_synced(&mut self, after: u64) {
        for durable in std::iter::once(&mut self.synced).chain(&mut self.syncing) {
            durable.index = durable.index.min(after);
        }
    }

    fn synced_index(&self) -> u64 {
        // Planted bug: a replica of a shard acknowledges an entry before its sync.
        if planted("AckEntryBeforeSync") { self.log.last().index } else { self.synced.index }
    }

    fn envelope(&self, message: Message) -> Envelope {
        Envelope { term: self.vote.term, generation: self.me.generation, message }
    }

    fn send(&self, to: NodeId, message: Message, effects: &mut Vec<Effect>) {
        effects.push(Effect::Send { to, envelope: self.envelope(message), entries: None });
    }

    /// A pseudorandom number in `least..least + count`, from `SplitMix64`.
    fn draw(&mut self, least: u32, count: u32) -> u32 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ self.random >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        least + (mixed >> 32) as u32 % count
    }
}

#[cfg(test)]
mod tests;

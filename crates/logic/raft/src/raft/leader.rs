//! A leader: it sends its log to the others, commits entries, and confirms that it still leads.
//!
//! A heartbeat is a round, and so is the ReadIndex check of a read. A round is confirmed once a quorum has answered it. No other
//! leader can have committed an entry before the round began.
//!
//! Source: Ongaro (2014), 3.5, 6.2 and 6.4.

use std::collections::BTreeMap;

use slipring_model::{Moment, NodeId, planted};

use super::lease::Lease;
use super::{Effect, Raft, Role, SILENT_TICKS};
use crate::log::Body;
use crate::message::{Health, Message};
use crate::voters::Member;

/// The most bytes of entries in one message. A single entry may exceed it.
const MESSAGE_BYTES: u64 = 1024 * 1024;
/// A follower gets no more entries while this many bytes that were sent to it are not synced.
const WINDOW_BYTES: u64 = 4 * 1024 * 1024;

/// The state of a leader within its term.
pub(super) struct Leading {
    /// The index of the term's first entry.
    pub(super) first: u64,
    pub(super) peers: BTreeMap<NodeId, Progress>,
    pub(super) round: u64,
    confirmed: u64,
    /// The round that the last tick began.
    tick_round: u64,
    /// The round whose round trip is being measured.
    timed: Option<TimedRound>,
    /// The ticks since a quorum last answered.
    pub(super) silent_ticks: u32,
    /// The ticks since the last entry, read or lost connection.
    pub(super) idle_ticks: u32,
    /// The ticks since the election.
    pub(super) ticks: u32,
    /// The follower that should take over, and the tick at which this began.
    pub(super) successor: Option<(NodeId, u32)>,
    /// Whether the successor was asked since the last tick.
    pub(super) has_asked_successor: bool,
    are_commit_notices_paused: bool,
    pub(super) lease: Lease,
}

struct TimedRound {
    round: u64,
    began_tick: u32,
}

/// The leader's knowledge of one follower.
#[derive(Default)]
pub(super) struct Progress {
    /// `None` until the follower has answered.
    pub(super) generation: Option<u64>,
    /// The next index to send.
    pub(super) next: u64,
    /// Whether the follower's log is known to match up to the entry before `next`. Until then it gets only probes.
    pub(super) is_streaming: bool,
    /// Whether the follower needs a message even without a new entry, round or commit index.
    must_probe: bool,
    pub(super) synced: u64,
    round: u64,
    /// The round and the committed index in the last message.
    told: (u64, u64),
    pub(super) health: Health,
    /// The round of the answer that reported `health`.
    pub(super) health_round: u64,
    /// The first round after the follower was found to need a `Restart`, until it gets one.
    pub(super) resync_round: Option<u64>,
    /// The first round after the follower's last `Restart`. Earlier answers do not show that it has lost its records.
    pub(super) restart_round: u64,
    pub(super) silent_ticks: u32,
    /// The consecutive ticks for which the follower has been responsive and healthy.
    pub(super) fit_ticks: u32,
    /// The leader's uptime at which it asked for the follower's latest promise.
    pub(super) promise_asked_at: Option<Moment>,
}

impl Raft {
    /// The index of the first entry of its term, if this replica leads and has applied all earlier entries.
    #[must_use]
    pub fn leads_since(&self) -> Option<u64> {
        let Role::Leader(leading) = &self.role else { return None };
        // Planted bug: a new leader runs requests on a state that lacks earlier entries.
        let has_applied = self.applied >= leading.first || planted("RunBeforeApplied");
        (has_applied && self.health.is_whole).then_some(leading.first)
    }

    /// Whether the leader may compute an entry now: it has applied all entries except its own changes, and is not transferring leadership.
    ///
    /// The entry may rely on those changes, because no entry survives without its predecessors (Raft, log matching).
    #[must_use]
    pub fn accepts_changes(&self) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let last = self.log.last().index;
        let has_applied = self.applied >= leading.first.max(self.log.voters_index())
            || planted("RunBeforeApplied") && last == leading.first;
        has_applied && self.health.is_whole && leading.successor.is_none()
    }

    /// Begins a round, and returns its number.
    pub fn begin_round(&mut self) -> u64 {
        let Role::Leader(leading) = &mut self.role else { return u64::MAX };
        leading.idle_ticks = 0;
        leading.round += 1;
        leading.round
    }

    /// The last round of this term that a quorum has answered.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        match &self.role {
            // Planted bug: the leader of a shard answers a read without asking whether it still leads.
            Role::Leader(leading) if planted("ReadWithoutQuorum") => leading.round,
            Role::Leader(leading) => leading.confirmed,
            _ => 0,
        }
    }

    /// Whether the leader has sent a message only to announce its commit index. It sends no further commit notice until the owner
    /// resumes them, because under load the next entry carries that index.
    #[must_use]
    pub fn are_commit_notices_paused(&self) -> bool {
        matches!(&self.role, Role::Leader(leading) if leading.are_commit_notices_paused)
    }

    pub(super) fn resume_commit_notices(&mut self) {
        if let Role::Leader(leading) = &mut self.role {
            leading.are_commit_notices_paused = false;
        }
    }

    /// The nodes that get the leader's entries.
    pub fn followers(&self) -> impl Iterator<Item = NodeId> {
        let peers = if let Role::Leader(leading) = &self.role { Some(&leading.peers) } else { None };
        peers.into_iter().flat_map(BTreeMap::keys).copied()
    }

    /// The lowest index that a follower has synced, among those that answer.
    #[must_use]
    pub fn slowest_follower(&self) -> Option<u64> {
        let Role::Leader(leading) = &self.role else { return None };
        let answers = |peer: &&Progress| {
            peer.generation.is_some() && peer.silent_ticks < SILENT_TICKS && peer.health.has_room
        };
        leading.peers.values().filter(answers).map(|peer| peer.synced).min()
    }

    pub(super) fn begin_to_lead(&mut self, effects: &mut Vec<Effect>) {
        assert!(self.is_voter(), "only a voter leads");
        self.led_term = Some(self.vote.term);
        self.role = Role::Leader(Leading {
            first: self.log.last().index + 1,
            peers: BTreeMap::new(),
            round: 1,
            confirmed: 0,
            tick_round: 0,
            timed: None,
            silent_ticks: 0,
            idle_ticks: 0,
            ticks: 0,
            successor: None,
            has_asked_successor: false,
            are_commit_notices_paused: false,
            lease: Lease::default(),
        });
        self.track_peers();
        self.append_own(self.log.totals(), Body::Empty, effects);
    }

    /// Sends entries to the voters and to the target. A node of the target that does not vote yet is a learner.
    pub(super) fn track_peers(&mut self) {
        let Role::Leader(leading) = &mut self.role else { return };
        let voters = self.log.voters().members.iter().map(|member| member.node);
        let mut nodes: Vec<NodeId> = voters.chain(self.desired.target.iter().copied()).collect();
        nodes.retain(|node| *node != self.me.node && !self.absent.lost.contains(node));
        leading.peers.retain(|node, _| nodes.contains(node));
        for node in nodes {
            let next = self.log.last().index + 1;
            leading.peers.entry(node).or_insert_with(|| Progress { next, ..Progress::default() });
        }
    }

    pub(super) fn tick_leader(&mut self, is_in_grace: bool, effects: &mut Vec<Effect>) {
        let Role::Leader(leading) = &mut self.role else { return };
        leading.round += 1;
        leading.ticks = leading.ticks.saturating_add(1);
        leading.idle_ticks = leading.idle_ticks.saturating_add(1);
        let last_round = std::mem::replace(&mut leading.tick_round, leading.round);
        leading.timed.get_or_insert(TimedRound { round: leading.round, began_tick: leading.ticks });
        leading.silent_ticks += u32::from(!is_in_grace);
        leading.has_asked_successor = false;
        for peer in leading.peers.values_mut() {
            peer.silent_ticks = peer.silent_ticks.saturating_add(1);
            peer.fit_ticks = if peer.is_fit() { peer.fit_ticks.saturating_add(1) } else { 0 };
        }
        // A new leader has not measured a round trip yet.
        let timeout = self.timing.election_ticks() * if leading.confirmed == 0 { 2 } else { 1 };
        // After a wait for the disk, many ticks come before the next flush. The only voter needs no answer to their rounds.
        if leading.silent_ticks > timeout {
            self.count_answers();
        }
        let Role::Leader(leading) = &self.role else { return };
        // A leader without all records serves no request. If it finds no successor, another election may find one.
        let is_useless =
            !self.health.is_whole && leading.ticks > 3 * (SILENT_TICKS + self.timing.commit_ticks());
        if leading.silent_ticks > timeout || is_useless {
            return self.step_down();
        }
        // The `Append` of the last tick may wait behind entries, also those of other shards.
        for (node, peer) in &leading.peers {
            if peer.round < last_round {
                self.send(*node, Message::Heartbeat { round: leading.round }, effects);
            }
        }
    }

    /// Notes that a follower has answered a round. Returns its progress, if this replica leads it.
    pub(super) fn hear_follower(&mut self, from: Member, round: u64) -> Option<&mut Progress> {
        let Role::Leader(leading) = &mut self.role else { return None };
        let peer = leading.peers.get_mut(&from.node)?;
        if peer.generation.replace(from.generation).is_some_and(|generation| generation != from.generation) {
            *peer = Progress {
                generation: Some(from.generation),
                next: self.log.last().index + 1,
                ..Progress::default()
            };
        }
        peer.silent_ticks = 0;
        peer.round = peer.round.max(round.min(leading.round));
        Some(peer)
    }

    pub(super) fn heard_alive(&mut self, from: Member, round: u64) {
        self.hear_follower(from, round);
        let Role::Leader(leading) = &mut self.role else { return };
        // A busy follower confirms no round, but it begins no election either.
        let is_alive = |member: &Member| {
            *member == self.me || leading.peer(member).is_some_and(|peer| peer.silent_ticks <= 1)
        };
        if self.log.voters().is_quorum(is_alive) {
            leading.silent_ticks = 0;
        }
    }

    pub(super) fn answered(
        &mut self,
        from: Member,
        (is_accepted, index): (bool, u64),
        (synced, round): (u64, u64),
        health: Health,
        effects: &mut Vec<Effect>,
    ) {
        let (last, base) = (self.log.last().index, self.log.base().index);
        let Some(peer) = self.hear_follower(from, round) else { return };
        peer.health = health;
        peer.health_round = round;
        peer.synced = peer.synced.max(synced.min(last));
        if !is_accepted {
            // After a restore of its disk, it lacks entries that it has acknowledged.
            peer.synced = peer.synced.min(index);
        }
        if !is_accepted || !peer.is_streaming {
            peer.next = index.min(last) + 1;
        }
        peer.is_streaming = is_accepted;
        peer.must_probe = !is_accepted && index >= base;
        if peer.next > base {
            peer.resync_round = None;
        } else {
            self.fell_out_of_log(from, effects);
        }
    }

    /// Commits entries and confirms rounds. After this, the owner can add the next entry to the messages of the same flush.
    pub fn count_answers(&mut self) {
        let Role::Leader(leading) = &self.role else { return };
        // A replica that lacks records does not count as a copy of a write. It only helps to commit the first entry of the term.
        let counted =
            |peer: &Progress| if peer.health.is_whole { peer.synced } else { peer.synced.min(leading.first) };
        let mut commit = self.agreed(leading, self.synced_index(), counted);
        // A replica in doubt polls the voters that it knows. So a new voter must not have the only other copy of an entry.
        if commit < self.log.voters_index() {
            commit = commit.min(self.synced_index());
        }
        let confirmed = self.agreed(leading, leading.round, |peer| peer.round);
        // An entry of an earlier term can still be replaced, even if a quorum has it.
        if commit >= leading.first {
            self.commit_up_to(commit);
        }
        if let Role::Leader(leading) = &mut self.role
            && confirmed > leading.confirmed
        {
            assert!(confirmed <= leading.round, "only a round that has begun is confirmed");
            leading.confirmed = confirmed;
            leading.silent_ticks = 0;
            if let Some(timed) = leading.timed.take_if(|timed| timed.round <= confirmed) {
                self.timing.note_delay(leading.ticks - timed.began_tick);
            }
        }
    }

    /// The highest value of `of` that a quorum has reached. `own` is the leader's value.
    fn agreed(&self, leading: &Leading, own: u64, of: impl Fn(&Progress) -> u64) -> u64 {
        let voters = self.log.voters();
        let number = |member: &Member| match *member == self.me {
            true => own,
            false => leading.peer(member).map_or(0, &of),
        };
        let is_reached = |wanted: &u64| voters.is_quorum(|member| number(member) >= *wanted);
        voters.members.iter().map(number).filter(is_reached).max().unwrap_or(0)
    }

    pub(super) fn replicate(&mut self, effects: &mut Vec<Effect>) {
        let Self { role: Role::Leader(leading), log, commit, .. } = self else { return };
        let (news, (term, generation)) = ((leading.round, *commit), (self.vote.term, self.me.generation));
        let may_notify = !leading.are_commit_notices_paused;
        for (node, peer) in &mut leading.peers {
            if peer.next <= log.base().index {
                (peer.next, peer.is_streaming) = (log.base().index + 1, false);
            }
            while let Some((previous, _)) = log.at(peer.next - 1) {
                let is_open = peer.is_streaming && peer.health.has_room && peer.next <= log.last().index;
                let is_open = is_open && log.bytes_between(peer.synced, previous.index) < WINDOW_BYTES;
                if !is_open && peer.told.0 == leading.round && !peer.must_probe {
                    if peer.told == news || !may_notify {
                        break;
                    }
                    leading.are_commit_notices_paused = true;
                }
                let entries = is_open.then(|| peer.next..=log.run_end(peer.next, MESSAGE_BYTES));
                peer.next = entries.as_ref().map_or(peer.next, |entries| entries.end() + 1);
                (peer.told, peer.must_probe) = (news, false);
                let message =
                    Message::Append { previous, entries: Vec::new(), commit: news.1, round: news.0 };
                effects.push(Effect::Send {
                    to: *node,
                    envelope: crate::Envelope { term, generation, message },
                    entries,
                });
            }
        }
    }
}

impl Leading {
    /// The progress of a member, if this generation of its node has answered.
    pub(super) fn peer(&self, member: &Member) -> Option<&Progress> {
        self.peers.get(&member.node).filter(|peer| peer.generation == Some(member.generation))
    }
}

impl Progress {
    /// Whether the follower has answered recently, has all records, and has room for entries.
    pub(super) fn is_useful(&self) -> bool {
        self.generation.is_some()
            && self.silent_ticks < SILENT_TICKS / 2
            && self.health.is_whole
            && self.health.has_room
    }

    pub(super) fn is_fit(&self) -> bool {
        self.is_useful() && self.health.wants_lead
    }
}

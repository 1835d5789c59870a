//! Leader leases: followers promise to elect nobody for a while, so that the leader can confirm reads without a round.
//!
//! The leader sends a reading of its clock, and a follower returns it with its promise. So the lease counts from before the promise
//! began, and no two clocks need to show the same time. They only must run at nearly the same rate.
//!
//! Invariant: while a replica holds a lease, no later term has a leader. A promise ends only with its time, or once the leader has
//! given up its lease for the rest of its term.
//!
//! Source: Ongaro (2014), 6.4.1.

use std::time::Duration;

use slipring_model::{Moment, NodeId, planted};

use super::{Effect, Raft, Role};
use crate::message::Message;
use crate::voters::Member;

/// A follower casts no vote for this long after its promise. All releases must use the same time.
const PROMISE: Duration = Duration::from_millis(300);
/// The leader relies on a promise for this long. The difference from `PROMISE` allows for clock rates that differ by a tenth.
const LEASE: Duration = Duration::from_millis(270);
/// Reads ask for new promises at this interval. The lease has no gap if a round trip takes less than `LEASE` minus this.
const RENEWAL: Duration = Duration::from_millis(90);

/// The lease of a leader. The promises are in the progress of its followers.
#[derive(Default)]
pub(super) struct Lease {
    /// The last request for promises.
    asked_at: Option<Moment>,
    is_given_up: bool,
}

impl Raft {
    /// Sets the time of a clock that never steps, and that runs during a suspend.
    ///
    /// The owner must read it after the messages that it passes next have arrived, and after the reads that it confirms next have run.
    pub fn set_uptime(&mut self, now: Moment) {
        self.uptime = now;
    }

    /// Notes, before the first input, that the replica may have made a promise just before its start. No promise is stored.
    pub fn assume_promise(&mut self) {
        // A promise needs a synced term, and a leader besides this replica.
        // Planted bug: a replica forgets its promise to a leader when it restarts.
        if self.vote.term > 0 && !self.is_only_voter() && !planted("VoteRightAfterRestart") {
            self.promised_until = self.uptime.after(PROMISE);
        }
    }

    /// Whether this replica leads, and no other leader can have been elected by now.
    #[must_use]
    pub fn holds_lease(&self) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        // The leader's own promise is that it steps down before it votes.
        let has_promised = |member: &Member| {
            let asked_at = leading.peer(member).and_then(|peer| peer.promise_asked_at);
            *member == self.me || asked_at.is_some_and(|at| self.uptime < at.after(LEASE))
        };
        // The quorums of this configuration intersect those of all earlier ones only once an entry of this term is committed.
        self.leads_since().is_some()
            && !leading.lease.is_given_up
            && self.log.voters().is_quorum(has_promised)
    }

    /// Asks the followers for new promises, if that is due. Only reads call this, so an idle group still sleeps.
    pub fn renew_lease(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leading) = &mut self.role else { return };
        leading.idle_ticks = 0;
        let lease = &mut leading.lease;
        if lease.is_given_up || lease.asked_at.is_some_and(|at| self.uptime.since(at) < RENEWAL) {
            return;
        }
        lease.asked_at = Some(self.uptime);
        for node in self.followers() {
            self.send(node, Message::AskPromise { asked_at: self.uptime.0 }, effects);
        }
    }

    /// Ends the lease for the rest of the term, because the order to take over may arrive at any later time.
    pub(super) fn give_up_lease(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leading) = &mut self.role else { return };
        // Planted bug: a leader keeps its lease after it has ordered a follower to take over.
        leading.lease.is_given_up = !planted("LeaseSurvivesTransfer");
        // A group without leases may have replicas that cannot read this message.
        if leading.lease.asked_at.is_some() {
            for node in self.followers() {
                self.send(node, Message::ReleasePromise, effects);
            }
        }
    }

    pub(super) fn is_bound_by_promise(&self) -> bool {
        self.uptime < self.promised_until
    }

    pub(super) fn asked_for_promise(&mut self, leader: NodeId, asked_at: u64, effects: &mut Vec<Effect>) {
        if matches!(self.role, Role::Leader(_)) {
            return;
        }
        self.hear(leader);
        // After a restart, the stored term decides whether the replica assumes a promise. So the term must be synced first.
        if self.synced.vote == Some(self.vote) {
            self.promised_until = self.promised_until.max(self.uptime.after(PROMISE));
            self.send(leader, Message::Promised { asked_at }, effects);
        }
    }

    pub(super) fn heard_promise(&mut self, from: Member, asked_at: Moment) {
        let now = self.uptime;
        if let Some(peer) = self.hear_follower(from, 0)
            && asked_at <= now
        {
            peer.promise_asked_at = peer.promise_asked_at.max(Some(asked_at));
        }
    }

    /// Ends the promise, because the leader of this term has given up its lease. Leases of earlier terms ended before its election.
    pub(super) fn release_promise(&mut self) {
        self.promised_until = Moment::default();
    }
}

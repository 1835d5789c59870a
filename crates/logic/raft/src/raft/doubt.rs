//! Recovery of a replica whose log ends at a torn write, or is a copy.
//!
//! Such a write was either never synced, or damaged after the replica had acknowledged it. Only the other replicas can tell. Until
//! then the replica votes as if its log ended at a floor that is not before any committed entry.
//!
//! Invariant: votes and changes of voters count only after a marked sync, so they are never in doubt. The lost entries therefore
//! came from the leader of the stored term, and the stored voters have the other copies.
//!
//! Source: Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (2018).

use serde::{Deserialize, Serialize};
use slipring_model::{NodeId, planted};

use super::Raft;
use crate::log::EntryId;

/// The answer of a node to a poll. The question must have been sent after the start of the replica, and after its previous poll.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PolledLog {
    /// The node.
    pub node: NodeId,
    /// The last entry of the node's replica, if that replica is a voter.
    pub last: Option<EntryId>,
    /// The last term in which the node's replica has led since its start. It has lost no entry of that term.
    pub led_term: Option<u64>,
}

pub(super) struct Doubt {
    /// No lost entry has a later term.
    term: u64,
    /// A log that ends here or later has every lost entry that was committed.
    floor: EntryId,
    /// Whether all voters have answered an earlier poll.
    has_heard_all: bool,
}

impl Raft {
    /// Notes, before the first input, that the log may have lost the entries of its last syncs.
    pub fn doubt_tail(&mut self) {
        let term = self.vote.term;
        // In term 0 no leader has sent an entry, and the only voter has nobody to ask.
        // Planted bug: a replica whose log ends at a torn write votes as if it had never acknowledged that write.
        if term == 0 || self.is_only_voter() || planted("TrustTornLog") {
            return;
        }
        // The leader of any later term had all committed entries, and so does any log that contains one of that leader's entries.
        let floor = EntryId { term: term + 1, index: 0 };
        self.doubt = Some(Doubt { term, floor, has_heard_all: false });
    }

    /// Notes, before the first input, that the log and the vote are a copy of any age. The original may have acknowledged entries of
    /// any later term, so only the logs of all other voters bound the loss.
    pub fn doubt_copy(&mut self) {
        // Planted bug: a copy of a replica votes as if it had all that its original has acknowledged.
        if !self.is_only_voter() && !planted("TrustCopiedLog") {
            let floor = EntryId { term: u64::MAX, index: u64::MAX };
            self.doubt = Some(Doubt { term: u64::MAX, floor, has_heard_all: false });
        }
    }

    /// Whether the log may lack a committed entry that this replica has acknowledged. The owner then polls [`Raft::nodes_to_poll`].
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// The other voters, and the leader.
    #[must_use]
    pub fn nodes_to_poll(&self) -> Vec<NodeId> {
        let unknown_leader = self.leader().filter(|leader| !self.log.voters().has_node(*leader));
        self.remaining_voters().chain(unknown_leader).collect()
    }

    /// The answer to the poll of another replica.
    #[must_use]
    pub fn answer_poll(&self) -> PolledLog {
        PolledLog {
            node: self.me.node,
            last: self.is_voter().then(|| self.log.last()),
            led_term: self.led_term,
        }
    }

    /// Whether the sync that [`Raft::begin_sync`] has asked for must be marked, so that later damage cannot pass for a torn write.
    #[must_use]
    pub fn needs_marked_sync(&self) -> bool {
        // Planted bug: a vote counts before its sync is marked, so damage can take it unnoticed.
        let has_voted = self.synced.vote != Some(self.vote) && !planted("VoteBeforeMark");
        let voters_index = self.log.voters_index();
        has_voted
            || self.synced.voters_index != voters_index
            || self.synced.index < voters_index.max(self.log.base().index)
    }

    /// A candidate needs a log that ends here or later to get the vote of this replica.
    pub(super) fn vote_floor(&self) -> EntryId {
        self.doubt.as_ref().map_or(self.log.last(), |doubt| doubt.floor)
    }

    pub(super) fn polled(&mut self, answers: &[PolledLog]) {
        let is_complete =
            self.remaining_voters().all(|node| answers.iter().any(|answer| answer.node == node));
        let Some(doubt) = &mut self.doubt else { return };
        for answer in answers.iter().filter(|answer| answer.led_term >= Some(doubt.term)) {
            doubt.floor = doubt.floor.min(answer.last.unwrap_or(doubt.floor));
        }
        // During the first poll, the leader may pass an entry to a voter that has answered, commit it, and lose it in a crash.
        if is_complete && doubt.has_heard_all {
            let highest = answers.iter().filter_map(|answer| answer.last).max();
            doubt.floor = doubt.floor.min(highest.unwrap_or_default());
        }
        doubt.has_heard_all |= is_complete;
    }

    /// Ends the doubt once the own log has reached the floor.
    pub(super) fn settle_doubt(&mut self) {
        self.doubt.take_if(|doubt| self.log.last() >= doubt.floor);
    }

    fn remaining_voters(&self) -> impl Iterator<Item = NodeId> {
        let members = self.log.voters().members.iter().filter(|member| !self.absent.has(member));
        members.map(|member| member.node).filter(|node| *node != self.me.node)
    }
}

//! A member's view of its group.

use serde::{Deserialize, Serialize};
use slipring_model::NodeId;

use crate::engine::types::{LeaderId, LogId};

/// A member's view of its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// The node that leads, if known.
    pub leader: Option<NodeId>,
    /// Whether this member leads.
    pub is_leading: bool,
    /// Whether this member is cut off: it leads and no majority has answered it lately, or it follows and no leader has
    /// called it lately.
    pub is_alone: bool,
    /// The vote that is on disk here.
    pub ballot: Ballot,
    /// The last entry this member knows to be committed and holds.
    pub committed: Option<EntryId>,
    /// The last entry applied.
    pub applied: Option<EntryId>,
    /// The nodes that vote.
    pub voters: Vec<NodeId>,
}

impl GroupStatus {
    /// The node that leads and can decide, as far as this member knows.
    #[must_use]
    pub fn deciding(&self) -> Option<NodeId> {
        self.leader.filter(|_| !self.is_alone)
    }
}

/// A candidacy. Ballots are ordered, and two nodes never have the same one; one term may see several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// The term.
    pub term: u64,
    /// The candidate's number in the group.
    pub candidate: u64,
}

/// An entry of the log. Of two logs, the one with the greater last entry is the later: the ballot comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntryId {
    /// The ballot that made its author the leader.
    pub ballot: Ballot,
    /// Its place.
    pub index: u64,
}

impl From<LeaderId> for Ballot {
    fn from(id: LeaderId) -> Self {
        Self { term: id.term, candidate: id.node_id }
    }
}

impl From<LogId> for EntryId {
    fn from(id: LogId) -> Self {
        Self { ballot: id.leader_id.into(), index: id.index }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_ordered_by_ballot_before_place() {
        let entry = |term, candidate, index| EntryId { ballot: Ballot { term, candidate }, index };
        assert!(
            entry(5, 2, 100) > entry(5, 1, 120),
            "of two leaders in one term, the later one's entry is later"
        );
        assert!(entry(5, 1, 1) > entry(4, 9, 300) && entry(4, 1, 300) > entry(4, 1, 299));
    }
}

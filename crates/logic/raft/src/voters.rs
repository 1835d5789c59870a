//! The voters of a group, and the sets of them that may decide.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::NodeId;

/// The id of a replica. A node that loses its log begins its next generation, so a promise is never forgotten under the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// 0 for the first log of a founder, and higher for each later one.
    pub generation: u64,
}

/// The voters of a group. They change one at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voters {
    /// At most one for each node.
    pub members: Vec<Member>,
    /// The layout epoch of the target that this configuration moves towards. A leader with an older target changes nothing.
    pub epoch: u64,
}

/// The members that will never answer again.
#[derive(Debug, Default)]
pub(crate) struct Absent {
    /// The nodes that the operator has declared lost.
    pub(crate) lost: BTreeSet<NodeId>,
    /// The latest generation that was heard of each node.
    pub(crate) generations: BTreeMap<NodeId, u64>,
}

impl Absent {
    pub(crate) fn has(&self, member: &Member) -> bool {
        self.lost.contains(&member.node) || self.has_ended(member)
    }

    fn has_ended(&self, member: &Member) -> bool {
        self.generations.get(&member.node).is_some_and(|generation| *generation > member.generation)
    }
}

impl Voters {
    /// The first voters of a group.
    #[must_use]
    pub fn founding(nodes: &[NodeId]) -> Self {
        Self { members: nodes.iter().map(|node| Member { node: *node, generation: 0 }).collect(), epoch: 0 }
    }

    /// Whether a replica of this node votes.
    #[must_use]
    pub fn has_node(&self, node: NodeId) -> bool {
        self.members.iter().any(|member| member.node == node)
    }

    /// Whether the voters that agree are a majority.
    ///
    /// Absent voters still count in the total. A majority of the remaining voters would intersect every majority of this
    /// configuration, but not every majority of a later configuration that this replica has missed.
    pub fn is_quorum(&self, agrees: impl Fn(&Member) -> bool) -> bool {
        self.count(agrees) >= self.majority()
    }

    /// Whether no majority will ever answer again. It is false if a majority has merely lost its logs and is not declared lost.
    pub(crate) fn are_stranded(&self, absent: &Absent) -> bool {
        let has_only_ended =
            |member: &Member| absent.has_ended(member) && !absent.lost.contains(&member.node);
        !self.is_quorum(|member| !absent.has(member)) && !self.is_quorum(has_only_ended)
    }

    fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    fn count(&self, is_counted: impl Fn(&Member) -> bool) -> usize {
        self.members.iter().filter(|member| is_counted(member)).count()
    }
}

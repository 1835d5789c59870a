//! The members of the cluster: the layout says who belongs to it, and gossip who is up.

use slipring_model::NodeId;
use slipring_peering::Presence;
use slipring_ring::Layout;

use super::difference::{State, Step};
use super::follower::Follower;
use crate::node::Node;

/// A change of a member, as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberEvent {
    /// The node is a member. It counts as down until it is reported as up.
    Joined(NodeId),
    /// The member runs.
    Up(NodeId),
    /// The member has stopped, or does not answer.
    Down(NodeId),
    /// The node is no longer a member. It was reported as down before.
    Left(NodeId),
}

/// The changes of the members, including this node.
pub struct MemberEvents(Follower<NodeId>);

/// Begins to follow the members of a node's cluster.
#[must_use]
pub fn member_events(node: &Node) -> MemberEvents {
    MemberEvents(Follower::new(node))
}

impl MemberEvents {
    /// Waits for changes. The first call returns the current state, and each later one the net difference to the previous call.
    ///
    /// Returns `None` once the node stops. A cancelled call loses no event.
    pub async fn next(&mut self) -> Option<Vec<MemberEvent>> {
        let steps = self.0.next(observe).await?;
        let event = |(step, member): (Step, NodeId)| match step {
            Step::Added => MemberEvent::Joined(member),
            Step::Raised => MemberEvent::Up(member),
            Step::Lowered => MemberEvent::Down(member),
            Step::Removed => MemberEvent::Left(member),
        };
        Some(steps.into_iter().map(event).collect())
    }
}

fn observe(node: &Node) -> Option<State<NodeId>> {
    Some(members(node, &node.running.local.view().layout))
}

/// Each member, and whether it is up.
pub(super) fn members(node: &Node, layout: &Layout) -> State<NodeId> {
    let peering = &node.running.local.peering;
    let is_up = |member: NodeId| match peering.presence(member) {
        Presence::Present => true,
        // Gossip soon confirms or refutes a suspicion. Without gossip, the lost connection is all that this node learns.
        Presence::Suspected => peering.gossip.member(member, peering.now()).is_some(),
        Presence::Absent => false,
    };
    layout.nodes().keys().map(|member| (*member, is_up(*member))).collect()
}

impl std::fmt::Debug for MemberEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemberEvents").finish_non_exhaustive()
    }
}

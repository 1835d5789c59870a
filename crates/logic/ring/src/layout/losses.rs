//! The changes that give up lost nodes.

use slipring_model::{NodeId, limits};

use super::{Change, Layout, NodeChange, NodeState};

/// Returns the changes that give up the nodes in `lost`. If no other node is to hold data, as when all the others were
/// drained, `me` is from now on: until a leader is elected, no command could change that.
#[must_use]
pub fn giving_up(layout: &Layout, lost: &[NodeId], me: NodeId) -> Vec<Change> {
    let of = |node, change| Change { node, change };
    let mut changes: Vec<Change> =
        lost.iter().map(|node| of(*node, NodeChange::State(NodeState::Lost))).collect();
    let left = || layout.nodes().iter().filter(|(node, _)| !lost.contains(node));
    if left().all(|(_, entry)| entry.role.share() == 0) {
        let weight = left().find(|(node, _)| **node == me).map_or(0, |(_, entry)| entry.role.weight);
        changes.push(of(me, NodeChange::State(NodeState::Active)));
        changes.push(of(me, NodeChange::Weight(weight.clamp(1, limits::WEIGHT_MAX))));
    }
    changes
}

#[cfg(test)]
mod tests {
    use slipring_model::{ClusterId, StorageId, Versions};

    use super::super::{Addresses, Command, NodeEntry, Role};
    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId([number; 32])
    }

    fn entry(raft_id: u64) -> NodeEntry {
        NodeEntry {
            storage: StorageId([raft_id as u8; 16]),
            incarnation: 1,
            boot: 1,
            raft_id,
            addresses: Addresses::default(),
            role: Role { zone: String::new(), weight: 70, state: NodeState::Active },
            versions: Versions::UNANNOUNCED,
            signature: None,
        }
    }

    /// Two members.
    fn layout() -> Layout {
        let mut layout = Layout::found(ClusterId::default(), 2, (node(1), entry(1)));
        layout.apply(2, &Command::AddNode { node: node(2), entry: entry(2) }).expect("it joins");
        layout
    }

    #[test]
    fn recovered_node_holds_data_if_no_other_does() {
        let of = |number, change| Change { node: node(number), change };
        let given_up = of(2, NodeChange::State(NodeState::Lost));
        let giving_up = |layout: &Layout| giving_up(layout, &[node(2)], node(1));
        assert_eq!(giving_up(&layout()), std::slice::from_ref(&given_up));
        let drained = of(1, NodeChange::State(NodeState::Drained));
        let drained = layout().with(&vec![drained].into()).expect("the other one holds all");
        let again = [of(1, NodeChange::State(NodeState::Active)), of(1, NodeChange::Weight(70))];
        assert_eq!(giving_up(&drained), [&[given_up][..], &again].concat());
    }
}

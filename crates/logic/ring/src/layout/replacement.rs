//! Replacement of a dead node: one change gives up the dead node and gives its place to another one.
//!
//! The replacing node takes the dead node's zone and weight, so the shares stay as they are. If it held
//! nothing, the placement treats it as the holder of the dead node's copies. So only these copies move, and
//! all of them to the one node.
//!
//! Source: `cluster replace` of Riak.

use std::collections::BTreeMap;

use slipring_model::NodeId;

use super::{Layout, NodeState, Refused, Role};

/// Replaced nodes, each with the node that gets exactly its copies.
pub(super) type StandIns = BTreeMap<NodeId, NodeId>;

/// Marks `dead` as lost and gives its role to `by`. Computes no placement yet.
pub(super) fn replace_node(
    layout: &mut Layout,
    dead: NodeId,
    by: NodeId,
    stand_ins: &mut StandIns,
) -> Result<(), Refused> {
    let role = |node| layout.nodes.get(&node).map(|entry| &entry.role).ok_or(Refused::UnknownNode { node });
    let (old, own) = (role(dead)?, role(by)?);
    let given = Role { state: NodeState::Active, ..old.clone() };
    // A repeated command changes nothing.
    if old.state == NodeState::Lost && *own == given {
        return Ok(());
    }
    if old.state != NodeState::Active {
        return Err(Refused::Impossible(format!(
            "node {} is {} already and has no share to take over: slipring restore {} gives that node one of its own",
            dead.short(),
            old.state.word(),
            by.short()
        )));
    }
    if !own.state.stays() {
        return Err(Refused::Impossible(format!(
            "node {} is {} itself: choose another one to take the place",
            by.short(),
            own.state.word()
        )));
    }
    // A node that already holds partitions would have to give them away. The placement then finds fewer
    // moves by itself.
    if !layout.holds_any(by) {
        stand_ins.insert(dead, by);
    }
    // If `by` joined during the current moves, a revert must restore the role that it has now.
    let own = own.clone();
    if let Some(before) = &mut layout.roles_before {
        before.entry(by).or_insert(own);
    }
    if let Some(entry) = layout.nodes.get_mut(&by) {
        entry.role = given;
    }
    if let Some(entry) = layout.nodes.get_mut(&dead) {
        entry.role.state = NodeState::Lost;
    }
    Ok(())
}

#[cfg(test)]
mod tests;

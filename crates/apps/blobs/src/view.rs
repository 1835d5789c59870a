//! The nodes as one survey has found them, and the move that an extent needs among them.
//!
//! Pure: no sockets, files, threads, clocks or randomness.

use std::collections::{BTreeMap, BTreeSet};

use slipring_catalog::erasure::{Candidates, Code, Health, Member, Plan};
use slipring_catalog::{Coding, ExtentId};
use slipring_model::NodeId;

use crate::message::Purpose;

#[derive(PartialEq, Eq)]
pub(crate) struct View {
    /// The members that are up, or have been away for a short time.
    pub(crate) members: Vec<Member>,
    /// The health of a sound shard on each node.
    pub(crate) health: BTreeMap<NodeId, Health>,
    /// The number of nodes in the layout that should hold shards.
    pub(crate) active: usize,
    pub(crate) room: Room,
}

/// The nodes that accept shards for the other purposes.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Room {
    pub(crate) bridging: BTreeSet<NodeId>,
    /// Only those that are too full for ordinary shards.
    pub(crate) widening: BTreeSet<NodeId>,
}

impl View {
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        matches!(self.health.get(&node), Some(Health::Good | Health::Leaving))
    }

    pub(crate) fn shards(&self, coding: &Coding) -> Vec<(NodeId, Health)> {
        let health = |node, is_damaged: bool| {
            self.health.get(&node).copied().filter(|_| !is_damaged).unwrap_or(Health::Lost)
        };
        coding.shards.iter().map(|shard| (shard.id.node, health(shard.id.node, shard.is_damaged))).collect()
    }

    pub(crate) fn plan(
        &self,
        id: ExtentId,
        code: Code,
        shards: &[(NodeId, Health)],
    ) -> Option<(Plan, Purpose)> {
        let Some(plan) = Candidates::of(&id.to_bytes(), &self.members).replan(code, shards) else {
            return self.widen_on_full_disks(id, code, shards).map(|plan| (plan, Purpose::Widening));
        };
        // An overdue node may return. Until the operator gives it up, no extent shrinks to one copy.
        if plan.code.parity() == 0 && code.parity() > 0 && self.active > 1 {
            return None;
        }
        let is_bridging = plan.code.data() < code.data() && self.active >= code.shards();
        if !is_bridging {
            return Some((plan, Purpose::Ordinary));
        }
        let fits = plan.targets.iter().flatten().all(|node| self.room.bridging.contains(node));
        fits.then_some((plan, Purpose::Bridging))
    }

    /// Without this move, the disks that an outage has filled would stay full beside an empty one.
    fn widen_on_full_disks(&self, id: ExtentId, code: Code, shards: &[(NodeId, Health)]) -> Option<Plan> {
        if self.room.widening.is_empty() {
            return None;
        }
        let mut members = self.members.clone();
        for member in &mut members {
            member.accepts |=
                self.room.widening.contains(&member.node) && shards.contains(&(member.node, Health::Good));
        }
        Candidates::of(&id.to_bytes(), &members).plan().filter(|plan| plan.code.data() > code.data())
    }
}

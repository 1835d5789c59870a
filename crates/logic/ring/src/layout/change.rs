//! Changes of nodes' roles and of buckets' copies: the preview of their moves, and their application.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::copies::ON_ALL_NODES;
use slipring_model::{BucketPolicy, NodeId, PartitionId, limits};

use crate::placement::Infeasible;

use super::replacement::replace_node;
use super::{Command, Holders, Layout, NodeLoad, NodeState, Refused, Role, Spread, StandIns, TableId};

/// A new setting of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeChange {
    /// Its weight, relative to the others.
    Weight(u32),
    /// The zone that it is in.
    Zone(String),
    /// Whether it holds a share.
    State(NodeState),
    /// It replaces this lost node and takes over its zone, weight and partitions. Supported since version 4.
    Replaces(NodeId),
}

/// One change of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The node.
    pub node: NodeId,
    /// The new setting.
    pub change: NodeChange,
}

/// Changes that apply together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Changes of nodes, in this order.
    #[serde(default)]
    pub nodes: Vec<Change>,
    /// New numbers of copies, at most one per bucket.
    #[serde(default)]
    pub spreads: Vec<Spread>,
}

impl From<Vec<Change>> for Changes {
    fn from(nodes: Vec<Change>) -> Self {
        Self { nodes, spreads: Vec::new() }
    }
}

impl Changes {
    /// The command for these changes. If `expected_epoch` is set, it applies at that epoch alone.
    #[must_use]
    pub fn command(self, expected_epoch: Option<u64>) -> Command {
        if self.spreads.is_empty() {
            Command::Change { changes: self.nodes, expected_epoch }
        } else {
            Command::Reshape { changes: self, expected_epoch }
        }
    }

    /// Checks that each change is in its range, and that no two changes of a node conflict.
    fn check(&self) -> Result<(), Refused> {
        let mut asked = BTreeSet::new();
        for change in &self.nodes {
            change.check()?;
            let twice = change.asks().into_iter().find(|asks| !asked.insert(*asks));
            if let Some((node, kind)) = twice {
                return Err(Refused::Impossible(format!(
                    "node {} is given more than one {kind}; choose one",
                    node.short()
                )));
            }
        }
        Ok(())
    }
}

impl Change {
    /// The node that this change gives up, if any.
    #[must_use]
    pub fn given_up(&self) -> Option<NodeId> {
        match self.change {
            NodeChange::State(NodeState::Lost) => Some(self.node),
            NodeChange::Replaces(dead) => Some(dead),
            NodeChange::State(_) | NodeChange::Weight(_) | NodeChange::Zone(_) => None,
        }
    }

    /// Whether one node takes the place of another.
    pub(super) fn is_replacement(&self) -> bool {
        matches!(self.change, NodeChange::Replaces(_))
    }

    fn check(&self) -> Result<(), Refused> {
        let node = self.node.short();
        if self.change == NodeChange::Replaces(self.node) {
            return Err(Refused::Impossible(format!(
                "node {node} cannot replace itself: name the node that takes its place"
            )));
        }
        self.change.check().map_err(|why| Refused::Impossible(format!("node {node}: {why}")))
    }

    /// The settings that this change sets, each with its node.
    fn asks(&self) -> Vec<(NodeId, &'static str)> {
        const STATE: &str = "state (drain, restore, remove, lost, replace)";
        match self.change {
            NodeChange::Weight(_) => vec![(self.node, "weight")],
            NodeChange::Zone(_) => vec![(self.node, "zone")],
            NodeChange::State(_) => vec![(self.node, STATE)],
            NodeChange::Replaces(dead) => [self.node, dead]
                .into_iter()
                .flat_map(|node| [STATE, "weight", "zone"].map(|kind| (node, kind)))
                .collect(),
        }
    }
}

impl NodeChange {
    fn check(&self) -> Result<(), String> {
        match self {
            Self::Weight(weight) if !(1..=limits::WEIGHT_MAX).contains(weight) => Err(format!(
                "the weight {weight} must lie in 1..={}; drain the node if it is to hold nothing",
                limits::WEIGHT_MAX
            )),
            Self::Zone(zone) if zone.is_empty() || zone.len() > limits::ZONE_BYTES_MAX => {
                Err(format!("the zone must have 1 to {} bytes", limits::ZONE_BYTES_MAX))
            }
            Self::Weight(_) | Self::Zone(_) | Self::State(_) | Self::Replaces(_) => Ok(()),
        }
    }
}

/// A preview of changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The epoch that the preview is based on.
    pub epoch: u64,
    /// The current number of partitions.
    #[serde(default)]
    pub partitions_before: u16,
    /// The number of partitions after the changes.
    #[serde(default)]
    pub partitions_after: u16,
    /// The partitions that would begin to move.
    pub moves: Vec<PlannedMove>,
    /// Each node's share now. Partitions that move count for the nodes that they move to.
    pub load_before: BTreeMap<NodeId, NodeLoad>,
    /// Each node's share after the changes.
    pub load_after: BTreeMap<NodeId, NodeLoad>,
    /// The single failures that would then take a quorum, or the last copy, from a partition.
    pub exposed: Vec<Exposure>,
}

/// A failure and its consequences.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    /// The node or the zone that fails.
    pub failure: String,
    /// The partitions of all buckets that could not be read or written any more.
    pub without_quorum: u64,
    /// The partitions of these without any copy left.
    pub without_copy: u64,
}

/// One partition that would move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMove {
    /// The number of copies that its table is to have.
    pub copies: u8,
    /// Its table.
    #[serde(default)]
    pub table: TableId,
    /// The partition.
    pub partition: u16,
    /// The current holders.
    pub from: Vec<NodeId>,
    /// The next holders.
    pub to: Vec<NodeId>,
}

impl Layout {
    /// The layout after these changes. Its moves have the session `u64::MAX`.
    ///
    /// # Errors
    /// The reason for which the changes would be refused.
    pub fn with(&self, changes: &Changes) -> Result<Self, Refused> {
        let mut next = self.clone();
        next.change(u64::MAX, changes)?;
        Ok(next)
    }

    /// The number of copies that a bucket asks for.
    #[must_use]
    pub fn wanted_copies(&self, policy: &BucketPolicy) -> usize {
        let holding = self.nodes.values().filter(|entry| entry.role.share() > 0).count();
        Self::copies_among(policy, holding)
    }

    /// The number of copies that a bucket asks for if `holding` nodes have a share.
    pub(crate) fn copies_among(policy: &BucketPolicy, holding: usize) -> usize {
        match policy.replicas {
            ON_ALL_NODES => holding,
            // The records of blobs follow the size of the cluster, as their code does. So a cluster of three lacks none.
            copies if policy.service == "blobs" => usize::from(copies).min(holding.max(3)),
            copies => copies.into(),
        }
    }

    /// The number of copies that buckets ask for and that no node for which `is_up` is true holds or
    /// receives.
    #[must_use]
    pub fn missing_copies(&self, is_up: impl Fn(NodeId) -> bool) -> u64 {
        let up: BTreeSet<NodeId> = self.nodes.keys().copied().filter(|node| is_up(*node)).collect();
        let missing = |(id, bucket): (&slipring_model::BucketId, &super::BucketEntry)| {
            let wanted = self.wanted_copies(&bucket.policy) as u64;
            let held = |partition| {
                let target = self.holders(*id, PartitionId(partition)).map_or(&[][..], Holders::target);
                target.iter().filter(|replica| up.contains(&replica.node)).count() as u64
            };
            (0..self.partition_count()).map(|partition| wanted.saturating_sub(held(partition))).sum::<u64>()
        };
        self.buckets.iter().map(missing).sum()
    }

    /// Previews these changes. The layout stays as it is.
    ///
    /// # Errors
    /// The reason for which the changes would be refused.
    pub fn plan(&self, changes: &Changes) -> Result<Plan, Refused> {
        Ok(self.plan_of(&self.with(changes)?))
    }

    /// Previews the step from this layout to `next`. The moves of `next` have the session `u64::MAX`.
    pub(super) fn plan_of(&self, next: &Self) -> Plan {
        let copies = next.copies_by_table();
        let moves = next.moves().filter(|(id, _)| id.session == u64::MAX);
        let nodes = |replicas: &[super::Replica]| replicas.iter().map(|replica| replica.node).collect();
        let planned = moves.map(|(id, holders)| PlannedMove {
            copies: copies.get(&id.table).copied().unwrap_or_default(),
            table: id.table,
            partition: id.partition,
            from: nodes(&holders.replicas),
            to: nodes(holders.target()),
        });
        Plan {
            epoch: self.epoch,
            partitions_before: self.partition_count(),
            partitions_after: next.partition_count(),
            moves: planned.collect(),
            load_before: self.load(),
            load_after: next.load(),
            exposed: next.exposures(),
        }
    }

    /// The single failures, of a node or of a whole zone, that take a quorum from a partition once all moves
    /// are over.
    #[must_use]
    pub fn exposures(&self) -> Vec<Exposure> {
        let zone = |node: &NodeId| self.nodes.get(node).map_or("", |entry| entry.role.zone.as_str());
        let mut found: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        for (id, bucket) in &self.buckets {
            for holders in (0..self.partition_count()).filter_map(|p| self.holders(*id, PartitionId(p))) {
                let nodes: Vec<NodeId> = holders.target().iter().map(|replica| replica.node).collect();
                let quorum = bucket.policy.quorum(nodes.len() as u8);
                let needed = usize::from(quorum.r.max(quorum.w));
                let mut fails = |failure: String, left: usize| {
                    if left < needed {
                        let (quorums, copies) = found.entry(failure).or_default();
                        *quorums += 1;
                        *copies += u64::from(left == 0);
                    }
                };
                nodes.iter().for_each(|node| fails(format!("node {}", node.short()), nodes.len() - 1));
                let zones: BTreeSet<&str> = nodes.iter().map(zone).filter(|zone| !zone.is_empty()).collect();
                for name in zones {
                    let left = nodes.iter().filter(|node| zone(node) != name).count();
                    fails(format!("zone {name}"), left);
                }
            }
        }
        let exposure =
            |(failure, (without_quorum, without_copy))| Exposure { failure, without_quorum, without_copy };
        found.into_iter().map(exposure).collect()
    }

    /// Whether partitions move.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.moves().next().is_some()
    }

    /// The number of partitions, over all buckets, with fewer replicas than their bucket asks for.
    #[must_use]
    pub fn under_replicated(&self) -> usize {
        let partitions = || (0..self.partition_count()).map(PartitionId);
        let of_bucket = |(id, bucket): (&slipring_model::BucketId, &super::BucketEntry)| {
            let wanted = self.wanted_copies(&bucket.policy);
            partitions().filter(|partition| self.replicas(*id, *partition).len() < wanted).count()
        };
        self.buckets.iter().map(of_bucket).sum()
    }

    /// Applies changes and begins their moves. Returns `false` if the layout is already as requested.
    pub(super) fn change(&mut self, index: u64, changes: &Changes) -> Result<bool, Refused> {
        changes.check()?;
        let (before, copies_before) = (self.roles(), self.copies_by_table());
        let mut stand_ins = StandIns::new();
        for change in &changes.nodes {
            self.change_node(change, &mut stand_ins)?;
        }
        self.respread(&changes.spreads)?;
        if self.roles() == before && self.copies_by_table() == copies_before {
            return Ok(false);
        }
        self.replace_all(index, before, &stand_ins)?;
        Ok(true)
    }

    fn change_node(
        &mut self,
        Change { node, change }: &Change,
        stand_ins: &mut StandIns,
    ) -> Result<(), Refused> {
        let entry = self.nodes.get_mut(node).ok_or(Refused::UnknownNode { node: *node })?;
        match change {
            NodeChange::Weight(weight) => entry.role.weight = *weight,
            NodeChange::Zone(zone) => entry.role.zone.clone_from(zone),
            // A lost node stays lost: placement may already count without its copies.
            NodeChange::State(state) if entry.role.state == NodeState::Lost => {
                if *state != NodeState::Lost {
                    return Err(Refused::Impossible(format!(
                        "node {} is lost; let it join as a new node",
                        node.short()
                    )));
                }
            }
            NodeChange::State(state) => entry.role.state = *state,
            NodeChange::Replaces(dead) => replace_node(self, *dead, *node, stand_ins)?,
        }
        Ok(())
    }

    /// Computes a new placement after roles changed from `before`.
    pub(super) fn replace_all(
        &mut self,
        index: u64,
        before: BTreeMap<NodeId, Role>,
        stand_ins: &StandIns,
    ) -> Result<(), Refused> {
        let since = self.epoch + 1;
        self.place(index, since, stand_ins).map_err(|error| {
            Refused::Impossible(match error {
                Infeasible::NoNodes => {
                    "no node would be left to hold data; start another one that joins, or restore one, first"
                        .to_owned()
                }
                Infeasible::NothingToPlace | Infeasible::Zones => error.to_string(),
            })
        })?;
        self.roles_before.get_or_insert(before);
        self.settle();
        self.epoch = since;
        Ok(())
    }

    /// Removes leaving nodes that hold nothing. Once nothing moves, no change can be reverted.
    pub(super) fn settle(&mut self) {
        // The former target of a move may still vote in a shard.
        let may_vote = |role: &Role| role.state == NodeState::Leaving && !self.moving_homes().is_empty();
        let has_files =
            |node: &NodeId, role: &Role| role.state == NodeState::Leaving && self.keeps_files(*node);
        let gone = |node: &NodeId, role: &Role| {
            !role.state.stays() && !self.holds_any(*node) && !may_vote(role) && !has_files(node, role)
        };
        let entries = self.nodes.iter();
        let gone: Vec<NodeId> =
            entries.filter(|(node, entry)| gone(node, &entry.role)).map(|(node, _)| *node).collect();
        gone.iter().for_each(|node| drop(self.nodes.remove(node)));
        self.keepers.retain(|node| self.nodes.contains_key(node));
        self.settle_services();
        if self.is_placed() {
            self.roles_before = None;
            self.copies_before.clear();
        }
    }

    /// Reverts the changes that caused the current moves. Nodes that joined since become drained.
    pub(super) fn revert(&mut self, index: u64) -> Result<(), Refused> {
        let Some(before) = self.roles_before.take() else { return Ok(()) };
        let now = self.roles();
        for (node, entry) in &mut self.nodes {
            match before.get(node) {
                _ if entry.role.state == NodeState::Lost => {}
                Some(role) => entry.role = role.clone(),
                None => entry.role.state = NodeState::Drained,
            }
        }
        self.spread_back();
        self.turn_back(index, self.epoch + 1);
        self.replace_all(index, now, &StandIns::new())?;
        // A second revert changes nothing.
        self.roles_before = None;
        Ok(())
    }

    fn roles(&self) -> BTreeMap<NodeId, Role> {
        self.nodes.iter().map(|(node, entry)| (*node, entry.role.clone())).collect()
    }
}

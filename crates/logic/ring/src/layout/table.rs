//! Tables: the holders of each partition, and the targets of those that move.
//!
//! A partition moves in two steps, as a Raft group changes its members. Once its `next` replicas are agreed
//! on, requests need a quorum of the current replicas and one of the next. When every next replica has taken
//! over all that a quorum of the current ones holds, the next become its only replicas. A move can be
//! redirected or reverted at any time, because until its end every request has had a quorum of the current
//! replicas.
//!
//! Invariant: a partition has at most one move at a time. The move's session is the index of the command that
//! set its target.
//! Source: joint consensus, Raft (Ongaro 2014), 4.3.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::{NodeId, limits, planted};

use super::deferral::QuorumCheck;
use super::{Layout, StandIns, TableId};
use crate::placement::{Burdens, Infeasible, Placement, Request, even_out, solve_beside, solve_with_homes};

/// One node's copy of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replica {
    /// The node.
    pub node: NodeId,
    /// Unique within the partition: the index of the command that placed this replica, and the replica's
    /// number within that command.
    pub assignment: u64,
}

/// The holders of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holders {
    /// In preference order.
    pub replicas: Vec<Replica>,
    /// The current move, if there is one.
    pub next: Option<Move>,
    /// The epoch since which these holders apply. Requests under an older layout are refused.
    pub since: u64,
}

/// A move in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The next holders, in preference order.
    pub replicas: Vec<Replica>,
    /// The index of the command that set the target.
    pub session: u64,
}

/// The unique id of one move of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MoveId {
    /// The table. Serialized as `copies`, its name in all stored formats.
    #[serde(rename = "copies")]
    pub table: TableId,
    /// The partition.
    pub partition: u16,
    /// The index of the command that set the target.
    pub session: u64,
}

/// The holders of each partition, by partition number.
pub(super) type Table = Vec<Holders>;

impl Holders {
    /// The holders after the move, if there is one.
    #[must_use]
    pub fn target(&self) -> &[Replica] {
        self.next.as_ref().map_or(&self.replicas, |next| &next.replicas)
    }

    /// This node's current or next copy.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Option<Replica> {
        self.replicas.iter().chain(self.target()).find(|replica| replica.node == node).copied()
    }

    /// The nodes that a placement of `copies` copies should prefer: the targets. If there are to be fewer
    /// copies, only those targets that already hold all data, if they suffice.
    fn worth_keeping(&self, copies: u8) -> Vec<NodeId> {
        let target = nodes_in_order(self.target());
        let holding = nodes_of(&self.replicas);
        let have_all: Vec<NodeId> = target.iter().filter(|node| holding.contains(*node)).copied().collect();
        let wanted = usize::from(copies);
        if target.len() > wanted && have_all.len() >= wanted { have_all } else { target }
    }

    /// Sets the target to these nodes, valid from `since` unless unchanged. Remaining copies keep their
    /// assignment; new ones derive theirs from `index`.
    pub(super) fn aim(&mut self, nodes: &[NodeId], index: u64, since: u64) {
        let assign = |(nth, node): (usize, &NodeId)| {
            let kept = self.of(*node);
            kept.unwrap_or_else(|| new_replica(*node, index, nth))
        };
        let target: Vec<Replica> = nodes.iter().enumerate().map(assign).collect();
        let wanted = nodes_of(&target);
        match &mut self.next {
            Some(next) if nodes_of(&next.replicas) == wanted => next.replicas = target,
            None if nodes_of(&self.replicas) == wanted => self.replicas = target,
            Some(_) if nodes_of(&self.replicas) == wanted => {
                *self = Self { replicas: target, next: None, since };
            }
            _ => {
                // Planted bug: all moves of a partition share one session number.
                let session = if planted("ReuseSession") { 0 } else { index };
                self.next = Some(Move { replicas: target, session });
                self.since = since;
            }
        }
    }
}

/// The moves of one table.
pub(super) fn moves(id: TableId, table: &Table) -> impl Iterator<Item = (MoveId, &Holders)> {
    table.iter().enumerate().filter_map(move |(partition, holders)| {
        let session = holders.next.as_ref()?.session;
        Some((MoveId { table: id, partition: partition as u16, session }, holders))
    })
}

impl Layout {
    /// Computes a new placement for every table, as epoch `since`, and redirects current moves where needed.
    /// Copies of a replaced node count as its stand-in's, so that the stand-in gets exactly these.
    pub(super) fn place(&mut self, index: u64, since: u64, stand_ins: &StandIns) -> Result<(), Infeasible> {
        self.confine_buckets();
        let roles = || self.nodes.iter().map(|(node, entry)| (*node, &entry.role));
        let mut tables = BTreeMap::new();
        let mut burdens = Burdens::default();
        let quorums = QuorumCheck::new(self, &self.deferral.absent);
        let mut deferred = 0;
        for (id, copies) in self.copies_by_table() {
            let mut table = self.tables.get(&id).cloned().unwrap_or_default();
            let stand_in = |node: NodeId| stand_ins.get(&node).copied().unwrap_or(node);
            let worth_keeping = |holders: &Holders| -> Vec<NodeId> {
                holders.worth_keeping(copies).into_iter().map(stand_in).collect()
            };
            let owner = self.buckets.iter().find(|(bucket, _)| TableId::own(**bucket) == id);
            let weights = owner.and_then(|(bucket, _)| self.placed_shards(*bucket));
            let pieces = weights.as_ref().map_or(self.partition_count(), |weights| weights.len() as u16);
            let partitions_each = usize::from(self.partition_count() / pieces);
            let before: Placement = table.iter().step_by(partitions_each).map(worth_keeping).collect();
            let copies_of = |node| before.iter().filter(|nodes| nodes.contains(&node)).count();
            let hosts = owner.and_then(|(_, entry)| self.hosts(&entry.policy, copies_of));
            let roles = roles().filter(|(node, _)| hosts.as_ref().is_none_or(|hosts| hosts.contains(node)));
            let request = Request {
                partitions: pieces,
                replicas: copies,
                zones: copies,
                nodes: roles.map(|(node, role)| (node, (role.zone.clone(), role.share()))).collect(),
            };
            let placed = match weights {
                Some(weights) => {
                    let placed =
                        even_out(&request, &before, solve_beside(&request, &before, &burdens)?, &weights);
                    burdens.add(&placed);
                    placed
                }
                None => solve_with_homes(&request, &before, &self.growing_homes(id))?,
            };
            if table.is_empty() {
                table = placed.iter().map(|nodes| new_holders(nodes, index, since)).collect();
            } else {
                let aimed = table
                    .iter_mut()
                    .zip(placed.iter().flat_map(|nodes| std::iter::repeat_n(nodes, partitions_each)));
                for (holders, nodes) in aimed {
                    if quorums.forbids(id, holders, nodes) {
                        deferred += 1;
                        holders.aim(&nodes_in_order(&holders.replicas), index, since);
                    } else {
                        holders.aim(nodes, index, since);
                    }
                }
            }
            tables.insert(id, table);
        }
        let homes = self.moving_homes();
        self.tables = tables;
        self.deferral.partitions = deferred;
        self.move_back(&homes, index);
        Ok(())
    }

    /// Ends the moves in `arrived`: their next replicas become the only ones. Moves of other sessions are
    /// ignored.
    pub(super) fn arrive(&mut self, arrived: &[MoveId], since: u64) -> bool {
        let mut is_changed = false;
        for id in arrived {
            let table = self.tables.get_mut(&id.table);
            let Some(holders) = table.and_then(|table| table.get_mut(usize::from(id.partition))) else {
                continue;
            };
            if let Some(next) = holders.next.take_if(|next| next.session == id.session) {
                (holders.replicas, holders.since) = (next.replicas, since);
                is_changed = true;
            }
        }
        is_changed
    }

    /// Cancels every current move.
    pub(super) fn turn_back(&mut self, index: u64, since: u64) {
        let homes = self.moving_homes();
        for holders in self.tables.values_mut().flatten().filter(|holders| holders.next.is_some()) {
            (holders.next, holders.since) = (None, since);
        }
        self.move_back(&homes, index);
    }

    /// The nodes that hold a partition, without those that only receive one.
    #[must_use]
    pub fn replica_nodes(&self) -> BTreeSet<NodeId> {
        self.tables
            .values()
            .flatten()
            .flat_map(|holders| &holders.replicas)
            .map(|replica| replica.node)
            .collect()
    }

    /// Whether a node holds any partition, or receives one.
    #[must_use]
    pub fn holds_any(&self, node: NodeId) -> bool {
        self.tables.values().flatten().any(|holders| holders.of(node).is_some())
    }
}

/// The `nth` replica that a command places. Its dots must differ from those of the others.
fn new_replica(node: NodeId, index: u64, nth: usize) -> Replica {
    const { assert!(limits::REPLICAS_MAX < 8) };
    // Planted bug: a replica gets the assignment number of an earlier one.
    let (index, nth) = (if planted("ReuseAssignment") { 0 } else { index }, nth as u64);
    // Buckets on all nodes can have more than eight copies. The highest bit separates their numbers from the others.
    let assignment = if nth < 8 { (index << 3) + nth } else { 1 << 63 | index << 16 | nth };
    Replica { node, assignment }
}

fn new_holders(nodes: &[NodeId], index: u64, since: u64) -> Holders {
    let replicas = nodes.iter().enumerate().map(|(nth, node)| new_replica(*node, index, nth)).collect();
    Holders { replicas, next: None, since }
}

fn nodes_in_order(replicas: &[Replica]) -> Vec<NodeId> {
    replicas.iter().map(|replica| replica.node).collect()
}

fn nodes_of(replicas: &[Replica]) -> BTreeSet<NodeId> {
    replicas.iter().map(|replica| replica.node).collect()
}

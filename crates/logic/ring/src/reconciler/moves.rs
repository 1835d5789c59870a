//! The moves that can end, and the obstacles to the others.
//!
//! A move ends when its targets have taken the data over. It does not wait for a target that is away, if the others are a write
//! quorum and no fewer than the replicas that answer now. The absent target then catches up like any replica that has missed writes.
//!
//! Invariant: after a move, a write quorum of the new replicas has every acknowledged write.

use std::collections::{BTreeMap, BTreeSet};

use slipring_model::{BucketPolicy, NodeId, Quorum, planted};

use super::{Observed, Wait, is_lost, keeps_majority, representatives};
use crate::layout::{Holders, Layout, MoveId, NodeState, Replica, TableId};

/// The number of old replicas from which a target must take a partition over, itself included.
///
/// At least one of these took part in each acknowledged write, and the other replicas alone could neither acknowledge nor answer a
/// request. Data that only lost replicas held is lost, so then all others must answer. If reads may miss writes anyway, a replica that
/// is away and keeps its copy is not needed: it passes its writes on when it returns.
pub fn sources_needed(
    holders: &Holders,
    quorum: Quorum,
    is_lost: impl Fn(NodeId) -> bool,
    is_away: impl Fn(NodeId) -> bool,
) -> usize {
    let n = holders.replicas.len();
    let least = usize::from(quorum.r.min(quorum.w)).clamp(1, n);
    // Planted bug: a node takes over a partition after one source has answered.
    let least = if planted("AskOneSource") { n } else { least };
    let overlaps = usize::from(quorum.r) + usize::from(quorum.w) > n;
    let is_excused =
        |node| !overlaps && is_away(node) && nodes(holders.target()).any(|target| target == node);
    let left = nodes(&holders.replicas).filter(|node| !is_lost(*node)).count();
    let excused = nodes(&holders.replicas).filter(|node| !is_lost(*node) && is_excused(*node)).count();
    (n + 1 - least).min((left - excused).max(left.min(1)))
}

enum Progress {
    Complete,
    Copying,
    Absent(NodeId),
    Full(NodeId),
}

pub(super) fn arrived(layout: &Layout, observed: &Observed, waits: &mut Vec<Wait>) -> Vec<MoveId> {
    if !layout.is_moving() {
        return Vec::new();
    }
    let mut policies: BTreeMap<TableId, Vec<&BucketPolicy>> = BTreeMap::new();
    for (id, entry) in representatives(layout) {
        policies.entry(entry.table(id)).or_default().push(&entry.policy);
    }
    let mut arrived = BTreeSet::new();
    let mut absent: BTreeMap<NodeId, usize> = BTreeMap::new();
    let mut full: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (id, holders) in layout.moves() {
        match progress(layout, observed, id, holders, policies.get(&id.table).map_or(&[], Vec::as_slice)) {
            Progress::Complete => _ = arrived.insert(id),
            Progress::Copying => {}
            Progress::Absent(node) => *absent.entry(node).or_default() += 1,
            Progress::Full(node) => *full.entry(node).or_default() += 1,
        }
    }
    waits.extend(absent.into_iter().map(|(node, partitions)| Wait::MovesNeed { node, partitions }));
    waits.extend(full.into_iter().map(|(node, partitions)| Wait::Room { node, partitions }));
    for (node, entry) in layout.nodes() {
        let gives_away = matches!(entry.role.state, NodeState::Drained | NodeState::Leaving);
        // The node may go once its moves have ended, so one of them stays open.
        if gives_away
            && observed.has(*node, |health| health.may_stand_in)
            && let Some((id, _)) = layout.moves().find(|(_, holders)| holders.of(*node).is_some())
            && arrived.remove(&id)
        {
            waits.push(Wait::StandIn(*node));
        }
    }
    let is_leaving =
        |node| layout.nodes().get(&node).is_some_and(|entry| entry.role.state == NodeState::Leaving);
    let remains = |node| observed.counts(layout, node) && !is_leaving(node);
    if observed.voters.iter().any(|voter| is_leaving(*voter)) && !keeps_majority(&observed.voters, remains) {
        waits.push(Wait::Votes);
        arrived.clear();
    }
    // Nobody answers a node that is no member, so the outcome of its requests would be unknown. Its last move stays open for them.
    let complete = arrived.clone();
    for node in layout.nodes().keys().copied() {
        let own = || layout.moves().filter(move |(_, holders)| holders.of(node).is_some()).map(|(id, _)| id);
        if is_leaving(node)
            && observed.has(node, |health| health.has_clients)
            && own().all(|id| complete.contains(&id))
            && let Some(last) = own().next()
        {
            arrived.remove(&last);
            waits.push(Wait::Clients(node));
        }
    }
    arrived.into_iter().collect()
}

fn progress(
    layout: &Layout,
    observed: &Observed,
    id: MoveId,
    holders: &Holders,
    policies: &[&BucketPolicy],
) -> Progress {
    let has_data = |node: &NodeId| observed.has(*node, |health| health.taken_over.contains(&id));
    let is_away = |node: NodeId| observed.liveness(node).is_away();
    let answering = |replicas| nodes(replicas).filter(|node| observed.counts(layout, *node)).count();
    let quorums = |replicas: &[Replica]| {
        let n = u8::try_from(replicas.len()).unwrap_or(u8::MAX);
        policies.iter().map(move |policy| policy.quorum(n))
    };
    let target = holders.target();
    let lacking: Vec<NodeId> = nodes(target).filter(|node| !has_data(node)).collect();
    let write_quorum = quorums(target).map(|quorum| usize::from(quorum.w)).max().unwrap_or(1);
    let enough = write_quorum.max(answering(&holders.replicas)).min(target.len());
    // Planted bug: a move waits for a target that is away, although the others suffice.
    let enough = if planted("MovesWaitForTheDead") { target.len() } else { enough };
    let away: Vec<NodeId> = lacking.iter().copied().filter(|node| is_away(*node)).collect();
    if let Some(first) = away.first().filter(|_| target.len() - away.len() < enough) {
        return Progress::Absent(*first);
    }
    if lacking.len() == away.len() {
        return Progress::Complete;
    }
    let needed = quorums(&holders.replicas)
        .map(|quorum| sources_needed(holders, quorum, |node| is_lost(layout, node), is_away))
        .max();
    let absent_source = nodes(&holders.replicas).find(|node| is_away(*node) && !is_lost(layout, *node));
    if let Some(node) = absent_source.filter(|_| Some(answering(&holders.replicas)) < needed) {
        return Progress::Absent(node);
    }
    // A shard adds its new voter only when that has the records, and drops no old voter before.
    let is_home = || layout.shards().any(|(.., (table, home))| (table, home.0) == (id.table, id.partition));
    let is_new = |node: &&NodeId| nodes(&holders.replicas).all(|old| old != **node);
    if let Some(node) = away.iter().find(is_new).filter(|_| is_home()) {
        return Progress::Absent(*node);
    }
    let is_full = |node: &&NodeId| !is_away(**node) && observed.has(**node, |health| health.is_full);
    lacking.iter().find(is_full).map_or(Progress::Copying, |node| Progress::Full(*node))
}

pub(super) fn nodes(replicas: &[Replica]) -> impl Iterator<Item = NodeId> + '_ {
    replicas.iter().map(|replica| replica.node)
}

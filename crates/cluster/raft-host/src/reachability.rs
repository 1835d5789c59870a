//! Finds out whether a shard has a leader that other nodes reach and this node does not. Clients should use those nodes then.
//!
//! Invariant: only the report of a replica that follows such a leader counts. So a shard without a leader makes no node unready.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::NodeId;
use slipring_raft::EntryId;
use slipring_tasks::join_all;
use slipring_wire::OwnShard;

use crate::message::Body;
use crate::shard::Shard;

const TIMEOUT: Duration = Duration::from_millis(900);
/// Nodes notice the death of a leader within this time of each other.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);

/// Updates `Queues::unreachable_leader`. It sends no message while this node reaches all replicas, or its own replica has a leader.
pub(crate) fn probe(shard: &Arc<Shard>) {
    let peering = &shard.host.local.peering;
    let has_leader = shard.candidate().is_some_and(|(own, _)| own.leader.is_some());
    if has_leader || holders(shard).into_iter().all(|node| peering.is_reachable(node)) {
        shard.queues.lock().unreachable_leader = None;
        return;
    }
    let shard = Arc::clone(shard);
    peering.tasks.spawn("search for an unreachable leader", async move {
        let mut leader = unreachable_leader(&shard).await;
        let known = shard.queues.lock().unreachable_leader;
        if leader.is_some() && leader != known {
            tokio::time::sleep(CONFIRM_AFTER).await;
            leader = unreachable_leader(&shard).await.filter(|again| leader == Some(*again));
        }
        shard.queues.lock().unreachable_leader = leader;
    });
}

/// The leader that the other replicas follow, if this node has no connection to it.
async fn unreachable_leader(shard: &Shard) -> Option<NodeId> {
    let host = &shard.host;
    let question = Body::Report { epoch: 0 };
    let ask = |node| host.ask::<(EntryId, Option<(OwnShard, u64)>)>((node, shard.id), &question, TIMEOUT);
    let answers = join_all(holders(shard).into_iter().map(ask)).await;
    let replicas = answers.into_iter().flatten().filter_map(|(_, replica)| replica);
    let (_, leader) = replicas.map(|(own, _)| (own.term, own.leader)).max()?;
    leader.filter(|leader| !host.local.peering.is_reachable(*leader))
}

/// The other nodes to which the layout gives a replica.
fn holders(shard: &Shard) -> Vec<NodeId> {
    let local = &shard.host.local;
    let view = local.view();
    let Some(holders) = shard.id.holders(&view.layout) else {
        return Vec::new();
    };
    view.layout
        .nodes()
        .keys()
        .copied()
        .filter(|node| *node != local.me && holders.of(*node).is_some())
        .collect()
}

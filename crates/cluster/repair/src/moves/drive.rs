//! Completes moves: the leader of the layout group asks the next replicas which moves they have taken over, and
//! proposes the arrivals. If the leader dies, the next leader asks again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slipring_model::{Mutant, NodeId};
use slipring_requests::held_by;
use slipring_ring::{Command, Layout, MoveId, NodeState, TableId};
use slipring_tasks::{coarse_sleep, warn_limited};
use slipring_wire::{CountHeld, Reply, Request};
use tokio::time::Instant;

use super::Moves;

/// The interval between two rounds of questions to the next replicas.
const INTERVAL: Duration = Duration::from_millis(200);
/// While other moves go on, arrivals are collected for this time. Each change of the layout takes milliseconds on every node,
/// and delays its clients.
const COLLECTED_FOR: Duration = Duration::from_secs(1);
/// The time limit for an answer.
const PATIENCE: Duration = Duration::from_millis(500);

impl Moves {
    /// Completes moves while this node leads, until the node stops.
    pub(super) async fn run_driver(self: Arc<Self>) {
        let mut due = Instant::now();
        loop {
            coarse_sleep(INTERVAL).await;
            let view = self.local.view();
            if !view.layout.is_moving() || !self.local.routing.group().is_leader() || self.is_idle_mutant() {
                continue;
            }
            let mut arrived = self.arrived(&view.layout).await;
            let waiting = self.awaiting_handoff(&view.layout).await;
            arrived.retain(|id| !waiting.contains(id));
            if arrived.is_empty() || Instant::now() < due && arrived.len() < view.layout.moves().count() {
                continue;
            }
            if self.needs_leaving_voters(&view.layout) {
                continue;
            }
            due = Instant::now() + COLLECTED_FOR;
            tracing::info!(partitions = arrived.len(), "partitions have arrived");
            if let Err(error) = self.local.routing.propose(Command::Arrived { moves: arrived }).await {
                tracing::info!(%error, "the layout group has not agreed on the arrivals yet");
            }
        }
    }

    /// Whether the majority of the layout group still depends on leaving nodes that are about to hand their votes over.
    /// The last arrival stops these nodes, and the others could then never agree on anything again.
    fn needs_leaving_voters(&self, layout: &Layout) -> bool {
        let voters = self.local.routing.group().status().voters;
        let next_voters = layout.voters();
        let stays = |node: &&NodeId| {
            next_voters.contains(node)
                || layout.nodes().get(node).is_none_or(|entry| entry.role.state != NodeState::Leaving)
        };
        voters.iter().filter(stays).count() <= voters.len() / 2
    }

    /// One move of each drained or leaving node that may still hold writes as a stand-in. The node may go once its moves have ended.
    async fn awaiting_handoff(&self, layout: &Layout) -> Vec<MoveId> {
        let mut waiting = Vec::new();
        for (node, entry) in layout.nodes() {
            if !matches!(entry.role.state, NodeState::Drained | NodeState::Leaving) {
                continue;
            }
            let own = layout.moves().find_map(|(id, holders)| holders.of(*node).map(|_| id));
            let Some(id) = own else { continue };
            for (bucket, known) in layout.buckets() {
                let question = CountHeld { bucket: *bucket, epoch: layout.epoch() };
                if known.policy.is_sloppy() && held_by(&self.local, *node, question).await != Some(0) {
                    warn_limited!(peer = %node.short(), "a move waits until this stand-in has handed off its keys, or is given up");
                    waiting.push(id);
                    break;
                }
            }
        }
        waiting
    }

    fn is_idle_mutant(&self) -> bool {
        Mutant::DriveInFirstTerm.is_planted() && self.local.routing.group().status().ballot.term > 1
    }

    /// Asks every next replica for the moves that it has taken over. Returns the complete moves.
    async fn arrived(&self, layout: &Layout) -> Vec<MoveId> {
        let targets: BTreeSet<NodeId> = layout
            .moves()
            .flat_map(|(_, holders)| holders.target().iter().map(|replica| replica.node))
            .collect();
        let asking = targets.into_iter().map(|node| async move { (node, self.taken_over_by(node).await) });
        arrived(layout, &futures::future::join_all(asking).await.into_iter().collect())
    }

    async fn taken_over_by(&self, node: NodeId) -> BTreeSet<MoveId> {
        let reply = if node == self.local.me {
            Some(self.held.taken_over())
        } else {
            self.local.peering.request(node, Request::Moves, PATIENCE).await
        };
        let Some(Reply::TakenOver(moves)) = reply else { return BTreeSet::new() };
        let id = |(table, partition, session)| MoveId { table: TableId(table), partition, session };
        moves.into_iter().map(id).collect()
    }
}

/// The moves that every next replica has taken over, according to their answers.
fn arrived(layout: &Layout, told: &BTreeMap<NodeId, BTreeSet<MoveId>>) -> Vec<MoveId> {
    let has = |node: &NodeId, id: &MoveId| told.get(node).is_some_and(|moves| moves.contains(id));
    layout
        .moves()
        .filter(|(id, holders)| holders.target().iter().all(|replica| has(&replica.node, id)))
        .map(|(id, _)| id)
        .collect()
}

#[cfg(test)]
mod tests {
    use slipring_samples::{join, node, settled};

    use super::*;

    #[test]
    fn move_is_complete_when_every_next_replica_has_its_data() {
        let mut layout = settled(3);
        join(&mut layout, 4);
        let all: Vec<MoveId> = layout.moves().map(|(id, _)| id).collect();
        let mut told: BTreeMap<NodeId, BTreeSet<MoveId>> =
            (1..=4).map(|byte| (node(byte), all.iter().copied().collect())).collect();
        assert_eq!(arrived(&layout, &told), all);
        let late = *all.first().expect("something moves");
        told.get_mut(&node(4)).expect("it was told").remove(&late);
        assert_eq!(arrived(&layout, &told), all.get(1..).expect("the rest"));
        assert!(all.len() > 1 && arrived(&layout, &BTreeMap::new()).is_empty());
    }
}

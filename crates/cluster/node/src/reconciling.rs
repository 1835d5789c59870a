//! Drives the reconciler: observes the members, and carries out the decisions while this node leads the layout group.
//!
//! The decisions keep no state. If the leader dies, the next one observes again, and continues.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use slipring_bootstrap::return_secret;
use slipring_layout_group::PROPOSAL_PATIENCE;
use slipring_model::{BucketId, NodeId, planted};
use slipring_replica::View;
use slipring_requests::held_by;
use slipring_ring::reconciler::{Decision, Health, Liveness, Observed, Wait, reconcile};
use slipring_ring::{
    Amendment, Change, Changes, Command, GiveUp, GivenUp, Layout, MoveId, NodeChange, NodeEntry, NodeState,
    Proposal, SETTINGS_LEVEL, TableId,
};
use slipring_tasks::{Boxed, block_in_place, coarse_sleep, join_all, warn_limited};
use slipring_wire::{CountHeld, Reply, Request};
use tokio::time::Instant;

use crate::liveness::Contact;
use crate::running::Running;

/// The intervals between two observations of the members, and between two decisions of the leader.
const OBSERVATION_INTERVAL: Duration = Duration::from_millis(400);
const DECISION_INTERVAL: Duration = Duration::from_millis(200);
/// While other moves go on, arrivals are collected for this time. Each change of the layout takes milliseconds on every node, and
/// delays its clients.
const COLLECTED_FOR: Duration = Duration::from_secs(1);
/// The pause after the objection of an application, which may have surveyed all its data.
const OBJECTION_PAUSE: Duration = Duration::from_secs(2);
/// The time limit for the answer of a member.
const PATIENCE: Duration = Duration::from_millis(500);
/// The purge of buckets with one acknowledgement waits this long for a member that was given up: seven days.
const PURGE_HOLD_MS: u64 = 7 * 24 * 3_600_000;

impl Running {
    /// Observes the members until the node stops.
    pub(crate) async fn run_observer(self: Arc<Self>) {
        loop {
            coarse_sleep(OBSERVATION_INTERVAL).await;
            let view = self.local.view();
            let has_leader =
                self.local.routing.group().status().deciding().is_some() && self.local.peering.may_serve();
            let contacts = view.layout.nodes().iter().map(|(node, entry)| self.contact(*node, entry));
            self.silences.lock().observe(self.local.now(), has_leader, contacts);
        }
    }

    /// Carries out the decisions whenever this node leads, until the node stops.
    pub(crate) async fn run_reconciler(self: Arc<Self>) {
        let group = self.local.routing.group();
        let mut arrivals_due = Instant::now();
        let mut loss_due = Instant::now();
        let mut logged = Vec::new();
        loop {
            coarse_sleep(DECISION_INTERVAL).await;
            let view = self.local.view();
            let decision = if group.is_leader() { self.decide(&view).await } else { Decision::default() };
            group.assign_votes(decision.voters);
            if decision.give_up.is_none() {
                *self.objection.lock() = None;
            }
            let needs_operator =
                |wait: &&Wait| wait.remedy().is_some() && !matches!(wait, Wait::Return { .. });
            let mut obstacles: Vec<String> =
                decision.waits.iter().filter(needs_operator).map(Wait::to_string).collect();
            obstacles.extend(self.objection.lock().clone());
            self.metrics.reconciler_waits.set(obstacles.len() as i64);
            for obstacle in obstacles.iter().filter(|obstacle| !logged.contains(*obstacle)) {
                warn_limited!("the cluster waits: {obstacle}");
            }
            logged = obstacles;
            for wait in &decision.waits {
                if let Wait::StandIn(node) = wait {
                    warn_limited!(peer = %node.short(), "a move waits until this stand-in has handed off its keys, or is given up");
                }
            }

            if let Some(absent) = decision.absent {
                self.amend(Amendment::DeferMoves(absent)).await;
                continue;
            }
            let now_ms = self.local.peering.time.agreed_ms();
            let is_late = |record: &&GivenUp| {
                record.holds_purge && now_ms.saturating_sub(record.at_ms) >= PURGE_HOLD_MS
            };
            if let Some(record) = view.layout.given_up().iter().find(is_late).filter(|_| group.is_leader()) {
                self.amend(Amendment::ResumePurge(record.node)).await;
            }
            if let Some(node) =
                decision.give_up.filter(|_| Instant::now() >= loss_due && self.local.peering.may_serve())
            {
                self.give_up(node).await;
                if self.objection.lock().is_some() {
                    loss_due = Instant::now() + OBJECTION_PAUSE;
                }
                continue;
            }
            let is_due =
                Instant::now() >= arrivals_due || decision.arrived.len() == view.layout.moves().count();
            // Planted bug: only the first leader of the layout group completes moves.
            let is_idle = planted("DriveInFirstTerm") && group.status().ballot.term > 1;
            if is_due && !is_idle && !decision.arrived.is_empty() {
                arrivals_due = Instant::now() + COLLECTED_FOR;
                tracing::info!(partitions = decision.arrived.len(), "partitions have arrived");
                if let Err(error) =
                    self.local.routing.propose(Command::Arrived { moves: decision.arrived }).await
                {
                    tracing::info!(%error, "the layout group has not agreed on the arrivals yet");
                }
            }
        }
    }

    async fn amend(&self, amendment: Amendment) {
        let proposal = Proposal::Amendment(amendment);
        if let Err(error) = self.local.routing.group().propose_leading(proposal, PROPOSAL_PATIENCE).await {
            tracing::info!(%error, "the layout group has not agreed on a step of the reconciler yet");
        }
    }

    async fn give_up(&self, node: NodeId) {
        let changes = Changes::from(vec![Change { node, change: NodeChange::State(NodeState::Lost) }]);
        for application in self.applications() {
            if let Some(objection) = application.objection(changes.clone()).await {
                let node = node.short();
                *self.objection.lock() = Some(format!(
                    "node {node} is not given up, because {objection}; start the nodes that are down, or accept the loss with \
                     `slipring remove --lost {node} --force`"
                ));
                return;
            }
        }
        *self.objection.lock() = None;
        // The applications may have taken seconds.
        let view = self.local.view();
        if self.decide(&view).await.give_up != Some(node) {
            return;
        }
        tracing::warn!(node = %node.short(), after_ms = self.cluster_settings.get().replace_after_ms, "a node is gone for too long and given up");
        let proposal = if view.layout.has_used(SETTINGS_LEVEL) {
            let peering = &self.local.peering;
            let token = return_secret(peering, node).map(|secret| (secret.token_id(), secret.hash()));
            let at_ms = peering.time.agreed_ms();
            Proposal::Amendment(Amendment::GiveUp(GiveUp {
                node,
                expected_epoch: view.epoch(),
                token,
                at_ms,
            }))
        } else {
            Proposal::Command(changes.command(Some(view.epoch())))
        };
        // The proposal goes to no other leader, because another leader has made other observations.
        if let Err(error) = self.local.routing.group().propose_leading(proposal, PROPOSAL_PATIENCE).await {
            tracing::warn!(%error, "a node could not be given up yet");
        }
    }

    /// The decision of the reconciler from the observations of this node. A cluster at rest is asked nothing.
    pub(crate) fn decide<'a>(&'a self, view: &'a View) -> Boxed<'a, Decision> {
        Boxed::new(async move {
            let layout = &view.layout;
            let group = self.local.routing.group().status();
            let replace_after = Duration::from_millis(self.cluster_settings.get().replace_after_ms);
            let mut observed = Observed {
                has_leader: group.deciding().is_some(),
                voters: group.voters.into_iter().collect(),
                replaces: !replace_after.is_zero(),
                ..Observed::default()
            };
            for (node, entry) in layout.nodes() {
                let contact = self.contact(*node, entry);
                let liveness = self.silences.lock().liveness(self.local.now(), contact, replace_after);
                observed.members.insert(*node, Health { liveness, ..Health::default() });
            }
            let has_overdue = observed.members.values().any(|health| health.liveness == Liveness::Overdue);
            if !observed.has_leader
                || !has_overdue && !layout.is_moving() && layout.deferral().absent.is_empty()
            {
                return reconcile(layout, &observed);
            }
            let examined = observed
                .members
                .iter_mut()
                .map(|(node, health)| self.examine(view, *node, health, has_overdue));
            join_all(examined).await;
            block_in_place(|| reconcile(layout, &observed))
        })
    }

    fn contact(&self, node: NodeId, entry: &NodeEntry) -> Contact {
        let peering = &self.local.peering;
        let (is_connected, presence) = (peering.is_reachable(node), peering.presence(node));
        Contact { node, incarnation: entry.incarnation, is_connected, presence }
    }

    async fn examine(&self, view: &View, node: NodeId, health: &mut Health, has_overdue: bool) {
        health.is_full = view.buckets().any(|known| !self.local.has_room(node, &known.bucket.policy));
        if health.liveness.answers() && view.layout.deferral().absent.contains(&node) {
            health.is_starting =
                self.status_of(node).await.is_none_or(|report| report.is_agreed != Some(true));
        }
        if has_overdue && health.liveness.answers() {
            health.may_lack_writes = self.status_of(node).await.is_none_or(|report| report.may_lack_writes);
        }
        if !view.layout.is_moving() {
            return;
        }
        health.taken_over = self.taken_over_by(node).await;
        health.may_stand_in = self.may_stand_in(&view.layout, node).await;
        let is_leaving =
            view.layout.nodes().get(&node).is_some_and(|entry| entry.role.state == NodeState::Leaving);
        if (has_overdue || is_leaving)
            && let Some(report) = self.status_of(node).await
        {
            health.has_clients = report.has_clients;
            let led = report.shards.iter().filter(|shard| shard.leader == Some(node) && shard.is_whole);
            health.leads = led.map(|shard| (BucketId(shard.bucket), shard.shard)).collect();
        }
    }

    async fn taken_over_by(&self, node: NodeId) -> BTreeSet<MoveId> {
        let reply = match node == self.local.me {
            true => Some(self.repair.taken_over()),
            false => self.local.peering.request(node, Request::Moves, PATIENCE).await,
        };
        let Some(Reply::TakenOver(moves)) = reply else { return BTreeSet::new() };
        let id = |(table, partition, session)| MoveId { table: TableId(table), partition, session };
        moves.into_iter().map(id).collect()
    }

    async fn may_stand_in(&self, layout: &Layout, node: NodeId) -> bool {
        let state = layout.nodes().get(&node).map(|entry| entry.role.state);
        if !matches!(state, Some(NodeState::Drained | NodeState::Leaving)) || !layout.holds_any(node) {
            return false;
        }
        for (bucket, _) in layout.buckets().iter().filter(|(_, entry)| entry.policy.is_sloppy()) {
            if held_by(&self.local, node, CountHeld { bucket: *bucket, epoch: layout.epoch() }).await
                != Some(0)
            {
                return true;
            }
        }
        false
    }

    /// Checks that the nodes that a change removes at once are not needed for the majority of the layout group.
    pub(crate) fn keeps_majority(&self, layout: &Layout, changes: &Changes) -> bool {
        let leaves = |change: &Change| change.change == NodeChange::State(NodeState::Leaving);
        let next = changes.nodes.iter().any(leaves).then(|| block_in_place(|| layout.with(changes)));
        let Some(Ok(next)) = next else { return true };
        let voters: BTreeSet<NodeId> = self.local.routing.group().status().voters.into_iter().collect();
        let is_removed =
            |node: &NodeId| layout.nodes().contains_key(node) && !next.nodes().contains_key(node);
        let remains = |node| next.nodes().contains_key(&node) && self.local.peering.is_reachable(node);
        !voters.iter().any(is_removed) || slipring_ring::reconciler::keeps_majority(&voters, remains)
    }
}

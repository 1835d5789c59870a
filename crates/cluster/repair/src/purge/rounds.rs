//! The rounds of the purge, which the leader of the layout group runs. Any change of the layout in between voids one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slipring_model::{BucketId, NodeId, Timestamp, planted};
use slipring_replica::View;
use slipring_requests::Requests;
use slipring_ring::Command;
use slipring_tasks::join_all;
use slipring_wire::{Confirm, Question, Stocks, Survey};
use tokio::time::Instant;

use super::Purge;
use super::plan::{Answers, Readiness};

/// Stamps that lie further ahead come from a wrong clock. Their partitions do not wait for that time.
const PLAUSIBLE_AHEAD_MS: u64 = 1_000;
/// The time for the exchanges of one node. Its work is not lost if it takes longer.
const CONFIRM_PATIENCE: Duration = Duration::from_secs(600);

impl Purge {
    /// Runs a round in each interval while this node leads, until the node stops.
    pub(crate) async fn run_rounds(self: Arc<Self>, requests: Arc<Requests>, interval: Duration) {
        let mut due = Instant::now() + interval;
        loop {
            tokio::time::sleep_until(due).await;
            due = Instant::now() + interval;
            let view = self.local.view();
            let leads = self.local.routing.group().is_leader() && self.local.peering.may_serve();
            // Planted bug: replicas never run exchanges.
            let is_possible = !view.layout.is_moving() && !planted("SkipExchange");
            let waits_for = match leads && is_possible {
                true => self.round(&requests, &view).await,
                false => BTreeSet::new(),
            };
            if self.local.view().layout.changed_at() == view.layout.changed_at() {
                self.report(&view, &waits_for);
            }
        }
    }

    /// Returns the nodes for which some partitions wait.
    async fn round(&self, requests: &Arc<Requests>, view: &View) -> BTreeSet<NodeId> {
        let now_ms = self.local.peering.time.agreed_ms();
        let plausible = Timestamp::from_unix_ms(now_ms.saturating_add(PLAUSIBLE_AHEAD_MS));
        let survey = Survey { epoch: view.epoch(), plausible, syncs: false };
        let mut answers = Answers { first: self.survey_all(view, &survey).await, ..Answers::default() };
        let wanted = answers.wanted(&view.layout);
        if wanted.is_empty() {
            return BTreeSet::new();
        }
        for bucket in wanted {
            self.confirm_all((requests, view), bucket, &mut answers).await;
        }
        answers.last = self.survey_all(view, &Survey { syncs: true, ..survey }).await;
        let now = Timestamp::from_unix_ms(self.local.peering.time.agreed_ms());
        let (round, waits_for) = answers.round(&view.layout, now);
        if !round.floors.is_empty() {
            match self.local.routing.propose(Command::Purge(round)).await {
                Ok(_) => drop(self.metrics.purge_rounds.inc()),
                Err(error) => {
                    tracing::debug!(%error, "the layout group has not agreed on a round of the purge")
                }
            }
        }
        waits_for
    }

    /// The state of a global bucket. With `settles`, all replicas of this cluster first get each other's writes, and sync them.
    ///
    /// # Errors
    /// The nodes that hold it up.
    pub(crate) async fn readiness(
        &self,
        (requests, view): (&Arc<Requests>, &View),
        bucket: BucketId,
        settles: bool,
    ) -> Result<Readiness, BTreeSet<NodeId>> {
        let survey = Survey { epoch: view.epoch(), plausible: Timestamp::LATEST, syncs: false };
        let mut answers = Answers { first: self.survey_all(view, &survey).await, ..Answers::default() };
        if settles {
            self.confirm_all((requests, view), bucket, &mut answers).await;
            answers.last = self.survey_all(view, &Survey { syncs: true, ..survey }).await;
        } else {
            let present: Vec<NodeId> = answers.first.keys().copied().collect();
            answers.confirmed = present.iter().map(|node| ((bucket, *node), present.clone())).collect();
            answers.last = answers.first.clone();
        }
        answers.readiness(&view.layout, bucket)
    }

    async fn confirm_all(
        &self,
        (requests, view): (&Arc<Requests>, &View),
        bucket: BucketId,
        answers: &mut Answers,
    ) {
        let present: Vec<NodeId> = answers.first.keys().copied().collect();
        let asking = present
            .iter()
            .map(|node| self.confirm_on(*node, requests, confirm(view, bucket, *node, &present)));
        let confirmed = present.iter().zip(join_all(asking).await);
        answers.confirmed.extend(confirmed.filter_map(|(node, peers)| Some(((bucket, *node), peers?))));
    }

    async fn survey_all(&self, view: &View, survey: &Survey) -> BTreeMap<NodeId, Stocks> {
        let patience = self.local.timeouts.request * 4;
        let ask = async |node: NodeId| {
            let stocks = match node == self.local.me {
                true => tokio::time::timeout(patience, self.survey(survey.clone())).await.ok()?.ok()?,
                false => self.local.peering.ask(node, survey.clone(), patience).await.ok()?,
            };
            Some((node, stocks))
        };
        join_all(view.layout.nodes().keys().copied().map(ask)).await.into_iter().flatten().collect()
    }

    async fn confirm_on(
        &self,
        node: NodeId,
        requests: &Arc<Requests>,
        confirm: Confirm,
    ) -> Option<Vec<NodeId>> {
        match node == self.local.me {
            true => self.confirm(requests, confirm).await.ok(),
            false => self.ask_patiently(node, confirm.epoch, confirm).await,
        }
    }

    /// Asks a peer for long work under a layout. Gives up when the peer is lost, or the layout changes.
    pub(crate) async fn ask_patiently<Q: Question>(
        &self,
        node: NodeId,
        epoch: u64,
        question: Q,
    ) -> Option<Q::Answer> {
        let local = &self.local;
        let is_void = async {
            while local.peering.is_reachable(node) && local.view().layout.changed_at() <= epoch {
                tokio::time::sleep(local.timeouts.request).await;
            }
        };
        tokio::select! {
            biased;
            answer = local.peering.ask(node, question, CONFIRM_PATIENCE) => answer.ok(),
            () = is_void => None,
        }
    }

    fn report(&self, view: &View, waits_for: &BTreeSet<NodeId>) {
        let before = std::mem::replace(&mut *self.waits_for.lock(), waits_for.iter().copied().collect());
        for node in waits_for.iter().filter(|node| view.layout.nodes().contains_key(node)) {
            if !before.contains(node) {
                tracing::info!(peer = %node.short(), "tombstones stay until this node has confirmed them, or is replaced");
            }
        }
    }
}

/// The question for one node. Of two replicas, the one with the lower id asks the other.
fn confirm(view: &View, bucket: BucketId, node: NodeId, present: &[NodeId]) -> Confirm {
    let places = view.bucket(bucket).into_iter().flat_map(|bucket| &bucket.places);
    let sharing: BTreeSet<&NodeId> =
        places.filter(|place| place.is_held_by(node)).flat_map(|place| &place.replicas).collect();
    let peers = present.iter().filter(|peer| **peer > node && sharing.contains(peer)).copied().collect();
    Confirm { epoch: view.epoch(), bucket, peers }
}

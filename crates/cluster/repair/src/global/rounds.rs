//! The purge of a global bucket. A round has the steps of a local one, with the replicas of all clusters in it.
//!
//! The cluster with the lowest number leads. Each cluster lets its replicas settle, all clusters compare, and each settles again.
//! The leader then moves its floors on, and the others learn that from its catalogue.
//!
//! Invariant: a round begins only when all replicas of all clusters work with the one before, and no cluster joins during it.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::{BucketId, Error, Floor, NodeId, Timestamp, planted};
use slipring_replica::View;
use slipring_requests::Requests;
use slipring_ring::{GlobalChange, Lineage};
use slipring_tasks::join_all;
use slipring_wire::CompareClusters;

use super::catalogue::named;
use super::message::{Named, Question, Step};
use super::{Global, Membership, globals};
use crate::anti_entropy::unknown_bucket;
use crate::purge::Readiness;

impl Global {
    /// Runs a round for each bucket in each interval while this node leads, until the node stops.
    pub(super) async fn run_rounds(&self, requests: &Arc<Requests>, interval: Duration) {
        loop {
            tokio::time::sleep(interval).await;
            let members = self.members().ok();
            let is_first = |members: &Membership| members.others.keys().all(|other| *other > members.own);
            let leader =
                members.filter(|members| is_first(members) && self.local.routing.group().is_leader());
            for bucket in globals(&self.local.view()).map(|known| known.bucket.id) {
                let slow = match &leader {
                    Some(members) => self.round(requests, members, bucket).await.err().unwrap_or_default(),
                    None => Vec::new(),
                };
                let is_waiting = self.purge.waiting_in(bucket) > 0 || !self.expiry_wait(bucket).is_zero();
                for neighbour in self.neighbours() {
                    neighbour.with_outbox(bucket, |outbox| {
                        outbox.holds_up_purge = is_waiting && slow.contains(&neighbour.member)
                    });
                }
            }
        }
    }

    /// # Errors
    /// The clusters that hold the round up.
    async fn round(
        &self,
        requests: &Arc<Requests>,
        members: &Membership,
        bucket: BucketId,
    ) -> Result<(), Vec<u32>> {
        let view = self.local.view();
        let Some(named) = view.bucket(bucket).and_then(|bucket| named(&view, bucket)) else { return Ok(()) };
        let first = self.prepare_all(requests, members, (&named, Step::Look)).await?;
        if !first.iter().any(|ready| ready.wants_round) {
            return Ok(());
        }
        let mut last = Vec::new();
        for step in if members.others.is_empty() {
            &[Step::Settle][..]
        } else {
            &[Step::Settle, Step::Compare, Step::Settle]
        } {
            last = self.prepare_all(requests, members, (&named, *step)).await?;
        }
        // A replica that has lost a write between two steps may have hidden it from another cluster.
        if first.iter().zip(&last).any(|(first, last)| first.token != last.token) {
            return Ok(());
        }
        let sealed = floor_to_seal(&last, self.clocks_ms(members));
        let next = named.1.next(u64::from_le_bytes(self.local.peering.own.entropy.bytes()));
        let lineage = Lineage { is_fence: last.iter().any(|ready| ready.has_start), ..next };
        match self.change(GlobalChange::Follow { bucket, lineage, sealed }).await {
            Ok(()) => _ = self.metrics.rounds.inc(),
            Err(error) => tracing::debug!(%error, "the layout group has not agreed on a round of the purge"),
        }
        Ok(())
    }

    /// The time of each cluster, in Unix milliseconds. An unknown clock counts as the slowest.
    fn clocks_ms(&self, members: &Membership) -> Vec<u64> {
        let neighbours = self.neighbours.lock();
        let clock_ms = |member| neighbours.get(member)?.clock_ms(self.local.now());
        let others = members.others.keys().map(|member| clock_ms(member).unwrap_or(0));
        others.chain([self.local.peering.time.agreed_ms()]).collect()
    }

    async fn prepare_all(
        &self,
        requests: &Arc<Requests>,
        members: &Membership,
        (named, step): (&Named, Step),
    ) -> Result<Vec<Readiness>, Vec<u32>> {
        let prepare = async |member: u32| {
            if member == members.own {
                return self.prepare(requests, named, members.epoch, step).await;
            }
            let neighbour = self.neighbours.lock().get(&member).cloned().ok_or_else(other_members)?;
            neighbour.ask(self.clusters()?, &Question::Prepare(named.clone(), members.epoch, step)).await
        };
        let all: Vec<u32> = members.others.keys().copied().chain([members.own]).collect();
        let (answers, mut slow) = (join_all(all.iter().copied().map(prepare)).await, Vec::new());
        for (member, error) in
            all.iter().zip(&answers).filter_map(|(member, answer)| Some((*member, answer.as_ref().err()?)))
        {
            tracing::debug!(member, bucket = %named.0, %error, "a cluster holds up the purge");
            slow.push(member);
        }
        // Planted bug: a round of the purge does not wait for a cluster that is away.
        let counts = |answer: &Result<_, _>| answer.is_ok() || !planted("PurgeWithoutClusters");
        answers.into_iter().filter(counts).collect::<Result<_, _>>().map_err(|_| slow)
    }

    /// Takes one step of a round in this cluster.
    pub(super) async fn prepare(
        &self,
        requests: &Arc<Requests>,
        (name, lineage): &Named,
        epoch: u64,
        step: Step,
    ) -> Result<Readiness, Error> {
        let view = self.local.view();
        let (bucket, _) = view.layout.bucket_named(&name.to_string()).ok_or_else(unknown_bucket)?;
        if view.layout.lineage(bucket) != Some(*lineage) || view.layout.is_moving() {
            return Err(Error::unavailable("it has another round, or moves data"));
        }
        if step == Step::Compare {
            self.compare_all(&view, bucket, epoch).await?;
        }
        let ready = self.purge.readiness((requests, &view), bucket, step == Step::Settle).await;
        self.purge.note_global(bucket, ready.as_ref().err());
        // A newcomer that this cluster admits from now on gets only cells that have passed this step.
        self.members_at(epoch).await?;
        ready.map_err(|nodes| {
            let nodes: Vec<String> = nodes.iter().map(|node| node.short()).collect();
            Error::unavailable(format!("it waits for node {}", nodes.join(", ")))
        })
    }

    async fn compare_all(&self, view: &View, bucket: BucketId, epoch: u64) -> Result<(), Error> {
        let members = self.members_at(epoch).await?;
        let clusters: Vec<u32> = members.others.into_keys().filter(|other| *other < members.own).collect();
        let places = view.bucket(bucket).into_iter().flat_map(|bucket| &bucket.places);
        let nodes: std::collections::BTreeSet<NodeId> =
            places.filter_map(|place| place.replicas.first().copied()).collect();
        let compare = async |node: NodeId| {
            let question = CompareClusters { epoch: view.epoch(), bucket, clusters: clusters.clone() };
            match node == self.local.me {
                true => self.compare_for_round(question).await.ok(),
                false => self.purge.ask_patiently(node, view.epoch(), question).await,
            }
        };
        let is_complete =
            join_all(nodes.into_iter().map(compare)).await.iter().all(|failed| *failed == Some(0));
        is_complete
            .then_some(())
            .ok_or_else(|| Error::unavailable("a comparison with another cluster is incomplete"))
    }

    async fn members_at(&self, epoch: u64) -> Result<Membership, Error> {
        Some(self.clusters()?.current_members().await?)
            .filter(|members| members.epoch == epoch)
            .ok_or_else(other_members)
    }
}

/// The floor that a round seals, given the readiness and the time of each cluster.
fn floor_to_seal(clusters: &[Readiness], mut clocks_ms: Vec<u64>) -> Floor {
    // All later writes get timestamps above the floor, so it stops at a time that a majority of the clusters has reached. A lower
    // floor is always safe: the tombstones above it wait for a later round.
    clocks_ms.sort_unstable();
    let majority_ms = clocks_ms.iter().nth_back(clocks_ms.len() / 2).copied().unwrap_or(0);
    let mut stamp = clusters.iter().map(|ready| ready.floor.stamp).max().unwrap_or_default();
    // Planted bug: the fastest clock of all regions raises the timestamps of every key.
    if !planted("SpreadFastestClock") {
        stamp = stamp.min(Timestamp::from_unix_ms(majority_ms));
    }
    // Every cluster has passed this time, so none can still renew a TTL that ended before it. The next round delivers the
    // renewals that were made in time, and only then does this floor count as seen.
    let expired_ms = clusters.iter().map(|ready| ready.floor.expired_ms).min().unwrap_or(0);
    Floor { stamp, expired_ms }
}

fn other_members() -> Error {
    Error::unavailable("the members of the federation have changed")
}

//! The purge of tombstones: deleted keys, removed members and expired values. This file has the part of each replica.
//!
//! The leader of the layout group runs rounds while any node has tombstones (`rounds.rs`). A round asks all nodes for their state, lets
//! all replicas exchange, and asks again after a sync. Then the layout moves the floors on (`model::Floors`). Three rounds free a trace.
//!
//! Invariant: a cell that travels under an epoch was read from a store after the round that made this epoch. Older ones are refused.

mod plan;
mod rounds;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_model::{BucketId, Error, NodeId, PartitionId, planted};
use slipring_replica::{Backlog, BucketView, Class, Place, View};
use slipring_requests::{LocalNode, Requests};
use slipring_tasks::warn_limited;
use slipring_wire::{Confirm, Stock, Stocks, Survey};
use tokio::time::Instant;

use crate::anti_entropy::{AntiEntropy, unknown_bucket};
use crate::metrics::RepairMetrics;
use crate::sweep::Sweeper;
pub(crate) use plan::Readiness;

/// The interval between two looks for tombstones that are due without a new floor.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Another node may take the next step for a global bucket, so the result of one counts only for this time.
const GLOBAL_WAIT_KEPT: Duration = Duration::from_secs(120);

/// The purge on one node.
pub struct Purge {
    local: LocalNode,
    anti_entropy: Arc<AntiEntropy>,
    sweeper: Arc<Sweeper>,
    metrics: RepairMetrics,
    /// Locked while the node works for a [`Confirm`]: of a local bucket, and of a global one.
    confirming: [tokio::sync::Mutex<()>; 2],
    waits_for: Mutex<Vec<NodeId>>,
    /// The nodes that have held up the last step for each global bucket, if this node has taken it.
    global_waits: Mutex<BTreeMap<BucketId, (Instant, Vec<NodeId>)>>,
}

impl Purge {
    pub(crate) fn new(
        local: LocalNode,
        anti_entropy: Arc<AntiEntropy>,
        sweeper: Arc<Sweeper>,
        metrics: RepairMetrics,
    ) -> Self {
        Self {
            local,
            anti_entropy,
            sweeper,
            metrics,
            confirming: Default::default(),
            waits_for: Mutex::default(),
            global_waits: Mutex::default(),
        }
    }

    /// The number of tombstones on this node.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        purged(&self.local.view()).map(tombstones).sum()
    }

    pub(crate) fn waiting_in(&self, bucket: BucketId) -> u64 {
        self.local.view().bucket(bucket).map_or(0, tombstones)
    }

    /// The members that have held up the last round, if this node leads.
    #[must_use]
    pub fn waits_for(&self) -> Vec<NodeId> {
        let mut nodes = BTreeSet::from_iter(self.waits_for.lock().clone());
        let mut global = self.global_waits.lock();
        global.retain(|_, (at, _)| at.elapsed() < GLOBAL_WAIT_KEPT);
        nodes.extend(global.values().flat_map(|(_, nodes)| nodes));
        nodes.into_iter().collect()
    }

    pub(crate) fn note_global(&self, bucket: BucketId, waits_for: Option<&BTreeSet<NodeId>>) {
        self.global_waits
            .lock()
            .insert(bucket, (Instant::now(), waits_for.into_iter().flatten().copied().collect()));
    }

    pub(crate) fn refresh_metrics(&self) {
        self.metrics.tombstones_waiting.set(self.waiting() as i64);
        self.metrics.purge_waits_for.clear();
        for node in self.waits_for() {
            self.metrics.purge_waits_for.get_or_create(&[("peer", node.to_string())]).set(1);
        }
    }

    /// Removes the tombstones under the floors, until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut epochs = self.local.routing.epochs();
        loop {
            drop(tokio::time::timeout(LOOK_INTERVAL, epochs.changed()).await);
            for bucket in purged(&self.local.view()).filter(|_| self.local.peering.may_serve()) {
                if let Err(error) = self.remove_tombstones(bucket).await {
                    warn_limited!(bucket = %bucket.bucket.name, %error, "traces of deleted keys could not be removed");
                }
            }
        }
    }

    async fn remove_tombstones(&self, view: &BucketView) -> Result<(), Error> {
        let (bucket, due) = (&view.bucket, tombstones(view));
        let class = Class::Expiry(Backlog { due, kept: due + bucket.keys_roughly() });
        for (partition, _) in held(view).filter(|(_, place)| place.floors.epoch > 0) {
            while bucket.quorum().is_purge_due(partition) {
                let count =
                    self.local.stores.budget.run(class, || bucket.quorum().purge_some(partition)).await?;
                self.metrics.purged.inc_by(count as u64);
            }
        }
        Ok(())
    }

    /// The state of this node's buckets.
    ///
    /// # Errors
    /// `Unavailable`: the node serves no copy, has another layout, or its disk has failed.
    pub fn survey(&self, Survey { epoch, plausible, syncs }: Survey) -> BoxFuture<'_, Result<Stocks, Error>> {
        Box::pin(async move {
            let view = self.view_of(epoch).await?;
            // Planted bug: a replica confirms a floor before its disk has the writes.
            if syncs && !planted("ConfirmBeforeSync") {
                self.local.stores.syncer.mark_dirty();
                self.local.stores.next_sync().await?;
            }
            let is_damaged = self.local.stores.disk.has_damaged_table();
            let stock = |view: &BucketView| {
                let mut stock =
                    Stock { troubles: view.bucket.troubles().filter(|_| !is_damaged), ..Stock::default() };
                // Planted bug: the purge of a sloppy bucket waits only for the replicas.
                if self.local.stores.stand_in.count(&view.bucket) != Ok(0) && !planted("PurgeIgnoresStandIns")
                {
                    stock.troubles = None;
                }
                for (partition, _) in held(view) {
                    let (latest, wants_round) = view.bucket.quorum().stock(partition);
                    stock.ahead.extend((latest > plausible).then_some(partition.0));
                    (stock.latest, stock.wants_round) =
                        (stock.latest.max(latest), stock.wants_round || wants_round);
                }
                (view.bucket.id, stock)
            };
            Ok(Stocks {
                expired_ms: self.local.peering.time.drop_ms(),
                buckets: purged(&view).map(stock).collect(),
            })
        })
    }

    /// Removes the dead cells of a bucket, and exchanges it with some peers. Returns those with which that is complete.
    ///
    /// # Errors
    /// `Unavailable`: as for [`Purge::survey`], or the node still works for an earlier round.
    pub fn confirm<'a>(
        &'a self,
        requests: &'a Arc<Requests>,
        Confirm { epoch, bucket, peers }: Confirm,
    ) -> BoxFuture<'a, Result<Vec<NodeId>, Error>> {
        Box::pin(async move {
            let (view, local) = (self.view_of(epoch).await?, &self.local);
            let bucket = view.bucket(bucket).ok_or_else(unknown_bucket)?;
            let [of_local, of_global] = &self.confirming;
            let turn = if bucket.bucket.policy.is_global() { of_global } else { of_local }.try_lock();
            let _turn = turn.map_err(|_| Error::unavailable("this node still works for an earlier round"))?;
            // A trace that only some replicas have removed would look like a difference.
            self.remove_tombstones(bucket).await?;
            for (partition, _) in held(bucket).filter(|(_, place)| place.alone().is_none()) {
                // After a start, only the reading for the tree finds dead cells.
                let range = partition.start(view.bits)..=partition.end(view.bits);
                bucket.bucket.quorum().sum(&range, (&local.stores.budget, Class::Upkeep)).await?;
            }
            self.sweeper.sweep(&view, bucket, requests).await?;
            let mut complete = Vec::new();
            for peer in peers {
                let is_shared = |place: &Place| place.is_held_by_both(local.me, peer);
                if self.anti_entropy.exchange(&view, (peer, Class::Upkeep), bucket, is_shared).await? {
                    complete.push(peer);
                }
            }
            Ok(complete)
        })
    }

    /// The view of this epoch or of later rounds, once the fences of this epoch are in force.
    pub(crate) async fn view_of(&self, epoch: u64) -> Result<Arc<View>, Error> {
        self.local.peering.check_may_serve()?;
        let is_known = self.local.routing.at_least(epoch, self.local.timeouts.request).await;
        let view = Some(self.local.view()).filter(|view| is_known && view.layout.changed_at() <= epoch);
        view.ok_or_else(|| Error::unavailable("this node works with another layout"))
    }
}

fn purged(view: &View) -> impl Iterator<Item = &BucketView> {
    view.buckets().filter(|bucket| bucket.bucket.policy.keeps_tombstones())
}

pub(crate) fn held(bucket: &BucketView) -> impl Iterator<Item = (PartitionId, &Place)> {
    (0..).map(PartitionId).zip(&bucket.places).filter(|(_, place)| place.mine.is_some())
}

fn tombstones(bucket: &BucketView) -> u64 {
    held(bucket).map(|(partition, _)| bucket.bucket.quorum().tombstones(partition)).sum()
}

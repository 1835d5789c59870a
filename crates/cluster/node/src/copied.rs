//! A node whose data directory is a copy. The layout group and each shard doubt their own logs; this module guards the backups, and
//! the other replicas: until the copy has caught up with them, none of them is given up or loses a partition on the strength of
//! its data.
//!
//! If all members are copies, the original cluster may still run elsewhere, and write to the same target. So a copy takes no
//! scheduled backup until it meets a member that is none, or an operator sets the schedule again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slipring_model::bucket::EngineKind;
use slipring_model::{BucketId, NodeId};
use slipring_ring::{
    BackupChange, Change, Changes, Command, FailedBackup, Layout, NodeState, objection_of_copies,
};
use slipring_storage::CopyRecord;
use slipring_tasks::{block_in_place, coarse_sleep, join_all, warn_limited};

use crate::node::Node;
use crate::running::Running;

const START_INTERVAL: Duration = Duration::from_millis(100);
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// The operator hears of a copy that still waits for the others after this time.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// The reason why a copy does not serve.
pub(crate) const UNCONFIRMED: &str = "the data directory of this node is a copy, which may lack acknowledged writes, so it waits for \
    the other nodes: start them, and if their addresses have changed, name one with --join. If one is lost, and the original stopped before it was copied, stop this node, run `slipring \
    recover --data DIR --reclaim`, and start it again";
const PAUSED: &str = "the schedule is PAUSED, because the data directories of all nodes are copies, and their originals may still \
    use the target. If the cluster has only moved, set the schedule again with `slipring backup schedule`; otherwise give it another \
    target";

impl Running {
    /// Completes the record of a copy, and ends once it has caught up and its schedule may go on.
    pub(crate) async fn run_copy_confirmation(self: Arc<Self>, mut record: CopyRecord) {
        if record.buckets.is_none() {
            self.await_confirmed_start().await;
            let layout = Arc::clone(&self.local.view().layout);
            record.buckets = Some(self.buckets_with_own_shards(&layout));
            record.paused_schedule_ms = schedule_ms(&layout).filter(|_| !record.is_trusted);
            self.store_copy_record(&record);
        }
        loop {
            let stored = record.clone();
            record.has_caught_up = !record.may_lack_writes() || self.has_caught_up();
            if record.paused_schedule_ms.is_some() {
                if schedule_ms(&self.local.view().layout) != record.paused_schedule_ms
                    || self.meets_original().await
                {
                    record.paused_schedule_ms = None;
                } else {
                    self.report_pause().await;
                }
            }
            if record != stored {
                self.store_copy_record(&record);
            }
            self.local.peering.starts.set_may_lack_writes(record.may_lack_writes());
            self.is_unconfirmed_copy.store(record.paused_schedule_ms.is_some(), Ordering::Release);
            if record.has_caught_up && record.paused_schedule_ms.is_none() {
                return;
            }
            // Reads wait for the end of the catch-up.
            coarse_sleep(if record.has_caught_up { SEARCH_INTERVAL } else { START_INTERVAL }).await;
        }
    }

    fn has_caught_up(&self) -> bool {
        let (view, me) = (self.local.view(), self.local.me);
        // The targets of a move wait for this node, and a lost node has nothing to give.
        let may_have_more = |node: &NodeId| {
            let on_disk =
                view.quorum_buckets().filter(|known| known.bucket.policy.engine == EngineKind::Disk);
            view.layout.nodes().get(node).is_some_and(|entry| entry.role.state != NodeState::Lost)
                && on_disk
                    .flat_map(|known| &known.places)
                    .any(|place| place.replicas.contains(&me) && place.replicas.contains(node))
        };
        self.local.peering.may_serve()
            && !self.repair.out_of_step().iter().any(may_have_more)
            && self.shards.has_settled_doubts(&view)
    }

    /// Why some changes should give no node up, as long as other members run from copies, or are silent.
    pub(crate) async fn objection_of_copies(&self, changes: &Changes) -> Option<String> {
        changes.nodes.iter().find_map(Change::given_up)?;
        let layout = Arc::clone(&self.local.view().layout);
        let members = layout.nodes().keys().copied().collect();
        let copies = self.local.peering.doubted_among(members, self.local.timeouts.request).await;
        block_in_place(|| objection_of_copies(&layout, &changes.nodes, &copies))
    }

    async fn await_confirmed_start(&self) {
        let (group, began) = (self.local.routing.group(), self.local.now());
        while group.is_in_doubt() || !self.local.peering.starts.is_agreed() {
            if group.is_in_doubt() && self.local.now().since(began) > WARN_AFTER {
                warn_limited!("{UNCONFIRMED}");
            }
            coarse_sleep(START_INTERVAL).await;
        }
    }

    fn buckets_with_own_shards(&self, layout: &Layout) -> Vec<BucketId> {
        let is_own = |(bucket, shard, _): &(BucketId, u8, _)| {
            layout.shard_holders(*bucket, *shard).is_some_and(|holders| holders.of(self.local.me).is_some())
        };
        let mut buckets: Vec<BucketId> = layout.shards().filter(is_own).map(|(bucket, ..)| bucket).collect();
        buckets.dedup();
        buckets
    }

    fn store_copy_record(&self, record: &CopyRecord) {
        // The earlier record only asks for more caution.
        if let Err(error) = record.store(&self.local.stores.meta) {
            tracing::warn!(%error, "the next start checks the copied data directory again");
        }
    }

    async fn meets_original(&self) -> bool {
        let layout = Arc::clone(&self.local.view().layout);
        let reports = join_all(layout.nodes().keys().map(|node| self.status_of(*node))).await;
        reports.iter().flatten().any(|report| !report.is_copy && report.is_agreed == Some(true))
    }

    /// Makes the check of the schedule fail, on all nodes.
    async fn report_pause(&self) {
        let failure = self.local.view().layout.backups().failure.clone();
        if self.local.routing.group().is_leader()
            && failure.is_none_or(|failure| !failure.message.ends_with(PAUSED))
        {
            tracing::error!("{PAUSED}");
            let failure = FailedBackup {
                at_ms: self.local.peering.time.agreed_ms(),
                message: format!("node {}: {PAUSED}", self.local.me.short()),
            };
            // The next round tries again.
            drop(self.local.routing.propose(Command::Backup(BackupChange::Failed(failure))).await);
        }
    }
}

fn schedule_ms(layout: &Layout) -> Option<u64> {
    layout.backups().schedule.as_ref().map(|schedule| schedule.since_ms)
}

impl Node {
    /// Whether this node must take no scheduled backup, because its whole cluster may be a copy.
    #[must_use]
    pub fn is_unconfirmed_copy(&self) -> bool {
        self.running.is_unconfirmed_copy.load(Ordering::Acquire)
    }
}

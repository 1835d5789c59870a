//! Watches for the ways in which a node can be half alive: a paused process, a hung disk, a service that does not return.
//!
//! Invariant: no watcher touches the disk or waits for a partition in its own task, so none of them can get stuck. Waits count in
//! ticks, so a pause of the process does not look like a hung disk.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::planted;
use slipring_peering::STALL_TICK;
use slipring_raft_host::Shards;
use slipring_requests::LocalNode;
use slipring_tasks::{COARSE_TICK, coarse_sleep};
use tokio::time::sleep;

/// A shorter stall is none, even if requests have a shorter time limit.
const STALL_MIN: Duration = Duration::from_secs(1);
const DISK_TICK: Duration = Duration::from_millis(200);
/// A sync may take this many times as long as a write, because a busy disk has much to write for it.
const SYNC_STALLS: u32 = 10;
/// A partition that stays locked for this many stalls, on a disk that answers, ends the node.
const STUCK_STALLS: u32 = 15;

fn stall(local: &LocalNode) -> Duration {
    local.timeouts.request.max(STALL_MIN)
}

fn is_only_node(local: &LocalNode) -> bool {
    let view = local.view();
    view.layout.nodes().len() == 1 && !view.buckets().any(|known| known.bucket.policy.is_global())
}

/// Notices pauses of the process, until the node stops.
pub(crate) async fn pauses(local: LocalNode) {
    loop {
        local.peering.stalls.set_only_node(is_only_node(&local));
        local.peering.stalls.tick(local.now(), stall(&local));
        let is_waking = local.peering.stalls.is_waking(local.now());
        coarse_sleep(if is_waking { STALL_TICK } else { COARSE_TICK }).await;
    }
}

/// Stops the serving of copies while the disk hangs, until the node stops.
pub(crate) async fn disk(local: LocalNode) {
    let (stores, limit) = (&local.stores, stall(&local));
    let (mut probing, mut syncing, mut sync) = (Duration::ZERO, Duration::ZERO, None);
    loop {
        coarse_sleep(DISK_TICK).await;
        let now = stores.syncer.under_way();
        syncing = if now.is_some() && now == sync { syncing + DISK_TICK } else { Duration::ZERO };
        sync = now;
        probing = if stores.disk.probe() { Duration::ZERO } else { probing + DISK_TICK };
        // Planted bug: a node serves its copies although its disk hangs.
        let is_hung = (probing >= limit || syncing >= limit * SYNC_STALLS) && !planted("IgnoreHungDisk");
        match (local.peering.stalls.set_disk_hung(is_hung), is_hung) {
            (true, true) => {
                tracing::error!("the disk hangs: this node serves no copy until it answers; check the disk")
            }
            (true, false) => tracing::info!("the disk answers again, and this node serves its copies"),
            (false, _) => {}
        }
    }
}

/// Ends the node if a service does not return. A thread cannot be stopped, and it holds the lock of a partition.
pub(crate) async fn services(local: LocalNode, shards: Arc<Shards>) {
    let (stalls, patience) = (&local.peering.stalls, stall(&local) * STUCK_STALLS);
    loop {
        coarse_sleep(stall(&local)).await;
        let view = local.view();
        for bucket in view
            .buckets()
            .map(|bucket| &bucket.bucket)
            .filter(|bucket| bucket.is_busy() || shards.is_busy(bucket.id))
        {
            let (before, own) = (stalls.count(), Arc::clone(bucket));
            let shards = Arc::clone(&shards);
            let is_stuck = !stalls.is_disk_hung()
                && local
                    .stores
                    .syncer
                    .on_disk(move || Ok(own.is_stuck(patience) || shards.is_stuck(own.id, patience)))
                    .await
                    == Ok(true);
            // After a pause, the other watcher needs a moment to count it.
            if is_stuck {
                sleep(2 * STALL_TICK).await;
            }
            if is_stuck && stalls.count() == before {
                let (service, name) = (&bucket.policy.service, &bucket.name);
                local.peering.tasks.fail(format!(
                    "a request of the service \"{service}\" on the bucket {name} has not returned for {} s; look for a loop in \
                     the service",
                    patience.as_secs()
                ));
            }
        }
    }
}

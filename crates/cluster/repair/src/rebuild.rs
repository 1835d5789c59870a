//! Rebuilding: a table with an unreadable part gets the records of that part from the other replicas.
//!
//! The engine names the range of positions that it cannot read. This node fetches all cells of that range, and stores them as new
//! records. Only then does the engine write the table again without the range. Until then, requests on keys of the range fail here
//! as on any damaged record, and other replicas answer them.
//!
//! Invariant: the damage stays visible until its records are synced, so a crash at any step only repeats the work. A range
//! that no other replica has is never dropped.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use slipring_model::bucket::EngineKind;
use slipring_model::{Backoff, Error, PartitionId, planted};
use slipring_raft_host::Shards;
use slipring_replica::{BucketView, View, stored};
use slipring_requests::LocalNode;
use slipring_storage::Unreadable;
use slipring_tasks::warn_limited;

use crate::heal::fetch_range;
use crate::hints::Hints;
use crate::in_sync::SyncTracker;
use crate::room::doubt_disk;

/// The interval between two looks for damage, and the longest delay after a failed attempt.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(8));

/// Rebuilds damaged tables until the node stops.
pub(crate) async fn run(in_sync: Arc<SyncTracker>, hints: Arc<Hints>, shards: Arc<Shards>, rebuilt: Counter) {
    let local = &in_sync.local;
    let mut backoff = BACKOFF;
    loop {
        tokio::time::sleep(backoff.delay()).await;
        if !local.stores.disk.has_damaged_table() || !local.peering.may_serve() {
            continue;
        }
        match rebuild(local, &shards).await {
            Ok(false) => backoff.reset(),
            Ok(true) => {
                backoff.reset();
                rebuilt.inc();
                tracing::warn!("a damaged table was rebuilt from other replicas; check the disk");
                doubt_disk(local);
                // The range may have had hints.
                in_sync.compare_with_all();
                if let Err(error) = hints.recount() {
                    warn_limited!(%error, "some hints cannot be read");
                }
            }
            Err(error) => {
                backoff.increase();
                warn_limited!(%error, "a damaged table could not be rebuilt yet");
            }
        }
    }
}

/// Rebuilds one table. Returns `false` if none is damaged.
async fn rebuild(local: &LocalNode, shards: &Shards) -> Result<bool, Error> {
    let (syncer, disk) = (&local.stores.syncer, || Arc::clone(&local.stores.disk));
    let engine = disk();
    let Some(unreadable) = syncer.on_disk(move || engine.find_unreadable()).await.map_err(stored)? else {
        return Ok(false);
    };
    let view = local.view();
    // Planted bug: a node drops the unreadable records of a table without the copies of the other replicas.
    if !planted("SkipRebuild") {
        for bucket in view.quorum_buckets().filter(|bucket| bucket.bucket.policy.engine == EngineKind::Disk) {
            fetch_bucket(local, &view, bucket, &unreadable).await?;
        }
    }
    shards.give_up(&unreadable)?;
    // A partition that has come to this node since then was not fetched.
    if local.view().layout.changed_at() != view.layout.changed_at() {
        return Err(Error::unavailable("the layout has changed"));
    }
    let engine = disk();
    syncer.on_disk(move || engine.drop_unreadable(&unreadable)).await.map_err(stored).map(|()| true)
}

async fn fetch_bucket(
    local: &LocalNode,
    view: &View,
    bucket: &BucketView,
    unreadable: &Unreadable,
) -> Result<(), Error> {
    let Some(range) = unreadable.within(bucket.bucket.id) else { return Ok(()) };
    // A pack at the end of the range contains records with later positions.
    let range = *range.start()..=*range.end().of_cells().end();
    for (partition, place) in (0..).map(PartitionId).zip(&bucket.places) {
        let part =
            partition.start(view.bits).max(*range.start())..=partition.end(view.bits).min(*range.end());
        // The records of a closed partition are leftovers.
        if !part.is_empty() && place.mine.is_some() && !bucket.bucket.quorum().is_closed(partition) {
            fetch_range(local, (bucket, place), view.epoch(), part).await?;
        }
    }
    Ok(())
}

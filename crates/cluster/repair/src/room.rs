//! The room on this node's disk and in its memory. The node measures it and reports changes to its peers.
//!
//! A node with a full disk or memory stays a member and serves reads. Its peers send writes to replicas with room. If
//! too few replicas have room for a write, the peers refuse it before anything is done. When there is room again, the
//! replicas are compared.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::Room;
use slipring_model::bucket::EngineKind;
use slipring_peering::has_more;
use slipring_replica::Class;
use slipring_requests::LocalNode;
use slipring_tasks::coarse_sleep;
use slipring_wire::StoreRooms;

use crate::in_sync::SyncTracker;

/// The interval between two measurements of the room.
const INTERVAL: Duration = Duration::from_millis(250);
/// The number of measurements between two reports. A repeated report replaces one that was lost.
const TELL_EVERY: u32 = 4;
/// Caches give up memory while less than this part of the limit is free.
const NEEDED_SHARE: u64 = 32;

/// Measures the room and reports changes to the peers, until the node stops.
pub(crate) async fn run(local: LocalNode, in_sync: Arc<SyncTracker>) {
    // Peers assume ample room. Once they have heard otherwise, the report that room is back must be repeated too.
    let mut was_scarce = false;
    for turn in (0..TELL_EVERY).cycle() {
        tokio::select! {
            biased;
            () = local.stores.refused() => tokio::time::sleep(INTERVAL / 10).await,
            () = coarse_sleep(INTERVAL) => {}
        }
        let disk = Arc::clone(&local.stores.disk);
        match local.stores.syncer.on_disk(move || disk.check_room()).await {
            Ok(false) => {}
            Ok(true) => {
                tracing::info!(
                    "the disk has room and files are free: the store was opened again, and writes go on"
                );
                doubt_disk(&local);
            }
            Err(error) => {
                tracing::warn!(%error, "the disk has room and files are free, but the store cannot be opened again yet");
            }
        }
        was_scarce |= tell(&local, &in_sync, was_scarce && turn == 0) != StoreRooms::default();
    }
}

/// Removes a part of each cache while other buckets have nearly filled the memory, or after its limit was lowered. Runs
/// until the node stops.
pub(crate) async fn shrink_caches(local: LocalNode) {
    loop {
        let memory = local.stores.memory.space();
        let is_needed = memory.free < memory.limit / NEEDED_SHARE;
        if !is_needed && !local.view().buckets().any(|bucket| bucket.bucket.quorum().is_resizing()) {
            coarse_sleep(INTERVAL).await;
            continue;
        }
        // A split replaces the buckets, so each round asks for them again.
        for bucket in local.view().buckets() {
            if is_needed {
                bucket.bucket.quorum().shrink();
            }
            if let Err(error) =
                local.stores.budget.run(Class::Upkeep, || bucket.bucket.quorum().evict_some()).await
            {
                tracing::warn!(bucket = %bucket.bucket.name, %error, "a cache could not give memory to other buckets");
            }
        }
        tokio::time::sleep(INTERVAL / 50).await;
    }
}

/// Drops all that is derived from the records on disk, because the engine has opened its files again.
pub(crate) fn doubt_disk(local: &LocalNode) {
    let view = local.view();
    let on_disk = view.buckets().filter(|bucket| bucket.bucket.policy.engine == EngineKind::Disk);
    on_disk.for_each(|bucket| bucket.bucket.doubt());
    local.stores.syncer.mark_dirty();
}

/// Returns the room of this node's stores, after it has reported a change to the peers.
fn tell(local: &LocalNode, in_sync: &SyncTracker, is_reminder: bool) -> StoreRooms {
    let (disk, memory) = local.stores.spaces();
    let now = StoreRooms { disk: disk.room, memory: memory.room };
    let before = local.peering.rooms.replace_own(now);
    if now == before && !is_reminder {
        return now;
    }
    for (store, before, now) in [("disk", before.disk, now.disk), ("memory", before.memory, now.memory)] {
        match now {
            now if now == before => {}
            Room::Ample => tracing::info!("the {store} has room again: every write is taken"),
            Room::Scarce => {
                tracing::warn!("the {store} has little room: only deletions are taken, and reads go on");
            }
            Room::Spent => tracing::error!("the {store} is full: no write is taken; reads go on"),
        }
    }
    let view = local.view();
    for peer in view.layout.nodes().keys().filter(|node| **node != local.me) {
        local.peering.send_room(*peer, now);
        if has_more(now, before) {
            in_sync.peer_connected(*peer);
        }
    }
    now
}

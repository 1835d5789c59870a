//! Removes the records of deleted buckets.
//!
//! No note says which ones are gone: each start looks at all of them again. That also finds the records that a crash or a late
//! write has left, and a look at an empty bucket costs one seek.

use std::collections::BTreeSet;
use std::time::Duration;

use slipring_model::bucket::EngineKind;
use slipring_model::{BucketId, Error, Position};
use slipring_replica::{StandInStore, Stores};
use slipring_requests::LocalNode;
use slipring_storage::RecordSpace;
use slipring_tasks::warn_limited;

/// The delay after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn run(local: LocalNode) {
    let (mut epochs, mut removed) = (local.routing.epochs(), BTreeSet::new());
    loop {
        let due: Vec<BucketId> =
            local.view().layout.deleted_buckets().filter(|bucket| !removed.contains(bucket)).collect();
        let mut has_failed = false;
        for bucket in due {
            match remove(&local.stores, bucket).await {
                Ok(()) => _ = removed.insert(bucket),
                Err(error) => {
                    warn_limited!(bucket = bucket.0, %error, "the records of a deleted bucket could not be removed yet");
                    has_failed = true;
                }
            }
        }
        if has_failed {
            tokio::time::sleep(RETRY_AFTER).await;
        } else if epochs.changed().await.is_err() {
            return;
        }
    }
}

/// The layout has forgotten the engine of the bucket.
async fn remove(stores: &Stores, bucket: BucketId) -> Result<(), Error> {
    for kind in [EngineKind::Memory, EngineKind::Disk] {
        for records in RecordSpace::ALL
            .map(|space| space.id_in(bucket))
            .into_iter()
            .chain([StandInStore::records_of(bucket)])
        {
            stores.remove_range(kind, (records, Position(0)..=Position(u64::MAX)), || true).await?;
        }
    }
    Ok(())
}

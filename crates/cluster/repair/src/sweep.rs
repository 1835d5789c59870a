//! Removes the cells of cleared keys, and clears keys that have expired.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use slipring_model::{Error, PartitionId};
use slipring_replica::{BucketView, Class, View, dead_cells};
use slipring_requests::{LocalNode, Requests, clear_ended};

use crate::upkeep::{has_only_copy, is_first_up};

/// The number of keys that are cleared at the same time.
const CLEARINGS_AT_ONCE: usize = 16;

/// Sweeps all partitions in which cells may have died.
pub(crate) async fn run(local: LocalNode, requests: Arc<Requests>) {
    loop {
        tokio::time::sleep(local.timeouts.request * 4).await;
        let view = local.view();
        for bucket in view.quorum_buckets() {
            if let Err(error) = sweep(&local, &view, bucket, &requests).await {
                tracing::warn!(bucket = %bucket.bucket.name, %error, "cells of deleted keys could not be removed");
            }
        }
    }
}

async fn sweep(
    local: &LocalNode,
    view: &View,
    bucket: &BucketView,
    requests: &Arc<Requests>,
) -> Result<(), Error> {
    for (index, place) in bucket.places.iter().enumerate() {
        let partition = PartitionId(index as u16);
        if place.mine.is_none() || !dead_cells::take_note(&bucket.bucket, partition) {
            continue;
        }
        let mut next = Some(partition.start(view.bits));
        while let Some(from) = next {
            let is_alone = || has_only_copy(local, view, bucket.bucket.id, partition);
            let piece = || dead_cells::sweep_some(&bucket.bucket, from, is_alone);
            let swept = local.stores.budget.run(Class::Upkeep, piece).await?;
            // One replica is enough to clear a key everywhere.
            let is_first = |name: &Bytes| is_first_up(local, view, bucket.bucket.id, name);
            let ended = swept.ended.into_iter().filter(is_first);
            let clearings = ended.map(|name| clear_ended(requests, bucket.bucket.id, name));
            let mut clearings = futures::stream::iter(clearings).buffer_unordered(CLEARINGS_AT_ONCE);
            while let Some(cleared) = clearings.next().await {
                if let Err(error) = cleared {
                    tracing::debug!(bucket = %bucket.bucket.name, %error, "an expired key could not be cleared yet");
                }
            }
            next = swept.next;
        }
    }
    Ok(())
}

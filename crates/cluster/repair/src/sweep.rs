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

/// The sweeps of one node.
pub(crate) struct Sweeper {
    local: LocalNode,
    /// A sweep takes the notes of its partitions. A second one must not find them clean before the first has ended.
    turn: tokio::sync::Mutex<()>,
}

impl Sweeper {
    pub(crate) fn new(local: LocalNode) -> Self {
        Self { local, turn: tokio::sync::Mutex::default() }
    }

    /// Sweeps all buckets, until the node stops.
    pub(crate) async fn run(self: Arc<Self>, requests: Arc<Requests>) {
        loop {
            tokio::time::sleep(self.local.timeouts.request * 4).await;
            let view = self.local.view();
            for bucket in view.quorum_buckets() {
                if let Err(error) = self.sweep(&view, bucket, &requests).await {
                    tracing::warn!(bucket = %bucket.bucket.name, %error, "cells of deleted keys could not be removed");
                }
            }
        }
    }

    /// Sweeps all partitions in which cells may have died.
    pub(crate) async fn sweep(
        &self,
        view: &View,
        bucket: &BucketView,
        requests: &Arc<Requests>,
    ) -> Result<(), Error> {
        let _turn = self.turn.lock().await;
        let mut class = Class::Upkeep;
        for (partition, place) in (0..).map(PartitionId).zip(&bucket.places) {
            if place.mine.is_some() && dead_cells::take_note(bucket.bucket.quorum(), partition) {
                let swept = self.sweep_partition(view, (bucket, partition), &mut class, requests).await;
                swept.inspect_err(|_| dead_cells::note_again(bucket.bucket.quorum(), partition))?;
            }
        }
        Ok(())
    }

    async fn sweep_partition(
        &self,
        view: &View,
        (bucket, partition): (&BucketView, PartitionId),
        class: &mut Class,
        requests: &Arc<Requests>,
    ) -> Result<(), Error> {
        let (local, mut next) = (&self.local, Some(partition.start(view.bits)));
        while let Some(from) = next {
            let is_alone = || has_only_copy(local, view, bucket.bucket.id, partition);
            let piece = || dead_cells::sweep_some(bucket.bucket.quorum(), from, is_alone);
            let swept = local.stores.budget.run(*class, piece).await?;
            // Positions are hashes, so each piece is a sample. The more of it was dead, the larger the share of the next one.
            if swept.found.kept > 0 {
                *class = if swept.found.due > 0 { Class::Expiry(swept.found) } else { Class::Upkeep };
            }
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
        Ok(())
    }
}

//! Operations on all shards of a bucket, or on those of a region, which repeat after a split.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use slipring_model::{BucketId, Error, Position};
use slipring_requests::Region;
use slipring_tasks::{Boxed, try_join_all};

use super::{Shards, no_bucket};
use crate::backup::{ShardBackup, gone};
use crate::message::{AdminTask, ShardId};
use crate::shard::Shard;
use crate::split_cost::{HeldSplit, SplitCost};
use crate::watch::{BucketWatch, Watch, WatchCursor, Watched};
use crate::{admin, forward, transactions};

impl Shards {
    /// The current revision of the shard with the key of this name.
    ///
    /// # Errors
    /// `Invalid`: the bucket is not strong. `Unavailable`: the shard has no leader.
    pub fn revision(&self, bucket: BucketId, name: Bytes) -> Boxed<'_, Result<u64, Error>> {
        despite_splits(move || {
            let name = name.clone();
            async move {
                let all = self.of(bucket)?;
                let number = Position::of(&name).shard(all.len() as u8);
                admin::revision_of(all.get(usize::from(number)).ok_or_else(no_bucket)?, name).await
            }
        })
    }

    /// Returns once this node knows a leader with every acknowledged write, for each shard of a region. Does nothing for a quorum
    /// bucket.
    ///
    /// # Errors
    /// `Unavailable`: a shard has no leader.
    pub fn confirm_leaders<'a>(
        &'a self,
        bucket: BucketId,
        region: &'a Region,
    ) -> Boxed<'a, Result<(), Error>> {
        despite_splits(move || async move {
            let all = self.of(bucket).unwrap_or_default();
            let within = all.iter().filter(|shard| region.within(&shard.id.range()).next().is_some());
            try_join_all(within.map(|shard| admin::revision(shard))).await.map(drop)
        })
    }

    /// Prepares a scan or a count: as [`Shards::confirm_leaders`], but a known leader is not asked, because it confirms its answers.
    ///
    /// # Errors
    /// `Unavailable`: a shard has no leader.
    pub fn find_leaders<'a>(&'a self, bucket: BucketId, region: &'a Region) -> Boxed<'a, Result<(), Error>> {
        let are_known = self
            .buckets
            .load()
            .get(&bucket)
            .into_iter()
            .flat_map(|all| all.iter())
            .all(|shard| shard.leader().is_some());
        if are_known { Boxed::new(async { Ok(()) }) } else { self.confirm_leaders(bucket, region) }
    }

    /// Returns once the leaders of a bucket have applied all writes that have begun, with their highest revision. A quorum bucket has 0.
    ///
    /// # Errors
    /// A shard has no leader.
    pub fn barrier(&self, bucket: BucketId) -> Boxed<'_, Result<u64, Error>> {
        despite_splits(move || async move {
            let all = self.of(bucket).unwrap_or_default();
            let outcomes =
                try_join_all(all.iter().map(|shard| admin::run(shard, AdminTask::Barrier))).await?;
            Ok(outcomes.iter().map(|outcome| outcome.revision).max().unwrap_or(0))
        })
    }

    /// Deletes every key of a region that was acknowledged before the call. Adds their number to `deleted`.
    ///
    /// # Errors
    /// `Unavailable`: nothing was done. `OutcomeUnknown`: some keys may be gone.
    pub fn clear<'a>(
        &'a self,
        bucket: BucketId,
        region: &'a Region,
        deleted: &'a AtomicU64,
    ) -> Boxed<'a, Result<(), Error>> {
        despite_splits(move || async move {
            let all = self.of(bucket)?;
            let is_whole = |shard: &Arc<Shard>| region.within(&shard.id.range()).eq([shard.id.range()]);
            if all.len() > 1 && all.iter().all(is_whole) {
                deleted.fetch_add(transactions::flush(all.into()).await?, Ordering::Relaxed);
                return Ok(());
            }
            self.confirm_leaders(bucket, region).await?;
            for shard in all {
                for range in region.within(&shard.id.range()).collect::<Vec<_>>() {
                    admin::clear(&shard, range, deleted).await?;
                }
            }
            Ok(())
        })
    }

    /// Returns once the keys that a flush has deleted in a region have no records. Does nothing for a quorum bucket.
    ///
    /// # Errors
    /// `Unavailable`: a shard has no leader, or cannot remove them.
    pub fn await_flush<'a>(&'a self, bucket: BucketId, region: &'a Region) -> Boxed<'a, Result<(), Error>> {
        despite_splits(move || async move {
            let mut all = self.of(bucket).unwrap_or_default();
            all.retain(|shard| region.within(&shard.id.range()).next().is_some());
            try_join_all(all.iter().map(|shard| admin::await_flush(shard))).await.map(drop)
        })
    }

    /// Begins a watch.
    ///
    /// # Errors
    /// `Invalid`: the bucket is not strong, or the keys are in several shards. `Forbidden`. `Unavailable`.
    pub fn watch(&self, bucket: BucketId, watched: Watched) -> Boxed<'_, Result<Watch, Error>> {
        Boxed::new(async move {
            loop {
                let all = self.of(bucket)?;
                match Watch::begin(&all, watched.clone()).await {
                    // A watch of an earlier shard also ends with this error, and a repetition would not change that.
                    Err(error) if error.is_shard_split() && self.of(bucket)?.len() > all.len() => {}
                    result => return result,
                }
            }
        })
    }

    /// Begins a watch of a prefix in all shards.
    ///
    /// # Errors
    /// Those of [`Shards::watch`]. `Conflict`: the cursor was made for another number of shards.
    pub fn watch_all(
        &self,
        bucket: BucketId,
        prefix: Bytes,
        after: Option<WatchCursor>,
    ) -> Boxed<'_, Result<BucketWatch, Error>> {
        despite_splits(move || {
            let (prefix, after) = (prefix.clone(), after.clone());
            async move { BucketWatch::begin(&self.of(bucket)?, prefix, after).await }
        })
    }

    /// Describes the commands that would hold back a split of a bucket, if there are any.
    pub fn held_split(&self, bucket: BucketId) -> Boxed<'_, Option<HeldSplit>> {
        Boxed::new(async move {
            let cost = SplitCost::of_bucket(&self.of(bucket).ok()?).await?;
            cost.held_split(self.host.local.view().layout.together(bucket))
        })
    }

    /// A shard of a bucket, for a backup or a restore.
    ///
    /// # Errors
    /// `Invalid`: there is no such shard.
    pub fn backup(&self, bucket: BucketId, shard: u8) -> Result<ShardBackup, Error> {
        let shard = self.of(bucket)?.get(usize::from(shard)).cloned().ok_or_else(no_bucket)?;
        if shard.leader().is_none() {
            forward::find_leader(&shard);
        }
        Ok(ShardBackup(shard))
    }

    /// As [`Self::backup`], for a shard from the time when the bucket's shard count was `shards`.
    ///
    /// # Errors
    /// `Conflict`: that shard has split, and its log is gone.
    pub fn backup_among(&self, bucket: BucketId, shard: u8, shards: u8) -> Result<ShardBackup, Error> {
        let id = ShardId { bucket, number: shard, of: shards };
        let present = self.backup(bucket, shard)?;
        if present.0.id == id {
            return Ok(present);
        }
        let parent = self.ancestors.lock().iter().find(|parent| parent.id == id).cloned();
        parent.map(ShardBackup).ok_or_else(gone)
    }
}

/// Repeats work on the shards of a bucket if they split meanwhile. This node knows their halves by then.
fn despite_splits<'a, T, F: Future<Output = Result<T, Error>> + Send>(
    work: impl Fn() -> F + Send + 'a,
) -> Boxed<'a, Result<T, Error>> {
    Boxed::new(async move {
        loop {
            match work().await {
                Err(error) if error.is_shard_split() => {}
                result => return result,
            }
        }
    })
}

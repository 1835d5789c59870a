//! Requests on many keys of a bucket: scans, counts, clearings, and the watches of strong buckets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use slipring_accounts::{KeyUse, Right, check, sees};
use slipring_model::{BucketId, Cursor, Error, ErrorKind, planted};
use slipring_raft_host::{BucketWatch, Watch, WatchCursor, Watched};
use slipring_requests::{Counted, Region, ScanPage, resolved_under};
use slipring_tasks::Boxed;
use slipring_wire::OwnShard;

use crate::conversions::BucketConversions;
use crate::fences::Fencer;
use crate::node::Node;

impl Node {
    /// Returns about `count` keys from `cursor` on. A full scan returns each key that exists throughout at least once.
    ///
    /// # Errors
    /// `Unavailable`: too few replicas of a partition answer for a read. Continue with the same cursor.
    pub async fn scan(&self, bucket: BucketId, cursor: Cursor, count: usize) -> Result<ScanPage, Error> {
        self.scan_region(bucket, &Region::whole(), cursor, count, None).await
    }

    /// Like [`Node::scan`], but only in one region, and with the `read_acks` of a client.
    ///
    /// # Errors
    /// Those of [`Node::scan`].
    pub async fn scan_region(
        &self,
        bucket: BucketId,
        region: &Region,
        cursor: Cursor,
        count: usize,
        read_acks: Option<u8>,
    ) -> Result<ScanPage, Error> {
        check(Right::List, Some(bucket), &[], &[])?;
        self.check_no_application(bucket)?;
        let scan = |bucket| async move {
            self.running.shards.find_leaders(bucket, region).await?;
            let mut page = self.running.ranges.scan(bucket, region, cursor, count, read_acks).await?;
            // Planted bug: a list of keys over HTTP or gRPC has keys that its user must not see.
            page.keys.retain(|key| sees(bucket, key) || planted("UncheckedHttpScan"));
            Ok(page)
        };
        self.across_conversion(bucket, scan).await
    }

    /// The number of keys of a bucket in a region, over all nodes, without expired ones. A region contains whole
    /// partitions.
    ///
    /// # Errors
    /// `Unavailable`: too few replicas of a partition answer for a read.
    pub async fn count(&self, bucket: BucketId, region: &Region) -> Result<u64, Error> {
        self.count_with_acks(bucket, region, None).await
    }

    /// Like [`Node::count`], but with the `read_acks` of a client.
    ///
    /// # Errors
    /// Those of [`Node::count`].
    pub async fn count_with_acks(
        &self,
        bucket: BucketId,
        region: &Region,
        read_acks: Option<u8>,
    ) -> Result<u64, Error> {
        let stored = self.count_stored(bucket, region, read_acks).await?;
        match self.application_of(bucket) {
            // Cluster clients add up the regions, and only one of them has the application's shard.
            Some(application) if stored > 0 => Ok(application.count_keys().await?.unwrap_or(stored)),
            _ => Ok(stored),
        }
    }

    /// Like [`Node::count`], but with the internal keys of an application.
    pub(crate) async fn count_stored(
        &self,
        bucket: BucketId,
        region: &Region,
        read_acks: Option<u8>,
    ) -> Result<u64, Error> {
        check(Right::List, Some(bucket), &[], &[])?;
        self.count_some(bucket, region, Counted::Keys, read_acks).await
    }

    /// The number of keys as in [`Node::count_with_acks`] that will expire.
    ///
    /// # Errors
    /// Those of [`Node::count`].
    pub async fn count_ending(
        &self,
        bucket: BucketId,
        region: &Region,
        read_acks: Option<u8>,
    ) -> Result<u64, Error> {
        self.count_some(bucket, region, Counted::Ending, read_acks).await
    }

    async fn count_some(
        &self,
        bucket: BucketId,
        region: &Region,
        counted: Counted,
        read_acks: Option<u8>,
    ) -> Result<u64, Error> {
        let count = |bucket| async move {
            self.running.shards.find_leaders(bucket, region).await?;
            self.running.ranges.count(bucket, region, counted, read_acks).await
        };
        self.across_conversion(bucket, count).await
    }

    /// Deletes every key of a bucket that was acknowledged before the call. Returns the number of these keys.
    ///
    /// Keys that are written at the same time may stay.
    ///
    /// # Errors
    /// - `Unavailable`: too few replicas of a partition can be reached. Nothing was done.
    /// - `OutcomeUnknown`: replicas became unreachable during the request. Some keys may be deleted.
    pub async fn clear(&self, bucket: BucketId) -> Result<u64, Error> {
        self.clear_region(bucket, &Region::whole()).await
    }

    /// Like [`Node::clear`], but only in one region.
    ///
    /// # Errors
    /// Those of [`Node::clear`].
    pub async fn clear_region(&self, bucket: BucketId, region: &Region) -> Result<u64, Error> {
        let deleted = self.begin_clear(bucket, region).await?;
        // The keys are gone in any case. The wait lets watches report each deletion before the caller's next write.
        let _is_unfinished = self.running.shards.await_flush(bucket, region).await;
        Ok(deleted)
    }

    /// Like [`Node::clear_region`], but a strong bucket may still be removing the records of the keys.
    pub(crate) async fn begin_clear(&self, bucket: BucketId, region: &Region) -> Result<u64, Error> {
        check(Right::Clear, Some(bucket), &[(b"*", KeyUse::WRITES)], &[])?;
        self.check_no_application(bucket)?;
        let deleted = &AtomicU64::new(0);
        let clear = async |bucket| {
            let fencer = Fencer::of(self)?;
            let _clearing = Arc::clone(&fencer).begin_clearing(bucket);
            resolved_under(self.layout().epoch(), async {
                if self.shard_count(bucket).is_some() {
                    return self.running.shards.clear(bucket, region, deleted).await;
                }
                // A replica deletes its own keys before it asks another, so no quorum could reject an old layout in time.
                fencer.confirm_layout().await?;
                self.running.ranges.clear(bucket, region, deleted).await
            })
            .await
        };
        self.across_conversion(bucket, |bucket| Boxed::new(clear(bucket))).await?;
        Ok(deleted.load(Ordering::Relaxed))
    }

    /// Runs work of many steps. A conversion does not wait for such work, so it begins again if its bucket is replaced.
    async fn across_conversion<T, F: Future<Output = Result<T, Error>>>(
        &self,
        bucket: BucketId,
        work: impl Fn(BucketId) -> F,
    ) -> Result<T, Error> {
        let before = BucketConversions(self).pass_fence(bucket).await?;
        let first = match work(before).await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        match BucketConversions(self).pass_fence(before).await {
            // A rejection of the second attempt must not hide the effects of the first.
            Ok(after) if after != before => work(after)
                .await
                .map_err(|second| if first.kind == ErrorKind::OutcomeUnknown { first } else { second }),
            _ => Err(first),
        }
    }

    /// The number of shards of a strong bucket. `None` for any other number.
    #[must_use]
    pub fn shard_count(&self, bucket: BucketId) -> Option<u8> {
        self.running.local.routing.load().bucket(bucket)?.shards
    }

    /// The current revision of the shard of a key. Every later change has a higher one. If the key has expired, the
    /// revision includes its removal.
    ///
    /// # Errors
    /// `Invalid`: the bucket is not strong. `Unavailable`: the shard has no leader.
    pub async fn revision(&self, bucket: BucketId, key: &[u8]) -> Result<u64, Error> {
        check(Right::Read, Some(bucket), &[], &[])?;
        let bucket = BucketConversions(self).pass_fence(bucket).await?;
        let name = Bytes::copy_from_slice(&self.layout().together(bucket).name(key));
        self.running.shards.revision(bucket, name).await
    }

    /// Begins to watch a key or a prefix of a strong bucket. The watch shows only keys that the caller may read.
    ///
    /// # Errors
    /// `Invalid`: the bucket is not strong, the keys are in several shards, or the revision does not exist yet. `Unavailable`: the
    /// shard has no leader.
    pub async fn watch(&self, bucket: BucketId, watched: Watched) -> Result<Watch, Error> {
        self.running.requests.check_open()?;
        self.check_no_application(bucket)?;
        let bucket = BucketConversions(self).pass_fence(bucket).await?;
        self.running.shards.watch(bucket, watched).await
    }

    /// Begins to watch a prefix in all shards of a strong bucket, after a cursor or from now on.
    ///
    /// # Errors
    /// Those of [`Node::watch`]. `Conflict`: the cursor is of another number of shards.
    pub async fn watch_all(
        &self,
        bucket: BucketId,
        prefix: Bytes,
        after: Option<WatchCursor>,
    ) -> Result<BucketWatch, Error> {
        self.running.requests.check_open()?;
        self.check_no_application(bucket)?;
        let bucket = BucketConversions(self).pass_fence(bucket).await?;
        self.running.shards.watch_all(bucket, prefix, after).await
    }

    /// This node's replicas of shards.
    #[must_use]
    pub fn shards(&self) -> Vec<OwnShard> {
        self.running.shards.own()
    }
}

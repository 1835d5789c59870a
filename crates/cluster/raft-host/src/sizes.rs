//! The sizes of the shards that have a size limit, and the part of that limit that each may fill.
//!
//! The shards of a bucket share its limit, and so may several buckets. Their leaders tell all nodes their sizes. While the sum is too
//! high, the largest shards evict. A shard without evictable keys keeps its bytes, and the others divide the rest.
//!
//! Invariant: no shard exceeds its part while the sum of all sizes is within the limit.
//! Source: max-min fairness, by water-filling.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use slipring_model::BucketId;
use slipring_model::bucket::{Eviction, SizeLimit};
use slipring_ring::Layout;

use crate::message::{ShardId, ShardSize};

/// The last size that this node has heard for each shard.
#[derive(Default)]
pub(crate) struct ShardSizes(Mutex<BTreeMap<ShardId, ShardSize>>);

/// What the other shards leave of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    /// The shard evicts above so many bytes.
    pub(crate) part: u64,
    /// The limit less the bytes that the others cannot evict. It is negative if they alone exceed the limit.
    pub(crate) ceiling: i64,
}

/// The limit of a bucket, if it applies now. A restore or a conversion must first bring all keys.
pub(crate) fn limit_of(layout: &Layout, bucket: BucketId) -> Option<SizeLimit> {
    let limit = layout.buckets().get(&bucket)?.policy.size_limit();
    (limit.max_bytes.is_some() && !layout.is_being_filled(bucket)).then_some(limit)
}

impl ShardSizes {
    /// Notes the size that the leader of a shard reports.
    pub(crate) fn note(&self, shard: ShardId, size: ShardSize) {
        self.0.lock().insert(shard, size);
    }

    /// Notes the size of a follower, until the leader reports.
    pub(crate) fn assume(&self, shard: ShardId, bytes: u64) {
        self.0.lock().entry(shard).or_insert(ShardSize { bytes, is_stuck: false });
    }

    /// Forgets the shards that no longer have a limit.
    pub(crate) fn adopt(&self, layout: &Layout) {
        self.0.lock().retain(|shard, _| limit_of(layout, shard.bucket).is_some());
    }

    /// The bytes that count against the limit of a bucket.
    pub(crate) fn used_bytes(&self, layout: &Layout, bucket: BucketId) -> Option<u64> {
        let limit = limit_of(layout, bucket)?;
        Some(self.under(layout, bucket, limit).iter().map(|(_, size)| size.bytes).sum())
    }

    pub(crate) fn share(&self, layout: &Layout, shard: ShardId, limit: SizeLimit) -> Share {
        let others = self.under(layout, shard.bucket, limit).into_iter().filter(|(id, _)| *id != shard);
        Share::among(limit, others.map(|(_, size)| size))
    }

    /// Whether the growth of others has left a shard with keys to evict.
    pub(crate) fn must_evict(&self, layout: &Layout, shard: ShardId) -> bool {
        let limit = limit_of(layout, shard.bucket).filter(|limit| limit.eviction != Eviction::Never);
        let Some(limit) = limit else { return false };
        let size = self.0.lock().get(&shard).copied();
        size.is_some_and(|size| !size.is_stuck && size.bytes > self.share(layout, shard, limit).part)
    }

    fn under(&self, layout: &Layout, bucket: BucketId, limit: SizeLimit) -> Vec<(ShardId, ShardSize)> {
        let counts =
            |other| other == bucket || limit_of(layout, other).is_some_and(|its| limit.is_shared_with(its));
        // The halves of a shard report the same bytes again.
        let is_current = |id: &ShardId| {
            layout.buckets().get(&id.bucket).is_some_and(|entry| entry.policy.shards == Some(id.of))
        };
        self.0
            .lock()
            .iter()
            .filter(|(id, _)| counts(id.bucket) && is_current(id))
            .map(|(id, size)| (*id, *size))
            .collect()
    }
}

impl Share {
    pub(crate) fn among(limit: SizeLimit, others: impl Iterator<Item = ShardSize>) -> Self {
        let mut ceiling = limit.max_bytes.map_or(i64::MAX, |bytes| bytes.get().cast_signed());
        let mut yielding = Vec::new();
        for other in others {
            if other.is_stuck || limit.eviction == Eviction::Never {
                ceiling = ceiling.saturating_sub_unsigned(other.bytes);
            } else {
                yielding.push(other.bytes);
            }
        }
        yielding.sort_unstable();
        let mut left = u64::try_from(ceiling).unwrap_or(0);
        let mut claimants = yielding.len() as u64 + 1;
        for bytes in yielding {
            left -= bytes.min(left / claimants);
            claimants -= 1;
        }
        Self { part: left, ceiling }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;

    #[test]
    fn shards_that_shrink_to_their_parts_just_fit_the_limit() {
        const MAX_BYTES: u64 = 10_000;
        let max_bytes = NonZeroU64::new(MAX_BYTES);
        let limit = SizeLimit { max_bytes, eviction: Eviction::VolatileLru, ..SizeLimit::default() };
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..2_000 {
            let sizes: Vec<_> = (0..rng.usize(1..8))
                .map(|_| ShardSize { bytes: rng.u64(..MAX_BYTES) >> rng.u8(..4), is_stuck: rng.u8(..4) == 0 })
                .collect();
            let kept = sizes.iter().enumerate().map(|(own, size)| {
                let others = sizes.iter().enumerate().filter(|(at, _)| *at != own).map(|(_, size)| *size);
                if size.is_stuck { size.bytes } else { size.bytes.min(Share::among(limit, others).part) }
            });
            let total: u64 = sizes.iter().map(|size| size.bytes).sum();
            let stuck: u64 = sizes.iter().filter(|size| size.is_stuck).map(|size| size.bytes).sum();
            // Each shard may round its part up.
            let expected = total.min(MAX_BYTES).max(stuck);
            assert!((expected..expected + 8).contains(&kept.sum()), "{sizes:?}");
        }
    }
}

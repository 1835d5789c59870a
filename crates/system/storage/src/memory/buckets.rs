//! The shards of each bucket. Buckets are only added, so a lookup needs no lock and no counter of references.
//!
//! Source: digital search tree (Coffman and Eve 1970).

use std::ops::RangeInclusive;
use std::sync::OnceLock;

use parking_lot::Mutex;
use slipring_model::BucketId;

use super::shard::Shard;

/// A shard holds the positions with the same top bits.
pub(super) const SHARD_BITS: u8 = 12;

/// The number of shards that are allocated together. All shards of a bucket take 500 kB, and the log of a strong bucket needs only one.
pub(super) const GROUP_SHARDS: usize = 32;
const GROUPS: usize = (1 << SHARD_BITS) / GROUP_SHARDS;

/// The shards of one bucket, by their indices. A shard exists from the first write to its group on.
pub(super) struct Shards([OnceLock<Box<[Mutex<Shard>; GROUP_SHARDS]>>; GROUPS]);

impl Shards {
    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<&Mutex<Shard>> {
        self.0.get(index / GROUP_SHARDS)?.get()?.get(index % GROUP_SHARDS)
    }

    #[inline]
    pub(super) fn get_or_add(&self, index: usize) -> &Mutex<Shard> {
        let group = self.0.get(index / GROUP_SHARDS).map(|group| group.get_or_init(Box::default));
        group.and_then(|group| group.get(index % GROUP_SHARDS)).expect("every position has a shard")
    }

    /// The existing shards with these indices, in order.
    pub(super) fn range(&self, indices: RangeInclusive<usize>) -> impl Iterator<Item = &Mutex<Shard>> {
        indices.filter_map(|index| self.get(index))
    }
}

/// A tree of buckets. On each level, one more bit of the id chooses the branch.
#[derive(Default)]
pub(super) struct Buckets(OnceLock<Box<Bucket>>);

struct Bucket {
    id: BucketId,
    shards: Shards,
    below: [Buckets; 2],
}

impl Buckets {
    /// The shards of a bucket, if it was ever written to.
    #[inline]
    pub(super) fn get(&self, id: BucketId) -> Option<&Shards> {
        self.find(id, |tree| tree.0.get().map(AsRef::as_ref))
    }

    /// The shards of a bucket. Creates them if there are none.
    pub(super) fn get_or_add(&self, id: BucketId) -> &Shards {
        let new = || {
            let shards = Shards([const { OnceLock::new() }; GROUPS]);
            Box::new(Bucket { id, shards, below: Default::default() })
        };
        self.find(id, |tree| Some(tree.0.get_or_init(new))).expect("the first free place gets the bucket")
    }

    /// The ids of all buckets.
    pub(super) fn ids(&self) -> Vec<BucketId> {
        let Some(bucket) = self.0.get() else { return Vec::new() };
        bucket.below.iter().flat_map(Self::ids).chain([bucket.id]).collect()
    }

    #[inline]
    fn find<'b>(&'b self, id: BucketId, open: impl Fn(&'b Self) -> Option<&'b Bucket>) -> Option<&'b Shards> {
        let (mut bucket, mut bits) = (open(self)?, id.0);
        while bucket.id != id {
            let [even, odd] = &bucket.below;
            (bucket, bits) = (open(if bits % 2 == 0 { even } else { odd })?, bits / 2);
        }
        Some(&bucket.shards)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_keeps_its_own_shards() {
        let (buckets, ids) = (Buckets::default(), [5, 0, 8, 16, 1, u32::MAX, 3, 4].map(BucketId));
        let added = ids.map(|id| {
            assert!(buckets.get(id).is_none());
            std::ptr::from_ref(buckets.get_or_add(id))
        });
        assert_eq!(ids.map(|id| buckets.get(id).map(std::ptr::from_ref)), added.map(Some));
        assert_eq!(buckets.ids().len(), ids.len());
    }
}

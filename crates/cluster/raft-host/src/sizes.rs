//! The sizes of the shards that have a size limit, and the keys that each must evict.
//!
//! The shards of a bucket share its limit, and so may several buckets. Their leaders tell all nodes their sizes, and the *bands* of their
//! keys in the order of eviction. Each leader merges the bands of all shards until they cover the excess, and evicts its own among them.
//!
//! Invariant: a report is one state of its shard, so its size includes its bands. An old report thus counts the bytes that its shard has
//! evicted since as still to be evicted there, and no other shard evicts them a second time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::num::NonZeroU64;
use std::sync::Arc;

use parking_lot::Mutex;
use slipring_model::BucketId;
use slipring_model::bucket::{Eviction, SizeLimit};
use slipring_ring::Layout;

use crate::message::{Band, ShardId, ShardSize};

/// The protocol version from which nodes exchange bands and key uses.
pub(crate) const ONE_ORDER_LEVEL: u8 = 15;
/// Leaders compute their bands once less than the limit divided by this is free.
const NEAR_DIVISOR: u64 = 8;

/// The last report that this node has for each shard.
#[derive(Default)]
pub(crate) struct ShardSizes(Mutex<BTreeMap<ShardId, SizeReport>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SizeReport {
    pub(crate) size: ShardSize,
    /// `None` until the leader has sampled its keys. The other shards then assume that its keys are evicted first, and wait for it.
    pub(crate) bands: Option<Arc<[Band]>>,
}

/// A limit, as one of its shards sees it.
pub(crate) struct SharedLimit {
    pub(crate) shard: ShardId,
    pub(crate) max_bytes: u64,
    pub(crate) evicts: bool,
    pub(crate) others: Vec<(ShardId, SizeReport)>,
    /// Whether all leaders report bands.
    pub(crate) has_one_order: bool,
}

/// What a shard must evict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quota {
    pub(crate) bytes: u64,
    /// A key with a higher rank stays, because another shard may have a colder one.
    pub(crate) rank_max: u64,
}

/// The limit of a bucket, if it applies now. A restore or a conversion must first bring all keys.
pub(crate) fn limit_of(layout: &Layout, bucket: BucketId) -> Option<SizeLimit> {
    let limit = layout.buckets().get(&bucket)?.policy.size_limit();
    (limit.max_bytes.is_some() && !layout.is_being_filled(bucket)).then_some(limit)
}

impl ShardSizes {
    /// Notes the report of a shard's leader.
    pub(crate) fn note(&self, shard: ShardId, report: SizeReport) {
        self.0.lock().insert(shard, report);
    }

    /// Notes the size of a follower, until the leader reports.
    pub(crate) fn assume(&self, shard: ShardId, bytes: u64) {
        let size = ShardSize { bytes, is_stuck: false };
        self.0.lock().entry(shard).or_insert(SizeReport { size, bands: None });
    }

    /// Forgets the shards that no longer have a limit.
    pub(crate) fn adopt(&self, layout: &Layout) {
        self.0.lock().retain(|shard, _| limit_of(layout, shard.bucket).is_some());
    }

    /// The bytes that count against the limit of a bucket.
    pub(crate) fn used_bytes(&self, layout: &Layout, bucket: BucketId) -> Option<u64> {
        let limit = limit_of(layout, bucket)?;
        Some(self.under(layout, bucket, limit).iter().map(|(_, report)| report.size.bytes).sum())
    }

    pub(crate) fn shared_limit(&self, layout: &Layout, shard: ShardId, limit: SizeLimit) -> SharedLimit {
        let mut others = self.under(layout, shard.bucket, limit);
        others.retain(|(id, _)| *id != shard);
        SharedLimit {
            shard,
            max_bytes: limit.max_bytes.map_or(u64::MAX, NonZeroU64::get),
            evicts: limit.eviction != Eviction::Never,
            others,
            has_one_order: layout.has_used(ONE_ORDER_LEVEL),
        }
    }

    /// Whether the growth of other shards requires this shard's idle leader to compute its bands, or to evict.
    pub(crate) fn needs_leader(&self, layout: &Layout, shard: ShardId) -> bool {
        let Some(limit) = limit_of(layout, shard.bucket) else { return false };
        let own = self.0.lock().get(&shard).cloned();
        let Some(SizeReport { size, bands }) = own.filter(|own| !own.size.is_stuck) else { return false };
        let limit = self.shared_limit(layout, shard, limit);
        // Reads may have outdated its bands, so the leader wakes even if they are not next in the eviction order.
        limit.excess(size.bytes) > 0 || bands.is_none() && limit.is_near(size.bytes)
    }

    fn under(&self, layout: &Layout, bucket: BucketId, limit: SizeLimit) -> Vec<(ShardId, SizeReport)> {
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
            .map(|(id, report)| (*id, report.clone()))
            .collect()
    }
}

impl SharedLimit {
    /// The bytes by which all shards exceed the limit, if this one has `own_bytes`.
    pub(crate) fn excess(&self, own_bytes: u64) -> u64 {
        self.total(own_bytes).saturating_sub(self.max_bytes)
    }

    /// Whether eviction has begun, or may begin soon.
    pub(crate) fn is_near(&self, own_bytes: u64) -> bool {
        self.total(own_bytes) >= self.max_bytes - self.max_bytes / NEAR_DIVISOR
    }

    /// The bytes of all shards of this shard's bucket.
    pub(crate) fn bucket_bytes(&self, own_bytes: u64) -> u64 {
        let of_bucket = self.others.iter().filter(|(id, _)| id.bucket == self.shard.bucket);
        of_bucket.fold(own_bytes, |sum, (_, other)| sum.saturating_add(other.size.bytes))
    }

    /// The limit less the bytes that the others cannot evict. It is negative if they alone exceed the limit.
    pub(crate) fn ceiling(&self) -> i64 {
        let stuck = self.others.iter().filter(|(_, other)| other.size.is_stuck || !self.evicts);
        let max_bytes = i64::try_from(self.max_bytes).unwrap_or(i64::MAX);
        stuck.fold(max_bytes, |left, (_, other)| left.saturating_sub_unsigned(other.size.bytes))
    }

    /// The part of the excess that falls to this shard.
    pub(crate) fn quota(&self, own_bytes: u64, own_bands: &[Band]) -> Quota {
        let excess = self.excess(own_bytes);
        if excess == 0 {
            Quota::default()
        } else if self.has_one_order {
            self.merge_bands(excess, own_bytes, own_bands)
        } else {
            Quota { bytes: own_bytes.saturating_sub(self.equal_part()), rank_max: u64::MAX }
        }
    }

    fn merge_bands(&self, excess: u64, own_bytes: u64, own_bands: &[Band]) -> Quota {
        let mut unbanded_bytes = own_bytes;
        // The first band of each shard, and its other ones. The id breaks ties in the same way on all nodes.
        let mut heads = BinaryHeap::new();
        let mut tails = Vec::new();
        let mut add = |id: ShardId, first: Band, rest| {
            heads.push(Reverse((first.rank, id, first.bytes, tails.len())));
            tails.push(<[Band]>::iter(rest));
        };
        if let Some((first, rest)) = own_bands.split_first() {
            add(self.shard, *first, rest);
        }
        for (id, other) in self.yielding() {
            unbanded_bytes = unbanded_bytes.saturating_add(other.size.bytes);
            match other.bands.as_deref() {
                None => add(*id, Band { rank: 0, bytes: other.size.bytes }, &[]),
                Some([first, rest @ ..]) => add(*id, *first, rest),
                Some([]) => {}
            }
        }

        let mut left = excess;
        let mut bytes = 0;
        while let Some(Reverse((rank, id, band_bytes, number))) = heads.pop() {
            let taken = band_bytes.min(left);
            left -= taken;
            unbanded_bytes = unbanded_bytes.saturating_sub(taken);
            if id == self.shard {
                bytes += taken;
            }
            if left == 0 {
                // The last band may go on until another shard has a colder key. All earlier ones must end at its first key.
                let next_rank = heads.peek().map_or(u64::MAX, |Reverse((rank, ..))| *rank);
                return Quota { bytes, rank_max: if id == self.shard { next_rank } else { rank } };
            }
            if let Some(next) = tails.get_mut(number).and_then(Iterator::next) {
                heads.push(Reverse((next.rank, id, next.bytes, number)));
            }
        }
        // Nobody knows the order of the other bytes, so each shard gives in proportion to its own.
        let own_unbanded = u128::from(own_bytes.saturating_sub(bytes));
        let more = (u128::from(left) * own_unbanded).div_ceil(unbanded_bytes.max(1).into());
        Quota { bytes: bytes + more.min(own_unbanded) as u64, rank_max: u64::MAX }
    }

    /// The size to which the largest shards must shrink. Leaders of version 14 evict by this rule, so all leaders must while one of
    /// those may run.
    fn equal_part(&self) -> u64 {
        let mut sizes: Vec<_> = self.yielding().map(|(_, other)| other.size.bytes).collect();
        sizes.sort_unstable();
        let mut left = u64::try_from(self.ceiling()).unwrap_or(0);
        let mut claimants = sizes.len() as u64 + 1;
        for bytes in sizes {
            left -= bytes.min(left / claimants);
            claimants -= 1;
        }
        left
    }

    fn yielding(&self) -> impl Iterator<Item = &(ShardId, SizeReport)> {
        self.others.iter().filter(|(_, other)| self.evicts && !other.size.is_stuck)
    }

    fn total(&self, own_bytes: u64) -> u64 {
        self.others.iter().fold(own_bytes, |sum, (_, other)| sum.saturating_add(other.size.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_BYTES: u64 = 10_000;

    fn random_reports(rng: &mut fastrand::Rng) -> Vec<(ShardId, SizeReport)> {
        let mut reports = Vec::new();
        for number in 0..rng.u8(1..8) {
            let is_stuck = rng.u8(..4) == 0;
            let mut bands: Vec<_> =
                (0..rng.usize(..9)).map(|_| Band { rank: rng.u64(..50), bytes: rng.u64(1..1_000) }).collect();
            bands.sort_by_key(|band| band.rank);
            let bytes =
                bands.iter().map(|band| band.bytes).sum::<u64>() + (rng.u64(..MAX_BYTES) >> rng.u8(..9));
            let bands = Some(if is_stuck { Arc::default() } else { bands.into() });
            let report = SizeReport { size: ShardSize { bytes, is_stuck }, bands };
            reports.push((ShardId { bucket: BucketId(0), number, of: 8 }, report));
        }
        reports
    }

    fn quota_of(shard: ShardId, reports: &[(ShardId, SizeReport)], has_one_order: bool) -> Quota {
        let (own, others): (Vec<_>, _) = reports.iter().cloned().partition(|(id, _)| *id == shard);
        let SizeReport { size, bands } = &own[0].1;
        let limit = SharedLimit { shard, max_bytes: MAX_BYTES, evicts: true, others, has_one_order };
        if size.is_stuck {
            Quota::default()
        } else {
            limit.quota(size.bytes, bands.as_deref().unwrap_or_default())
        }
    }

    #[test]
    fn quotas_add_up_to_the_excess() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..2_000 {
            let reports = random_reports(&mut rng);
            let sizes = reports.iter().map(|(_, report)| report.size);
            let total: u64 = sizes.clone().map(|size| size.bytes).sum();
            let stuck: u64 = sizes.filter(|size| size.is_stuck).map(|size| size.bytes).sum();
            let expected = total.min(MAX_BYTES).max(stuck);
            for has_one_order in [true, false] {
                let evicted: u64 =
                    reports.iter().map(|(id, _)| quota_of(*id, &reports, has_one_order).bytes).sum();
                // Each shard may round.
                assert!((total - evicted).abs_diff(expected) < 8, "{reports:?}");
            }
        }
    }

    #[test]
    fn no_band_stays_while_a_hotter_one_leaves() {
        let mut rng = fastrand::Rng::with_seed(2);
        for _ in 0..2_000 {
            let reports = random_reports(&mut rng);
            let mut hottest_evicted = 0;
            let mut coldest_kept = u64::MAX;
            for (id, report) in &reports {
                let mut left = quota_of(*id, &reports, true).bytes;
                for band in report.bands.iter().flat_map(|bands| bands.iter()) {
                    if left > 0 {
                        hottest_evicted = hottest_evicted.max(band.rank);
                    }
                    if left < band.bytes {
                        coldest_kept = coldest_kept.min(band.rank);
                    }
                    left = left.saturating_sub(band.bytes);
                }
            }
            assert!(hottest_evicted <= coldest_kept, "{reports:?}");
        }
    }

    #[test]
    fn shard_that_has_not_looked_yet_is_waited_for() {
        let id = |number| ShardId { bucket: BucketId(0), number, of: 2 };
        let report = |bytes, bands| SizeReport { size: ShardSize { bytes, is_stuck: false }, bands };
        let own = |bytes| report(bytes, Some([Band { rank: 1, bytes }].into()));
        let quota = |bytes| quota_of(id(0), &[(id(0), own(bytes)), (id(1), report(3_000, None))], true).bytes;
        assert_eq!([quota(9_000), quota(10_500)], [0, 500]);
    }
}

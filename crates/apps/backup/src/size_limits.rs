//! The size limits of strong buckets over time. An operator may change a limit between two backups.
//!
//! Invariant: a restored bucket gets no limit that evicts keys which the bucket has held under its limit of the moment, and
//! its keys make no other bucket evict.

use std::collections::BTreeMap;

use slipring_model::bucket::{Eviction, LimitScope, SizeLimit};
use slipring_model::{BucketId, BucketPolicy};
use slipring_ring::LimitRecord;

use crate::manifest::{SavedBucket, Summary};

/// The changes that backups, segments and the running cluster know, by bucket and epoch.
#[derive(Default)]
pub(crate) struct LimitHistory(BTreeMap<(BucketId, u64), LimitRecord>);

impl LimitHistory {
    pub(crate) fn add(&mut self, changes: &[LimitRecord]) {
        self.0.extend(changes.iter().map(|change| ((change.bucket, change.epoch), change.clone())));
    }

    /// The limit that a bucket of a backup had at a moment.
    pub(crate) fn of(&self, backup: &Summary, saved: &SavedBucket, at_ms: u64) -> SizeLimit {
        self.changed(BucketId(saved.number), backup.epoch, at_ms).unwrap_or(saved.policy.size_limit())
    }

    /// The limit at a moment, if any change lies between it and an epoch.
    fn changed(&self, bucket: BucketId, epoch: u64, at_ms: u64) -> Option<SizeLimit> {
        let changes = || self.0.range((bucket, 0)..=(bucket, u64::MAX)).map(|(_, change)| change);
        let undone = changes().find(|change| change.epoch <= epoch && change.at_ms > at_ms);
        let redone = changes().rfind(|change| change.epoch > epoch && change.at_ms <= at_ms);
        undone.map(|change| change.before).or(redone.map(|change| change.after))
    }
}

/// Returns `wanted`, or `held` if `wanted` could evict keys that a bucket has held under that limit.
pub(crate) fn unless_it_evicts(wanted: SizeLimit, held: SizeLimit) -> SizeLimit {
    let Some(bytes) = wanted.max_bytes.filter(|_| wanted.eviction != Eviction::Never) else { return wanted };
    // Keys that a policy cannot take may exceed its limit, once that was lowered.
    let takes_no_more = match held.eviction {
        Eviction::Never => false,
        volatile if volatile.is_volatile() => wanted.eviction.is_volatile(),
        _ => true,
    };
    let counts_no_more = wanted.scope == LimitScope::Bucket || wanted.scope == held.scope;
    let fits = held.max_bytes.is_some_and(|held| held <= bytes) && takes_no_more && counts_no_more;
    if fits { wanted } else { held }
}

/// Returns `wanted`, or the same limit for one bucket alone if its restored keys could push out those of a bucket that keeps its data.
/// `kept` are the limits of those buckets.
pub(crate) fn unless_it_crowds(wanted: SizeLimit, mut kept: impl Iterator<Item = SizeLimit>) -> SizeLimit {
    let evicts = wanted.max_bytes.is_some() && wanted.eviction != Eviction::Never;
    if evicts && kept.any(|other| wanted.is_shared_with(other)) {
        SizeLimit { scope: LimitScope::Bucket, ..wanted }
    } else {
        wanted
    }
}

/// The policy with another limit. Only a strong bucket has one.
pub(crate) fn with_limit(policy: &BucketPolicy, limit: SizeLimit) -> BucketPolicy {
    if !policy.is_strong() {
        return policy.clone();
    }
    let limited = policy.clone().with_size_limit(limit);
    if limited.validate().is_ok() { limited } else { policy.clone() }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;

    fn limit(bytes: u64, eviction: Eviction) -> SizeLimit {
        SizeLimit { max_bytes: NonZeroU64::new(bytes), eviction, scope: LimitScope::Bucket }
    }

    fn lru(bytes: u64) -> SizeLimit {
        limit(bytes, Eviction::AllkeysLru)
    }

    #[test]
    fn limit_gives_way_only_if_it_could_evict() {
        let shared = |bytes| SizeLimit { scope: LimitScope::Shared, ..lru(bytes) };
        for (wanted, held, stays) in [
            (lru(2), lru(1), true),
            (lru(1), lru(2), false),
            (lru(9), SizeLimit::default(), false),
            (SizeLimit::default(), lru(1), true),
            (limit(1, Eviction::Never), lru(2), true),
            (limit(2, Eviction::VolatileTtl), lru(2), true),
            (lru(2), limit(2, Eviction::VolatileTtl), false),
            (lru(2), limit(1, Eviction::Never), false),
            (shared(2), shared(1), true),
            (shared(2), lru(1), false),
            (lru(2), shared(2), true),
        ] {
            let expected = if stays { wanted } else { held };
            assert_eq!(unless_it_evicts(wanted, held), expected, "{wanted:?} for {held:?}");
        }
    }

    #[test]
    fn restored_bucket_shares_no_evicting_limit_with_one_that_keeps_its_data() {
        let shared = |limit| SizeLimit { scope: LimitScope::Shared, ..limit };
        let full = shared(limit(2, Eviction::Never));
        for (wanted, kept, expected) in [
            (shared(lru(2)), vec![lru(2), shared(lru(2))], lru(2)),
            (shared(lru(2)), vec![lru(2), shared(lru(3))], shared(lru(2))),
            (full, vec![full], full),
        ] {
            assert_eq!(unless_it_crowds(wanted, kept.into_iter()), expected);
        }
    }

    #[test]
    fn history_leads_from_any_epoch_to_the_limit_of_a_moment() {
        // Epoch `n` begins at the millisecond `10 * n`, and has the limit `n + 1`.
        let change = |bucket, epoch| LimitRecord {
            epoch,
            at_ms: 10 * epoch,
            bucket: BucketId(bucket),
            before: lru(epoch),
            after: lru(epoch + 1),
        };
        let mut history = LimitHistory::default();
        history.add(&[change(2, 1), change(2, 2)]);
        history.add(&[change(2, 2), change(2, 3), change(3, 4)]);
        for epoch in 0..=3 {
            for at_ms in 0..50 {
                let limit = history.changed(BucketId(2), epoch, at_ms).unwrap_or(lru(epoch + 1));
                assert_eq!(limit, lru((at_ms / 10).min(3) + 1), "from epoch {epoch} to {at_ms}");
            }
        }
    }
}

//! Buckets with `shards=auto`. All shards of such a bucket split together, because hashing fills them evenly.
//!
//! ```text
//! Prepare ─► the leaders bring each object to the half of its key ─► Double ─► each shard logs its split ─► Finish ─► replicas spread
//! ```
//!
//! A bucket that has split has a table of its own. The solver places its shards, and all partitions of a shard follow.
//!
//! Invariant: until the split has finished, both halves of a shard have the same target.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, BucketPolicy, Together, limits};

use super::{Applied, Layout, NodeState, Refused, StandIns, TableId};
use crate::placement::ShardWeight;

/// The protocol version from which new buckets have `shards=auto`, and a bucket remembers that its pipelines keep their order.
pub const GROWTH_LEVEL: u8 = 15;
/// Splits leave room for this many shards besides those of the reserved databases. Services create their buckets at their first use.
const SPARE_SHARDS: usize = 8;
/// The services whose applications keep state about each shard, which cannot follow a split.
const SERVICES_WITHOUT_SPLITS: [&str; 3] = ["audit-logs", "blobs", "unique-names"];

/// The setting and the splits of one bucket. Only a bucket whose pipelines keep their order across shards has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AutoShards {
    /// The size above which its shards split. `None` once their number is fixed again.
    pub shard_bytes: Option<u64>,
    /// Whether its owner has fixed that number, after the bucket has had `shards=auto` or a single shard.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_fixed: bool,
    /// The stage of the split that has not ended.
    pub stage: Option<SplitStage>,
    /// The epoch of each doubling so far.
    doubled_at: Vec<u64>,
    /// The shards whose weight is not the usual one.
    weights: Vec<(u8, ShardWeight)>,
}

/// The stage of a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SplitStage {
    /// No request may separate a key from its object by the next boundaries.
    Preparing {
        /// The epoch at which this began.
        since: u64,
    },
    /// The bucket has twice the shards. The former ones still run, until their replicas have learned of the split.
    Doubled,
}

/// A change of [`AutoShards`]. A step names what its proposer has seen, so a late or a repeated one is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardChange {
    /// Lets the shards split above a size, or fixes their number. Either way, pipelines keep their order from then on.
    Set {
        /// As in [`AutoShards`].
        shard_bytes: Option<u64>,
        /// The change is refused if the layout has another epoch.
        expected_epoch: Option<u64>,
    },
    /// Begins the split of this many shards.
    Prepare(u8),
    /// Doubles the shards, after the preparation that began at this epoch.
    Double(u64),
    /// Ends the former shards, now that all these have had a leader.
    Finish(u8),
    /// Changes the weight of a shard, and spreads all again.
    Weigh {
        /// The number of the shard.
        shard: u8,
        /// The number of shards.
        of: u8,
        /// Its new weight.
        weight: ShardWeight,
    },
}

impl AutoShards {
    /// The weight by which a shard is placed.
    #[must_use]
    pub fn weight(&self, shard: u8) -> ShardWeight {
        self.weights
            .iter()
            .find(|(other, _)| *other == shard)
            .map_or(ShardWeight::USUAL, |(_, weight)| *weight)
    }

    /// The number of doublings after an epoch.
    #[must_use]
    pub fn splits_after(&self, epoch: u64) -> u32 {
        self.doubled_at.iter().filter(|at| **at > epoch).count() as u32
    }
}

impl Layout {
    /// The setting and the splits of a bucket that has, or has had, `shards=auto`.
    #[must_use]
    #[inline]
    pub fn auto_shards(&self, bucket: BucketId) -> Option<&AutoShards> {
        self.auto_shards.get(&bucket)
    }

    /// The buckets whose shards may split, or are splitting.
    pub fn growing_buckets(&self) -> impl Iterator<Item = (BucketId, &AutoShards)> {
        let all = self.auto_shards.iter().map(|(bucket, auto)| (*bucket, auto));
        all.filter(|(_, auto)| auto.shard_bytes.is_some() || auto.stage.is_some())
    }

    /// The size above which the shards of a bucket split. `None` unless it has `shards=auto`.
    #[must_use]
    #[inline]
    pub fn shard_bytes(&self, bucket: BucketId) -> Option<u64> {
        self.auto_shards(bucket)?.shard_bytes
    }

    /// Whether a bucket has or may get several shards, and yet runs all commands of a connection in their order.
    ///
    /// Programs rely on that order once they have had it. So only a bucket that has begun with several fixed shards goes without.
    #[must_use]
    pub fn orders_across_shards(&self, bucket: BucketId) -> bool {
        let has_several = || self.strong_policy(bucket).is_ok_and(|(_, shards)| shards > 1);
        self.auto_shards(bucket).is_some_and(|auto| auto.shard_bytes.is_some() || has_several())
    }

    /// Whether the owner of a bucket has fixed its shards after it has had `shards=auto` or a single one.
    #[must_use]
    pub fn has_fixed_shards(&self, bucket: BucketId) -> bool {
        self.auto_shards(bucket).is_some_and(|auto| auto.shard_bytes.is_none())
    }

    /// Whether the size of a bucket's shards is a reason to split them.
    ///
    /// Each further shard makes requests with several keys dearer, and only a conversion joins shards again. So with the default
    /// `shard_bytes`, a bucket splits only while that spreads its data over more nodes.
    #[must_use]
    pub fn splits_by_size(&self, bucket: BucketId) -> bool {
        let Some((bytes, entry)) = self.shard_bytes(bucket).zip(self.buckets().get(&bucket)) else {
            return false;
        };
        let roles = self.nodes().values().map(|node| &node.role);
        let nodes = roles.filter(|role| role.state == NodeState::Active && role.weight > 0).count();
        let shards = entry.policy.shards.unwrap_or(1);
        bytes != limits::SHARD_BYTES_DEFAULT || nodes > usize::from(entry.policy.replicas.max(shards))
    }

    /// Whether a bucket is splitting, or could begin to without a change of the layout. Others need not prepare for a split.
    #[must_use]
    pub fn expects_split(&self, bucket: BucketId) -> bool {
        self.split_stage(bucket).is_some() || self.splits_by_size(bucket)
    }

    /// Whether a bucket can have `shards=auto`.
    #[must_use]
    pub fn can_split(&self, bucket: BucketId) -> bool {
        self.strong_policy(bucket).is_ok_and(|(policy, _)| self.check_service(policy).is_ok())
    }

    /// Whether a bucket splits only where that costs its clients nothing. An explicit `shard_bytes` asks for splits by size and by load.
    #[must_use]
    pub fn splits_with_care(&self, bucket: BucketId) -> bool {
        self.shard_bytes(bucket) == Some(limits::SHARD_BYTES_DEFAULT)
    }

    /// Whether a busy leader is a reason to split a bucket.
    #[must_use]
    #[inline]
    pub fn splits_by_load(&self, bucket: BucketId) -> bool {
        self.shard_bytes(bucket).is_some_and(|bytes| bytes != limits::SHARD_BYTES_DEFAULT)
    }

    /// The rules by which a bucket keeps keys in one shard.
    #[must_use]
    pub fn together(&self, bucket: BucketId) -> &Together {
        self.buckets.get(&bucket).map_or(Together::NONE, |entry| &entry.policy.together)
    }

    /// The stage of a bucket's split, while there is one.
    #[must_use]
    #[inline]
    pub fn split_stage(&self, bucket: BucketId) -> Option<SplitStage> {
        self.auto_shards(bucket)?.stage
    }

    /// The number of shards with which a strong bucket was created.
    #[must_use]
    pub fn first_shards(&self, bucket: BucketId) -> Option<u8> {
        let splits = self.auto_shards(bucket).map_or(0, |auto| auto.splits_after(0));
        Some(self.buckets.get(&bucket)?.policy.shards? >> splits)
    }

    /// Checks that the shards of a bucket could double now.
    ///
    /// # Errors
    /// The obstacle.
    pub fn check_shard_split(&self, bucket: BucketId) -> Result<(), Refused> {
        let (policy, shards) = self.strong_policy(bucket)?;
        let most = u16::from(limits::BUCKET_SHARDS_MAX).min(self.partition_count());
        let obstacle = if u16::from(shards) >= most {
            format!("the bucket has {shards} shards, and cannot have more")
        } else if self.is_being_filled(bucket)
            || self.label_fences.pauses(bucket)
            || self.rewinds.awaits(bucket)
        {
            "the bucket is being restored, rewound or relabeled".to_owned()
        } else if self.is_moving() {
            "partitions move".to_owned()
        } else if self.has_used(GROWTH_LEVEL) && usize::from(shards) > self.room_for_splits() {
            format!(
                "strong buckets have at most {} shards together, and new buckets need the rest",
                limits::SHARDS_MAX
            )
        } else {
            // A split adds as many shards as another such bucket would.
            return self.check_not_converting(bucket).and_then(|()| self.check_shards(policy));
        };
        Err(Refused::Impossible(obstacle))
    }

    /// The number of shards that splits may still add.
    fn room_for_splits(&self) -> usize {
        let unopened =
            (0..self.databases.count()).filter(|number| self.bucket_of_database(*number).is_none());
        limits::SHARDS_MAX.saturating_sub(self.shards().count() + unopened.count() + SPARE_SHARDS)
    }

    pub(super) fn change_shards(
        &mut self,
        index: u64,
        bucket: BucketId,
        change: ShardChange,
    ) -> Result<Applied, Refused> {
        let (policy, shards) = self.strong_policy(bucket)?;
        let mut auto = self.auto_shards(bucket).cloned().unwrap_or_default();
        let epoch = self.epoch + 1;
        let is_fixed =
            matches!(change, ShardChange::Set { shard_bytes: None, .. }) && self.has_used(GROWTH_LEVEL);
        match (change, auto.stage) {
            (ShardChange::Set { shard_bytes, .. }, _)
                if shard_bytes == auto.shard_bytes && is_fixed == auto.is_fixed =>
            {
                return Ok(Applied::Changed { epoch: self.epoch });
            }
            (ShardChange::Set { shard_bytes, expected_epoch }, stage) => {
                self.check_epoch(expected_epoch)?;
                if let Some(bytes) = shard_bytes {
                    self.check_service(policy)?;
                    check_shard_bytes(bytes)?;
                }
                auto.shard_bytes = shard_bytes;
                auto.is_fixed = is_fixed;
                auto.stage = stage.filter(|stage| shard_bytes.is_some() || *stage == SplitStage::Doubled);
            }
            (ShardChange::Prepare(seen), None) if seen == shards && auto.shard_bytes.is_some() => {
                self.check_shard_split(bucket)?;
                auto.stage = Some(SplitStage::Preparing { since: epoch });
            }
            (ShardChange::Double(seen), Some(SplitStage::Preparing { since })) if seen == since => {
                self.check_shard_split(bucket)?;
                self.double(bucket, shards);
                auto.stage = Some(SplitStage::Doubled);
                auto.doubled_at.push(epoch);
                auto.weights.clear();
            }
            (ShardChange::Finish(seen), Some(SplitStage::Doubled)) if seen == shards => auto.stage = None,
            (ShardChange::Weigh { shard, of, weight }, None)
                if of == shards && auto.shard_bytes.is_some() =>
            {
                auto.weights.retain(|(other, _)| *other != shard);
                auto.weights.extend((weight != ShardWeight::USUAL).then_some((shard, weight)));
            }
            _ => return Err(Refused::Impossible("the split has ended, or has gone further".to_owned())),
        }
        self.store_auto_shards(bucket, auto);
        if matches!(change, ShardChange::Finish(_) | ShardChange::Weigh { .. }) {
            self.place(index, epoch, &StandIns::new())
                .map_err(|error| Refused::Impossible(error.to_string()))?;
        }
        self.epoch = epoch;
        Ok(Applied::Changed { epoch })
    }

    /// Gives a new bucket `shards=auto`, unless it begins with several shards.
    pub(super) fn let_new_bucket_grow(&mut self, bucket: BucketId) {
        let has_one_shard = matches!(self.strong_policy(bucket), Ok((_, 1)));
        if has_one_shard && self.has_used(GROWTH_LEVEL) && self.can_split(bucket) {
            self.auto_shards.entry(bucket).or_default().shard_bytes = Some(limits::SHARD_BYTES_DEFAULT);
        }
    }

    /// Gives a bucket the setting of the strong bucket that it replaces or follows, unless its owner has fixed its shards.
    pub(super) fn pass_shard_bytes_on(&mut self, from: BucketId, to: BucketId) {
        let (Ok((_, former_shards)), Ok((policy, shards))) =
            (self.strong_policy(from), self.strong_policy(to))
        else {
            return;
        };
        let mut auto = self.auto_shards(to).cloned().unwrap_or_default();
        if auto.is_fixed {
            return;
        }
        if let Some(shard_bytes) = self.shard_bytes(from) {
            auto.shard_bytes = Some(shard_bytes);
        } else if self.has_used(GROWTH_LEVEL) {
            let keeps_order = former_shards == 1 && shards > 1 && policy.service == "kv";
            auto.is_fixed = keeps_order || self.has_fixed_shards(from);
            auto.shard_bytes = None;
        }
        self.store_auto_shards(to, auto);
    }

    fn store_auto_shards(&mut self, bucket: BucketId, auto: AutoShards) {
        if auto == AutoShards::default() {
            self.auto_shards.remove(&bucket);
        } else {
            self.auto_shards.insert(bucket, auto);
        }
    }

    fn check_service(&self, policy: &BucketPolicy) -> Result<(), Refused> {
        let obstacle = if SERVICES_WITHOUT_SPLITS.contains(&policy.service.as_str()) {
            "the bucket of a built-in application cannot split"
        } else if policy.service != "kv" && !self.has_used(GROWTH_LEVEL) {
            "until the upgrade has finished, only a bucket of the service kv can split; see `slipring upgrade status`"
        } else {
            return Ok(());
        };
        Err(Refused::Impossible(obstacle.to_owned()))
    }

    /// The partitions of a table that are homes of shards with `shards=auto`.
    pub(super) fn growing_homes(&self, table: TableId) -> BTreeSet<usize> {
        // All members must compute the same placement.
        if !self.has_used(GROWTH_LEVEL) {
            return BTreeSet::new();
        }
        let growing = self.shards().filter(|(bucket, ..)| self.shard_bytes(*bucket).is_some());
        growing.filter(|(.., (id, _))| *id == table).map(|(.., (_, home))| home.index()).collect()
    }

    /// The weights of the pieces that the solver places in the table of a bucket that has split.
    pub(super) fn placed_shards(&self, bucket: BucketId) -> Option<Vec<ShardWeight>> {
        let auto = self.auto_shards(bucket).filter(|auto| !auto.doubled_at.is_empty())?;
        let shards = self.buckets.get(&bucket)?.policy.shards?;
        let pieces = if auto.stage == Some(SplitStage::Doubled) { shards / 2 } else { shards };
        Some((0..pieces).map(|shard| auto.weight(shard)).collect())
    }

    /// Gives all partitions of each shard the holders of its home, so that both halves begin there.
    fn double(&mut self, bucket: BucketId, shards: u8) {
        let partitions = usize::from(self.partition_count() / u16::from(shards));
        let homes = (0..shards).filter_map(|shard| self.shard_holders(bucket, shard));
        let table = homes.flat_map(|holders| vec![holders.clone(); partitions]).collect();
        self.leave_shared_table(bucket);
        self.tables.insert(TableId::own(bucket), table);
        self.buckets
            .entry(bucket)
            .and_modify(|entry| entry.policy = entry.policy.clone().with_shards(2 * shards));
        let used = self.copies_by_table();
        self.tables.retain(|id, _| used.contains_key(id));
    }

    fn strong_policy(&self, bucket: BucketId) -> Result<(&BucketPolicy, u8), Refused> {
        let deleted = || Refused::Impossible("the bucket was deleted".to_owned());
        let policy = &self.buckets.get(&bucket).ok_or_else(deleted)?.policy;
        let quorum = || {
            Refused::Impossible(
                "only a strong bucket has shards; run `slipring bucket convert NAME --preset strong` first"
                    .to_owned(),
            )
        };
        Ok((policy, policy.shards.ok_or_else(quorum)?))
    }
}

fn check_shard_bytes(bytes: u64) -> Result<(), Refused> {
    if bytes < limits::SHARD_BYTES_MIN {
        return Err(Refused::Impossible(format!("shard_bytes must be at least {}", limits::SHARD_BYTES_MIN)));
    }
    Ok(())
}

#[cfg(test)]
mod tests;

//! The shards of strong buckets. Each is a Raft group that follows the holders of one partition, its home.
//!
//! The layout only names the target. The group changes its voters itself, and the move of the home ends after that. A split
//! gives both halves of a partition the same holders, so it moves no shard.
//!
//! Invariant: while a home does not move, the voters of its shard are among its holders. So a move of a home is never
//! cancelled: the way back is a move too, because the group may have changed already.

use std::collections::BTreeSet;

use slipring_model::{BucketId, BucketPolicy, NodeId, PartitionId, Position, limits};

use super::{Holders, Layout, Move, Refused, StandIns, TableId};

impl Layout {
    /// The first layout of a cluster, with another policy for the bucket `default`.
    ///
    /// # Errors
    /// The policy is not possible.
    pub fn with_default(self, policy: &BucketPolicy) -> Result<Self, Refused> {
        self.with_first_policy(BucketId(0), policy)
    }

    /// The first layout of a cluster, with another number of copies for the bucket `cache`.
    ///
    /// # Errors
    /// The number is not possible.
    pub fn with_cache_replicas(self, replicas: u8) -> Result<Self, Refused> {
        self.with_first_policy(BucketId(1), &BucketPolicy { replicas, ..BucketPolicy::cache() })
    }

    fn with_first_policy(mut self, bucket: BucketId, policy: &BucketPolicy) -> Result<Self, Refused> {
        super::buckets::check_policy(policy)?;
        self.check_shards(policy)?;
        // A founder that holds the upgrade must store nothing that the previous release cannot read.
        if policy.level() > super::INTENTS_LEVEL {
            self.check_level(policy.level())?;
        }
        self.floor = self.floor.max(policy.level());
        self.buckets.entry(bucket).and_modify(|entry| entry.policy = policy.clone());
        self.place(1, 1, &StandIns::new()).map_err(|error| Refused::Impossible(error.to_string()))?;
        self.note_founders(bucket);
        self.let_new_bucket_grow(bucket);
        Ok(self)
    }

    /// The holders of a shard.
    #[must_use]
    pub fn shard_holders(&self, bucket: BucketId, shard: u8) -> Option<&Holders> {
        let entry = self.buckets.get(&bucket)?;
        self.holders_in(entry.table(bucket), self.home(bucket, shard, entry.policy.shards?))
    }

    /// The first voters of a shard.
    #[must_use]
    pub fn founders(&self, bucket: BucketId, shard: u8) -> &[NodeId] {
        self.founders.get(&bucket).and_then(|all| all.get(usize::from(shard))).map_or(&[], Vec::as_slice)
    }

    /// Whether a bucket with this number has existed, and exists no more.
    #[must_use]
    pub fn has_deleted(&self, bucket: BucketId) -> bool {
        bucket.0 < self.next_bucket && !self.buckets.contains_key(&bucket)
    }

    /// The numbers of all buckets that were deleted.
    pub fn deleted_buckets(&self) -> impl Iterator<Item = BucketId> {
        (0..self.next_bucket).map(BucketId).filter(|bucket| self.has_deleted(*bucket))
    }

    /// Each shard of each strong bucket, with its home.
    pub fn shards(&self) -> impl Iterator<Item = (BucketId, u8, (TableId, PartitionId))> {
        self.buckets.iter().flat_map(move |(id, entry)| {
            let shards = entry.policy.shards.unwrap_or(0);
            (0..shards).map(move |shard| (*id, shard, (entry.table(*id), self.home(*id, shard, shards))))
        })
    }

    /// The golden ratio spreads the homes of consecutive buckets evenly over the range of the shard.
    pub(super) fn home(&self, bucket: BucketId, shard: u8, shards: u8) -> PartitionId {
        let offset = u64::from(bucket.0).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> shards.trailing_zeros();
        Position(Position::of_shard(shard, shards).start().0 | offset).partition(self.bits)
    }

    /// Checks that the cluster can have the shards of one more bucket.
    pub(super) fn check_shards(&self, policy: &BucketPolicy) -> Result<(), Refused> {
        let (shards, partitions) = (policy.shards.unwrap_or(0), self.partition_count());
        if u16::from(shards) > partitions {
            return Err(Refused::Impossible(format!(
                "{shards} shards are more than the {partitions} partitions of the cluster: ask for fewer, or split the \
                 partitions first"
            )));
        }
        let (used, most) = (self.shards().count(), limits::SHARDS_MAX);
        if used + usize::from(shards) > most {
            return Err(Refused::Impossible(format!(
                "strong buckets have at most {most} shards together, and {used} exist: ask for fewer, or delete a \
                 strong bucket"
            )));
        }
        Ok(())
    }

    /// The founders are the targets, because a move that is under way may end without a look at the new shard.
    pub(super) fn note_founders(&mut self, bucket: BucketId) {
        let Some(shards) = self.buckets.get(&bucket).and_then(|entry| entry.policy.shards) else { return };
        let of_shard = |shard| {
            let target = self.shard_holders(bucket, shard).map_or(&[][..], Holders::target);
            target.iter().map(|replica| replica.node).collect()
        };
        self.founders.insert(bucket, (0..shards).map(of_shard).collect());
    }

    /// The homes that move.
    pub(super) fn moving_homes(&self) -> BTreeSet<(TableId, PartitionId)> {
        let is_moving = |(table, partition): &(TableId, PartitionId)| {
            self.holders_in(*table, *partition).is_some_and(|holders| holders.next.is_some())
        };
        self.shards().map(|(.., home)| home).filter(is_moving).collect()
    }

    /// Gives each of these homes a move back to its replicas, if its move was cancelled.
    pub(super) fn move_back(&mut self, homes: &BTreeSet<(TableId, PartitionId)>, session: u64) {
        for (table, partition) in homes {
            let holders = self.tables.get_mut(table).and_then(|table| table.get_mut(partition.index()));
            if let Some(holders) = holders.filter(|holders| holders.next.is_none()) {
                holders.next = Some(Move { replicas: holders.replicas.clone(), session });
            }
        }
    }
}

#[cfg(test)]
mod tests;

//! The state of a partition that only a quorum bucket uses. It is under the same lock as the rest.

use std::sync::Arc;

use slipring_model::{BucketPolicy, Floors, PartitionId, Timestamp};
use slipring_service::Retired;

use super::early_sums::EarlySums;
use super::summary::KeySummary;
use super::tombstones::Tombstones;
use super::tree::Tree;
use crate::bucket::records::indexes::Indexes;

#[derive(Default)]
pub(crate) struct QuorumPartition {
    /// The partition refuses requests made under a layout older than this epoch.
    pub(crate) fence: u64,
    /// Whether the node is still removing the leftovers of an earlier assignment.
    pub(crate) is_closed: bool,
    pub(crate) last_stamp: Timestamp,
    /// Until their first purge, the partitions of a bucket share this and `retired`.
    pub(crate) floors: Arc<Floors>,
    /// Empty unless this replica has seen all that the floors say.
    pub(crate) retired: Arc<Retired>,
    /// Whether the policy hides all values but the latest, so that a register may replace sums.
    pub(crate) may_fold: bool,
    /// The stamp of a write that could have dropped entries of its context, if they had been retired.
    pub(crate) crowded: Timestamp,
    /// Whether its bucket has a purge.
    pub(crate) keeps_tombstones: bool,
    /// Whether all replicas read the siblings that an [`Intent`](slipring_service::keyspace::Intent) leaves.
    pub(crate) uses_intents: bool,
    /// Whether expired values wait for a round of the purge.
    pub(crate) awaits_floor: bool,
    /// Whether other clusters write to its bucket too.
    pub(crate) is_global: bool,
    /// Whether its bucket has a sloppy quorum.
    pub(crate) is_sloppy: bool,
    pub(crate) tombstones: Tombstones,
    /// Present from the first exchange on.
    pub(crate) tree: Option<Box<Tree>>,
    /// Whether this node has made a change that is not stored yet. Only a global bucket resets it.
    pub(crate) has_own_change: bool,
    pub(crate) early_sums: EarlySums,
    pub(crate) summaries: Indexes<KeySummary>,
}

impl QuorumPartition {
    /// The first state of each of `1 << bits` partitions.
    pub(crate) fn all(policy: &BucketPolicy, bits: u8) -> impl Iterator<Item = Self> {
        // Two clusters would fold different sums, and only one of their registers could win.
        let may_fold = !policy.keeps_siblings() && !policy.is_global();
        let empty = Self::default();
        (0..1_u32 << bits).map(move |_| Self {
            floors: Arc::clone(&empty.floors),
            retired: Arc::clone(&empty.retired),
            tombstones: Tombstones::new(bits),
            may_fold,
            keeps_tombstones: policy.keeps_tombstones(),
            is_global: policy.is_global(),
            is_sloppy: policy.is_sloppy(),
            ..Self::default()
        })
    }

    /// The state of the part with this id after a split into `1 << bits` partitions.
    pub(crate) fn successor(&self, id: PartitionId, bits: u8) -> Self {
        Self {
            fence: self.fence,
            is_closed: self.is_closed,
            last_stamp: self.last_stamp,
            floors: self.floors.clone(),
            uses_intents: self.uses_intents,
            early_sums: self.early_sums.clone(),
            may_fold: self.may_fold,
            keeps_tombstones: self.keeps_tombstones,
            is_global: self.is_global,
            is_sloppy: self.is_sloppy,
            tombstones: self.tombstones.within(id.start(bits), id.end(bits), bits),
            ..Self::default()
        }
    }
}

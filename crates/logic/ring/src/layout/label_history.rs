//! When each bucket had which name, number and size limit. Backups save this, so "database 3 at 14:01" is a lookup.
//!
//! A conversion or a rewind gives a bucket another id. The history connects these ids, so a bucket keeps one identity.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::bucket::SizeLimit;
use slipring_model::{BucketId, BucketName};

use super::Layout;

/// The most changes that the layout keeps. Each backup saves them, so earlier ones remain in earlier backups.
const CHANGES_MAX: usize = 512;

/// The name and the database number of a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// The name.
    pub name: BucketName,
    /// The number.
    pub number: u32,
}

/// The label of each bucket that clients can use.
pub type LabelMap = BTreeMap<BucketId, Label>;

/// A bucket has appeared, has got another label, or has vanished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelRecord {
    /// The first epoch with the change.
    pub epoch: u64,
    /// The Unix millisecond of the change.
    pub at_ms: u64,
    /// The bucket.
    pub bucket: BucketId,
    /// Its label before, if clients could use it.
    pub before: Option<Label>,
    /// Its label afterwards.
    pub after: Option<Label>,
}

/// A strong bucket has got another size limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitRecord {
    /// The first epoch with the change.
    pub epoch: u64,
    /// The Unix millisecond of the change.
    pub at_ms: u64,
    /// The bucket.
    pub bucket: BucketId,
    /// Its limit before.
    pub before: SizeLimit,
    /// Its limit afterwards.
    pub after: SizeLimit,
}

/// The past of a cluster's buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BucketHistory {
    /// The latest changes, the oldest first. They begin with protocol version 14.
    pub changes: Vec<LabelRecord>,
    /// For each former id of a converted bucket: the id that has its data.
    pub converted: BTreeMap<BucketId, BucketId>,
    /// For each id that a rewind has replaced: the id that clients use in its place, with other data.
    pub rewound: BTreeMap<BucketId, BucketId>,
    /// The latest changes of size limits, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<LimitRecord>,
}

impl BucketHistory {
    /// Whether nothing has happened.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The id that a bucket has after all conversions and rewinds.
    #[must_use]
    pub fn current_id(&self, bucket: BucketId) -> BucketId {
        self.rewound.get(&bucket).or(self.converted.get(&bucket)).copied().unwrap_or(bucket)
    }
}

impl Label {
    /// Whether two buckets cannot have these labels at the same time.
    #[must_use]
    pub fn collides_with(&self, other: &Self) -> bool {
        self.name == other.name || self.number == other.number
    }
}

impl Layout {
    /// The labels of the buckets that clients can use.
    #[must_use]
    pub fn labels(&self) -> LabelMap {
        self.buckets.keys().filter_map(|bucket| Some((*bucket, self.label_of(*bucket)?))).collect()
    }

    /// The past of the buckets.
    #[must_use]
    pub fn bucket_history(&self) -> BucketHistory {
        BucketHistory {
            changes: self.label_history.clone(),
            converted: self.conversions.successors.clone(),
            rewound: self.conversions.replacements.clone(),
            limits: self.limit_history.clone(),
        }
    }

    /// The epoch of the last change of a size limit.
    #[must_use]
    pub fn limits_changed_in(&self) -> u64 {
        self.limit_history.last().map_or(0, |record| record.epoch)
    }

    pub(super) fn size_limits(&self) -> BTreeMap<BucketId, SizeLimit> {
        self.buckets.iter().map(|(bucket, entry)| (*bucket, entry.policy.size_limit())).collect()
    }

    pub(super) fn note_limits(&mut self, earlier: &BTreeMap<BucketId, SizeLimit>, at_ms: u64) {
        for (bucket, after) in self.size_limits() {
            if let Some(before) = earlier.get(&bucket).copied().filter(|before| *before != after) {
                self.limit_history.push(LimitRecord { epoch: self.epoch, at_ms, bucket, before, after });
            }
        }
        self.limit_history.drain(..self.limit_history.len().saturating_sub(CHANGES_MAX));
    }

    pub(super) fn label_of(&self, bucket: BucketId) -> Option<Label> {
        let entry = self.buckets.get(&bucket).filter(|_| !self.is_hidden(bucket))?;
        Some(Label { name: entry.name.clone(), number: self.databases.number_of(bucket) })
    }

    /// The buckets whose labels differ from earlier ones.
    pub(super) fn relabeled_since(&self, before: &LabelMap) -> BTreeSet<BucketId> {
        let all = before.keys().chain(self.buckets.keys()).copied();
        all.filter(|bucket| before.get(bucket) != self.label_of(*bucket).as_ref()).collect()
    }

    pub(super) fn note_labels(&mut self, before: &LabelMap, at_ms: u64) {
        for bucket in self.relabeled_since(before) {
            self.label_history.push(LabelRecord {
                epoch: self.epoch,
                at_ms,
                bucket,
                before: before.get(&bucket).cloned(),
                after: self.label_of(bucket),
            });
        }
        // The changes of one epoch go together, or a lookup would find half a swap.
        if let Some(excess) = self.label_history.len().checked_sub(CHANGES_MAX + 1)
            && let Some(dropped) = self.label_history.get(excess).map(|record| record.epoch)
        {
            self.label_history.retain(|record| record.epoch > dropped);
        }
    }
}

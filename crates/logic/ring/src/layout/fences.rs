//! The fence around a change of names or numbers: a renaming, a swap, a rewind, or the switch of a conversion.
//!
//! Each node resolves names and numbers with its own layout, which may be old. So a change takes three steps. A *raised* fence
//! pauses new requests on its buckets. A *sealed* one also makes their replicas reject every request that was resolved before. Once
//! enough replicas know the seal, the change commits and ends the fence.
//!
//! Invariant: a commit changes the labels only of buckets in its own sealed fence. Anyone may lift a fence at any time.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::BucketId;

use super::{Applied, LabelChange, Layout, Refused, RewindStage};

/// The latest commits that the layout remembers, so that a repeated proposal learns its outcome.
const COMMITTED_MAX: usize = 16;

/// The current fence, and what the earlier ones have left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LabelFences {
    running: Option<LabelFence>,
    /// For each bucket: the epoch of its last seal or commit.
    since: BTreeMap<BucketId, u64>,
    committed: Vec<u64>,
}

/// A fence that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelFence {
    /// The random number that its driver has chosen.
    pub id: u64,
    /// The paused buckets.
    pub buckets: BTreeSet<BucketId>,
    /// Whether their replicas reject earlier requests.
    pub is_sealed: bool,
}

/// A step of the fence with this id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FenceChange {
    /// Pauses new requests.
    Raise(u64, BTreeSet<BucketId>),
    /// Rejects earlier requests.
    Seal(u64),
    /// Ends the fence without a change.
    Lift(u64),
    /// Makes the change, and ends the fence.
    Commit {
        /// The fence.
        id: u64,
        /// The change.
        switch: Switch,
        /// The Unix millisecond. No request on the buckets runs between the seal and the commit.
        at_ms: u64,
    },
}

/// A change that needs a fence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Switch {
    /// Changes names or numbers.
    Labels(LabelChange),
    /// Exchanges the buckets of a rewind.
    Rewind {
        /// The rewind.
        id: u64,
        /// Its next stage.
        stage: RewindStage,
        /// The shards that appear have at least this revision, and those that vanish a lower one.
        revision: u64,
    },
    /// Replaces the source of the running conversion by its target.
    Conversion {
        /// The attempt that has copied the last changes.
        attempt: u64,
        /// The number of the conversion's fences when that copy began. A fence that was lifted and raised again has a higher one.
        fences: u32,
    },
}

impl LabelFences {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The fence that has not ended.
    #[must_use]
    #[inline]
    pub fn running(&self) -> Option<&LabelFence> {
        self.running.as_ref()
    }

    /// Whether new requests on a bucket must wait.
    #[must_use]
    #[inline]
    pub fn pauses(&self, bucket: BucketId) -> bool {
        self.running.as_ref().is_some_and(|fence| fence.buckets.contains(&bucket))
    }

    /// Whether a bucket is in a sealed fence.
    #[must_use]
    pub fn seals(&self, bucket: BucketId) -> bool {
        self.running.as_ref().is_some_and(|fence| fence.is_sealed && fence.buckets.contains(&bucket))
    }

    /// A request that has found a bucket under an earlier epoch than this may mean another bucket.
    #[must_use]
    #[inline]
    pub fn since(&self, bucket: BucketId) -> u64 {
        self.since.get(&bucket).copied().unwrap_or(0)
    }

    pub(super) fn lift(&mut self) {
        self.running = None;
    }

    pub(super) fn forget(&mut self, bucket: BucketId) {
        self.since.remove(&bucket);
    }
}

impl Layout {
    /// The fences around changes of names and numbers.
    #[must_use]
    #[inline]
    pub fn label_fences(&self) -> &LabelFences {
        &self.label_fences
    }

    /// The buckets whose labels a change would alter.
    ///
    /// # Errors
    /// The layout refuses the change.
    pub fn switched_by(&self, switch: &Switch) -> Result<BTreeSet<BucketId>, Refused> {
        let mut after = self.clone();
        after.apply_switch(u64::MAX, switch, 0)?;
        Ok(after.relabeled_since(&self.labels()))
    }

    pub(super) fn change_fence(&mut self, index: u64, change: &FenceChange) -> Result<Applied, Refused> {
        let epoch = self.epoch + 1;
        let moved = Refused::Moved { epoch: self.epoch };
        let (FenceChange::Raise(id, _)
        | FenceChange::Seal(id)
        | FenceChange::Lift(id)
        | FenceChange::Commit { id, .. }) = change;
        let own = self.label_fences.running.clone().filter(|fence| fence.id == *id);
        match (change, own) {
            // The proposer repeats a step whose outcome it does not know.
            (FenceChange::Raise(..), Some(_))
            | (FenceChange::Seal(_), Some(LabelFence { is_sealed: true, .. }))
            | (FenceChange::Lift(_), None) => return Ok(Applied::Changed { epoch: self.epoch }),
            (FenceChange::Commit { .. }, None) if self.label_fences.committed.contains(id) => {
                return Ok(Applied::Changed { epoch: self.epoch });
            }
            (FenceChange::Raise(_, buckets), None) if self.label_fences.running.is_none() => {
                let fence = LabelFence { id: *id, buckets: buckets.clone(), is_sealed: false };
                self.label_fences.running = Some(fence);
                self.count_conversion_fence();
            }
            (FenceChange::Seal(_), Some(fence)) => {
                // A conversion keeps the meaning of each name, so earlier requests stay valid. The seal stops their writes.
                if self.conversion_fence().is_none() {
                    self.reject_earlier(&fence, epoch);
                }
                self.label_fences.running = Some(LabelFence { is_sealed: true, ..fence });
            }
            (FenceChange::Lift(_), Some(_)) => self.label_fences.lift(),
            (FenceChange::Commit { switch, at_ms, .. }, Some(fence)) if fence.is_sealed => {
                let before = self.labels();
                self.apply_switch(index, switch, *at_ms)?;
                // No client has known the target of a conversion, so that bucket needs no fence.
                let is_conversion = matches!(switch, Switch::Conversion { .. });
                if !is_conversion && !self.relabeled_since(&before).is_subset(&fence.buckets) {
                    return Err(moved);
                }
                // A connection may have resolved its number during the seal.
                self.reject_earlier(&fence, epoch);
                let fences = &mut self.label_fences;
                fences.running = None;
                fences.committed.insert(0, fence.id);
                fences.committed.truncate(COMMITTED_MAX);
            }
            _ => return Err(moved),
        }
        self.epoch = epoch;
        Ok(Applied::Changed { epoch })
    }

    fn apply_switch(&mut self, index: u64, switch: &Switch, at_ms: u64) -> Result<(), Refused> {
        match switch {
            Switch::Labels(change) => self.change_labels(index, change).map(drop),
            Switch::Rewind { id, stage, revision } => self.exchange(*id, *stage, *revision, at_ms),
            Switch::Conversion { attempt, fences } => self.end_conversion(index, *attempt, *fences, at_ms),
        }
    }

    fn reject_earlier(&mut self, fence: &LabelFence, epoch: u64) {
        for bucket in fence.buckets.iter().filter(|bucket| self.buckets.contains_key(bucket)) {
            self.label_fences.since.insert(*bucket, epoch);
        }
    }
}

//! The conversion of a bucket: a hidden target gets a copy of the source, and then takes its name and number.
//!
//! A *run* is one driver's copy, and lasts until a member restarts or a partition moves. An *attempt* ends at any failure, so that a late
//! write cannot replace a newer one. Both are named by the epoch at which they began. The switch commits under a [fence](super::fences).
//!
//! Invariant: the switch needs the latest fence of a valid run. So no replica has reopened the source, or forgotten a change of it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, BucketPolicy};

use super::{Applied, LabelFence, Layout, Refused};

/// The revisions of a target begin so far above those of its source. A million writes a second take three days to close the gap.
pub(super) const REVISION_GAP: u64 = 1 << 38;
/// The first protocol version whose conversions switch under the fence of labels.
pub const CONVERSION_LEVEL: u8 = 15;
/// The most characters of the reason for a failure.
pub(super) const REASON_CHARS_MAX: usize = 1024;

/// The running conversion, and what the earlier ones have left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Conversions {
    running: Option<Conversion>,
    /// The outcome of the last conversion of each existing bucket.
    outcomes: BTreeMap<BucketId, ConversionOutcome>,
    /// The current id for each former id of a converted bucket.
    pub(super) successors: BTreeMap<BucketId, BucketId>,
    /// The current id for each id that a rewind has replaced. It goes before a successor.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) replacements: BTreeMap<BucketId, BucketId>,
    revision_floors: BTreeMap<BucketId, u64>,
    pub(super) switched_ms: Option<u64>,
}

/// A conversion that has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversion {
    /// The bucket that clients use.
    pub source: BucketId,
    /// The hidden bucket with the new policy.
    pub target: BucketId,
    /// The current run.
    pub run: u64,
    /// The current attempt.
    pub attempt: u64,
    /// The epoch of a [`ConversionChange::Fence`].
    fence: Option<u64>,
    /// The number of fences so far.
    pub fences: u32,
    /// [`Layout::starts`] at the beginning of the run.
    starts: u64,
}

/// How a conversion has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConversionOutcome {
    /// The bucket has its new policy.
    Done,
    /// An operator has cancelled it.
    Cancelled,
    /// The keys cannot be converted, for this reason.
    Failed(String),
}

/// A change of [`Conversions`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConversionChange {
    /// Creates the target. Does nothing if the same conversion runs.
    Begin {
        /// The bucket.
        source: BucketId,
        /// Its new policy.
        policy: BucketPolicy,
        /// The highest revision of its shards.
        revision: u64,
    },
    /// Begins a run of the conversion with this target, and lifts any fence.
    Run(BucketId),
    /// Begins another attempt of this run, and lifts any fence.
    Retry(u64),
    /// Raises a fence in this attempt. This change and the next two occur only in logs from before [`CONVERSION_LEVEL`].
    Fence(u64),
    /// Lifts any fence of this attempt.
    Lift(u64),
    /// Replaces the source by the target.
    Switch {
        /// The fence under which the last changes were copied.
        fence: u64,
        /// The agreed time, in Unix milliseconds.
        at_ms: u64,
    },
    /// Deletes this target.
    Cancel(BucketId),
    /// Deletes this target, for a reason.
    Fail(BucketId, String),
}

impl Conversions {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The Unix millisecond at which the last conversion or rewind switched. To a restore its bucket is new, so the schedule takes a backup.
    #[must_use]
    pub fn switched_ms(&self) -> Option<u64> {
        self.switched_ms
    }

    /// The conversion that has not ended.
    #[must_use]
    #[inline]
    pub fn running(&self) -> Option<&Conversion> {
        self.running.as_ref()
    }

    /// The running conversion, if it converts this bucket.
    #[must_use]
    #[inline]
    pub fn of_source(&self, bucket: BucketId) -> Option<&Conversion> {
        self.running().filter(|running| running.source == bucket)
    }

    /// The running conversion, if it fills this bucket.
    #[must_use]
    pub fn of_target(&self, bucket: BucketId) -> Option<&Conversion> {
        self.running().filter(|running| running.target == bucket)
    }

    /// The id that a bucket has after all its conversions and rewinds.
    #[must_use]
    #[inline]
    pub fn current_id(&self, bucket: BucketId) -> BucketId {
        self.replacements.get(&bucket).or_else(|| self.successors.get(&bucket)).copied().unwrap_or(bucket)
    }

    /// The outcome of the last conversion of a bucket.
    #[must_use]
    pub fn outcome(&self, bucket: BucketId) -> Option<&ConversionOutcome> {
        self.outcomes.get(&bucket)
    }

    /// The revisions and dot counters below this one are from before the bucket's last conversion or rewind.
    #[must_use]
    pub fn revision_floor(&self, bucket: BucketId) -> u64 {
        self.revision_floors.get(&bucket).copied().unwrap_or(0)
    }

    pub(super) fn forget(&mut self, bucket: BucketId) {
        self.outcomes.remove(&bucket);
        self.revision_floors.remove(&bucket);
        self.successors.retain(|_, current| *current != bucket);
        self.replacements.retain(|_, current| *current != bucket);
    }

    pub(super) fn raise_revision_floor(&mut self, bucket: BucketId, floor: u64) {
        self.revision_floors.insert(bucket, floor.max(self.revision_floor(bucket)));
    }

    /// Leads all ids of a bucket that a rewind hides to the bucket that it shows instead.
    pub(super) fn redirect(&mut self, hidden: BucketId, shown: BucketId) {
        let former = self.successors.keys().chain(self.replacements.keys()).copied();
        let mut ids: Vec<BucketId> = former.filter(|id| self.current_id(*id) == hidden).collect();
        ids.push(hidden);
        self.replacements.extend(ids.into_iter().map(|id| (id, shown)));
        // After an undo, the shown bucket and its own earlier ids have their data back.
        self.replacements.retain(|id, _| *id != shown && self.successors.get(id) != Some(&shown));
    }
}

impl Layout {
    /// The conversions of buckets.
    #[must_use]
    #[inline]
    pub fn conversions(&self) -> &Conversions {
        &self.conversions
    }

    /// The fence that pauses the source of the running conversion.
    #[must_use]
    pub fn conversion_fence(&self) -> Option<&LabelFence> {
        let source = self.conversions.running().filter(|_| self.has_used(CONVERSION_LEVEL))?.source;
        self.label_fences.running().filter(|fence| fence.buckets.iter().eq([&source]))
    }

    /// Whether this is the current run, and both its buckets are still on the same processes.
    #[must_use]
    pub fn is_valid_run(&self, run: u64) -> bool {
        let Some(running) = self.conversions.running() else { return false };
        let has_stayed = |bucket| {
            let table = self.table_of(bucket).and_then(|table| self.tables.get(&table));
            table.into_iter().flatten().all(|holders| holders.next.is_none() && holders.since <= run)
        };
        running.run == run
            && running.starts == self.starts()
            && has_stayed(running.source)
            && has_stayed(running.target)
    }

    pub(super) fn check_not_converting(&self, bucket: BucketId) -> Result<(), Refused> {
        match self.conversions.of_source(bucket).or(self.conversions.of_target(bucket)) {
            Some(running) => Err(self.busy_with(running)),
            None => Ok(()),
        }
    }

    pub(super) fn change_conversion(
        &mut self,
        index: u64,
        change: &ConversionChange,
    ) -> Result<Applied, Refused> {
        if let ConversionChange::Begin { source, policy, revision } = change {
            return self.begin_conversion(index, *source, policy, *revision);
        }
        let running = self.conversions.running.ok_or_else(outdated)?;
        let is_fenced = self.conversion_fence().is_some();
        let epoch = self.epoch + 1;
        let lifted = Conversion { fence: None, ..running };
        self.conversions.running = match change {
            ConversionChange::Run(target) if *target == running.target => {
                Some(Conversion { run: epoch, attempt: epoch, starts: self.starts(), ..lifted })
            }
            ConversionChange::Retry(run) if *run == running.run => {
                Some(Conversion { attempt: epoch, ..lifted })
            }
            ConversionChange::Fence(attempt) if *attempt == running.attempt && running.fence.is_none() => {
                Some(Conversion { fence: Some(epoch), fences: running.fences.saturating_add(1), ..running })
            }
            ConversionChange::Lift(attempt) if *attempt == running.attempt => Some(lifted),
            ConversionChange::Switch { fence, at_ms }
                if Some(*fence) == running.fence && self.is_valid_run(running.run) =>
            {
                self.switch(index, running, *at_ms)?;
                None
            }
            ConversionChange::Cancel(target) if *target == running.target => {
                self.conversions.outcomes.insert(running.source, ConversionOutcome::Cancelled);
                self.remove_bucket(index, *target)?;
                None
            }
            ConversionChange::Fail(target, reason) if *target == running.target => {
                let reason = reason.chars().take(REASON_CHARS_MAX).collect();
                self.conversions.outcomes.insert(running.source, ConversionOutcome::Failed(reason));
                self.remove_bucket(index, *target)?;
                None
            }
            _ => return Err(outdated()),
        };
        if is_fenced {
            self.label_fences.lift();
        }
        self.epoch = epoch;
        Ok(Applied::Changed { epoch })
    }

    /// Counts the fence that has just been raised, if it is that of the conversion.
    pub(super) fn count_conversion_fence(&mut self) {
        if self.conversion_fence().is_some()
            && let Some(running) = &mut self.conversions.running
        {
            running.fences = running.fences.saturating_add(1);
        }
    }

    /// Replaces the source by the target. See [`Switch::Conversion`](super::Switch::Conversion).
    pub(super) fn end_conversion(
        &mut self,
        index: u64,
        attempt: u64,
        fences: u32,
        at_ms: u64,
    ) -> Result<(), Refused> {
        let running = self.conversions.running.ok_or_else(outdated)?;
        let is_latest = running.attempt == attempt && running.fences == fences;
        if !is_latest || self.conversion_fence().is_none() || !self.is_valid_run(running.run) {
            return Err(outdated());
        }
        self.switch(index, running, at_ms)?;
        self.conversions.running = None;
        Ok(())
    }

    fn begin_conversion(
        &mut self,
        index: u64,
        source: BucketId,
        policy: &BucketPolicy,
        revision: u64,
    ) -> Result<Applied, Refused> {
        if let Some(running) = self.conversions.running() {
            let is_same = running.source == source
                && self.buckets.get(&running.target).is_some_and(|target| target.policy == *policy);
            return if is_same {
                Ok(Applied::Changed { epoch: self.epoch })
            } else {
                Err(self.busy_with(running))
            };
        }
        let gone = || {
            Refused::Impossible("the bucket was deleted or converted; see `slipring bucket list`".to_owned())
        };
        let present = &self.buckets.get(&source).ok_or_else(gone)?.policy;
        if present.is_global() || policy.is_global() {
            return Err(Refused::Impossible(
                "a conversion cannot begin or end with a global bucket, because it cannot pause other clusters; create another \
                 bucket, and copy the keys with `slipring export` and `slipring import`"
                    .to_owned(),
            ));
        }
        if present.service != policy.service {
            return Err(Refused::Impossible(
                "a conversion keeps the service of a bucket; leave that field out".to_owned(),
            ));
        }
        self.check_not_restoring(source)?;
        let target = self.create_hidden(index, "converting", policy)?;
        let floor = revision.max(self.conversions.revision_floor(source)).saturating_add(REVISION_GAP);
        self.conversions.revision_floors.insert(target, floor);
        self.conversions.running = Some(Conversion {
            source,
            target,
            run: self.epoch,
            attempt: self.epoch,
            fence: None,
            fences: 0,
            starts: self.starts(),
        });
        Ok(Applied::Changed { epoch: self.epoch })
    }

    fn switch(&mut self, index: u64, conversion: Conversion, at_ms: u64) -> Result<(), Refused> {
        let Conversion { source, target, .. } = conversion;
        self.conversions.switched_ms = Some(at_ms);
        let name = self.buckets.get(&source).expect("a source cannot be deleted").name.clone();
        self.buckets.get_mut(&target).expect("a target cannot be deleted").name = name;
        self.databases.assign(target, self.databases.number_of(source));
        self.rewinds.replace(source, target);
        self.pass_shard_bytes_on(source, target);
        let Conversions { successors, replacements, outcomes, .. } = &mut self.conversions;
        let currents = successors.values_mut().chain(replacements.values_mut());
        for current in currents.filter(|current| **current == source) {
            *current = target;
        }
        successors.insert(source, target);
        outcomes.insert(target, ConversionOutcome::Done);
        self.remove_bucket(index, source)
    }

    fn busy_with(&self, running: &Conversion) -> Refused {
        let name = self.buckets.get(&running.source).map(|entry| entry.name.to_string()).unwrap_or_default();
        Refused::Impossible(format!(
            "the bucket \"{name}\" is being converted; nothing was changed: first run `slipring bucket convert {name} --wait`, or \
             the same with --cancel"
        ))
    }
}

fn outdated() -> Refused {
    Refused::Impossible("the conversion has ended, or has begun again".to_owned())
}

#[cfg(test)]
mod tests;

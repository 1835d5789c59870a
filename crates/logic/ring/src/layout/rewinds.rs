//! A rewind: restores fill hidden buckets, and one exchange gives those the labels of a past moment.
//!
//! The replaced buckets become hidden in turn, so the same exchange undoes it. Only the end of the rewind deletes them.
//!
//! Invariant: clients see a restored bucket only after its restore has written every key.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, BucketName, BucketPolicy};

use super::conversions::{REASON_CHARS_MAX, REVISION_GAP};
use super::{Applied, Label, LabelMap, Layout, Refused, Restoring};

/// The rewind that has not ended, and the failure of the last one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rewinds {
    /// The rewind that has not ended.
    pub running: Option<Rewind>,
    /// The reason why the last rewind has ended before its switch.
    pub failure: Option<String>,
}

/// A rewind that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewind {
    /// The epoch at which it began.
    pub id: u64,
    /// The moment, in Unix milliseconds.
    pub to_ms: u64,
    /// The names that its operator has chosen. Without any: all buckets.
    pub chosen: Vec<String>,
    /// Its stage.
    pub stage: RewindStage,
    /// The label that each of its buckets gets in the next exchange. A bucket without one becomes hidden.
    pub next: BTreeMap<BucketId, Option<Label>>,
    /// What keeps it from going on.
    pub problem: Option<String>,
    /// Pairs of buckets that stand for each other, so that a program's handle follows the exchange.
    pairs: Vec<[BucketId; 2]>,
    /// The buckets from this id on are newer than the rewind.
    first_new: BucketId,
}

/// The stage of a rewind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RewindStage {
    /// The hidden buckets are being restored.
    Filling,
    /// Clients use the restored buckets.
    Switched,
    /// Clients use the replaced buckets again.
    Undone,
}

/// The changes that a rewind will make.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewindPlan {
    /// As in [`Rewind`].
    pub to_ms: u64,
    /// As in [`Rewind`].
    pub chosen: Vec<String>,
    /// The labels for which it was made.
    pub present: LabelMap,
    /// The buckets to restore.
    pub restored: Vec<RewoundBucket>,
    /// Further buckets that get another label, or become hidden.
    pub relabeled: BTreeMap<BucketId, Option<Label>>,
}

/// A bucket that a rewind restores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewoundBucket {
    /// The id that it has now, unless it was deleted.
    pub replaces: Option<BucketId>,
    /// Its label at the moment.
    pub label: Label,
    /// Its policy at the moment.
    pub policy: BucketPolicy,
    /// The source of its keys.
    pub restoring: Restoring,
}

/// A change of [`Rewinds`]. The exchange is a [`Switch`](super::Switch).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewindChange {
    /// Creates the hidden buckets. Does nothing if the same rewind runs.
    Begin(RewindPlan),
    /// Notes what keeps this rewind from going on.
    Note(u64, Option<String>),
    /// Deletes the hidden buckets of this rewind, if it is still at this stage.
    End {
        /// The rewind.
        id: u64,
        /// Its stage.
        stage: RewindStage,
        /// The reason, if it has failed.
        failure: Option<String>,
    },
}

impl Rewinds {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a rewind that has not switched will change this bucket.
    pub(super) fn awaits(&self, bucket: BucketId) -> bool {
        let filling = self.running.as_ref().filter(|rewind| rewind.stage == RewindStage::Filling);
        filling.is_some_and(|rewind| rewind.next.contains_key(&bucket))
    }

    /// Follows a conversion.
    pub(super) fn replace(&mut self, source: BucketId, target: BucketId) {
        let Some(rewind) = &mut self.running else { return };
        if let Some(label) = rewind.next.remove(&source) {
            rewind.next.insert(target, label);
        }
        for bucket in rewind.pairs.as_flattened_mut().iter_mut().filter(|bucket| **bucket == source) {
            *bucket = target;
        }
    }

    pub(super) fn forget(&mut self, bucket: BucketId) {
        if let Some(rewind) = &mut self.running {
            rewind.next.remove(&bucket);
            rewind.pairs.retain(|pair| !pair.contains(&bucket));
        }
    }
}

impl Layout {
    /// The state of rewinds.
    #[must_use]
    pub fn rewinds(&self) -> &Rewinds {
        &self.rewinds
    }

    pub(super) fn change_rewind(&mut self, index: u64, change: &RewindChange) -> Result<Applied, Refused> {
        let shorten =
            |text: &Option<String>| text.as_ref().map(|text| text.chars().take(REASON_CHARS_MAX).collect());
        let running = self.rewinds.running.as_mut();
        match (change, running) {
            (RewindChange::Begin(plan), None) => self.begin_rewind(index, plan)?,
            (RewindChange::Begin(plan), Some(rewind)) => {
                let is_same = rewind.stage == RewindStage::Filling
                    && (rewind.to_ms, &rewind.chosen) == (plan.to_ms, &plan.chosen);
                return if is_same { Ok(Applied::Changed { epoch: self.epoch }) } else { Err(busy()) };
            }
            (RewindChange::Note(id, problem), Some(rewind)) if rewind.id == *id => {
                rewind.problem = shorten(problem);
            }
            (RewindChange::End { id, stage, failure }, Some(rewind)) if rewind.id == *id => {
                if rewind.stage != *stage {
                    return Err(outdated());
                }
                self.end_rewind(index, shorten(failure))?;
            }
            // The proposer repeats a step whose outcome it does not know.
            (RewindChange::Note(..) | RewindChange::End { .. }, _) => {
                return Ok(Applied::Changed { epoch: self.epoch });
            }
        }
        self.epoch += 1;
        Ok(Applied::Changed { epoch: self.epoch })
    }

    /// Ends a rewind whose restores an operator has given up.
    pub(super) fn end_abandoned_rewind(&mut self, index: u64) -> Result<(), Refused> {
        let is_abandoned = |bucket: &BucketId| {
            self.rewinds.awaits(*bucket)
                && self.is_hidden(*bucket)
                && !self.backups.restores.contains_key(bucket)
        };
        if self.buckets.keys().any(is_abandoned) {
            self.end_rewind(index, Some("its restores were given up".to_owned()))?;
        }
        Ok(())
    }

    /// Gives each bucket of a rewind its next label, and notes the present one for the way back.
    pub(super) fn exchange(
        &mut self,
        id: u64,
        stage: RewindStage,
        revision: u64,
        at_ms: u64,
    ) -> Result<(), Refused> {
        let mut rewind = self.rewinds.running.take().filter(|rewind| rewind.id == id).ok_or_else(outdated)?;
        match (rewind.stage, stage) {
            (RewindStage::Filling, RewindStage::Switched) => self.end_restores(&rewind)?,
            (RewindStage::Switched, RewindStage::Undone) => {}
            _ => return Err(outdated()),
        }
        self.exchange_labels(&mut rewind)?;
        for bucket in rewind.next.iter().filter(|(_, label)| label.is_none()).map(|(bucket, _)| *bucket) {
            self.conversions.raise_revision_floor(bucket, revision);
        }
        for [one, other] in rewind.pairs.iter().copied() {
            let (hidden, shown) = if self.is_hidden(one) { (one, other) } else { (other, one) };
            self.conversions.redirect(hidden, shown);
        }
        self.conversions.switched_ms = Some(at_ms);
        self.rewinds.running = Some(Rewind { stage, problem: None, ..rewind });
        Ok(())
    }

    fn begin_rewind(&mut self, index: u64, plan: &RewindPlan) -> Result<(), Refused> {
        if self.labels() != plan.present {
            return Err(Refused::Moved { epoch: self.epoch });
        }
        if !self.backups.restores.is_empty() {
            return Err(Refused::Impossible(
                "a restore has not ended; finish it first, see `slipring backup status`".to_owned(),
            ));
        }
        let epoch = self.epoch;
        let mut rewind = Rewind {
            id: epoch + 1,
            to_ms: plan.to_ms,
            chosen: plan.chosen.clone(),
            stage: RewindStage::Filling,
            next: plan.relabeled.clone(),
            problem: None,
            pairs: Vec::new(),
            first_new: BucketId(self.next_bucket),
        };
        for RewoundBucket { replaces, label, policy, restoring } in &plan.restored {
            let bucket = self.create_hidden(index, "rewind", policy)?;
            self.epoch = epoch;
            self.backups.restores.insert(bucket, restoring.clone());
            rewind.next.insert(bucket, Some(label.clone()));
            let Some(replaced) = *replaces else { continue };
            rewind.next.insert(replaced, None);
            rewind.pairs.push([bucket, replaced]);
            self.pass_shard_bytes_on(replaced, bucket);
            // As after a conversion, no entity tag of the replaced bucket may fit a restored value.
            if !policy.is_strong() {
                let floor = self.conversions.revision_floor(replaced).saturating_add(REVISION_GAP);
                self.conversions.raise_revision_floor(bucket, floor);
            }
        }
        // A conflict of labels must show now, and not after hours of copying.
        self.clone().exchange_labels(&mut rewind.clone())?;
        self.rewinds = Rewinds { running: Some(rewind), failure: None };
        Ok(())
    }

    fn end_restores(&mut self, rewind: &Rewind) -> Result<(), Refused> {
        for bucket in rewind.next.keys().filter(|bucket| self.is_hidden(**bucket)) {
            let is_strong = self.buckets.get(bucket).is_some_and(|entry| entry.policy.is_strong());
            // After a start of any node, a quorum bucket may lack keys that it had only in memory.
            let is_filled = |restoring: &Restoring| {
                restoring.next.is_none() && (is_strong || restoring.starts == self.starts())
            };
            if !self.backups.restores.get(bucket).is_some_and(is_filled) {
                return Err(Refused::Impossible("the rewind has not restored all keys yet".to_owned()));
            }
        }
        self.backups.restores.retain(|bucket, _| !rewind.next.contains_key(bucket));
        Ok(())
    }

    fn exchange_labels(&mut self, rewind: &mut Rewind) -> Result<(), Refused> {
        // Any command of a client may have opened a reserved database since, and that must not block the exchange.
        for (bucket, label) in self.labels().split_off(&rewind.first_new) {
            let policy = self.buckets.get(&bucket).map(|entry| &entry.policy);
            if policy.is_some_and(|policy| policy.service == "kv" && !policy.is_global())
                && rewind.next.values().flatten().any(|wanted| wanted.collides_with(&label))
            {
                rewind.next.entry(bucket).or_insert(None);
            }
        }
        for (bucket, label) in &mut rewind.next {
            self.check_not_converting(*bucket)?;
            let present = self.label_of(*bucket);
            match std::mem::replace(label, present) {
                Some(next) => self.show(*bucket, next)?,
                None => self.hide(*bucket, self.unused_name("replaced", *bucket))?,
            }
        }
        self.check_labels()
    }

    fn show(&mut self, bucket: BucketId, label: Label) -> Result<(), Refused> {
        self.set_name(bucket, label.name)?;
        self.databases.renumber(bucket, label.number, self.epoch + 1);
        Ok(())
    }

    fn hide(&mut self, bucket: BucketId, name: BucketName) -> Result<(), Refused> {
        self.set_name(bucket, name)?;
        self.databases.hide(bucket, self.epoch + 1);
        Ok(())
    }

    fn set_name(&mut self, bucket: BucketId, name: BucketName) -> Result<(), Refused> {
        let entry = self.buckets.get_mut(&bucket).ok_or_else(outdated)?;
        if entry.policy.is_global() && entry.name != name {
            return Err(Refused::Impossible("a rewind cannot replace or rename a global bucket".to_owned()));
        }
        entry.name = name;
        Ok(())
    }

    fn end_rewind(&mut self, index: u64, failure: Option<String>) -> Result<(), Refused> {
        let ended = std::mem::replace(&mut self.rewinds, Rewinds { running: None, failure }).running;
        for bucket in ended.into_iter().flat_map(|rewind| rewind.next.into_keys()) {
            if self.is_hidden(bucket) {
                self.remove_bucket(index, bucket)?;
            }
        }
        Ok(())
    }
}

fn busy() -> Refused {
    Refused::Impossible(
        "another rewind has not ended; end it with `slipring backup rewind --finish`, after `--undo` if you do not want it"
            .to_owned(),
    )
}

fn outdated() -> Refused {
    Refused::Impossible("the rewind has ended or has gone on; see `slipring backup status`".to_owned())
}

#[cfg(test)]
mod tests;

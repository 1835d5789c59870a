//! The buckets of a cluster at a moment: their names and numbers, and the backups that have their data of then.
//!
//! Each backup and each segment is a snapshot of the labels. The history of the layout leads from the nearest one to the moment.
//! That history may lack changes. They show as a difference between the snapshots around the moment.
//!
//! Invariant: a source has no write from after the moment.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use slipring_model::{BucketId, BucketName};
use slipring_node::backup::Catalogue;
use slipring_ring::{BucketHistory, Databases, Label, LabelMap, LabelRecord};

use crate::archive::Archive;
use crate::error::{Error, time};
use crate::manifest::{Manifest, SavedBucket, Summary};
use crate::size_limits::LimitHistory;
use crate::timeline::Timeline;

/// Releases before 0.1.4 extended a segment once more after a change of labels. That is usually a second later.
const LATE_SIGHTING_MS: u64 = 10_000;

/// The buckets at a moment.
#[derive(Default)]
pub(crate) struct BucketsAt {
    pub(crate) at_ms: u64,
    pub(crate) labels: LabelMap,
    /// The reserved databases. `labels` has the numbers.
    pub(crate) databases: Databases,
    pub(crate) limits: LimitHistory,
    /// All known changes, also those after the moment.
    changes: BTreeMap<(u64, BucketId), LabelRecord>,
    converted: BTreeMap<BucketId, BucketId>,
    /// Each id that a rewind or its undo has replaced, and the id that has taken its place.
    rewound: BTreeSet<(BucketId, BucketId)>,
    /// The last snapshot up to the moment, and the first one after it.
    before: Option<Snapshot>,
    after: Option<Snapshot>,
    /// The last Unix millisecond at which the labels of a snapshot up to the moment still held.
    seen_ms: u64,
}

/// The labels of a cluster at one point of its life.
struct Snapshot {
    epoch: u64,
    at_ms: u64,
    labels: LabelMap,
    databases: Databases,
}

/// A change of a label that may have happened before or after the moment, because no history has it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UndatedChange {
    earlier: Label,
    later: Label,
    /// The last Unix millisecond that is known to have the earlier label.
    from_ms: u64,
    /// The first one from which the label is known again.
    until_ms: u64,
}

impl Snapshot {
    fn new<'n>(
        epoch: u64,
        at_ms: u64,
        names: impl Iterator<Item = (u32, &'n BucketName)>,
        databases: &Databases,
    ) -> Self {
        let label = |(bucket, name): (u32, &BucketName)| {
            (BucketId(bucket), Label { name: name.clone(), number: databases.number_of(BucketId(bucket)) })
        };
        Self { epoch, at_ms, labels: names.map(label).collect(), databases: databases.clone() }
    }

    fn order(&self) -> (u64, u64) {
        (self.epoch, self.at_ms)
    }
}

impl UndatedChange {
    /// Whether a choice of buckets by name may mean its bucket. An empty choice means all.
    pub(crate) fn concerns(&self, chosen: &[String]) -> bool {
        chosen.is_empty()
            || chosen.contains(&self.earlier.name.to_string())
            || chosen.contains(&self.later.name.to_string())
    }
}

impl fmt::Display for UndatedChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { earlier, later, from_ms, until_ms } = self;
        write!(
            f,
            "the bucket {} with the number {} became {} with the number {} at an unknown time between {} and {}",
            earlier.name,
            earlier.number,
            later.name,
            later.number,
            time(*from_ms),
            time(*until_ms)
        )
    }
}

/// A bucket in a backup that has its data of the moment, or earlier data.
pub(crate) struct Source {
    pub(crate) backup: Summary,
    pub(crate) saved: SavedBucket,
    /// The Unix millisecond to which its log leads. `None` if it has no log.
    pub(crate) log_ms: Option<u64>,
}

impl BucketsAt {
    /// `newest_first` has the backups of one cluster. `live` is that cluster, if it still runs.
    pub(crate) fn read(
        archive: &Archive,
        timeline: &Timeline,
        newest_first: &[Summary],
        live: Option<&Catalogue>,
        at_ms: u64,
    ) -> Result<Self, Error> {
        let mut buckets = Self { at_ms, ..Self::default() };
        for summary in newest_first {
            if let Some(backup) = readable(archive, summary)? {
                let names = backup.content.buckets.iter().map(|saved| (saved.number, &saved.name));
                buckets.add_manifest(&backup, names);
                if summary.started_ms <= at_ms {
                    break;
                }
            }
        }
        for segment in newest_first.iter().take(1).flat_map(|backup| timeline.segments_of(backup)) {
            let names = &segment.content.existing;
            if !names.is_empty() {
                buckets.add_manifest(segment, names.iter().map(|(bucket, name)| (*bucket, name)));
            }
        }
        if let Some(live) = live {
            let names = live.buckets.iter().map(|(bucket, entry)| (bucket.0, &entry.name));
            let snapshot = Snapshot::new(live.epoch, live.now_ms, names, &live.databases);
            buckets.add(snapshot, live.now_ms, &live.history);
        }
        buckets.replay();
        Ok(buckets)
    }

    /// The id under which clients used the data of a saved bucket. It is another one if the bucket was converted since.
    pub(crate) fn id_of(&self, saved: &SavedBucket) -> Option<BucketId> {
        let saved = BucketId(saved.number);
        let last = self.last_id(saved);
        // Each conversion gives a higher id.
        self.labels.range(saved..).map(|(bucket, _)| *bucket).find(|bucket| self.last_id(*bucket) == last)
    }

    /// The bucket with this name.
    pub(crate) fn named(&self, name: &str) -> Option<BucketId> {
        self.labels.iter().find(|(_, label)| label.name.to_string() == name).map(|(bucket, _)| *bucket)
    }

    /// Whether the history shows that a bucket did not exist yet.
    pub(crate) fn is_later(&self, bucket: BucketId) -> bool {
        let first = self.changes.values().find(|change| change.bucket == bucket);
        first.is_some_and(|change| change.before.is_none() && change.at_ms > self.at_ms)
    }

    /// The Unix millisecond by which a bucket that has no label at the moment was gone.
    pub(crate) fn gone_ms(&self, bucket: BucketId) -> Option<u64> {
        let last = self.last_id(bucket);
        let is_end = |change: &&LabelRecord| change.bucket == last && change.after.is_none();
        self.changes.values().rfind(is_end).map(|change| change.at_ms)
    }

    /// Whether a rewind has put this bucket in the place of another.
    pub(crate) fn is_rewound(&self, bucket: BucketId) -> bool {
        self.rewound.iter().any(|(_, replacement)| *replacement == bucket)
    }

    /// The bucket that stands in the place of a saved one at the moment, because of a rewind.
    pub(crate) fn replacement_of(&self, saved: &SavedBucket) -> Option<BucketId> {
        let own = self.rewound.iter().filter(|(replaced, _)| replaced.0 == saved.number);
        own.map(|(_, replacement)| *replacement).find(|replacement| self.labels.contains_key(replacement))
    }

    /// The changes that leave the label of a bucket at the moment unknown. `labels` has the earlier label of each.
    pub(crate) fn undated_changes(&self) -> Vec<UndatedChange> {
        let (Some(before), Some(after)) = (&self.before, &self.after) else { return Vec::new() };
        if self.at_ms <= self.seen_ms || after.epoch < before.epoch {
            return Vec::new();
        }
        let mut undated = Vec::new();
        for (bucket, earlier) in &self.labels {
            let mut from_ms = self.seen_ms;
            let mut next = (after.labels.get(bucket), after.at_ms);
            let is_between =
                |change: &&LabelRecord| before.epoch < change.epoch && change.epoch <= after.epoch;
            for change in self.changes.values().filter(|change| change.bucket == *bucket).filter(is_between) {
                // A recorded change also tells the label just before it.
                if change.at_ms > self.at_ms {
                    next = (change.before.as_ref(), change.at_ms);
                    break;
                }
                from_ms = from_ms.max(change.at_ms);
            }
            if let (Some(later), until_ms) = next
                && later != earlier
                && from_ms < self.at_ms
            {
                undated.push(UndatedChange {
                    earlier: earlier.clone(),
                    later: later.clone(),
                    from_ms,
                    until_ms,
                });
            }
        }
        undated
    }

    /// The newest source for each of these buckets that has one.
    pub(crate) fn sources(
        &self,
        archive: &Archive,
        timeline: &Timeline,
        newest_first: &[Summary],
        mut wanted: BTreeSet<BucketId>,
    ) -> Result<BTreeMap<BucketId, Source>, Error> {
        let mut sources = BTreeMap::new();
        for summary in newest_first {
            if wanted.is_empty() {
                break;
            }
            let Some(backup) = readable(archive, summary)? else { continue };
            for saved in &backup.content.buckets {
                let Some(bucket) = self.id_of(saved).filter(|bucket| wanted.contains(bucket)) else {
                    continue;
                };
                let log_ms = match timeline.cover(&backup, saved) {
                    Some(cover) if cover.from_ms > self.at_ms => continue,
                    Some(cover) if cover.until_ms < self.at_ms && bucket.0 == saved.number => continue,
                    Some(cover) => Some(cover.until_ms.min(self.at_ms)),
                    None if saved.has_log() || !saved.is_saved_before(summary, self.at_ms) => continue,
                    None => None,
                };
                wanted.remove(&bucket);
                sources.insert(bucket, Source { backup: summary.clone(), saved: saved.clone(), log_ms });
            }
        }
        Ok(sources)
    }

    fn add_manifest<'n>(&mut self, manifest: &Manifest, names: impl Iterator<Item = (u32, &'n BucketName)>) {
        let Manifest { summary, content } = manifest;
        let snapshot = Snapshot::new(summary.epoch, summary.started_ms, names, &content.databases);
        let is_from_earlier_release = !summary.follows_conversions;
        let margin_ms = if is_from_earlier_release { LATE_SIGHTING_MS } else { 0 };
        let seen_ms = summary.seen_ms.unwrap_or(0).saturating_sub(margin_ms);
        self.add(snapshot, seen_ms.max(summary.started_ms), &content.history);
    }

    /// The labels of the snapshot have held until `seen_ms` at least.
    fn add(&mut self, snapshot: Snapshot, seen_ms: u64, history: &BucketHistory) {
        for change in &history.changes {
            self.changes.entry((change.epoch, change.bucket)).or_insert_with(|| change.clone());
        }
        for (former, later) in &history.converted {
            let known = self.converted.entry(*former).or_insert(*later);
            *known = (*known).max(*later);
        }
        self.rewound.extend(history.rewound.clone());
        self.limits.add(&history.limits);
        if snapshot.at_ms <= self.at_ms {
            self.seen_ms = self.seen_ms.max(seen_ms);
            if self.before.as_ref().is_none_or(|before| snapshot.order() > before.order()) {
                self.before = Some(snapshot);
            }
        } else if self.after.as_ref().is_none_or(|after| snapshot.order() < after.order()) {
            self.after = Some(snapshot);
        }
    }

    /// Goes from the nearest snapshot to the moment. It keeps the order of the epochs, even if the clocks of two nodes differed.
    fn replay(&mut self) {
        // The last snapshot before the moment is best, because the history of an earlier release is empty.
        let Some(nearest) = self.before.as_ref().or(self.after.as_ref()) else { return };
        let epoch = nearest.epoch;
        self.labels = nearest.labels.clone();
        self.databases = nearest.databases.clone();
        let (earlier, later): (Vec<_>, Vec<_>) =
            self.changes.values().partition(|change| change.epoch <= epoch);
        let undone: Vec<_> =
            earlier.into_iter().rev().take_while(|change| change.at_ms > self.at_ms).collect();
        let redone = later.into_iter().take_while(|change| undone.is_empty() && change.at_ms <= self.at_ms);
        let steps = undone.iter().map(|change| (change.bucket, &change.before));
        for (bucket, label) in steps.chain(redone.map(|change| (change.bucket, &change.after))) {
            match label {
                Some(label) => self.labels.insert(bucket, label.clone()),
                None => self.labels.remove(&bucket),
            };
        }
    }

    fn last_id(&self, mut bucket: BucketId) -> BucketId {
        while let Some(later) = self.converted.get(&bucket).filter(|later| **later > bucket) {
            bucket = *later;
        }
        bucket
    }
}

/// `None` if the backup is damaged or has another key. Whoever chooses a backup reports that.
fn readable(archive: &Archive, summary: &Summary) -> Result<Option<Manifest>, Error> {
    match archive.manifest(&summary.id) {
        Ok(manifest) => Ok(Some(manifest)),
        Err(error @ Error::Target(_)) => Err(error),
        Err(_) => Ok(None),
    }
}

#[cfg(test)]
mod tests;

//! The buckets of a cluster at a moment: their names and numbers, and the backups that have their data of then.
//!
//! Each backup and each segment is a snapshot of the labels. The history of the layout leads from the nearest one to the moment.
//!
//! Invariant: a source has no write from after the moment.

use std::collections::{BTreeMap, BTreeSet};

use slipring_model::{BucketId, BucketName};
use slipring_node::backup::Catalogue;
use slipring_ring::{BucketHistory, Databases, Label, LabelMap, LabelRecord};

use crate::archive::Archive;
use crate::error::Error;
use crate::manifest::{Manifest, SavedBucket, Summary};
use crate::timeline::Timeline;

/// The buckets at a moment.
#[derive(Default)]
pub(crate) struct BucketsAt {
    pub(crate) at_ms: u64,
    pub(crate) labels: LabelMap,
    /// The reserved databases. `labels` has the numbers.
    pub(crate) databases: Databases,
    /// All known changes, also those after the moment.
    changes: BTreeMap<(u64, BucketId), LabelRecord>,
    converted: BTreeMap<BucketId, BucketId>,
    /// Each id that a rewind or its undo has replaced, and the id that has taken its place.
    rewound: BTreeSet<(BucketId, BucketId)>,
    nearest: Option<Snapshot>,
}

/// The place of a set of labels in the life of its cluster.
#[derive(Clone, Copy)]
struct Snapshot {
    epoch: u64,
    at_ms: u64,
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
            buckets.add(
                Snapshot { epoch: live.epoch, at_ms: live.now_ms },
                names,
                &live.databases,
                &live.history,
            );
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
        let snapshot = Snapshot { epoch: summary.epoch, at_ms: summary.started_ms };
        self.add(snapshot, names, &content.databases, &content.history);
    }

    fn add<'n>(
        &mut self,
        snapshot: Snapshot,
        names: impl Iterator<Item = (u32, &'n BucketName)>,
        databases: &Databases,
        history: &BucketHistory,
    ) {
        for change in &history.changes {
            self.changes.entry((change.epoch, change.bucket)).or_insert_with(|| change.clone());
        }
        for (former, later) in &history.converted {
            let known = self.converted.entry(*former).or_insert(*later);
            *known = (*known).max(*later);
        }
        self.rewound.extend(history.rewound.clone());
        // The last snapshot before the moment is best, because the history of an earlier release is empty.
        let is_nearer = self.nearest.is_none_or(|nearest| {
            match (snapshot.at_ms <= self.at_ms, nearest.at_ms <= self.at_ms) {
                (true, true) => (snapshot.epoch, snapshot.at_ms) > (nearest.epoch, nearest.at_ms),
                (false, false) => (snapshot.epoch, snapshot.at_ms) < (nearest.epoch, nearest.at_ms),
                (is_before, _) => is_before,
            }
        });
        if is_nearer {
            let label = |(bucket, name): (u32, &BucketName)| {
                (
                    BucketId(bucket),
                    Label { name: name.clone(), number: databases.number_of(BucketId(bucket)) },
                )
            };
            self.labels = names.map(label).collect();
            self.databases = databases.clone();
            self.nearest = Some(snapshot);
        }
    }

    /// Goes from the nearest snapshot to the moment. It keeps the order of the epochs, even if the clocks of two nodes differed.
    fn replay(&mut self) {
        let Some(Snapshot { epoch, .. }) = self.nearest else { return };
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

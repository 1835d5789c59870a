//! Joins the log in a backup with the archived logs after it. Marks decide what joins, never times or names.

use std::collections::BTreeMap;

use slipring_model::{BucketName, Position, limits};
use slipring_node::backup::LogMark;

use crate::archive::{Archive, SEGMENTS};
use crate::error::Error;
use crate::manifest::{Cover, Log, Manifest, SavedBucket, Summary};

/// The archived logs of a target.
#[derive(Default)]
pub struct Timeline {
    /// The oldest first.
    segments: Vec<Manifest>,
    /// The segments that need another key.
    locked: Vec<Summary>,
    /// The damage of the segments that are left out.
    pub problems: Vec<String>,
    last_damaged: Option<String>,
    /// Why a segment of a later release is left out.
    pub(crate) refusal: Option<Error>,
}

/// A piece of the log of a shard.
pub(crate) struct Run<'r> {
    /// The folder of its files.
    pub(crate) chain: &'r str,
    pub(crate) log: &'r Log,
    /// The format of its manifest.
    pub(crate) format: u32,
}

/// The log of a saved shard, and those of its halves if the archive goes on after its split.
pub(crate) struct ShardLog<'r> {
    shard: usize,
    shards: usize,
    /// Neighbours may overlap.
    pub(crate) runs: Vec<Run<'r>>,
    pub(crate) halves: Vec<Self>,
}

impl<'r> ShardLog<'r> {
    /// The first position of its shard.
    pub(crate) fn start(&self) -> Position {
        *Position::of_shard(self.shard as u8, self.shards as u8).start()
    }

    /// Itself and all its descendants.
    fn family(&self) -> Vec<&Self> {
        std::iter::once(self).chain(self.halves.iter().flat_map(Self::family)).collect()
    }

    pub(crate) fn all_runs(&self) -> impl Iterator<Item = &Run<'r>> {
        self.family().into_iter().flat_map(|log| &log.runs)
    }

    /// The Unix millisecond up to which it has the writes of all its keys.
    fn until_ms(&self) -> Option<u64> {
        let own = self.runs.iter().map(|run| run.log.until_ms).max();
        own.max(self.halves.iter().map(Self::until_ms).min().flatten())
    }
}

impl Timeline {
    /// Reads the segments that the key of the archive opens.
    ///
    /// # Errors
    /// The target cannot be read.
    pub fn read(archive: &Archive) -> Result<Self, Error> {
        let mut timeline = Self::default();
        for (id, read) in Archive::read_each(archive.segment_ids()?, |id| archive.manifest_in(SEGMENTS, id))?
        {
            match read {
                Ok(segment) => timeline.segments.push(segment),
                Err(error) => match archive.summary_in(SEGMENTS, &id) {
                    Ok(summary) if !archive.has_key_of(&summary) => timeline.locked.push(summary),
                    _ => {
                        timeline.problems.push(error.to_string());
                        timeline.last_damaged = Some(id);
                        if matches!(error, Error::Refused(_)) {
                            timeline.refusal = Some(error);
                        }
                    }
                },
            }
        }
        Ok(timeline)
    }

    /// The moments to which a backup and the logs after it can restore each strong bucket.
    #[must_use]
    pub fn covers(&self, backup: &Manifest) -> Vec<Cover> {
        backup.content.buckets.iter().filter_map(|bucket| self.cover(backup, bucket)).collect()
    }

    pub(crate) fn cover(&self, backup: &Manifest, bucket: &SavedBucket) -> Option<Cover> {
        let from_ms =
            bucket.saved_parts().iter().flat_map(|part| &part.log).map(|log| log.whole.time_ms).max()?;
        // A log without entries has no time, and an earlier bucket may have had the same name.
        let from_ms = bucket.first_saved_ms.filter(|_| from_ms == 0).unwrap_or(from_ms);
        let end_ms = |shard| self.log(backup, bucket, shard, u64::MAX).until_ms();
        let until_ms = (0..bucket.parts.len()).map(end_ms).min()??;
        (from_ms <= until_ms).then(|| Cover { bucket: bucket.name.to_string(), from_ms, until_ms })
    }

    /// Whether the target may have archived logs of the cluster of a backup, even unreadable ones.
    pub(crate) fn may_have_logs(&self, backup: &Summary) -> bool {
        self.segments_of(backup).next().is_some()
            || self.locked.iter().any(|segment| segment.cluster == backup.cluster)
            || self.last_damaged.is_some()
    }

    /// Whether the archive continues a bucket of a backup with any change.
    pub(crate) fn has_later_writes(&self, backup: &Manifest, bucket: &SavedBucket) -> bool {
        (0..bucket.parts.len()).any(|shard| {
            let log = self.log(backup, bucket, shard, u64::MAX);
            let revision = |run: &Run<'_>| run.log.last.revision;
            log.runs.first().map(revision) < log.all_runs().map(revision).max()
        })
    }

    /// Whether the archive may have changes of a bucket that a gap or damage cuts off from a backup.
    pub(crate) fn is_broken_after(&self, backup: &Manifest, bucket: &SavedBucket) -> bool {
        // The segment that continues a backup usually began before it.
        let newest = self.segments_of(&backup.summary).next_back().map(|segment| &segment.summary.id);
        if backup.content.schedule.is_some() && self.last_damaged.as_ref() > newest {
            return true;
        }
        let archived = self.segments_of(&backup.summary).flat_map(|segment| &segment.content.buckets);
        let own = archived.filter(|archived| archived.number == bucket.number);
        let most_shards = own.map(|archived| archived.parts.len()).max().unwrap_or(0);
        let is_cut_off = |log: &ShardLog<'_>| {
            let Some(end) = log.runs.last().filter(|_| log.halves.is_empty()) else { return false };
            log.shards < most_shards
                || self.last_damaged.as_deref() > Some(end.chain)
                || self
                    .archived(backup, bucket, log.shard, log.shards)
                    .any(|run| run.log.last.revision > end.log.last.revision)
        };
        (0..bucket.parts.len())
            .any(|shard| self.log(backup, bucket, shard, u64::MAX).family().into_iter().any(is_cut_off))
    }

    /// Whether the cluster of a backup has archived logs with another key after a moment.
    pub(crate) fn is_locked_after(&self, backup: &Manifest, at_ms: u64) -> bool {
        self.locked
            .iter()
            .any(|segment| segment.cluster == backup.summary.cluster && segment.seen_ms > Some(at_ms))
    }

    /// The Unix millisecond at which the archiver has noticed the deletion of a bucket.
    pub(crate) fn deleted_ms(&self, backup: &Manifest, bucket: &SavedBucket) -> Option<u64> {
        let lacks_it = |segment: &&Manifest| {
            let existing = &segment.content.existing;
            began_after(segment, backup) && !existing.is_empty() && !existing.contains_key(&bucket.number)
        };
        self.segments_of(&backup.summary)
            .rev()
            .take_while(lacks_it)
            .last()
            .map(|segment| segment.summary.started_ms)
    }

    /// The buckets that are newer than a backup and may have existed at a moment, by number.
    pub(crate) fn newer_buckets(&self, backup: &Manifest, at_ms: u64) -> BTreeMap<u32, BucketName> {
        let mut buckets = BTreeMap::new();
        for segment in self.segments_of(&backup.summary) {
            // A moment between two segments may have had the buckets of either.
            if segment.summary.started_ms <= at_ms {
                buckets.clear();
            }
            if began_after(segment, backup) {
                buckets.extend(segment.content.existing.clone());
            }
            if segment.summary.seen_ms >= Some(at_ms) {
                break;
            }
        }
        for saved in &backup.content.buckets {
            buckets.remove(&saved.number);
        }
        buckets
    }

    /// Whether any segment has a log of a bucket in the cluster of a backup.
    pub(crate) fn has_log(&self, backup: &Manifest, number: u32) -> bool {
        self.has_log_in(&backup.summary, number)
    }

    pub(crate) fn has_log_in(&self, backup: &Summary, number: u32) -> bool {
        self.segments_of(backup)
            .flat_map(|segment| &segment.content.buckets)
            .any(|bucket| bucket.number == number)
    }

    pub(crate) fn segments_of<'r>(
        &'r self,
        backup: &Summary,
    ) -> impl DoubleEndedIterator<Item = &'r Manifest> {
        self.segments.iter().filter(|segment| segment.summary.cluster == backup.cluster)
    }

    /// The log of a shard in a backup, and the archived logs that continue it to a moment.
    pub(crate) fn log<'r>(
        &'r self,
        backup: &'r Manifest,
        bucket: &'r SavedBucket,
        shard: usize,
        at_ms: u64,
    ) -> ShardLog<'r> {
        let mut log = ShardLog { shard, shards: bucket.parts.len(), runs: Vec::new(), halves: Vec::new() };
        if let Some(saved) = bucket.parts.get(shard).and_then(|part| part.log.as_ref()) {
            log.runs.push(Run { chain: &backup.summary.chain, log: saved, format: backup.summary.format });
            self.extend(&mut log, saved, backup, bucket, at_ms);
        }
        log
    }

    /// Adds the archived logs that continue `last`, and then those of the halves.
    fn extend<'r>(
        &'r self,
        log: &mut ShardLog<'r>,
        mut last: &'r Log,
        backup: &Manifest,
        bucket: &SavedBucket,
        at_ms: u64,
    ) {
        for run in self.archived(backup, bucket, log.shard, log.shards) {
            if last.until_ms < at_ms
                && leads_to(run.log.whole, last.last)
                && leads_to(last.last, run.log.last)
            {
                last = run.log;
                log.runs.push(run);
            }
        }
        if log.runs.is_empty() || log.shards >= limits::BUCKET_SHARDS_MAX.into() {
            return;
        }
        let halves = [0, 1].map(|half| {
            let (shard, shards) = (2 * log.shard + half, 2 * log.shards);
            let mut half = ShardLog { shard, shards, runs: Vec::new(), halves: Vec::new() };
            self.extend(&mut half, last, backup, bucket, at_ms);
            half
        });
        if halves.iter().all(|half| !half.runs.is_empty()) {
            log.halves = halves.into();
        }
    }

    /// All archived logs of a shard of the time when the bucket had `shards`.
    fn archived<'r>(
        &'r self,
        backup: &Manifest,
        bucket: &SavedBucket,
        shard: usize,
        shards: usize,
    ) -> impl Iterator<Item = Run<'r>> {
        self.segments_of(&backup.summary).filter_map(move |segment| {
            let archived = segment.content.buckets.iter().find(|archived| archived.number == bucket.number);
            let archived = archived.filter(|archived| archived.parts.len() == shards)?;
            let log = archived.parts.get(shard)?.log.as_ref()?;
            Some(Run { chain: &segment.summary.chain, log, format: segment.summary.format })
        })
    }
}

/// Whether a segment knows a later layout than a backup. The backup of an earlier release has no epoch.
fn began_after(segment: &Manifest, backup: &Manifest) -> bool {
    match backup.summary.epoch {
        0 => segment.summary.started_ms > backup.summary.started_ms,
        epoch => segment.summary.epoch > epoch,
    }
}

/// Whether one history can have both marks in this order.
fn leads_to(earlier: LogMark, later: LogMark) -> bool {
    earlier == later
        || earlier.index < later.index && earlier.term <= later.term && earlier.revision <= later.revision
}

/// Merges the covers of one cluster where they touch. They are sorted by bucket and time, so a gap lies between two of one bucket.
#[must_use]
pub fn merge_covers(mut covers: Vec<Cover>) -> Vec<Cover> {
    covers.sort();
    let mut merged: Vec<Cover> = Vec::new();
    for cover in covers {
        match merged.last_mut() {
            Some(last) if last.bucket == cover.bucket && cover.from_ms <= last.until_ms.saturating_add(1) => {
                last.until_ms = last.until_ms.max(cover.until_ms);
            }
            _ => merged.push(cover),
        }
    }
    merged
}

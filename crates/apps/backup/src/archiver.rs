//! Archives the logs of all strong buckets between the backups of a schedule.
//!
//! A **segment** is a manifest whose parts have only logs. Its one writer replaces it as the logs grow, and a new writer begins a
//! new segment. Segments belong to no chain, so the archive goes on while a backup runs or fails.
//!
//! Invariant: the log of a shard has no gap within a segment, and the shard hears only of entries that the stored segment names.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slipring_model::BucketId;
use slipring_node::backup::LogReader;
use slipring_ring::{BucketEntry, Layout};

use crate::archive::{Archive, SEGMENT_INDEX, SEGMENTS};
use crate::blobs;
use crate::cluster::{Progress, Session};
use crate::error::Error;
use crate::files::FILE_BYTES;
use crate::follow::{COMMIT_MS, LogFollower};
use crate::manifest::{Content, Log, Manifest, Part, SavedBucket, Summary, next_id};

/// The longest time between two writes of the segment.
const COMMIT_INTERVAL: Duration = Duration::from_secs(10);
/// It is also written once a shard has its share of so many entries, long before that shard would slow its writers.
const COMMIT_ENTRIES: usize = 100_000;
/// A segment ends with so many files, or after this time. Pruning removes whole segments.
const SEGMENT_FILES: usize = 512;
const SEGMENT_TIME: Duration = Duration::from_secs(3_600);
/// The delay after a round that has found no entry, and after one that has read them all.
const IDLE_DELAY: Duration = Duration::from_secs(1);
const BUSY_DELAY: Duration = Duration::from_millis(100);
/// A shard that has failed is left out for so many times the duration of its attempt, so that the other shards keep up.
const FAILURE_DELAY_FACTOR: u32 = 10;
/// The least milliseconds between backups that gaps cause. More of them would let pruning remove the older history.
const GAP_BACKUP_MS: u64 = 300_000;
/// The longest time for reading the rest of the logs after the end of a schedule.
const DRAIN_TIME: Duration = Duration::from_secs(30);

/// The buckets that can be restored to a moment.
pub(crate) fn archived_buckets(layout: &Layout) -> BTreeMap<BucketId, BucketEntry> {
    let mut buckets = layout.buckets().clone();
    buckets.retain(|bucket, BucketEntry { policy, .. }| {
        policy.is_strong()
            && policy.service != blobs::SERVICE
            && !layout.backups().restores.contains_key(bucket)
            && !layout.is_hidden(*bucket)
    });
    buckets
}

pub(crate) struct Archiver<'a> {
    archive: &'a Archive,
    session: Session<'a>,
    segment: Manifest,
    shards: Vec<ArchivedShard>,
    commit_interval: Duration,
    began_at: Instant,
    /// `None` if the next commit must not wait.
    committed_at: Option<Instant>,
}

struct ArchivedShard {
    bucket: BucketId,
    number: u8,
    state: ShardState,
    retry_at: Instant,
    /// Whether the last round has left entries unread.
    is_behind: bool,
    /// All writes that were acknowledged before this moment have been read.
    caught_up_at: Option<Instant>,
}

impl ArchivedShard {
    fn new(bucket: BucketId, number: u8, state: ShardState) -> Self {
        Self { bucket, number, state, retry_at: Instant::now(), is_behind: false, caught_up_at: None }
    }
}

enum ShardState {
    /// No segment has its log.
    New,
    Following(LogFollower),
    /// The shard has dropped entries that the archive lacks.
    AfterGap,
}

impl<'a> Archiver<'a> {
    /// Continues the last segment of the cluster. `every` is the interval of the schedule.
    pub(crate) fn open(
        archive: &'a Archive,
        mut session: Session<'a>,
        layout: &Layout,
        every: Duration,
        progress: &mut dyn Progress,
    ) -> Result<Self, Error> {
        let catalogue = session.catalogue()?;
        session.limit_patience(Duration::ZERO);
        let ids = archive.ids_in(SEGMENTS)?;
        let content = last_segment(archive, &ids, &catalogue.cluster, progress)?;
        let mut shards = Vec::new();
        for saved in &content.buckets {
            let bucket = BucketId(saved.number);
            for (number, part) in (0..=u8::MAX).zip(&saved.parts) {
                let Some(log) = part.log.clone() else { continue };
                let state =
                    ShardState::Following(LogFollower::resume(bucket, number, LogReader::Schedule, log));
                shards.push(ArchivedShard::new(bucket, number, state));
            }
        }
        let summary = Summary::new(next_id(catalogue.now_ms, &ids), &catalogue, archive.key.as_ref());
        let mut archiver = Self {
            archive,
            session,
            segment: Manifest { summary, content },
            shards,
            commit_interval: every.min(COMMIT_INTERVAL),
            began_at: Instant::now(),
            committed_at: None,
        };
        archiver.begin_segment(layout, catalogue.now_ms)?;
        Ok(archiver)
    }

    /// Reads a share of each log. Returns the delay before the next round.
    pub(crate) fn round(
        &mut self,
        layout: &Layout,
        now_ms: &dyn Fn() -> u64,
        progress: &mut dyn Progress,
    ) -> Result<Duration, Error> {
        let has_same_buckets =
            layout.visible_buckets().map(|(bucket, _)| &bucket.0).eq(self.segment.content.existing.keys());
        if has_same_buckets {
            self.segment.summary.seen_ms = Some(now_ms());
        } else {
            self.close(|bucket| !layout.buckets().contains_key(&bucket));
        }
        let files = self.archive.files(&self.segment.summary.chain);
        let shard_count = self.shards.len();
        let behind_count = self.shards.iter().filter(|shard| shard.is_behind).count();
        let mut delay = IDLE_DELAY;
        let mut buffered_bytes = 0;
        let mut broken = Vec::new();
        for shard in self.shards.iter_mut().filter(|shard| shard.retry_at <= Instant::now()) {
            let began = Instant::now();
            let ShardState::Following(follower) = &mut shard.state else {
                let Ok(follower) =
                    LogFollower::begin(&mut self.session, shard.bucket, shard.number, LogReader::Schedule)
                else {
                    shard.retry_at = Instant::now() + began.elapsed() * FAILURE_DELAY_FACTOR;
                    continue;
                };
                let earliest_ms = match (&shard.state, layout.backups().scheduled_ms) {
                    (ShardState::AfterGap, Some(last_ms)) => last_ms.min(now_ms()) + GAP_BACKUP_MS,
                    _ => 0,
                };
                self.segment.content.backup_due_ms = Some(now_ms().max(earliest_ms));
                shard.state = ShardState::Following(follower);
                self.committed_at = None;
                continue;
            };
            let before = follower.log.last;
            let share_bytes = FILE_BYTES / if shard.is_behind { behind_count } else { shard_count };
            let caught_up = follower.catch_up(&mut self.session, files, share_bytes as u64);
            shard.is_behind = matches!(caught_up, Ok(false));
            if matches!(caught_up, Ok(true)) {
                shard.caught_up_at = Some(began);
            }
            match caught_up {
                Ok(true) if follower.log.last == before => {}
                Ok(true) => delay = delay.min(BUSY_DELAY),
                Ok(false) => delay = Duration::ZERO,
                Err(error) if error.is_conflict() => {
                    progress
                        .warn(&format!("the archived log of bucket {} has a gap: {error}", shard.bucket.0));
                    broken.push((shard.bucket, shard.number));
                }
                Err(Error::Cluster(_)) => {
                    shard.retry_at = Instant::now() + began.elapsed() * FAILURE_DELAY_FACTOR
                }
                Err(error) => return Err(error),
            }
            buffered_bytes += follower.unreported_bytes;
            if follower.unreported_entries > (COMMIT_ENTRIES / shard_count) as u64 {
                self.committed_at = None;
            }
        }
        let numbers = self.segment.content.buckets.iter().map(|saved| BucketId(saved.number));
        let names = layout.visible_buckets().map(|(_, entry)| &entry.name);
        let is_over = !broken.is_empty()
            || !has_same_buckets
            || !names.eq(self.segment.content.existing.values())
            || *layout.databases() != self.segment.content.databases
            || layout.requires_intents() && !self.session.is_current()
            || !numbers.eq(archived_buckets(layout).into_keys())
            || self.segment.files().count() >= SEGMENT_FILES
            || self.began_at.elapsed() >= SEGMENT_TIME;
        let is_due = self.committed_at.is_none_or(|at| at.elapsed() >= self.commit_interval);
        if is_over || is_due || buffered_bytes >= FILE_BYTES as u64 {
            self.commit()?;
        }
        if is_over {
            for shard in self.shards.iter_mut().filter(|shard| broken.contains(&(shard.bucket, shard.number)))
            {
                shard.state = ShardState::AfterGap;
            }
            self.begin_segment(layout, now_ms())?;
            return Ok(Duration::ZERO);
        }
        Ok(delay)
    }

    /// Stores the rest of each log, because the schedule has ended or has no strong bucket left.
    pub(crate) fn drain(
        &mut self,
        layout: &Layout,
        now_ms: &dyn Fn() -> u64,
        progress: &mut dyn Progress,
    ) -> Result<(), Error> {
        self.archive.target.check_exists()?;
        let began = Instant::now();
        self.round(layout, now_ms, progress)?;
        while self.shards.iter().any(|shard| shard.is_behind) {
            if began.elapsed() >= DRAIN_TIME {
                progress.warn("the archive of logs ends before the last writes; take a backup");
                break;
            }
            self.round(layout, now_ms, progress)?;
        }
        self.close(|_| true);
        self.commit()
    }

    fn close(&mut self, has_ended: impl Fn(BucketId) -> bool) {
        for shard in self.shards.iter_mut().filter(|shard| has_ended(shard.bucket)) {
            if let ShardState::Following(follower) = &mut shard.state {
                follower.close();
            }
        }
    }

    /// The Unix millisecond up to which the target has every log. `None` while it lacks one.
    pub(crate) fn until_ms(&self) -> Option<u64> {
        self.segment.parts().map(|part| Some(part.log.as_ref()?.until_ms)).min().flatten()
    }

    /// Whether it has read the writes to a bucket that were acknowledged before a moment. [`Self::commit`] stores them.
    pub(crate) fn has_read(&self, bucket: BucketId, moment: Instant) -> bool {
        let shards = self.shards.iter().filter(|shard| shard.bucket == bucket);
        // A restore ends at the last moment that all shards cover, and that lags behind their entries.
        let covered_at = moment + Duration::from_millis(COMMIT_MS);
        shards.map(|shard| shard.caught_up_at).min().flatten() >= Some(covered_at)
    }

    /// As in [`Content`].
    pub(crate) fn backup_due_ms(&self) -> Option<u64> {
        self.segment.content.backup_due_ms
    }

    /// Stores the entries that were read, and lets the shards drop them.
    pub(crate) fn commit(&mut self) -> Result<(), Error> {
        let files = self.archive.files(&self.segment.summary.chain);
        let parts = self.segment.content.buckets.iter_mut().flat_map(|bucket| &mut bucket.parts);
        for (shard, part) in self.shards.iter_mut().zip(parts) {
            let ShardState::Following(follower) = &mut shard.state else { continue };
            let known = follower.log.files.len();
            follower.flush(files)?;
            for file in follower.log.files.iter().skip(known) {
                files.stored(file)?;
            }
            part.log = Some(follower.log.clone());
        }
        self.segment.summary.total_bytes = self.segment.files().map(|file| file.bytes).sum();
        self.archive.write(SEGMENTS, &self.segment)?;
        self.committed_at = Some(Instant::now());
        for shard in &mut self.shards {
            if let ShardState::Following(follower) = &mut shard.state {
                follower.hold(&mut self.session);
            }
        }
        Ok(())
    }

    /// Ends the holds, because the schedule has ended.
    pub(crate) fn release(&mut self) {
        for shard in &mut self.shards {
            if let ShardState::Following(follower) = &mut shard.state {
                follower.release(&mut self.session);
            }
        }
    }

    fn begin_segment(&mut self, layout: &Layout, now_ms: u64) -> Result<(), Error> {
        let mut states: BTreeMap<_, _> =
            self.shards.drain(..).map(|shard| ((shard.bucket, shard.number), shard.state)).collect();
        self.segment.content.buckets.clear();
        for (bucket, entry) in archived_buckets(layout) {
            for number in 0..entry.policy.shards().unwrap_or(1) {
                let mut state = states.remove(&(bucket, number)).unwrap_or(ShardState::New);
                if let ShardState::Following(LogFollower { log, .. }) = &mut state {
                    *log = Log { until_ms: log.until_ms, ..Log::after(log.last) };
                }
                self.shards.push(ArchivedShard::new(bucket, number, state));
            }
            let parts = vec![Part::default(); entry.policy.shards().unwrap_or(1).into()];
            self.segment.content.buckets.push(SavedBucket::new(bucket, &entry, parts));
        }
        let summary = &mut self.segment.summary;
        summary.id = next_id(now_ms, std::slice::from_ref(&summary.id));
        summary.chain = summary.id.clone();
        // Pruning needs an epoch from after the last entry of the previous segment, and `layout` is older.
        let catalogue = self.session.catalogue()?;
        summary.epoch = catalogue.epoch;
        summary.format = self.session.format();
        summary.started_ms = catalogue.now_ms;
        summary.seen_ms = Some(catalogue.now_ms);
        self.segment.content.databases = catalogue.databases;
        self.segment.content.history = catalogue.history;
        self.segment.content.existing =
            catalogue.buckets.into_iter().map(|(bucket, entry)| (bucket.0, entry.name)).collect();
        self.began_at = Instant::now();
        // Pruning finds the files of a segment through its manifest.
        self.commit()?;
        self.archive.target.put(&format!("{SEGMENT_INDEX}/{}", self.segment.summary.id), &[])
    }
}

/// The content of the cluster's last segment. It is empty if there is none that this key opens.
fn last_segment(
    archive: &Archive,
    ids: &[String],
    cluster: &str,
    progress: &mut dyn Progress,
) -> Result<Content, Error> {
    for id in ids.iter().rev() {
        let read = match archive.summary_in(SEGMENTS, id) {
            Ok(summary) if summary.cluster != cluster => continue,
            summary => summary.and_then(|_| archive.manifest_in(SEGMENTS, id)),
        };
        match read {
            Ok(segment) => return Ok(segment.content),
            Err(error @ Error::Target(_)) => return Err(error),
            Err(error) => progress.warn(&format!("the archive of logs begins anew: {error}")),
        }
        break;
    }
    Ok(Content::default())
}

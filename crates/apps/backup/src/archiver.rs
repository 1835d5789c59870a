//! Archives the logs of all strong buckets between the backups of a schedule.
//!
//! A **segment** is a manifest whose parts have only logs. Its one writer replaces it as the logs grow, and a new writer begins a
//! new segment. Segments belong to no chain, so the archive goes on while a backup runs or fails.
//!
//! The archiver reads the next entries while an [`Upload`] stores the previous ones.
//!
//! After a split, it reads the parents to their ends, and the next segment has their halves.
//!
//! Invariant: the log of a shard has no gap within a segment, and the shard hears only of entries that the stored segment names.

mod shard;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use slipring_model::BucketId;
use slipring_node::backup::{LogHold, LogReader};
use slipring_ring::{BucketEntry, Layout, RewindStage};

use crate::archive::{Archive, SEGMENT_INDEX, SEGMENTS};
use crate::blobs;
use crate::cluster::{Progress, Session, ShardName};
use crate::error::Error;
use crate::files::FILE_BYTES;
use crate::follow::{COMMIT_MS, LogFollower};
use crate::manifest::{Content, Log, Manifest, Part, SavedBucket, Summary, next_id};
use crate::upload::{BatchLimit, Upload};
use shard::{ArchivedShard, ShardState};

/// The longest time between two writes of the segment.
const COMMIT_INTERVAL: Duration = Duration::from_secs(10);
/// The segment is also written once a shard has its share of this many entries, long before that shard would slow its writers.
const COMMIT_ENTRIES: usize = 100_000;
/// The number of files at which a segment ends. Pruning removes whole segments.
const SEGMENT_FILES: usize = 512;
/// The time after which a segment ends.
const SEGMENT_TIME: Duration = Duration::from_secs(3_600);
/// The delay after a round that has found no entry, and after one that has read them all.
const IDLE_DELAY: Duration = Duration::from_secs(1);
const BUSY_DELAY: Duration = Duration::from_millis(100);
/// The least milliseconds between backups that gaps cause. Each adds to the load of a target that is already too slow.
const GAP_BACKUP_MS: u64 = 300_000;
/// The longest time for reading the rest of the logs after the end of a schedule.
const DRAIN_TIME: Duration = Duration::from_secs(30);
/// A shard counts as unreadable after this time, which outlasts an election.
const UNREAD_TIME: Duration = Duration::from_secs(5);

/// The buckets that can be restored to a moment.
pub(crate) fn archived_buckets(layout: &Layout) -> BTreeMap<BucketId, BucketEntry> {
    let is_archived = |(bucket, BucketEntry { policy, .. }): &(&BucketId, &BucketEntry)| {
        policy.is_strong()
            && policy.service != blobs::SERVICE
            && !layout.backups().restores.contains_key(bucket)
    };
    layout.visible_buckets().filter(is_archived).map(|(bucket, entry)| (*bucket, entry.clone())).collect()
}

/// Whether a rewind has taken a bucket from its clients. Its log has ended, but the target may lack the end.
pub(crate) fn is_set_aside(layout: &Layout, bucket: BucketId) -> bool {
    let switched = layout.rewinds().running.as_ref().filter(|rewind| rewind.stage != RewindStage::Filling);
    switched.is_some_and(|rewind| rewind.next.contains_key(&bucket)) && layout.is_hidden(bucket)
}

/// Whether the target keeps up.
#[derive(Clone, Default)]
pub(crate) struct Pace {
    /// The bucket of each shard whose backlog is or was large enough to slow its writers, and until when that counts.
    pub(crate) slowed: Vec<(BucketId, Instant)>,
    /// The speed of the last commit.
    pub(crate) bytes_per_second: u64,
}

pub(crate) struct Archiver<'a> {
    archive: &'a Archive,
    session: Session<'a>,
    /// Its logs are those that the target has.
    segment: Manifest,
    /// In the order of the segment's parts.
    shards: Vec<ArchivedShard>,
    /// The running commit, and the reports that the shards get after it.
    upload: Option<(Upload, Vec<(ShardName, LogHold)>)>,
    batch_limit: BatchLimit,
    bytes_per_second: u64,
    commit_interval: Duration,
    began_at: Instant,
    /// The start of the last commit.
    committed_at: Instant,
    /// Whether a log has begun that no commit has yet.
    has_new_log: bool,
}

/// The result of reading one shard.
enum Progressed {
    Idle,
    CaughtUp,
    Behind,
    Gap,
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
                let name = ShardName { bucket, number, of: saved.parts.len() as u8 };
                let resume = |log| ShardState::Following(LogFollower::resume(name, LogReader::Schedule, log));
                shards.push(ArchivedShard::new(name, part.log.clone().map_or(ShardState::New, resume)));
            }
        }
        let summary = Summary::new(next_id(catalogue.now_ms, &ids), &catalogue, archive.key.as_ref());
        let mut archiver = Self {
            archive,
            session,
            segment: Manifest { summary, content },
            shards,
            upload: None,
            batch_limit: BatchLimit::default(),
            bytes_per_second: 0,
            commit_interval: every.min(COMMIT_INTERVAL),
            began_at: Instant::now(),
            committed_at: Instant::now(),
            has_new_log: false,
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
        let began = Instant::now();
        self.segment.summary.note_protocol(layout.level());
        let has_same_buckets =
            layout.visible_buckets().map(|(bucket, _)| &bucket.0).eq(self.segment.content.existing.keys());
        let names = layout.visible_buckets().map(|(_, entry)| &entry.name);
        let has_same_labels = has_same_buckets
            && names.eq(self.segment.content.existing.values())
            && *layout.databases() == self.segment.content.databases;
        if has_same_labels {
            self.segment.summary.seen_ms = Some(now_ms());
        } else if !has_same_buckets {
            self.close(|shard| !layout.buckets().contains_key(&shard.name.bucket));
        }
        let shard_count = self.shards.len();
        let behind_count = self.shards.iter().filter(|shard| shard.is_behind).count();
        let mut delay = IDLE_DELAY;
        let mut broken = Vec::new();
        for index in 0..shard_count {
            let is_behind = self.shards.get(index).is_some_and(|shard| shard.is_behind);
            let share_bytes = FILE_BYTES / if is_behind { behind_count } else { shard_count };
            let share_bytes = (share_bytes as u64).min(self.batch_limit.0);
            match self.read_shard(index, share_bytes, layout, now_ms, progress)? {
                Progressed::Idle => continue,
                Progressed::CaughtUp => delay = delay.min(BUSY_DELAY),
                Progressed::Behind => delay = Duration::ZERO,
                Progressed::Gap => broken.push(index),
            }
            if self.buffered_bytes() >= self.batch_limit.0 {
                self.begin_commit()?;
            }
        }
        for shard in &mut self.shards {
            shard.has_ended = is_set_aside(layout, shard.name.bucket) && shard.caught_up_at >= Some(began);
        }
        self.close(|shard| shard.has_ended);
        let numbers = self.segment.content.buckets.iter().map(|saved| BucketId(saved.number));
        let is_over = !broken.is_empty()
            || !self.drained_buckets().is_empty()
            || !has_same_labels
            // A restore finds the size limit of its moment in the history of a segment.
            || layout.limits_changed_in() > self.segment.summary.epoch
            || !numbers.eq(self.wanted_buckets(layout).into_keys())
            || self.segment.files().count() >= SEGMENT_FILES
            || self.began_at.elapsed() >= SEGMENT_TIME;
        if is_over {
            self.commit()?;
            for (_, shard) in self.shards.iter_mut().enumerate().filter(|(index, _)| broken.contains(index)) {
                shard.state = ShardState::AfterGap;
            }
            self.begin_segment(layout, now_ms())?;
            return Ok(Duration::ZERO);
        }
        self.commit_if_due()?;
        Ok(if self.upload.is_some() { delay.min(BUSY_DELAY) } else { delay })
    }

    fn read_shard(
        &mut self,
        index: usize,
        share_bytes: u64,
        layout: &Layout,
        now_ms: &dyn Fn() -> u64,
        progress: &mut dyn Progress,
    ) -> Result<Progressed, Error> {
        let began = Instant::now();
        let Some(shard) = self.shards.get_mut(index).filter(|shard| shard.retry_at <= began) else {
            return Ok(Progressed::Idle);
        };
        let is_outgrown = shard.is_outgrown(layout);
        let ShardState::Following(follower) = &mut shard.state else {
            if is_outgrown {
                shard.is_drained = true;
                return Ok(Progressed::CaughtUp);
            }
            match LogFollower::begin(&mut self.session, shard.name, LogReader::Schedule) {
                Ok(follower) => {
                    let earliest_ms = match (&shard.state, layout.backups().scheduled_ms) {
                        (ShardState::AfterGap, Some(last_ms)) => last_ms.min(now_ms()) + GAP_BACKUP_MS,
                        _ => 0,
                    };
                    self.segment.content.backup_due_ms = Some(now_ms().max(earliest_ms));
                    shard.state = ShardState::Following(follower);
                    shard.failure = None;
                    self.has_new_log = true;
                }
                Err(error) => shard.note_failure(began, &error),
            }
            return Ok(Progressed::Idle);
        };
        let before = follower.log.last;
        let files = self.archive.files(&self.segment.summary.chain);
        let progressed = match follower.catch_up(&mut self.session, files, share_bytes) {
            Ok(true) if follower.log.last == before => Progressed::Idle,
            Ok(true) => Progressed::CaughtUp,
            Ok(false) => Progressed::Behind,
            Err(error) if error.is_conflict() => {
                let bucket = shard.name.bucket.0;
                progress.warn(&format!("the archived log of bucket {bucket} has a gap: {error}"));
                Progressed::Gap
            }
            Err(error @ Error::Cluster(_)) => {
                shard.is_behind = false;
                shard.note_failure(began, &error);
                return Ok(Progressed::Idle);
            }
            Err(error) => return Err(error),
        };
        shard.failure = None;
        shard.is_behind = matches!(progressed, Progressed::Behind);
        if matches!(progressed, Progressed::Idle | Progressed::CaughtUp) {
            shard.is_drained = is_outgrown;
            shard.caught_up_at = (!is_outgrown).then_some(began);
        }
        Ok(progressed)
    }

    /// The buckets of the next segment. One that is set aside stays until the end of its log is read.
    fn wanted_buckets(&self, layout: &Layout) -> BTreeMap<BucketId, BucketEntry> {
        let unread = self.shards.iter().filter(|shard| shard.follower().is_some() && !shard.has_ended);
        let set_aside = unread.map(|shard| shard.name.bucket).filter(|bucket| is_set_aside(layout, *bucket));
        let mut buckets = archived_buckets(layout);
        buckets.extend(set_aside.filter_map(|bucket| Some((bucket, layout.buckets().get(&bucket)?.clone()))));
        buckets
    }

    /// The buckets whose shards have split, and were all read to their ends.
    fn drained_buckets(&self) -> Vec<BucketId> {
        let buckets = self.shards.chunk_by(|one, other| one.name.bucket == other.name.bucket);
        let drained = buckets.filter(|shards| shards.iter().all(|shard| shard.is_drained));
        drained.filter_map(|shards| Some(shards.first()?.name.bucket)).collect()
    }

    fn followers(&self) -> impl Iterator<Item = &LogFollower> {
        self.shards.iter().filter_map(ArchivedShard::follower)
    }

    /// The bytes that were read, and are in no commit yet.
    fn buffered_bytes(&self) -> u64 {
        self.followers().map(|follower| follower.unreported_bytes).sum()
    }

    fn note_backlogs(&mut self, waited: Duration) {
        let mut shards = self.shards.iter_mut();
        for saved in &self.segment.content.buckets {
            for (part, shard) in saved.parts.iter().zip(&mut shards) {
                if let Some(stored) = &part.log {
                    shard.note_backlog(stored, waited);
                }
            }
        }
    }

    pub(crate) fn pace(&self) -> Pace {
        let slowed = self.shards.iter().filter_map(|shard| Some((shard.name.bucket, shard.slowed_until?)));
        Pace { slowed: slowed.collect(), bytes_per_second: self.bytes_per_second }
    }

    /// Whether the target has stored entries of this archiver, or there are none to store.
    pub(crate) fn has_stored_entries(&self) -> bool {
        self.segment.files().next().is_some() || self.upload.is_none() && self.buffered_bytes() == 0
    }

    /// The bucket of each shard that cannot be read, with the cause.
    pub(crate) fn unread(&self) -> Vec<(BucketId, String)> {
        let lasting = |shard: &ArchivedShard| {
            let (_, cause) = shard.failure.as_ref().filter(|(since, _)| since.elapsed() >= UNREAD_TIME)?;
            Some((shard.name.bucket, cause.clone()))
        };
        self.shards.iter().filter_map(lasting).collect()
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
        // The halves of a split are read for the first time in the round after it.
        let has_rest = |shard: &ArchivedShard| {
            shard.is_behind
                || shard.follower().is_some() && shard.failure.is_none() && shard.caught_up_at.is_none()
        };
        while self.shards.iter().any(has_rest) {
            if began.elapsed() >= DRAIN_TIME {
                progress.warn("the archive of logs ends before the last writes; take a backup");
                break;
            }
            self.round(layout, now_ms, progress)?;
        }
        self.close(|_| true);
        self.commit()
    }

    fn close(&mut self, has_ended: impl Fn(&ArchivedShard) -> bool) {
        for shard in self.shards.iter_mut().filter(|shard| has_ended(shard)) {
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
    pub(crate) fn has_read(&self, layout: &Layout, bucket: BucketId, moment: Instant) -> bool {
        let shards = self.shards.iter().filter(|shard| shard.name.bucket == bucket);
        // A restore ends at the last moment that all shards cover, and that lags behind their entries.
        let covered_at = moment + Duration::from_millis(COMMIT_MS);
        shards.map(|shard| shard.caught_up_at.filter(|_| !shard.is_outgrown(layout))).min().flatten()
            >= Some(covered_at)
    }

    /// Whether the segment has a bucket.
    pub(crate) fn has(&self, bucket: BucketId) -> bool {
        self.shards.iter().any(|shard| shard.name.bucket == bucket)
    }

    /// The buckets whose logs it follows in all shards.
    pub(crate) fn followed(&self) -> BTreeSet<BucketId> {
        let mut buckets: BTreeSet<BucketId> = self.shards.iter().map(|shard| shard.name.bucket).collect();
        for shard in self.shards.iter().filter(|shard| shard.follower().is_none()) {
            buckets.remove(&shard.name.bucket);
        }
        buckets
    }

    /// As in [`Content`].
    pub(crate) fn backup_due_ms(&self) -> Option<u64> {
        self.segment.content.backup_due_ms
    }

    /// Stores the entries that were read, and lets the shards drop them.
    pub(crate) fn commit(&mut self) -> Result<(), Error> {
        self.begin_commit()?;
        self.finish_commit()
    }

    /// A busy archiver begins a commit whenever the last one has ended, so its batches grow with the delay of the target.
    fn commit_if_due(&mut self) -> Result<(), Error> {
        // The backup that a new log asks for must find that log in the target.
        if self.has_new_log {
            return self.commit();
        }
        if self.upload.as_ref().is_some_and(|(upload, _)| upload.has_ended()) {
            self.finish_commit()?;
        }
        let entries_max = (COMMIT_ENTRIES / self.shards.len().max(1)) as u64;
        let is_full = self.buffered_bytes() >= FILE_BYTES as u64
            || self.followers().any(|follower| follower.unreported_entries > entries_max);
        // This waits for an upload that hangs. The watchdog would take further reads for progress.
        if self.committed_at.elapsed() >= self.commit_interval || is_full && self.upload.is_none() {
            self.begin_commit()?;
        }
        Ok(())
    }

    /// Waits for the running commit, and begins the next one with all entries that were read.
    fn begin_commit(&mut self) -> Result<(), Error> {
        self.finish_commit()?;
        let mut segment = self.segment.clone();
        let mut contents = Vec::new();
        let mut reports = Vec::new();
        let parts = segment.content.buckets.iter_mut().flat_map(|bucket| &mut bucket.parts);
        for (index, (shard, part)) in self.shards.iter_mut().zip(parts).enumerate() {
            let ShardState::Following(follower) = &mut shard.state else { continue };
            let (own, report) = follower.take_contents();
            contents.extend(own.into_iter().map(|content| (index, content)));
            reports.push((shard.name, report));
            let files = part.log.take().map(|stored| stored.files).unwrap_or_default();
            part.log = Some(Log { files, ..follower.log.clone() });
        }
        self.upload = Some((Upload::begin(self.archive, segment, contents)?, reports));
        self.committed_at = Instant::now();
        self.has_new_log = false;
        Ok(())
    }

    fn finish_commit(&mut self) -> Result<(), Error> {
        let Some((upload, reports)) = self.upload.take() else { return Ok(()) };
        let began = Instant::now();
        let uploaded = upload.wait()?;
        self.batch_limit.adapt(&uploaded);
        if let Some(bytes_per_second) = uploaded.bytes_per_second() {
            self.bytes_per_second = bytes_per_second;
            self.note_backlogs(began.elapsed());
        }
        self.segment.content.buckets = uploaded.segment.content.buckets;
        for (shard, report) in reports {
            self.session.hold(shard, report);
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
        let wanted = self.wanted_buckets(layout);
        let drained = self.drained_buckets();
        let mut parents: Vec<_> =
            self.shards.extract_if(.., |shard| drained.contains(&shard.name.bucket)).collect();
        let mut known = BTreeMap::<BucketId, Vec<ArchivedShard>>::new();
        for shard in self.shards.drain(..).chain(parents.iter().flat_map(ArchivedShard::halves)) {
            known.entry(shard.name.bucket).or_default().push(shard);
        }
        self.segment.content.buckets.clear();
        for (bucket, mut entry) in wanted {
            let of = entry.policy.shards.unwrap_or(1);
            let new = |number| ArchivedShard::new(ShardName { bucket, number, of }, ShardState::New);
            let mut shards = known.remove(&bucket).unwrap_or_else(|| (0..of).map(new).collect());
            for shard in &mut shards {
                if let ShardState::Following(LogFollower { log, .. }) = &mut shard.state {
                    *log = Log { until_ms: log.until_ms, ..Log::after(log.last) };
                }
            }
            entry.policy = entry.policy.with_shards(shards.len() as u8);
            let parts = vec![Part::default(); shards.len()];
            self.segment.content.buckets.push(SavedBucket::new(bucket, &entry, parts));
            self.shards.append(&mut shards);
        }
        let summary = &mut self.segment.summary;
        summary.id = next_id(now_ms, std::slice::from_ref(&summary.id));
        summary.chain = summary.id.clone();
        // Pruning needs an epoch from after the last entry of the previous segment, and `layout` is older.
        let catalogue = self.session.catalogue()?;
        summary.epoch = catalogue.epoch;
        summary.started_ms = catalogue.now_ms;
        summary.seen_ms = Some(catalogue.now_ms);
        self.segment.content.databases = catalogue.databases;
        self.segment.content.history = catalogue.history;
        self.segment.content.existing =
            catalogue.buckets.into_iter().map(|(bucket, entry)| (bucket.0, entry.name)).collect();
        self.began_at = Instant::now();
        // Pruning finds the files of a segment through its manifest.
        self.commit()?;
        for parent in &mut parents {
            if let ShardState::Following(follower) = &mut parent.state {
                follower.release(&mut self.session);
            }
        }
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

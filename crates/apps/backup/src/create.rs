//! Takes a backup: reads every bucket, and writes the records that differ from the last backup.
//!
//! An interrupted backup counts as the last one. So the next one writes only the rest, and still has all writes before its own start.
//!
//! Invariant: a manifest appears only after every file that it names was read back: by this backup, or by an earlier one if the
//! target shows no change of the file since then.

mod shards;

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime};

use serde::Serialize;
use slipring_model::bucket::OnFull;
use slipring_model::{BucketId, BucketPolicy, Position};
use slipring_node::backup::{Catalogue, SavedPage, Step};
use slipring_ring::{BackupChange, BucketEntry, TakenBackup};

use crate::archive::{Archive, FINISHED, UNFINISHED};
use crate::blobs::{self, Saving, Snapshot};
use crate::cluster::{Cluster, Progress, Session, share};
use crate::error::{Error, time};
use crate::files::{FILE_BYTES, FileName, Files};
use crate::follow::LogFollower;
use crate::key::Key;
use crate::layers::{Difference, Layer, order, placed};
use crate::manifest::{
    BlobList, CLOCK_SKEW_MS, Content, Gap, Manifest, PARTIAL, Part, SavedBucket, Summary, is_backup_id,
    next_id,
};
use crate::omissions::Omissions;
use crate::size_limits::{unless_it_evicts, with_limit};
use crate::transfers::Uploads;
use crate::verify::read_back;
use shards::Followed;

/// The next backup is a full one after this many layers of a part. A reader keeps a file of each layer in memory.
const LAYERS_MAX: usize = 16;
/// The next backup is a full one after this many increments.
const INCREMENTS_MAX: u32 = 1_000;
/// The least time between two notes of the progress. Large manifests are written less often.
const NOTE_INTERVAL: Duration = Duration::from_millis(250);
const NOTE_DELAY_FACTOR: u32 = 20;
/// The most attempts to read a shard whose log outruns the backup, or whose snapshot expires.
const SHARD_ATTEMPTS: usize = 3;
/// The most restarts of a backup because a bucket was replaced. The backup keeps the files that it has written.
const RESTARTS_MAX: usize = 8;
/// The most bytes of the log between two pages of a shard. Without this limit, fast writers would leave no time for pages.
const LOG_BYTES_PER_PAGE: u64 = 4 * 1024 * 1024;
/// The time for which a step is repeated once a bucket has failed. The same outage often concerns many buckets.
const PATIENCE_AFTER_GAP: Duration = Duration::from_secs(10);

/// The data that a backup should have.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// The names of the buckets. Without any: all.
    pub buckets: Vec<String>,
    /// Whether it must use no file of an earlier backup.
    pub is_full: bool,
    /// Whether it needs no key although the node encrypts its disk.
    pub may_be_unencrypted: bool,
}

/// The result of a backup.
#[derive(Debug, Serialize)]
pub struct Taken {
    /// The backup.
    #[serde(flatten)]
    pub summary: Summary,
    /// The state that it lacks.
    #[serde(flatten)]
    pub omissions: Omissions,
}

/// A backup that is being taken.
struct Taking<'t> {
    archive: &'t Archive,
    files: Files<'t>,
    uploads: &'t Uploads,
    session: Session<'t>,
    progress: &'t mut dyn Progress,
    manifest: Manifest,
    /// The time and the number of files at which the progress is noted next.
    note: (Instant, usize),
    written_blob_bytes: u64,
    /// A time before the start that the manifest names.
    began: Instant,
    may_restart: bool,
    /// The shards that are read, and whose saved logs must still grow to the end of the backup.
    followed: Followed,
}

/// The end of the reading.
#[derive(PartialEq, Eq)]
enum Saved {
    /// Each bucket is saved, or has its gap.
    All,
    /// A conversion or a rewind has replaced a bucket that is not saved yet, or its shards have split.
    Outdated,
}

/// The place of a part in the manifest.
#[derive(Clone, Copy)]
struct At {
    index: usize,
    bucket: BucketId,
    shard: u8,
}

/// Takes a backup. It is an increment if the target has a fitting backup that is intact. It leaves out the buckets and blobs that
/// cannot be read, and names them as missing.
///
/// # Errors
/// The whole cluster or the target has failed. No backup appears, and the next call continues this one.
pub fn create(
    archive: &Archive,
    cluster: &mut dyn Cluster,
    scope: &Scope,
    progress: &mut dyn Progress,
) -> Result<Taken, Error> {
    let mut damage = None;
    let mut restarts = 0;
    loop {
        match attempt(archive, cluster, scope, damage.as_ref(), restarts < RESTARTS_MAX, progress) {
            Ok(Some(taken)) => return Ok(taken),
            Ok(None) => restarts += 1,
            Err(error @ Error::Damaged { .. }) if damage.is_none() => {
                progress.warn(&format!(
                    "{error}, so this backup is a full one; check the earlier ones with `slipring backup verify`"
                ));
                damage = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
}

/// After `damage`, it builds on no earlier backup. Returns `None` if it `may_restart`, and a bucket has got another id.
fn attempt(
    archive: &Archive,
    cluster: &mut dyn Cluster,
    scope: &Scope,
    damage: Option<&Error>,
    may_restart: bool,
    progress: &mut dyn Progress,
) -> Result<Option<Taken>, Error> {
    let mut session = Session::new(cluster);
    let began = Instant::now();
    let catalogue = session.catalogue()?;
    scope.check(&catalogue)?;
    if catalogue.has_disk_key && archive.key.is_none() && !scope.may_be_unencrypted {
        return Err(Error::Refused(
            "no backup was taken, because the node encrypts its disk, and anybody could read the backup; name a key with \
             --key-file, or add --unencrypted"
                .to_owned(),
        ));
    }
    let unfinished = archive.unfinished()?;
    let finished = archive.ids()?;
    let mut ids = [&unfinished[..], &finished].concat();
    ids.sort();
    let base = match damage {
        None => base_of(archive, &ids, &finished, &catalogue, scope.is_full)?,
        Some(error) => {
            session.tell(&Step::Damage(error.to_string()));
            None
        }
    };
    let mut summary = Summary::new(next_id(catalogue.now_ms, &ids), &catalogue, archive.key.as_ref());
    if let Some(Manifest { summary: base, .. }) = &base {
        if base.started_ms > catalogue.now_ms.saturating_add(CLOCK_SKEW_MS) {
            let dated = time(base.started_ms);
            progress.warn(&format!(
                "the last backup is dated {dated}, so a clock is or was wrong; check the clocks of the nodes"
            ));
        }
        summary.chain = base.chain.clone();
        summary.increment = base.increment;
        summary.total_bytes = base.total_bytes;
        summary.full_bytes = base.full_bytes;
    }
    let chain = summary.chain.clone();
    let checked_until = if base.is_some() { last_finished_at(archive, &chain)? } else { None };
    let uploads = Uploads::new();
    let taking = Taking {
        archive,
        files: Files { uploads: Some(&uploads), ..archive.files(&chain) },
        uploads: &uploads,
        session,
        progress,
        manifest: Manifest { summary, content: first_content(&catalogue, base.as_ref(), scope) },
        note: (Instant::now(), 0),
        written_blob_bytes: 0,
        began,
        may_restart,
        followed: Followed::new(),
    };
    taking.run(&base.iter().flat_map(Manifest::files).cloned().collect(), checked_until)
}

impl Scope {
    fn has(&self, bucket: &BucketEntry) -> bool {
        self.buckets.is_empty() || self.buckets.contains(&bucket.name.to_string())
    }

    fn check(&self, catalogue: &Catalogue) -> Result<(), Error> {
        let exists =
            |name: &String| catalogue.buckets.values().any(|bucket| bucket.name.to_string() == *name);
        if let Some(name) = self.buckets.iter().find(|name| !exists(name)) {
            return Err(Error::Refused(format!(
                "the cluster has no bucket {name}; see `slipring bucket list`"
            )));
        }
        let mut restoring =
            catalogue.backups.restores.keys().filter_map(|bucket| catalogue.buckets.get(bucket));
        match restoring.find(|bucket| self.has(bucket)) {
            Some(BucketEntry { name, .. }) => Err(Error::Refused(format!(
                "the restore of the bucket {name} has not ended; see `slipring backup status`, or choose other buckets with --bucket"
            ))),
            None => Ok(()),
        }
    }
}

/// The last backup of the cluster, if a new one may build on it. Its `increment` is that of the new one.
fn base_of(
    archive: &Archive,
    ids: &[String],
    finished: &[String],
    catalogue: &Catalogue,
    is_full: bool,
) -> Result<Option<Manifest>, Error> {
    for id in ids.iter().rev() {
        let is_finished = finished.contains(id);
        let folder = if is_finished { FINISHED } else { UNFINISHED };
        let summary = archive.summary_in(folder, id)?;
        if summary.cluster != catalogue.cluster {
            continue;
        } else if summary.key.is_some() && archive.key.is_none() && !is_full {
            let message = format!(
                "the backup {id} is encrypted; name its key with --key-file, or use --full for a plain backup"
            );
            return Err(Error::Refused(message));
        } else if summary.key != archive.key.as_ref().map(Key::id) {
            return Ok(None);
        }
        let mut base = archive.manifest_in(folder, id)?;
        base.summary.increment = summary.increment.saturating_add(is_finished.into());
        // A small chain would end with every second backup.
        let is_outgrown = summary.total_bytes > summary.full_bytes.saturating_mul(2).max(FILE_BYTES as u64);
        let is_over =
            base.summary.increment > 0 && (is_full || is_outgrown || base.summary.increment > INCREMENTS_MAX);
        if is_over || base.parts().any(|part| part.layers.len() >= LAYERS_MAX) {
            return Ok(None);
        }
        return Ok(Some(base));
    }
    Ok(None)
}

/// The time at which the target has stored the last finished manifest of a chain. That backup has checked the older files.
fn last_finished_at(archive: &Archive, chain: &str) -> Result<Option<SystemTime>, Error> {
    let manifests = archive.target.list(FINISHED)?;
    // The id of a chain is that of its first backup.
    for (id, file) in manifests.iter().rev().filter(|(id, _)| is_backup_id(id) && id.as_str() >= chain) {
        match archive.summary(id) {
            Ok(summary) if summary.chain == chain => return Ok(Some(file.modified)),
            Err(error @ Error::Target(_)) => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(None)
}

/// The content before the first record.
fn first_content(catalogue: &Catalogue, base: Option<&Manifest>, scope: &Scope) -> Content {
    let saved = |(number, entry): (&BucketId, &BucketEntry)| {
        let count =
            if entry.policy.on_full == OnFull::Evict { 0 } else { entry.policy.shards.unwrap_or(1).into() };
        let known = base
            .iter()
            .flat_map(|base| &base.content.buckets)
            .find(|known| known.number == number.0 && known.parts.len() == count);
        let parts = known.map_or_else(|| vec![Part::default(); count], |known| known.parts.clone());
        let gap = (count > 0 && !scope.has(entry)).then_some(Gap::Skipped);
        let first_saved_ms = known.map_or(Some(catalogue.now_ms), |known| known.first_saved_ms);
        let shard_bytes =
            catalogue.shard_bytes.iter().find(|(bucket, _)| bucket == number).map(|(_, bytes)| *bytes);
        let is_ordered = catalogue.ordered.contains(number);
        SavedBucket {
            gap,
            first_saved_ms,
            shard_bytes,
            is_ordered,
            ..SavedBucket::new(*number, entry, parts)
        }
    };
    Content {
        users: catalogue.users.clone(),
        buckets: catalogue.buckets.iter().map(saved).collect(),
        key_events: catalogue.key_events,
        databases: catalogue.databases.clone(),
        history: catalogue.history.clone(),
        schedule: catalogue.backups.schedule.clone(),
        schedule_options: catalogue.schedule_options,
        ..Content::default()
    }
}

impl Taking<'_> {
    /// `old` has the files that earlier backups have written. `checked_until` is for [`read_back`].
    fn run(
        mut self,
        old: &BTreeSet<FileName>,
        checked_until: Option<SystemTime>,
    ) -> Result<Option<Taken>, Error> {
        // Pruning finds the files of a chain through its manifests.
        self.archive.write(UNFINISHED, &self.manifest)?;
        let saved = self.save_buckets();
        if matches!(saved, Ok(Saved::Outdated)) {
            return self.write_note().map(|()| None);
        }
        let verified = saved.and_then(|_| {
            self.count_bytes(old);
            read_back(self.files, self.uploads, &self.manifest, checked_until, self.progress)
        });
        let Manifest { summary, content } = &mut self.manifest;
        if matches!(verified, Err(Error::Damaged { .. })) && summary.id != summary.chain {
            // No backup will continue this one. A target that forbids deletions only keeps a needless manifest.
            drop(self.archive.target.delete(&format!("{UNFINISHED}/{}", summary.id)));
        }
        summary.inventory = verified?;
        if content.buckets.iter().any(|bucket| bucket.gap.is_some()) {
            let complete = content.buckets.iter().filter(|bucket| bucket.gap.is_none());
            summary.partial = Some(complete.map(|bucket| bucket.number).collect());
            summary.id.push_str(PARTIAL);
        }
        let taken = Taken { summary: summary.clone(), omissions: Omissions::of_backup(content) };
        self.archive.write(FINISHED, &self.manifest)?;
        self.archive.manifest(&taken.summary.id)?;
        if let Err(error) = self.tidy_up(&taken.summary) {
            self.progress.warn(&format!("the backup is stored, but it is not noted everywhere: {error}"));
        }
        Ok(Some(taken))
    }

    /// The buckets with logs come first, so that their shards need not keep entries while the others are read.
    fn save_buckets(&mut self) -> Result<Saved, Error> {
        let (with_logs, others): (Vec<_>, Vec<_>) = (self.manifest.content.buckets.iter())
            .partition(|saved| saved.policy.is_strong() && saved.policy.service != blobs::SERVICE);
        let [with_logs, others] = [with_logs, others]
            .map(|buckets| Vec::from_iter(buckets.into_iter().map(|saved| BucketId(saved.number))));
        if self.save_shards(&with_logs)? == Saved::Outdated {
            return Ok(Saved::Outdated);
        }
        self.for_each_bucket(&others, &mut |taking, first| {
            if taking.bucket(first).policy.service == blobs::SERVICE {
                taking.repeat(first, Self::save_blobs)
            } else {
                taking.read(first, None)
            }
        })
    }

    /// Takes a step for the first part of each bucket that has no gap. A bucket whose step fails gets one.
    fn for_each_bucket(
        &mut self,
        buckets: &[BucketId],
        step: &mut dyn FnMut(&mut Self, At) -> Result<(), Error>,
    ) -> Result<Saved, Error> {
        for bucket in buckets {
            let Some(first) = self.first_part(*bucket) else { continue };
            let saved = self.bucket(first);
            if matches!(saved.gap, Some(Gap::Failed(_))) {
                continue;
            }
            let mut outcome = if saved.saved_parts().is_empty() { Ok(()) } else { step(self, first) };
            let present = self.present_policy(first)?;
            let saved = &mut self.bucket(first).policy;
            if let Some(limit) = present.as_ref().map(BucketPolicy::size_limit) {
                // A limit that was raised meanwhile has let more keys into the backup.
                *saved = with_limit(saved, unless_it_evicts(saved.size_limit(), limit));
            }
            // After a split, the numbers of the shards mean other keys.
            if present.is_some_and(|present| present.shards != saved.shards) {
                if self.may_restart {
                    return Ok(Saved::Outdated);
                }
                outcome = Err(Error::Refused(
                    "its shards have split during the backup; take another one".to_owned(),
                ));
            }
            match outcome {
                Ok(()) => {
                    let elapsed_ms = self.began.elapsed().as_millis() as u64 + 1;
                    self.bucket(first).read_ms = Some(self.manifest.summary.started_ms + elapsed_ms);
                }
                Err(error @ (Error::Damaged { .. } | Error::Target(_))) => return Err(error),
                Err(error @ (Error::Cluster(_) | Error::Refused(_))) => {
                    self.session.limit_patience(PATIENCE_AFTER_GAP);
                    // This ends the backup if no node answers at all.
                    let now = self.session.catalogue()?;
                    let current = now.history.current_id(first.bucket);
                    if current != first.bucket && self.may_restart {
                        return Ok(Saved::Outdated);
                    }
                    if now.buckets.contains_key(&current) {
                        self.bucket(first).gap = Some(Gap::Failed(error.to_string()));
                    } else {
                        let name = self.manifest.content.buckets.remove(first.index).name;
                        self.progress.warn(&format!("the bucket {name} was deleted during the backup"));
                    }
                }
            }
        }
        Ok(Saved::All)
    }

    /// `None` if the bucket was deleted during the backup.
    fn first_part(&self, bucket: BucketId) -> Option<At> {
        let index = self.manifest.content.buckets.iter().position(|saved| saved.number == bucket.0)?;
        Some(At { index, bucket, shard: 0 })
    }

    /// The policy of a strong bucket now, if it can have changed since the backup began.
    fn present_policy(&mut self, at: At) -> Result<Option<BucketPolicy>, Error> {
        if !self.bucket(at).policy.is_strong() {
            return Ok(None);
        }
        let mut now = self.session.catalogue()?;
        self.manifest.summary.note_protocol(now.level);
        Ok(now.buckets.remove(&at.bucket).map(|entry| entry.policy))
    }

    fn count_bytes(&mut self, old: &BTreeSet<FileName>) {
        let manifest = &self.manifest;
        let file_bytes: u64 = manifest.files().map(|file| file.bytes).sum();
        let new_bytes: u64 = manifest.files().filter(|file| !old.contains(file)).map(|file| file.bytes).sum();
        let blob_bytes: u64 = manifest.parts().flat_map(|part| &part.blobs).map(|list| list.data_bytes).sum();
        let summary = &mut self.manifest.summary;
        summary.total_bytes = file_bytes + blob_bytes;
        summary.written_bytes = new_bytes + self.written_blob_bytes;
        if summary.increment == 0 {
            summary.full_bytes = summary.total_bytes;
        }
    }

    fn tidy_up(&mut self, summary: &Summary) -> Result<(), Error> {
        if summary.partial.is_none() {
            self.session.change(&BackupChange::Took(TakenBackup {
                id: summary.id.clone(),
                target: self.archive.target.address().to_owned(),
                started_ms: summary.started_ms,
            }))?;
        }
        for id in self.archive.unfinished()?.iter().filter(|id| (&summary.chain..=&summary.id).contains(id)) {
            if self.archive.summary_in(UNFINISHED, id).is_ok_and(|earlier| earlier.chain == summary.chain) {
                self.archive.target.delete(&format!("{UNFINISHED}/{id}"))?;
            }
        }
        Ok(())
    }

    /// Saves a part, and begins again if the cluster has dropped the state that the backup was reading.
    fn repeat(&mut self, at: At, save: fn(&mut Self, At) -> Result<(), Error>) -> Result<(), Error> {
        for _ in 1..SHARD_ATTEMPTS {
            match save(self, at) {
                Err(error) if error.is_conflict() => {
                    self.progress.warn(&format!("{error}; the shard is read again"))
                }
                done => return done,
            }
        }
        save(self, at)
    }

    fn save_blobs(&mut self, at: At) -> Result<(), Error> {
        let snapshot = Snapshot::pin(&mut self.session, at.bucket)?;
        let saved = self.save_snapshot(at, snapshot);
        snapshot.unpin(&mut self.session);
        saved
    }

    fn save_snapshot(&mut self, at: At, snapshot: Snapshot) -> Result<(), Error> {
        self.await_files_of(at)?;
        let base = self.part(at).blobs.clone().unwrap_or_default();
        let work = format!("saving {}", self.bucket(at).name);
        let settings = blobs::save_settings(self.files, &mut self.session, at.bucket)?;
        let mut saving = Saving::new(self.files, &base, snapshot, work)?;
        while saving.advance(&mut self.session, self.progress)? {
            self.part(at).blobs = Some(saving.so_far(&base)?);
            self.write_note()?;
        }
        self.written_blob_bytes += saving.written_bytes;
        self.part(at).blobs = Some(BlobList { settings, ..saving.so_far(&BlobList::default())? });
        self.bucket(at).gap = saving.into_gap();
        Ok(())
    }

    /// Reads all records of a part, and adds a layer. A shard has a log, which begins before the first page.
    fn read(&mut self, at: At, mut follower: Option<&mut LogFollower>) -> Result<(), Error> {
        self.await_files_of(at)?;
        let base = self.part(at).layers.clone();
        let work = format!("saving {}", self.bucket(at).name);
        let mut difference = Difference::to(self.files, &base)?;
        let mut next = Some(Position(0));
        let mut newest = 0;
        while let Some(from) = next {
            self.progress.show(&work, share(from));
            let page: SavedPage = match &mut follower {
                None => self.session.ask(&Step::Page(at.bucket, from))?,
                Some(follower) => {
                    let (page, index) =
                        self.session.shard_page(at.bucket, at.shard, from, follower.log.last.index)?;
                    newest = index.max(newest);
                    // The shard keeps only its last entries, so they cannot wait for the last page.
                    follower.advance(&mut self.session, self.files, newest, LOG_BYTES_PER_PAGE)?;
                    page
                }
            };
            let mut records: Vec<_> = page.records.into_iter().map(placed).collect();
            records.sort_by(|one, other| order(one).cmp(&order(other)));
            records.iter().try_for_each(|record| difference.add(record))?;
            next = page.next;
            self.follow_earlier_shards(at)?;
            if Instant::now() >= self.note.0 {
                self.note_progress(at, &base, difference.layer())?;
            }
        }
        let layer = difference.finish()?;
        if let Some(follower) = &mut follower {
            follower.advance(&mut self.session, self.files, newest, u64::MAX)?;
            follower.log.whole = follower.log.last;
            follower.catch_up(&mut self.session, self.files, u64::MAX)?;
            follower.flush(self.files)?;
        }
        let log = follower.map(|follower| follower.log.clone());
        let layers =
            base.iter().cloned().chain(Some(layer).filter(|layer| layer.files().next().is_some())).collect();
        *self.part(at) = Part { layers, log, blobs: None };
        Ok(())
    }

    fn note_progress(&mut self, at: At, base: &[Layer], layer: Layer) -> Result<(), Error> {
        if layer.files().next().is_some() {
            self.part(at).layers = [base, &[layer]].concat();
        }
        let (began, count) = (Instant::now(), self.manifest.files().count());
        if count != self.note.1 {
            self.write_note()?;
        }
        self.note = (Instant::now() + NOTE_INTERVAL.max(began.elapsed() * NOTE_DELAY_FACTOR), count);
        Ok(())
    }

    /// A part that is read again builds on the files of the earlier attempt, which may still be on their way.
    fn await_files_of(&mut self, at: At) -> Result<(), Error> {
        let uploads = self.uploads;
        if self.part(at).files().any(|file| uploads.has(file)) { uploads.finish() } else { Ok(()) }
    }

    /// A target may forbid the replacement of files. A lost note only costs time after an interruption.
    fn write_note(&self) -> Result<(), Error> {
        self.uploads.finish()?;
        match self.archive.write(UNFINISHED, &self.manifest) {
            Err(Error::Target(_)) => Ok(()),
            written => written,
        }
    }

    fn bucket(&mut self, at: At) -> &mut SavedBucket {
        self.manifest.content.buckets.get_mut(at.index).expect("the place is from the manifest")
    }

    fn part(&mut self, at: At) -> &mut Part {
        self.bucket(at).parts.get_mut(usize::from(at.shard)).expect("the place is from the manifest")
    }
}

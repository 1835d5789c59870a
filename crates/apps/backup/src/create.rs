//! Takes a backup: reads every bucket, and writes the records that differ from the last backup.
//!
//! An interrupted backup counts as the last one. So the next one writes only the rest, and still has all writes before its own start.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use slipring_model::bucket::OnFull;
use slipring_model::{BucketId, ErrorKind, Position};
use slipring_node::backup::{Catalogue, LogMark, SavedEntry, SavedPage, Step};
use slipring_ring::{BackupChange, BucketEntry, TakenBackup};

use crate::archive::{Archive, FINISHED, UNFINISHED};
use crate::blobs::{self, Saving};
use crate::cluster::{Cluster, Progress, Session, share};
use crate::error::Error;
use crate::files::{FILE_BYTES, FileName, Files, Writer};
use crate::key::Key;
use crate::layers::{Difference, Layer, order, placed};
use crate::manifest::{Content, FORMAT, Log, Manifest, Part, SavedBucket, Summary, new_id};

/// The next backup is a full one after so many layers of a part, or so many increments. A reader keeps a file of each layer in memory.
const LAYERS_MAX: usize = 16;
const INCREMENTS_MAX: u32 = 1_000;
/// The least time between two notes of the progress. Large manifests are written less often.
const NOTE_INTERVAL: Duration = Duration::from_millis(250);
const NOTE_RESTS: u32 = 20;
/// A shard is read so often if its log outruns the backup.
const SHARD_ATTEMPTS: usize = 3;

/// A backup that is being taken.
struct Taking<'t> {
    archive: &'t Archive,
    files: Files<'t>,
    session: Session<'t>,
    progress: &'t mut dyn Progress,
    manifest: Manifest,
    /// The time and the number of files at which the progress is noted next.
    note: (Instant, usize),
    written_blob_bytes: u64,
}

/// The place of a part in the manifest.
#[derive(Clone, Copy)]
struct At {
    index: usize,
    bucket: BucketId,
    shard: u8,
}

/// Takes a backup. It is an increment if the target has a fitting backup, unless `is_full`.
///
/// # Errors
/// The cluster or the target has failed. No backup appears, and the next call continues this one.
pub fn create(
    archive: &Archive,
    cluster: &mut dyn Cluster,
    is_full: bool,
    progress: &mut dyn Progress,
) -> Result<Summary, Error> {
    let mut attempt = |has_base: bool, progress: &mut dyn Progress| {
        let mut session = Session::new(cluster);
        let catalogue = session.catalogue()?;
        if let Some(bucket) =
            catalogue.backups.restores.keys().find_map(|bucket| catalogue.buckets.get(bucket))
        {
            let name = &bucket.name;
            return Err(Error::Refused(format!(
                "the restore of the bucket {name} has not ended; see `slipring backup status`"
            )));
        }
        let base = if has_base { base_of(archive, &catalogue, is_full)? } else { None };
        let manifest = begin(&catalogue, base.as_ref(), archive.key.as_ref());
        let (chain, old) =
            (manifest.summary.chain.clone(), base.iter().flat_map(Manifest::files).cloned().collect());
        Taking {
            archive,
            files: archive.files(&chain),
            session,
            progress,
            manifest,
            note: (Instant::now(), 0),
            written_blob_bytes: 0,
        }
        .run(&old)
    };
    match attempt(true, progress) {
        Err(error @ Error::Damaged { .. }) => {
            progress.warn(&format!(
                "{error}, so this backup is a full one; check the earlier ones with `slipring backup verify`"
            ));
            attempt(false, progress)
        }
        done => done,
    }
}

/// The last backup of the cluster, if a new one may build on it. Its `increment` is that of the new one.
fn base_of(archive: &Archive, catalogue: &Catalogue, is_full: bool) -> Result<Option<Manifest>, Error> {
    let mut all: Vec<_> = archive.unfinished()?.into_iter().map(|id| (id, false)).collect();
    all.extend(archive.ids()?.into_iter().map(|id| (id, true)));
    all.sort();
    for (id, is_finished) in all.into_iter().rev() {
        let folder = if is_finished { FINISHED } else { UNFINISHED };
        let summary = archive.summary_in(folder, &id)?;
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
        let mut base = archive.manifest_in(folder, &id)?;
        base.summary.increment = summary.increment.saturating_add(is_finished.into());
        // A small chain would end with every second backup.
        let is_outgrown = summary.total_bytes > summary.full_bytes.saturating_mul(2).max(FILE_BYTES as u64);
        let is_over =
            base.summary.increment > 0 && (is_full || is_outgrown || base.summary.increment > INCREMENTS_MAX);
        if is_over || base.parts().any(|part| part.layers.len() >= LAYERS_MAX) {
            return Ok(None);
        }
        archive.files(&summary.chain).check_listed(base.files())?;
        return Ok(Some(base));
    }
    Ok(None)
}

/// The manifest before the first record.
fn begin(catalogue: &Catalogue, base: Option<&Manifest>, key: Option<&Key>) -> Manifest {
    let saved = |(number, entry): (&BucketId, &BucketEntry)| {
        let count =
            if entry.policy.on_full == OnFull::Evict { 0 } else { entry.policy.shards().unwrap_or(1).into() };
        let known = base
            .iter()
            .flat_map(|base| &base.content.buckets)
            .find(|known| known.number == number.0 && known.parts.len() == count);
        let parts = known.map_or_else(|| vec![Part::default(); count], |known| known.parts.clone());
        SavedBucket { number: number.0, name: entry.name.clone(), policy: entry.policy.clone(), parts }
    };
    let content =
        Content { users: catalogue.users.clone(), buckets: catalogue.buckets.iter().map(saved).collect() };
    let base = base.map(|base| &base.summary);
    let id = new_id(catalogue.now_ms.max(base.map_or(0, |base| base.started_ms.saturating_add(1))));
    let summary = Summary {
        format: FORMAT,
        chain: base.map_or(&id, |base| &base.chain).clone(),
        id,
        increment: base.map_or(0, |base| base.increment),
        cluster: catalogue.cluster.clone(),
        started_ms: catalogue.now_ms,
        written_bytes: 0,
        total_bytes: base.map_or(0, |base| base.total_bytes),
        full_bytes: base.map_or(0, |base| base.full_bytes),
        key: key.map(Key::id),
    };
    Manifest { summary, content }
}

impl Taking<'_> {
    /// `old` has the files that earlier backups have written.
    fn run(mut self, old: &BTreeSet<FileName>) -> Result<Summary, Error> {
        // Pruning finds the files of a chain through its manifests.
        self.archive.write(UNFINISHED, &self.manifest)?;
        for (index, bucket) in self.manifest.content.buckets.clone().iter().enumerate() {
            let places = (0..bucket.parts.len() as u8).map(|shard| At {
                index,
                bucket: BucketId(bucket.number),
                shard,
            });
            if bucket.policy.service == blobs::SERVICE {
                places.into_iter().try_for_each(|at| self.save_blobs(at))?;
                continue;
            } else if !bucket.policy.is_strong() {
                places.into_iter().try_for_each(|at| self.read(at, None))?;
                continue;
            }
            places.clone().try_for_each(|at| self.save_shard(at))?;
            // The shards share a moment only if the logs of the first ones reach past the reading of the last.
            for at in places.rev().skip(1) {
                self.extend_log(at)?;
            }
        }
        let bytes = |is_counted: &dyn Fn(&FileName) -> bool| -> u64 {
            self.manifest.files().filter(|file| is_counted(file)).map(|file| file.bytes).sum()
        };
        let (total_bytes, written_bytes) = (bytes(&|_| true), bytes(&|file| !old.contains(file)));
        let blob_bytes: u64 =
            self.manifest.parts().flat_map(|part| &part.blobs).map(|list| list.data_bytes).sum();
        let (total_bytes, written_bytes) =
            (total_bytes + blob_bytes, written_bytes + self.written_blob_bytes);
        let summary = &self.manifest.summary;
        let full_bytes = if summary.increment == 0 { total_bytes } else { summary.full_bytes };
        let summary = Summary { total_bytes, written_bytes, full_bytes, ..summary.clone() };
        self.manifest.summary = summary.clone();
        self.files.check_listed(self.manifest.files())?;
        self.archive.write(FINISHED, &self.manifest)?;
        if let Err(error) = self.tidy_up(&summary) {
            self.progress.warn(&format!("the backup is complete, but it is not noted everywhere: {error}"));
        }
        Ok(summary)
    }

    fn tidy_up(&mut self, summary: &Summary) -> Result<(), Error> {
        let (id, target) = (summary.id.clone(), self.archive.target.address().to_owned());
        self.session.change(&BackupChange::Took(TakenBackup {
            id,
            target,
            started_ms: summary.started_ms,
        }))?;
        for id in self.archive.unfinished()?.iter().filter(|id| (&summary.chain..=&summary.id).contains(id)) {
            if self.archive.summary_in(UNFINISHED, id).is_ok_and(|earlier| earlier.chain == summary.chain) {
                self.archive.target.delete(&format!("{UNFINISHED}/{id}"))?;
            }
        }
        Ok(())
    }

    fn save_blobs(&mut self, at: At) -> Result<(), Error> {
        let (base, name) = (self.part(at).blobs.clone().unwrap_or_default(), self.bucket(at).name.clone());
        let mut saving = Saving::new(self.files, &base, (at.bucket, format!("saving {name}")))?;
        while saving.advance(&mut self.session, self.progress)? {
            self.part(at).blobs = Some(saving.so_far(&base)?);
            self.archive.write(UNFINISHED, &self.manifest)?;
        }
        self.written_blob_bytes += saving.written_bytes;
        self.part(at).blobs = Some(saving.so_far(&Default::default())?);
        Ok(())
    }

    fn save_shard(&mut self, at: At) -> Result<(), Error> {
        if self.extend_log(at)? {
            return Ok(());
        }
        self.part(at).log = None;
        for _ in 0..SHARD_ATTEMPTS {
            let (last, until_ms) = self.session.ask(&Step::Mark(at.bucket, at.shard))?;
            match self.read(at, Some(Log { files: Vec::new(), whole: last, last, until_ms })) {
                Err(error) if is_gone(&error) => {
                    self.progress.warn(&format!("{error}; the shard is read again"))
                }
                done => return done,
            }
        }
        Err(Error::Refused("clients write to a strong bucket faster than the backup reads its log; try again at a calmer time".to_owned()))
    }

    /// Adds the later entries to the saved log of a shard. Returns `false` if it has none, or if they have left the shard.
    fn extend_log(&mut self, at: At) -> Result<bool, Error> {
        let Some(mut log) = self.part(at).log.clone() else { return Ok(false) };
        match self.end_log(at, &mut log, Writer::default()) {
            Ok(()) => self.part(at).log = Some(log),
            Err(error) if is_gone(&error) => return Ok(false),
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Reads all records of a part, and adds a layer. A shard has a log, which begins before the first page.
    fn read(&mut self, at: At, mut log: Option<Log>) -> Result<(), Error> {
        let (base, work) = (self.part(at).layers.clone(), format!("saving {}", self.bucket(at).name));
        let (mut difference, mut entries) = (Difference::to(self.files, &base)?, Writer::default());
        let (mut next, mut newest) = (Some(Position(0)), 0);
        while let Some(from) = next {
            self.progress.show(&work, share(from));
            let page: SavedPage = match &mut log {
                None => self.session.ask(&Step::Page(at.bucket, from))?,
                Some(log) => {
                    let (page, index): (_, u64) =
                        self.session.ask(&Step::ShardPage(at.bucket, at.shard, from, log.last.index))?;
                    newest = index.max(newest);
                    // The shard keeps only its last entries, so they cannot wait for the last page.
                    self.follow(at, log, &mut entries, newest)?;
                    log.whole = log.last;
                    page
                }
            };
            let mut records: Vec<_> = page.records.into_iter().map(placed).collect();
            records.sort_by(|one, other| order(one).cmp(&order(other)));
            records.iter().try_for_each(|record| difference.add(record))?;
            next = page.next;
            if Instant::now() >= self.note.0 {
                self.note_progress(at, &base, difference.layer())?;
            }
        }
        let layer = difference.finish()?;
        if let Some(log) = &mut log {
            self.end_log(at, log, entries)?;
        }
        let layers =
            base.iter().cloned().chain(Some(layer).filter(|layer| layer.files().next().is_some())).collect();
        *self.part(at) = Part { layers, log, blobs: None };
        Ok(())
    }

    fn end_log(&mut self, at: At, log: &mut Log, mut entries: Writer) -> Result<(), Error> {
        let (mark, now_ms): (LogMark, u64) = self.session.ask(&Step::Mark(at.bucket, at.shard))?;
        // Another mark at no later index belongs to another history, and the first question then fails.
        if mark != log.last {
            self.follow(at, log, &mut entries, mark.index.max(log.last.index + 1))?;
        }
        entries.flush(self.files)?;
        log.files.append(&mut entries.written);
        log.until_ms = now_ms.max(log.last.time_ms);
        Ok(())
    }

    /// Saves entries until the log has this index.
    fn follow(&mut self, at: At, log: &mut Log, writer: &mut Writer, index: u64) -> Result<(), Error> {
        while log.last.index < index {
            let entries: Vec<SavedEntry> = self.session.ask(&Step::Log(at.bucket, at.shard, log.last))?;
            for entry in entries {
                log.last = entry.mark;
                if !entry.records.is_empty() {
                    writer.add(self.files, &entry)?;
                }
            }
        }
        Ok(())
    }

    fn note_progress(&mut self, at: At, base: &[Layer], layer: Layer) -> Result<(), Error> {
        if layer.files().next().is_some() {
            self.part(at).layers = [base, &[layer]].concat();
        }
        let (began, count) = (Instant::now(), self.manifest.files().count());
        if count != self.note.1 {
            self.archive.write(UNFINISHED, &self.manifest)?;
        }
        self.note = (Instant::now() + NOTE_INTERVAL.max(began.elapsed() * NOTE_RESTS), count);
        Ok(())
    }

    fn bucket(&mut self, at: At) -> &mut SavedBucket {
        self.manifest.content.buckets.get_mut(at.index).expect("the place is from the manifest")
    }

    fn part(&mut self, at: At) -> &mut Part {
        self.bucket(at).parts.get_mut(usize::from(at.shard)).expect("the place is from the manifest")
    }
}

/// Whether entries have left the log of their shard.
fn is_gone(error: &Error) -> bool {
    matches!(error, Error::Cluster(error) if error.kind == ErrorKind::Conflict)
}

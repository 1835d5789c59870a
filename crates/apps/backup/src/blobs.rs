//! Buckets of blobs. Each blob has files of its own, and a list in the order of the names leads to them.
//!
//! An increment reads only the blobs with a new root. A restore skips those that the bucket has, so it needs no note of its progress.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flate2::Compression;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
pub(crate) use slipring_blobs::steps::SERVICE;
use slipring_blobs::steps::{self, Step};
use slipring_blobs::{BucketSettings, INLINE_BYTES_MAX, Info, Lifecycle, UploadId};
use slipring_model::BucketId;

use crate::cluster::{Progress, Session};
use crate::error::Error;
use crate::files::{FileName, Files, Reader, Writer};
use crate::key::random;
use crate::manifest::{BlobList, Gap, is_id};
use crate::overlap::REQUESTS_AT_ONCE;
use crate::transfers::{Downloads, READ_AHEAD_BYTES};

/// The interval between two notes of the progress.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);
/// The most attempts to read a blob that is replaced meanwhile, or to finish an upload that loses its node.
const ATTEMPTS_MAX: usize = 8;
/// The bytes of a file that are tested for compressibility. Most blobs are compressed already.
const TRIAL_BYTES: usize = 16 * 1024;
/// The most names of unreadable blobs in a manifest. The messages of the backup name them all.
const LOST_NAMES_MAX: usize = 100;
/// The time for which the read of a blob is repeated. It halves with each unreadable blob, because there may be millions.
const READ_PATIENCE: Duration = Duration::from_secs(30);

/// One item of the list.
#[derive(Serialize, Deserialize)]
struct SavedBlob {
    name: Bytes,
    info: Info,
    /// The size of each extent.
    extents: Vec<u64>,
    files: Vec<FileName>,
}

/// A bucket as it was at one revision.
#[derive(Clone, Copy)]
pub(crate) struct Snapshot {
    bucket: BucketId,
    pin: UploadId,
}

impl Snapshot {
    pub(crate) fn pin(session: &mut Session<'_>, bucket: BucketId) -> Result<Self, Error> {
        let pin = UploadId(random());
        ask::<bool>(session, Step::Pin(bucket, pin), Bytes::new())?;
        Ok(Self { bucket, pin })
    }

    /// If this fails, the pin ends with its lease.
    pub(crate) fn unpin(self, session: &mut Session<'_>) {
        session.tell(&wrapped(Step::Unpin(self.bucket, self.pin), Bytes::new()));
    }

    fn list(self, from: Bytes) -> Step {
        Step::ListAt(self.bucket, self.pin, from)
    }

    fn describe(self, name: Bytes) -> Step {
        Step::DescribeAt(self.bucket, self.pin, name)
    }

    fn read(self, name: Bytes, offset: u64) -> Step {
        Step::ReadAt(self.bucket, self.pin, name, offset)
    }
}

/// The backup of one bucket, under way.
pub(crate) struct Saving<'s> {
    files: Files<'s>,
    snapshot: Snapshot,
    work: String,
    /// The list of the last backup, and its next item.
    base: (Reader<'s>, Option<SavedBlob>),
    list: Writer,
    /// The listed blobs that are not saved yet, and the name after them.
    page: (std::vec::IntoIter<(Bytes, Info)>, Option<Bytes>),
    data_bytes: u64,
    pub(crate) written_bytes: u64,
    lost_names: Vec<String>,
    lost_count: usize,
    read_patience: Duration,
}

impl<'s> Saving<'s> {
    pub(crate) fn new(
        files: Files<'s>,
        base: &'s BlobList,
        snapshot: Snapshot,
        work: String,
    ) -> Result<Self, Error> {
        let (mut reader, page) = (files.reader(&base.files), (Vec::new().into_iter(), Some(Bytes::new())));
        let first = next_of(&mut reader)?;
        Ok(Self {
            files,
            snapshot,
            work,
            base: (reader, first),
            list: Writer::default(),
            page,
            data_bytes: 0,
            written_bytes: 0,
            lost_names: Vec::new(),
            lost_count: 0,
            read_patience: READ_PATIENCE,
        })
    }

    /// Saves blobs until their progress is worth a note. Returns `false` at the end.
    pub(crate) fn advance(
        &mut self,
        session: &mut Session<'_>,
        progress: &mut dyn Progress,
    ) -> Result<bool, Error> {
        let (began, before) = (Instant::now(), self.written_bytes);
        while self.written_bytes == before || began.elapsed() < NOTE_INTERVAL {
            let Some((name, info)) = self.page.0.next() else {
                let Some(from) = self.page.1.take() else { return Ok(false) };
                let (blobs, next): (Vec<_>, _) = ask(session, self.snapshot.list(from), Bytes::new())?;
                self.page = (blobs.into_iter(), next);
                continue;
            };
            while self.base.1.as_ref().is_some_and(|old| old.name < name) {
                self.base.1 = next_of(&mut self.base.0)?;
            }
            let saved = match self.base.1.take_if(|old| old.name == name && old.info.root == info.root) {
                Some(old) => {
                    self.base.1 = next_of(&mut self.base.0)?;
                    Some(SavedBlob { info, ..old })
                }
                None => self.save(session, &name, progress)?,
            };
            if let Some(saved) = saved {
                self.data_bytes += saved.files.iter().map(|file| file.bytes).sum::<u64>();
                self.list.add(self.files, &saved)?;
            }
        }
        Ok(true)
    }

    /// The list so far, followed by `rest`. The next backup passes over the names that it has twice.
    pub(crate) fn so_far(&mut self, rest: &BlobList) -> Result<BlobList, Error> {
        self.list.flush(self.files)?;
        Ok(BlobList {
            files: [self.list.written.as_slice(), &rest.files].concat(),
            data_bytes: self.data_bytes,
            settings: None,
        })
    }

    pub(crate) fn into_gap(self) -> Option<Gap> {
        (self.lost_count > 0).then_some(Gap::LostBlobs { names: self.lost_names, count: self.lost_count })
    }

    fn note_lost(&mut self, name: String, cause: &str, progress: &mut dyn Progress) {
        progress.warn(&format!("cannot read the blob \"{name}\": {cause}"));
        self.lost_count += 1;
        self.read_patience /= 2;
        if self.lost_names.len() < LOST_NAMES_MAX {
            self.lost_names.push(name);
        }
    }

    /// `None` if the blob was deleted since the list, or cannot be read.
    fn save(
        &mut self,
        session: &mut Session<'_>,
        name: &Bytes,
        progress: &mut dyn Progress,
    ) -> Result<Option<SavedBlob>, Error> {
        let shown = String::from_utf8_lossy(name).escape_debug().to_string();
        'attempt: for _ in 0..ATTEMPTS_MAX {
            let found: Option<(Vec<u64>, Info)> =
                ask(session, self.snapshot.describe(name.clone()), Bytes::new())?;
            let Some((extents, info)) = found else { return Ok(None) };
            let (mut files, mut offset) = (Vec::new(), 0);
            while offset < info.bytes {
                progress.show(&format!("{}: {shown}", self.work), offset as f64 / info.bytes as f64);
                let read = wrapped(self.snapshot.read(name.clone(), offset), Bytes::new());
                let bytes: Option<Bytes> = match session.ask_within(&read, self.read_patience) {
                    // The next description tells whether the blob was replaced, or the pin has expired.
                    Err(error) if error.is_conflict() => None,
                    Err(Error::Cluster(error)) => {
                        // The blob is not to blame if the whole bucket has failed.
                        ask::<Option<(Vec<u64>, Info)>>(
                            session,
                            self.snapshot.describe(name.clone()),
                            Bytes::new(),
                        )?;
                        self.note_lost(shown, &error.message, progress);
                        return Ok(None);
                    }
                    read => read?,
                };
                let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else { continue 'attempt };
                let file = self.files.write_with(&bytes, level_for(&bytes))?;
                (offset, self.written_bytes) = (offset + bytes.len() as u64, self.written_bytes + file.bytes);
                files.push(file);
            }
            return Ok(Some(SavedBlob { name: name.clone(), info, extents, files }));
        }
        self.note_lost(shown, "clients replace it faster than the backup reads it", progress);
        Ok(None)
    }
}

/// Writes the settings of a bucket to a file, if it has any.
pub(crate) fn save_settings(
    files: Files<'_>,
    session: &mut Session<'_>,
    bucket: BucketId,
) -> Result<Option<FileName>, Error> {
    let settings = present_settings(session, bucket)?;
    (!settings.is_empty()).then(|| files.write(&postcard::to_vec(&settings).expect("plain data"))).transpose()
}

fn present_settings(session: &mut Session<'_>, bucket: BucketId) -> Result<BucketSettings, Error> {
    ask(session, Step::Settings(bucket), Bytes::new())
}

fn saved_settings(files: Files<'_>, list: &BlobList) -> Result<BucketSettings, Error> {
    Ok(files.reader(list.settings.as_slice()).next()?.unwrap_or_default())
}

/// Whether a bucket has lifecycle rules that differ from the saved ones.
pub(crate) fn has_other_lifecycle(
    files: Files<'_>,
    list: &BlobList,
    session: &mut Session<'_>,
    bucket: BucketId,
) -> Result<bool, Error> {
    let present = present_settings(session, bucket)?.remove(Lifecycle::SETTING);
    Ok(present.is_some() && present != saved_settings(files, list)?.remove(Lifecycle::SETTING))
}

/// Returns the names of the bucket's settings that the backup lacks, or has with another value. The bucket keeps those.
pub(crate) fn restore_settings(
    files: Files<'_>,
    list: &BlobList,
    session: &mut Session<'_>,
    bucket: BucketId,
) -> Result<Vec<String>, Error> {
    let mut saved = saved_settings(files, list)?;
    let mut kept = Vec::new();
    for (name, value) in present_settings(session, bucket)? {
        if saved.remove(&name) != Some(value) {
            kept.push(name);
        }
    }
    if !saved.is_empty() {
        ask::<()>(session, Step::Configure(bucket, saved), Bytes::new())?;
    }
    Ok(kept)
}

/// Visits the files with the bytes of all blobs in a list.
pub(crate) fn each_file(
    files: Files<'_>,
    list: &BlobList,
    visit: &mut dyn FnMut(&FileName) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut reader = files.reader(&list.files);
    while let Some(blob) = next_of(&mut reader)? {
        blob.files.iter().try_for_each(&mut *visit)?;
    }
    Ok(())
}

/// Checks that the target lists each of those files with its size.
pub(crate) fn check_listed(files: Files<'_>, list: &BlobList) -> Result<(), Error> {
    let listed = files.listed()?;
    each_file(files, list, &mut |file| files.check_in(&listed, file))
}

pub(crate) fn is_empty(session: &mut Session<'_>, bucket: BucketId) -> Result<bool, Error> {
    let (blobs, _): (Vec<(Bytes, Info)>, Option<Bytes>) =
        ask(session, Step::List(bucket, Bytes::new()), Bytes::new())?;
    Ok(blobs.is_empty())
}

/// Returns the number of blobs that it has sent.
pub(crate) fn fill(
    (files, list): (Files<'_>, &BlobList),
    session: &mut Session<'_>,
    (bucket, work): (BucketId, &str),
    progress: &mut dyn Progress,
) -> Result<u64, Error> {
    let mut reader = files.reader(&list.files);
    let mut downloads = Downloads::new(files, READ_AHEAD_BYTES);
    // The blobs whose files the downloads expect.
    let mut upcoming = VecDeque::new();
    let mut sent = 0;
    let mut done = 0;
    loop {
        while upcoming.len() <= REQUESTS_AT_ONCE
            && let Some(blob) = next_of(&mut reader)?
        {
            downloads.expect(&blob.files);
            upcoming.push_back(blob);
        }
        let Some(blob) = upcoming.pop_front() else { return Ok(sent) };
        let mut unread = blob.files.len();
        let mut show =
            |bytes: u64| progress.show(work, (done + bytes) as f64 / list.data_bytes.max(1) as f64);
        for attempt in 0.. {
            // A blob that a client has written since the restore began is the newer one.
            if ask::<Option<(Vec<u64>, Info)>>(
                session,
                Step::Describe(bucket, blob.name.clone()),
                Bytes::new(),
            )?
            .is_some()
            {
                break;
            } else if attempt == ATTEMPTS_MAX {
                return Err(Error::Refused(
                    "the nodes keep failing during the upload of a blob; repeat the command".to_owned(),
                ));
            }
            let mut read = |file: &FileName| {
                // The downloads have each file once.
                if attempt > 0 {
                    return files.read(file);
                }
                unread -= 1;
                files.unpack(file, downloads.next()?)
            };
            if send(&mut read, session, (bucket, &blob), &mut show)? {
                sent += 1;
                break;
            }
        }
        downloads.skip(unread);
        done += blob.files.iter().map(|file| file.bytes).sum::<u64>();
    }
}

/// Returns `false` if the upload must begin again.
fn send(
    read_file: &mut dyn FnMut(&FileName) -> Result<Vec<u8>, Error>,
    session: &mut Session<'_>,
    (bucket, blob): (BucketId, &SavedBlob),
    show: &mut dyn FnMut(u64),
) -> Result<bool, Error> {
    let mut ends = blob.extents.iter().scan(0_u64, |end, bytes| {
        *end = end.saturating_add(*bytes);
        Some(*end)
    });
    let (upload, mut rest, mut end) = (UploadId(random()), blob.files.iter(), ends.next());
    let (mut bytes, mut offset, mut read) = (Bytes::new(), 0, 0);
    loop {
        if bytes.is_empty()
            && let Some(file) = rest.next()
        {
            show(read);
            (bytes, read) = (read_file(file)?.into(), read + file.bytes);
        }
        let data = bytes.split_to(end.map_or(bytes.len(), |end| bytes.len().min((end - offset) as usize)));
        let (next, is_last) = (offset + data.len() as u64, bytes.is_empty() && rest.len() == 0);
        let ends_extent = end == Some(next) && (blob.extents.len() > 1 || next > INLINE_BYTES_MAX as u64);
        let last = is_last.then(|| (blob.info.root, blob.info.attributes.clone()));
        let step = Step::Write { blob: (bucket, blob.name.clone()), upload, offset, ends_extent, end: last };
        let is_written: bool = ask(session, step, data)?;
        if !is_written || is_last {
            return Ok(is_written);
        }
        (offset, end) = (next, if end == Some(next) { ends.next() } else { end });
    }
}

fn next_of(reader: &mut Reader<'_>) -> Result<Option<SavedBlob>, Error> {
    let blob: Option<SavedBlob> = reader.next()?;
    // These become paths.
    let is_valid = blob.iter().flat_map(|blob| &blob.files).all(|file| is_id(&file.hash));
    is_valid.then_some(blob).ok_or_else(|| reader.damaged("names an invalid file"))
}

fn ask<A: DeserializeOwned>(session: &mut Session<'_>, step: Step, data: Bytes) -> Result<A, Error> {
    session.ask(&wrapped(step, data))
}

fn wrapped(step: Step, data: Bytes) -> slipring_node::backup::Step {
    slipring_node::backup::Step::Application(SERVICE.to_owned(), steps::question(step), data)
}

fn level_for(bytes: &[u8]) -> Compression {
    let trial = bytes.split_at(bytes.len().min(TRIAL_BYTES)).0;
    let packed = std::io::copy(
        &mut flate2::read::DeflateEncoder::new(trial, Compression::fast()),
        &mut std::io::sink(),
    );
    if packed.is_ok_and(|packed| packed as usize > trial.len() / 10 * 9) {
        Compression::none()
    } else {
        Compression::fast()
    }
}

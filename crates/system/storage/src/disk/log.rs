//! The log: every batch of writes, in order, until the store has it.
//!
//! A batch counts as applied once the operating system has it. The log is a series of numbered files. A new file begins
//! together with a new table in memory, and is removed when the store has taken over that table.
//!
//! Invariant: only the last batches are ever cut off. After the death of the process, that is at most one unfinished batch.
//! After a power failure, it is everything from the first broken batch on. The mark then shows whether that was synced.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::batch::{Batch, HEADER_BYTES, Header};
use crate::Error;
use crate::files::{make_directory, sync_entries};

const BUFFER_BYTES: usize = 256 * 1024;

/// The open log.
pub(super) struct Log {
    folder: PathBuf,
    /// The number of the newest file.
    newest: u64,
    file: Arc<File>,
    /// The length of this file in bytes.
    length: u64,
    /// The number of the last batch.
    last: u64,
    /// Earlier files that may have batches that are not synced.
    unsynced: Vec<Arc<File>>,
    /// The reason why the files are no longer reliable. They must be opened again then.
    failure: Option<Error>,
}

/// The state of the data when the log is opened.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Known {
    /// The number of the last batch in the store.
    pub(super) stored: u64,
    /// The number of the last batch that must exist.
    pub(super) floor: u64,
    /// The number of the last batch that was synced.
    pub(super) synced: u64,
    /// Whether unsynced bytes may be missing.
    pub(super) is_after_power_loss: bool,
}

impl Log {
    /// Opens the log in `folder`, and creates it if there is none. Passes the writes of each batch that the store lacks to
    /// `take`, in order.
    ///
    /// # Errors
    /// [`Error::Damaged`] if a batch is corrupt or missing. After a power failure, this ends the log instead, unless the
    /// batch was synced.
    pub(super) fn open(folder: &Path, known: Known, take: &mut dyn FnMut(&[u8])) -> Result<Self, Error> {
        make_directory(folder)?;
        let mut files = Vec::new();
        for number in numbers(folder)? {
            let path = path_of(folder, number);
            let file = File::options().read(true).write(true).open(&path);
            files.push((number, Arc::new(file.map_err(|error| Error::io(&path, &error))?)));
        }
        if files.is_empty() {
            files.push((1, Arc::new(create(folder, 1)?)));
        }
        let (mut last, mut length, mut used, mut is_cut) = (known.stored, 0, 0, false);
        let mut failure = None;
        for (at, (number, file)) in files.iter().enumerate() {
            let path = path_of(folder, *number);
            let failed = |error: io::Error| Error::io(&path, &error);
            let mut replay = Replay::new(file, last, known).map_err(failed)?;
            let end = replay.run(take).map_err(failed)?;
            (last, length, used) = (replay.last, replay.whole, at + 1);
            failure = failure.or(replay.refused.take().map(failed));
            let next = files.get(used).and_then(|(_, next)| first_of(next));
            // If the store has the rest of this file, the next file goes on without a gap.
            if end == End::Whole {
                continue;
            }
            if next.is_some_and(|next| !is_after_gap(next, last)) {
                file.set_len(length).map_err(failed)?;
                continue;
            }
            let is_newest = files.iter().skip(used).all(|(_, file)| length_of(file) == 0);
            let is_expected = known.is_after_power_loss || is_newest && end == End::Unfinished;
            if !is_expected {
                return Err(match first_of(file).filter(|first| is_after_gap(*first, last)) {
                    Some(_) => damaged(&path_of(folder, number - 1), "it is gone".to_owned()),
                    None => damaged(&path, format!("the batch at byte {length} is corrupt")),
                });
            }
            is_cut = true;
            break;
        }
        if last < known.floor {
            let missing = known.floor - last;
            return Err(damaged(folder, format!("it has lost its last writes, {missing} batches or more")));
        }
        if is_cut {
            cut(folder, &mut files, used, length)?;
        }
        let (newest, file) = files.pop().expect("there is at least one file");
        let unsynced = files.into_iter().map(|(_, file)| file).collect();
        Ok(Self { folder: folder.to_owned(), newest, file, length, last, unsynced, failure })
    }

    /// Appends a batch. Returns its number.
    ///
    /// # Errors
    /// [`Error::NoRoom`] if the disk is full; nothing was done then. After other errors, the outcome is unknown.
    pub(super) fn append(&mut self, batch: &mut Batch) -> Result<u64, Error> {
        self.check()?;
        let bytes = batch.numbered(self.last + 1);
        if let Err(error) = self.file.write_all_at(bytes, self.length) {
            // Without the part that was written, the batch never existed.
            let removed = self.file.set_len(self.length);
            self.failure = removed.err().map(|error| Error::io(&self.folder, &error));
            self.check()?;
            return Err(match Error::io(&self.folder, &error) {
                Error::Full { place } => Error::NoRoom { place },
                error => error,
            });
        }
        self.length += bytes.len() as u64;
        self.last += 1;
        Ok(self.last)
    }

    /// The number of the last batch.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Refuses all further appends and syncs.
    pub(super) fn fail(&mut self, cause: Error) {
        self.failure = Some(cause);
    }

    fn check(&self) -> Result<(), Error> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// The number of the last batch, and the files to sync so that all batches up to it are on disk.
    pub(super) fn take_unsynced(&mut self) -> Result<(u64, Vec<Arc<File>>), Error> {
        self.check()?;
        let mut files = std::mem::take(&mut self.unsynced);
        files.push(Arc::clone(&self.file));
        Ok((self.last, files))
    }

    /// Creates the file after the newest one. Returns `None` if the newest one is empty.
    pub(super) fn next_file(log: &Mutex<Self>) -> Result<Option<File>, Error> {
        let (folder, number) = {
            let log = log.lock();
            if log.length == 0 {
                return Ok(None);
            }
            (log.folder.clone(), log.newest + 1)
        };
        // Writers go on while the disk writes the name.
        create(&folder, number).map(Some)
    }

    /// Appends the next batches to a file from [`Self::next_file`]. Returns the number of the file, or `None` if there is no new
    /// one and the newest one is no longer empty.
    pub(super) fn begin(&mut self, file: Option<File>) -> Option<u64> {
        if let Some(file) = file {
            let before = std::mem::replace(&mut self.file, Arc::new(file));
            self.unsynced.push(before);
            (self.newest, self.length) = (self.newest + 1, 0);
        }
        (self.length == 0).then_some(self.newest)
    }

    /// Removes all files before the newest one, which has the number `first`. The store has synced their batches.
    pub(super) fn remove_before(log: &Mutex<Self>, first: u64) -> Result<(), Error> {
        // An open file would keep its space.
        let (folder, _closed) = {
            let mut log = log.lock();
            (log.folder.clone(), std::mem::take(&mut log.unsynced))
        };
        let old = numbers(&folder)?.into_iter().take_while(|number| *number < first);
        old.into_iter().try_for_each(|number| remove(&folder, number))
    }
}

/// Creates a file of the log. Its name is on disk when this returns.
fn create(folder: &Path, number: u64) -> Result<File, Error> {
    let path = path_of(folder, number);
    let file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path);
    let file = file.map_err(|error| Error::io(&path, &error))?;
    sync_entries(folder)?;
    Ok(file)
}

/// Ends the log at byte `length` of the last of the `used` files. The others are gone for good when this returns, because
/// their numbers and those of their batches are used again.
fn cut(folder: &Path, files: &mut Vec<(u64, Arc<File>)>, used: usize, length: u64) -> Result<(), Error> {
    for (number, _) in files.drain(used..).rev() {
        remove(folder, number)?;
    }
    let kept = files.last().map(|(_, file)| file.set_len(length).and_then(|()| file.sync_all()));
    kept.transpose().map_err(|error| Error::io(folder, &error))?;
    sync_entries(folder)
}

fn remove(folder: &Path, number: u64) -> Result<(), Error> {
    let path = path_of(folder, number);
    std::fs::remove_file(&path).map_err(|error| Error::io(&path, &error))
}

fn path_of(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number:016}.log"))
}

fn length_of(file: &File) -> u64 {
    file.metadata().map_or(u64::MAX, |metadata| metadata.len())
}

/// The number of the first batch in a file, if the file begins with one.
fn first_of(file: &File) -> Option<u64> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, 0).ok()?;
    Some(Header::decode(&header)?.number)
}

/// Whether batches are missing between the batch `last` and the batch `next`.
fn is_after_gap(next: u64, last: u64) -> bool {
    next.saturating_sub(1) > last
}

/// The numbers of the files, the oldest first.
fn numbers(folder: &Path) -> Result<Vec<u64>, Error> {
    let failed = |error: io::Error| Error::io(folder, &error);
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        found.extend(name.to_str().and_then(|name| name.strip_suffix(".log")?.parse::<u64>().ok()));
    }
    found.sort_unstable();
    Ok(found)
}

fn damaged(place: &Path, detail: String) -> Error {
    Error::Damaged { place: place.display().to_string(), detail }
}

/// The content after the last whole batch of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// Nothing.
    Whole,
    /// The beginning of a batch.
    Unfinished,
    /// Damage, or a batch without its predecessor.
    Broken,
}

/// One pass over a file.
struct Replay<'f> {
    file: &'f File,
    reader: BufReader<&'f File>,
    length: u64,
    /// The end of the last whole batch.
    whole: u64,
    /// The number of the last batch.
    last: u64,
    known: Known,
    /// The error of a batch that could not be written again.
    refused: Option<io::Error>,
}

impl<'f> Replay<'f> {
    fn new(file: &'f File, last: u64, known: Known) -> io::Result<Self> {
        let (reader, length) = (BufReader::with_capacity(BUFFER_BYTES, file), file.metadata()?.len());
        Ok(Self { file, reader, length, whole: 0, last, known, refused: None })
    }

    fn run(&mut self, take: &mut dyn FnMut(&[u8])) -> io::Result<End> {
        let mut writes = Vec::new();
        loop {
            let left = self.length - self.whole;
            if left < HEADER_BYTES as u64 {
                return Ok(if left == 0 { End::Whole } else { End::Unfinished });
            }
            let mut header = [0; HEADER_BYTES];
            self.reader.read_exact(&mut header)?;
            let Some(header) = Header::decode(&header) else { return Ok(End::Broken) };
            let bytes = HEADER_BYTES as u64 + u64::from(header.length);
            if left < bytes {
                return Ok(End::Unfinished);
            }
            writes.resize(header.length as usize, 0);
            self.reader.read_exact(&mut writes)?;
            if !header.fits(&writes) || is_after_gap(header.number, self.last) {
                return Ok(End::Broken);
            }
            if header.number > self.known.synced {
                // After a failed sync, the system may return bytes that the disk lacks, and never write them. Now it does.
                let again = self.file.write_all_at(&writes, self.whole + HEADER_BYTES as u64);
                let again = again.and_then(|()| self.file.write_all_at(&header.encode(), self.whole));
                self.refused = self.refused.take().or(again.err());
            }
            if header.number > self.last {
                take(&writes);
                self.last = header.number;
            }
            self.whole += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::{BucketId, Position};

    use super::*;
    use crate::{RecordKey, Write};

    const BATCHES: u64 = 6;

    /// Appends a batch with its number as the only record. Returns the length of the file after it.
    fn append(log: &mut Log) -> u64 {
        let record = (log.last() + 1).to_le_bytes();
        let at = RecordKey { bucket: BucketId(0), position: Position(log.last()), key: b"key" };
        log.append(&mut Batch::of(&[Write { at, record: Some(&record) }], None)).expect("appended");
        log.length
    }

    fn begin(log: &mut Log) {
        let file = create(&log.folder, log.newest + 1).expect("created");
        log.begin(Some(file)).expect("it is empty");
    }

    fn new(folder: &Path) -> Log {
        Log::open(folder, Known::default(), &mut |_| ()).expect("opened")
    }

    /// Opens the log. Returns the numbers of the batches that it passes on.
    fn open(folder: &Path, stored: u64, is_after_power_loss: bool) -> Result<Vec<u64>, Error> {
        let mut seen = Vec::new();
        let take = &mut |writes: &[u8]| {
            let records = super::super::batch::writes(writes).map(|(_, record)| record.last_chunk().copied());
            seen.extend(records.map(|record| u64::from_le_bytes(record.expect("a number"))));
        };
        let log = Log::open(folder, Known { stored, is_after_power_loss, ..Known::default() }, take)?;
        assert_eq!(log.last(), seen.last().copied().unwrap_or(stored));
        Ok(seen)
    }

    /// A log of one file with all batches, and the end of each batch.
    fn filled() -> (tempfile::TempDir, PathBuf, Vec<u64>) {
        let folder = tempfile::tempdir().expect("a folder");
        let mut log = new(folder.path());
        let ends = (0..BATCHES).map(|_| append(&mut log)).collect();
        let path = path_of(folder.path(), 1);
        (folder, path, ends)
    }

    #[test]
    fn log_ends_with_its_last_whole_batch_wherever_it_was_cut() {
        let (folder, path, ends) = filled();
        let whole = std::fs::read(&path).expect("read");
        for length in 0..=whole.len() {
            for is_after_power_loss in [false, true] {
                std::fs::write(&path, &whole[..length]).expect("written");
                let count = ends.iter().filter(|end| **end <= length as u64).count() as u64;
                assert_eq!(
                    open(folder.path(), 0, is_after_power_loss),
                    Ok((1..=count).collect()),
                    "{length}"
                );
                assert_eq!(
                    std::fs::metadata(&path).expect("a file").len(),
                    count * ends[0],
                    "the rest is cut off"
                );
            }
        }
    }

    #[test]
    fn changed_byte_is_damage_and_after_a_power_failure_an_end() {
        let (folder, path, ends) = filled();
        let whole = std::fs::read(&path).expect("read");
        for place in 0..whole.len() {
            let mut changed = whole.clone();
            changed[place] ^= 1;
            std::fs::write(&path, &changed).expect("written");
            assert!(matches!(open(folder.path(), 0, false), Err(Error::Damaged { .. })), "byte {place}");
            let before = ends.iter().filter(|end| **end <= place as u64).count() as u64;
            assert_eq!(open(folder.path(), 0, true), Ok((1..=before).collect()), "byte {place}");
        }
    }

    #[test]
    fn files_continue_each_other_after_a_death_at_any_step() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = |number| path_of(folder.path(), number);
        let mut log = new(folder.path());
        for _ in 0..3 {
            append(&mut log);
        }
        let unfinished = log.length - 1;
        // The next file exists, but the death came before its first batch, and in the middle of another one.
        create(folder.path(), 2).expect("created");
        File::options().write(true).open(path(1)).and_then(|file| file.set_len(unfinished)).expect("cut");
        assert_eq!(open(folder.path(), 0, false), Ok(vec![1, 2]));
        assert!(!path(2).exists());
        let mut log = new(folder.path());
        append(&mut log);
        begin(&mut log);
        append(&mut log);
        begin(&mut log);
        append(&mut log);
        assert_eq!(log.take_unsynced().expect("it is whole").1.len(), 3);
        assert_eq!(log.take_unsynced().expect("it is whole").1.len(), 1, "the others are synced");
        assert_eq!(open(folder.path(), 0, false), Ok(vec![1, 2, 3, 4, 5]));
        assert_eq!(open(folder.path(), 3, false), Ok(vec![4, 5]), "the store has the others");
        // The store has the batches that the first file lost, so the second file goes on without a gap.
        File::options().write(true).open(path(1)).and_then(|file| file.set_len(unfinished)).expect("cut");
        assert_eq!(open(folder.path(), 3, true), Ok(vec![4, 5]));
        let length = |number| std::fs::metadata(path(number)).expect("a file").len();
        assert_eq!(length(1), (unfinished + 1) / 3 * 2, "the broken end is gone");
        assert_eq!(open(folder.path(), 2, true), Ok(vec![]), "batches after a gap are no part of the log");
        assert!(length(2) == 0 && !path(3).exists());
    }

    #[test]
    fn damage_to_synced_batches_leaves_the_log_as_it_is() {
        let (folder, path, ends) = filled();
        let mut changed = std::fs::read(&path).expect("read");
        changed[ends[2] as usize] ^= 1;
        std::fs::write(&path, &changed).expect("written");
        let known = |floor| Known { floor, is_after_power_loss: true, ..Known::default() };
        let refused = Log::open(folder.path(), known(4), &mut |_| ()).err();
        assert!(matches!(refused, Some(Error::Damaged { .. })), "{refused:?}");
        assert_eq!(std::fs::read(&path).expect("read"), changed, "a person may still repair it");
        assert_eq!(Log::open(folder.path(), known(3), &mut |_| ()).expect("opened").last(), 3);
    }

    #[test]
    fn empty_newest_file_is_used_unless_a_batch_came_first() {
        let folder = tempfile::tempdir().expect("a folder");
        let log = Mutex::new(new(folder.path()));
        let next = || Log::next_file(&log).expect("created");
        assert!(next().is_none());
        assert_eq!(log.lock().begin(None), Some(1));
        append(&mut log.lock());
        assert_eq!(log.lock().begin(None), None, "the batch must stay");
        let file = next();
        assert!(file.is_some());
        append(&mut log.lock());
        assert_eq!(log.lock().begin(file), Some(2));
        append(&mut log.lock());
        assert_eq!(open(folder.path(), 0, false), Ok(vec![1, 2, 3]));
    }

    #[test]
    fn log_that_cannot_remove_a_partial_batch_takes_no_other() {
        let (folder, path, _) = filled();
        let mut log = new(folder.path());
        // Both the batch and the removal of its part fail on this file.
        log.file = Arc::new(File::open(&path).expect("opened for reading only"));
        let at = RecordKey { bucket: BucketId(0), position: Position(0), key: b"key" };
        for _ in 0..2 {
            let refused = log.append(&mut Batch::of(&[Write { at, record: None }], None));
            assert!(refused.is_err_and(|error| !error.was_not_tried()));
            log.file = Arc::new(File::options().write(true).open(&path).expect("opened"));
        }
        assert!(log.take_unsynced().is_err());
    }

    #[test]
    fn unsynced_batches_are_written_once_more() {
        let (folder, path, _) = filled();
        let file = File::options().write(true).open(path).expect("opened");
        for (synced, is_written) in [(BATCHES, false), (BATCHES - 1, true)] {
            let long_ago = std::time::SystemTime::UNIX_EPOCH;
            file.set_modified(long_ago).expect("set");
            Log::open(folder.path(), Known { synced, ..Known::default() }, &mut |_| ()).expect("opened");
            let modified = file.metadata().and_then(|metadata| metadata.modified()).expect("a time");
            assert_eq!(modified > long_ago, is_written, "{synced} batches are synced");
        }
        assert_eq!(open(folder.path(), 0, false), Ok((1..=BATCHES).collect()), "with the same bytes");
    }

    #[test]
    fn missing_file_is_named() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut log = new(folder.path());
        for _ in 0..3 {
            append(&mut log);
            begin(&mut log);
        }
        for (number, stored, is_missed) in [(2, 0, true), (1, 0, true), (1, 1, false)] {
            let (path, aside) = (path_of(folder.path(), number), folder.path().join("aside"));
            std::fs::rename(&path, &aside).expect("moved");
            let opened = open(folder.path(), stored, false);
            std::fs::rename(&aside, &path).expect("moved back");
            let place = path.display().to_string();
            let missed = Error::Damaged { place, detail: "it is gone".to_owned() };
            assert_eq!(opened, if is_missed { Err(missed) } else { Ok(vec![2, 3]) }, "{number}");
        }
        Log::remove_before(&Mutex::new(log), 3).expect("removed");
        assert_eq!(open(folder.path(), 2, false), Ok(vec![3]));
    }
}

//! Recovery: replays the batches after the last flush, tells a torn write from damage, and cuts off the former.
//!
//! The mark, or the header of a later batch, may prove that an unreadable batch was complete. That is damage, and the files stay
//! as they are. Without such proof, the batch may still belong to the last sync. So the mark counts a *torn tail* before the
//! evidence is overwritten (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage").

use slipring_model::planted;

use super::flush_point::FlushPoint;
use super::folder::{Folder, LogFile, Name, damaged};
use super::frame::{self, Header};
use super::index::{self, Index, Location};
use super::reader::{self, End, Frame, Reader};
use super::supply::{Demand, Supply};
use super::tail::Tail;
use super::{Memtable, batch};
use crate::Error;
use crate::mark::{BucketSet, Mark};
use crate::seal::Seal;

/// No log has more batches between two flushes.
const BATCHES_MAX: u64 = 1 << 26;

/// The batches that memory contains. It outlives the files when they are opened again in the running process.
#[derive(Clone)]
pub(in crate::disk) struct Applied {
    pub(super) last: u64,
    pub(super) unlogged: u64,
    pub(super) index: Index,
}

pub(super) struct Recovery<'r> {
    pub(super) folder: &'r Folder,
    pub(super) supply: &'r mut Supply,
    pub(super) mark: &'r mut Mark,
    pub(super) seal: Option<&'r Seal>,
    pub(super) memtable: &'r dyn Memtable,
    pub(super) flushed: FlushPoint,
    pub(super) applied: &'r mut Applied,
    /// Whether this process has written the log, and so knows all batches that it has acknowledged.
    pub(super) is_reopening: bool,
}

/// A place in a file.
#[derive(Clone, Copy)]
struct Cursor {
    file: Name,
    offset: u64,
}

/// How far a replay has come.
struct Progress {
    /// The number of the last whole batch, and the place for the next one.
    last: u64,
    tail: Cursor,
    /// The place at which it has stopped, and the reason.
    stop: Cursor,
    end: End,
    /// The error of a batch that could not be written again.
    failure: Option<Error>,
}

impl Recovery<'_> {
    /// Returns the end of the log. Unless it has a failure, all its batches are synced and marked.
    pub(super) fn run(mut self) -> Result<Tail, Error> {
        let files = self.files()?;
        let progress = self.replay(&files)?;
        let is_torn = self.judge(&files, &progress)?;
        let mut tail = Tail::new(self.folder.open(progress.tail.file)?, progress.tail.offset, progress.last);
        if is_torn && !self.is_reopening {
            tracing::warn!(
                file = %self.folder.path_of(progress.stop.file).display(),
                byte = progress.stop.offset,
                "the WAL ends with an unreadable write, which is dropped; after a crash this is usual, otherwise check the disk"
            );
            self.mark.count_torn_tail();
        }
        // On a disk that takes no writes, the node still reads.
        tail.failure = progress.failure.or_else(|| self.cut(&files, &tail, is_torn).err());
        Ok(tail)
    }

    /// The files to replay, at least one.
    fn files(&mut self) -> Result<Vec<Name>, Error> {
        let first = self.flushed.segment;
        let mut files = self.folder.names()?;
        files.retain(|name| name.is_segment() && name.number >= first);
        if first > 0 && files.first().is_none_or(|name| name.number != first) {
            return Err(damaged(&self.folder.path, &format!("its segment {first} is gone")));
        }
        if files.is_empty() {
            files.push(self.supply.prepare(Demand::default(), false)?.file.name);
        }
        Ok(files)
    }

    fn replay(&mut self, files: &[Name]) -> Result<Progress, Error> {
        let start = Cursor { file: *files.first().expect("there is at least one file"), offset: 0 };
        let mut progress =
            Progress { last: self.flushed.last, tail: start, stop: start, end: End::Clean, failure: None };
        for name in files {
            let file = self.folder.open(*name)?;
            // A broken end does no harm if the next file continues after the last whole batch.
            let continues = |first: Header| first.number <= progress.last + 1;
            if progress.end != End::Clean && !reader::first_header(&file)?.is_some_and(continues) {
                continue;
            }
            self.replay_file(&file, &mut progress)?;
        }
        Ok(progress)
    }

    fn replay_file(&mut self, file: &LogFile, progress: &mut Progress) -> Result<(), Error> {
        let mut reader = Reader::new(file)?;
        progress.end = loop {
            let frame = match reader.next(progress.last)? {
                Ok(frame) => frame,
                Err(end) => break end,
            };
            if frame.number > self.mark.last_synced() && progress.failure.is_none() {
                // After a failed sync, the system may return bytes that the disk lacks, and never write them. Now it does.
                progress.failure = file.write(frame.offset, frame.bytes).err();
            }
            // Planted bug: a start accepts the batches that a reused segment had before.
            if frame.number > self.applied.last || planted("AcceptOldContent") {
                self.apply(file, &frame)?;
                self.memtable
                    .spill(&mut || progress.failure.clone().map_or_else(|| self.flush_point(file), Err));
            }
            progress.last = progress.last.max(frame.number);
            progress.tail = Cursor { file: file.name, offset: reader.offset };
        };
        progress.stop = Cursor { file: file.name, offset: reader.offset };
        if progress.last > self.mark.last_synced() && progress.failure.is_none() {
            progress.failure = file.sync().err();
        }
        Ok(())
    }

    fn apply(&mut self, file: &LogFile, frame: &Frame<'_>) -> Result<(), Error> {
        let foreign = || damaged(&self.folder.path, "a batch belongs to another directory, or was changed");
        for (range, section) in batch::sections(frame.body) {
            let clear = batch::open(section, self.seal).ok_or_else(foreign)?;
            let writes = batch::writes(&clear).ok_or_else(foreign)?;
            let location = Location::new(file.name, frame.offset, range);
            self.memtable.insert(&self.applied.index.apply(&writes, std::iter::once(location)));
        }
        self.memtable.count_logged(frame.bytes.len() as u64);
        self.applied.last = frame.number;
        Ok(())
    }

    /// Prepares a flush in the middle of `file`.
    fn flush_point(&self, file: &LogFile) -> Result<Vec<u8>, Error> {
        file.sync()?;
        let point = FlushPoint {
            last: self.applied.last,
            unlogged: self.applied.unlogged,
            segment: file.name.number,
            index: index::save(self.folder, &self.applied.index.rows())?,
        };
        Ok(point.encode())
    }

    /// Returns whether the log has a torn tail.
    ///
    /// # Errors
    /// [`Error::Damaged`] if no crash explains the end of the replay.
    fn judge(&self, files: &[Name], progress: &Progress) -> Result<bool, Error> {
        let Progress { last, tail, stop, end, .. } = *progress;
        let mut newest = None;
        for name in files.iter().filter(|name| **name >= tail.file) {
            let file = self.folder.open(*name)?;
            let offset = if *name == tail.file { tail.offset } else { 0 };
            newest = reader::last_header(&file, offset, &(last + 1..=last + BATCHES_MAX))?.or(newest);
        }
        let was_complete = if self.mark.is_of_this_mount() {
            // The death of a process interrupts only its last write.
            newest.is_some_and(|header| header.number > last + 1)
        } else {
            newest.is_some_and(|header| header.synced > last)
        };
        if was_complete && matches!(end, End::Corrupt | End::Unfinished) {
            let detail = format!("the batch at byte {} is corrupt", stop.offset);
            return Err(damaged(&self.folder.path_of(stop.file), &detail));
        }
        let required = self.mark.floor().max(self.applied.last).max(last + u64::from(was_complete));
        if last < required {
            let detail = format!("it has lost its last writes, {} batches or more", required - last);
            return Err(damaged(&self.folder.path, &detail));
        }
        Ok(end != End::Clean)
    }

    /// Removes all that follows the tail for good, because the numbers of those batches are used again.
    fn cut(&mut self, files: &[Name], tail: &Tail, is_torn: bool) -> Result<(), Error> {
        if is_torn {
            self.mark.save_torn_tails()?;
        }
        for name in files.iter().rev().take_while(|name| **name > tail.file.name) {
            self.folder.remove(*name)?;
        }
        self.folder.sync()?;
        frame::end_at(&tail.file, tail.offset)?;
        tail.file.sync()?;
        // From now on, batches are missing only after another power failure.
        self.mark.resume(tail.last);
        self.mark.synced_with_busy(tail.last, BucketSet::EMPTY)
    }
}

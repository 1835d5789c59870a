//! Copies the log of one shard to files, for a backup or for the archiver.

use slipring_node::backup::{LogHold, LogMark, LogReader, SavedEntry, Step};
use slipring_service::SavedRecord;

use crate::cluster::{Session, ShardName};
use crate::error::Error;
use crate::files::{Files, Writer};
use crate::manifest::Log;

/// The bytes of an entry besides its records, about.
const ENTRY_BYTES: usize = 32;
/// An entry gets its time before its commit. The archive grows, so it must not claim a moment whose entries may still follow.
pub(crate) const COMMIT_MS: u64 = 2_000;

pub(crate) struct LogFollower {
    shard: ShardName,
    reader: LogReader,
    /// It names all its files only after [`Self::flush`]. That of the archiver names none, because its segment does.
    pub(crate) log: Log,
    writer: Writer,
    /// The contents of the archiver's next files.
    contents: Vec<Vec<u8>>,
    /// The last entry of the shard, as of the last [`Self::catch_up`].
    pub(crate) newest: LogMark,
    /// The last Unix millisecond at which it had all acknowledged writes.
    caught_up_ms: u64,
    /// It reads no entry with a later time.
    end_ms: u64,
    /// The bytes that were read since the last report to the shard.
    pub(crate) unreported_bytes: u64,
    pub(crate) unreported_entries: u64,
}

impl LogFollower {
    pub(crate) fn resume(shard: ShardName, reader: LogReader, log: Log) -> Self {
        Self {
            shard,
            reader,
            newest: log.last,
            log,
            writer: Writer::default(),
            contents: Vec::new(),
            caught_up_ms: 0,
            end_ms: u64::MAX,
            unreported_bytes: 0,
            unreported_entries: 0,
        }
    }

    /// Begins after the last entry of the shard.
    pub(crate) fn begin(
        session: &mut Session<'_>,
        shard: ShardName,
        reader: LogReader,
    ) -> Result<Self, Error> {
        let (last, _): (LogMark, u64) = session.ask_log(shard, &Step::Mark(shard.bucket, shard.number))?;
        let mut follower = Self::resume(shard, reader, Log::after(last));
        follower.hold(session);
        Ok(follower)
    }

    /// Reads entries up to an index, but stops after `bytes_max`.
    pub(crate) fn advance(
        &mut self,
        session: &mut Session<'_>,
        files: Files<'_>,
        index: u64,
        bytes_max: u64,
    ) -> Result<(), Error> {
        let mut read_bytes = 0;
        while self.log.last.index < index && read_bytes < bytes_max {
            let step = Step::Log(self.shard.bucket, self.shard.number, self.log.last);
            for entry in session.ask_log::<Vec<SavedEntry>>(self.shard, &step)? {
                if entry.mark.time_ms > self.end_ms {
                    return Ok(());
                }
                // A restore compares marks where the archive joins a backup, and that may be at an empty entry.
                if self.reader == LogReader::Schedule {
                    self.contents.extend(self.writer.buffer(files, &entry));
                } else if !entry.records.is_empty() {
                    self.writer.add(files, &entry)?;
                }
                let bytes = ENTRY_BYTES + entry.records.iter().map(SavedRecord::bytes).sum::<usize>();
                read_bytes += bytes as u64;
                self.unreported_bytes += bytes as u64;
                self.unreported_entries += 1;
                self.log.last = entry.mark;
                self.log.until_ms = entry.mark.time_ms.saturating_sub(1);
            }
            // Only the archiver resumes after a crash, so only its reports must wait for the target.
            if self.reader == LogReader::Backup {
                self.hold(session);
            }
        }
        Ok(())
    }

    /// Reads the entries of all acknowledged writes, but stops after `bytes_max`. Returns whether it has them all.
    pub(crate) fn catch_up(
        &mut self,
        session: &mut Session<'_>,
        files: Files<'_>,
        bytes_max: u64,
    ) -> Result<bool, Error> {
        let (mark, now_ms): (LogMark, u64) =
            session.ask_log(self.shard, &Step::Mark(self.shard.bucket, self.shard.number))?;
        self.newest = mark;
        // Another mark at no later index belongs to another history, and the first question then fails.
        if mark != self.log.last {
            self.advance(session, files, mark.index.max(self.log.last.index + 1), bytes_max)?;
        }
        if self.log.last.index < mark.index {
            return Ok(false);
        }
        let last_ms = self.log.last.time_ms;
        self.caught_up_ms = now_ms.max(last_ms);
        self.log.until_ms = match self.reader {
            LogReader::Backup | LogReader::History => self.caught_up_ms,
            LogReader::Schedule => now_ms.saturating_sub(COMMIT_MS).max(last_ms.saturating_sub(1)),
        };
        Ok(true)
    }

    /// Reads exactly the entries up to a time, which must not be before that of its last one.
    pub(crate) fn read_until(
        &mut self,
        session: &mut Session<'_>,
        files: Files<'_>,
        end_ms: u64,
    ) -> Result<(), Error> {
        session.ask::<()>(&Step::PassTime(self.shard.bucket, self.shard.number, end_ms))?;
        self.end_ms = end_ms;
        self.catch_up(session, files, u64::MAX)?;
        self.log.until_ms = end_ms;
        Ok(())
    }

    /// Drops the margin of [`COMMIT_MS`], because no entry will follow.
    pub(crate) fn close(&mut self) {
        self.log.until_ms = self.log.until_ms.max(self.caught_up_ms);
    }

    pub(crate) fn flush(&mut self, files: Files<'_>) -> Result<(), Error> {
        self.writer.flush(files)?;
        self.log.files.extend(std::mem::take(&mut self.writer).written);
        Ok(())
    }

    /// Hands over the contents of the archiver's next files, and the report that is due once the target has them.
    pub(crate) fn take_contents(&mut self) -> (Vec<Vec<u8>>, LogHold) {
        self.contents.extend(self.writer.take_content());
        (std::mem::take(&mut self.contents), self.report(Some(self.log.last.index)))
    }

    /// Asks the shard to keep the entries that are not read yet.
    pub(crate) fn hold(&mut self, session: &mut Session<'_>) {
        session.hold(self.shard, self.report(Some(self.log.last.index)));
    }

    pub(crate) fn release(&mut self, session: &mut Session<'_>) {
        session.hold(self.shard, self.report(None));
    }

    /// Ends the hold of a reader whose follower is gone.
    pub(crate) fn forget(session: &mut Session<'_>, shard: ShardName, reader: LogReader) {
        session.hold(shard, LogHold { reader, after: None, saved_bytes: 0 });
    }

    fn report(&mut self, after: Option<u64>) -> LogHold {
        self.unreported_entries = 0;
        let saved_bytes = std::mem::take(&mut self.unreported_bytes);
        LogHold { reader: self.reader, after, saved_bytes }
    }
}

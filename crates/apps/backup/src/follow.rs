//! Copies the log of one shard to files, for a backup or for the archiver.

use slipring_model::BucketId;
use slipring_node::backup::{LogHold, LogMark, LogReader, Step};
use slipring_service::SavedRecord;

use crate::cluster::Session;
use crate::error::Error;
use crate::files::{Files, Writer};
use crate::manifest::Log;

/// The bytes of an entry besides its records, about.
const ENTRY_BYTES: usize = 32;
/// An entry gets its time before its commit. The archive grows, so it must not claim a moment whose entries may still follow.
pub(crate) const COMMIT_MS: u64 = 2_000;

pub(crate) struct LogFollower {
    bucket: BucketId,
    shard: u8,
    reader: LogReader,
    /// It names all its files only after [`Self::flush`].
    pub(crate) log: Log,
    writer: Writer,
    /// The last Unix millisecond at which it had all acknowledged writes.
    caught_up_ms: u64,
    /// The bytes that were read since the last report to the shard.
    pub(crate) unreported_bytes: u64,
    pub(crate) unreported_entries: u64,
}

impl LogFollower {
    pub(crate) fn resume(bucket: BucketId, shard: u8, reader: LogReader, log: Log) -> Self {
        Self {
            bucket,
            shard,
            reader,
            log,
            writer: Writer::default(),
            caught_up_ms: 0,
            unreported_bytes: 0,
            unreported_entries: 0,
        }
    }

    /// Begins after the last entry of the shard.
    pub(crate) fn begin(
        session: &mut Session<'_>,
        bucket: BucketId,
        shard: u8,
        reader: LogReader,
    ) -> Result<Self, Error> {
        let (last, _): (LogMark, u64) = session.ask(&Step::Mark(bucket, shard))?;
        let mut follower = Self::resume(bucket, shard, reader, Log::after(last));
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
            for entry in session.log(self.bucket, self.shard, self.log.last)? {
                // A restore compares marks where the archive joins a backup, and that may be at an empty entry.
                if !entry.records.is_empty() || self.reader == LogReader::Schedule {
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
        let (mark, now_ms): (LogMark, u64) = session.ask(&Step::Mark(self.bucket, self.shard))?;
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

    /// Drops the margin of [`COMMIT_MS`], because no entry will follow.
    pub(crate) fn close(&mut self) {
        self.log.until_ms = self.log.until_ms.max(self.caught_up_ms);
    }

    pub(crate) fn flush(&mut self, files: Files<'_>) -> Result<(), Error> {
        self.writer.flush(files)?;
        // The archiver has a follower for every shard, so none may keep its buffer.
        self.log.files.extend(std::mem::take(&mut self.writer).written);
        Ok(())
    }

    /// Asks the shard to keep the entries that are not read yet.
    pub(crate) fn hold(&mut self, session: &mut Session<'_>) {
        self.report(session, Some(self.log.last.index));
    }

    pub(crate) fn release(&mut self, session: &mut Session<'_>) {
        self.report(session, None);
    }

    fn report(&mut self, session: &mut Session<'_>, after: Option<u64>) {
        self.unreported_entries = 0;
        let saved_bytes = std::mem::take(&mut self.unreported_bytes);
        session.tell(&Step::Hold(
            self.bucket,
            self.shard,
            LogHold { reader: self.reader, after, saved_bytes },
        ));
    }
}

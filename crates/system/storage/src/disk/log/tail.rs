//! The end of the WAL, where batches are appended.

use std::sync::Arc;

use super::batch::Batch;
use super::folder::{LogFile, Name};
use super::frame::{self, ALIGNMENT, MARKER_BYTES};
use super::supply::{Demand, Prepared, SEGMENT_BYTES_MIN};
use crate::Error;
use crate::mark::BucketSet;

/// Writing ahead doubles the bytes that the disk gets. That pays only with a sync for every this many bytes.
const BYTES_PER_SYNC_MAX: u64 = 128 * 1024;

pub(super) struct Tail {
    pub(super) file: Arc<LogFile>,
    /// The offset of the next frame.
    pub(super) offset: u64,
    /// The offset at the last opening or pause. Only the writes since then show the demand.
    start: u64,
    /// The length at which the next segment should take over. A writer never waits for it, but extends this file.
    capacity: u64,
    /// The syncs of this file.
    syncs: u64,
    pub(super) next: Option<Prepared>,
    /// The number of the last batch.
    pub(super) last: u64,
    /// Earlier files that may have batches that are not synced.
    pub(super) unsynced: Vec<Arc<LogFile>>,
    /// The buckets with Raft entries since the last sync began.
    pub(super) unsynced_buckets: BucketSet,
    /// The reason why the files are no longer reliable. They must be opened again then.
    pub(super) failure: Option<Error>,
}

/// Where a batch was appended.
pub(super) struct Appended {
    pub(super) number: u64,
    pub(super) file: Name,
    pub(super) offset: u64,
}

impl Tail {
    pub(super) fn new(file: LogFile, offset: u64, last: u64) -> Self {
        Self {
            file: Arc::new(file),
            offset,
            start: offset,
            capacity: offset + SEGMENT_BYTES_MIN,
            syncs: 0,
            next: None,
            last,
            unsynced: Vec::new(),
            unsynced_buckets: BucketSet::EMPTY,
            failure: None,
        }
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Appends a batch. `synced` is the number of the last synced batch.
    ///
    /// # Errors
    /// [`Error::NoRoom`] if the disk is full; nothing was done then. After other errors, the outcome is unknown.
    pub(super) fn append(&mut self, batch: &mut Batch, synced: u64) -> Result<Appended, Error> {
        self.check()?;
        let bytes_max = (batch.bytes.len() + ALIGNMENT + MARKER_BYTES) as u64;
        if self.offset > 0 && self.offset + bytes_max > self.capacity {
            self.roll(synced);
        }
        let appended = Appended { number: self.last + 1, file: self.file.name, offset: self.offset };
        let end = batch.frame(appended.file, appended.offset, appended.number, synced);
        if let Err(error) = frame::append_at(&self.file, self.offset, &batch.bytes) {
            // Without the part that was written, the batch never existed.
            self.failure = frame::end_at(&self.file, self.offset).err();
            self.check()?;
            return Err(match error {
                Error::Full { place } => Error::NoRoom { place },
                error => error,
            });
        }
        self.offset = end;
        self.last = appended.number;
        Ok(appended)
    }

    /// Continues in the next file. Returns `false` if none is prepared.
    pub(super) fn roll(&mut self, synced: u64) -> bool {
        let Some(next) = self.next.take() else { return false };
        let before = std::mem::replace(&mut self.file, Arc::new(next.file));
        if self.last > synced {
            self.unsynced.push(before);
        }
        self.capacity = next.capacity;
        self.offset = 0;
        self.start = 0;
        self.syncs = 0;
        true
    }

    /// Whether it is time to prepare the next segment.
    pub(super) fn needs_next(&self) -> bool {
        self.next.is_none() && self.offset > self.start.midpoint(self.capacity)
    }

    /// The use of this file so far, by which the next one is sized.
    pub(super) fn demand(&self) -> Demand {
        let bytes = self.offset - self.start;
        Demand { bytes, is_synced_often: bytes / (self.syncs + 1) <= BYTES_PER_SYNC_MAX }
    }

    /// The earlier files that a sync must include.
    pub(super) fn begin_sync(&mut self) -> Result<Vec<Arc<LogFile>>, Error> {
        self.check()?;
        self.syncs += 1;
        Ok(std::mem::take(&mut self.unsynced))
    }

    /// Gives back most of the space that was written ahead in this file.
    pub(super) fn shrink(&mut self) -> Result<(), Error> {
        self.check()?;
        let kept = self.offset + SEGMENT_BYTES_MIN;
        if self.file.length()? > kept {
            self.file.truncate(kept)?;
            self.capacity = kept;
            self.start = self.offset;
        }
        Ok(())
    }
}

//! The faults of the whole disk with the shards: it may be absent, empty or unwritable.
//!
//! An absent disk counts as a node that is down: its shards are not lost, and their repair waits. An unwritable disk still serves
//! reads, and declines new shards. Each check looks at the disk again, so no fault outlasts its cause.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slipring_catalog::erasure::PIECE_BYTES;
use tokio::time::Instant;

use crate::files::{FileId, ShardFiles};
use crate::limits::BATCH_STRIPES;
use crate::metrics::Incident;

/// The time that a node which starts without its shards waits for them, before it treats the disk as new.
const MOUNT_WAIT: Duration = Duration::from_secs(30);
/// The pause between two test writes on a disk that has failed a write.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// The methods may wait for the disk.
pub(crate) struct Disk {
    pub(crate) files: Arc<dyn ShardFiles>,
    content: Mutex<Content>,
    failed_write: Mutex<Option<FailedWrite>>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DiskFault {
    #[error("the disk of the shards is absent: {0}")]
    Absent(String),
    #[error("the disk of the shards is empty; the node waits for a late mount, and is then filled again")]
    Empty,
    #[error("the disk of the shards cannot be written: {0}")]
    Unwritable(String),
}

#[derive(Clone, Copy)]
enum Content {
    /// The node had shards before its start, and has not seen them since.
    Expected {
        until: Instant,
    },
    Used,
    Blank,
}

#[derive(Clone)]
struct FailedWrite {
    file: FileId,
    cause: String,
    next_probe: Instant,
}

impl Disk {
    pub(crate) fn new(files: Arc<dyn ShardFiles>, had_shards: bool, repair_after: Duration) -> Self {
        let until = Instant::now() + MOUNT_WAIT.min(repair_after);
        let content = if had_shards { Content::Expected { until } } else { Content::Blank };
        Self { files, content: Mutex::new(content), failed_write: Mutex::default() }
    }

    /// Fails while a missing file does not mean that its shard is lost.
    pub(crate) fn check_present(&self) -> Result<(), DiskFault> {
        // The lock covers the look at the disk, or a late result would report a new disk as emptied.
        let mut content = self.content.lock();
        let is_blank = self.files.is_blank().map_err(|error| DiskFault::Absent(error.to_string()))?;
        *content = match *content {
            _ if !is_blank => Content::Used,
            Content::Expected { until } if Instant::now() < until => return Err(DiskFault::Empty),
            Content::Expected { .. } | Content::Used => {
                Incident::Emptied.note("`slipring blob status` shows the progress");
                Content::Blank
            }
            Content::Blank => Content::Blank,
        };
        Ok(())
    }

    /// Fails if the disk cannot take a shard.
    pub(crate) fn check_sound(&self) -> Result<(), DiskFault> {
        self.check_present()?;
        self.files.check_writable().map_err(|error| DiskFault::Unwritable(error.to_string()))?;
        let failed = match &mut *self.failed_write.lock() {
            None => return Ok(()),
            Some(failed) if Instant::now() < failed.next_probe => {
                return Err(DiskFault::Unwritable(failed.cause.clone()));
            }
            Some(failed) => {
                failed.next_probe = Instant::now() + PROBE_INTERVAL;
                failed.file
            }
        };
        self.probe(failed).map_err(|error| DiskFault::Unwritable(error.to_string()))?;
        *self.failed_write.lock() = None;
        Ok(())
    }

    /// Declines new shards until a test write succeeds. Otherwise each repair would choose this disk again.
    pub(crate) fn note_failed_write(&self, file: FileId, error: &io::Error) {
        // The file of an abandoned upload may be removed between two writes.
        if error.kind() != io::ErrorKind::NotFound {
            let next_probe = Instant::now() + PROBE_INTERVAL;
            *self.failed_write.lock() = Some(FailedWrite { file, cause: error.to_string(), next_probe });
        }
    }

    /// Writes a batch beside the file that has failed. No extent has its index, so the sweep removes it after a crash.
    fn probe(&self, mut file: FileId) -> io::Result<()> {
        file.extent.index = u32::MAX;
        let written = self.files.write(file, 0, &vec![0; BATCH_STRIPES * PIECE_BYTES]);
        let synced = written.and_then(|()| self.files.sync(file));
        synced.and(self.files.remove(file))
    }
}

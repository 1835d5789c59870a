//! The files of the shards on one node.

use std::io;

use serde::{Deserialize, Serialize};
use slipring_catalog::ExtentId;
use slipring_model::BucketId;

/// The name of the file of a shard. It never returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileId {
    pub(crate) bucket: BucketId,
    pub(crate) extent: ExtentId,
    pub(crate) tag: u64,
}

impl FileId {
    /// One of 256 groups of about the same size, so that no list has all files.
    #[must_use]
    pub fn group(&self) -> u8 {
        self.tag as u8
    }
}

/// A store of files that are written once. Each method may wait for a disk. A missing file is the error `NotFound`.
pub trait ShardFiles: Send + Sync + 'static {
    /// Writes bytes of a file. Only a write at offset 0 creates it.
    fn write(&self, file: FileId, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Forces a file and its name to the disk.
    fn sync(&self, file: FileId) -> io::Result<()>;

    /// Reads some bytes into an empty buffer, or fewer at the end of the file.
    fn read(&self, file: FileId, offset: u64, bytes: usize, buffer: &mut Vec<u8>) -> io::Result<()>;

    /// The size of a file.
    fn size(&self, file: FileId) -> io::Result<u64>;

    /// Removes a file.
    fn remove(&self, file: FileId) -> io::Result<()>;

    /// The files of a group with their sizes.
    fn list(&self, group: u8) -> io::Result<Vec<(FileId, u64)>>;

    /// The free bytes of the disk.
    fn free(&self) -> u64;

    /// Whether the store looks as if it had never had a file. An error means that the disk is absent, and may return with its files.
    fn is_blank(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Fails if the store can tell without a write that it is read-only.
    fn check_writable(&self) -> io::Result<()> {
        Ok(())
    }

    /// Whether the methods need threads of their own. Those of a simulated disk must run in their task.
    fn may_wait(&self) -> bool {
        true
    }
}

//! The tables of a directory without its WAL, for the migration that moves an old WAL into them.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::cache::Cache;
use super::health::Health;
use super::log::{FlushPoint, batch};
use super::tree::Tree;
use super::{sizes_of, store};
use crate::files::DATA;
use crate::{DataDir, Error};

/// The open tables, and the batches that were added since their last flush.
pub struct Tables {
    tree: Tree,
    /// The point of the WAL up to which the tables have all batches.
    flushed: FlushPoint,
    /// The number of the last added batch.
    added: u64,
}

impl Tables {
    /// Opens the tables of a directory whose engine is closed.
    ///
    /// # Errors
    /// [`Error::Damaged`] if a file is corrupt or missing.
    pub fn open(directory: &DataDir) -> Result<Self, Error> {
        let dir = directory.path().join(DATA);
        let health = Arc::new(Health::of(&dir));
        let cache = Arc::new(Cache::new(0));
        let (tree, marker) = Tree::open(&dir, &health, &cache, directory.seal(), sizes_of(&health))?;
        let flushed = FlushPoint::decode(&marker);
        Ok(Self { tree, flushed, added: flushed.last })
    }

    /// The number of the last batch that the tables contain.
    #[must_use]
    pub fn flushed_batches(&self) -> u64 {
        self.flushed.last
    }

    /// Whether the tables contain batches of segments, and so all batches of any earlier WAL.
    #[must_use]
    pub fn reach_into_segments(&self) -> bool {
        self.flushed.segment > 0
    }

    /// Adds the next batch, which is one section of writes. It must precede all batches in the segments of the WAL.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the section cannot be read. Those of [`Self::flush`], once the batches fill the memtable.
    pub fn add_batch(&mut self, number: u64, section: &[u8]) -> Result<(), Error> {
        assert_eq!(number, self.added + 1, "batches come in order");
        let foreign = || self.tree.health.damaged("a batch belongs to another directory, or was changed");
        let clear = batch::open(section, self.tree.seal.as_deref()).ok_or_else(foreign)?;
        self.tree.insert(&batch::writes(&clear).ok_or_else(foreign)?);
        self.added = number;
        if self.tree.has_memory() { Ok(()) } else { self.flush() }
    }

    /// Makes all added batches durable.
    ///
    /// # Errors
    /// Any disk error.
    pub fn flush(&mut self) -> Result<(), Error> {
        if self.added > self.flushed.last {
            let mut writer = self.tree.writer();
            writer.freeze()?;
            let point = FlushPoint::after(self.added);
            let is_flushed = writer.flush(&point.encode(), &AtomicBool::new(false))?;
            assert!(is_flushed, "nothing stops this flush");
            self.flushed = point;
        }
        Ok(())
    }
}

/// Gives the store in `dir` a manifest with the tables of these runs, the oldest run first. They contain the first `batches` batches.
///
/// # Errors
/// Any disk error.
pub fn write_manifest(dir: &Path, runs: &[Vec<u64>], batches: u64) -> Result<(), Error> {
    store::write_manifest(dir, runs, &FlushPoint::after(batches).encode())
}

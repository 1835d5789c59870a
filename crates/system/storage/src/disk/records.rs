//! The records of the engine: Raft entries in the WAL, and all others in the LSM tree.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use slipring_model::{BucketId, Position};

use super::cache::Cache;
use super::health::{Health, unsure};
use super::log::{self, Log};
use super::sizes::Sizes;
use super::tree::{Memtables, Tree};
use crate::mark::Mark;
use crate::seal::Seal;
use crate::{Error, RecordKey, Write};

/// The folder of the WAL.
pub const LOG: &str = "log";
/// The log of a sealed directory.
pub(crate) const SEALED_LOG: &str = "sealed-log";
const SEGMENT_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The folder of the WAL of the records in `dir`.
pub(crate) fn log_folder(dir: &Path, seal: Option<&Seal>) -> PathBuf {
    dir.join(if seal.is_some() { SEALED_LOG } else { LOG })
}

/// The receiver of a scan, as in [`crate::Engine::scan`].
type Visitor<'v> = &'v mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool;

/// The open files, and the records in memory.
pub(super) struct Records {
    pub(super) health: Arc<Health>,
    pub(super) log: Arc<Log>,
    pub(super) tree: Tree,
}

/// The memory of closed records. No file has their unlogged batches.
pub(super) struct Unflushed {
    memtables: Memtables,
    applied: log::Applied,
}

impl Records {
    /// Opens log and tree in `dir`, and creates them if there are none.
    ///
    /// # Errors
    /// [`Error::Damaged`] if they have lost data.
    pub(super) fn open(
        dir: &Path,
        mark: &Arc<Mutex<Mark>>,
        health: &Arc<Health>,
        cache: &Arc<Cache>,
        seal: Option<&Arc<Seal>>,
        sizes: Sizes,
        earlier: Option<&Unflushed>,
    ) -> Result<Self, Error> {
        let (tree, flush_point) = Tree::open(dir, health, cache, seal, sizes)?;
        if let Some(earlier) = earlier {
            tree.restore(&earlier.memtables);
        }
        let options = log::Options {
            folder: log_folder(dir, seal.map(Arc::as_ref)),
            mark: Arc::clone(mark),
            health: Arc::clone(health),
            seal: seal.cloned(),
            segment_bytes_max: sizes.file_max.min(sizes.memtable).min(SEGMENT_BYTES_MAX),
        };
        let log = Log::open(options, &flush_point, earlier.map(|earlier| &earlier.applied), &tree)?;
        Ok(Self { health: Arc::clone(health), log: Arc::new(log), tree })
    }

    /// The memory for the next [`Self::open`]. No other user may be left.
    pub(super) fn unflushed(&self) -> Unflushed {
        Unflushed { memtables: self.tree.memtables(), applied: self.log.applied() }
    }

    pub(super) fn apply(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        self.log.append(writes, &self.tree)
    }

    /// As [`crate::Engine::read`].
    pub(super) fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        if at.is_raft_entry() && self.log.read_entry(at, &mut |entry| with(Some(entry)))? {
            return Ok(());
        }
        self.tree.read(at, with)
    }

    /// As [`crate::Engine::scan`].
    pub(super) fn scan(
        &self,
        bucket: BucketId,
        range: &RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: Visitor<'_>,
    ) -> Result<(), Error> {
        if !self.has_entries(bucket, range) {
            return self.tree.scan(bucket, range, after, with);
        }
        // An entry has the empty key, so it precedes all other records at its position.
        let mut next = after.map_or(Some(0), |(position, _)| position.0.checked_add(1));
        let mut visit_entries_until = |last: Position, with: Visitor<'_>| {
            while let Some(first) = next
                && let Some(position) =
                    self.log.first_entry(bucket, &(Position(first).max(*range.start())..=last))
            {
                next = position.0.checked_add(1);
                if !self.visit_entry(bucket, position, with)? {
                    return Ok(false);
                }
            }
            Ok::<_, Error>(true)
        };
        let mut goes_on = Ok(true);
        self.tree.scan(bucket, range, after, &mut |position, key, record| {
            goes_on =
                visit_entries_until(position, with).map(|goes_on| goes_on && with(position, key, record));
            goes_on == Ok(true)
        })?;
        if goes_on? {
            visit_entries_until(*range.end(), with)?;
        }
        Ok(())
    }

    pub(super) fn has_entries(&self, bucket: BucketId, range: &RangeInclusive<Position>) -> bool {
        let first = RecordKey { bucket, position: *range.start(), key: &[] };
        first.is_raft_entry() && self.log.first_entry(bucket, range).is_some()
    }

    /// Returns whether the scan goes on.
    fn visit_entry(&self, bucket: BucketId, position: Position, with: Visitor<'_>) -> Result<bool, Error> {
        let mut goes_on = true;
        let at = RecordKey { bucket, position, key: &[] };
        match self.log.read_entry(at, &mut |entry| goes_on = with(position, &[], Some(entry))) {
            Err(Error::Damaged { .. }) => Ok(with(position, &[], None)),
            read => read.map(|_| goes_on),
        }
    }

    /// Moves the active memtable to the tree, and releases its part of the log. Stops early if `is_over`.
    pub(super) fn flush_memtable(&self, is_over: &AtomicBool) -> Result<(), Error> {
        let mut writer = self.tree.writer();
        self.health.check()?;
        let is_busy = self.tree.is_full();
        let cut = self.log.cut(|| writer.freeze())?;
        let flushed = self.log.flush(cut, is_busy, |point| writer.flush(point, is_over));
        self.health.space.measure();
        if let Err(error) = &flushed
            && error.passes()
        {
            // A flush that waits for the lock must see this. Otherwise the frozen memtable would stop the engine for good.
            self.health.stop(&unsure(error.clone()));
        }
        flushed
    }
}

impl log::Memtable for Tree {
    fn insert(&self, writes: &[Write<'_>]) {
        Tree::insert(self, writes);
    }

    fn count_logged(&self, bytes: u64) {
        Tree::count_logged(self, bytes);
    }

    fn spill(&self, flush_point: &mut dyn FnMut() -> Result<Vec<u8>, Error>) {
        Tree::spill(self, flush_point);
    }
}

#[cfg(test)]
mod tests;

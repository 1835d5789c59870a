//! The write-ahead log (WAL), which is also the Raft log of all shards.
//!
//! ```text
//!  spares   kept for Raft entries    replayed at a start     prepared
//!  [ 3 ]    [ 5 ]  [ 8 ]          |  [ 11 ]  [ 14 >    ]     [ 16 ]
//!                            flush point          tail
//! ```
//!
//! A batch counts as applied once the operating system has it. Its Raft entries then go into an index, and its other writes into
//! the memtable.
//!
//! Invariant: a file is reused or removed only after a durable flush that needs neither its batches nor its entries.

mod background;
pub(super) mod batch;
mod entries;
mod flush_point;
mod folder;
mod frame;
mod index;
mod reader;
mod recovery;
mod supply;
mod tail;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use slipring_model::{BucketId, Position, planted};
use slipring_tasks::{lock, lock_shared, lock_unless_crowded};

use super::health::{Health, unsure};
use crate::mark::{BucketSet, Mark};
use crate::seal::Seal;
use crate::{Error, RecordKey, Write};
pub(super) use background::Background;
use background::Signal;
use batch::Batch;
use entries::Entries;
pub(super) use flush_point::FlushPoint;
use folder::Folder;
use index::{Index, Location, Row};
pub(super) use recovery::Applied;
use recovery::Recovery;
use supply::Supply;
use tail::Tail;

/// Batches between marks if nothing is synced.
const BATCHES_PER_MARK: u64 = 1000;
/// The most segments that wait for their reuse. A disk needs room for as many before any segment is written ahead.
const SPARES_MAX: u64 = 16;
/// Under load, this many segments may be wasted before entries are relocated. A busy shard releases its own soon.
const WASTED_SEGMENTS: u64 = 3;
/// The most bytes of entries that one flush relocates.
const RELOCATED_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The receiver of all writes that are no Raft entries.
pub(super) trait Memtable {
    fn insert(&self, writes: &[Write<'_>]);
    /// Notes that a start would have to replay the given number of further bytes.
    fn count_logged(&self, bytes: u64);
    /// Flushes during a replay if memory is short. A process with more memory may have written the log.
    fn spill(&self, flush_point: &mut dyn FnMut() -> Result<Vec<u8>, Error>);
}

/// What a log is opened with.
pub(super) struct Options {
    pub(super) folder: PathBuf,
    pub(super) mark: Arc<Mutex<Mark>>,
    pub(super) health: Arc<Health>,
    pub(super) seal: Option<Arc<Seal>>,
    pub(super) segment_bytes_max: u64,
}

/// The open log. Its locks are taken in the order of its fields.
pub(super) struct Log {
    supply: Mutex<Supply>,
    /// Writers share it until the memtable has their batch. A cut excludes them.
    turn: RwLock<()>,
    /// Held by the thread that syncs.
    syncing: Mutex<()>,
    tail: Mutex<Tail>,
    entries: Entries,
    options: Options,
    busy: Mutex<BusyBuckets>,
    folder: Arc<Folder>,
    /// The number of the last synced batch.
    synced: AtomicU64,
    unsynced_bytes: AtomicU64,
    /// The count of all unlogged batches, and of the flushed ones.
    unlogged: AtomicU64,
    unlogged_flushed: AtomicU64,
    /// The bytes of the files before the flush point, and of all entries at the last cut.
    retained_bytes: AtomicU64,
    entry_bytes_at_cut: AtomicU64,
    mark_due: Signal,
    supply_due: Signal,
}

/// Limits the buckets that a torn tail puts in doubt.
///
/// Invariant: when a sync returns, the durable mark covers each of its Raft entries, or names the entry's bucket as busy.
#[derive(Default)]
struct BusyBuckets {
    /// The mark on disk names these, and so does any mark that is being written. Changes only under the lock of the mark.
    named: BucketSet,
    /// These have synced an entry since the last [`Log::forget_idle_buckets`].
    recent: BucketSet,
}

/// The state of the log when a memtable was frozen.
pub(super) struct Cut {
    point: FlushPoint,
    /// The first file after it.
    file: u64,
    rows: Vec<Row>,
}

impl Log {
    /// Opens the log, and creates it if there is none. Replays the batches after the tree's flush point, or only those after
    /// `earlier` if the memtable has survived.
    ///
    /// # Errors
    /// [`Error::Damaged`] if a batch is corrupt or missing, and no crash explains that.
    pub(super) fn open(
        options: Options,
        flush_point: &[u8],
        earlier: Option<&Applied>,
        memtable: &dyn Memtable,
    ) -> Result<Self, Error> {
        let folder = Arc::new(Folder::at(options.folder.clone())?);
        let flushed = FlushPoint::decode(flush_point);
        let index = Index::load(&folder, flushed.index)?;
        let entry_bytes = index.bytes;
        let mut needed = needed_files(flushed, &index.rows());
        let mut applied = match earlier {
            Some(earlier) => {
                needed.extend(needed_files(flushed, &earlier.index.rows()));
                earlier.clone()
            }
            None => Applied { last: flushed.last, unlogged: flushed.unlogged, index },
        };
        // A flush during the replay adds an index, which must stay.
        let (unused, retained_bytes) = unused_files(&folder, flushed.segment, &needed)?;
        let mut supply = Supply {
            folder: Arc::clone(&folder),
            segment_bytes_max: options.segment_bytes_max,
            spares: Vec::new(),
        };
        let tail = Recovery {
            folder: &folder,
            supply: &mut supply,
            mark: &mut options.mark.lock(),
            seal: options.seal.as_deref(),
            memtable,
            flushed,
            applied: &mut applied,
            is_reopening: earlier.is_some(),
        }
        .run()?;
        // These files only take space, and the next flush tries again.
        let _ = supply.recycle(unused, 0);
        let synced = options.mark.lock().last_synced();
        Ok(Self {
            supply: Mutex::new(supply),
            turn: RwLock::default(),
            syncing: Mutex::default(),
            tail: Mutex::new(tail),
            entries: Entries::new(Arc::clone(&folder), applied.index),
            options,
            busy: Mutex::default(),
            folder,
            synced: AtomicU64::new(synced),
            unsynced_bytes: AtomicU64::new(0),
            unlogged: AtomicU64::new(applied.unlogged),
            unlogged_flushed: AtomicU64::new(flushed.unlogged),
            retained_bytes: AtomicU64::new(retained_bytes),
            entry_bytes_at_cut: AtomicU64::new(entry_bytes),
            mark_due: Signal::default(),
            supply_due: Signal::default(),
        })
    }

    /// The state for the next [`Self::open`]. No writer may be left.
    pub(super) fn applied(&self) -> Applied {
        Applied {
            last: self.tail.lock().last,
            unlogged: self.unlogged.load(Ordering::Acquire),
            index: self.entries.index.lock().clone(),
        }
    }

    /// Appends a batch, and applies it.
    pub(super) fn append(&self, writes: &[Write<'_>], memtable: &dyn Memtable) -> Result<(), Error> {
        let Options { health, mark, seal, .. } = &self.options;
        let turn = lock_shared(&self.turn);
        let mut batch = Batch::of(writes, seal.as_deref());
        let mut tail = lock_unless_crowded(&self.tail).ok_or_else(|| health.overloaded())?;
        let synced = self.synced.load(Ordering::Acquire);
        let appended = health.accesses.run(|| tail.append(&mut batch, synced))?;
        for write in writes.iter().filter(|write| batch::adds_entry(write)) {
            tail.unsynced_buckets = tail.unsynced_buckets.union(BucketSet::of(write.at.bucket));
        }
        self.unsynced_bytes.fetch_add(batch.bytes.len() as u64, Ordering::Relaxed);
        if tail.needs_next() {
            self.supply_due.raise();
        }
        drop(tail);
        let locate = |section| Location::new(appended.file, appended.offset, section);
        self.apply(writes, batch.entries.into_iter().map(locate), memtable);
        memtable.count_logged(batch.bytes.len() as u64);
        drop(turn);
        health.space.wrote(batch.bytes.len() as u64);
        // Whoever holds the mark is moving it already.
        if (appended.number - synced).is_multiple_of(BATCHES_PER_MARK)
            && let Some(mut mark) = mark.try_lock()
        {
            health.accesses.run(|| mark.reached(appended.number))?;
        }
        Ok(())
    }

    /// Applies a batch without appending it.
    pub(super) fn apply_unlogged(&self, writes: &[Write<'_>], memtable: &dyn Memtable) {
        assert!(!writes.iter().any(batch::adds_entry), "a Raft entry must be logged");
        let _turn = lock_shared(&self.turn);
        self.apply(writes, std::iter::empty(), memtable);
        self.unlogged.fetch_add(1, Ordering::AcqRel);
    }

    fn apply(&self, writes: &[Write<'_>], added: impl Iterator<Item = Location>, memtable: &dyn Memtable) {
        let others = self.entries.index.lock().apply(writes, added);
        memtable.insert(&others);
    }

    /// The count of all batches so far.
    pub(super) fn batches(&self) -> u64 {
        lock(&self.tail).last + self.unlogged.load(Ordering::Acquire)
    }

    pub(super) fn has_unlogged(&self) -> bool {
        self.unlogged.load(Ordering::Acquire) > self.unlogged_flushed.load(Ordering::Acquire)
    }

    /// Calls `with` and returns `true` if the log has this Raft entry.
    pub(super) fn read_entry(&self, at: RecordKey<'_>, with: &mut dyn FnMut(&[u8])) -> Result<bool, Error> {
        self.options.health.accesses.run(|| self.entries.read(at, self.options.seal.as_deref(), with))
    }

    pub(super) fn first_entry(&self, bucket: BucketId, range: &RangeInclusive<Position>) -> Option<Position> {
        self.entries.index.lock().first_in(bucket, range)
    }

    pub(super) fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes.load(Ordering::Relaxed)
    }

    /// Syncs all batches appended before the call.
    pub(super) fn sync(&self) -> Result<(), Error> {
        // Another sync may still write files that this one no longer sees.
        let _only = self.syncing.lock();
        let mut needs_mark = false;
        self.options.health.change(|| {
            let mut tail = lock(&self.tail);
            // A log that was opened on a full disk takes no batch, but a replay may rely on those that are marked.
            if tail.failure.is_some() && tail.last <= self.synced.load(Ordering::Acquire) {
                return Ok(());
            }
            let earlier = tail.begin_sync()?;
            let newest = Arc::clone(&tail.file);
            let last = tail.last;
            let buckets = std::mem::take(&mut tail.unsynced_buckets);
            self.unsynced_bytes.store(0, Ordering::Relaxed);
            drop(tail);
            earlier.iter().chain([&newest]).try_for_each(|file| file.sync())?;
            // Under this lock, a mark that drops one of these buckets either covers this sync, or has removed it from `named` already.
            let mut busy = self.busy.lock();
            self.synced.store(last, Ordering::Release);
            busy.recent = busy.recent.union(buckets);
            needs_mark = !busy.named.includes(buckets);
            Ok(())
        })?;
        // Damage could erase all that this sync has written. So the first entry of an idle bucket needs a trace elsewhere.
        if needs_mark {
            self.move_mark()?;
        }
        self.mark_due.raise();
        Ok(())
    }

    /// Syncs a mark for the last synced batch.
    pub(super) fn move_mark(&self) -> Result<(), Error> {
        let mut mark = self.options.mark.lock();
        if self.synced.load(Ordering::Acquire) <= mark.last_synced() {
            return self.options.health.check();
        }
        self.write_mark(&mut mark)
    }

    /// Removes the buckets from the mark that have synced no entry since the last call.
    fn forget_idle_buckets(&self) -> Result<(), Error> {
        let mut mark = self.options.mark.lock();
        let mut busy = self.busy.lock();
        let recent = std::mem::take(&mut busy.recent);
        if recent.includes(busy.named) {
            return Ok(());
        }
        busy.named = busy.named.intersection(recent);
        drop(busy);
        self.write_mark(&mut mark)
    }

    fn has_busy_buckets(&self) -> bool {
        self.busy.lock().named != BucketSet::EMPTY
    }

    fn write_mark(&self, mark: &mut Mark) -> Result<(), Error> {
        let busy = self.busy.lock();
        let synced = self.synced.load(Ordering::Acquire);
        let named = busy.named.union(busy.recent);
        drop(busy);
        mark.synced_with_busy(synced, named)
            .map_err(unsure)
            .inspect_err(|error| self.options.health.stop(error))?;
        self.busy.lock().named = named;
        Ok(())
    }

    /// Begins a new file, and calls `freeze` before any writer goes on.
    pub(super) fn cut(&self, freeze: impl FnOnce() -> Result<(), Error>) -> Result<Cut, Error> {
        let _alone = self.roll()?;
        freeze()?;
        let tail = self.tail.lock();
        let index = self.entries.index.lock();
        self.entry_bytes_at_cut.store(index.bytes, Ordering::Relaxed);
        let file = tail.file.name.number;
        let point = FlushPoint {
            last: tail.last,
            unlogged: self.unlogged.load(Ordering::Acquire),
            segment: file,
            index: 0,
        };
        Ok(Cut { point, file, rows: index.rows() })
    }

    /// Makes the entries of a cut durable, and calls `flush` with its flush point. If that returns `true`, the tree has all
    /// batches before the cut, and their files are released. `is_busy`: the next flush will follow soon.
    pub(super) fn flush(
        &self,
        mut cut: Cut,
        is_busy: bool,
        flush: impl FnOnce(&[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        if !cut.rows.is_empty() {
            self.sync()?;
            let wasted_segments = if is_busy && self.has_room() { WASTED_SEGMENTS } else { 0 };
            let allowance = wasted_segments * self.options.segment_bytes_max;
            let room = RELOCATED_BYTES_MAX.min(self.options.health.space.free() / 8);
            let sparse = self.entries.sparse_files(&cut.rows, allowance, room)?;
            self.entries.relocate(&mut cut.rows, &sparse)?;
            cut.point.index = index::save(&self.folder, &cut.rows)?;
        }
        // Planted bug: a segment of the WAL is reused before the flush that replaces it.
        if planted("ReuseSegmentEarly") {
            self.release(&cut)?;
        }
        if flush(&cut.point.encode())? {
            self.unlogged_flushed.store(cut.point.unlogged, Ordering::Release);
            self.release(&cut)?;
        }
        Ok(())
    }

    fn release(&self, cut: &Cut) -> Result<(), Error> {
        let mut supply = self.supply.lock();
        self.tail.lock().unsynced.retain(|file| file.name.number >= cut.file);
        self.entries.close_files();
        let (unused, retained_bytes) =
            unused_files(&self.folder, cut.file, &needed_files(cut.point, &cut.rows))?;
        self.retained_bytes.store(retained_bytes, Ordering::Relaxed);
        let spares = if self.has_room() { SPARES_MAX } else { 0 };
        // The thread removes the spares at the next pause.
        self.supply_due.raise();
        supply.recycle(unused, spares * self.options.segment_bytes_max)
    }

    /// The bytes of the files that only Raft entries keep.
    pub(super) fn retained_bytes(&self) -> u64 {
        self.retained_bytes.load(Ordering::Relaxed)
    }

    /// Whether so many entries were removed that a flush would free several segments.
    pub(super) fn has_shrunk(&self) -> bool {
        let slack = WASTED_SEGMENTS * self.options.segment_bytes_max;
        let before = self.entry_bytes_at_cut.load(Ordering::Relaxed);
        before > slack && self.entries.index.lock().bytes < before - slack
    }

    /// Continues in a new file. Writers wait until the result is dropped.
    fn roll(&self) -> Result<RwLockWriteGuard<'_, ()>, Error> {
        let mut supply = self.supply.lock();
        loop {
            // Writers go on meanwhile, and one of them may take the file.
            self.prepare(&mut supply)?;
            let alone = self.turn.write();
            let mut tail = self.tail.lock();
            tail.check()?;
            if tail.roll(self.synced.load(Ordering::Acquire)) {
                return Ok(alone);
            }
        }
    }

    fn prepare(&self, supply: &mut Supply) -> Result<(), Error> {
        let tail = self.tail.lock();
        if tail.next.is_none() {
            let demand = tail.demand();
            drop(tail);
            let next = supply.prepare(demand, self.has_room())?;
            self.tail.lock().next = Some(next);
        }
        Ok(())
    }

    fn prepare_if_due(&self) -> Result<(), Error> {
        let mut supply = self.supply.lock();
        let is_due = self.tail.lock().needs_next();
        if is_due { self.prepare(&mut supply) } else { Ok(()) }
    }

    /// Gives back the space of spares and of segments that were written ahead.
    fn shrink(&self) -> Result<(), Error> {
        let mut supply = self.supply.lock();
        let mut unused = std::mem::take(&mut supply.spares);
        unused.extend(self.tail.lock().next.take().map(|next| next.file.name));
        supply.recycle(unused, 0)?;
        self.options.health.accesses.run(|| self.tail.lock().shrink())
    }

    fn has_room(&self) -> bool {
        self.options.health.space.has_room(SPARES_MAX * self.options.segment_bytes_max)
    }
}

/// The numbers of the files with these entries, and of their index.
fn needed_files(point: FlushPoint, rows: &[Row]) -> BTreeSet<u64> {
    let mut needed = BTreeSet::from([point.index]);
    needed.extend(rows.iter().map(|row| row.location.file));
    needed
}

/// The files that are neither `needed` nor part of a replay from the file `first`. Also the bytes of the needed ones.
fn unused_files(
    folder: &Folder,
    first: u64,
    needed: &BTreeSet<u64>,
) -> Result<(Vec<folder::Name>, u64), Error> {
    let mut names = folder.names()?;
    names.retain(|name| !name.is_segment() || name.number < first);
    let kept = names.extract_if(.., |name| needed.contains(&name.number));
    let bytes = kept.map(|name| folder.length_of(name)).sum();
    Ok((names, bytes))
}

#[cfg(test)]
mod tests;

//! The records of the engine: the log, the tables in memory, and the store below them.
//!
//! A write goes to the log and to the active table. A read looks into the tables, the cache and the store, in this order.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use slipring_model::{BucketId, Mutant, Position};
use slipring_tasks::{lock, lock_shared, lock_unless_crowded};

use super::batch::Batch;
use super::cache::Cache;
use super::health::Health;
use super::log::{Known, Log};
use super::merges::Merges;
use super::record::{store_key, unseal};
use super::sizes::Sizes;
use super::snapshot::Snapshot;
use super::store::Store;
use super::tables::{self, Tables};
use crate::mark::Mark;
use crate::open_files::patiently;
use crate::seal::Seal;
use crate::{Engine, Error, MemoryEngine, RecordKey, Write};

pub(super) const LOG: &str = "log";
/// The log of a sealed directory.
pub(super) const SEALED_LOG: &str = "sealed-log";
/// A store that keeps fewer than one in so many records begins its cache again, so that the memory of the others is free.
const EMPTIED_SHARE: u64 = 64;
/// After a change of the store, the thread waits so often, and so long each time, for readers of the earlier tables.
const READER_RESTS: (u32, Duration) = (20, Duration::from_millis(1));
/// From so many times its size on, a table grows with the root of the time. It has twice its size after the longest usual merge.
const PACED: f64 = 1.4;
const PACE: Duration = Duration::from_secs(30);

/// The open files, and the records in memory.
pub(super) struct Records {
    pub(super) health: Arc<Health>,
    log: Mutex<Log>,
    pub(super) tables: ArcSwap<Tables>,
    pub(super) store: Store,
    pub(super) cache: Arc<Cache>,
    pub(super) sizes: Sizes,
    /// The bytes in the log that are also in the active table.
    pub(super) logged: AtomicU64,
    /// With so many of them, the table is full. It follows the size of the store.
    logged_max: AtomicU64,
    /// The time since which the active table grows at a pace.
    paced_since: Mutex<Option<Instant>>,
    /// The records that were written since the start.
    pub(super) changed: AtomicU64,
    /// Writers share it. A table begins together with a file of the log, while no writer holds this.
    turn: RwLock<()>,
    /// Held by the thread that changes the store. Contains the snapshot before the present one. Otherwise its last
    /// reader would remove the files of merged tables, which takes long.
    pub(super) flushing: Mutex<Arc<Snapshot>>,
    /// Held by the thread that syncs the log.
    syncing: Mutex<()>,
    /// The keys of a sealed directory.
    seal: Option<Arc<Seal>>,
}

impl Records {
    /// Opens log and store in `dir`, and creates them if there are none.
    ///
    /// # Errors
    /// [`Error::Damaged`] if they have lost data.
    pub(super) fn open(
        dir: &Path,
        mark: &mut Mark,
        (health, cache): (&Arc<Health>, &Arc<Cache>),
        seal: Option<&Arc<Seal>>,
        sizes: Sizes,
    ) -> Result<Self, Error> {
        cache.clear();
        let (store, stored) = Store::open(dir, mark, seal, sizes.blocks)?;
        let mut active = Arc::new(MemoryEngine::new());
        let (mut last, mut logged, mut is_foreign, mut has_room) = (stored, 0, false, true);
        let take = &mut |writes: &[u8]| {
            (last, logged) = (last + 1, logged + writes.len() as u64);
            match seal.map(|seal| seal.batches.open_random(writes)) {
                None => tables::store(&active, writes),
                Some(Some(writes)) => tables::store(&active, &writes),
                Some(None) => is_foreign = true,
            }
            // A process with more memory may have written this log. On a full disk, its records stay in memory.
            if active.used() >= 2 * sizes.table && has_room && !is_foreign {
                has_room = store
                    .change(|| store.take(&active, last, &AtomicBool::new(false), &mut |_, _| ()))
                    .is_ok();
                if has_room {
                    active = Arc::new(MemoryEngine::new());
                }
            }
        };
        let known = Known {
            stored,
            floor: mark.floor(),
            synced: mark.last_synced(),
            is_after_power_loss: !mark.is_of_this_boot(),
        };
        let folder = dir.join(if seal.is_some() { SEALED_LOG } else { LOG });
        let mut log = Log::open(&folder, known, take)?;
        if is_foreign {
            let detail = "a batch belongs to another directory, or was changed".to_owned();
            return Err(Error::Damaged { place: folder.display().to_string(), detail });
        }
        mark.resume(log.last());
        // From now on, batches are missing only after another power failure.
        // Without room for this mark, the node still reads.
        if let Err(error) = mark.reached(log.last()) {
            log.fail(error);
        }
        let merges = Merges { tree: &store.tree, space: &health.space, sizes };
        merges.keep_room();
        let logged_max = AtomicU64::new(merges.levels().log_bytes());
        let stored = store.snapshot();
        Ok(Self {
            health: Arc::clone(health),
            log: Mutex::new(log),
            tables: ArcSwap::from_pointee(Tables { active, frozen: None, stored: Arc::clone(&stored) }),
            store,
            cache: Arc::clone(cache),
            sizes,
            logged: AtomicU64::new(logged),
            logged_max,
            paced_since: Mutex::default(),
            changed: AtomicU64::new(0),
            turn: RwLock::default(),
            flushing: Mutex::new(stored),
            syncing: Mutex::default(),
            seal: seal.cloned(),
        })
    }

    /// Applies a batch. Returns its number.
    pub(super) fn apply(&self, writes: &[Write<'_>]) -> Result<u64, Error> {
        let mut batch = Batch::of(writes, self.seal.as_deref());
        let _turn = lock_shared(&self.turn);
        let mut log = lock_unless_crowded(&self.log).ok_or_else(|| self.health.overloaded())?;
        let number = self.health.accesses.run(|| log.append(&mut batch))?;
        drop(log);
        self.health.space.wrote(batch.writes().len() as u64);
        self.logged.fetch_add(batch.writes().len() as u64, Ordering::Relaxed);
        self.changed.fetch_add(writes.len() as u64, Ordering::Relaxed);
        tables::store(&self.tables.load().active, batch.writes());
        Ok(number)
    }

    /// Reads one record, as [`crate::Engine::read`] does.
    pub(super) fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        let tables = self.tables.load();
        if tables.read(at, with) || self.cache.read(at, with) {
            return Ok(());
        }
        let key = store_key(at);
        let stored = self
            .health
            .accesses
            .run(|| patiently(|| tables.stored.get(&key)))
            .map_err(|error| self.health.failure(error))?;
        let Some(bytes) = stored else {
            with(None);
            return Ok(());
        };
        let record = unseal(&bytes).ok_or_else(|| {
            let (bucket, position) = (at.bucket.0, at.position.0);
            self.health.damaged(&format!(
                "a record of bucket {bucket} at position {position:016x} has a wrong checksum"
            ))
        })?;
        self.remember(&tables, at, record);
        with(Some(record));
        Ok(())
    }

    /// As [`crate::Engine::prefetch`].
    pub(super) fn prefetch(&self, bucket: BucketId, positions: &[Position]) {
        self.tables.load().active.prefetch(bucket, positions);
        self.cache.prefetch(bucket, positions);
    }

    /// Keeps a copy of a record of the store, which was read while the tables were `tables`.
    ///
    /// If they have changed, the store may have taken over a newer record.
    pub(super) fn remember(&self, tables: &Arc<Tables>, at: RecordKey<'_>, record: &[u8]) {
        if let Some(_turn) = self.turn.try_read()
            && Arc::ptr_eq(tables, &self.tables.load())
        {
            self.cache.set(at, Some(record));
        }
    }

    /// Syncs all batches applied before the call. Then calls `done` with the number of the last one.
    pub(super) fn sync(&self, done: impl FnOnce(u64) -> Result<(), Error>) -> Result<(), Error> {
        // Another sync may still write batches that this one no longer sees.
        let _only = self.syncing.lock();
        self.health.change(|| {
            let (last, files) = lock(&self.log).take_unsynced()?;
            files.iter().try_for_each(|file| file.sync_data()).map_err(|error| self.health.io(&error))?;
            done(last)
        })
    }

    /// The number of the last batch.
    pub(super) fn last(&self) -> u64 {
        lock(&self.log).last()
    }

    /// Whether it is time for the store to take over the active table.
    pub(super) fn is_full(&self) -> bool {
        self.has_grown_to(1.0)
    }

    /// Whether writers must wait, because the active table is too large and the store is still busy with earlier ones.
    ///
    /// A full table may grow ever more slowly toward twice its size. So a long merge slows all writers, and stops none for long.
    pub(super) fn is_behind(&self) -> bool {
        self.has_grown_to(PACED) && {
            let waited = self.paced_since.lock().get_or_insert_with(Instant::now).elapsed();
            let part = waited.div_duration_f64(PACE).min(1.0).sqrt();
            self.has_grown_to(PACED + (2.0 - PACED) * part)
        }
    }

    /// Whether the active table or its part of the log has so many times its usual size.
    fn has_grown_to(&self, times: f64) -> bool {
        let exceeds = |bytes: u64, usual: u64| bytes as f64 >= times * usual as f64;
        exceeds(self.tables.load().active.used(), self.sizes.table)
            || exceeds(self.logged.load(Ordering::Relaxed), self.logged_max.load(Ordering::Relaxed))
    }

    /// Begins a table and a file of the log. Returns the number of the last batch before them, the table before, and the number
    /// of the file.
    fn begin_table(&self) -> Result<(u64, Arc<MemoryEngine>, u64), Error> {
        loop {
            let file = Log::next_file(&self.log)?;
            let _alone = self.turn.write();
            let mut log = self.log.lock();
            let Some(first) = log.begin(file) else { continue };
            self.logged.store(0, Ordering::Relaxed);
            let before = self.tables.load();
            let (frozen, stored) = (Arc::clone(&before.active), Arc::clone(&before.stored));
            let active = Arc::new(MemoryEngine::new());
            self.tables.store(Arc::new(Tables { active, frozen: Some(Arc::clone(&frozen)), stored }));
            *self.paced_since.lock() = None;
            return Ok((log.last(), frozen, first));
        }
    }

    /// Replaces the frozen table, and the snapshot by a new one. Returns the earlier snapshot.
    fn refresh(&self, frozen: Option<Arc<MemoryEngine>>) -> Arc<Snapshot> {
        let before = self.tables.load_full();
        let (active, stored) = (Arc::clone(&before.active), self.store.snapshot());
        self.tables.store(Arc::new(Tables { active, frozen, stored }));
        Arc::clone(&before.stored)
    }

    /// Takes a new snapshot, so that the store can remove the files of merged tables.
    pub(super) fn release_merged(&self) {
        let mut before = self.flushing.lock();
        *before = self.refresh(self.tables.load().frozen.clone());
        // A list that cannot be removed only takes space, and the next call tries again.
        let _ = self.store.forget_merged();
    }

    /// The bytes of log and store, and the number of records in the store with overwritten and removed ones.
    pub(super) fn size(&self) -> (u64, u64) {
        let (stored, records) = self.store.size();
        (stored + self.logged.load(Ordering::Relaxed), records)
    }

    /// Gives back the space of all overwritten and removed records, if the disk has room for a copy of the others.
    pub(super) fn compact(&self, is_over: &AtomicBool) -> Result<(), Error> {
        self.flush_if_room(is_over)?;
        if is_over.load(Ordering::Relaxed) {
            return Ok(());
        }
        let before = self.store.size().1;
        self.merge(|merges| merges.all())?;
        if self.store.size().1 < before / EMPTIED_SHARE {
            // Readers add copies only during a turn, and a flush only under this lock.
            let (_no_flush, _alone) = (self.flushing.lock(), self.turn.write());
            self.cache.clear();
        }
        Ok(())
    }

    /// Changes the tables of the store, and removes the files of merged ones.
    pub(super) fn merge<R>(
        &self,
        merge: impl FnOnce(&Merges<'_>) -> lsm_tree::Result<R>,
    ) -> Result<R, Error> {
        let mut before = self.flushing.lock();
        let merged = self.store.change(|| Ok(merge(&self.merges())?));
        let frozen = self.tables.load().frozen.clone();
        self.publish(&mut before, frozen);
        self.health.space.take_back();
        merged.map_err(|error| self.health.failure(error))
    }

    /// As [`Self::flush`], unless the log is empty, or the disk has no room for the table.
    pub(super) fn flush_if_room(&self, is_over: &AtomicBool) -> Result<(), Error> {
        let fits = self.tables.load().active.used() <= self.merges().room();
        if fits && self.logged.load(Ordering::Relaxed) > 0 { self.flush(is_over) } else { Ok(()) }
    }

    /// Moves all records of the active table to the store, and runs the merges that cannot wait. Stops early if `is_over`.
    pub(super) fn flush(&self, is_over: &AtomicBool) -> Result<(), Error> {
        let goes_on = || !is_over.load(Ordering::Relaxed);
        while goes_on() && self.merge(|merges| Ok(merges.is_behind() && merges.next()?))? {}
        self.move_table(is_over)?;
        if goes_on() {
            self.merge(|merges| merges.next())?;
        }
        Ok(())
    }

    /// Moves all records of the active table to the store, and removes their files of the log.
    pub(super) fn move_table(&self, is_over: &AtomicBool) -> Result<(), Error> {
        let mut before = self.flushing.lock();
        if self.tables.load().frozen.is_some() {
            return Err(Error::Stopped("an earlier table could not be moved to the store".to_owned()));
        }
        let (last, frozen, first) = self.begin_table()?;
        self.health.space.lend(frozen.used());
        let seen = &mut |at: RecordKey<'_>, record: Option<&[u8]>| {
            if !Mutant::ServeReplaced.is_planted() {
                self.cache.set(at, record);
            }
        };
        let taken = self.store.change(|| self.store.take(&frozen, last, is_over, seen));
        let mut removed = Ok(());
        if matches!(taken, Ok(true)) {
            self.publish(&mut before, None);
            removed = Log::remove_before(&self.log, first);
        }
        self.health.space.take_back();
        taken.map_err(|error| self.health.failure(error)).and(removed)
    }

    /// Lets readers see the present tables of the store. Removes the files of merged ones, unless a reader needs them for long.
    fn publish(&self, before: &mut Arc<Snapshot>, frozen: Option<Arc<MemoryEngine>>) {
        *before = self.refresh(frozen);
        let _ = self.store.forget_merged();
        for _ in 0..READER_RESTS.0 {
            if Arc::strong_count(before) == 1 {
                *before = Arc::clone(&self.tables.load().stored);
                break;
            }
            std::thread::sleep(READER_RESTS.1);
        }
        self.merges().keep_room();
        self.logged_max.store(self.merges().levels().log_bytes(), Ordering::Relaxed);
    }

    fn merges(&self) -> Merges<'_> {
        Merges { tree: &self.store.tree, space: &self.health.space, sizes: self.sizes }
    }
}

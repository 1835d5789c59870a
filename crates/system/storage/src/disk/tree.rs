//! The LSM tree: two memtables, the record cache, and the tables on disk. A read looks into them in this order.
//!
//! Writes go to the active memtable. A full one is frozen, and a flush writes it to a new run of tables. The tree knows nothing
//! of the WAL, except for the marker that each flush stores with its tables.
//!
//! Invariant: readers and inserts never wait for a flush or a compaction. Those publish a new [`View`] when they are durable.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use slipring_model::{BucketId, Position};
use smallvec::SmallVec;

use super::cache::Cache;
use super::health::Health;
use super::memtable::Memtable;
use super::record::{store_key, unseal};
use super::sealed::read_value;
use super::sizes::Sizes;
use super::store::Store;
use super::version::Version;
use crate::open_files::patiently;
use crate::seal::Seal;
use crate::{Error, RecordKey, Write};
pub(super) use writer::TreeWriter;
use writer::WriterState;

mod writer;

/// From this multiple of its size on, a memtable grows with the root of the time, up to twice its size after [`THROTTLE_TIME`].
const THROTTLED_FROM: f64 = 1.4;
const THROTTLE_TIME: Duration = Duration::from_secs(30);
/// Large values gain nothing from a large memtable, so this many bytes of them trigger a flush.
const LARGE_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Small writes reach this limit before any limit of bytes. It keeps the replay after a crash short.
const REPLAY_STEPS_MAX: u64 = 1_000_000;
/// The steps for reading a Raft entry and applying it, without those for its writes.
const ENTRY_REPLAY_STEPS: u64 = 6;

/// The records of the disk engine.
pub(super) struct Tree {
    pub(super) health: Arc<Health>,
    pub(super) view: ArcSwap<View>,
    pub(super) cache: Arc<Cache>,
    pub(super) sizes: Sizes,
    /// The keys of a sealed directory.
    pub(super) seal: Option<Arc<Seal>>,
    /// Readers share this while they add to the cache. It is held exclusively while the view is replaced.
    cache_gate: RwLock<()>,
    /// The limits of the active memtable. They follow the size of the store and the free space.
    memory_bytes_max: AtomicU64,
    replay_bytes_max: AtomicU64,
    is_flush_requested: AtomicBool,
    throttled_since: Mutex<Option<Instant>>,
    /// The number of writes since the tree was opened.
    writes: AtomicU64,
    writer: Mutex<WriterState>,
}

/// Everything that a read needs.
#[derive(Clone)]
pub(super) struct View {
    pub(super) active: Arc<Memtable>,
    pub(super) frozen: Option<Arc<Memtable>>,
    pub(super) version: Arc<Version>,
}

/// The memtables of a tree that is closed, for the tree that replaces it.
#[derive(Clone)]
pub(super) struct Memtables {
    active: Arc<Memtable>,
    frozen: Option<Arc<Memtable>>,
}

impl View {
    /// The newest first.
    pub(super) fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        [&self.active].into_iter().chain(&self.frozen)
    }
}

impl Tree {
    /// Opens the tree in `dir`, or creates it. Also returns the marker of the last flush, which is empty before the first.
    ///
    /// # Errors
    /// [`Error::Damaged`] if a file is corrupt or missing.
    pub(super) fn open(
        dir: &Path,
        health: &Arc<Health>,
        cache: &Arc<Cache>,
        seal: Option<&Arc<Seal>>,
        sizes: Sizes,
    ) -> Result<(Self, Vec<u8>), Error> {
        cache.clear();
        let store = Store::open(dir, sizes.block_cache)?;
        let version = Arc::clone(&store.version);
        let marker = version.flush_marker.clone();
        let tree = Self {
            health: Arc::clone(health),
            view: ArcSwap::from_pointee(View { active: Arc::default(), frozen: None, version }),
            cache: Arc::clone(cache),
            sizes,
            seal: seal.cloned(),
            cache_gate: RwLock::default(),
            memory_bytes_max: AtomicU64::default(),
            replay_bytes_max: AtomicU64::default(),
            is_flush_requested: AtomicBool::default(),
            throttled_since: Mutex::default(),
            writes: AtomicU64::default(),
            writer: Mutex::new(WriterState::new(store)),
        };
        tree.writer().update_limits();
        Ok((tree, marker))
    }

    /// The right to flush and to compact. Waits for the step in progress.
    pub(super) fn writer(&self) -> TreeWriter<'_> {
        TreeWriter::new(self)
    }

    /// Applies writes to the active memtable. Must not run during [`TreeWriter::freeze`].
    pub(super) fn insert(&self, writes: &[Write<'_>]) {
        self.writes.fetch_add(writes.len() as u64, Ordering::Relaxed);
        self.view.load().active.insert(writes);
    }

    /// Counts bytes of the WAL that no insert stands for.
    pub(super) fn count_logged(&self, bytes: u64) {
        self.view.load().active.count_logged(bytes);
    }

    /// Counts the work of applying Raft entries again. Their shard decodes and counts each change before the insert.
    pub(super) fn count_replay(&self, entries: u64, changes: u64) {
        self.view
            .load()
            .active
            .replay_steps
            .fetch_add(entries * ENTRY_REPLAY_STEPS + changes, Ordering::Relaxed);
    }

    /// During a replay: flushes a memtable of twice its size, because a process with more memory may have written the WAL.
    pub(super) fn spill(&self, marker: &mut dyn FnMut() -> Result<Vec<u8>, Error>) {
        if self.view.load().active.memory_bytes() >= 2 * self.sizes.memtable {
            self.writer().spill(marker);
        }
    }

    pub(super) fn memtables(&self) -> Memtables {
        let view = self.view.load();
        Memtables { active: Arc::clone(&view.active), frozen: view.frozen.clone() }
    }

    /// Makes the records of `memtables` the active memtable of a tree that has no other user yet. Can be repeated.
    pub(super) fn restore(&self, memtables: &Memtables) {
        if let Some(frozen) = &memtables.frozen {
            frozen.insert_all(&memtables.active);
        }
        self.writer().replace_active(Arc::clone(memtables.frozen.as_ref().unwrap_or(&memtables.active)));
    }

    /// Reads one record, as [`crate::Engine::read`] does.
    pub(super) fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        let view = self.view.load();
        if view.memtables().any(|memtable| memtable.read(at, with)) || self.cache.read(at, with) {
            return Ok(());
        }
        if view.version.runs.is_empty() {
            with(None);
            return Ok(());
        }
        let key = store_key(at);
        let read = || patiently(|| read_value(&view.version, self.seal.as_deref(), &key));
        let Some(value) = self.health.accesses.run(read).map_err(|error| self.health.failure(&error))? else {
            with(None);
            return Ok(());
        };
        let record = unseal(&value).ok_or_else(|| {
            self.health.damaged(&format!(
                "a record of bucket {} at position {:016x} has a wrong checksum",
                at.bucket.0, at.position.0
            ))
        })?;
        self.fill_cache(&view, at, record);
        with(Some(record));
        Ok(())
    }

    /// As [`crate::Engine::prefetch`].
    pub(super) fn prefetch(&self, bucket: BucketId, positions: &[Position]) {
        let mut missing = SmallVec::from(positions);
        for memtable in self.view.load().memtables() {
            memtable.prefetch(bucket, &mut missing);
        }
        self.cache.prefetch(bucket, &missing);
    }

    /// Caches a record that was read from the tables of `view`. If the view has changed, a flush may have replaced the record.
    pub(super) fn fill_cache(&self, view: &Arc<View>, at: RecordKey<'_>, record: &[u8]) {
        if let Some(_gate) = self.cache_gate.try_read()
            && Arc::ptr_eq(view, &self.view.load())
        {
            self.cache.set(at, Some(record));
        }
    }

    pub(super) fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// About the bytes of the tables, and of the WAL for the active memtable.
    pub(super) fn disk_bytes(&self) -> u64 {
        let view = self.view.load();
        view.version.disk_bytes() + view.active.replay_bytes()
    }

    /// Whether anything was inserted or logged since the last freeze.
    pub(super) fn is_dirty(&self) -> bool {
        self.view.load().active.replay_bytes() > 0
    }

    /// Makes the active memtable count as full.
    pub(super) fn request_flush(&self) {
        self.is_flush_requested.store(true, Ordering::Relaxed);
    }

    /// Whether a flush is due.
    pub(super) fn is_full(&self) -> bool {
        let active = &self.view.load().active;
        self.fill_ratio(active) >= 1.0
            || active.large_bytes() >= LARGE_BYTES_MAX
            || self.is_flush_requested.load(Ordering::Relaxed)
    }

    /// Whether writers must wait for flushes and compactions.
    ///
    /// A full memtable may grow ever more slowly toward twice its size. So a slow disk slows all writers, and stops none for long.
    pub(super) fn is_behind(&self) -> bool {
        let ratio = self.fill_ratio(&self.view.load().active);
        if ratio < THROTTLED_FROM {
            return false;
        }
        let waited = self.throttled_since.lock().get_or_insert_with(Instant::now).elapsed();
        ratio
            >= THROTTLED_FROM
                + (2.0 - THROTTLED_FROM) * waited.div_duration_f64(THROTTLE_TIME).min(1.0).sqrt()
    }

    /// Whether the active memtable is within its share of the memory, whatever the disk allows.
    pub(super) fn has_memory(&self) -> bool {
        self.view.load().active.memory_bytes() < 2 * self.sizes.memtable
    }

    fn fill_ratio(&self, memtable: &Memtable) -> f64 {
        let memory = memtable.flush_bytes() as f64 / self.memory_bytes_max.load(Ordering::Relaxed) as f64;
        let replay = memtable.replay_bytes() as f64 / self.replay_bytes_max.load(Ordering::Relaxed) as f64;
        let steps = memtable.replay_steps.load(Ordering::Relaxed) as f64 / REPLAY_STEPS_MAX as f64;
        memory.max(replay).max(steps)
    }
}

#[cfg(test)]
mod tests;

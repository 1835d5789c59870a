//! The disk engine: a WAL (`disk/log.rs`) in front of an LSM tree (`disk/tree.rs`).
//!
//! The engine numbers its batches, and keeps the newest number in a mark next to the log. A lower number at the next start
//! proves that the last writes are lost, or everything. Every record carries a checksum.
//!
//! Invariant: after a failure of the store or of a sync, the engine acknowledges nothing until it has opened all files
//! again. It does so in the running process only if the cause was a full disk or a lack of files, and is over
//! (`disk/reopen.rs`).

mod accesses;
mod cache;
mod compaction;
mod flusher;
mod health;
mod log;
mod memtable;
mod purge;
mod record;
mod records;
mod reopen;
mod salvage;
mod scan;
mod scheduler;
mod sealed;
mod sizes;
mod sstable;
mod store;
mod tables;
mod tree;
mod values;
mod version;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use slipring_model::{BucketId, Position, Room, Space};
use slipring_tasks::{access_disk, block_in_place, is_crowded};

use crate::ballast::Ballast;
use crate::files::make_directory;
use crate::format::FormatFile;
use crate::machine_memory::memory_of_process;
use crate::mark::{BucketSet, Mark};
use crate::seal::Seal;
use crate::{Engine, Error, RecordKey, Unreadable, Write, old_formats};
use cache::Cache;
use flusher::Flusher;
use health::Health;
use log::Background;
pub use record::{RECORD_BYTES_MAX, record_key, unseal};
pub use records::LOG;
use records::{Records, Unflushed};
pub(crate) use records::{SEALED_LOG, log_folder};
use reopen::Retry;
use scan::Effort;
use sizes::Sizes;
pub use sizes::record_cache_share;
pub use sstable::{VALUES, failure as table_failure};
use store::Store;
pub use store::{LOCK, MANIFEST, RECORDS};
pub use tables::{Tables, write_manifest};

/// The rest of a writer while the store is behind.
const BEHIND_REST: Duration = Duration::from_millis(5);

/// Records on disk.
pub struct DiskEngine {
    dir: PathBuf,
    /// The data directory, if the records belong to one.
    format: Option<FormatFile>,
    /// Absent only while the files are opened again.
    open: ArcSwapOption<Open>,
    /// Present only during that time.
    unflushed: Mutex<Option<Unflushed>>,
    mark: Arc<Mutex<Mark>>,
    torn_tails: u64,
    torn_buckets: BucketSet,
    health: Arc<Health>,
    cache: Arc<Cache>,
    ballast: Option<Ballast>,
    retry: Mutex<Retry>,
    /// The result of the last search for damage. A search reads all tables, and its repair may need many attempts.
    unreadable: Mutex<Option<Unreadable>>,
    /// The keys of a sealed directory.
    seal: Option<Arc<Seal>>,
}

/// The open files, and the threads that work on them.
struct Open {
    records: Arc<Records>,
    flusher: Flusher,
    _background: Background,
}

impl Open {
    fn start(records: Records) -> Result<Self, Error> {
        let records = Arc::new(records);
        let background = Background::start(Arc::clone(&records.log))?;
        let flusher = Flusher::start(Arc::clone(&records))?;
        Ok(Self { records, flusher, _background: background })
    }

    fn flush_if_due(&self) {
        if self.records.log.has_shrunk() {
            self.records.tree.request_flush();
        }
        if self.records.tree.is_full() {
            self.flusher.wake();
        }
    }
}

/// The path of the mark of the records in `dir`.
pub(crate) fn mark_file(dir: &Path, seal: Option<&Seal>) -> PathBuf {
    dir.join(if seal.is_some() { "sealed-mark" } else { "mark" })
}

fn sizes_of(health: &Health) -> Sizes {
    Sizes::of(memory_of_process(), health.space.default_reserve())
}

impl DiskEngine {
    /// Whether `dir` contains a sealed log.
    #[must_use]
    pub fn is_sealed(dir: &Path) -> bool {
        dir.join(SEALED_LOG).is_dir()
    }

    /// Whether `dir` contains records.
    pub(crate) fn is_in(dir: &Path) -> Result<bool, Error> {
        Store::is_in(dir)
    }

    /// Opens the records in `dir`, and creates the files if there are none.
    ///
    /// # Errors
    /// [`Error::Damaged`] if records are lost; [`Error::Io`] and [`Error::Full`] from the system.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        Self::open_beside(dir, None, None)
    }

    /// As [`Self::open`], within the data directory of a node, and with the keys of a sealed directory.
    pub(crate) fn open_beside(
        dir: &Path,
        data_directory: Option<&Path>,
        seal: Option<Arc<Seal>>,
    ) -> Result<Self, Error> {
        if old_formats::has_old_files(dir)? {
            return Err(old_formats::not_migrated(dir));
        }
        make_directory(dir)?;
        let health = Arc::new(Health::of(dir));
        let has_store = Self::is_in(dir)?;
        let mark_path = mark_file(dir, seal.as_deref());
        let mark = match Mark::open(&mark_path) {
            // The mark is synced before the store is created. So if only the store exists, the mark was lost.
            Err(Error::Damaged { .. }) if !has_store => Mark::create(&mark_path)?,
            mark => mark?,
        };
        let cache = Arc::new(Cache::new(sizes_of(&health).cache));
        let mark = Arc::new(Mutex::new(mark));
        let records = Records::open(dir, &mark, &health, &cache, seal.as_ref(), sizes_of(&health), None)?;
        let torn_tails = mark.lock().torn_tails();
        let torn_buckets = mark.lock().torn_buckets();
        let engine = Self {
            dir: dir.to_owned(),
            format: data_directory.map(FormatFile::of),
            open: ArcSwapOption::from_pointee(Open::start(records)?),
            unflushed: Mutex::default(),
            mark,
            torn_tails,
            torn_buckets,
            health,
            cache,
            ballast: data_directory.map(Ballast::of),
            retry: Mutex::default(),
            unreadable: Mutex::default(),
            seal,
        };
        engine.tend_ballast();
        Ok(engine)
    }

    /// Counts a torn tail that may include entries of any bucket.
    pub(crate) fn count_torn_tail(&mut self) -> Result<(), Error> {
        let mut mark = self.mark.lock();
        mark.count_torn_tail_of_all_buckets();
        self.torn_tails = mark.torn_tails();
        self.torn_buckets = mark.torn_buckets();
        mark.save_torn_tails()
    }

    /// Keeps the given number of bytes of the disk free; 0 for a twentieth of the disk, within 16 MiB and 2 GiB.
    pub fn set_reserve(&self, bytes: u64) {
        self.health.space.set_reserve(bytes);
    }

    /// Limits the memory for copies of hot records to the given number of bytes.
    pub fn set_cache(&self, bytes: u64) {
        self.cache.set_limit(bytes);
    }

    /// Moves the newest records from the log to the store now. Otherwise this happens once they fill a table in memory.
    ///
    /// # Errors
    /// Any disk error. After it, the engine refuses writes.
    pub fn flush(&self) -> Result<(), Error> {
        let open = self.opened()?;
        self.health.change(|| open.records.flush(&AtomicBool::new(false)))
    }

    fn tend_ballast(&self) {
        if let Some(ballast) = self.ballast.as_ref().filter(|_| self.health.space.room(0) == Room::Ample) {
            ballast.keep();
        }
    }

    fn opened(&self) -> Result<Arc<Open>, Error> {
        self.open.load_full().ok_or_else(|| match self.health.check() {
            Err(stopped @ Error::Stopped(_)) => stopped,
            _ => Error::Refused {
                place: self.dir.display().to_string(),
                detail: "the records are being opened again".to_owned(),
            },
        })
    }

    fn scan_with(
        &self,
        effort: Effort,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<Option<Position>, Error> {
        let open = self.opened()?;
        if open.records.has_entries(bucket, &range) {
            return self.scan(bucket, range, None, with).map(|()| None);
        }
        access_disk(|| open.records.tree.scan_with(effort, bucket, &range, None, with))
    }

    fn apply_in_turn(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        self.health.check()?;
        let open = self.opened()?;
        self.wait_for_store(&open)?;
        self.health.change(|| open.records.apply(writes))?;
        open.flush_if_due();
        Ok(())
    }

    /// Waits while the store is too far behind. Fails if it has stopped, or if too many threads wait for the disk.
    fn wait_for_store(&self, open: &Open) -> Result<(), Error> {
        loop {
            if is_crowded() {
                return Err(Error::Overloaded { place: self.dir.display().to_string() });
            }
            if !open.records.tree.is_behind() {
                return Ok(());
            }
            self.health.check()?;
            self.health.check_merging()?;
            open.flusher.wake();
            block_in_place(|| std::thread::sleep(BEHIND_REST));
        }
    }
}

impl Engine for DiskEngine {
    fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        // Many threads read at the same time, so they share no counter of references.
        match self.open.load().as_ref() {
            Some(open) => open.records.read(at, with),
            None => self.opened()?.records.read(at, with),
        }
    }

    fn prefetch(&self, bucket: BucketId, positions: &[Position]) {
        if let Some(open) = self.open.load().as_ref() {
            open.records.tree.prefetch(bucket, positions);
        }
    }

    fn apply(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        let bytes = writes.iter().map(|write| write.at.key.len() + write.record.map_or(0, <[u8]>::len));
        self.health.space.spend(bytes.sum::<usize>() as u64, || self.apply_in_turn(writes))
    }

    fn apply_unlogged(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        let open = self.opened()?;
        // The entries of these writes were throttled when they were logged. So only a lack of memory holds them up, and a replay
        // waits neither for a flush nor for room on the disk.
        if !open.records.tree.has_memory() {
            self.wait_for_store(&open)?;
        }
        open.records.log.apply_unlogged(writes, &open.records.tree);
        open.flush_if_due();
        Ok(())
    }

    fn count_replay(&self, entries: usize, changes: usize) {
        if let Some(open) = self.open.load().as_ref() {
            open.records.tree.count_replay(entries as u64, changes as u64);
        }
    }

    fn scan(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<(), Error> {
        access_disk(|| self.opened()?.records.scan(bucket, &range, after, with))
    }

    fn scan_briefly(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<Option<Position>, Error> {
        self.scan_with(Effort::Brief, bucket, range, with)
    }

    fn skim(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<Option<Position>, Error> {
        self.scan_with(Effort::Skim, bucket, range, with)
    }

    fn sync(&self) -> Result<(), Error> {
        self.health.check()?;
        self.opened()?.records.log.sync()
    }

    fn unsynced_bytes(&self) -> u64 {
        self.open.load().as_ref().map_or(0, |open| open.records.log.unsynced_bytes())
    }

    fn sync_marked(&self) -> Result<(), Error> {
        self.sync()?;
        self.opened()?.records.log.move_mark()
    }

    fn make_durable(&self) -> Result<(), Error> {
        self.sync_marked()?;
        let open = self.opened()?;
        // A clean stop must not leave a due or an unfinished flush to the replay.
        let is_flush_due = open.records.tree.is_full() || open.records.tree.view.load().frozen.is_some();
        if open.records.log.has_unlogged() || is_flush_due && self.health.space.has_room(0) {
            self.health.change(|| open.records.flush_memtable(&AtomicBool::new(false)))?;
            open.flusher.wake();
        }
        Ok(())
    }

    fn torn_tails(&self) -> u64 {
        self.torn_tails
    }

    fn last_torn_tail_spares(&self, bucket: BucketId) -> bool {
        !self.torn_buckets.includes(BucketSet::of(bucket))
    }

    fn raise_format(&self, protocol: u8) -> Result<(), Error> {
        self.format.as_ref().map_or(Ok(()), |file| file.raise_for(protocol))
    }

    fn batches(&self) -> Option<u64> {
        let open = self.opened().ok().filter(|_| self.health.check().is_ok())?;
        Some(open.records.log.batches())
    }

    fn room(&self, growth: u64) -> Room {
        self.health.room(|space| space.admit(growth))
    }

    fn room_for_copy(&self, growth: u64) -> Room {
        self.health.room(|space| space.room_for_copy(growth))
    }

    fn space(&self) -> Space {
        Space { room: self.room(0), ..self.health.space.space() }
    }

    fn check_room(&self) -> Result<bool, Error> {
        self.health.space.measure();
        self.tend_ballast();
        self.reopen_where_stopped()
    }

    fn probe(&self) -> bool {
        self.health.accesses.probe()
    }

    fn has_damaged_table(&self) -> bool {
        self.health.has_damage()
    }

    fn find_unreadable(&self) -> Result<Option<Unreadable>, Error> {
        self.find_damage()
    }

    fn drop_unreadable(&self, part: &Unreadable) -> Result<(), Error> {
        self.drop_damage(part)
    }
}

impl Drop for DiskEngine {
    fn drop(&mut self) {
        // At this point no caller can handle a failure, and no acknowledgement depends on this step.
        let _ = self.make_durable();
    }
}

#[cfg(test)]
mod tests;

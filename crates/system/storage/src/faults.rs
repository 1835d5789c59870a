//! Stores on simulated disks that fail on demand, for simulations and for tests of power failures.

mod files;
mod history;

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use redb::{BackendError, StorageBackend};
use slipring_model::{BucketId, Position, Room, Space, planted};

use crate::{Engine, Error, MemoryEngine, RecordKey, Unreadable, Write};
use files::Files;
use history::{Before, History, OwnedKey, Stage};

/// A write, owned.
type OwnedWrite = (OwnedKey, Option<Vec<u8>>);

/// Shorter records are not cells with data, so their damage would not be noticed.
const RECORD_BYTES_WORTH_FLIPPING: usize = 16;

/// An engine that keeps the content of a disk in memory, and loses unsynced writes at a power failure.
///
/// As with a checksummed journal, a batch is on disk completely or not at all, and only after all earlier
/// logged ones. Every crash takes the unlogged batches since the last flush.
#[derive(Clone, Default)]
pub struct FaultyEngine(Arc<FaultyState>);

#[derive(Default)]
struct FaultyState {
    appends: AtomicU64,
    syncs: AtomicU64,
    now: MemoryEngine,
    /// If present, it gets each write too, and answers all reads.
    files: RwLock<Option<Files>>,
    history: Mutex<History>,
    torn_tails: AtomicU64,
    failure: Mutex<Option<Error>>,
    /// Which writes the disk accepts.
    room: Mutex<Room>,
    /// The write that found the disk full. All writes fail until the disk has room and was checked; then this
    /// write is applied.
    cut_short: Mutex<Option<Vec<OwnedWrite>>>,
    /// Records with a flipped bit.
    damaged: Mutex<BTreeSet<OwnedKey>>,
    /// A block of a table that fails all scans, and whether an access has met it.
    unreadable: Mutex<Option<(Unreadable, bool)>>,
    is_hung: AtomicBool,
    /// The writes so far.
    writes: AtomicU64,
}

impl FaultyEngine {
    /// An empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty disk with the real disk engine in an empty folder. The faults stay simulated.
    ///
    /// # Panics
    /// This and all later calls panic if the real disk fails.
    #[must_use]
    pub fn on_files(folder: impl AsRef<Path> + Send + Sync + 'static) -> Self {
        let files = RwLock::new(Some(Files::open(Box::new(folder))));
        Self(Arc::new(FaultyState { files, ..FaultyState::default() }))
    }

    /// The number of batches since the last sync.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.0.history.lock().count(Stage::Logged)
    }

    /// Simulates a power failure: of the batches since the last sync only the first `kept` remain. Returns
    /// the number of lost ones.
    pub fn lose_power(&self, kept: usize) -> usize {
        let lost = self.unsynced().saturating_sub(kept);
        self.lose(Stage::Logged, kept);
        self.0.history.lock().flush();
        lost
    }

    /// Simulates a power failure that also damages the batches of the last sync, unless the mark or a flush has followed it.
    /// Returns the number of those batches.
    pub fn lose_last_sync(&self) -> usize {
        let lost = self.0.history.lock().count(Stage::Synced);
        self.lose(Stage::Synced, 0);
        self.tear_tail();
        lost
    }

    /// Lets the next start find a torn write at the end of the WAL.
    pub fn tear_tail(&self) {
        self.0.torn_tails.fetch_add(1, Ordering::Relaxed);
    }

    fn lose(&self, last: Stage, kept: usize) {
        let restored = self.0.history.lock().lose(last, kept);
        for before in restored {
            self.store(&[Write { at: before.key(), record: before.record.as_deref() }]);
            if before.was_damaged {
                self.0.damaged.lock().insert(before.at);
            } else {
                self.0.damaged.lock().remove(&before.at);
            }
        }
    }

    /// A disk with the same files, in memory. It lacks the unlogged batches.
    #[must_use]
    pub fn copy(&self) -> Self {
        let copy = Self::new();
        for (bucket, position, key, record) in self.records() {
            let at = RecordKey { bucket, position, key: &key };
            copy.store(&[Write { at, record: Some(&record) }]);
        }
        *copy.0.damaged.lock() = self.0.damaged.lock().clone();
        *copy.0.history.lock() = self.0.history.lock().clone();
        copy.0.torn_tails.store(self.torn_tails(), Ordering::Relaxed);
        copy.lose_power(usize::MAX);
        copy
    }

    /// Flips one bit of one record, both chosen by `draw`. Returns `false` if all records are too short.
    pub fn flip_bit(&self, draw: u64) -> bool {
        let mut records = self.records();
        records.retain(|(.., record)| record.len() > RECORD_BYTES_WORTH_FLIPPING);
        let Some(chosen) = (draw as usize).checked_rem(records.len()) else { return false };
        let (bucket, position, key, mut record) = records.swap_remove(chosen);
        let bit = (draw >> 32) as usize % (record.len() * 8);
        if let Some(byte) = record.get_mut(bit / 8) {
            *byte ^= 1 << (bit % 8);
        }
        let at = RecordKey { bucket, position, key: &key };
        self.store(&[Write { at, record: Some(&record) }]);
        self.0.damaged.lock().insert((bucket, position, key));
        true
    }

    /// Makes the records of a range unreadable, as a damaged block of a table does. Does nothing if there is such a range already.
    pub fn damage_table(&self, bucket: BucketId, range: &RangeInclusive<Position>) {
        let mut unreadable = self.0.unreadable.lock();
        if unreadable.is_some() {
            return;
        }
        // Only synced records reach a table.
        self.0.history.lock().flush();
        let keys = self.records().into_iter().map(|(bucket, position, key, _)| (bucket, position, key));
        self.0.damaged.lock().extend(keys.filter(|at| at.0 == bucket && range.contains(&at.1)));
        let places = (bucket, *range.start())..=(bucket, *range.end());
        *unreadable = Some((Unreadable { table: 0, places }, false));
    }

    /// Lets the disk fail its probes. The accesses themselves cannot wait in a simulation.
    pub fn set_hung(&self, is_hung: bool) {
        self.0.is_hung.store(is_hung, Ordering::Relaxed);
    }

    /// The number of batches that were applied.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.0.writes.load(Ordering::Relaxed)
    }

    /// The number of appends to the WAL so far.
    #[must_use]
    pub fn appends(&self) -> u64 {
        self.0.appends.load(Ordering::Relaxed)
    }

    /// The number of syncs of the WAL so far.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.0.syncs.load(Ordering::Relaxed)
    }

    /// Makes every write and sync fail with `error`, until the next call with `None`.
    pub fn fail_with(&self, error: Option<Error>) {
        *self.0.failure.lock() = error;
    }

    /// Sets which writes the disk accepts.
    pub fn set_room(&self, room: Room) {
        *self.0.room.lock() = room;
    }

    /// Simulates a restart of the process: an interrupted write and the unlogged batches are lost.
    pub fn restart(&self) {
        self.lose(Stage::Unlogged, 0);
        // On a disk that fails, the batches stay unsynced.
        let _ = self.sync_marked();
        *self.0.cut_short.lock() = None;
        let mut files = self.0.files.write();
        *files = files.take().map(Files::reopen);
    }

    fn apply_at(&self, stage: Stage, writes: &[Write<'_>]) -> Result<(), Error> {
        let mut batch = Vec::with_capacity(writes.len());
        for write in writes {
            let at = (write.at.bucket, write.at.position, write.at.key.to_vec());
            let mut before = None;
            self.0.now.read(write.at, &mut |record| before = record.map(<[u8]>::to_vec))?;
            let was_damaged = self.0.damaged.lock().remove(&at);
            batch.push(Before { at, record: before, was_damaged });
        }
        let mut history = self.0.history.lock();
        if history.is_flush_due() && self.check().is_ok() {
            history.flush();
        }
        history.push(stage, batch);
        self.0.writes.fetch_add(1, Ordering::Relaxed);
        self.store(writes);
        Ok(())
    }

    fn sync_with(&self, advance: impl FnOnce(&mut History)) -> Result<(), Error> {
        self.check()?;
        self.check_full(&[])?;
        // Planted bug: a disk reports a sync that it did not do.
        if !planted("SyncNothing") {
            advance(&mut self.0.history.lock());
        }
        Ok(())
    }

    fn store(&self, writes: &[Write<'_>]) {
        self.0.now.apply(writes).expect("memory takes every write");
        self.0.files.read().iter().for_each(|files| files.apply(writes));
    }

    /// Calls `read` with the engine that answers reads.
    fn reading<R>(&self, read: impl FnOnce(&dyn Engine) -> R) -> R {
        match &*self.0.files.read() {
            Some(files) => read(&files.engine),
            None => read(&self.0.now),
        }
    }

    /// Fails if the disk is full, or has not been checked since an interrupted write.
    fn check_full(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        let mut cut_short = self.0.cut_short.lock();
        if cut_short.is_some() {
            return Err(Error::NoRoom { place: "the simulated disk".to_owned() });
        }
        let failure = self.0.failure.lock().clone();
        if matches!(failure, Some(Error::Full { .. })) && !writes.is_empty() {
            let own = |write: &Write<'_>| {
                let at = (write.at.bucket, write.at.position, write.at.key.to_vec());
                (at, write.record.map(<[u8]>::to_vec))
            };
            *cut_short = Some(writes.iter().map(own).collect());
        }
        failure.map_or(Ok(()), Err)
    }

    fn check(&self) -> Result<(), Error> {
        self.0.failure.lock().clone().map_or(Ok(()), Err)
    }

    fn records(&self) -> Vec<(BucketId, Position, Vec<u8>, Vec<u8>)> {
        let mut records = Vec::new();
        for bucket in self.0.now.buckets() {
            let all = Position(0)..=Position(u64::MAX);
            let scanned = self.0.now.scan(bucket, all, None, &mut |position, key, record| {
                records.push((bucket, position, key.to_vec(), record.unwrap_or_default().to_vec()));
                true
            });
            scanned.expect("memory can be scanned");
        }
        records
    }

    /// Simulates the check of a record's checksum.
    fn verify(&self, bucket: BucketId, position: Position, key: &[u8]) -> Result<(), Error> {
        let damaged = self.0.damaged.lock();
        let is_damaged = !damaged.is_empty() && damaged.contains(&(bucket, position, key.to_vec()));
        // Planted bug: a node serves a record that fails its checksum.
        if is_damaged && !planted("ServeDamaged") {
            let place = format!("the record of a key of bucket {} at position {}", bucket.0, position.0);
            return Err(Error::Damaged { place, detail: "its checksum does not match".to_owned() });
        }
        Ok(())
    }
}

impl Engine for FaultyEngine {
    fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        self.verify(at.bucket, at.position, at.key)?;
        self.reading(|engine| engine.read(at, with))
    }

    fn apply(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        self.check_full(writes)?;
        self.0.appends.fetch_add(1, Ordering::Relaxed);
        self.apply_at(Stage::Logged, writes)
    }

    fn apply_unlogged(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        self.apply_at(Stage::Unlogged, writes)
    }

    fn scan(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<(), Error> {
        if let Some((part, is_met)) = &mut *self.0.unreadable.lock()
            && part
                .within(bucket)
                .is_some_and(|part| part.start() <= range.end() && range.start() <= part.end())
        {
            *is_met = true;
            return Err(Error::Damaged {
                place: "a simulated table".to_owned(),
                detail: "a block is unreadable".to_owned(),
            });
        }
        self.reading(|engine| {
            engine.scan(bucket, range, after, &mut |position, key, record| {
                with(position, key, record.filter(|_| self.verify(bucket, position, key).is_ok()))
            })
        })
    }

    fn sync(&self) -> Result<(), Error> {
        self.0.syncs.fetch_add(1, Ordering::Relaxed);
        self.sync_with(|history| history.sync(Stage::Synced))
    }

    fn sync_marked(&self) -> Result<(), Error> {
        self.0.syncs.fetch_add(1, Ordering::Relaxed);
        self.sync_with(|history| history.sync(Stage::Marked))
    }

    fn make_durable(&self) -> Result<(), Error> {
        self.sync_with(History::flush)
    }

    fn torn_tails(&self) -> u64 {
        self.0.torn_tails.load(Ordering::Relaxed)
    }

    fn probe(&self) -> bool {
        !self.0.is_hung.load(Ordering::Relaxed)
    }

    fn has_damaged_table(&self) -> bool {
        self.0.unreadable.lock().as_ref().is_some_and(|(_, is_met)| *is_met)
    }

    fn find_unreadable(&self) -> Result<Option<Unreadable>, Error> {
        Ok(self.0.unreadable.lock().as_ref().map(|(part, _)| part.clone()))
    }

    fn drop_unreadable(&self, part: &Unreadable) -> Result<(), Error> {
        self.make_durable()?;
        let is_lost = |at: &OwnedKey| part.places.contains(&(at.0, at.1));
        let lost: Vec<OwnedKey> = self.0.damaged.lock().extract_if(.., is_lost).collect();
        for (bucket, position, key) in &lost {
            self.store(&[Write {
                at: RecordKey { bucket: *bucket, position: *position, key },
                record: None,
            }]);
        }
        *self.0.unreadable.lock() = None;
        Ok(())
    }

    fn batches(&self) -> Option<u64> {
        self.0.cut_short.lock().is_none().then_some(0)
    }

    fn room(&self, _growth: u64) -> Room {
        if self.0.cut_short.lock().is_some() {
            return Room::Spent;
        }
        match self.0.failure.lock().as_ref() {
            Some(Error::Full { .. }) => Room::Spent,
            _ => *self.0.room.lock(),
        }
    }

    fn space(&self) -> Space {
        Space { room: self.room(0), ..Space::default() }
    }

    fn check_room(&self) -> Result<bool, Error> {
        if self.check().is_err() {
            return Ok(false);
        }
        let Some(writes) = self.0.cut_short.lock().take() else { return Ok(false) };
        let whole: Vec<Write<'_>> = writes
            .iter()
            .map(|((bucket, position, key), record)| Write {
                at: RecordKey { bucket: *bucket, position: *position, key },
                record: record.as_deref(),
            })
            .collect();
        self.apply(&whole)?;
        Ok(true)
    }
}

/// A file that records which of its bytes were synced.
#[derive(Clone, Debug, Default)]
pub struct FaultyFile(Arc<Mutex<FileState>>);

#[derive(Debug, Default)]
struct FileState {
    written: Vec<u8>,
    synced: Vec<u8>,
    /// The changes of the file since the last sync, in order.
    unsynced: Vec<Change>,
}

#[derive(Debug)]
enum Change {
    Resize(usize),
    Write(usize, Vec<u8>),
}

impl FaultyFile {
    /// An empty file.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The file after the death of the process: all written bytes.
    #[must_use]
    pub fn after_death(&self) -> Self {
        Self::of(self.0.lock().written.clone())
    }

    /// The file after a power failure: only synced bytes.
    #[must_use]
    pub fn after_power_loss(&self) -> Self {
        self.after_power_loss_keeping(|_, _| 0)
    }

    /// The file after a power failure that spared some unsynced writes. `keep` gets the number and the bytes
    /// of each one, and returns how many of its bytes remain.
    #[must_use]
    pub fn after_power_loss_keeping(&self, mut keep: impl FnMut(usize, usize) -> usize) -> Self {
        let state = self.0.lock();
        let mut bytes = state.synced.clone();
        // Like on a real disk, an extended file reads as zeros if only its new length was written.
        bytes.resize(bytes.len().max(state.written.len()), 0);
        let mut kept_any = false;
        let writes = state.unsynced.iter().filter_map(|change| match change {
            Change::Write(start, data) => Some((*start, data)),
            Change::Resize(_) => None,
        });
        for (number, (start, data)) in writes.enumerate() {
            let kept = data.get(..keep(number, data.len()).min(data.len())).unwrap_or_default();
            kept_any |= !kept.is_empty();
            if let Some(target) = bytes.get_mut(start..start + kept.len()) {
                target.copy_from_slice(kept);
            }
        }
        if !kept_any {
            bytes.clone_from(&state.synced);
        }
        Self::of(bytes)
    }

    /// The number of writes since the last sync.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.0.lock().unsynced.iter().filter(|change| matches!(change, Change::Write(..))).count()
    }

    fn of(bytes: Vec<u8>) -> Self {
        Self(Arc::new(Mutex::new(FileState { written: bytes.clone(), synced: bytes, unsynced: Vec::new() })))
    }
}

impl StorageBackend for FaultyFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().written.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let state = self.0.lock();
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let bytes = start.checked_add(out.len()).and_then(|end| state.written.get(start..end));
        out.copy_from_slice(bytes.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let length = usize::try_from(len).map_err(io::Error::other)?;
        let mut state = self.0.lock();
        state.written.resize(length, 0);
        state.unsynced.push(Change::Resize(length));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut state = self.0.lock();
        for change in std::mem::take(&mut state.unsynced) {
            match change {
                Change::Resize(length) => state.synced.resize(length, 0),
                Change::Write(start, data) => {
                    let target = state.synced.get_mut(start..start + data.len());
                    target.expect("writes lie inside the file").copy_from_slice(&data);
                }
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut state = self.0.lock();
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let target = start.checked_add(data.len()).and_then(|end| state.written.get_mut(start..end));
        target.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?.copy_from_slice(data);
        state.unsynced.push(Change::Write(start, data.to_vec()));
        Ok(())
    }
}

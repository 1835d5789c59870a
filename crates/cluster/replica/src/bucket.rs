//! One bucket on this node: its engine, and for each partition the lock under which cells change.
//!
//! Requests on one partition run one at a time under a short lock. No task holds this lock while it waits.

pub mod changes;
mod name;
mod quorum;
mod records;
mod shard;
pub mod transaction;
mod write_set;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use slipring_clients::ClientMemory;
use slipring_model::{
    Actor, BucketId, BucketName, BucketSpec, Error, ErrorKind, PartitionId, Position, record_name,
};
use slipring_replication::PageEntry;
use slipring_service::keyspace::Intent;
use slipring_service::{Bundle, Cell, Cells, Context, InvalidCell, Rules, with_cell};
use slipring_storage::{Engine, PackCache, PackLookup, PackedEngine, RecordKey, hint_all};
use slipring_tasks::{DiskSeries, lock, lock_unless_crowded};

use crate::failure::{damaged, is_damage, stored, too_late};

pub use quorum::clear::{Clearing, Page};
pub use quorum::dead_cells;
use quorum::dead_cells::{Found, Headers};
use quorum::eviction::Evictor;
pub use quorum::moves::{Refusal, Wiped};
pub use quorum::notes::{Notes, Taken};
pub use quorum::summary::Compared;
use quorum::tombstones::Tombstones;
pub use quorum::upkeep::{DropTimes, Dropped};
pub use quorum::writer::Writer;
pub use records::capture::{Capture, DirtySet, PAUSE_MAX, switching};
use records::execution::is_overwrite;
pub use records::execution::{CellAddress, Executed, StampClock};
use records::expiries::Expiries;
use records::indexes;
pub use records::indexes::first_of;
pub use records::inspect::Outline;
use records::large::LargeRecords;
use records::live::Live;
pub use records::load::keys_of;
use records::partition::{Edit, Merged, Partition, decode, not_a_cell};
pub use records::room::Purpose;
use records::scan::PieceSize;
pub use shard::ShardPage;
pub use shard::proposal::{Allowance, EvictableKey, KeySample, Proposal, Proposed, TtlChange};
pub use shard::splices::{Fetching, SplicedRecord};
pub use shard::torn::UnfinishedFetch;
pub use shard::uncommitted::Uncommitted;
use write_set::WriteSet;

/// The number of damaged keys that a bucket remembers. The scrub finds the rest again.
const DAMAGED_KEYS_MAX: usize = 100_000;

/// A bucket and its partitions.
pub struct Bucket {
    /// Its id.
    pub id: BucketId,
    /// Its name.
    pub name: name::CurrentName,
    /// The settings at the time when the bucket was opened. The layout has the current number of copies and memory.
    pub spec: BucketSpec,
    /// The engine that stores its records.
    pub engine: Arc<dyn Engine>,
    /// The records that this node has changed, if the bucket is global.
    pub written: Option<Arc<Notes>>,
    /// The cells in which a value has lost, if the bucket has a conflict journal.
    pub conflicts: Option<Arc<Notes>>,
    /// The keys whose header may disagree with their members.
    pub doubted: Arc<Notes>,
    /// The keys of a service other than `kv` in which a cell has expired, perhaps the last one.
    pub expiring: Arc<Notes>,
    /// Its changes and its fence, while it is being converted.
    pub capture: Arc<Capture>,
    /// `engine` with its own type. Absent in a strong bucket, whose collections are pages.
    packed: Option<Arc<PackedEngine>>,
    bits: u8,
    partitions: Box<[Mutex<Partition>]>,
    /// Usually 0, which spares a read the lock of its partition.
    closed_partitions: AtomicUsize,
    /// The numbers of keys with a value. Expired values count until the node removes them.
    live: Live,
    /// Whether `live` includes the keys that existed when the bucket was opened.
    is_counted: Arc<AtomicBool>,
    /// Keys with a damaged record.
    damaged: Arc<Mutex<BTreeSet<(Position, Bytes)>>>,
    /// Counts damage, failed writes and doubts.
    troubles: Arc<AtomicU64>,
    orders: Arc<indexes::Usage>,
    summaries: Arc<indexes::Usage>,
    /// The pool in which its running requests count. Absent until a node serves the bucket.
    execution: OnceLock<ClientMemory>,
    /// The rules of its service. Absent until a node with that service serves the bucket.
    rules: OnceLock<&'static dyn Rules>,
    large: Arc<LargeRecords>,
    /// Present if the bucket evicts keys.
    evictor: Option<Arc<Evictor>>,
    /// Whether a cache has removed a record that it had accepted.
    has_forgotten: Arc<AtomicBool>,
    /// The protocol version of every node that may ever get its cells.
    cell_level: Arc<AtomicU8>,
}

/// A locked partition that has admitted a request.
pub(crate) struct Locked<'l> {
    partition: &'l mut Partition,
    /// Collects the change. Without it, the change goes to the engine at once.
    batch: Option<&'l mut WriteSet>,
}

impl Bucket {
    /// Opens the bucket on `engine`. Keys that the engine already stores are counted later.
    pub fn open(
        id: BucketId,
        name: BucketName,
        spec: BucketSpec,
        engine: Arc<dyn Engine>,
        bits: u8,
    ) -> Result<Self, Error> {
        let (is_latest, keeps_tombstones) = (!spec.keeps_siblings(), spec.keeps_tombstones());
        // Two clusters would fold different sums, and only one of their registers could win.
        let may_fold = is_latest && !spec.is_global();
        let (written, conflicts) =
            (spec.is_global().then(Arc::default), (is_latest && keeps_tombstones).then(Arc::default));
        let empty = Partition::default();
        let partition = |_| {
            Mutex::new(Partition {
                expiries: Expiries::new(bits),
                floors: Arc::clone(&empty.floors),
                retired: Arc::clone(&empty.retired),
                tombstones: Tombstones::new(bits),
                may_fold,
                keeps_tombstones,
                is_global: spec.is_global(),
                is_sloppy: spec.is_sloppy(),
                ..Partition::default()
            })
        };
        let partitions = (0..1_u32 << bits).map(partition).collect();
        let (live, damaged, is_counted) = (Live::new(), Arc::default(), Arc::new(AtomicBool::new(true)));
        let large = Arc::new(LargeRecords::new());
        let evictor = Evictor::of(&spec, engine.as_ref()).map(Arc::new);
        let packed = (!spec.is_strong()).then(|| Arc::new(PackedEngine::new(Arc::clone(&engine), id)));
        let engine = packed.clone().map_or(engine, |packed| packed as Arc<dyn Engine>);
        let bucket = Self {
            id,
            name: name::CurrentName::new(name),
            spec,
            engine,
            written,
            conflicts,
            doubted: Arc::default(),
            expiring: Arc::default(),
            capture: Arc::default(),
            packed,
            bits,
            partitions,
            closed_partitions: AtomicUsize::new(0),
            live,
            is_counted,
            damaged,
            troubles: Arc::default(),
            orders: Arc::default(),
            summaries: Arc::default(),
            execution: OnceLock::new(),
            rules: OnceLock::new(),
            large,
            evictor,
            has_forgotten: Arc::default(),
            cell_level: Arc::default(),
        };
        if bucket.holds_any()? {
            bucket.recount();
        } else {
            bucket.finish_counting();
        }
        Ok(bucket)
    }

    /// From now on, leaves small keys loose. Tests compare such a copy with a packed one.
    pub fn stop_packing(&self) {
        if let Some(packed) = &self.packed {
            packed.stop_packing();
        }
    }

    /// The number of bits of a position that name its partition in this bucket.
    pub fn bits(&self) -> u8 {
        self.bits
    }

    /// Runs a service's function on the cell of a key, and stores the change that it makes.
    ///
    /// `epoch` is that of the layout under which the request was made.
    #[inline(always)]
    pub fn execute<R>(
        &self,
        address: &CellAddress<'_>,
        context: Context,
        epoch: u64,
        run: impl FnOnce(&Context, &mut Cells<'_>) -> R,
    ) -> Result<Executed<R>, Refusal> {
        let mut partition = self.enter(address.position)?;
        partition.admit(epoch)?;
        // The read and the write may both access the disk.
        let _series = DiskSeries::begin();
        let keep = |cell: &[u8]| Some(Bytes::copy_from_slice(cell));
        self.execute_in(Locked { partition: &mut partition, batch: None }, address, context, (run, keep))
    }

    #[inline(always)]
    fn execute_in<R>(
        &self,
        Locked { partition, batch }: Locked<'_>,
        address: &CellAddress<'_>,
        mut context: Context,
        (run, keep): (impl FnOnce(&Context, &mut Cells<'_>) -> R, impl FnOnce(&[u8]) -> Option<Bytes>),
    ) -> Result<Executed<R>, Refusal> {
        context.random = partition.draw(address.actor);
        self.find_early_sums(partition, address.key, address.is_alone)?;
        let may_lack_keys = self.may_lack_keys(address);
        let (mut run, mut response, mut change, mut failure) = (Some(run), None, None, None);
        let mut is_late = false;
        self.read(address.position, address.key, &mut |record| {
            let decoded = with_cell(record, |cell| {
                let (next, shortened) =
                    (partition.next_dot(address.actor), partition.retired.shorten(&cell.context));
                let mut cells = Cells::new(cell, context.now_ms).before(next).shortened(shortened.as_ref());
                if may_lack_keys {
                    cells.expect_other_keys();
                }
                cells.expect_late_writes(partition.merges(address.is_alone));
                cells.expect_stand_ins(partition.has_stand_ins(address.is_alone));
                response = run.take().map(|run| run(&context, &mut cells));
                if let Some(made) = cells.header_change() {
                    let Some(wall_ms) = (address.wall_ms)() else { return is_late = true };
                    let intent = cells.stated_intent();
                    let overwrite = (is_overwrite(made) && intent.is_none_or(Intent::is_overwrite))
                        .then(|| partition.next_dot(address.actor));
                    let edit = Edit { intent, ..address.edit(made, partition.next_stamp(wall_ms, cell)) };
                    change = Some((partition.change(record, cell, &edit), overwrite));
                }
            });
            failure = decoded.err();
        })?;
        let Some(response) = response else {
            return Err(self.unreadable(address.position, address.key, failure));
        };
        if is_late {
            return Err(too_late().into());
        }
        let Some((difference, overwrite)) = &change else {
            return Ok(Executed { response, cell: None, is_changed: false, overwrite: None });
        };
        let at = self.at(address.position, address.key);
        self.store_one(Locked { partition, batch }, at, difference, Some(address.others))?;
        let cell = if address.is_alone { None } else { keep(&partition.scratch) };
        partition.trim_scratch();
        Ok(Executed { response, cell, is_changed: true, overwrite: *overwrite })
    }

    /// Runs a read on the cell of a key, under the layout `epoch`. The read also gets a random number.
    #[inline(always)]
    pub fn inspect(
        &self,
        (position, key, actor): (Position, &[u8], Actor),
        epoch: u64,
        mut run: impl FnMut(&Cell<'_>, u64) -> Result<(), Error>,
    ) -> Result<(), Refusal> {
        let mut partition = self.enter(position)?;
        partition.admit(epoch)?;
        let (random, mut response, mut failure) = (partition.draw(actor), None, None);
        self.read(position, key, &mut |record| {
            failure = with_cell(record, |cell| response = Some(run(cell, random))).err()
        })?;
        Ok(response.ok_or_else(|| self.unreadable(position, key, failure))??)
    }

    /// The refusal for a record that is no cell. Notes it for repair.
    #[cold]
    fn unreadable(&self, position: Position, key: &[u8], cause: Option<InvalidCell>) -> Refusal {
        let Some(cause) = cause else {
            return Error::new(ErrorKind::Internal, "the engine did not answer").into();
        };
        self.note_damage(position, key);
        damaged(cause).into()
    }

    /// Merges a cell that another replica sent under the layout `epoch`, or a bundle of cells of the same partition.
    pub fn merge(&self, position: Position, key: &[u8], cell: &[u8], epoch: u64) -> Result<(), Refusal> {
        self.merge_and_look(position, key, cell, epoch).map(drop)
    }

    /// Merges a cell as [`Bucket::merge`] does. Returns the merged cell if a write that the other replica has not seen
    /// still counts in it.
    pub fn merge_and_look(
        &self,
        position: Position,
        key: &[u8],
        cell: &[u8],
        epoch: u64,
    ) -> Result<Option<Bytes>, Refusal> {
        if Bundle::is(cell) {
            return Writer::change_one(self, |writer| writer.merge(position, key, cell, epoch));
        }
        let mut partition = self.enter(position)?;
        partition.admit(epoch)?;
        self.merge_in(Locked { partition: &mut partition, batch: None }, position, key, cell)
    }

    fn merge_in(
        &self,
        Locked { partition, batch }: Locked<'_>,
        position: Position,
        key: &[u8],
        cell: &[u8],
    ) -> Result<Option<Bytes>, Refusal> {
        let mut headers = Headers::default();
        // A dead cell may still replace a stored value that the clearing has not covered.
        if partition.floors.epoch > 0
            && headers.is_dead(self, key, cell)?
            && self.cell(position, key)?.is_none()
        {
            return Ok(None);
        }
        let header = headers.of_member(self, key)?;
        let (mut outcome, mut is_overlooked) = (Ok(Merged::UNCHANGED), false);
        self.read(position, key, &mut |record| match self.is_overlooked(key, record, cell) {
            true => is_overlooked = true,
            false => outcome = partition.merge(record, cell, header),
        })?;
        if is_overlooked {
            self.evict_overlooked(partition, position)?;
        }
        let merged = self.noting(position, key, outcome)?;
        let is_overtaken = merged.has_unseen_write && self.is_overtaken(&partition.scratch, cell);
        let winning = is_overtaken.then(|| Bytes::copy_from_slice(&partition.scratch));
        self.note_merged(key, header, &merged, partition);
        if let Some(difference) = merged.difference {
            self.store_one(Locked { partition, batch }, self.at(position, key), &difference, None)?;
            partition.trim_scratch();
        }
        Ok(winning)
    }

    /// The bytes of a cell.
    pub fn cell(&self, position: Position, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let mut cell = None;
        self.read(position, key, &mut |record| cell = record.map(Bytes::copy_from_slice))?;
        Ok(cell)
    }

    /// Returns up to `limit` keys with a value at `now_ms` in `range`, and the position of the next page, if keys are
    /// left.
    ///
    /// Keys on one position stay on one page.
    pub fn keys(
        &self,
        range: RangeInclusive<Position>,
        limit: usize,
        now_ms: u64,
    ) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        let mut keys = Vec::new();
        let next = self.scan_piece(range, PieceSize::USUAL, |position, key, record| {
            // A damaged record may have a value. The other replicas know.
            if record_name::is_cell(key) {
                return true;
            }
            let cell = self.decode(position, key, record);
            if cell.is_none_or(|cell| cell.value(now_ms).is_some()) {
                keys.push(Bytes::copy_from_slice(&record_name::key_of(key)));
            }
            keys.len() < limit
        })?;
        Ok((keys, next))
    }

    /// Returns a page of the keys and digests in `range`, and the position of the next page, if keys are left.
    ///
    /// Dead cells are left out, and so are tombstones that wait only for their removal.
    pub fn page(
        &self,
        range: RangeInclusive<Position>,
        limit: usize,
    ) -> Result<(Vec<PageEntry<Bytes>>, Option<Position>), Error> {
        let mut page: Vec<PageEntry<Bytes>> = Vec::new();
        let mut cells = Vec::new();
        let swept = self.partition(*range.start()).floors.swept;
        let next = self.scan_piece(range, PieceSize::of_records(limit), |position, name, record| {
            if let Some(cell) = self.decode(position, name, record).filter(|cell| !cell.is_under(swept)) {
                // The note of a deleted key that must get rid of its losers may have been lost.
                if let Some((conflicts, record)) = self.conflicts.as_ref().zip(record)
                    && cell.has_only_losers(None)
                    && self.spec.service() == "kv"
                {
                    conflicts.add(name, record);
                }
                if record_name::is_cell(name) {
                    cells.push(Found::of(position, name, &cell));
                }
                page.push(PageEntry { position, key: Bytes::copy_from_slice(name), digest: cell.digest() });
            }
            true
        })?;
        dead_cells::take_out(self, &mut page, cells)?;
        Ok((page, next))
    }

    /// The number of keys with a value at `now_ms` in a partition, one of `1 << bits`.
    ///
    /// `bits` is 1 to 14 and may differ from that of the bucket.
    pub fn live(&self, partition: PartitionId, bits: u8, now_ms: u64) -> u64 {
        self.live.keys(partition, bits).saturating_sub(self.expired(partition, bits, now_ms))
    }

    /// The number of keys as in [`Bucket::live`] that will expire.
    pub fn ending(&self, partition: PartitionId, bits: u8, now_ms: u64) -> u64 {
        self.live.ending(partition, bits).saturating_sub(self.expired(partition, bits, now_ms))
    }

    /// Counts the keys of a partition that have expired at `now_ms`, and that the node has not removed yet.
    fn expired(&self, partition: PartitionId, bits: u8, now_ms: u64) -> u64 {
        let (start, end) = (partition.start(bits), partition.end(bits));
        let parts = start.partition(self.bits).index()..=end.partition(self.bits).index();
        let parts = self.partitions.get(parts).unwrap_or_default();
        parts.iter().map(|part| lock(part).expiries.passed(now_ms, start, end) as u64).sum()
    }

    /// Calls `with` once, with the record of a key. `with` must not use the bucket. Notes damage for repair.
    #[inline(always)]
    pub fn read(
        &self,
        position: Position,
        key: &[u8],
        with: &mut dyn FnMut(Option<&[u8]>),
    ) -> Result<(), Error> {
        self.note_use(position);
        self.read_from(self.engine.as_ref(), position, key, with)
    }

    /// Prepares the reads of a key. The caller must hold its partition for as long as it uses `packs`.
    fn open_key(&self, header: RecordKey<'_>, packs: &mut PackCache) -> Result<(), Error> {
        self.note_use(header.position);
        let Some(packed) = &self.packed else { return Ok(()) };
        self.noting(header.position, header.key, packs.load(packed, header).map_err(stored))
    }

    /// Calls `with` if a record of the key that was opened last exists. Otherwise as [`Bucket::read`].
    #[inline]
    fn read_of_key(
        &self,
        header: RecordKey<'_>,
        subkey: Option<&[u8]>,
        packs: &mut PackCache,
        mut with: impl FnMut(&[u8]),
    ) -> Result<(), Error> {
        match packs.find(subkey) {
            PackLookup::Packed(record) => with(record),
            PackLookup::Absent => {}
            PackLookup::Loose => {
                let engine = self.packed.as_ref().map_or(self.engine.as_ref(), |packed| packed.inner());
                let position = subkey.map_or(header.position, |subkey| header.position.of_cell(subkey));
                let name = subkey.map(|subkey| record_name::of_cell(header.key, subkey));
                self.read_from(engine, position, name.as_deref().unwrap_or(header.key), &mut |record| {
                    match record {
                        Some(record) => with(record),
                        None if subkey.is_none() => packs.note_no_header(),
                        None => {}
                    }
                })?;
            }
        }
        Ok(())
    }

    #[inline(always)]
    fn note_use(&self, position: Position) {
        if let Some(evictor) = &self.evictor {
            evictor.note_use(position);
        }
    }

    #[inline(always)]
    fn read_from(
        &self,
        engine: &dyn Engine,
        position: Position,
        key: &[u8],
        with: &mut dyn FnMut(Option<&[u8]>),
    ) -> Result<(), Error> {
        let mut bytes = 0;
        let read = || {
            engine.read(self.at(position, key), &mut |record| {
                bytes = record.map_or(0, <[u8]>::len);
                with(record);
            })
        };
        let read = self.large.read(position, read).map_err(stored);
        self.large.note(position, bytes);
        self.noting(position, key, read)
    }

    /// Announces that the records at these positions are read or changed soon.
    pub fn prefetch(&self, positions: &[Position]) {
        positions.iter().for_each(|at| hint_all(self.mutex(*at)));
        self.prefetch_reads(positions);
    }

    /// As [`Bucket::prefetch`], for reads alone. They lock no partition.
    pub fn prefetch_reads(&self, positions: &[Position]) {
        self.evictor.iter().for_each(|evictor| evictor.prefetch(positions));
        self.engine.prefetch(self.id, positions);
    }

    /// Returns `result` unchanged. Notes damage for repair.
    #[inline(always)]
    fn noting<R>(&self, position: Position, key: &[u8], result: Result<R, Error>) -> Result<R, Error> {
        if let Err(error) = &result
            && is_damage(error)
        {
            self.note_damage(position, key);
        }
        result
    }

    #[cold]
    fn note_damage(&self, position: Position, key: &[u8]) {
        self.troubles.fetch_add(1, Ordering::Release);
        let mut damaged = self.damaged.lock();
        if damaged.len() < DAMAGED_KEYS_MAX {
            damaged.insert((position, Bytes::copy_from_slice(key)));
        }
    }

    /// Decodes a scanned record as a cell. Notes damage for repair.
    #[inline]
    fn decode<'r>(&self, position: Position, key: &[u8], record: Option<&'r [u8]>) -> Option<Cell<'r>> {
        let cell = record.and_then(|record| Cell::decode(record).ok());
        if cell.is_none() {
            self.note_damage(position, key);
        }
        cell
    }

    /// Decodes a record that was read by its name. Notes damage for repair.
    #[inline(always)]
    fn decode_named<'r>(&self, name: &[u8], record: Option<&'r [u8]>) -> Result<Cell<'r>, Error> {
        let Some(record) = record else { return Ok(Cell::default()) };
        Cell::decode(record).map_err(|cause| {
            self.note_damage(Position::of(name), name);
            damaged(cause)
        })
    }

    fn at<'k>(&self, position: Position, key: &'k [u8]) -> RecordKey<'k> {
        RecordKey { bucket: self.id, position, key }
    }

    /// Locks a partition for a request. Refuses the request after a long wait, or if too many threads wait, so that a disk that hangs does not take
    /// the threads of all others.
    #[inline(always)]
    fn enter(&self, position: Position) -> Result<MutexGuard<'_, Partition>, Error> {
        self.evict_some()?;
        let message =
            "earlier requests still wait for this node's disk, or for their service; nothing was done";
        lock_unless_crowded(self.mutex(position)).ok_or_else(|| Error::new(ErrorKind::Overloaded, message))
    }

    /// Whether some partition is locked now.
    pub fn is_busy(&self) -> bool {
        self.partitions.iter().any(Mutex::is_locked)
    }

    /// Whether a partition stays locked for this long. Blocks the thread.
    pub fn is_stuck(&self, patience: Duration) -> bool {
        self.partitions.iter().any(|partition| partition.try_lock_for(patience).is_none())
    }

    /// The number of keys with a value, including those that have expired a moment ago. Waits for no lock.
    pub fn keys_roughly(&self) -> u64 {
        (0..2).map(|half| self.live.keys(PartitionId(half), 1)).sum()
    }

    /// Locks a partition for the node's own work.
    fn partition(&self, position: Position) -> MutexGuard<'_, Partition> {
        lock(self.mutex(position))
    }

    /// Whether other replicas may have keys that this one has evicted.
    #[inline]
    fn may_lack_keys(&self, address: &CellAddress<'_>) -> bool {
        !address.is_alone && self.has_forgotten()
    }

    #[inline(always)]
    fn mutex(&self, position: Position) -> &Mutex<Partition> {
        let index = position.partition(self.bits).index();
        self.partitions.get(index).expect("a bucket has every partition")
    }
}

#[cfg(test)]
mod tests;

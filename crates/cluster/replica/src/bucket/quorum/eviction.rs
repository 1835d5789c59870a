//! Eviction: a cache with too little memory removes the keys that were used least.
//!
//! An index has the size of each key, by its first possible position, and orders them by use. Once their sizes exceed the
//! limit, it gives up some keys. The next requests remove their records.
//!
//! Eviction is local: other replicas keep their copies. A large key loses its header first, and then its cells in pieces. It takes no
//! write until the last one is gone, because a new header would bring the others back.

mod index;

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use slipring_model::bucket::OnFull;
use slipring_model::{BucketPolicy, Error, Position, Room, record_name};
use slipring_storage::{Engine, PackedEngine, Write};
use slipring_tasks::warn_limited;
use smallvec::SmallVec;

use crate::bucket::records::live::Counts;
use crate::bucket::write_set::{NO_PACKS, WriteSet};
use crate::bucket::{Partition, RecordStore};
use crate::failure::stored;
use index::Index;

/// The memory of a record and its entry in the index, besides key and value.
const RECORD_BYTES: u64 = 120;
/// The allocator rounds sizes up, by at most the size divided by this.
const ROUNDING_SHARE: u64 = 8;
/// The share of the node's memory for a cache without a limit of its own. The rest lets another cache begin.
const SHARE: (u64, u64) = (7, 8);
/// Each part of the index has at least this size, so that it has room for the largest value.
const PART_BYTES: u64 = 64 * 1024 * 1024;
const PARTS_MAX: u64 = 64;
/// The least change of the limit if other buckets need the memory, or leave some.
const STEP_BYTES: u64 = 64 * 1024;
/// When the limit rises, each part gets room for this many more records. With few keys, the parts are very uneven.
const SPARE_RECORDS: u64 = 10;
/// The most memory that a cache gives up at once for other buckets. It takes some milliseconds to remove the keys.
const SHRUNK_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// One request removes this many of the keys that were given up, or a quarter of them if these are more.
const KEYS_AT_ONCE: usize = 64;
/// The most records of one key that one request removes.
const RECORDS_AT_ONCE: usize = 2048;
/// The records of one write to the engine. The buffers for more would grow through the allocator's large size classes, and each of
/// these touches a new huge page.
const BATCH_RECORDS: usize = 512;
/// The most names of removed keys that wait until the node publishes them. Events of further keys are lost.
const NAMES_MAX: usize = 10_000;
/// The keys that are prefetched together.
const PREFETCH_KEYS: usize = 32;
/// An index with fewer keys stays in the processor's cache, so it needs no prefetch.
const CACHED_KEYS: u64 = 32 * 1024;

/// The sizes of the keys of one cache, in the order of their use.
pub(crate) struct Evictor {
    /// The parts of the index. Each has an equal share of the limit.
    parts: Box<[RwLock<Index>]>,
    /// The positions that the index has given up.
    chosen: Mutex<VecDeque<Position>>,
    /// Whether there are any. Every request asks, so it needs no lock. It changes only under that of `chosen`.
    has_chosen: AtomicBool,
    /// Those of them that have lost only some of their records, and whether there are any.
    leaving: Mutex<BTreeSet<Position>>,
    has_leaving: AtomicBool,
    /// The highest limit. The present one is lower if other buckets use the node's memory.
    bytes_max: AtomicU64,
    /// The highest limit if the policy has none.
    bytes_of_node: u64,
    /// Whether an operator has lowered the limit, and keys may still wait for their removal.
    is_resized: AtomicBool,
    limit: AtomicU64,
    /// The number of keys that were removed.
    evicted: AtomicU64,
    /// The part of it that the metrics have.
    counted: AtomicU64,
    /// Whether clients receive events of removed keys.
    notes_names: AtomicBool,
    /// The names of the headers of removed keys, while clients receive events of them.
    names: Mutex<Vec<Bytes>>,
    /// The number of names without room there that the metrics do not have yet.
    names_lost: AtomicU64,
}

impl Evictor {
    /// The evictor of a bucket on `engine`, if its policy asks for one.
    pub(crate) fn of(policy: &BucketPolicy, engine: &dyn Engine) -> Option<Self> {
        if policy.on_full != OnFull::Evict {
            return None;
        }
        let share = |limit: u64| limit / SHARE.1 * SHARE.0;
        let limit_of_node = Some(engine.space().limit).filter(|limit| *limit > 0).map(share);
        let bytes_of_node = limit_of_node.unwrap_or(u64::MAX / 2);
        let bytes_max = policy.max_bytes.map_or(bytes_of_node, NonZeroU64::get);
        let parts = (bytes_max / PART_BYTES).clamp(1, PARTS_MAX);
        Some(Self {
            parts: (0..parts).map(|_| RwLock::new(Index::new(bytes_max / parts))).collect(),
            chosen: Mutex::default(),
            has_chosen: AtomicBool::new(false),
            leaving: Mutex::default(),
            has_leaving: AtomicBool::new(false),
            bytes_max: AtomicU64::new(bytes_max),
            bytes_of_node,
            is_resized: AtomicBool::new(false),
            limit: AtomicU64::new(bytes_max),
            evicted: AtomicU64::new(0),
            counted: AtomicU64::new(0),
            notes_names: AtomicBool::new(false),
            names: Mutex::default(),
            names_lost: AtomicU64::new(0),
        })
    }

    /// Notes that a client has asked for a key.
    pub(crate) fn note_use(&self, position: Position) {
        let group = group(position);
        let part = self.part(group);
        if part.read().heeds_use(group) {
            part.write().note_use(group);
        }
    }

    /// Loads the entries of keys into the processor's cache, so that their waits for memory overlap. Skips parts that are locked.
    pub(crate) fn prefetch(&self, positions: &[Position]) {
        let [first, _, ..] = positions else { return };
        let sample = self.part(group(*first)).try_read().map(|part| part.keys());
        if sample.is_some_and(|keys| keys * (self.parts.len() as u64) < CACHED_KEYS) {
            return;
        }
        for positions in positions.chunks(PREFETCH_KEYS) {
            // A lock waits for all earlier loads, so none lies between the lookups.
            let mut parts = SmallVec::<_, PREFETCH_KEYS>::new();
            for position in positions {
                let group = group(*position);
                if let Some(part) = self.part(group).try_read() {
                    parts.push((part, group, None));
                }
            }
            for (part, group, place) in &mut parts {
                *place = part.prefetch(*group);
            }
            for (part, _, place) in &parts {
                if let Some(place) = place {
                    part.prefetch_neighbours(*place);
                }
            }
        }
    }

    /// Makes room for a record of `bytes` that grows by `growth`, given the room that the node's memory has. Returns `false` if
    /// the record is too large for this cache.
    #[inline(always)]
    pub(crate) fn make_room(&self, bytes: u64, growth: u64, room: Room) -> bool {
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        if bytes > self.largest(bytes_max) {
            return false;
        }
        let limit = self.limit.load(Ordering::Relaxed);
        match room {
            Room::Ample if limit == bytes_max => return true,
            Room::Ample => {
                // Each part of the index has its own share of the limit, and some parts are fuller than others.
                let parts = self.parts.len() as u64;
                let spare = parts * SPARE_RECORDS * bytes.max(STEP_BYTES);
                let wanted = 2 * (self.bytes() + growth) + spare;
                // The limit is too high if a write has raised it while an operator lowered the highest one.
                if limit < wanted || limit > bytes_max {
                    self.set_limit(wanted.min(bytes_max));
                }
            }
            // The records that were given up still take memory.
            _ if self.has_chosen() => {}
            _ => self.set_limit(self.bytes().saturating_sub(growth.max(STEP_BYTES))),
        }
        bytes <= self.largest(self.limit.load(Ordering::Relaxed))
    }

    /// The largest record for which the index has room with this limit.
    fn largest(&self, limit: u64) -> u64 {
        limit / self.parts.len() as u64 / 32 * 28
    }

    /// Whether the key of a record is partly removed. The caller holds its partition.
    #[inline]
    pub(crate) fn is_leaving(&self, name: &[u8]) -> bool {
        self.has_leaving.load(Ordering::Relaxed) && self.leaving.lock().contains(&group(Position::of(name)))
    }

    fn note_leaving(&self, position: Position, is_leaving: bool) {
        let mut leaving = self.leaving.lock();
        if is_leaving {
            leaving.insert(position);
        } else {
            leaving.remove(&position);
        }
        self.has_leaving.store(!leaving.is_empty(), Ordering::Relaxed);
    }

    #[inline(always)]
    pub(crate) fn has_chosen(&self) -> bool {
        self.has_chosen.load(Ordering::Relaxed)
    }

    fn choose(&self, positions: &[Position]) {
        let mut chosen = self.chosen.lock();
        chosen.extend(positions);
        self.has_chosen.store(!chosen.is_empty(), Ordering::Relaxed);
    }

    fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Ordering::Relaxed);
        let mut given_up = Vec::new();
        self.parts
            .iter()
            .for_each(|part| part.write().set_limit(bytes / self.parts.len() as u64, &mut given_up));
        self.choose(&given_up);
    }

    /// The sum of the sizes of all keys.
    pub(crate) fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.read().bytes()).sum()
    }

    fn part(&self, group: Position) -> &RwLock<Index> {
        // A node holds only some ranges of positions, so all bits choose the part.
        let mixed = (group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as usize;
        self.parts.get((mixed * self.parts.len()) >> 16).expect("the factor has 16 bits")
    }

    /// Notes that the records of a position have changed their size.
    #[inline]
    fn resize(&self, position: Position, before: u64, after: u64) {
        let (group, mut given_up) = (group(position), Vec::new());
        let mut part = self.part(group).write();
        let known = part.size(group).unwrap_or(0);
        let bytes = known.saturating_sub(before) + after;
        // The removal of a key that was given up changes nothing here, so the index keeps its ghost.
        if bytes != known {
            part.set(group, bytes, &mut given_up);
        }
        drop(part);
        if !given_up.is_empty() {
            self.choose(&given_up);
        }
    }

    /// Takes some positions that were given up. Their keys may have been written again since.
    fn take_chosen(&self) -> Vec<Position> {
        let mut chosen = self.chosen.lock();
        let count = chosen.len().min(KEYS_AT_ONCE.max(chosen.len() / 4));
        self.has_chosen.store(count < chosen.len(), Ordering::Relaxed);
        chosen.drain(..count).collect()
    }
}

fn packed(bucket: &RecordStore) -> &PackedEngine {
    bucket.hooks.packed.as_ref().expect("a cache is no strong bucket")
}

/// The first position that a record of the same key can have.
fn group(position: Position) -> Position {
    *position.of_cells().start()
}

/// The memory of a record with a key and a value of this length.
pub(crate) fn size(bytes: usize) -> u64 {
    RECORD_BYTES + bytes as u64 + bytes as u64 / ROUNDING_SHARE
}

fn size_of(key: &[u8], record: Option<&[u8]>) -> u64 {
    record.map_or(0, |record| size(key.len() + record.len()))
}

impl Evictor {
    /// The number of keys that this node has removed for lack of memory.
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    /// The number of keys that were removed since the last call.
    pub(crate) fn take_evicted(&self) -> u64 {
        let now = self.evicted();
        now - self.counted.swap(now, Ordering::Relaxed)
    }

    /// Takes the names of the headers of the keys that were removed since the last call. Notes them only if `notes_more` was
    /// set then.
    pub(crate) fn take_names(&self, notes_more: bool) -> Vec<Bytes> {
        self.notes_names.store(notes_more, Ordering::Relaxed);
        std::mem::take(&mut *self.names.lock())
    }

    fn note_name(&self, name: &[u8]) {
        if !self.notes_names.load(Ordering::Relaxed) {
            return;
        }
        let mut names = self.names.lock();
        if names.len() < NAMES_MAX {
            names.push(Bytes::copy_from_slice(name));
        } else {
            self.names_lost.fetch_add(1, Ordering::Relaxed);
            warn_limited!(
                "an evicted key has no event, because {NAMES_MAX} events wait; give the cache more memory"
            );
        }
    }

    /// The number of removed keys without an event since the last call.
    pub(crate) fn take_names_lost(&self) -> u64 {
        self.names_lost.swap(0, Ordering::Relaxed)
    }

    /// Uses the limit of a changed policy. The index keeps its number of parts.
    pub(crate) fn set_bytes_max(&self, max_bytes: Option<NonZeroU64>) {
        let bytes_max = max_bytes.map_or(self.bytes_of_node, NonZeroU64::get);
        let is_changed = self.bytes_max.swap(bytes_max, Ordering::Relaxed) != bytes_max;
        if is_changed && self.limit.load(Ordering::Relaxed) > bytes_max {
            self.set_limit(bytes_max);
            self.is_resized.store(true, Ordering::Relaxed);
        }
    }

    /// Whether keys wait for their removal after an operator has lowered the limit, or a large key is partly removed.
    pub(crate) fn is_resizing(&self) -> bool {
        let is_resizing = self.is_resized.swap(false, Ordering::Relaxed) && self.has_chosen();
        self.is_resized.fetch_or(is_resizing, Ordering::Relaxed);
        is_resizing || self.has_leaving.load(Ordering::Relaxed)
    }

    /// Gives up a part of the cache, because other buckets need the memory.
    pub(crate) fn shrink(&self) {
        if !self.has_chosen() {
            let bytes = self.bytes();
            self.set_limit(bytes.saturating_sub((bytes / 16).clamp(STEP_BYTES, SHRUNK_BYTES_MAX)));
        }
    }

    /// Applies writes to the engine, and notes the sizes of their records. A pack counts as one record.
    ///
    /// `replaced_bytes` is the length of the record that a single write replaces, if the caller has read it.
    #[inline(always)]
    pub(crate) fn write(
        &self,
        bucket: &RecordStore,
        writes: &[Write<'_>],
        replaced_bytes: Option<usize>,
    ) -> Result<(), Error> {
        let packed = packed(bucket);
        let applied = packed.apply_with(writes, &NO_PACKS, |stored| {
            // If a pack takes the write, the engine gets other records than the caller has read.
            self.apply(packed.inner(), stored, replaced_bytes.filter(|_| std::ptr::eq(stored, writes)))
        });
        applied.map_err(stored)
    }

    #[inline(always)]
    fn apply(
        &self,
        engine: &dyn Engine,
        writes: &[Write<'_>],
        replaced_bytes: Option<usize>,
    ) -> Result<(), slipring_storage::Error> {
        // The repair of a damaged record reports 0 as well.
        if let ([Write { at, record }], Some(bytes @ 1..)) = (writes, replaced_bytes) {
            engine.apply(writes)?;
            self.resize(at.position, size(at.key.len() + bytes), size_of(at.key, *record));
            return Ok(());
        }
        let mut before = SmallVec::<u64, 4>::new();
        for Write { at, .. } in writes {
            engine.read(*at, &mut |record| before.push(size_of(at.key, record)))?;
        }
        engine.apply(writes)?;
        for (Write { at, record }, before) in writes.iter().zip(&before) {
            self.resize(at.position, *before, size_of(at.key, *record));
        }
        Ok(())
    }

    /// Removes some of the records that were given up. The caller holds no partition.
    pub(crate) fn evict_some(&self, bucket: &RecordStore) -> Result<(), Error> {
        for position in self.take_chosen() {
            let mut partition = bucket.partition(position);
            if partition.is_over {
                // The same bucket with finer partitions removes it.
                self.choose(&[position]);
            } else if self.part(position).read().size(position).is_some()
                && !self.leaving.lock().contains(&position)
            {
                self.measure(bucket, position)?;
            } else {
                self.evict(bucket, &mut partition, position)?;
            }
        }
        Ok(())
    }

    /// Notes the size of all records of a key.
    fn measure(&self, bucket: &RecordStore, position: Position) -> Result<(), Error> {
        let mut bytes = 0;
        let visit = &mut |_, name: &[u8], record: Option<&[u8]>| {
            bytes += size_of(name, record);
            true
        };
        packed(bucket).inner().scan(bucket.id, position.of_cells(), None, visit).map_err(stored)?;
        self.resize(position, u64::MAX, bytes);
        Ok(())
    }

    /// Removes the records of a key, or its header and the next of its cells.
    pub(super) fn evict(
        &self,
        bucket: &RecordStore,
        partition: &mut Partition,
        position: Position,
    ) -> Result<(), Error> {
        let end = (0..RECORDS_AT_ONCE / BATCH_RECORDS)
            .map(|_| self.evict_batch(bucket, partition, position))
            .find(|has_more| !matches!(has_more, Ok(true)));
        // Also after an error, because a partly removed key takes no write.
        if self.has_leaving.load(Ordering::Relaxed) && self.leaving.lock().contains(&position) {
            self.choose(&[position]);
        }
        end.transpose().map(drop)
    }

    /// Returns whether the key may have more records.
    fn evict_batch(
        &self,
        bucket: &RecordStore,
        partition: &mut Partition,
        position: Position,
    ) -> Result<bool, Error> {
        let (mut batch, mut keys) = (WriteSet::default(), 0);
        let mut remove = |batch: &mut WriteSet, position, name: &[u8], record: Option<&[u8]>| {
            if let Some(cell) = bucket.decode(position, name, record) {
                if cell.has_value() && !record_name::is_cell(name) {
                    keys += 1;
                    self.note_name(name);
                }
                batch.remove(position, name, Counts::of(&cell));
            }
        };
        let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
            remove(&mut batch, position, name, record);
            batch.len() < BATCH_RECORDS
        };
        bucket.engine.scan(bucket.id, position.of_cells(), None, visit).map_err(stored)?;
        let has_more = batch.len() >= BATCH_RECORDS;
        if has_more {
            let mut headers: BTreeSet<&[u8]> =
                batch.records().map(|(_, name, _)| record_name::split(name).0).collect();
            batch.records().for_each(|(_, name, _)| _ = headers.remove(name));
            for header in headers.into_iter().map(Bytes::copy_from_slice).collect::<Vec<_>>() {
                if let Some(record) = bucket.cell(Position::of(&header), &header)? {
                    remove(&mut batch, Position::of(&header), &header, Some(&record));
                }
            }
        }
        bucket.hooks.note_forgetting();
        if has_more || self.has_leaving.load(Ordering::Relaxed) {
            self.note_leaving(position, has_more);
        }
        bucket.store_all(partition, &batch)?;
        self.evicted.fetch_add(keys, Ordering::Relaxed);
        Ok(has_more)
    }
}

#[cfg(test)]
mod tests;

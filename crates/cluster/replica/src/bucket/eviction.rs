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

use super::batch::Batch;
use super::live::Counts;
use super::{Bucket, Partition};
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
/// When the limit rises, each part gets room for so many more records. With few keys, the parts are very uneven.
const SPARE_RECORDS: u64 = 10;
/// The most memory that a cache gives up at once for other buckets. It takes some milliseconds to remove the keys.
const SHRUNK_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// One request removes so many of the keys that were given up, or a quarter of them if these are more.
const KEYS_AT_ONCE: usize = 64;
/// One request removes at most so many records of one key.
const RECORDS_AT_ONCE: usize = 2048;
/// The most names of removed keys that wait until the node publishes them. Events of further keys are lost.
const NAMES_MAX: usize = 10_000;
/// The keys that are prefetched together.
const PREFETCH_KEYS: usize = 32;

/// The sizes of the keys of one cache, in the order of their use.
pub(super) struct Evictor {
    /// The parts of the index. Each has an equal share of the limit.
    parts: Box<[RwLock<Index>]>,
    /// The positions that the index has given up.
    chosen: Mutex<VecDeque<Position>>,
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
    pub(super) fn of(policy: &BucketPolicy, engine: &dyn Engine) -> Option<Self> {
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
    pub(super) fn note_use(&self, position: Position) {
        let group = group(position);
        let part = self.part(group);
        if part.read().heeds_use(group) {
            part.write().note_use(group);
        }
    }

    /// Loads the entries of keys into the processor's cache, so that their waits for memory overlap. Skips parts that are locked.
    pub(super) fn prefetch(&self, positions: &[Position]) {
        for positions in positions.chunks(PREFETCH_KEYS).filter(|positions| positions.len() > 1) {
            // A lock waits for all earlier loads, so none lies between the lookups.
            let groups = positions.iter().map(|position| group(*position));
            let parts: SmallVec<[_; PREFETCH_KEYS]> =
                groups.filter_map(|group| Some((self.part(group).try_read()?, group))).collect();
            parts.iter().for_each(|(part, group)| part.prefetch(*group));
        }
    }

    /// Makes room for a record of `bytes` that grows by `growth`, given the room that the node's memory has. Returns `false` if
    /// the record is too large for this cache.
    pub(super) fn make_room(&self, bytes: u64, growth: u64, room: Room) -> bool {
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        if bytes > self.largest(bytes_max) {
            return false;
        }
        let limit = self.limit.load(Ordering::Relaxed);
        match room {
            Room::Ample if limit == bytes_max => {}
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
    pub(super) fn is_leaving(&self, name: &[u8]) -> bool {
        self.has_leaving.load(Ordering::Relaxed) && self.leaving.lock().contains(&group(Position::of(name)))
    }

    fn note_leaving(&self, position: Position, is_leaving: bool) {
        let mut leaving = self.leaving.lock();
        if is_leaving {
            leaving.insert(position);
            self.chosen.lock().push_back(position);
        } else {
            leaving.remove(&position);
        }
        self.has_leaving.store(!leaving.is_empty(), Ordering::Relaxed);
    }

    fn has_chosen(&self) -> bool {
        !self.chosen.lock().is_empty()
    }

    fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Ordering::Relaxed);
        let mut given_up = Vec::new();
        self.parts
            .iter()
            .for_each(|part| part.write().set_limit(bytes / self.parts.len() as u64, &mut given_up));
        self.chosen.lock().extend(given_up);
    }

    /// The sum of the sizes of all keys.
    fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.read().bytes()).sum()
    }

    fn part(&self, group: Position) -> &RwLock<Index> {
        // A node holds only some ranges of positions, so all bits choose the part.
        let mixed = (group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as usize;
        self.parts.get(mixed % self.parts.len()).expect("the remainder is less than the length")
    }

    /// Notes that the records of a position have changed their size.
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
            self.chosen.lock().extend(given_up);
        }
    }

    /// Takes some positions that were given up. Their keys may have been written again since.
    fn take_chosen(&self) -> Vec<Position> {
        let mut chosen = self.chosen.lock();
        let count = chosen.len().min(KEYS_AT_ONCE.max(chosen.len() / 4));
        chosen.drain(..count).collect()
    }
}

fn packed(bucket: &Bucket) -> &PackedEngine {
    bucket.packed.as_ref().expect("a cache is no strong bucket")
}

/// The first position that a record of the same key can have.
fn group(position: Position) -> Position {
    *position.of_cells().start()
}

/// The memory of a record with a key and a value of this length.
pub(super) fn size(bytes: usize) -> u64 {
    RECORD_BYTES + bytes as u64 + bytes as u64 / ROUNDING_SHARE
}

fn size_of(key: &[u8], record: Option<&[u8]>) -> u64 {
    record.map_or(0, |record| size(key.len() + record.len()))
}

impl Evictor {
    /// The number of keys that this node has removed for lack of memory.
    pub(super) fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    /// The number of keys that were removed since the last call.
    pub(super) fn take_evicted(&self) -> u64 {
        let now = self.evicted();
        now - self.counted.swap(now, Ordering::Relaxed)
    }

    /// Takes the names of the headers of the keys that were removed since the last call. Notes them only if `notes_more` was
    /// set then.
    pub(super) fn take_names(&self, notes_more: bool) -> Vec<Bytes> {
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
    pub(super) fn take_names_lost(&self) -> u64 {
        self.names_lost.swap(0, Ordering::Relaxed)
    }

    /// Uses the limit of a changed policy. The index keeps its number of parts.
    pub(super) fn set_bytes_max(&self, max_bytes: Option<NonZeroU64>) {
        let bytes_max = max_bytes.map_or(self.bytes_of_node, NonZeroU64::get);
        let is_changed = self.bytes_max.swap(bytes_max, Ordering::Relaxed) != bytes_max;
        if is_changed && self.limit.load(Ordering::Relaxed) > bytes_max {
            self.set_limit(bytes_max);
            self.is_resized.store(true, Ordering::Relaxed);
        }
    }

    /// Whether keys wait for their removal after an operator has lowered the limit, or a large key is partly removed.
    pub(super) fn is_resizing(&self) -> bool {
        let is_resizing = self.is_resized.swap(false, Ordering::Relaxed) && self.has_chosen();
        self.is_resized.fetch_or(is_resizing, Ordering::Relaxed);
        is_resizing || self.has_leaving.load(Ordering::Relaxed)
    }

    /// Gives up a part of the cache, because other buckets need the memory.
    pub(super) fn shrink(&self) {
        if !self.has_chosen() {
            let bytes = self.bytes();
            self.set_limit(bytes.saturating_sub((bytes / 16).clamp(STEP_BYTES, SHRUNK_BYTES_MAX)));
        }
    }

    /// Applies writes to the engine, and notes the sizes of their records. A pack counts as one record.
    pub(super) fn write(&self, bucket: &Bucket, writes: &[Write<'_>]) -> Result<(), Error> {
        let packed = packed(bucket);
        packed.apply_with(writes, |writes| self.apply(packed.inner(), writes)).map_err(stored)
    }

    fn apply(&self, engine: &dyn Engine, writes: &[Write<'_>]) -> Result<(), slipring_storage::Error> {
        let mut before = Vec::with_capacity(writes.len());
        for Write { at, .. } in writes {
            let mut note = |record: Option<&[u8]>| before.push(size_of(at.key, record));
            engine.read(*at, &mut note)?;
        }
        engine.apply(writes)?;
        for (Write { at, record }, before) in writes.iter().zip(before) {
            self.resize(at.position, before, size_of(at.key, *record));
        }
        Ok(())
    }

    /// Removes some of the records that were given up. The caller holds no partition.
    pub(super) fn evict_some(&self, bucket: &Bucket) -> Result<(), Error> {
        for position in self.take_chosen() {
            let mut partition = bucket.partition(position);
            if partition.is_over {
                // The same bucket with finer partitions removes it.
                self.chosen.lock().push_back(position);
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
    fn measure(&self, bucket: &Bucket, position: Position) -> Result<(), Error> {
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
        bucket: &Bucket,
        partition: &mut Partition,
        position: Position,
    ) -> Result<(), Error> {
        let (mut batch, mut keys) = (Batch::default(), 0);
        let mut remove = |batch: &mut Batch, position, name: &[u8], record: Option<&[u8]>| {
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
            batch.len() < RECORDS_AT_ONCE
        };
        bucket.engine.scan(bucket.id, position.of_cells(), None, visit).map_err(stored)?;
        let has_more = batch.len() >= RECORDS_AT_ONCE;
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
        bucket.note_forgetting();
        if has_more || self.has_leaving.load(Ordering::Relaxed) {
            self.note_leaving(position, has_more);
        }
        bucket.store_batch(partition, &batch)?;
        self.evicted.fetch_add(keys, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::{Actor, BucketId, PartitionId};
    use slipring_service::{Cells, Context, Scope};
    use slipring_storage::MemoryEngine;

    use super::super::CellAddress;
    use super::super::transaction::{self, Step};
    use super::*;

    const VALUE: &str = "a value of forty bytes, as in many caches";

    fn cache(max_bytes: Option<u64>, engine: &Arc<MemoryEngine>) -> Bucket {
        let policy = BucketPolicy { max_bytes: max_bytes.and_then(NonZeroU64::new), ..BucketPolicy::cache() };
        let name = "cache".parse().expect("a name");
        Bucket::open(BucketId(1), name, policy, Arc::clone(engine) as Arc<dyn Engine>, 1).expect("a bucket")
    }

    /// Runs a request on the key with this number.
    fn run<R>(bucket: &Bucket, number: u64, run: impl FnOnce(&mut Cells<'_>) -> R) -> Result<R, Error> {
        let address = CellAddress {
            position: Position(number << 32),
            key: b"key",
            actor: Actor { assignment: 1, incarnation: 1 },
            is_alone: true,
            others: Room::Ample,
            wall_ms: &|| Some(5),
        };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let executed = bucket.execute(&address, context, 1, |_, cells| run(cells));
        executed.map(|executed| executed.response).map_err(|refusal| match refusal {
            super::super::Refusal::Failed(error) => error,
            super::super::Refusal::Stale => panic!("the layout is the newest"),
        })
    }

    fn put(bucket: &Bucket, number: u64) {
        run(bucket, number, |cells| cells.put(VALUE, None)).expect("there is room");
    }

    fn has(bucket: &Bucket, number: u64) -> bool {
        run(bucket, number, |cells| cells.value().is_some()).expect("read")
    }

    #[test]
    fn cache_stays_below_its_limit_and_keeps_the_keys_in_use() {
        let engine = Arc::new(MemoryEngine::new());
        let bucket = cache(Some(1 << 20), &engine);
        for number in 0..50_000 {
            put(&bucket, number);
            assert!(number < 100 || has(&bucket, number % 50), "key {} is in use", number % 50);
            assert!(engine.space().used <= 1 << 20);
        }
        let kept = (0..50_000).filter(|number| has(&bucket, *number)).count() as u64;
        assert_eq!(bucket.evicted(), 50_000 - kept);
        assert_eq!(bucket.live(PartitionId(0), 1, 0), kept, "removed keys do not count");
        assert!(kept > 4_000, "{kept}");
    }

    #[test]
    fn limit_rises_again_when_other_buckets_leave_memory() {
        let engine = Arc::new(MemoryEngine::new());
        engine.set_limit(1 << 30);
        let bucket = cache(None, &engine);
        put(&bucket, 1);
        engine.set_limit(1);
        let large = |number| run(&bucket, number, |cells| cells.put(vec![0; 100_000], None));
        assert!(large(2).is_err(), "no memory is left");
        engine.set_limit(1 << 30);
        (2..50).for_each(|number| large(number).expect("there is room"));
        assert!(run(&bucket, 9, |cells| cells.value().is_some()).expect("read"));
    }

    #[test]
    fn deletion_of_an_evicted_key_deletes_the_other_copies() {
        let (position, key) = (Position::of(b"gone"), b"gone");
        let actor = Actor { assignment: 2, incarnation: 1 };
        let address =
            CellAddress { position, key, actor, is_alone: false, others: Room::Ample, wall_ms: &|| Some(6) };
        let context = Context { now_ms: 6, random: 0, default_ttl_ms: None, keeps_siblings: false };
        for is_in_transaction in [false, true] {
            let [one, other] = [(); 2].map(|()| cache(Some(1 << 20), &Arc::new(MemoryEngine::new())));
            let has = || {
                let found = other.execute(&address, context, 1, |_, cells| cells.value().is_some());
                found.map_err(|_| "refused").expect("read").response
            };
            let there = CellAddress {
                actor: Actor { assignment: 1, incarnation: 1 },
                wall_ms: &|| Some(5),
                ..address
            };
            let put_there = other.execute(&there, context, 1, |_, cells| cells.put(VALUE, None));
            assert!(put_there.is_ok() && has());
            let bury = || {
                let run = Box::new(|_: &Context, cells: &mut Cells<'_>| {
                    cells.bury();
                    Ok(())
                });
                let steps = vec![Step { key: Bytes::from_static(key), scope: Scope::default(), run }];
                let cell = match is_in_transaction {
                    true => {
                        transaction::execute(&one, &address, context, 1, (steps, false)).map(|done| done.cell)
                    }
                    false => one.execute(&address, context, 1, |_, cells| cells.bury()).map(|done| done.cell),
                };
                cell.map_err(|_| "refused").expect("it ran")
            };
            assert!(bury().is_none(), "this node has every key that it ever had");
            (100..10_000).for_each(|number| put(&one, number));
            let cell = bury().expect("a copy for others");
            assert!(other.merge(position, key, &cell, 1).is_ok() && !has());
            assert!(bury().is_none(), "one tombstone is enough");
        }
    }

    #[test]
    fn large_key_goes_in_pieces_and_takes_no_write_until_then() {
        let (engine, key) = (Arc::new(MemoryEngine::new()), Bytes::from_static(b"large"));
        let (bucket, position) = (cache(Some(32 << 20), &engine), Position::of(&key));
        let actor = Actor { assignment: 1, incarnation: 1 };
        let address = CellAddress {
            position,
            key: &key,
            actor,
            is_alone: true,
            others: Room::Ample,
            wall_ms: &|| Some(5),
        };
        let write = |count: usize| {
            let run = Box::new(|_: &Context, cells: &mut Cells<'_>| {
                (0..count).for_each(|number| cells.put_at(number.to_string(), "v", None));
                Ok(())
            });
            let step =
                Step { key: key.clone(), scope: Scope { names: Vec::new(), whole: vec![key.clone()] }, run };
            let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
            transaction::execute(&bucket, &address, context, 1, (vec![step], false)).is_ok()
        };
        assert!(write(5 * RECORDS_AT_ONCE));
        let whole = engine.space().used;
        bucket.resize(NonZeroU64::new(256 << 10));
        bucket.evict_some().expect("a piece");
        assert_eq!((bucket.cell(position, &key), bucket.evicted()), (Ok(None), 1), "the header goes first");
        assert!(engine.space().used > whole / 2 && bucket.is_resizing());
        assert!(!write(1), "the old cells would be its members");
        while bucket.is_resizing() {
            bucket.evict_some().expect("a piece");
        }
        assert!(write(1));
        let cells = transaction::records::cells_of(&bucket, &key, &mut 0).expect("read");
        assert_eq!((cells.len(), bucket.evicted()), (1, 1));
    }

    #[test]
    fn small_key_counts_and_goes_as_one_record() {
        let engine = Arc::new(MemoryEngine::new());
        let bucket = cache(Some(1 << 20), &engine);
        let keys: Vec<Bytes> = (0..5_000).map(|number| format!("hash:{number}").into()).collect();
        for key in &keys {
            let address = CellAddress {
                position: Position::of(key),
                key,
                actor: Actor { assignment: 1, incarnation: 1 },
                is_alone: true,
                others: Room::Ample,
                wall_ms: &|| Some(5),
            };
            let run = Box::new(|_: &Context, cells: &mut Cells<'_>| {
                for number in 0..10 {
                    cells.put_at(format!("field{number}"), "value", None);
                }
                Ok(())
            });
            let step =
                Step { key: key.clone(), scope: Scope { names: Vec::new(), whole: vec![key.clone()] }, run };
            let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
            assert!(transaction::execute(&bucket, &address, context, 1, (vec![step], false)).is_ok());
            assert!(engine.space().used <= 1 << 20);
        }
        let members = |key| transaction::records::cells_of(&bucket, key, &mut 0).expect("read").len();
        let kept: Vec<usize> = keys.iter().map(members).filter(|count| *count > 0).collect();
        assert!(kept.iter().all(|count| *count == 10));
        assert!((2_000..5_000).contains(&kept.len()), "{}", kept.len());
        assert_eq!(bucket.evicted(), 5_000 - kept.len() as u64);
    }

    #[test]
    fn caches_share_the_memory_of_the_node() {
        let engine = Arc::new(MemoryEngine::new());
        engine.set_limit(4 << 20);
        let (one, other) = (cache(None, &engine), cache(None, &engine));
        for number in 0..100_000 {
            put(if number < 50_000 { &one } else { &other }, number);
            assert!(engine.space().used <= (4 << 20) + STEP_BYTES, "after {number} keys");
        }
        assert!(other.evicted() > 0 && has(&other, 99_999));
        let refused = run(&other, 1, |cells| cells.put(vec![0; 8 << 20], None)).expect_err("too large");
        assert!(refused.message.contains("larger"), "{refused}");
    }

    #[test]
    fn evictions_without_an_event_are_counted() {
        let bucket = cache(Some(1 << 20), &Arc::new(MemoryEngine::new()));
        bucket.take_evicted_names(true);
        (0..20_000).for_each(|number| put(&bucket, number));
        assert_eq!(bucket.take_evicted_names(true).len(), NAMES_MAX);
        assert_eq!(bucket.take_eviction_events_lost(), bucket.evicted() - NAMES_MAX as u64);
    }

    #[test]
    fn old_unread_keys_go_before_new_ones() {
        let bucket = cache(Some(1 << 20), &Arc::new(MemoryEngine::new()));
        (0..10_000).for_each(|number| put(&bucket, number));
        for number in 10_000..30_000 {
            put(&bucket, number);
            assert!(has(&bucket, number - 1_500), "key {} is recent", number - 1_500);
        }
        assert!(!(0..10_000).any(|number| has(&bucket, number)));
    }
}

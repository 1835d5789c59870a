//! The records of a bucket of either kind: its engine, and for each partition the lock under which cells change.
//!
//! Requests on one partition run one at a time under a short lock. No task holds this lock while it waits.

pub(super) mod capture;
pub(super) mod count;
pub(super) mod damage;
pub(super) mod execution;
pub(super) mod expiries;
pub(super) mod indexes;
pub(super) mod inspect;
pub(super) mod large;
pub(super) mod live;
pub(super) mod load;
pub(super) mod memory;
pub(super) mod partition;
pub(super) mod refusal;
pub(super) mod room;
pub(super) mod scan;
pub(super) mod shards;
pub(super) mod sizes;
pub(super) mod split;
pub(super) mod store;
pub(super) mod table;
pub(super) mod verdicts;
mod write_back;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use slipring_clients::ClientMemory;
use slipring_model::{BucketId, BucketName, BucketPolicy, Error, ErrorKind, PartitionId, Position};
use slipring_storage::{Engine, RecordKey, SpacedEngine, hint_all};
use slipring_tasks::{lock, lock_unless_crowded};

use super::Partition;
use super::name::CurrentName;
use super::quorum::hooks::QuorumHooks;
use super::quorum::partition::QuorumPartition;
use crate::failure::stored;
use capture::Capture;
use expiries::Expiries;
use indexes::Usage;
use large::LargeRecords;
use live::Live;
use shards::ShardFacts;
use write_back::WriteBackEngine;

/// The records of one bucket on this node, with their counts, expiry times and damage.
pub struct RecordStore {
    /// The id of its bucket.
    pub id: BucketId,
    /// The name of its bucket.
    pub name: CurrentName,
    /// The settings at the time when the bucket was opened. The layout has the current number of copies and memory.
    pub policy: BucketPolicy,
    /// The engine that stores its records.
    pub engine: Arc<dyn Engine>,
    /// The same engine with its own type, in a strong bucket.
    write_back: Option<Arc<WriteBackEngine>>,
    shards: Arc<[ShardFacts]>,
    /// Its changes and its fence, while it is being converted.
    pub capture: Arc<Capture>,
    pub(crate) bits: u8,
    pub(crate) partitions: Box<[Mutex<Partition>]>,
    /// The numbers of keys with a value. Expired values count until the node removes them.
    pub(crate) live: Live,
    /// Whether `live` includes the keys that existed when the bucket was opened.
    is_counted: Arc<AtomicBool>,
    /// Keys with a damaged record.
    pub(crate) damaged: Arc<Mutex<BTreeSet<(Position, Bytes)>>>,
    /// Counts damage, failed writes and doubts.
    troubles: Arc<AtomicU64>,
    pub(crate) orders: Arc<Usage>,
    /// The pool in which its running requests count. Absent until a node serves the bucket.
    execution: OnceLock<ClientMemory>,
    pub(super) large: Arc<LargeRecords>,
    pub(super) hooks: QuorumHooks,
}

impl RecordStore {
    /// Opens the records on `engine`. Keys that the engine already stores are counted later.
    pub(super) fn open(
        id: BucketId,
        name: BucketName,
        policy: BucketPolicy,
        engine: Arc<dyn Engine>,
        bits: u8,
    ) -> Result<Self, Error> {
        let partition =
            |(quorum, expiries)| Mutex::new(Partition { expiries, quorum, ..Partition::default() });
        let partitions =
            QuorumPartition::all(&policy, bits).zip(Expiries::all(bits)).map(partition).collect();
        let (live, damaged, is_counted) = (Live::new(), Arc::default(), Arc::new(AtomicBool::new(true)));
        let large = Arc::new(LargeRecords::new());
        let hooks = QuorumHooks::new(id, &policy, &engine);
        let engine = hooks.packed.clone().map_or(engine, |packed| packed as Arc<dyn Engine>);
        let shards = policy.shards.map(ShardFacts::all).unwrap_or_default();
        let spaces = policy.is_strong().then(|| SpacedEngine::open(Arc::clone(&engine), id).map(Arc::new));
        let write_back = spaces
            .transpose()
            .map_err(stored)?
            .map(|spaces| Arc::new(WriteBackEngine::new(id, spaces, Arc::clone(&shards))));
        let engine = write_back.clone().map_or(engine, |write_back| write_back as Arc<dyn Engine>);
        let bucket = Self {
            write_back,
            shards,
            id,
            name: CurrentName::new(name),
            policy,
            engine,
            capture: Arc::default(),
            bits,
            partitions,
            live,
            is_counted,
            damaged,
            troubles: Arc::default(),
            orders: Arc::default(),
            execution: OnceLock::new(),
            large,
            hooks,
        };
        bucket.load_flush_marks(&(Position(0)..=Position(u64::MAX)))?;
        if bucket.holds_any()? {
            bucket.recount();
        } else {
            bucket.finish_counting();
        }
        Ok(bucket)
    }

    /// The number of bits of a position that name its partition in this bucket.
    pub fn bits(&self) -> u8 {
        self.bits
    }

    /// The bytes of a cell.
    pub fn cell(&self, position: Position, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let mut cell = None;
        self.read(position, key, &mut |record| cell = record.map(Bytes::copy_from_slice))?;
        Ok(cell)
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

    #[inline(always)]
    pub(crate) fn note_use(&self, position: Position) {
        if let Some(evictor) = &self.hooks.evictor {
            evictor.note_use(position);
        }
    }

    #[inline(always)]
    pub(crate) fn read_from(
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

    /// As [`RecordStore::prefetch`], for reads alone. They lock no partition.
    pub fn prefetch_reads(&self, positions: &[Position]) {
        self.hooks.evictor.iter().for_each(|evictor| evictor.prefetch(positions));
        self.engine.prefetch(self.id, positions);
    }

    pub(crate) fn at<'k>(&self, position: Position, key: &'k [u8]) -> RecordKey<'k> {
        RecordKey { bucket: self.id, position, key }
    }

    /// Locks a partition for a request. Refuses the request after a long wait, or if too many threads wait, so that a disk that hangs does not take
    /// the threads of all others.
    #[inline(always)]
    pub(crate) fn enter(&self, position: Position) -> Result<MutexGuard<'_, Partition>, Error> {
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

    /// Locks a partition for the node's own work.
    pub(crate) fn partition(&self, position: Position) -> MutexGuard<'_, Partition> {
        lock(self.mutex(position))
    }

    #[inline(always)]
    pub(crate) fn mutex(&self, position: Position) -> &Mutex<Partition> {
        let index = position.partition(self.bits).index();
        self.partitions.get(index).expect("a bucket has every partition")
    }

    pub(super) fn partitions_of(
        &self,
        range: &RangeInclusive<Position>,
    ) -> impl Iterator<Item = PartitionId> + use<> {
        (range.start().partition(self.bits).0..=range.end().partition(self.bits).0).map(PartitionId)
    }
}

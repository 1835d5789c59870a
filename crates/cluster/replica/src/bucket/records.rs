//! The records of a bucket of either kind.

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
pub(super) mod sizes;
pub(super) mod split;
pub(super) mod store;
pub(super) mod verdicts;

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use slipring_model::{Error, ErrorKind, PartitionId, Position};
use slipring_storage::{Engine, RecordKey, hint_all};
use slipring_tasks::{lock, lock_unless_crowded};

use super::{Bucket, Partition};
use crate::failure::stored;

impl Bucket {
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
        if let Some(evictor) = &self.evictor {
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

    /// As [`Bucket::prefetch`], for reads alone. They lock no partition.
    pub fn prefetch_reads(&self, positions: &[Position]) {
        self.evictor.iter().for_each(|evictor| evictor.prefetch(positions));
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

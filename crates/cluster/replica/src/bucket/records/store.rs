//! Stores records with a logged write, and updates all that is derived from them. The entries of a shard go through its table instead.
//!
//! Invariant: the counts of keys, the expiry times, the tombstones, the orders, the summaries, the trees and the sizes of a cache change together with their
//! records, under the locks of the partitions.

use std::mem::take;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use slipring_model::{Error, PartitionId, Room, planted};
use slipring_storage::{PackCache, RecordKey, Write};
use slipring_tasks::run_for;
use smallvec::SmallVec;

use super::live::{Difference, Effect};
use crate::bucket::write_set::{NO_PACKS, WriteSet};
use crate::bucket::{Notes, Partition, RecordStore, decode};
use crate::failure::stored;

/// A locked partition that has admitted a request.
pub(crate) struct Locked<'l> {
    pub(crate) partition: &'l mut Partition,
    /// Collects the change. Without it, the change goes to the engine at once.
    pub(crate) batch: Option<&'l mut WriteSet>,
}

/// The locked partitions of some records.
pub(crate) trait Held {
    fn partition(&mut self, id: PartitionId) -> &mut Partition;
}

impl Held for Partition {
    #[inline]
    fn partition(&mut self, _: PartitionId) -> &mut Partition {
        self
    }
}

/// Partitions in the order in which they were locked.
pub(crate) type Guards<'b> = SmallVec<(PartitionId, MutexGuard<'b, Partition>), 1>;

impl Held for Guards<'_> {
    fn partition(&mut self, id: PartitionId) -> &mut Partition {
        let found = self.iter_mut().rfind(|(locked, _)| *locked == id);
        &mut found.expect("each change is at the position of its item").1
    }
}

/// Partitions in the order of their ids.
pub(crate) struct Sorted<'b>(pub(crate) Guards<'b>);

impl Held for Sorted<'_> {
    fn partition(&mut self, id: PartitionId) -> &mut Partition {
        let at = self.0.partition_point(|(locked, _)| *locked < id);
        &mut self.0.get_mut(at).expect("the partition of each change is locked").1
    }
}

impl RecordStore {
    /// Stores the record in `partition.scratch` if there is room for it, or adds it to the batch.
    #[inline]
    pub(crate) fn store_one(
        &self,
        Locked { partition, batch }: Locked<'_>,
        at: RecordKey<'_>,
        difference: &Difference,
        others: Option<Room>,
    ) -> Result<(), Error> {
        let room = self.check_room(at.key, partition.scratch.len(), difference, others);
        // Planted bug: a replica acknowledges a cell that its full disk refused.
        if room.is_err() && planted("AckWithoutRoom") {
            return Ok(());
        }
        // The caller returns at once after an error, so a large record would stay in each partition.
        room.inspect_err(|_| partition.trim_scratch())?;
        if let Some(batch) = batch {
            batch.add_record(at.position, at.key, difference, partition.record(difference));
            return Ok(());
        }
        let scratch = take(&mut partition.scratch);
        let write = Write { at, record: difference.is_kept.then_some(&scratch) };
        let effect = Effect { was: difference.was, is: difference.is };
        let result = self.store(partition, &[write], &[effect], &NO_PACKS, Some(difference.before));
        partition.scratch = scratch;
        result.inspect_err(|_| partition.trim_scratch())
    }

    /// Stores all changes of a batch. The caller has checked the room for them.
    pub(crate) fn store_all(&self, held: &mut impl Held, batch: &WriteSet) -> Result<(), Error> {
        if batch.is_empty() {
            return Ok(());
        }
        let write = |(position, key, record)| Write { at: self.at(position, key), record };
        self.store(held, &batch.records().map(write).collect::<Vec<_>>(), batch.effects(), &batch.packs, None)
    }

    /// Stores records, each with its effect. Writes beyond the effects belong to no bucket, and only share the batch.
    ///
    /// If this fails, the engine may have stored all of them, or none.
    #[inline(always)]
    pub(crate) fn store(
        &self,
        held: &mut impl Held,
        writes: &[Write<'_>],
        effects: &[Effect],
        packs: &PackCache,
        replaced_bytes: Option<usize>,
    ) -> Result<(), Error> {
        let size = |write: &Write<'_>| write.record.map_or(0, <[u8]>::len);
        // An index is counted under the lock of its partition, so these counts include those of all held partitions.
        if !self.hooks.summaries.is_empty() || !self.orders.is_empty() {
            for write in writes.iter().take(effects.len()) {
                self.note_in_indexes(held.partition(write.at.position.partition(self.bits)), write);
            }
        }
        let result = run_for(writes.iter().map(size).sum(), || match &self.hooks.evictor {
            // An eviction may have changed a pack since the batch has read it.
            Some(evictor) => evictor.write(self, writes, replaced_bytes),
            None => match &self.hooks.packed {
                Some(packed) => packed.apply_with(writes, packs, |writes| packed.inner().apply(writes)),
                None => self.engine.apply(writes),
            }
            .map_err(stored),
        });
        for (write @ Write { at, record }, effect) in writes.iter().zip(effects) {
            let partition = held.partition(at.position.partition(self.bits));
            // A failed write may still be visible.
            partition
                .quorum
                .tree
                .take_if(|tree| result.is_err() || !tree.note(at.position, effect.was.digest, *record));
            self.large.note(at.position, size(write));
            if result.is_ok() {
                partition.note(&self.live, (at.position, at.key), effect.was, effect.is);
                if effect.was.is_live
                    && !effect.is.is_live
                    && let Some(conflicts) = &self.hooks.conflicts
                {
                    conflicts.add(at.key, &[]);
                }
                if effect.is.is_tombstone
                    && let Ok(cell) = decode(*record)
                {
                    partition.note_tombstone(at.position, &cell);
                } else if let Some((conflicts, record)) = self.hooks.conflicts.as_ref().zip(*record)
                    && !effect.is.is_live
                {
                    // The winner has expired, and a loser keeps the cell from the purge.
                    conflicts.add(at.key, record);
                }
            } else {
                partition.drop_indexes();
            }
        }
        self.capture.note(writes, effects.len());
        if let Some(written) = &self.hooks.written {
            self.note_written(written, held, writes);
        }
        result.inspect_err(|_| {
            self.troubles.fetch_add(1, Ordering::Release);
        })
    }

    /// Notes the records of partitions with a change of this node. The cells of other replicas have their own senders.
    #[cold]
    fn note_written(&self, written: &Notes, held: &mut impl Held, writes: &[Write<'_>]) {
        let id = |write: &Write<'_>| write.at.position.partition(self.bits);
        for write in writes.iter().filter(|write| write.record.is_some()) {
            if held.partition(id(write)).quorum.has_own_change {
                written.add(write.at.key, &[]);
            }
        }
        writes.iter().for_each(|write| held.partition(id(write)).quorum.has_own_change = false);
    }

    /// Drops the trees and counts of all records, because a failed write may still be visible.
    pub fn doubt(&self) {
        self.troubles.fetch_add(1, Ordering::Release);
        for partition in &self.partitions {
            let mut partition = partition.lock();
            partition.quorum.tree = None;
            partition.drop_indexes();
        }
        self.recount();
    }
}

//! Repair and replication in a cache that has evicted keys.
//!
//! Such a cache cannot tell a key that it never had from one with an evicted value that was newer than those of other replicas.
//! So repair never gives it a key that it lacks, and the other replicas remove theirs.
//!
//! It also forgets the members and increments that other coordinators gave to an evicted key. Its deletion or its new value
//! would not cover them, so the replicas that still have them evict the key.

use std::sync::atomic::Ordering;

use slipring_model::{Error, Position, record_name};
use slipring_service::{Cell, Content, PlainCell};

use super::eviction::Evictor;
use crate::bucket::records::live::Counts;
use crate::bucket::write_set::WriteSet;
use crate::bucket::{CellAddress, Locked, Partition, QuorumReplica, Refusal};
use crate::failure::stored;

impl QuorumReplica {
    /// Whether this cache has removed a record that it had accepted. A deletion is such a record too.
    #[inline]
    pub fn has_forgotten(&self) -> bool {
        self.hooks.has_forgotten.load(Ordering::Acquire)
    }

    /// Merges a cell that repair has found on another replica. Returns `false` if this cache may have evicted a newer one.
    pub fn merge_found(
        &self,
        position: Position,
        key: &[u8],
        cell: &[u8],
        epoch: u64,
    ) -> Result<bool, Refusal> {
        let mut partition = self.enter(position)?;
        partition.admit(epoch)?;
        if self.has_forgotten() && self.cell(position, key)?.is_none() {
            return Ok(false);
        }
        self.merge_in(Locked { partition: &mut partition, batch: None }, position, key, cell).map(|_| true)
    }

    /// Whether this is a cache, and a cell that arrives deletes or replaces its key without knowing all writes in the record.
    #[inline]
    pub(crate) fn is_overlooked(&self, name: &[u8], record: Option<&[u8]>, arrived: &[u8]) -> bool {
        // Of two strings, the later one wins anyway.
        let record = record.filter(|record| self.hooks.evictor.is_some() && PlainCell::of(record).is_none());
        record.is_some_and(|record| !record_name::is_cell(name) && overlooks(arrived, record))
    }

    /// Evicts such a key. The caller drops the cell that has arrived, so that two replicas never swap their versions.
    pub(crate) fn evict_overlooked(
        &self,
        partition: &mut Partition,
        position: Position,
    ) -> Result<(), Error> {
        let evict = |evictor: &Evictor| evictor.evict(self, partition, *position.of_cells().start());
        self.hooks.evictor.as_deref().map_or(Ok(()), evict)
    }

    /// Removes all records of a key from a cache. Returns whether there were any. Other buckets keep theirs.
    pub fn invalidate(&self, position: Position) -> Result<bool, Error> {
        if self.hooks.evictor.is_none() {
            return Ok(false);
        }
        let (mut partition, mut batch) = (self.enter(position)?, WriteSet::default());
        if partition.is_over {
            return Err(Refusal::Stale.into());
        }
        let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
            let cell = self.decode(position, name, record);
            batch.remove(position, name, cell.as_ref().map_or_else(Counts::of_damaged, Counts::of));
            true
        };
        self.engine.scan(self.id, position.of_cells(), None, visit).map_err(stored)?;
        if !batch.is_empty() {
            self.hooks.note_forgetting();
        }
        self.store_all(&mut *partition, &batch).map(|()| !batch.is_empty())
    }

    /// Whether other replicas may have keys that this one has evicted.
    #[inline]
    pub(crate) fn may_lack_keys(&self, address: &CellAddress<'_>) -> bool {
        !address.is_alone && self.has_forgotten()
    }
}

/// Whether members or increments of `ours` would outlast a deletion or a new value in `theirs`.
fn overlooks(theirs: &[u8], ours: &[u8]) -> bool {
    let (Ok(theirs), Ok(ours)) = (Cell::decode(theirs), Cell::decode(ours)) else { return false };
    if theirs.context.descends(&ours.context) || ours.context.descends(&theirs.context) {
        return false;
    }
    let has_unseen = |cell: &Cell<'_>, by: &Cell<'_>, is_sum: bool| {
        let mut unseen = cell.siblings.iter().filter(|sibling| !by.context.covers(sibling.dot));
        unseen.any(|sibling| matches!(sibling.content, Content::Sum(_)) == is_sum)
    };
    let ends_collection = ours.cleared().filter(|_| !ours.is_bare()).is_some_and(|cleared| {
        !theirs.has_value() || theirs.cleared().is_some_and(|more| !cleared.descends(&more))
    });
    ends_collection || has_unseen(&ours, &theirs, true) && has_unseen(&theirs, &ours, false)
}

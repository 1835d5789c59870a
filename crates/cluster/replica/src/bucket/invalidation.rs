//! Repair in a cache that has evicted keys.
//!
//! Such a cache cannot tell a key that it never had from one with an evicted value that was newer than those of other replicas.
//! So repair never gives it a key that it lacks, and the other replicas remove theirs.

use std::sync::atomic::Ordering;

use slipring_model::{Error, Position};

use super::batch::Batch;
use super::live::Counts;
use super::{Bucket, Locked, Refusal};
use crate::failure::stored;

impl Bucket {
    /// Whether this cache has removed a record that it had accepted. A deletion is such a record too.
    #[inline]
    pub fn has_forgotten(&self) -> bool {
        self.has_forgotten.load(Ordering::Acquire)
    }

    /// Must come before the removal, so that a task that misses the record also sees this.
    pub(super) fn note_forgetting(&self) {
        self.has_forgotten.store(true, Ordering::Release);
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

    /// Removes all records of a key from a cache. Returns whether there were any. Other buckets keep theirs.
    pub fn invalidate(&self, position: Position) -> Result<bool, Error> {
        if self.evictor.is_none() {
            return Ok(false);
        }
        let (mut partition, mut batch) = (self.enter(position)?, Batch::default());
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
            self.note_forgetting();
        }
        self.store_batch(&mut *partition, &batch).map(|()| !batch.is_empty())
    }
}

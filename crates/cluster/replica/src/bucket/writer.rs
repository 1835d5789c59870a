//! Changes to many keys of a bucket, with one write to the disk for each batch of them.
//!
//! The writer keeps the partition of each change locked until the engine has the batch. So no request sees or builds on a
//! change that the operating system lacks. A batch ends early at a key that it has already, and at a busy partition.
//!
//! Invariant: a writer waits for a partition only while it holds none, so writers cannot deadlock.

use bytes::Bytes;
use parking_lot::MutexGuard;
use slipring_model::bucket::EngineKind;
use slipring_model::{Error, Mutant, PartitionId, Position};
use slipring_service::{Cells, Context};
use slipring_tasks::DiskSeries;

use super::batch::Batch;
use super::store::Held;
use super::{Bucket, CellAddress, Executed, Locked, Partition, Refusal};

/// The most changes in a batch. Other requests on their partitions wait for all of them.
const BATCH_CHANGES_MAX: usize = 32;
/// A batch ends once it has so many bytes.
const BATCH_BYTES: usize = 128 * 1024;

/// Collects changes for [`Writer::change_all`].
pub struct Writer<'b> {
    bucket: &'b Bucket,
    locked: Vec<(PartitionId, MutexGuard<'b, Partition>)>,
    /// Absent if each change goes to the engine at once.
    batch: Option<Batch>,
}

impl<'b> Writer<'b> {
    /// Calls `change` for each item in order. It may change one key, at the position of the item, and must wake no task.
    ///
    /// Returns the results once the changes are stored. If the engine refuses a batch, all its items have that error.
    pub fn change_all<I, R>(
        bucket: &'b Bucket,
        items: impl ExactSizeIterator<Item = (Position, I)>,
        mut change: impl FnMut(&mut Self, Position, I) -> Result<R, Refusal>,
    ) -> Vec<Result<R, Refusal>> {
        let _series = DiskSeries::begin();
        // In memory a batch saves nothing.
        let size =
            if bucket.spec.engine() == EngineKind::Disk { items.len().min(BATCH_CHANGES_MAX) } else { 1 };
        let batch = (size > 1).then(|| Batch::with_room_for(size));
        let mut writer = Self { bucket, locked: Vec::with_capacity(size), batch };
        let (mut results, mut stored) = (Vec::with_capacity(items.len()), 0);
        for (position, item) in items {
            if !writer.try_to_extend(position) {
                writer.end_batch(results.split_at_mut(stored).1);
                stored = results.len();
            }
            results.push(change(&mut writer, position, item));
        }
        writer.end_batch(results.split_at_mut(stored).1);
        results
    }

    /// As [`Bucket::execute`]. If other replicas need the changed cell, `keep` gets it, and returns the cell of the result.
    pub fn execute<R>(
        &mut self,
        address: &CellAddress<'_>,
        (context, epoch): (Context, u64),
        run: impl FnOnce(&Context, &mut Cells<'_>) -> R,
        keep: impl FnOnce(&[u8]) -> Option<Bytes>,
    ) -> Result<Executed<R>, Refusal> {
        self.bucket.execute_in(self.admit(address.position, epoch)?, address, context, (run, keep))
    }

    /// As [`Bucket::merge_and_look`], for a single cell.
    pub fn merge(
        &mut self,
        position: Position,
        key: &[u8],
        cell: &[u8],
        epoch: u64,
    ) -> Result<Option<Bytes>, Refusal> {
        self.bucket.merge_in(self.admit(position, epoch)?, position, key, cell)
    }

    /// Locks the partition of a position without a wait, if the batch has begun and can take a change there.
    fn try_to_extend(&mut self, position: Position) -> bool {
        let has_room = self.batch.as_ref().is_some_and(|batch| {
            (1..BATCH_CHANGES_MAX).contains(&batch.len())
                && batch.bytes() < BATCH_BYTES
                && !batch.has(position)
        });
        let id = position.partition(self.bucket.bits);
        if !has_room || self.locked.iter().any(|(locked, _)| *locked == id) {
            return has_room;
        }
        let Some(partition) = self.bucket.mutex(position).try_lock() else { return false };
        self.locked.push((id, partition));
        true
    }

    fn admit(&mut self, position: Position, epoch: u64) -> Result<Locked<'_>, Refusal> {
        let id = position.partition(self.bucket.bits);
        if self.locked.is_empty() {
            self.locked.push((id, self.bucket.enter(position)?));
        }
        let partition = self.locked.partition(id);
        partition.admit(epoch)?;
        Ok(Locked { partition, batch: self.batch.as_mut() })
    }

    /// Stores the batch, and unlocks its partitions. `results` are those of its items.
    fn end_batch<R>(&mut self, results: &mut [Result<R, Refusal>]) {
        if let Err(error) = self.store() {
            results
                .iter_mut()
                .filter(|result| result.is_ok())
                .for_each(|result| *result = Err(error.clone().into()));
        }
        self.batch.iter_mut().for_each(Batch::clear);
        self.locked.clear();
    }

    fn store(&mut self) -> Result<(), Error> {
        match &self.batch {
            Some(batch) if !Mutant::AckBeforeBatch.is_planted() => {
                self.bucket.store_batch(&mut self.locked, batch)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::{Actor, BucketId, BucketSpec, Room};
    use slipring_storage::Engine;
    use slipring_storage::faults::FaultyEngine;

    use super::*;

    fn bucket(engine: impl Engine) -> Bucket {
        let name = "default".parse().expect("a name");
        Bucket::open(BucketId(0), name, BucketSpec::durable(), Arc::new(engine), 4).expect("a bucket")
    }

    /// Adds one to each key. Returns the numbers before, or `None` for a failure.
    fn increase(bucket: &Bucket, keys: &[u8]) -> Vec<Option<i64>> {
        let keys = keys.iter().map(|key| (Position::of(&[*key]), [*key]));
        let results = Writer::change_all(bucket, keys, |writer, position, key| {
            let (actor, others) = (Actor::default(), Room::Ample);
            let address =
                CellAddress { position, key: &key, actor, is_alone: true, others, wall_ms: &|| Some(5) };
            let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
            writer.execute(
                &address,
                (context, 1),
                |_, cells| {
                    cells.add(1);
                    cells.integer().expect("a number").unwrap_or(0)
                },
                |_| None,
            )
        });
        results.into_iter().map(|result| Some(result.ok()?.response)).collect()
    }

    #[test]
    fn change_sees_earlier_changes_of_its_key() {
        let bucket = bucket(FaultyEngine::default());
        assert_eq!(increase(&bucket, b"abacab"), [0, 0, 1, 0, 2, 1].map(Some));
        assert_eq!((0..2).map(|half| bucket.live(PartitionId(half), 1, 5)).sum::<u64>(), 3);
    }

    #[test]
    fn refused_batch_fails_all_its_changes() {
        let engine = FaultyEngine::default();
        let bucket = bucket(engine.clone());
        engine.fail_with(Some(slipring_storage::Error::Stopped("broken".to_owned())));
        assert_eq!(increase(&bucket, b"abc"), [None; 3]);
        engine.fail_with(None);
        assert_eq!(increase(&bucket, b"abc"), [Some(0); 3]);
    }

    #[test]
    fn writers_in_opposite_orders_lose_no_change() {
        let bucket = bucket(FaultyEngine::default());
        let (up, down): (Vec<u8>, Vec<u8>) = ((0..50).collect(), (0..50).rev().collect());
        // A busy machine may keep a thread from its lock until it is refused. A deadlock would do so many times.
        let run = |keys: &[u8]| (0..100).flat_map(|_| increase(&bucket, keys)).flatten().count() as i64;
        let done: i64 = std::thread::scope(|threads| {
            let threads = [&up, &down, &up, &down].map(|keys| threads.spawn(|| run(keys)));
            threads.into_iter().map(|thread| thread.join().expect("no panic")).sum()
        });
        assert_eq!(increase(&bucket, &up).into_iter().flatten().sum::<i64>(), done);
        assert!(done >= 400 * 50 - 8, "{done}");
    }
}

//! Changes to many keys of a bucket, with one write to the disk for each batch of them.
//!
//! The writer keeps the partition of each change locked until the engine has the batch. So no request sees or builds on a
//! change that the operating system lacks. A batch ends early at a busy partition, and before an item that could read one of its changes.
//!
//! Invariant: a writer waits for a partition only while it holds none, so writers cannot deadlock.

use std::ops::Range;

use bytes::Bytes;
use slipring_model::bucket::EngineKind;
use slipring_model::{Error, Position, planted};
use slipring_service::keyspace::{Outcome, Source};
use slipring_service::{Bundle, Cells, Context, Queried, Query, Rules};
use slipring_tasks::DiskSeries;

use crate::bucket::records::store::{Guards, Held};
use crate::bucket::shard::base::Base;
use crate::bucket::transaction::records::run_for_records;
use crate::bucket::transaction::steps::Mode;
use crate::bucket::transaction::{Ran, Runner, Step, Transaction, Uses};
use crate::bucket::write_set::{Mark, WriteSet};
use crate::bucket::{CellAddress, Executed, Locked, QuorumReplica, Refusal};

/// The most items in a batch. Other requests on their partitions wait for all of them.
const BATCH_ITEMS_MAX: usize = 32;
/// The number of changes at which a batch ends.
const BATCH_CHANGES: usize = 256;
/// The bytes at which a batch ends.
const BATCH_BYTES: usize = 128 * 1024;
/// A header and a few members.
const USUAL_TRANSACTION_CHANGES: usize = 4;

/// Runs writes on this node's copy of a quorum bucket.
pub struct Writer<'b> {
    bucket: &'b QuorumReplica,
    locked: Guards<'b>,
    /// The expected number of items in a batch.
    size: usize,
    writes: WriteSet,
    /// Whether items share a write to the engine. If not, a single record is stored straight from its partition.
    is_batching: bool,
    /// The numbers of the finished items of the batch.
    items: Range<usize>,
    /// The items of the batches that the engine has refused.
    failures: Vec<(Range<usize>, Error)>,
    _series: DiskSeries,
}

/// The records that an item may read.
#[derive(Clone, Copy)]
enum Reach {
    Record,
    /// The header and the members of one key, which all lie in its slot.
    Slot,
    Partition,
}

impl<'b> Writer<'b> {
    /// Calls `change` for each item in order. It may make one call of the writer, and must wake no task and lock no partition.
    ///
    /// Returns the results once the changes are stored. If the engine refuses a batch, all its items have that error.
    pub fn change_all<I, R>(
        bucket: &'b QuorumReplica,
        items: impl ExactSizeIterator<Item = (Position, I)>,
        mut change: impl FnMut(&mut Self, Position, I) -> Result<R, Refusal>,
    ) -> Vec<Result<R, Refusal>> {
        let mut writer = Self::new(bucket, items.len());
        let mut results = Vec::with_capacity(items.len());
        for (position, item) in items {
            results.push(change(&mut writer, position, item));
            writer.end_item();
        }
        writer.end_batch();
        for (items, error) in &writer.failures {
            for result in results.get_mut(items.clone()).unwrap_or_default() {
                if result.is_ok() {
                    *result = Err(error.clone().into());
                }
            }
        }
        results
    }

    /// As [`Writer::change_all`], for one item.
    pub fn change_one<R>(
        bucket: &'b QuorumReplica,
        change: impl FnOnce(&mut Self) -> Result<R, Refusal>,
    ) -> Result<R, Refusal> {
        let mut writer = Self::new(bucket, 1);
        let result = change(&mut writer)?;
        writer.end_batch();
        writer.failures.pop().map_or(Ok(result), |(_, error)| Err(error.into()))
    }

    /// As [`QuorumReplica::execute`]. If other replicas need the changed cell, `keep` gets it, and returns the cell of the result.
    pub fn execute<R>(
        &mut self,
        address: &CellAddress<'_>,
        (context, epoch): (Context, u64),
        run: impl FnOnce(&Context, &mut Cells<'_>) -> R,
        keep: impl FnOnce(&[u8]) -> Option<Bytes>,
    ) -> Result<Executed<R>, Refusal> {
        self.bucket.execute_in(self.admit(address.position, epoch)?, address, context, (run, keep))
    }

    /// Runs the requests of a transaction in order. Each sees the changes of those before it.
    ///
    /// `address` has the first key. With `is_all_or_none`, nothing is stored if one of the requests changes nothing. The bundle is
    /// absent if this node has the only copy.
    pub fn execute_steps(
        &mut self,
        address: &CellAddress<'_>,
        context: Context,
        epoch: u64,
        steps: Vec<Step<'_>>,
        is_all_or_none: bool,
    ) -> Ran {
        let mode = if is_all_or_none { Mode::AllOrNone } else { Mode::Plain };
        let bucket = self.bucket;
        self.begin(address.position, Reach::Partition, epoch)?
            .execute_steps(bucket, address, context, steps, mode)
    }

    /// As [`Writer::execute_steps`], for one request with a query. `step` makes the request from answers of the same instant.
    ///
    /// # Errors
    /// `Stale` also if the order of the key is not ready.
    pub fn execute_query<'s>(
        &mut self,
        address: &CellAddress<'_>,
        context: Context,
        epoch: u64,
        query: &Query,
        rules: &'static dyn Rules,
        step: impl FnOnce(Queried) -> Step<'s>,
    ) -> Ran {
        let bucket = self.bucket;
        let transaction = self.begin(address.position, Reach::Partition, epoch)?;
        transaction.partition.quorum.summaries.release(address.key);
        let order = bucket.order(transaction.partition, address.key, rules)?.ok_or(Refusal::Stale)?;
        let steps = vec![step(order.answer(query))];
        transaction.execute_steps(bucket, address, context, steps, Mode::Query)
    }

    /// Runs commands or scripts on the keys that they declare. The partitions of the whole batch stay locked meanwhile.
    ///
    /// # Errors
    /// `Stale` also if a key needs a summary that is not ready.
    pub fn execute_on_demand(
        &mut self,
        address: &CellAddress<'_>,
        context: Context,
        epoch: u64,
        uses: &Uses,
        runner: Runner<'_>,
        mut run: impl FnMut(&dyn Source, Context) -> Result<Outcome, Error>,
    ) -> Ran {
        let bucket = self.bucket;
        bucket.make_room_for_summaries();
        let reach = if uses.has_one_key() { Reach::Slot } else { Reach::Partition };
        let transaction = self.begin(address.position, reach, epoch)?;
        run_for_records(uses.record_count(), || {
            transaction.execute_declared(bucket, address, context, uses, runner, &mut run)
        })
    }

    /// As [`QuorumReplica::merge_and_look`].
    pub fn merge(
        &mut self,
        position: Position,
        key: &[u8],
        cell: &[u8],
        epoch: u64,
    ) -> Result<Option<Bytes>, Refusal> {
        if Bundle::is(cell) {
            let bucket = self.bucket;
            self.begin(position, Reach::Partition, epoch)?.merge(bucket, position, cell)?;
            return Ok(None);
        }
        self.bucket.merge_in(self.admit(position, epoch)?, position, key, cell)
    }

    fn new(bucket: &'b QuorumReplica, items: usize) -> Self {
        // In memory a batch saves nothing.
        let is_batching = items > 1 && bucket.policy.engine == EngineKind::Disk;
        let size = if is_batching { items.min(BATCH_ITEMS_MAX) } else { 1 };
        Self {
            bucket,
            locked: Guards::with_capacity(size),
            size,
            writes: WriteSet::default(),
            is_batching,
            items: 0..0,
            failures: Vec::new(),
            _series: DiskSeries::begin(),
        }
    }

    fn begin(&mut self, position: Position, reach: Reach, epoch: u64) -> Result<Transaction<'_>, Refusal> {
        self.lock(position, reach)?;
        let partition = self.locked.partition(position.partition(self.bucket.bits));
        partition.admit(epoch)?;
        if self.writes.is_empty() {
            self.writes.reserve(self.size * USUAL_TRANSACTION_CHANGES);
        }
        Ok(Transaction::begin(Base::stored(self.bucket), partition, &mut self.writes))
    }

    #[inline(always)]
    fn admit(&mut self, position: Position, epoch: u64) -> Result<Locked<'_>, Refusal> {
        self.lock(position, Reach::Record)?;
        let partition = self.locked.partition(position.partition(self.bucket.bits));
        partition.admit(epoch)?;
        if self.is_batching && self.writes.is_empty() {
            self.writes.reserve(self.size);
        }
        Ok(Locked { partition, batch: self.is_batching.then_some(&mut self.writes) })
    }

    /// Locks the partition of an item. Ends the batch first if the item would have to wait, or could miss one of its changes.
    #[inline(always)]
    fn lock(&mut self, position: Position, reach: Reach) -> Result<(), Error> {
        let id = position.partition(self.bucket.bits);
        if !self.locked.is_empty() {
            if let Some(partition) = self.bucket.mutex(position).try_lock() {
                self.locked.push((id, partition));
                return Ok(());
            }
            if self.locked.iter().any(|(locked, _)| *locked == id) {
                let is_independent = match reach {
                    Reach::Record => !self.writes.has(position),
                    Reach::Slot => !self.writes.has_slot_of(position),
                    Reach::Partition => false,
                };
                if is_independent {
                    return Ok(());
                }
            }
            self.end_batch();
        }
        self.locked.push((id, self.bucket.enter(position)?));
        Ok(())
    }

    #[inline(always)]
    fn end_item(&mut self) {
        self.items.end += 1;
        let has_room = self.is_batching
            && self.items.len() < BATCH_ITEMS_MAX
            && (1..BATCH_CHANGES).contains(&self.writes.len())
            && self.writes.bytes() < BATCH_BYTES;
        if !has_room {
            self.end_batch();
        }
    }

    /// Stores the batch, and unlocks its partitions.
    fn end_batch(&mut self) {
        if !self.writes.is_empty() {
            // Planted bug: the changes of a batch are acknowledged although the engine has not received the batch.
            if !(self.is_batching && planted("AckBeforeBatch"))
                && let Err(error) = self.bucket.store_all(&mut self.locked, &self.writes)
            {
                self.failures.push((self.items.clone(), error));
            }
            self.writes.truncate(Mark::default());
        }
        self.items.start = self.items.end;
        self.writes.packs.clear();
        self.locked.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::{Actor, BucketId, BucketPolicy, PartitionId, Room, limits};
    use slipring_service::keyspace::{Header, KeyUse, Keyspace, MemberChange, Members, Subkey};
    use slipring_service::{Kind, Scope};
    use slipring_storage::Engine;
    use slipring_storage::faults::FaultyEngine;

    use super::*;

    fn bucket(engine: impl Engine) -> QuorumReplica {
        let name = "default".parse().expect("a name");
        QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), Arc::new(engine), 4)
            .expect("a bucket")
    }

    /// Adds one to each key. Returns the numbers before, or `None` for a failure.
    fn increase(bucket: &QuorumReplica, keys: &[u8]) -> Vec<Option<i64>> {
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

    struct NoRules;

    impl Rules for NoRules {
        fn merged(&self, _: &[u8], _: &[u8]) -> Option<Vec<u8>> {
            None
        }

        fn sort_key_of(&self, _: &[u8], _: &[u8]) -> Option<Bytes> {
            None
        }
    }

    /// Runs the write that a seed selects, on few keys. Returns its key, and the copy for other replicas.
    fn write(writer: &mut Writer<'_>, seed: u64) -> Result<(Bytes, Option<Bytes>), Refusal> {
        let mut rng = fastrand::Rng::with_seed(seed);
        let tag = rng.u8(..20);
        let keys = [(); 2].map(|()| Bytes::from(format!("{{{tag}}}{}", rng.u8(..3))));
        let address = CellAddress {
            position: Position::of(&keys[0]),
            key: &keys[0],
            actor: Actor { assignment: 1, incarnation: 1 },
            is_alone: false,
            // Without room, a transaction is rolled back after it has written its records.
            others: if rng.u8(..8) == 0 { Room::Spent } else { Room::Ample },
            wall_ms: &|| Some(5),
        };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let append = |_: &Context, cells: &mut Cells<'_>| {
            let old = cells.value().map(|value| value.bytes.into_owned()).unwrap_or_default();
            cells.put([old, vec![seed as u8]].concat(), None);
            Ok(())
        };
        let executed = match rng.u8(..4) {
            0 => writer.execute(&address, (context, 1), append, |cell| Some(Bytes::copy_from_slice(cell))),
            1 => {
                let step = |key| Step { key, scope: Scope::default(), run: Box::new(append) };
                writer.execute_steps(&address, context, 1, keys.clone().map(step).into(), false)
            }
            _ => {
                let [named, unnamed] = [(); 2].map(|()| Subkey::from(vec![Kind::Hash as u8, rng.u8(..4)]));
                let key_use = |key| KeyUse { key, members: Members::Named(vec![named.clone()]) };
                let uses = Uses::new(keys.clone().map(key_use).into());
                let runner = Runner { indexer: |_, _, _| Ok(()), rules: &NoRules, check_time: &|| Ok(()) };
                let member = MemberChange { value: Some(seed.to_string().into()), ..MemberChange::removal() };
                writer.execute_on_demand(&address, context, 1, &uses, runner, |source, context| {
                    let keyspace = Keyspace::new(source, context, false);
                    for key in &keys {
                        keyspace.put_members(key, vec![(named.clone(), member.clone())])?;
                        keyspace.put_members(key, vec![(unnamed.clone(), member.clone())])?;
                        keyspace.put(key, Header { kind: Kind::Hash, ..Header::default() })?;
                    }
                    Ok(keyspace.finish())
                })
            }
        }?;
        executed.response?;
        Ok((keys[0].clone(), executed.cell))
    }

    #[test]
    fn transactions_in_a_batch_equal_those_that_run_alone() {
        let [alone, batched, replica] = [(); 3].map(|()| bucket(FaultyEngine::default()));
        let seeds = 0..600_u32;
        let run_alone = |seed: u32| Writer::change_one(&alone, |writer| write(writer, seed.into())).ok();
        let expected: Vec<_> = seeds.clone().map(run_alone).collect();
        let items = seeds.map(|seed| (Position(0), seed.into()));
        let results = Writer::change_all(&batched, items, |writer, _, seed| write(writer, seed));
        assert!(results.into_iter().map(Result::ok).eq(expected.iter().cloned()));

        let copies: Vec<_> = expected.into_iter().flatten().collect();
        assert!((450..580).contains(&copies.len()), "{}", copies.len());
        let items = copies.iter().map(|copy| (Position::of(&copy.0), copy));
        let merged = Writer::change_all(&replica, items, |writer, position, (key, cell)| {
            writer.merge(position, key, cell.as_ref().expect("it has changed"), 1)
        });
        assert!(merged.iter().all(Result::is_ok));
        let records = |bucket: &QuorumReplica| {
            bucket.short_page(Position(0)..=Position(u64::MAX), limits::PAGE_RECORDS_MAX).expect("read")
        };
        assert_eq!(records(&batched), records(&alone));
        assert_eq!(records(&replica), records(&alone));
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

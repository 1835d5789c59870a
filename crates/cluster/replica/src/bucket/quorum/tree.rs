//! The leaves of the hash tree: the sum of the records in each slot of a partition.
//!
//! The first exchange reads the records, one piece under each lock. After that, each write also changes the sum of its slot. So a
//! node without other replicas pays nothing. Dead cells count until they are removed.
//!
//! Invariant: the sums are those of the records before `unread`.

use std::ops::RangeInclusive;

use slipring_model::{Error, PartitionId, Position, planted, record_name};
use slipring_replication::Sum;
use slipring_service::digest_of;

use crate::bucket::QuorumReplica;
use crate::bucket::records::live::Digest;
use crate::bucket::records::scan::PieceSize;
use crate::budget::{Budget, Class, PIECE_RECORDS};

/// The leaves of one partition.
pub(crate) struct Tree {
    /// The first slot, and the number of slots.
    slots: (u16, usize),
    /// Empty until the partition has a record.
    sums: Vec<Sum>,
    unread: Option<Position>,
}

impl Tree {
    fn new(partition: PartitionId, bits: u8) -> Self {
        let [first, last] = [partition.start(bits), partition.end(bits)].map(|at| at.slot().0);
        Self {
            slots: (first, usize::from(last - first) + 1),
            sums: Vec::new(),
            unread: Some(partition.start(bits)),
        }
    }

    /// Notes a write. Returns `false` if the tree has become useless, because a record is damaged.
    #[inline]
    pub(crate) fn note(&mut self, at: Position, was: Digest, record: Option<&[u8]>) -> bool {
        if self.unread.is_some_and(|unread| at >= unread) {
            return true;
        }
        let before = match was {
            Digest::Absent => Sum::default(),
            Digest::Of(digest) => Sum::of(at, digest),
            Digest::Unknown => return false,
        };
        let Ok(digest) = record.map(digest_of).transpose() else { return false };
        // Planted bug: the tree of a replica misses some writes.
        if !(planted("MissInTree") && digest.is_some_and(|digest| digest % 64 == 0)) {
            self.add(at, digest.map_or_else(Sum::default, |digest| Sum::of(at, digest)) - before);
        }
        true
    }

    #[inline]
    fn add(&mut self, at: Position, sum: Sum) {
        self.sums.resize(self.slots.1, Sum::default());
        let leaf = self
            .sums
            .get_mut(usize::from(at.slot().0 - self.slots.0))
            .expect("the record is in this partition");
        *leaf = *leaf + sum;
    }

    fn sum(&self, range: &RangeInclusive<Position>) -> Option<Sum> {
        let [first, last] = [range.start(), range.end()].map(|at| usize::from(at.slot().0 - self.slots.0));
        self.unread.is_none().then(|| self.sums.get(first..=last).unwrap_or_default().iter().copied().sum())
    }
}

impl QuorumReplica {
    /// The sum of some whole slots of one partition. Replicas with the same records have the same sum.
    ///
    /// # Errors
    /// The partition was split, or cannot be read.
    pub async fn sum(
        &self,
        range: &RangeInclusive<Position>,
        (budget, class): (&Budget, Class),
    ) -> Result<Sum, Error> {
        loop {
            if let Some(sum) = self.known_sum(range) {
                return Ok(sum);
            }
            budget.run(class, || self.grow_tree(range.start().partition(self.bits))).await?;
        }
    }

    /// As [`QuorumReplica::sum`], if it needs no read.
    pub fn known_sum(&self, range: &RangeInclusive<Position>) -> Option<Sum> {
        let partition = self.partition(*range.start());
        partition.quorum.tree.as_ref().filter(|_| !partition.is_over)?.sum(range)
    }

    /// Reads the next records of a partition into its tree.
    fn grow_tree(&self, id: PartitionId) -> Result<(), Error> {
        let partition = &mut *self.partition(id.start(self.bits));
        if partition.is_over {
            return Err(Error::unavailable("the partition was just split; try again"));
        }
        let tree = partition.quorum.tree.get_or_insert_with(|| Box::new(Tree::new(id, self.bits)));
        let Some(from) = tree.unread.take() else { return Ok(()) };
        let mut has_cleared = false;
        let size = PieceSize::of_records(PIECE_RECORDS);
        let read = self.scan_piece(from..=id.end(self.bits), size, |position, name, record| {
            if let Some(cell) = self.decode(position, name, record) {
                tree.add(position, Sum::of(position, cell.digest()));
                has_cleared |= !record_name::is_cell(name)
                    && cell.cleared().is_some_and(|seen| !seen.is_empty() || cell.is_bare());
            }
            true
        });
        // A start forgets which partitions need a sweep.
        partition.has_dead_cells |= has_cleared;
        read.map(|next| tree.unread = next).inspect_err(|_| partition.quorum.tree = None)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use proptest::prelude::*;
    use slipring_model::{Actor, BucketId, BucketPolicy, Room};
    use slipring_service::{Cells, Context, Scope};
    use slipring_storage::{Engine, MemoryEngine, Write};

    use super::*;
    use crate::bucket::transaction::{self, Step};
    use crate::bucket::{CellAddress, DropTimes, dead_cells};

    const HALVES: [PartitionId; 2] = [PartitionId(0), PartitionId(1)];

    fn open(engine: &Arc<dyn Engine>) -> QuorumReplica {
        let name = "default".parse().expect("a name");
        QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), Arc::clone(engine), 1)
            .expect("a bucket")
    }

    fn sums(bucket: &QuorumReplica) -> [Sum; 2] {
        HALVES.map(|half| {
            loop {
                match bucket.known_sum(&(half.start(1)..=half.end(1))) {
                    Some(sum) => break sum,
                    None => bucket.grow_tree(half).expect("read"),
                }
            }
        })
    }

    /// Runs one of several requests on a key. Returns the cells for other replicas.
    fn write(
        bucket: &QuorumReplica,
        (key, kind): (&Bytes, u8),
        (assignment, is_alone): (u64, bool),
    ) -> Option<Bytes> {
        let (actor, position) = (Actor { assignment, incarnation: 1 }, Position::of(key));
        let address =
            CellAddress { position, key, actor, is_alone, others: Room::Ample, wall_ms: &|| Some(5) };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let change = move |cells: &mut Cells<'_>| match kind {
            0 => cells.put("1", None),
            1 => cells.put("2", Some(9)),
            2 => cells.add(1),
            3 => cells.remove(),
            _ => (0..40).for_each(|subkey: u8| cells.put_at(vec![subkey], "v", None)),
        };
        if kind < 4 {
            return bucket.execute(&address, context, 1, |_, cells| change(cells)).expect("it ran").cell;
        }
        let run = Box::new(move |_: &Context, cells: &mut Cells<'_>| {
            change(cells);
            Ok(())
        });
        let step =
            Step { key: key.clone(), scope: Scope { names: Vec::new(), whole: vec![key.clone()] }, run };
        transaction::execute(bucket, &address, context, 1, (vec![step], false)).expect("it ran").cell
    }

    proptest! {
        #[test]
        fn tree_equals_one_that_is_built_from_scratch(
            steps in proptest::collection::vec((0..8_u8, 0..6_u8, 0..5_u8), 1..60),
            is_alone: bool,
        ) {
            let engines: [Arc<dyn Engine>; 2] = [Arc::new(MemoryEngine::new()), Arc::new(MemoryEngine::new())];
            let [bucket, other] = engines.each_ref().map(open);
            let [engine, _] = &engines;
            for (step, key, kind) in steps {
                let key = Bytes::from(vec![b'a' + key]);
                let (position, half) = (Position::of(&key), Position::of(&key).partition(1));
                match step {
                    0..=2 => drop(write(&bucket, (&key, kind), (1, is_alone))),
                    3 => {
                        let cell = write(&other, (&key, kind), (2, false));
                        cell.iter().for_each(|cell| bucket.merge(position, &key, cell, 1).expect("merged"));
                    }
                    4 => {
                        let times = DropTimes { now_ms: 9, drop_ms: 9 };
                        bucket.drop_some(half, times, |_| Some(is_alone), &mut |_, _| {}).expect("dropped");
                    }
                    5 => drop(dead_cells::sweep_some(&bucket, half.start(1), || is_alone).expect("swept")),
                    _ => bucket.grow_tree(half).expect("read"),
                }
            }
            prop_assert_eq!(sums(&bucket), sums(&open(engine)));
        }
    }

    #[test]
    fn repair_of_a_damaged_record_builds_the_tree_again() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let (bucket, key) = (open(&engine), Bytes::from_static(b"k"));
        let (cell, position) = (write(&bucket, (&key, 0), (1, false)).expect("a cell"), Position::of(&key));
        let whole = sums(&bucket);
        engine.apply(&[Write { at: bucket.at(position, &key), record: Some(b"no cell") }]).expect("stored");
        bucket.restore(position, &key, std::iter::once(&cell[..]), 1).expect("restored");
        assert_eq!(sums(&bucket), whole);
        assert_eq!(whole.iter().map(|sum| sum.count).sum::<u64>(), 1);
    }
}

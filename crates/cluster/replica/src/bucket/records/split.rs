//! Splits partitions: each successor continues the state of the partition that was split.
//!
//! The records stay in place. Only the locks and the state beside them change. So the old partition closes before its
//! successors begin: admitted requests have finished, and it admits no others.
//!
//! Invariant: a record changes under one lock at a time, and no successor issues a dot that its partition issued.

use std::sync::Arc;

use parking_lot::Mutex;
use slipring_model::{PartitionId, planted};

use crate::bucket::{Partition, RecordStore};

impl RecordStore {
    /// The same records in `1 << bits` partitions. The old partitions close.
    pub(crate) fn successor(&self, bits: u8) -> Self {
        let parts = 1_usize << bits.saturating_sub(self.bits);
        let partitions = self.partitions.iter().enumerate().flat_map(|(index, partition)| {
            let mut partition = partition.lock();
            partition.is_over = true;
            let ids = (index * parts..(index + 1) * parts).map(|part| PartitionId(part as u16));
            ids.map(|id| Mutex::new(partition.successor(id, bits))).collect::<Vec<_>>()
        });
        let partitions: Box<[_]> = partitions.collect();
        Self {
            id: self.id,
            name: self.name.clone(),
            policy: self.policy.clone(),
            engine: self.engine.clone(),
            write_back: self.write_back.clone(),
            shards: self.shards.clone(),
            capture: self.capture.clone(),
            bits,
            partitions,
            live: self.live.clone(),
            is_counted: self.is_counted.clone(),
            damaged: self.damaged.clone(),
            troubles: self.troubles.clone(),
            orders: Arc::default(),
            execution: self.execution.clone(),
            large: self.large.clone(),
            hooks: self.hooks.successor(),
        }
    }
}

impl Partition {
    /// Creates the successor with this id, one of `1 << bits` partitions, from the state of this partition.
    pub(crate) fn successor(&self, id: PartitionId, bits: u8) -> Self {
        Self {
            uncounted: self.uncounted_within(id.start(bits), id.end(bits)),
            // New dots must differ from all dots that the keys of this part have seen.
            // Planted bug: after a split, each half restarts its dot counter from one.
            counter: if planted("SplitForgetsDots") { 0 } else { self.counter },
            draws: self.draws,
            has_dead_cells: self.has_dead_cells,
            expiries: self.expiries.within(id.start(bits), id.end(bits), bits),
            quorum: self.quorum.successor(id, bits),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use slipring_model::{Actor, BucketId, BucketPolicy, Dot, Error, Position, Room};
    use slipring_service::{Cell, Context};
    use slipring_storage::MemoryEngine;

    use super::*;
    use crate::bucket::{CellAddress, DropTimes, QuorumReplica, Refusal, Wiped};
    use crate::budget::{Budget, Class};

    const ACTOR: Actor = Actor { assignment: 1, incarnation: 1 };
    const QUARTERS: [u64; 4] = [0, 1 << 62, 2 << 62, 3 << 62];

    fn bucket() -> QuorumReplica {
        let name = "default".parse().expect("a name");
        let engine = Arc::new(MemoryEngine::new());
        QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), engine, 1).expect("a bucket")
    }

    /// Writes a key that expires at once. Returns its dot.
    fn write(bucket: &QuorumReplica, at: u64) -> Result<Dot, Refusal> {
        let address = CellAddress {
            position: Position(at),
            key: b"k",
            actor: ACTOR,
            is_alone: false,
            others: Room::Ample,
            wall_ms: &|| Some(5),
        };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let executed = bucket.execute(&address, context, 1, |_, cells| {
            cells.put("v", Some(6));
        })?;
        let cell = executed.cell.expect("it changed");
        Ok(Cell::decode(&cell).expect("a cell").siblings.first().expect("a value").dot)
    }

    fn block_on<R>(work: impl Future<Output = R>) -> R {
        tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime").block_on(work)
    }

    fn root(bucket: &QuorumReplica) -> Result<slipring_replication::Sum, Error> {
        let range = Position(0)..=PartitionId(0).end(bucket.bits());
        block_on(bucket.sum(&range, (&Budget::of_this_machine(100), Class::Upkeep)))
    }

    /// Removes the expired values of a partition.
    fn sweep(bucket: &QuorumReplica, partition: u16, is_alone: bool) -> Result<usize, Error> {
        let is_alone = |at: PartitionId| (at.0 == partition).then_some(is_alone);
        let times = DropTimes { now_ms: 99, drop_ms: 99 };
        bucket.drop_some(PartitionId(0), times, is_alone, &mut |_, _| {}).map(|dropped| dropped.count)
    }

    fn count(bucket: &QuorumReplica, bits: u8) -> Vec<u64> {
        (0..1 << bits).map(|partition| bucket.live(PartitionId(partition), bits, 0)).collect()
    }

    #[test]
    fn successors_continue_the_state_and_reuse_no_dot() {
        let whole = bucket();
        let dots = [0, 0, 1 << 62, 1 << 63].map(|at| (at >> 63, write(&whole, at).expect("written")));
        whole.close(PartitionId(1), true);
        let cut = whole.split(3);
        assert_eq!((whole.bits(), cut.bits()), (1, 3));
        assert_eq!(
            (0..8).map(|at| cut.is_closed(PartitionId(at))).collect::<Vec<_>>(),
            [[false; 4], [true; 4]].concat()
        );
        (4..8).for_each(|at| cut.close(PartitionId(at), false));
        for at in QUARTERS {
            let dot = write(&cut, at).expect("written");
            assert!(
                dots.iter().all(|(half, before)| *half != at >> 63 || before.counter < dot.counter),
                "{dot:?}"
            );
        }
        let of_one_key = |at: u64| {
            let cell = cut.cell(Position(at), b"k").expect("read").expect("there");
            Cell::decode(&cell).expect("a cell").siblings.len()
        };
        assert_eq!(QUARTERS.map(of_one_key), [1; 4]);
        assert!(matches!(write(&cut, 1 << 61), Ok(dot) if dot.counter == 4));
    }

    #[test]
    fn old_partition_changes_nothing_after_the_split() {
        let whole = bucket();
        write(&whole, 0).expect("written");
        let before = root(&whole).expect("read");
        let cell = whole.cell(Position(0), b"k").expect("read").expect("there");
        let cut = whole.split(2);
        assert!(matches!(write(&whole, 0), Err(Refusal::Stale)));
        assert!(matches!(whole.merge(Position(9), b"k", &cell, u64::MAX), Err(Refusal::Stale)));
        let key = bytes::Bytes::from_static(b"k");
        let restored = whole.restore(Position(9), &key, std::iter::once(&cell[..]), u64::MAX);
        assert!(matches!(restored, Err(Refusal::Stale)));
        assert_eq!(
            whole.wipe_some(PartitionId(0), Position(0), || true).expect("nothing fails"),
            Wiped::Nothing
        );
        sweep(&whole, 0, true).expect("nothing fails");
        assert_eq!(cut.cell(Position(0), b"k").expect("read"), Some(cell));
        assert!(root(&whole).is_err(), "the old bucket would miss later changes");
        assert_eq!(root(&cut).expect("read"), before);
    }

    #[test]
    fn keys_are_counted_and_expire_as_before_the_split() {
        let whole = bucket();
        QUARTERS.iter().for_each(|at| assert!(write(&whole, *at).is_ok()));
        let cut = whole.split(2);
        assert_eq!((count(&cut, 2), count(&cut, 1), count(&whole, 1)), (vec![1; 4], vec![2; 2], vec![2; 2]));
        assert_eq!(sweep(&cut, 2, false).expect("swept"), 1, "the expiry times are kept");
        assert_eq!((count(&cut, 2), count(&cut, 1)), (vec![1, 1, 0, 1], vec![2, 1]));
    }

    #[test]
    fn successors_repair_damage_that_was_noted_before() {
        let whole = bucket();
        whole.note_damage(Position(u64::MAX), b"k");
        let cut = whole.split(2);
        cut.restore(Position(u64::MAX), &bytes::Bytes::from_static(b"k"), std::iter::empty(), 1)
            .expect("healed");
        assert!(
            cut.damaged(&Default::default(), 9).is_empty()
                && whole.damaged(&Default::default(), 9).is_empty()
        );
    }

    #[test]
    fn writers_continue_after_a_split_without_reusing_dots() {
        let whole = Arc::new(bucket());
        let (go, cut) = (std::sync::Barrier::new(3), parking_lot::Mutex::new(None::<Arc<QuorumReplica>>));
        let written = std::thread::scope(|scope| {
            let writer = |at: u64| {
                let (whole, go, cut) = (Arc::clone(&whole), &go, &cut);
                scope.spawn(move || {
                    go.wait();
                    let mut current = whole;
                    let mut dots = Vec::new();
                    while dots.len() < 4_000 {
                        match write(&current, at) {
                            Ok(dot) => dots.push(dot.counter),
                            Err(Refusal::Stale) => current = cut.lock().clone().unwrap_or(current),
                            Err(Refusal::Failed(error)) => panic!("{error}"),
                        }
                    }
                    dots
                })
            };
            let writers = [writer(0), writer(0)];
            go.wait();
            std::thread::sleep(std::time::Duration::from_millis(2));
            *cut.lock() = Some(Arc::new(whole.split(2)));
            writers.map(|writer| writer.join().expect("it ends"))
        });
        let all: BTreeSet<u64> = written.iter().flatten().copied().collect();
        assert_eq!(all.len(), 8_000, "a dot was issued twice");
    }
}

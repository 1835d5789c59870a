//! Partitions that move: the requests that they accept, and the removal of their records.

use std::sync::atomic::Ordering::SeqCst;

use slipring_model::{Error, PartitionId, Position, planted};

use super::tombstones::Tombstones;
use crate::bucket::records::live::Counts;
use crate::bucket::write_set::WriteSet;
use crate::bucket::{Partition, QuorumReplica, Refusal};
use crate::budget::PIECE_RECORDS;
use crate::failure::stored;

/// The number of records that are removed under one lock.
const WIPED_AT_ONCE: usize = PIECE_RECORDS;

/// The result of an attempt to empty a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wiped {
    /// Some records were removed. More may follow from this position on.
    Until(Position),
    /// The partition is empty.
    All,
    /// Nothing was removed, because the partition must keep its records now.
    Nothing,
}

impl QuorumReplica {
    /// Starts or stops refusing every request on a partition.
    pub fn close(&self, partition: PartitionId, is_closed: bool) {
        let mut partition = self.partition(partition.start(self.bits));
        if std::mem::replace(&mut partition.quorum.is_closed, is_closed) == is_closed {
            return;
        }
        if is_closed {
            self.closed_partitions.fetch_add(1, SeqCst);
        } else {
            self.closed_partitions.fetch_sub(1, SeqCst);
        }
    }

    /// Whether a partition refuses requests because the node is emptying it.
    #[inline]
    pub fn is_closed(&self, partition: PartitionId) -> bool {
        self.closed_partitions.load(SeqCst) > 0 && self.partition(partition.start(self.bits)).quorum.is_closed
    }

    /// Removes some records of a partition, from a position on, if `is_left` returns `true` under the partition's lock.
    pub fn wipe_some(
        &self,
        partition: PartitionId,
        from: Position,
        is_left: impl Fn() -> bool,
    ) -> Result<Wiped, Error> {
        let mut guard = self.partition(partition.start(self.bits));
        if guard.is_over || !is_left() {
            return Ok(Wiped::Nothing);
        }
        let (mut batch, mut last) = (WriteSet::default(), from);
        // Start at `from`: a scan needs time to skip records that were removed before.
        let range = from..=partition.end(self.bits);
        self.engine
            .scan(self.id, range, None, &mut |position, key, _| {
                // The counts of the partition are cleared at the end.
                batch.remove(position, key, Counts::default());
                last = position;
                batch.len() < WIPED_AT_ONCE
            })
            .map_err(stored)?;
        guard.drop_indexes();
        guard.quorum.tree = None;
        self.store_all(&mut *guard, &batch)?;
        let next = (batch.len() >= WIPED_AT_ONCE).then_some(last);
        if next.is_none() {
            guard.uncounted = None;
            guard.expiries.clear();
            guard.quorum.tombstones = Tombstones::new(self.bits);
            self.live.clear(partition, self.bits);
            let mut damaged = self.damaged.lock();
            damaged.retain(|(position, _)| position.partition(self.bits) != partition);
        }
        Ok(next.map_or(Wiped::All, Wiped::Until))
    }
}

impl Partition {
    #[inline]
    pub(crate) fn admit(&self, epoch: u64) -> Result<(), Refusal> {
        // Planted bug: a replica answers requests that were made under an older layout.
        if self.is_over || epoch < self.quorum.fence && !planted("IgnoreFence") {
            return Err(Refusal::Stale);
        }
        if self.quorum.is_closed {
            return Err(
                Error::unavailable("the partition is being emptied of an earlier copy; try again").into()
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::{Actor, BucketId, BucketPolicy, Dot, ErrorKind, Timestamp};
    use slipring_service::{Cell, Change};
    use slipring_storage::{Engine, MemoryEngine, Write};

    use super::*;

    const LOWEST: Position = Position(0);
    const LOW: Position = Position(7);
    const HIGH: Position = Position(u64::MAX);

    fn open(engine: &Arc<dyn Engine>) -> QuorumReplica {
        let name = "default".parse().expect("a name");
        QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), Arc::clone(engine), 1)
            .expect("a bucket")
    }

    fn bucket() -> QuorumReplica {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        open(&engine)
    }

    fn cell() -> Vec<u8> {
        let change = Change::Put { value: "v".into(), expires_at: None, seen: None };
        let dot = Dot { actor: Actor { assignment: 1, incarnation: 1 }, counter: 1 };
        let mut bytes = Vec::new();
        Cell::default().changed(&change, dot, Timestamp(1)).encode(&mut bytes);
        bytes
    }

    #[test]
    fn requests_under_an_older_layout_are_refused() {
        let bucket = bucket();
        let merge = |position, epoch| bucket.merge(position, b"k", &cell(), epoch);
        bucket.raise(PartitionId(0), Some(5), Default::default());
        assert!(matches!(merge(LOW, 4), Err(Refusal::Stale)));
        assert!(merge(LOW, 5).is_ok() && merge(LOW, 6).is_ok());
        assert!(merge(HIGH, 0).is_ok(), "the other partition has no fence");
        bucket.raise(PartitionId(0), None, Default::default());
        assert!(matches!(merge(LOW, 6), Err(Refusal::Stale)), "a node without a copy accepts no cells");
    }

    #[test]
    fn partition_refuses_cells_while_it_is_emptied() {
        let bucket = bucket();
        let merge = |position| bucket.merge(position, b"k", &cell(), 1);
        bucket.close(PartitionId(0), true);
        assert!(bucket.is_closed(PartitionId(0)) && !bucket.is_closed(PartitionId(1)));
        for is_closed in [false, true, true, false, false] {
            bucket.close(PartitionId(1), is_closed);
            assert_eq!([0, 1].map(|at| bucket.is_closed(PartitionId(at))), [true, is_closed]);
        }
        let Err(Refusal::Failed(error)) = merge(LOW) else { panic!("the partition accepted a cell") };
        assert_eq!(error.kind, ErrorKind::Unavailable);
        assert!(merge(HIGH).is_ok());
        bucket.close(PartitionId(0), false);
        assert!(merge(LOW).is_ok());
    }

    #[test]
    fn partition_is_emptied_in_pieces_and_its_neighbour_is_not() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let cell = cell();
        let positions = (0..=WIPED_AT_ONCE as u64).map(Position).chain([HIGH]);
        let at = |position| slipring_storage::RecordKey { bucket: BucketId(0), position, key: b"k" };
        let writes: Vec<Write<'_>> =
            positions.map(|position| Write { at: at(position), record: Some(&cell) }).collect();
        engine.apply(&writes).expect("stored");
        let bucket = open(&engine);
        let [low, high] = [PartitionId(0), PartitionId(1)];
        [low, high].iter().for_each(|part| while bucket.count_some(*part).expect("read") {});
        bucket.note_damage(LOW, b"k");
        bucket.note_damage(HIGH, b"k");
        let rest = || bucket.keys(LOW..=HIGH, 10, 0).expect("read").0.len();
        assert_eq!(bucket.wipe_some(low, LOWEST, || false).expect("nothing fails"), Wiped::Nothing);
        assert_eq!(bucket.live(low, 1, 0), WIPED_AT_ONCE as u64 + 1, "a refused wipe keeps all records");
        let Wiped::Until(next) = bucket.wipe_some(low, LOWEST, || true).expect("wiped") else {
            panic!("one record is left")
        };
        assert_eq!(next, Position(WIPED_AT_ONCE as u64 - 1));
        assert_eq!((rest(), bucket.live(low, 1, 0)), (2, WIPED_AT_ONCE as u64 + 1), "one record is left");
        assert_eq!(bucket.wipe_some(low, next, || true).expect("wiped"), Wiped::All);
        assert_eq!((rest(), bucket.live(low, 1, 0), bucket.live(high, 1, 0)), (1, 0, 1));
        assert!(!bucket.is_damaged_within(Position(0), LOW) && bucket.is_damaged_within(HIGH, HIGH));
    }

    #[test]
    fn damage_is_found_in_a_range_including_its_last_position() {
        let bucket = bucket();
        bucket.note_damage(LOW, b"k");
        let within = |from, to| bucket.is_damaged_within(Position(from), Position(to));
        assert!(within(0, 7) && within(7, 9));
        assert!(!within(0, 6) && !within(8, 9));
    }
}

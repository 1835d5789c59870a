//! The purge of one replica, beside a second one that has not reached the same floor.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{Actor, BucketId, BucketPolicy, Room};
use slipring_service::{Bundle, Cells, Context, Scope};
use slipring_storage::{Engine, MemoryEngine};

use super::super::tombstones::Tombstones;
use super::*;
use crate::bucket::transaction::{self, Step};
use crate::bucket::{CellAddress, DropTimes, Refusal, dead_cells};

const HALVES: [PartitionId; 2] = [PartitionId(0), PartitionId(1)];
const ACTOR: Actor = Actor { assignment: 1, incarnation: 1 };

/// A replica, and the floors that it has reached.
struct Replica {
    bucket: QuorumReplica,
    floors: Floors,
    actor: Actor,
}

impl Replica {
    fn on(engine: Arc<dyn Engine>) -> Self {
        let name = "default".parse().expect("a name");
        let bucket =
            QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), engine, 1).expect("a bucket");
        Self { bucket, floors: Floors::default(), actor: ACTOR }
    }

    fn new() -> Self {
        Self::on(Arc::new(MemoryEngine::new()))
    }

    /// Runs a request on a key and all its cells. Returns the bundle for other replicas.
    fn run(&self, key: &str, change: impl Fn(&mut Cells<'_>)) -> Bytes {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let (position, actor) = (Position::of(&key), self.actor);
        let address = CellAddress {
            position,
            key: &key,
            actor,
            is_alone: false,
            others: Room::Ample,
            wall_ms: &|| Some(5),
        };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let run = Box::new(|_: &Context, cells: &mut Cells<'_>| {
            change(cells);
            Ok(())
        });
        let step =
            Step { key: key.clone(), scope: Scope { names: Vec::new(), whole: vec![key.clone()] }, run };
        let ran =
            transaction::execute(&self.bucket, &address, context, self.floors.epoch, (vec![step], false));
        ran.expect("it ran").cell.expect("it has changed something")
    }

    fn merge(&self, key: &str, cell: &[u8], epoch: u64) -> Result<(), Refusal> {
        self.bucket.merge(Position::of(key.as_bytes()), key.as_bytes(), cell, epoch)
    }

    /// Runs rounds that seal all writes so far. Returns the number of removed records.
    fn rounds(&mut self, count: usize) -> usize {
        let mut removed = 0;
        for _ in 0..count {
            let stamp = HALVES.map(|half| self.bucket.stock(half).0).into_iter().max().unwrap_or_default();
            self.floors = self.floors.advanced(self.floors.epoch + 1, Floor { stamp, expired_ms: 100 });
            let last = (self.actor.incarnation > 1)
                .then(|| Actor { incarnation: self.actor.incarnation - 1, ..ACTOR });
            for half in HALVES {
                let retired = Retired { last: Vec::from_iter(last), stamp: self.floors.seen.stamp };
                self.bucket.raise(half, Some(self.floors.epoch), (self.floors, retired));
                while self.bucket.is_purge_due(half) {
                    removed += self.bucket.purge_some(half).expect("purged");
                }
            }
        }
        removed
    }

    /// The numbers of records and of tombstones.
    fn counts(&self) -> (usize, u64) {
        let mut records = 0;
        let visit = &mut |_, _: &[u8], _: Option<&[u8]>| {
            records += 1;
            true
        };
        self.bucket.engine.scan(BucketId(0), Position(0)..=Position(u64::MAX), None, visit).expect("read");
        (records, HALVES.map(|half| self.bucket.tombstones(half)).iter().sum())
    }

    /// Writes a thousand keys, deletes a quarter of them, and lets another quarter expire.
    fn fill(&self) {
        for number in 0..1_000 {
            self.run(&number.to_string(), |cells| cells.put("v", (number % 4 == 1).then_some(100)));
        }
        (0..1_000)
            .step_by(4)
            .for_each(|number: u32| drop(self.run(&number.to_string(), |cells| cells.remove())));
        let mut next = Some(PartitionId(0));
        while let Some(from) = next {
            let times = DropTimes { now_ms: 100, drop_ms: 100 };
            next = self.bucket.drop_some(from, times, |_| Some(false), &mut |_, _| {}).expect("dropped").next;
        }
    }
}

#[test]
fn tombstones_go_in_the_third_round_and_values_stay() {
    // With 20 bits, a partition remembers one position.
    for bits in [1, 20] {
        let mut replica = Replica::new();
        HALVES.iter().for_each(|half| {
            replica.bucket.partition(half.start(1)).quorum.tombstones = Tombstones::new(bits)
        });
        replica.fill();
        assert_eq!((replica.rounds(1), replica.counts()), (0, (1_000, 500)));
        replica.run("2", |cells| cells.remove());
        replica.run("4", |cells| cells.put("again", None));
        assert_eq!([replica.rounds(1), replica.rounds(1), replica.rounds(1)], [0, 499, 1]);
        assert_eq!(
            (replica.counts(), HALVES.map(|half| replica.bucket.stock(half).1)),
            ((500, 0), [false; 2])
        );
    }
}

#[test]
fn tombstones_from_before_a_start_go_too() {
    for is_clean in [false, true] {
        let first = Replica::new();
        first.fill();
        let mut next = Replica::on(Arc::clone(&first.bucket.engine));
        if is_clean {
            assert!(next.bucket.restore_count(&first.bucket.saved_count().expect("a count")));
        }
        HALVES.iter().for_each(|half| while next.bucket.count_some(*half).expect("read") {});
        assert_eq!(next.counts(), (1_000, 500));
        assert_eq!((next.rounds(6), next.counts()), (500, (500, 0)));
    }
}

#[test]
fn neither_a_late_value_nor_its_tombstone_returns() {
    let mut replica = Replica::new();
    let (value, tombstone) =
        (replica.run("k", |cells| cells.put("v", None)), replica.run("k", |cells| cells.remove()));
    replica.rounds(3);
    assert!(matches!(replica.merge("k", &value, 0), Err(Refusal::Stale)));
    replica.merge("k", &tombstone, 3).expect("a replica that has not removed it yet sends it");
    assert_eq!(replica.counts(), (0, 0));
}

#[test]
fn header_goes_after_its_cells_and_takes_no_dead_ones() {
    let mut replica = Replica::new();
    let fields = replica.run("k", |cells| (0..5_u8).for_each(|field| cells.put_at(vec![field], "v", None)));
    replica.run("k", |cells| cells.clear());
    assert_eq!((replica.rounds(3), replica.counts()), (0, (6, 1)));
    dead_cells::sweep_some(&replica.bucket, Position::of(b"k").partition(1).start(1), || false)
        .expect("swept");
    replica.merge("k", &fields, 3).expect("merged");
    for (name, cell) in Bundle::decode(&fields).expect("a bundle").0 {
        replica.bucket.merge(Position::of(&name), &name, &cell, 3).expect("merged");
    }
    assert_eq!((replica.counts(), replica.rounds(1), replica.counts()), ((1, 1), 1, (0, 0)));
}

#[test]
fn tombstone_of_a_dead_member_stops_to_count_when_replaced() {
    let replica = Replica::new();
    replica.run("k", |cells| ["a", "b"].into_iter().for_each(|field| cells.put_at(field, "v", None)));
    replica.run("k", |cells| cells.remove_at("a"));
    replica.run("k", |cells| cells.clear());
    assert_eq!(replica.counts(), (3, 2));
    replica.run("k", |cells| cells.put_at("a", "v", None));
    assert_eq!(replica.counts(), (3, 0));
}

#[test]
fn cells_do_not_grow_with_restarts() {
    let (mut replica, mut sizes) = (Replica::new(), Vec::new());
    for incarnation in 1..=40 {
        let floors = replica.floors;
        replica = Replica {
            floors,
            actor: Actor { incarnation, ..ACTOR },
            ..Replica::on(Arc::clone(&replica.bucket.engine))
        };
        replica.rounds(2);
        sizes.push(
            replica.run("count", |cells| cells.add(1)).len()
                + replica.run("text", |cells| cells.put("v", None)).len(),
        );
        // A start forgets the latest stamp.
        replica.rounds(1);
    }
    replica.run("count", |cells| {
        assert_eq!(cells.integer(), Ok(Some(40)));
        cells.remove();
    });
    assert_eq!(sizes.iter().skip(10).take(10).max(), sizes.iter().skip(10).max(), "{sizes:?}");
}

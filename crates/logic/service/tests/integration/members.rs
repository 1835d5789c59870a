//! The laws of merging for the members of collections, and for the summaries of their keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use fastrand::Rng;
use slipring_model::{Actor, Dot, Position, Timestamp};
use slipring_service::keyspace::{Intent, MemberChange, Summary, Write};
use slipring_service::{Cell, Change, Kind};

/// One replica's cell of a member, and a plain model of it: the writes that it has seen, and those that a seen removal had seen.
#[derive(Clone, Default)]
struct Replica {
    record: Option<Vec<u8>>,
    added: BTreeSet<u64>,
    removed: BTreeSet<u64>,
}

impl Replica {
    fn cell(&self) -> Cell<'_> {
        self.record.as_deref().map(|record| Cell::decode(record).expect("a cell")).unwrap_or_default()
    }

    fn write(&mut self, change: MemberChange, dot: Dot, stamp: Timestamp) {
        match change.value {
            Some(_) => _ = self.added.insert(dot.counter),
            None => self.removed.extend(&self.added),
        }
        let Some(Write { change, .. }) = change.of_cell(&self.cell(), Kind::Hash, 0) else { return };
        let kind = if matches!(change, Change::Put { .. }) { Kind::Hash } else { Kind::String };
        self.record = Some(encoded(&self.cell().changed(&change, dot, stamp).with_kind(dot, kind)));
    }

    fn merged(&self, other: &Self) -> Self {
        let record = Some(encoded(&self.cell().merge(other.cell())));
        Self { record, added: &self.added | &other.added, removed: &self.removed | &other.removed }
    }
}

fn encoded(cell: &Cell<'_>) -> Vec<u8> {
    let mut record = Vec::new();
    cell.encode(&mut record);
    record
}

/// Lets three replicas with any clocks write and merge at random, and calls `check` after each step.
fn play(seed: u64, write: MemberChange, mut check: impl FnMut(&[Replica; 3])) {
    let (mut rng, mut replicas) = (Rng::with_seed(seed), <[Replica; 3]>::default());
    for counter in 1..60 {
        let (at, other) = (rng.usize(..3), rng.choice(&replicas).expect("there are three").clone());
        let (replica, stamp) = (replicas.get_mut(at).expect("there are three"), Timestamp(rng.u64(..100)));
        let dot = Dot { actor: Actor { assignment: at as u64 + 1, incarnation: 1 }, counter };
        match rng.u8(..4) {
            0 => replica.write(write.clone(), dot, stamp),
            1 => replica.write(MemberChange::removal(), dot, stamp),
            _ => *replica = replica.merged(&other),
        }
        check(&replicas);
    }
}

fn put() -> MemberChange {
    MemberChange { value: Some(Bytes::from("1")), ..MemberChange::removal() }
}

fn increment() -> MemberChange {
    MemberChange { intent: Intent::increment(None), ..put() }
}

#[test]
fn merging_is_commutative_associative_and_idempotent() {
    for (seed, write) in (0..200).zip([put(), increment()].into_iter().cycle()) {
        play(seed, write, |[a, b, c]| {
            assert_eq!(a.merged(b).cell(), b.merged(a).cell(), "{seed}");
            assert_eq!(a.merged(b).merged(c).cell(), a.merged(&b.merged(c)).cell(), "{seed}");
            assert_eq!(a.merged(a).cell(), a.cell(), "{seed}");
        });
    }
}

#[test]
fn member_stays_unless_a_removal_has_seen_each_write() {
    for seed in 0..300 {
        play(seed, put(), |replicas| {
            for replica in replicas {
                assert_eq!(replica.cell().has_value(), !replica.added.is_subset(&replica.removed), "{seed}");
            }
        });
    }
}

#[test]
fn field_counts_the_increments_that_no_removal_has_seen() {
    for seed in 0..300 {
        play(seed, increment(), |replicas| {
            for replica in replicas {
                let (cell, count) = (replica.cell(), replica.added.difference(&replica.removed).count());
                let value = cell.value(0).map(|value| value.bytes.into_owned());
                assert_eq!(value, (count > 0).then(|| count.to_string().into_bytes()), "{seed}");
            }
        });
    }
}

#[test]
fn summary_that_follows_changes_equals_a_new_one() {
    let (header, at) = (Cell::default(), Position(77 << 20));
    for seed in 0..50 {
        let (mut followed, mut before) = (Summary::new(&header, None), Replica::default());
        play(seed, put(), |[now, ..]| {
            let (mut fresh, mut other) = (Summary::new(&header, None), Summary::new(&header, None));
            followed.note(at, b"m", [(before.cell(), 9), (now.cell(), 9)]);
            fresh.note(at, b"m", [Default::default(), (now.cell(), 9)]);
            other.note(at, b"n", [Default::default(), (now.cell(), 9)]);
            assert_eq!(
                (followed.digest(&header), followed.slices(&header)),
                (fresh.digest(&header), fresh.slices(&header))
            );
            assert_eq!(other.digest(&header) == fresh.digest(&header), now.cell().siblings.is_empty());
            before = now.clone();
        });
    }
}

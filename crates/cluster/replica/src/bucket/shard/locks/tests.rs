//! Conflicts between the locks of one shard.

use std::collections::BTreeSet;

use super::*;

const TARGETS: [Target; 4] = [Target::Key(0), Target::Key(1), Target::Key(2), Target::Shard];

fn id(number: u64) -> TransactionId {
    TransactionId { origin: 1, number }
}

/// A lower number is older.
fn age(number: u64) -> Age {
    Age { since_ms: number, first_attempt: id(number) }
}

struct Plain {
    mode: Mode,
    targets: BTreeSet<Target>,
    is_prepared: bool,
}

impl Plain {
    fn conflicts_with(&self, target: Target, mode: Mode) -> bool {
        let overlaps = |held: &Target| *held == target || *held == Target::Shard || target == Target::Shard;
        self.targets.iter().any(overlaps) && (mode == Mode::Exclusive || self.mode == Mode::Exclusive)
    }
}

#[test]
fn locks_agree_with_a_list_of_holders() {
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut locks = Locks::default();
        let mut model = BTreeMap::<u64, Plain>::new();
        for _ in 0..60 {
            let number = random.u64(..6);
            let mode = if number.is_multiple_of(2) { Mode::Shared } else { Mode::Exclusive };
            let target = random.choice(TARGETS).expect("a target");
            match random.u8(..6) {
                0 => assert_eq!(locks.release(id(number)), model.remove(&number).is_some()),
                1 if mode == Mode::Exclusive && model.contains_key(&number) => {
                    let holder = model.get_mut(&number).expect("it holds locks");
                    holder.targets = holder.targets.iter().take(1).copied().collect();
                    holder.is_prepared = true;
                    locks.prepare(id(number), holder.targets.iter().copied().collect());
                }
                _ if model.get(&number).is_some_and(|holder| holder.is_prepared) => {}
                _ => {
                    let is_in_the_way =
                        |other: u64, holder: &Plain| other != number && holder.conflicts_with(target, mode);
                    let must_wait = model.iter().any(|(other, holder)| {
                        is_in_the_way(*other, holder) && (holder.is_prepared || *other < number)
                    });
                    assert_eq!(
                        locks.acquire(id(number), age(number), mode, &[target]),
                        !must_wait,
                        "seed {seed}"
                    );
                    if !must_wait {
                        model.retain(|other, holder| !is_in_the_way(*other, holder));
                        let new = Plain { mode, targets: BTreeSet::new(), is_prepared: false };
                        model.entry(number).or_insert(new).targets.insert(target);
                    }
                }
            }
            for number in 0..6 {
                let is_running = model.get(&number).is_some_and(|holder| !holder.is_prepared);
                assert_eq!(locks.is_running(id(number)), is_running, "seed {seed}");
            }
        }
    }
}

#[test]
fn younger_readers_queue_behind_a_waiting_writer() {
    let mut locks = Locks::default();
    let key = [Target::Key(0)];
    assert!(locks.acquire(id(1), age(1), Mode::Shared, &key));
    assert!(!locks.clear_way(&key, Contender { id: None, age: age(2), mode: Mode::Exclusive }));
    locks.want(&key, age(2));
    assert!(!locks.acquire(id(3), age(3), Mode::Shared, &key));
    assert!(locks.acquire(id(0), age(0), Mode::Shared, &key));
    assert!(locks.acquire(id(3), age(3), Mode::Shared, &[Target::Key(1)]));
}

#[test]
fn a_write_stays_unapplied_until_its_last_entry() {
    let mut locks = Locks::default();
    locks.note_written([Target::Key(0)], 5);
    locks.note_written([Target::Key(0)], 9);
    locks.note_applied(8);
    assert_eq!(TARGETS.map(|target| locks.is_unapplied(target)), [true, false, false, true]);
    locks.note_applied(9);
    assert!(locks.is_empty());
}

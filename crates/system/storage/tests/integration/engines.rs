//! Compares every engine with a plain ordered map: the same writes, the same answers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use proptest::prelude::*;
use slipring_model::{BucketId, Position};
use slipring_security::Secret;
use slipring_storage::faults::FaultyEngine;
use slipring_storage::{DataDir, DiskEngine, Engine, MemoryEngine, RecordKey, Write};

type Key = (u32, u64, Vec<u8>);
type Model = BTreeMap<Key, Vec<u8>>;

fn key() -> impl Strategy<Value = Key> {
    // Few positions, at both ends of the ring, so that several keys share one.
    let position = prop_oneof![Just(0), 1..4_u64, Just(u64::MAX - 1), Just(u64::MAX), Just(1 << 56)];
    (prop_oneof![0..2_u32, Just(u32::MAX)], position, proptest::collection::vec(0..3_u8, 0..3))
}

fn writes() -> impl Strategy<Value = Vec<Vec<(Key, Option<Vec<u8>>)>>> {
    let write = (key(), proptest::option::of(proptest::collection::vec(any::<u8>(), 0..6)));
    proptest::collection::vec(proptest::collection::vec(write, 1..4), 0..20)
}

fn at(key: &Key) -> RecordKey<'_> {
    RecordKey { bucket: BucketId(key.0), position: Position(key.1), key: &key.2 }
}

fn apply(engine: &dyn Engine, model: &mut Model, batches: &[Vec<(Key, Option<Vec<u8>>)>]) {
    for batch in batches {
        let writes: Vec<Write<'_>> =
            batch.iter().map(|(key, record)| Write { at: at(key), record: record.as_deref() }).collect();
        engine.apply(&writes).expect("applied");
        for (key, record) in batch {
            match record {
                Some(record) => drop(model.insert(key.clone(), record.clone())),
                None => drop(model.remove(key)),
            }
        }
    }
}

fn read(engine: &dyn Engine, key: &Key) -> Option<Vec<u8>> {
    let mut found = None;
    engine.read(at(key), &mut |record| found = record.map(<[u8]>::to_vec)).expect("read");
    found
}

fn scan(engine: &dyn Engine, from: &Key, to: u64, limit: usize) -> Vec<(Key, Vec<u8>)> {
    let mut found = Vec::new();
    let after = Some((Position(from.1), from.2.as_slice()));
    engine
        .scan(BucketId(from.0), Position(from.1)..=Position(to), after, &mut |position, key, record| {
            found.push(((from.0, position.0, key.to_vec()), record.expect("whole").to_vec()));
            found.len() < limit
        })
        .expect("scanned");
    found
}

fn compare(engine: &dyn Engine, model: &Model, keys: &[Key], limit: usize) -> Result<(), TestCaseError> {
    for key in keys.iter().chain(model.keys()) {
        prop_assert_eq!(read(engine, key), model.get(key).cloned());
    }
    for key in keys {
        let to = key.1.saturating_add(2);
        let expected: Vec<(Key, Vec<u8>)> = model
            .range((std::ops::Bound::Excluded(key.clone()), std::ops::Bound::Unbounded))
            .take_while(|((bucket, position, _), _)| *bucket == key.0 && *position <= to)
            .take(limit)
            .map(|(key, record)| (key.clone(), record.clone()))
            .collect();
        prop_assert_eq!(scan(engine, key, to, limit), expected);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn memory_engine_returns_all_writes(batches in writes(), keys in proptest::collection::vec(key(), 1..6), limit in 1..5_usize) {
        let (engine, mut model) = (MemoryEngine::new(), Model::new());
        apply(&engine, &mut model, &batches);
        compare(&engine, &model, &keys, limit)?;
    }

    #[test]
    fn power_failure_takes_only_unsynced_writes(kept in writes(), lost in writes()) {
        let (engine, mut model) = (FaultyEngine::new(), Model::new());
        apply(&engine, &mut model, &kept);
        engine.sync().expect("synced");
        apply(&engine, &mut model.clone(), &lost);
        let keys: Vec<Key> = lost.iter().flatten().map(|(key, _)| key.clone()).collect();
        let _ = engine.lose_power(0);
        compare(&engine, &model, &keys, usize::MAX)?;
    }
}

/// One thread raises the values of some keys, another one makes the store take them over, and this one reads.
#[test]
fn brief_scans_end_among_removals_and_miss_no_record() {
    let folder = tempfile::tempdir().expect("a folder");
    let (engine, mut model) = (DiskEngine::open(folder.path()).expect("opened"), Model::new());
    let keys = (0..9_000_u64).map(|number| (0, number / 3, number.to_be_bytes().to_vec()));
    let writes = keys.zip(0..).map(|(key, number)| (key, (number % 100 == 0).then(|| vec![1])));
    apply(&engine, &mut model, &[writes.collect()]);
    let (mut next, mut found, mut scans) = (Some(Position(0)), Vec::new(), 0);
    while let Some(from) = next {
        let visit = &mut |position: Position, key: &[u8], _: Option<&[u8]>| {
            found.push((0, position.0, key.to_vec()));
            true
        };
        next = engine.scan_briefly(BucketId(0), from..=Position(u64::MAX), visit).expect("scanned");
        scans += 1;
    }
    assert_eq!((found, scans), (model.into_keys().collect(), 9));
}

#[test]
fn reads_beside_writes_and_flushes_never_return_older_values() {
    const KEYS: usize = 500;
    const ROUNDS: u64 = 100_000;
    let folder = tempfile::tempdir().expect("a folder");
    let engine = DiskEngine::open(folder.path()).expect("opened");
    let keys: Vec<Key> =
        (0..KEYS as u64).map(|number| (0, number << 50, number.to_be_bytes().to_vec())).collect();
    let is_over = AtomicBool::new(false);
    let number = |record: Option<Vec<u8>>| {
        record.map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().expect("eight bytes")))
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in 1..=ROUNDS {
                let key = &keys[round as usize % KEYS];
                engine.apply(&[Write { at: at(key), record: Some(&round.to_be_bytes()) }]).expect("applied");
                assert_eq!(number(read(&engine, key)), round, "a thread reads its own writes");
            }
            is_over.store(true, Ordering::Relaxed);
        });
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                engine.flush().expect("flushed");
            }
        });
        let mut last = [0; KEYS];
        while !is_over.load(Ordering::Relaxed) {
            for (key, last) in keys.iter().zip(&mut last) {
                let now = number(read(&engine, key));
                assert!(now >= *last, "{now} after {last}");
                *last = now;
            }
        }
    });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// `flushed` are batches after which the store takes over all records.
    #[test]
    fn disk_engine_returns_all_writes_after_reopening(
        batches in writes(),
        flushed in proptest::collection::vec(0..20_usize, 0..4),
        keys in proptest::collection::vec(key(), 1..6),
        limit in 1..5_usize,
        is_sealed: bool,
    ) {
        let folder = tempfile::tempdir().expect("a folder");
        let disk_key = is_sealed.then_some(Secret([7; 32]));
        let open = || DataDir::claim_with(folder.path(), disk_key.as_ref())?.disk();
        let mut model = Model::new();
        {
            let engine = open().expect("opened");
            for (at, batch) in batches.iter().enumerate() {
                apply(&engine, &mut model, std::slice::from_ref(batch));
                if flushed.contains(&at) {
                    // Read before and after, so that copies of replaced records would be seen.
                    compare(&engine, &model, &keys, limit)?;
                    engine.flush().expect("flushed");
                    compare(&engine, &model, &keys, limit)?;
                }
            }
            compare(&engine, &model, &keys, limit)?;
        }
        let engine = open().expect("opened again");
        compare(&engine, &model, &keys, limit)?;
    }
}

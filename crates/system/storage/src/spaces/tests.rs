//! The spaces of a bucket against one ordered map.

use std::collections::BTreeMap;

use super::*;
use crate::DiskEngine;

const BUCKET: BucketId = BucketId(3);
const ALL: RangeInclusive<Position> = Position(0)..=Position(u64::MAX);

fn name(space: RecordSpace, number: u64) -> Vec<u8> {
    let digits = number.to_string().into_bytes();
    match space {
        RecordSpace::Keys => digits,
        RecordSpace::Cells => record_name::of_cell(b"queue", &digits),
        RecordSpace::Pages => record_name::of_cell(&record_name::OBJECT, &digits),
    }
}

fn at(position: u64, key: &[u8]) -> RecordKey<'_> {
    RecordKey { bucket: BUCKET, position: Position(position), key }
}

#[test]
fn spaces_look_like_one_bucket_before_and_after_their_division() {
    let mut rng = fastrand::Rng::with_seed(1);
    let folder = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(DiskEngine::open(folder.path()).expect("an engine"));
    let mut model = BTreeMap::new();
    for round in 0..12 {
        let engine = SpacedEngine::open(disk.clone(), BUCKET).expect("a bucket");
        assert_eq!(engine.is_divided(), round > 3);
        for _ in 0..300 {
            let number = rng.u64(..400);
            let name = name(RecordSpace::ALL[rng.usize(..if round < 3 { 2 } else { 3 })], number);
            let record =
                (rng.u8(..4) > 0).then(|| vec![rng.u8(1..); if rng.u8(..40) == 0 { 40_000 } else { 9 }]);
            let place = (Position(number / 2), name.clone());
            engine
                .read(at(number / 2, &name), &mut |found| {
                    assert_eq!(found, model.get(&place).map(Vec::as_slice))
                })
                .expect("a read");
            let write = [Write { at: at(number / 2, &name), record: record.as_deref() }];
            if rng.bool() { engine.apply(&write) } else { engine.apply_unlogged(&write) }.expect("a write");
            match record {
                Some(record) => model.insert(place, record),
                None => model.remove(&place),
            };
        }
        if round % 3 == 0 {
            disk.flush().expect("a flush");
        }
        let skipped = rng.usize(..50);
        let after =
            model.keys().take(skipped).next_back().map(|(position, name)| (*position, name.as_slice()));
        let mut expected = model.iter().skip(skipped);
        let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
            let (place, stored) = expected.next().expect("no further record");
            assert_eq!((&(position, name.to_vec()), record), (place, Some(stored.as_slice())));
            true
        };
        engine.scan(BUCKET, ALL, after, visit).expect("a scan");
        assert_eq!(expected.count(), 0);
    }
}

#[test]
fn cells_are_sought_among_the_keys_only_while_one_may_lie_there() {
    let folder = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(DiskEngine::open(folder.path()).expect("an engine"));
    let open = || SpacedEngine::open(disk.clone(), BUCKET).expect("a bucket");
    let write = |engine: &SpacedEngine, position, name: &[u8]| {
        engine.apply_unlogged(&[Write { at: at(position, name), record: Some(b"value") }]).expect("a write");
    };
    let cell = name(RecordSpace::Cells, 1);

    let engine = open();
    write(&engine, 0, b"key");
    assert!(!engine.may_be_mixed());
    write(&engine, u64::MAX, &cell);
    assert!(engine.may_be_mixed() && open().may_be_mixed(), "the bucket was not divided");

    engine.divide().expect("the format is raised");
    write(&engine, u64::MAX, &cell);
    let engine = open();
    write(&engine, u64::MAX, &cell);
    assert!(!engine.may_be_mixed(), "the only cell has moved");

    (1..=SKIMMED_KEYS_MAX as u64).for_each(|position| write(&engine, position, b"key"));
    assert!(open().may_be_mixed(), "a cell could follow the keys that were read");
}

#[test]
fn skim_of_keys_reads_no_cell_and_no_large_value() {
    let folder = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(DiskEngine::open(folder.path()).expect("an engine"));
    let engine = SpacedEngine::open(disk.clone(), BUCKET).expect("a bucket");
    engine.divide().expect("the format is raised");
    for space in RecordSpace::ALL {
        engine.apply(&[Write { at: at(1, &name(space, 1)), record: Some(&[7; 100_000]) }]).expect("a write");
    }
    for _ in 0..2 {
        let mut lengths = Vec::new();
        let visit = &mut |_, _: &[u8], record: Option<&[u8]>| {
            lengths.push(record.map(<[u8]>::len));
            true
        };
        assert_eq!(engine.skim_keys(ALL, visit), Ok(None));
        assert_eq!(lengths, [Some(0)]);
        disk.flush().expect("a flush");
    }
}

#[test]
fn brief_scans_end_among_removed_pages_and_miss_no_record() {
    let folder = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(DiskEngine::open(folder.path()).expect("an engine"));
    let engine = SpacedEngine::open(disk.clone(), BUCKET).expect("a bucket");
    let page = name(RecordSpace::Pages, 1);
    let write = |name: &[u8], step, record: Option<&[u8]>| {
        let writes: Vec<_> =
            (0..60_000).step_by(step).map(|position| Write { at: at(position, name), record }).collect();
        engine.apply(&writes).expect("a write");
    };
    write(&page, 1, Some(b"old"));
    disk.flush().expect("a flush");
    write(&page, 1, None);
    write(b"key", 500, Some(b"value"));
    for is_in_memtable in [true, false] {
        write(&page, 6000, Some(b"new"));
        let mut next = Some(Position(0));
        let mut records = 0;
        let mut scans = 0;
        while let Some(from) = next {
            let count = &mut |_, _: &[u8], _: Option<&[u8]>| {
                records += 1;
                true
            };
            next = engine.scan_briefly(BUCKET, from..=*ALL.end(), count).expect("a scan");
            scans += 1;
        }
        assert_eq!(records, 130);
        // A compaction may already have dropped the removals from the tables.
        assert!(scans > 1 || !is_in_memtable);
        disk.flush().expect("a flush");
    }
}

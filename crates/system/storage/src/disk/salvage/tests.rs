//! Tests of the repair of tables, on real files with flipped bits.

use std::os::unix::fs::FileExt;

use std::path::Path;
use std::result::Result;

use super::*;
use crate::disk::tests::compact_fully;
use crate::{RecordKey, Write};

const KEYS: u64 = 3_000;
const BUCKET: BucketId = BucketId(1);

/// The value of a key after a round of writes. The second round removes a third of the keys, and leaves out another third.
fn value(number: u64, round: u8) -> Option<Vec<u8>> {
    let round = if number % 3 == 1 { 1 } else { round };
    (round == 1 || number % 3 == 2).then(|| [&number.to_le_bytes()[..], &[round; 60]].concat())
}

fn position(number: u64) -> Position {
    Position(number << 40)
}

fn write(engine: &DiskEngine, numbers: impl Iterator<Item = u64>, round: u8) {
    for number in numbers {
        let at = RecordKey { bucket: BUCKET, position: position(number), key: b"key" };
        engine.apply(&[Write { at, record: value(number, round).as_deref() }]).expect("applied");
    }
}

fn read(engine: &DiskEngine, number: u64) -> Result<Option<Vec<u8>>, Error> {
    let (at, mut found) = (RecordKey { bucket: BUCKET, position: position(number), key: b"key" }, None);
    engine.read(at, &mut |record| found = record.map(<[u8]>::to_vec)).map(|()| found)
}

/// An engine with an old table and a newer one, in which one bit of the records is flipped at some percent of their bytes.
fn damaged(folder: &Path, percents: &[u64]) -> DiskEngine {
    let engine = DiskEngine::open(folder).expect("opened");
    write(&engine, 0..KEYS, 1);
    engine.flush().expect("flushed");
    write(&engine, (0..KEYS).filter(|number| number % 3 != 1), 2);
    engine.flush().expect("flushed");
    let tables: Vec<_> =
        engine.opened().expect("open").records.tree.view.load().version.tables().cloned().collect();
    assert_eq!(tables.len(), 2);
    let path = tables[1].blocks.path.to_path_buf();
    let bytes = *tables[1].blocks.regions.tli.offset();
    drop((tables, engine));
    let file = std::fs::File::options().read(true).write(true).open(path).expect("a table");
    for at in percents.iter().map(|percent| bytes * percent / 100) {
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).expect("read");
        file.write_all_at(&[byte[0] ^ 4], at).expect("written");
    }
    DiskEngine::open(folder).expect("opened again")
}

#[test]
fn rewritten_table_loses_only_its_unreadable_part() {
    for (percents, is_restored) in [
        (&[50][..], true),
        (&[0], false),
        (&[50], false),
        (&[99], false),
        (&[20, 70], true),
        (&[20, 70], false),
    ] {
        let folder = tempfile::tempdir().expect("a folder");
        let engine = damaged(folder.path(), percents);
        assert!((0..KEYS).any(|number| read(&engine, number).is_err()) && engine.has_damaged_table());
        let part = engine.find_unreadable().expect("searched").expect("damage");
        let is_lost =
            |number: &u64| part.within(BUCKET).is_some_and(|range| range.contains(&position(*number)));
        assert!(percents.len() > 1 || (0..KEYS).filter(is_lost).count() < 200, "{part:?}");
        write(&engine, (0..KEYS).filter(|number| is_restored && is_lost(number)), 2);
        engine.drop_unreadable(&part).expect("rewritten");
        assert_eq!((engine.find_unreadable(), engine.has_damaged_table()), (Ok(None), false));
        let check = |engine: &DiskEngine| {
            for number in 0..KEYS {
                let found = read(engine, number).expect("readable");
                let may_be_gone = !is_restored && is_lost(&number);
                assert!(
                    found == value(number, 2) || may_be_gone && found.is_none(),
                    "{percents:?}: {number}"
                );
            }
        };
        check(&engine);
        engine.flush().expect("flushed");
        compact_fully(&engine.opened().expect("open").records).expect("merged");
        drop(engine);
        check(&DiskEngine::open(folder.path()).expect("opened again"));
    }
}

#[test]
fn failed_merge_leaves_room_for_the_repair() {
    let folder = tempfile::tempdir().expect("a folder");
    let engine = damaged(folder.path(), &[50]);
    let open = engine.opened().expect("open");
    let merge = || compact_fully(&open.records);
    assert!(engine.health.merge(merge).is_err() && engine.has_damaged_table());
    drop(open);
    write(&engine, 0..KEYS, 2);
    engine.drop_unreadable(&engine.find_unreadable().expect("searched").expect("damage")).expect("rewritten");
    assert_eq!(engine.health.merge(|| engine.flush()), Ok(()));
    assert!((0..KEYS).all(|number| read(&engine, number) == Ok(value(number, 2))));
}

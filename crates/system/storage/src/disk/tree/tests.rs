//! Tests of large values, of the memtables, and of the files of format 2.

use std::path::PathBuf;

use super::*;
use crate::disk::purge::Purge;
use crate::disk::records::Records;
use crate::disk::tests::{compact_fully, open_with};
use crate::{DiskEngine, Engine};

const MIB: usize = 1024 * 1024;

fn at(position: u64) -> RecordKey<'static> {
    RecordKey { bucket: BucketId(0), position: Position(position), key: b"key" }
}

/// The records of a node with 256 MiB, without a record cache.
fn open(folder: &Path, seal: Option<&Arc<Seal>>) -> Records {
    open_with(folder, Sizes { cache: 0, ..Sizes::of(Some(256 << 20), None) }, seal)
}

fn write(records: &Records, position: u64, record: Option<&[u8]>) {
    records.tree.insert(&[Write { at: at(position), record }]);
}

fn flush(records: &Records) {
    records.flush(&AtomicBool::new(false)).expect("flushed");
}

fn read(records: &Records, position: u64) -> Result<Option<Vec<u8>>, Error> {
    let mut found = None;
    records.read(at(position), &mut |record| found = record.map(<[u8]>::to_vec)).map(|()| found)
}

fn scan(records: &Records, first: u64, last: u64) -> Vec<Option<Vec<u8>>> {
    let mut found = Vec::new();
    let scanned =
        records.scan(BucketId(0), &(Position(first)..=Position(last)), None, &mut |_, _, record| {
            found.push(record.map(<[u8]>::to_vec));
            true
        });
    scanned.map(|()| found).expect("scanned")
}

fn random(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    fastrand::Rng::with_seed(1).fill(&mut value);
    value
}

fn value_files(folder: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(folder.join("records/keyspaces/1/tables")).expect("listed");
    files.flatten().map(|file| file.path()).filter(|path| path.extension().is_some()).collect()
}

/// The bytes that this thread reads from files during `work`.
fn bytes_read_by(work: impl FnOnce()) -> usize {
    let so_far = || -> usize {
        let counters = std::fs::read_to_string("/proc/thread-self/io").expect("the system counts");
        counters.split_whitespace().nth(1).and_then(|bytes| bytes.parse().ok()).expect("a number")
    };
    let before = so_far();
    work();
    so_far() - before
}

#[test]
fn large_value_costs_its_neighbours_nothing_and_returns_its_space() {
    let large = random(2 * MIB);
    for seal in [None, Seal::new().map(Arc::new)] {
        let folder = tempfile::tempdir().expect("a folder");
        let records = open(folder.path(), seal.as_ref());
        for position in 0..400 {
            write(&records, position, Some(if position == 300 { &large } else { b"small" }));
        }
        flush(&records);
        assert!(read(&records, 300) == Ok(Some(large.clone())));
        let bytes = bytes_read_by(|| {
            assert_eq!(read(&records, 299), Ok(Some(b"small".to_vec())));
            assert_eq!(scan(&records, 0, 299).len(), 300);
            write(&records, 300, None);
            assert_eq!(scan(&records, 0, 400).len(), 399);
            flush(&records);
            assert_eq!(scan(&records, 0, 400).len(), 399);
            let mut purge = Purge::new(false);
            while records.tree.writer().purge(&mut purge).expect("purged") {}
        });
        assert!(bytes < MIB / 2, "{bytes} bytes were read");
        assert!(value_files(folder.path()).is_empty());
        assert_eq!(records.tree.view.load().version.entries(), 399);
    }
}

#[test]
fn compressible_large_values_are_compacted_at_their_compressed_size() {
    let folder = tempfile::tempdir().expect("a folder");
    let records = open(folder.path(), None);
    let value = vec![7; 2 * MIB];
    let bytes = bytes_read_by(|| {
        for number in 0..12 {
            write(&records, number * 5 % 12, Some(&value));
            flush(&records);
            compact_fully(&records).expect("compacted");
        }
    });
    assert!(bytes < 2 * MIB, "{bytes} bytes were read");
    assert!(scan(&records, 0, 12) == vec![Some(value); 12]);
}

#[test]
fn damage_in_a_value_file_affects_one_record_and_no_compaction() {
    let damages: [fn(&mut Vec<u8>); 2] = [|file| file[300_000] ^= 1, |file| file.truncate(300_000)];
    for damage in damages {
        let folder = tempfile::tempdir().expect("a folder");
        let records = open(folder.path(), None);
        let value = random(200_000);
        write(&records, 1, Some(&value));
        write(&records, 2, Some(&value));
        flush(&records);
        let path = value_files(folder.path()).remove(0);
        let mut file = std::fs::read(&path).expect("read");
        damage(&mut file);
        std::fs::write(&path, file).expect("written");
        write(&records, 0, None);
        write(&records, 3, Some(&value));
        write(&records, 1, Some(&value));
        flush(&records);
        compact_fully(&records).expect("compacted");
        assert!(!path.exists() && !records.health.has_damage());
        assert!(matches!(read(&records, 2), Err(Error::Damaged { .. })));
        assert!(scan(&records, 0, 3) == [Some(value.clone()), None, Some(value)]);
    }
}

#[test]
fn start_names_a_missing_or_corrupt_file_and_removes_orphans() {
    let folder = tempfile::tempdir().expect("a folder");
    let records = open(folder.path(), None);
    write(&records, 1, Some(&random(100_000)));
    flush(&records);
    drop(records);
    let values = value_files(folder.path()).remove(0);
    let is_named = |path: &Path| matches!(DiskEngine::open(folder.path()), Err(Error::Damaged { place, .. }) if Path::new(&place) == path);
    for path in [folder.path().join("records/manifest"), values.with_extension(""), values.clone()] {
        let whole = std::fs::read(&path).expect("read");
        std::fs::remove_file(&path).expect("removed");
        assert!(is_named(&path), "{path:?}");
        std::fs::write(&path, &whole[..whole.len() - 1]).expect("written");
        assert!(path == values || is_named(&path), "{path:?}");
        std::fs::write(&path, whole).expect("written");
    }
    std::fs::write(values.with_file_name("99.values"), b"unfinished").expect("written");
    let engine = DiskEngine::open(folder.path()).expect("opened");
    engine.read(at(1), &mut |record| assert!(record == Some(&random(100_000)))).expect("read");
    assert_eq!(value_files(folder.path()), [values]);
}

#[test]
fn failed_commit_keeps_the_old_tables_and_removes_the_new_ones() {
    let folder = tempfile::tempdir().expect("a folder");
    let records = open(folder.path(), None);
    for _ in 0..2 {
        write(&records, 1, Some(&random(100_000)));
        flush(&records);
    }
    let before = value_files(folder.path());
    std::fs::create_dir(folder.path().join("records/manifest.unfinished")).expect("made");
    assert!(compact_fully(&records).is_err());
    drop(records);
    assert_eq!(value_files(folder.path()), before);
    assert!(read(&open(folder.path(), None), 1) == Ok(Some(random(100_000))));
}

#[test]
fn newest_write_wins_across_tables_and_both_memtables() {
    let folder = tempfile::tempdir().expect("a folder");
    let records = open(folder.path(), None);
    let choices: [Option<&[u8]>; 5] = [None, Some(b""), Some(&[0]), Some(&[0, 0]), Some(&[0, 1])];
    let mut rng = fastrand::Rng::with_seed(1);
    let mut model = vec![None; 1_000];
    for (layer, writes) in [5, 900, 300].into_iter().enumerate() {
        for _ in 0..writes {
            let position = rng.usize(..model.len());
            model[position] = choices[rng.usize(..choices.len())].map(<[u8]>::to_vec);
            write(&records, position as u64, model[position].as_deref());
        }
        match layer {
            0 => flush(&records),
            1 => records.tree.writer().freeze().expect("frozen"),
            _ => {}
        }
    }
    let check = |records: &Records| {
        assert!((0..).zip(&model).all(|(position, value)| read(records, position).as_ref() == Ok(value)));
        assert!(scan(records, 0, 1_000).iter().eq(model.iter().filter(|value| value.is_some())));
    };
    check(&records);
    let memtables = records.tree.memtables();
    drop(records);
    let records = open(folder.path(), None);
    records.tree.restore(&memtables);
    check(&records);
    flush(&records);
    check(&records);
}

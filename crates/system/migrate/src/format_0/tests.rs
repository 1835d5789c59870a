//! Migrations that end at any step. The end-to-end tests open the directories of real releases.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use fjall::{Database, KeyspaceCreateOptions};
use slipring_model::Position;
use slipring_storage::DataDir;
use slipring_storage::raw::Mark;
use tempfile::TempDir;

use super::*;
use crate::claim;

const IDENTITY: &[u8] = b"sixteen bytes...";
/// Format 1 takes this key for the name of a cell, unless it is escaped.
const AWKWARD: &[u8] = b"a\xff\0\x01\x01b";

/// The records of one bucket, by name.
type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// Writes records into bucket 0 as format 0 does.
fn put(directory: &Path, records: &Records, is_damaged: bool) {
    let database = Database::builder(directory.join("data/records")).open().expect("a store");
    let store = database.keyspace("records", KeyspaceCreateOptions::default).expect("its records");
    for (key, record) in records {
        let position = Position::of(&record_name::of_key(key));
        let sum = xxhash_rust::xxh3::xxh3_64(record) as u32 ^ u32::from(is_damaged);
        let key = [&[0; 4][..], &position.0.to_be_bytes(), key].concat();
        store.insert(key, [&sum.to_le_bytes()[..], record].concat()).expect("written");
    }
}

/// A directory in format 0 with records for three pieces.
fn format_0() -> (TempDir, Records) {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::create_dir(folder.path().join(DATA)).expect("created");
    Mark::create(&folder.path().join("data/mark")).expect("a mark");
    MetaStore::open(&folder.path().join(META))
        .expect("a store")
        .put(&[(STORAGE, IDENTITY)])
        .expect("written");
    let record = |number: u8| (vec![number], vec![number; PIECE_BYTES / 8]);
    let records: Records = (0..20).map(record).chain([(AWKWARD.to_vec(), b"value".to_vec())]).collect();
    put(folder.path(), &records, false);
    (folder, records)
}

/// Starts as a node does. Returns the records by key, and the reports.
fn start(directory: &Path) -> (Records, Vec<Migrated>) {
    let (mut records, mut reports) = (Records::new(), Vec::new());
    let claimed = claim(directory, None, &mut |step| reports.push(step)).expect("claimed");
    let engine = claimed.disk().expect("records");
    claimed.settle(IDENTITY).expect("its own records");
    let note = &mut |position, name: &[u8], record: Option<&[u8]>| {
        assert!(position == Position::of(name) && !record_name::is_cell(name), "{name:?}");
        records.insert(record_name::key_of(name).into_owned(), record.expect("whole").to_vec());
        true
    };
    engine.scan(BucketId(0), Position(0)..=Position(u64::MAX), None, note).expect("read");
    assert_eq!(std::fs::read(directory.join("format")).expect("a format"), b"2\n");
    assert!([NEW, OLD, "data/copied"].iter().all(|name| !directory.join(name).exists()));
    (records, reports)
}

/// Ends a migration at one of its reports.
fn interrupt(directory: &Path, mut reports: usize) {
    let report = &mut |_| reports = reports.checked_sub(1).expect("the planted end");
    assert!(catch_unwind(AssertUnwindSafe(|| claim(directory, None, report))).is_err());
}

#[test]
fn records_are_migrated_once() {
    let (folder, records) = format_0();
    let (found, reports) = start(folder.path());
    assert!(found == records && reports.last().is_some_and(|last| last.records == 21 && !last.is_resumed));
    assert!(start(folder.path()) == (records, Vec::new()));
}

#[test]
fn build_without_the_reader_rejects_only_old_directories() {
    let is_rejected = |directory: &Path| {
        DataDir::claim(directory).is_err_and(|error| error.to_string().contains("`old-formats`"))
    };
    let (folder, _) = format_0();
    let directory = folder.path();
    assert!(is_rejected(directory));

    // Between the two renames of a migration, the directory has no records under their usual name.
    rename(&directory.join(DATA), &directory.join(OLD)).expect("renamed");
    assert!(is_rejected(directory));
    rename(&directory.join(OLD), &directory.join(DATA)).expect("renamed");

    start(directory);
    assert!(!is_rejected(directory));
}

#[test]
fn interrupted_copy_continues() {
    for reports in 1..=3 {
        let (folder, records) = format_0();
        interrupt(folder.path(), reports);
        let (found, reports) = start(folder.path());
        assert!(found == records && reports[0].is_resumed && reports[0].records >= 8, "{reports:?}");
    }
}

#[test]
fn interrupted_exchange_of_folders_is_finished() {
    for renames in 1..=2 {
        let (folder, records) = format_0();
        let path = |name| folder.path().join(name);
        copy(folder.path(), &mut |_| {}).expect("copied");
        for (from, to) in [(DATA, OLD), (NEW, DATA)].into_iter().take(renames) {
            rename(&path(from), &path(to)).expect("renamed");
        }
        assert!(start(folder.path()) == (records, Vec::new()));
    }
}

#[test]
fn copy_begins_again_if_it_is_out_of_date_or_damaged() {
    let (folder, mut records) = format_0();
    interrupt(folder.path(), 2);
    records.values_mut().for_each(|record| record.push(1));
    put(folder.path(), &records, false);
    interrupt(folder.path(), 2);
    std::fs::remove_file(folder.path().join(NEW).join("mark")).expect("removed");
    assert!(start(folder.path()).0 == records);
}

#[test]
fn damaged_record_stays_damaged() {
    let (folder, _) = format_0();
    put(folder.path(), &Records::from([(b"hurt".to_vec(), b"wrong".to_vec())]), true);
    assert_eq!(start(folder.path()).0[&b"hurt"[..]], DAMAGED);
}

#[test]
fn directory_that_a_release_without_migration_tried_is_migrated() {
    let (folder, records) = format_0();
    std::fs::create_dir(folder.path().join("data/log")).expect("created");
    std::fs::write(folder.path().join("data/log/0000000000000001.log"), b"").expect("written");
    assert!(start(folder.path()).0 == records);
}

#[test]
fn later_format_without_its_owner_is_not_migrated() {
    let folder = tempfile::tempdir().expect("a folder");
    let claimed = DataDir::claim(folder.path()).expect("claimed");
    drop((claimed.disk().expect("records"), claimed.meta().expect("a store").put(&[(STORAGE, IDENTITY)])));
    claimed.settle(IDENTITY).expect("settled");
    drop(claimed);
    for name in ["format", "data/owner"] {
        std::fs::remove_file(folder.path().join(name)).expect("removed");
    }
    let settled = claim(folder.path(), None, &mut |_| {}).expect("claimed").settle(IDENTITY);
    assert!(matches!(settled, Err(Error::ForeignRecords { .. })), "{settled:?}");
}

#[test]
fn hints_keep_their_head() {
    let key = [&[0xff, 0, 1, 1][..], &[7; 32], AWKWARD].concat();
    let name = escaped(RecordKey { bucket: HINTS, position: Position(0), key: &key });
    assert_eq!(name, [&key[..HINT_HEAD_BYTES], &record_name::of_key(AWKWARD)].concat());
}

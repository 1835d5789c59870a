//! Sealed directories: their files show no key and no value, and only their disk key opens them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use slipring_model::{BucketId, Position};
use slipring_security::Secret;
use slipring_storage::{DataDir, Engine, Error, RecordKey, Write};

const KEY: Secret = Secret([7; 32]);
const OTHER: Secret = Secret([8; 32]);
/// Texts in keys, records and values of the meta store.
const TEXTS: [&str; 3] = ["a-name-of-a-record", "the-text-of-a-record", "a-vote-of-the-node"];

fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        match path.is_dir() {
            true => found.extend(files(&path)),
            false => drop(found.insert(path.clone(), std::fs::read(path).expect("read"))),
        }
    }
    found
}

/// Fills log, store and meta store.
fn fill(folder: &Path, disk_key: Option<&Secret>) {
    let directory = DataDir::claim_with(folder, disk_key).expect("claimed");
    let (disk, meta) = (directory.disk().expect("made"), directory.meta().expect("made"));
    meta.put(&[("identity", b"one"), ("vote", TEXTS[2].as_bytes())]).expect("written");
    directory.settle(b"one").expect("settled");
    for round in 0..3_u64 {
        let key = format!("{}-{round}", TEXTS[0]);
        let at = RecordKey { bucket: BucketId(1), position: Position(round), key: key.as_bytes() };
        disk.apply(&[Write { at, record: Some(TEXTS[1].as_bytes()) }]).expect("applied");
        if round < 2 {
            disk.flush().expect("flushed");
        }
    }
}

/// The number of records that are as they were written.
fn count(folder: &Path, disk_key: Option<&Secret>) -> Result<usize, Error> {
    let directory = DataDir::claim_with(folder, disk_key)?;
    let (disk, meta) = (directory.disk()?, directory.meta()?);
    assert_eq!(meta.get("vote")?.as_deref(), Some(TEXTS[2].as_bytes()));
    let mut right = 0;
    disk.scan(BucketId(1), Position(0)..=Position(9), None, &mut |_, key, record| {
        right += usize::from(key.starts_with(TEXTS[0].as_bytes()) && record == Some(TEXTS[1].as_bytes()));
        true
    })?;
    Ok(right)
}

#[test]
fn files_of_a_sealed_directory_show_no_text() {
    for disk_key in [None, Some(&KEY)] {
        let folder = tempfile::tempdir().expect("a folder");
        fill(folder.path(), disk_key);
        let files = files(folder.path());
        for text in TEXTS {
            let shows = |bytes: &Vec<u8>| bytes.windows(text.len()).any(|found| found == text.as_bytes());
            let found: Vec<_> =
                files.iter().filter(|(_, bytes)| shows(bytes)).map(|(path, _)| path).collect();
            assert_eq!(found.is_empty(), disk_key.is_some(), "{text}: {found:?}");
        }
        assert_eq!(count(folder.path(), disk_key), Ok(3));
    }
}

#[test]
fn scan_returns_many_large_records_of_one_position_in_order() {
    let folder = tempfile::tempdir().expect("a folder");
    let directory = DataDir::claim_with(folder.path(), Some(&KEY)).expect("claimed");
    let disk = directory.disk().expect("made");
    let record = |number: u8| vec![number; 300_000];
    for number in 0..9_u8 {
        let at = RecordKey { bucket: BucketId(1), position: Position(5), key: &[number] };
        disk.apply(&[Write { at, record: Some(&record(number)) }]).expect("applied");
    }
    disk.flush().expect("flushed");
    let mut found = Vec::new();
    disk.scan(BucketId(1), Position(0)..=Position(9), Some((Position(5), &[1])), &mut |_, key, stored| {
        assert_eq!(stored, Some(record(key[0]).as_slice()));
        found.push(key[0]);
        true
    })
    .expect("scanned");
    assert_eq!(found, [2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn directory_opens_only_as_it_was_made() {
    for (made_with, wrong) in [(Some(&KEY), None), (Some(&KEY), Some(&OTHER)), (None, Some(&KEY))] {
        let folder = tempfile::tempdir().expect("a folder");
        fill(folder.path(), made_with);
        let before = files(folder.path());
        let refused = count(folder.path(), wrong).expect_err("the wrong key");
        assert!(refused.to_string().ends_with("nothing was changed"), "{refused}");
        assert!(before == files(folder.path()), "{refused}");
        assert_eq!(count(folder.path(), made_with), Ok(3));
    }
}

#[test]
fn new_disk_key_replaces_the_old_one() {
    let folder = tempfile::tempdir().expect("a folder");
    fill(folder.path(), Some(&KEY));
    let before = files(folder.path());
    let directory = DataDir::claim_with(folder.path(), Some(&KEY)).expect("claimed");
    assert_eq!(directory.replace_key(&OTHER), Ok(true));
    drop(directory);
    let after = files(folder.path());
    let changed: Vec<_> = before.iter().filter(|(path, bytes)| after.get(*path) != Some(bytes)).collect();
    assert_eq!(changed.len(), 1, "only the small file");
    assert!(matches!(count(folder.path(), Some(&KEY)), Err(Error::WrongKey { .. })));
    assert_eq!(count(folder.path(), Some(&OTHER)), Ok(3));
}

#[test]
fn missing_and_foreign_data_keys_change_no_record() {
    let (one, other) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
    fill(one.path(), Some(&KEY));
    fill(other.path(), Some(&KEY));
    let (own, foreign) = (one.path().join("seal"), other.path().join("seal"));
    let kept = std::fs::read(&own).expect("read");
    std::fs::copy(foreign, &own).expect("copied");
    assert!(matches!(count(one.path(), Some(&KEY)), Err(Error::Damaged { .. })));
    std::fs::remove_file(&own).expect("removed");
    let before = files(one.path());
    assert!(matches!(count(one.path(), None), Err(Error::Damaged { .. })), "the file is gone");
    assert!(
        matches!(count(one.path(), Some(&KEY)), Err(Error::Damaged { .. })) && before == files(one.path())
    );
    std::fs::write(own, kept).expect("written");
    assert_eq!(count(one.path(), Some(&KEY)), Ok(3));
}

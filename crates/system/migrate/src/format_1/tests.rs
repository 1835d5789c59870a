//! Directories of format 1 that are whole, torn, damaged, or partly migrated.

use std::collections::BTreeMap;
use std::path::PathBuf;

use slipring_model::{BucketId, Position};
use slipring_storage::{Engine, Write};
use tempfile::TempDir;

use super::fixture::{Change, OldDirectory, at};
use super::*;
use crate::claim;

/// The record of each key.
type Model = BTreeMap<u64, Vec<u8>>;

/// Starts as a node does, and reads all records.
fn start(directory: &Path) -> Result<Model, Error> {
    let engine = claim(directory, None, &mut |_| {})?.disk()?;
    let mut found = Model::new();
    let mut is_whole = true;
    engine.scan(BucketId(1), Position(0)..=Position(u64::MAX), None, &mut |position, _, record| {
        is_whole &= record.is_some();
        found.insert(position.0 >> 32, record.unwrap_or_default().to_vec());
        true
    })?;
    if is_whole { Ok(found) } else { Err(raw::damaged(directory, "a record has a wrong checksum")) }
}

/// Sorted changes of some of 200 keys, which are also applied to the model.
fn changes(rng: &mut fastrand::Rng, model: &mut Model) -> Vec<Change> {
    let mut changes = Vec::new();
    for key in 0..200 {
        let record = match rng.u8(..20) {
            0 => None,
            1 => Some(vec![rng.u8(..); 40_000]),
            2 | 3 => Some(vec![rng.u8(..); 500]),
            _ => continue,
        };
        match &record {
            Some(record) => model.insert(key, record.clone()),
            None => model.remove(&key),
        };
        changes.push((key, record));
    }
    changes
}

/// A directory with overlapping tables and two files of the WAL, all of whose batches are synced.
fn filled(flushes: usize) -> (OldDirectory, Model) {
    let mut rng = fastrand::Rng::with_seed(7);
    let mut model = Model::new();
    let flushes: Vec<_> = (0..flushes).map(|_| changes(&mut rng, &mut model)).collect();
    let mut old = OldDirectory::with_tables(&flushes);
    for file in [4, 5] {
        old.log(file, &changes(&mut rng, &mut model));
    }
    old.write_mark(old.batches());
    (old, model)
}

/// The files below a folder, relative to it.
fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let name = PathBuf::from(entry.expect("an entry").file_name());
        if folder.join(&name).is_dir() {
            found.extend(files(&folder.join(&name)).into_iter().map(|below| name.join(below)));
        } else {
            found.push(name);
        }
    }
    found.sort();
    found
}

fn copy_file(from: &Path, to: &Path, file: &Path) {
    std::fs::create_dir_all(to.join(file).parent().expect("a parent")).expect("made");
    std::fs::copy(from.join(file), to.join(file)).expect("copied");
}

fn copy_of(directory: &Path) -> TempDir {
    let copy = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a folder");
    for file in files(directory) {
        copy_file(directory, copy.path(), &file);
    }
    copy
}

fn flipped(bytes: &[u8], place: usize) -> Vec<u8> {
    let mut changed = bytes.to_vec();
    changed[place] ^= 0xff;
    changed
}

fn assert_only_files_of_format_2(directory: &Path) {
    let is_present = |file: &PathBuf| {
        let kind = file.extension().and_then(|kind| kind.to_str());
        ["mark", "owner", "records/lock", "records/manifest"].iter().any(|name| file == Path::new(name))
            || file.starts_with("records/keyspaces/1/tables")
            || file.starts_with("log") && kind != Some("log")
    };
    let found = files(&directory.join(DATA));
    assert!(found.iter().all(is_present), "{found:?}");
    assert_eq!(std::fs::read(directory.join("format")).expect("a format"), b"2\n");
}

#[test]
fn tables_and_wal_are_migrated_once() {
    let (old, model) = filled(12);
    let rejected = DataDir::claim(old.path()).expect_err("only this crate reads it");
    assert!(rejected.to_string().contains("`old-formats`"), "{rejected}");

    assert!(start(old.path()) == Ok(model.clone()));
    assert_only_files_of_format_2(old.path());
    let before = files(old.path());
    assert!(start(old.path()) == Ok(model));
    assert_eq!(files(old.path()), before);
    assert!(DataDir::claim(old.path()).is_ok());
}

#[test]
fn migration_continues_whichever_old_files_a_kill_has_left() {
    let (old, model) = filled(3);
    let migrated = copy_of(old.path());
    drop(claim(migrated.path(), None, &mut |_| {}).expect("migrated"));
    let present = files(migrated.path());
    let mut removed = files(old.path());
    removed.retain(|file| !present.contains(file));
    assert!(removed.len() >= 5, "{removed:?}");
    for seed in 0..16 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let killed = copy_of(migrated.path());
        for file in removed.iter().filter(|_| seed == 0 || rng.bool()) {
            copy_file(old.path(), killed.path(), file);
        }
        assert!(start(killed.path()) == Ok(model.clone()), "seed {seed}");
        assert_only_files_of_format_2(killed.path());
    }
}

#[test]
fn migration_continues_with_a_new_manifest_and_the_old_wal() {
    let (old, model) = filled(3);
    let data = old.path().join(DATA);
    let tables = fjall_store::read(&data, &Mark::open(&data.join("mark")).expect("a mark")).expect("read");
    raw::write_manifest(&data, &tables.runs, tables.batches).expect("written");
    assert!(start(old.path()) == Ok(model));
    assert_only_files_of_format_2(old.path());
}

/// Releases 0.1.3 and 0.1.4 leave such a directory until their first flush.
#[test]
fn segments_that_continue_the_old_wal_stay_newer() {
    let (old, mut model) = filled(3);
    let later = copy_of(old.path());
    let engine = claim(later.path(), None, &mut |_| {}).expect("migrated").disk().expect("opened");
    for key in model.keys().copied().step_by(2).collect::<Vec<_>>() {
        let record = (key % 3 == 0).then_some(&b"in a segment"[..]);
        engine.apply(&[Write { at: at(key), record }]).expect("applied");
        model.remove(&key);
        model.extend(record.map(|record| (key, record.to_vec())));
    }
    engine.sync().expect("synced");
    let segments =
        files(later.path()).into_iter().filter(|file| file.extension().is_some_and(|kind| kind == "seg"));
    for file in segments.chain(["data/mark", "format"].map(PathBuf::from)) {
        copy_file(later.path(), old.path(), &file);
    }

    let cut = copy_of(old.path());
    let log = cut.path().join("data/log/0000000000000005.log");
    let whole = std::fs::read(&log).expect("read");
    std::fs::write(&log, &whole[..whole.len() - 1]).expect("written");
    assert!(matches!(start(cut.path()), Err(Error::Damaged { .. })), "no crash explains it");
    std::fs::remove_file(&log).expect("removed");
    assert!(matches!(start(cut.path()), Err(Error::Damaged { .. })));

    assert!(start(old.path()) == Ok(model));
    assert_only_files_of_format_2(old.path());
}

#[test]
fn crash_is_told_from_damage() {
    let mut old = OldDirectory::with_tables(&[]);
    let changes: Vec<Change> = (0..3).map(|key| (key, Some(vec![7; 20]))).collect();
    let log = old.log(1, &changes);
    let whole = std::fs::read(&log).expect("read");
    let frame = whole.len() / 3;
    // Returns the number of records after a start. A refused start must leave the file to a person who may repair it.
    let start_with = |content: &[u8], synced: u64| {
        std::fs::write(&log, content).expect("written");
        old.write_mark(synced);
        let copy = copy_of(old.path());
        let started = start(copy.path()).inspect_err(|error| {
            assert!(matches!(error, Error::Damaged { .. }), "{error}");
            assert!(
                std::fs::read(copy.path().join("data/log/0000000000000001.log")).expect("kept") == content
            );
            assert_eq!(std::fs::read(copy.path().join("format")).expect("a format"), b"1\n");
        });
        started.ok().map(|model| model.len())
    };
    for place in (0..whole.len()).step_by(5) {
        let before = Some(place / frame);
        assert_eq!(start_with(&whole[..place], 0), before, "cut at {place}");
        assert_eq!(start_with(&flipped(&whole, place), 0), before, "byte {place}");
    }
    assert_eq!(start_with(&flipped(&whole, 2 * frame), 3), None, "the mark covers that batch");
}

#[test]
fn changed_byte_is_reported_or_harmless() {
    let (old, model) = filled(2);
    let mut reported = 0;
    for file in
        files(old.path()).into_iter().filter(|file| file.starts_with(DATA) && !file.ends_with("owner"))
    {
        let whole = std::fs::read(old.path().join(&file)).expect("read");
        // The store keeps lengths at the end of its files.
        let tail = whole.len().saturating_sub(160)..whole.len();
        for place in (0..whole.len()).step_by(whole.len().div_ceil(8).max(1)).chain(tail.step_by(16)) {
            let copy = copy_of(old.path());
            std::fs::write(copy.path().join(&file), flipped(&whole, place)).expect("written");
            match start(copy.path()) {
                Ok(found) => assert!(found == model, "byte {place} of {}", file.display()),
                Err(Error::Damaged { .. }) => reported += 1,
                Err(other) => panic!("byte {place} of {}: {other}", file.display()),
            }
        }
    }
    assert!(reported > 40, "{reported}");
}

#[test]
fn missing_file_or_folder_is_reported_or_harmless() {
    let (old, model) = filled(2);
    let mut gone = files(&old.path().join(DATA));
    gone.retain(|file| !file.ends_with("owner"));
    let folders = ["log", "records/keyspaces", "records/keyspaces/0", "records/keyspaces/1/tables"];
    let mut reported = 0;
    for name in gone.into_iter().chain(folders.map(PathBuf::from)) {
        let copy = copy_of(old.path());
        crate::files::remove(&copy.path().join(DATA).join(&name)).expect("removed");
        match start(copy.path()) {
            Ok(found) => assert!(found == model, "{} was gone, and not a word", name.display()),
            Err(Error::Damaged { detail, .. }) => {
                assert!(detail.contains("gone") || detail.contains("lost"), "{}: {detail}", name.display());
                reported += 1;
            }
            Err(other) => panic!("{} was gone: {other}", name.display()),
        }
    }
    assert!(reported >= 10, "{reported}");
}

#[test]
fn store_whose_creation_was_interrupted_is_created_again() {
    for length in [0, 3] {
        let cut_version = |old: &OldDirectory| {
            let version = std::fs::File::options().write(true).open(old.path().join("data/records/version"));
            version.expect("the creation ends with it").set_len(length).expect("cut");
        };
        let empty = OldDirectory::with_tables(&[]);
        cut_version(&empty);
        assert_eq!(start(empty.path()), Ok(Model::new()));

        let (used, _) = filled(1);
        cut_version(&used);
        assert!(matches!(start(used.path()), Err(Error::Damaged { .. })), "its records are not thrown away");
    }
}

//! A start on a directory with one changed bit, or with wide permissions.

use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use slipring_model::{BucketId, Position};
use slipring_security::Secret;
use slipring_storage::{DataDir, Engine, Error, MetaStore, RecordKey, Write};
use tempfile::TempDir;

const IDENTITY: &[u8] = b"0123456789abcdef";
const NAMES: u8 = 40;
const RECORDS: u64 = 8;
/// The changed bits of a long file, besides those of the meta store's header. `SLIPRING_TEST_FLIPS` sets another number.
const FLIPS: usize = 60;
const HEADER_BYTES: usize = 320;

fn folder() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a folder")
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).into_iter().flatten().map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| [vec![path.clone()], entries(&path)].concat()).collect()
}

/// Copies a directory. The ballast is left empty, and zeros at the end of a file take no space.
fn copy(from: &Path) -> TempDir {
    let to = folder();
    for path in entries(from) {
        let target = to.path().join(path.strip_prefix(from).expect("below"));
        if path.is_dir() {
            std::fs::create_dir(target).expect("made");
        } else if path.ends_with("reserve") {
            let length = path.metadata().expect("a file").len().min(64);
            std::fs::File::create(target).and_then(|file| file.set_len(length)).expect("made");
        } else {
            std::fs::copy(path, target).expect("copied");
        }
    }
    to
}

fn at(key: &[u8]) -> RecordKey<'_> {
    RecordKey { bucket: BucketId(1), position: Position(1), key }
}

fn fill_meta(meta: &MetaStore) {
    for name in 0..NAMES {
        meta.put(&[(&format!("name {name}"), &[name; 300])]).expect("committed");
    }
}

fn is_whole(meta: &MetaStore) -> Result<bool, Error> {
    let values = (0..NAMES).map(|name| meta.get(&format!("name {name}"))).collect::<Result<Vec<_>, _>>()?;
    Ok(values.into_iter().eq((0..NAMES).map(|name| Some(vec![name; 300]))))
}

/// The directory of a node after its death, and after a clean stop.
fn used(key: Option<&Secret>) -> [TempDir; 2] {
    let stopped = folder();
    let directory = DataDir::claim_with(stopped.path(), key).expect("claimed");
    let (disk, meta) = (directory.disk().expect("made"), directory.meta().expect("made"));
    fill_meta(&meta);
    directory.settle(IDENTITY).expect("settled");
    for number in 0..RECORDS {
        disk.apply(&[Write { at: at(&number.to_be_bytes()), record: Some(b"value") }]).expect("applied");
        if number == RECORDS / 2 {
            disk.flush().expect("flushed");
        }
    }
    // Until the mark covers the last batch, its damage passes for a torn write.
    disk.sync_marked().expect("synced");
    [copy(stopped.path()), stopped]
}

/// Opens a directory as a node does. Returns whether all data is there.
fn start(folder: &Path, key: Option<&Secret>) -> Result<bool, Error> {
    let directory = DataDir::claim_with(folder, key)?;
    let (disk, meta) = (directory.disk()?, directory.meta()?);
    directory.settle(IDENTITY)?;
    let mut found = 0;
    for number in 0..RECORDS {
        disk.read(at(&number.to_be_bytes()), &mut |record| found += u64::from(record == Some(b"value")))?;
    }
    Ok(found == RECORDS && is_whole(&meta)?)
}

/// Some bits of a file. Most are in bytes other than zero, because the rest is mostly unused.
fn bits_of(path: &Path, share: usize) -> Vec<usize> {
    let flips = std::env::var("SLIPRING_TEST_FLIPS").map_or(FLIPS, |asked| asked.parse().expect("a number"));
    let bytes = std::fs::read(path).expect("read");
    let is_near_content = |at: &usize| *at < 64 || bytes.get(at - 4..=*at) != Some(&[0; 5]);
    let used: Vec<usize> = (0..bytes.len()).filter(is_near_content).collect();
    let mut rng = fastrand::Rng::with_seed(bytes.len() as u64);
    rng.choose_multiple(used.iter().flat_map(|at| at * 8..at * 8 + 8), flips / share)
}

fn flip(path: &Path, bit: usize) {
    let file = std::fs::File::options().read(true).write(true).open(path).expect("a file");
    let mut byte = [0];
    file.read_exact_at(&mut byte, bit as u64 / 8).expect("read");
    file.write_all_at(&[byte[0] ^ 1 << (bit % 8)], bit as u64 / 8).expect("written");
}

#[test]
fn changed_bit_of_any_file_is_refused_or_harmless() {
    let mut refused = 0;
    for key in [None, Some(&Secret([7; 32]))] {
        for original in used(key).map(|folder| copy(folder.path())) {
            assert_eq!(start(copy(original.path()).path(), key), Ok(true));
            for path in entries(original.path()).into_iter().filter(|path| path.is_file()) {
                let name = path.strip_prefix(original.path()).expect("below");
                for bit in bits_of(&path, 10) {
                    let changed = copy(original.path());
                    flip(&changed.path().join(name), bit);
                    match start(changed.path(), key) {
                        Ok(true) => {}
                        Err(Error::Damaged { .. }) => refused += 1,
                        Err(Error::NewerFormat { .. } | Error::UnknownFormat { .. }) if name == "format" => {}
                        other => panic!("bit {bit} of {}: {other:?}", name.display()),
                    }
                }
            }
        }
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn changed_bit_of_the_meta_store_never_undoes_a_commit() {
    for original in used(None) {
        let (original, scratch) = (original.path().join("meta.redb"), folder());
        let (path, mut refused) = (scratch.path().join("meta.redb"), 0);
        // Every bit of the fields without a checksum, and one of each byte in the slots.
        let header = (0..32 * 8).chain((32..HEADER_BYTES).map(|at| at * 8 + at % 8));
        for bit in header.chain(bits_of(&original, 1)) {
            std::fs::copy(&original, &path).expect("copied");
            flip(&path, bit);
            // The first start must not hide the damage from the second one.
            let outcomes = [(); 2].map(|()| MetaStore::open(&path).map(|meta| is_whole(&meta)));
            match outcomes {
                [Ok(Ok(true)), Ok(Ok(true))] => {}
                [Err(Error::Damaged { .. }), Err(Error::Damaged { .. })] => refused += 1,
                other => panic!("bit {bit}: {other:?}"),
            }
        }
        assert!(refused > 200, "{refused}");
    }
}

#[test]
fn files_and_folders_belong_to_their_owner_alone() {
    let folder = folder();
    let all = || [vec![folder.path().to_owned()], entries(folder.path())].concat();
    let widen = || {
        for path in all() {
            let mode = if path.is_dir() { 0o775 } else { 0o664 };
            std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).expect("set");
        }
    };
    for _ in ["new", "used"] {
        widen();
        let directory = DataDir::claim(folder.path()).expect("claimed");
        let (disk, meta) = (directory.disk().expect("opened"), directory.meta().expect("opened"));
        meta.put(&[("identity", IDENTITY)]).expect("committed");
        directory.settle(IDENTITY).expect("settled");
        for _ in 0..5 {
            disk.apply(&[Write { at: at(b"key"), record: Some(b"value") }]).expect("applied");
            disk.flush().expect("flushed");
        }
        drop(disk);
        for path in all() {
            let mode = path.metadata().expect("it exists").permissions().mode() & 0o777;
            assert_eq!(mode, if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
        }
    }
}

#[test]
fn folder_of_another_program_keeps_its_permissions() {
    let folder = folder();
    std::fs::set_permissions(folder.path(), PermissionsExt::from_mode(0o755)).expect("set");
    std::fs::write(folder.path().join("notes.txt"), b"mine").expect("written");
    assert!(matches!(start(folder.path(), None), Err(Error::NoIdentity { .. })));
    assert_eq!(folder.path().metadata().expect("it exists").permissions().mode() & 0o777, 0o755);
}

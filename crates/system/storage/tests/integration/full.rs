//! A really full disk: a small file system in memory, filled by another file.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use slipring_model::{BucketId, Position, Room};
use slipring_storage::{DataDir, DiskEngine, Engine, Error, RecordKey, Write};
use tempfile::TempDir;

const MIB: u64 = 1024 * 1024;
const PATIENCE: Duration = Duration::from_secs(60);

/// A file system of a chosen size in MiB. These tests need the permission to mount one.
struct Disk {
    folder: TempDir,
}

impl Disk {
    /// Returns `None` without that permission, and reports the test as skipped.
    fn new(mib: u64) -> Option<Self> {
        let folder = tempfile::tempdir().expect("a folder");
        let size = format!("size={mib}m");
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(folder.path()).status();
        if !mount.expect("mount runs").success() {
            // The test harness would hide the output of `println!`.
            std::io::stdout().write_all(b"test skipped: mounts need root\n").expect("written");
            return None;
        }
        Some(Self { folder })
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    fn open(&self) -> DiskEngine {
        DiskEngine::open(&self.path().join("data")).expect("opened")
    }

    fn filler(&self) -> PathBuf {
        self.path().join("filler")
    }

    /// Fills the disk like another program would.
    fn fill(&self) {
        let mut filler = File::options().create(true).append(true).open(self.filler()).expect("a file");
        while filler.write_all(&[7; 4096]).is_ok() {}
    }

    fn empty(&self) {
        std::fs::remove_file(self.filler()).expect("removed");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.folder.path()).status();
    }
}

fn put(engine: &DiskEngine, number: u64, bytes: usize) -> Result<(), Error> {
    let (key, record) = (number.to_be_bytes(), noise(number, bytes));
    let at = RecordKey { bucket: BucketId(1), position: Position(number << 32), key: &key };
    engine.apply(&[Write { at, record: Some(&record) }])
}

/// Incompressible bytes.
fn noise(number: u64, bytes: usize) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(number);
    std::iter::repeat_with(|| rng.u8(..)).take(bytes).collect()
}

fn has(engine: &DiskEngine, number: u64, bytes: usize) -> bool {
    let key = number.to_be_bytes();
    let at = RecordKey { bucket: BucketId(1), position: Position(number << 32), key: &key };
    let mut is_right = false;
    engine.read(at, &mut |found| is_right = found == Some(&noise(number, bytes))).expect("read");
    is_right
}

fn until_writes_go_on(engine: &DiskEngine) {
    let began = Instant::now();
    while !engine.check_room().expect("it can be looked at") && engine.room(0) != Room::Ample {
        assert!(began.elapsed() < PATIENCE, "it takes no writes: {:?}", engine.space());
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Writes until the disk is full. Returns the number of accepted writes.
fn write_until_full(engine: &DiskEngine, from: u64, bytes: usize) -> u64 {
    let mut number = from;
    loop {
        match put(engine, number, bytes) {
            Ok(()) => number += 1,
            Err(Error::NoRoom { .. }) => return number,
            Err(other) => panic!("write {number}: {other}"),
        }
    }
}

#[test]
fn store_reads_while_full_and_writes_again_once_there_is_room() {
    let Some(disk) = Disk::new(48) else { return };
    let engine = disk.open();
    (0..100).for_each(|number| put(&engine, number, 10_000).expect("there is room"));
    engine.sync().expect("synced");
    assert_eq!(engine.room(0), Room::Ample);
    disk.fill();
    let next = write_until_full(&engine, 100, 10_000);
    assert_eq!(engine.room(0), Room::Spent);
    assert!(matches!(put(&engine, next, 10_000), Err(Error::NoRoom { .. })), "it is still full");
    assert!(!has(&engine, next, 10_000), "a refused write has no effect");
    assert_eq!(engine.sync(), Ok(()), "the disk has all other writes");
    assert!((0..next).all(|number| has(&engine, number, 10_000)), "reads continue");
    disk.empty();
    until_writes_go_on(&engine);
    assert!((0..next).all(|number| has(&engine, number, 10_000)));
    (next + 1..next + 100).for_each(|number| put(&engine, number, 10_000).expect("there is room"));
    engine.sync().expect("synced");
    drop(engine);
    let engine = disk.open();
    assert!((0..next).chain(next + 1..next + 100).all(|number| has(&engine, number, 10_000)));
}

#[test]
fn unlogged_writes_outlast_a_flush_that_finds_the_disk_full() {
    let Some(disk) = Disk::new(48) else { return };
    let engine = disk.open();
    let put_unlogged = |number: u64| {
        let key = number.to_be_bytes();
        let at = RecordKey { bucket: BucketId(1), position: Position(number << 32), key: &key };
        engine
            .apply_unlogged(&[Write { at, record: Some(&noise(number, 10_000)) }])
            .expect("it needs no room");
    };
    (0..40).for_each(put_unlogged);
    // The flush has room to begin, but not for its table.
    let gap = disk.path().join("gap");
    std::fs::write(&gap, noise(0, 150_000)).expect("written");
    disk.fill();
    std::fs::remove_file(gap).expect("removed");
    assert!(matches!(engine.make_durable(), Err(Error::Full { .. })));
    (40..50).for_each(put_unlogged);
    disk.empty();
    until_writes_go_on(&engine);
    assert!((0..50).all(|number| has(&engine, number, 10_000)));
    drop(engine);
    let engine = disk.open();
    assert!((0..50).all(|number| has(&engine, number, 10_000)));
}

#[test]
fn unflushable_store_reads_and_resumes_writes_with_room() {
    // The last records are in the log, and the disk has no room for their copy in the store.
    let Some(disk) = Disk::new(160) else { return };
    let engine = disk.open();
    engine.set_reserve(8 * MIB);
    let mut number = 0;
    while number < 50 {
        put(&engine, number, MIB as usize).expect("there is room");
        number += 1;
    }
    let filler = File::create(disk.filler()).expect("a file");
    let left = engine.check_room().map(|_| engine.space().free).expect("looked at");
    (&filler).write_all(&vec![7; (left - 24 * MIB) as usize]).expect("it fits");
    drop(filler);
    let began = Instant::now();
    loop {
        match put(&engine, number, 100_000) {
            Ok(()) => {}
            Err(Error::NoRoom { .. }) => break,
            Err(other) => panic!("write {number}: {other}"),
        }
        assert!(began.elapsed() < PATIENCE, "it never was full");
        number += 1;
    }
    assert!((0..50).all(|number| has(&engine, number, MIB as usize)), "reads continue");
    disk.empty();
    until_writes_go_on(&engine);
    assert!((0..50).all(|number| has(&engine, number, MIB as usize)));
    put(&engine, 1_000, 10).and_then(|()| engine.sync()).expect("it writes again");
}

#[test]
fn store_that_fills_its_disk_deletes_and_writes_again() {
    for (mib, bytes) in [(48, 2_000), (96, 64_000), (96, 2_000_000)] {
        let Some(disk) = Disk::new(mib) else { return };
        let engine = disk.open();
        let place = |number: u64| Position(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let write = |number, record: Option<&[u8]>| {
            let at = RecordKey { bucket: BucketId(1), position: place(number), key: b"key" };
            engine.apply(&[Write { at, record }]).expect("the disk has room for every admitted write");
        };
        let (mut count, mut record) = (0, noise(1, bytes));
        while engine.room(bytes as u64) == Room::Ample {
            fastrand::fill(&mut record);
            write(count, Some(&record));
            count += 1;
        }
        assert!(count * bytes as u64 > mib * MIB / 2, "only {count} records of {bytes} bytes fit");
        for number in (0..count).step_by(3) {
            assert_ne!(engine.room(0), Room::Spent);
            write(number, None);
        }
        let (began, freed) = (Instant::now(), count * bytes as u64 / 5);
        let used = || engine.check_room().map(|_| engine.space().used).expect("looked at");
        while used() + freed > count * bytes as u64 + 8 * MIB || engine.room(bytes as u64) != Room::Ample {
            assert!(began.elapsed() < PATIENCE, "records of {bytes} bytes: {:?}", engine.space());
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

#[test]
fn node_starts_and_votes_on_a_disk_filled_by_another_program() {
    let Some(disk) = Disk::new(48) else { return };
    let directory = DataDir::claim(&disk.path().join("node")).expect("claimed");
    let (engine, meta) = (directory.disk().expect("opened"), directory.meta().expect("opened"));
    (0..100).for_each(|number| put(&engine, number, 10_000).expect("there is room"));
    meta.put(&[("name", b"before")]).expect("stored");
    disk.fill();
    for round in 0..20_u8 {
        meta.put(&[("name", &vec![round; 10_000])]).expect("the ballast has room for it");
    }
    drop((engine, meta));
    let (engine, meta) = (directory.disk().expect("opened"), directory.meta().expect("opened"));
    meta.put(&[("start", b"2")]).expect("stored");
    assert_eq!(meta.get("name").expect("read"), Some(vec![19; 10_000]));
    assert!((0..100).all(|number| has(&engine, number, 10_000)), "reads continue");
    assert_eq!(engine.room(0), Room::Spent);
    disk.empty();
    engine.check_room().expect("looked at");
    assert_eq!(engine.room(0), Room::Ample);
    put(&engine, 100, 10_000).and_then(|()| engine.sync()).expect("it writes again");
    assert!(disk.path().join("node/reserve").exists(), "it is kept again");
}

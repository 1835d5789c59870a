//! The promises of the stores on real files, after power failures, on full disks, and after failed syncs.
//!
//! The test runs itself as a second process under `power.c` and kills that process at a random moment.
//! `power.c` copies the data of each sync to a second folder. The test adds some or none of the unsynced
//! pages and names to that folder. The result must contain every write that was acknowledged after a sync,
//! and no write without all earlier ones.
#![cfg(target_os = "linux")]

mod disk;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use disk::{Disk, FOLDER};
use slipring_model::{BucketId, Position};
use slipring_security::Secret;
use slipring_storage::{DataDir, DiskEngine, Engine, Error, MetaStore, RecordKey, Write};

/// Consecutive power failures; `SLIPRING_TEST_LOSSES` sets another number.
const LOSSES: usize = 8;
/// The largest record. Large records make the store seal journals and write tables.
const RECORD_BYTES_MAX: usize = 256 * 1024;
/// The environment variable of a writer that seals its data.
const SEALED: &str = "SLIPRING_TEST_SEALED";
const GOES_ON: (&str, &str) = ("SLIPRING_POWER_GOES_ON", "1");
/// The keys are written in turn, repeatedly.
const KEYS: u64 = 2_000;

/// The promises that a process had received when it ended.
#[derive(Clone, Copy, Debug, Default)]
struct Promised {
    records: u64,
    round: u64,
}

/// A record that begins with its number.
fn record(number: u64) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(number);
    let length = if random.u8(..16) == 0 { random.usize(..RECORD_BYTES_MAX) } else { random.usize(..600) };
    let mut bytes = vec![0; length];
    random.fill(&mut bytes);
    [&number.to_be_bytes()[..], &bytes].concat()
}

fn at(key: &[u8; 8]) -> RecordKey<'_> {
    RecordKey { bucket: BucketId(1), position: Position::of(key), key }
}

/// The number of records, counted from the first; an error if one is wrong, or missing before the last.
fn count(engine: &DiskEngine) -> Result<u64, String> {
    let mut numbers = BTreeSet::new();
    let mut wrong = None;
    engine
        .scan(BucketId(1), Position(0)..=Position(u64::MAX), None, &mut |_, key, bytes| {
            let key = u64::from_be_bytes(key.try_into().expect("eight bytes"));
            let number = bytes.and_then(|bytes| Some(u64::from_be_bytes(*bytes.first_chunk()?)));
            match number {
                Some(number) if number % KEYS == key && bytes == Some(&record(number)) => {
                    numbers.insert(number);
                }
                _ => wrong = Some(format!("record {number:?} at {key} is corrupt")),
            }
            true
        })
        .map_err(|error| error.to_string())?;
    let next = numbers.last().map_or(0, |highest| highest + 1);
    // Each key must have the newest of its records.
    match wrong.or_else(|| {
        let lost = (next.saturating_sub(KEYS)..next).find(|number| !numbers.contains(number))?;
        Some(format!("record {lost} is missing before record {next}"))
    }) {
        None => Ok(next),
        Some(wrong) => Err(wrong),
    }
}

fn round(meta: &MetaStore) -> Result<u64, String> {
    let stored = meta.get("round").map_err(|error| error.to_string())?;
    Ok(stored.map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().expect("eight bytes"))))
}

/// The disk key, if the folder is sealed.
fn disk_key(folder: &Path) -> Option<Secret> {
    let is_sealed = std::env::var_os(SEALED).is_some() || folder.join("seal").exists();
    is_sealed.then_some(Secret([7; 32]))
}

/// Opens the remaining store. Fails if a promise was broken.
fn check(folder: &Path, promised: Promised) -> Result<(), String> {
    let sealed = disk_key(folder).map(|key| DataDir::claim_with(folder, Some(&key)));
    let sealed = sealed.transpose().map_err(|error| error.to_string())?;
    let engine = sealed.as_ref().map_or_else(|| DiskEngine::open(&folder.join("data")), DataDir::disk);
    let engine = engine.map_err(|error| error.to_string())?;
    let records = count(&engine)?;
    if records < promised.records {
        return Err(format!("{records} records are left of {}", promised.records));
    }
    let meta = sealed.as_ref().map_or_else(|| MetaStore::open(&folder.join("meta.redb")), DataDir::meta);
    let meta = meta.map_err(|error| error.to_string())?;
    let round = round(&meta)?;
    if round < promised.round { Err(format!("round {round} of {}", promised.round)) } else { Ok(()) }
}

/// Writes batches of several sizes, reports which ones are durable, and continues until it is killed.
#[test]
fn writes_until_the_power_fails() {
    let Some(folder) = std::env::var_os(FOLDER) else { return };
    let folder = Path::new(&folder);
    say("begins:");
    let directory = DataDir::claim_with(folder, disk_key(folder).as_ref()).expect("claimed");
    let (engine, meta) = (directory.disk().expect("opened"), directory.meta().expect("opened"));
    let (mut records, mut round) = (count(&engine).expect("counted"), round(&meta).expect("read"));
    let mut random = fastrand::Rng::new();
    loop {
        let batches = if random.u8(..8) == 0 { 400 } else { random.usize(1..40) };
        for _ in 0..batches {
            let numbers: Vec<u64> = (records..records + random.u64(1..4)).collect();
            let batch: Vec<_> =
                numbers.iter().map(|number| ((number % KEYS).to_be_bytes(), record(*number))).collect();
            let writes: Vec<_> =
                batch.iter().map(|(key, bytes)| Write { at: at(key), record: Some(bytes) }).collect();
            match engine.apply(&writes) {
                Ok(()) => records += numbers.len() as u64,
                Err(error) => return stopped(&engine, &error),
            }
        }
        if let Err(error) = engine.sync() {
            return stopped(&engine, &error);
        }
        round += 1;
        if let Err(error) = meta.put(&[("round", &round.to_be_bytes())]) {
            return stopped(&engine, &error);
        }
        say(&format!("safe: {records} {round}"));
        if round % 16 == 0
            && let Err(error) = engine.flush()
        {
            return stopped(&engine, &error);
        }
    }
}

/// Checks that every write is refused and every record is readable.
fn stopped(engine: &DiskEngine, error: &Error) {
    let key = u64::MAX.to_be_bytes();
    if engine.sync().is_ok() {
        // The meta store failed, or the disk is full and the write had no effect.
        return say(&format!("stopped: {error}"));
    }
    let refused =
        engine.apply(&[Write { at: at(&key), record: Some(b"late") }]).expect_err("taken after a failure");
    assert!(matches!(refused, Error::Stopped(_) | Error::NoRoom { .. }), "{refused}");
    assert!(engine.sync().is_err());
    count(engine).expect("still read");
    say(&format!("stopped: {error}"));
}

fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "\n{line}").expect("said");
    out.flush().expect("said");
}

fn promised(line: &str) -> Promised {
    let mut numbers = line.split(' ').map(|number| number.parse().expect("a number"));
    let mut next = || numbers.next().expect("two numbers");
    Promised { records: next(), round: next() }
}

/// Runs a writer for up to `most` milliseconds and kills it. Returns the promises that it had received.
fn kill_a_writer(disk: &Disk, before: Promised, most: u64, settings: &[(&str, &str)]) -> Promised {
    let mut writer = disk.run("writes_until_the_power_fails", settings);
    // Before this line, even the state that the process found may not be on the disk.
    writer.next("begins:").expect("it begins");
    std::thread::sleep(Duration::from_millis(fastrand::u64(..most)));
    writer.kill();
    let mut last = before;
    while let Some(line) = writer.next("safe:") {
        last = promised(&line);
    }
    last
}

/// The disk after a power failure, checked in a copy, because the next process must start on the unchanged
/// remains.
fn lose_the_power(disk: &Disk, last: Promised, luck: f64) -> Disk {
    let left = disk.after_power_loss(|| fastrand::f64() < luck);
    if let Err(error) = check(&left.copy().folder(), last) {
        panic!("with {luck} of the unsynced data on the disk, after {last:?}: {error}");
    }
    left
}

/// Seeds this test's random numbers and prints the seed; `SLIPRING_TEST_SEED` sets one. The moment of the
/// process's death depends on timing too.
fn seed_draws() {
    let asked = std::env::var("SLIPRING_TEST_SEED").map(|asked| asked.parse().expect("a number"));
    let seed = asked.unwrap_or_else(|_| fastrand::u64(..));
    fastrand::seed(seed);
    println!("SLIPRING_TEST_SEED={seed}");
}

fn losses() -> usize {
    std::env::var("SLIPRING_TEST_LOSSES").map_or(LOSSES, |asked| asked.parse().expect("a number"))
}

#[test]
fn synced_writes_survive_every_power_failure() {
    lose_the_power_often(&[]);
}

#[test]
fn sealed_writes_survive_every_power_failure() {
    lose_the_power_often(&[(SEALED, "1")]);
}

fn lose_the_power_often(settings: &[(&str, &str)]) {
    seed_draws();
    let (mut disk, mut last) = (Disk::new(), Promised::default());
    for luck in [0.0, 0.5, 0.98, 1.0].into_iter().cycle().take(losses()) {
        last = kill_a_writer(&disk, last, 1_000, settings);
        disk = lose_the_power(&disk, last, luck);
    }
    println!("{} losses of power, {last:?}", losses());
}

/// Runs a writer until it dies at one of the `steps` near `near`. Returns the promises that it had received.
fn until_a_step(
    disk: &Disk,
    before: Promised,
    (near, steps): (&str, Range<u32>),
    more: &[(&str, &str)],
) -> Promised {
    let steps = fastrand::u32(steps).to_string();
    let mut settings = vec![("SLIPRING_POWER_STEPS", steps.as_str()), ("SLIPRING_POWER_NEAR", near)];
    settings.extend(more);
    let mut writer = disk.run("writes_until_the_power_fails", &settings);
    let mut last = before;
    while let Some(line) = writer.next("safe:") {
        last = promised(&line);
    }
    assert!(writer.ends_killed(), "it ended by itself");
    last
}

#[test]
fn synced_writes_survive_a_power_failure_between_any_steps() {
    seed_draws();
    let (mut disk, mut last) = (Disk::new(), Promised::default());
    for loss in 0..losses() {
        last = until_a_step(&disk, last, ("", 0..600), &[]);
        disk = lose_the_power(&disk, last, [0.0, 0.5, 0.98, 1.0][loss % 4]);
    }
    println!("{} losses of power, {last:?}", losses());
}

#[test]
fn start_relies_only_on_synced_names() {
    seed_draws();
    let mut disk = Disk::new();
    let mut writer = disk.run("writes_until_the_power_fails", &[]);
    let mut last = promised(&writer.next("safe:").expect("some were promised"));
    writer.kill();
    disk = lose_the_power(&disk, last, 0.0);
    for _ in 0..losses() / 2 {
        // The process dies just after it replaced the file that names the tables. The new file is in its
        // folder but not on the disk. The next process starts on the visible state, and then the power fails.
        last = until_a_step(&disk, last, ("/manifest", 0..1), &[]);
        last = until_a_step(&disk, last, ("/records", 0..1), &[GOES_ON]);
        for _ in 0..3 {
            lose_the_power(&disk, last, 0.5);
        }
        disk = lose_the_power(&disk, last, 0.5);
    }
    println!("{} losses of power, {last:?}", losses() / 2 * 4 + 1);
}

#[test]
fn start_continues_from_each_step_of_the_creation_of_a_store() {
    for step in 0..30 {
        let disk = Disk::new();
        until_a_step(&disk, Promised::default(), ("", step..step + 1), &[]);
        let mut writer = disk.run("writes_until_the_power_fails", &[GOES_ON]);
        let last = promised(&writer.next("safe:").expect("some were promised"));
        writer.kill();
        lose_the_power(&disk, last, 0.0);
    }
}

#[test]
fn disk_that_loses_synced_names_is_detected() {
    let disk = Disk::new();
    let before = kill_a_writer(&disk, Promised::default(), 1_000, &[]);
    let disk = lose_the_power(&disk, before, 0.0);
    let mut writer = disk.run("writes_until_the_power_fails", &[("SLIPRING_POWER_FORGETS", "1")]);
    let mut last = before;
    // Enough for another file of the log, which replaces those with all records in tables.
    while last.records < before.records + 20_000 {
        last = promised(&writer.next("safe:").expect("it goes on"));
    }
    writer.kill();
    let found = check(&disk.after_power_loss(|| false).folder(), last);
    assert!(found.is_err(), "records in files without names were found");
}

#[test]
fn interrupted_first_start_does_no_harm() {
    seed_draws();
    for _ in 0..losses() * 2 {
        let disk = Disk::new();
        let promised = kill_a_writer(&disk, Promised::default(), 60, &[]);
        for left in [&disk, &disk.after_power_loss(fastrand::bool)] {
            if let Err(error) = check(&left.folder(), promised) {
                panic!("after {promised:?}: {error}");
            }
        }
    }
}

#[test]
fn disk_that_ignores_syncs_is_detected() {
    let disk = Disk::new();
    let mut writer = disk.run("writes_until_the_power_fails", &[("SLIPRING_POWER_LIES", "1")]);
    let promised = promised(&writer.next("safe:").expect("some were promised"));
    writer.kill();
    let found = check(&disk.after_power_loss(|| false).folder(), promised);
    assert!(found.is_err(), "records that never reached the disk were found on it");
}

/// Runs a writer until its disk fails. Returns the promises that it had received, and its message.
fn until_it_stops(disk: &Disk, settings: &[(&str, &str)]) -> (Promised, String) {
    let mut writer = disk.run("writes_until_the_power_fails", settings);
    let mut last = Promised::default();
    while let Some(line) = writer.next("s") {
        match line.split_once(": ") {
            Some(("afe", numbers)) => last = promised(numbers),
            Some(("topped", why)) => {
                assert!(writer.ends_well());
                return (last, why.to_owned());
            }
            _ => {}
        }
    }
    panic!("it ended without a word");
}

#[test]
fn full_disk_is_reported_and_keeps_acknowledged_writes() {
    seed_draws();
    for room in [12_000_000, 30_000_000, 90_000_000] {
        let disk = Disk::new();
        let (promised, why) = until_it_stops(&disk, &[("SLIPRING_POWER_ROOM", &room.to_string())]);
        assert!(why.contains("is full; ") && why.contains("writes resume once there is room"), "{why}");
        assert!(promised.records > 0);
        for left in [&disk, &disk.after_power_loss(fastrand::bool)] {
            if let Err(error) = check(&left.folder(), promised) {
                panic!("{room} bytes of room, {promised:?}: {error}");
            }
        }
    }
}

#[test]
fn writes_are_refused_after_a_failed_sync() {
    seed_draws();
    for syncs in [70, 71, 72, 73, 74, 200] {
        let disk = Disk::new();
        let (promised, why) = until_it_stops(&disk, &[("SLIPRING_POWER_SYNCS", &syncs.to_string())]);
        assert!(why.contains("error") || why.contains("stopped"), "{why}");
        assert!(promised.records > 0);
        for left in [&disk, &disk.after_power_loss(fastrand::bool)] {
            if let Err(error) = check(&left.folder(), promised) {
                panic!("{syncs} syncs, {promised:?}: {error}");
            }
        }
    }
}

//! Raft entries and unlogged batches in the real engine and in the simulated one, against plain maps.

use std::collections::BTreeMap;
use std::path::Path;

use fastrand::Rng;
use slipring_model::{BucketId, Position};

use crate::disk::reopen::Retry;
use crate::faults::FaultyEngine;
use crate::{DiskEngine, Engine, Error, RecordKey, Write};

const BUCKET: BucketId = BucketId(1 << 31);
const KEYS: [&[u8]; 2] = [b"", b"state"];

type Content = BTreeMap<(Position, Vec<u8>), Vec<u8>>;

/// What a reader sees, and what the death of the process would leave.
#[derive(Default)]
struct Model {
    visible: Content,
    logged: Content,
}

impl Model {
    fn write(&mut self, engine: &dyn Engine, rng: &mut Rng) {
        let at = RecordKey { bucket: BUCKET, position: Position(rng.u64(..6)), key: KEYS[rng.usize(..2)] };
        let value = rng.u64(..).to_le_bytes();
        let record = (rng.u8(..3) > 0).then_some(&value[..]);
        let is_logged = rng.bool() || at.is_raft_entry() && record.is_some();
        let writes = [Write { at, record: None }, Write { at, record }];
        if is_logged { engine.apply(&writes) } else { engine.apply_unlogged(&writes) }.unwrap();
        let logged = is_logged.then_some(&mut self.logged);
        for content in logged.into_iter().chain([&mut self.visible]) {
            match record {
                Some(record) => content.insert((at.position, at.key.to_vec()), record.to_vec()),
                None => content.remove(&(at.position, at.key.to_vec())),
            };
        }
    }

    fn make_durable(&mut self, engine: &dyn Engine) {
        engine.make_durable().unwrap();
        self.logged.clone_from(&self.visible);
    }
}

/// Scans in pages of three records, and checks that reads agree.
fn content(engine: &dyn Engine) -> Content {
    let mut found = Content::new();
    loop {
        let mut page = Vec::new();
        let after = found.last_key_value().map(|((position, key), _)| (*position, key.as_slice()));
        let scanned =
            engine.scan(BUCKET, Position(0)..=Position(u64::MAX), after, &mut |position, key, record| {
                page.push(((position, key.to_vec()), record.unwrap().to_vec()));
                page.len() < 3
            });
        scanned.unwrap();
        assert!(page.len() <= 3 && page.is_sorted_by(|one, next| one.0 < next.0));
        if page.is_empty() {
            break;
        }
        found.extend(page);
    }
    for position in (0..6).map(Position) {
        for key in KEYS {
            let expected = found.get(&(position, key.to_vec())).map(Vec::as_slice);
            engine
                .read(RecordKey { bucket: BUCKET, position, key }, &mut |read| assert_eq!(read, expected))
                .unwrap();
        }
    }
    found
}

fn folder() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// Ends the engine without a flush, and starts another.
fn kill(engine: DiskEngine, folder: &Path) -> DiskEngine {
    engine.health.stop(&Error::Stopped("killed".to_owned()));
    drop(engine);
    DiskEngine::open(folder).unwrap()
}

fn reopen_after_full_disk(engine: &DiskEngine, is_during_flush: bool) {
    engine.health.stop(&Error::Full { place: "the test".to_owned() });
    if is_during_flush {
        let open = engine.opened().unwrap();
        let mut writer = open.records.tree.writer();
        open.records.log.cut(|| writer.freeze()).unwrap();
    }
    *engine.retry.lock() = Retry::default();
    assert_eq!(engine.check_room(), Ok(true));
}

#[test]
fn only_a_crash_takes_unlogged_batches_and_only_since_the_last_flush() {
    for seed in 0..6 {
        let folder = folder();
        let mut engine = DiskEngine::open(folder.path()).unwrap();
        let mut model = Model::default();
        let mut rng = Rng::with_seed(seed);
        for step in 0..200 {
            model.write(&engine, &mut rng);
            let batches = engine.batches();
            let mut has_lost_writes = false;
            match rng.u8(..30) {
                0 => model.make_durable(&engine),
                1 | 2 => reopen_after_full_disk(&engine, rng.bool()),
                3 => {
                    drop(engine);
                    engine = DiskEngine::open(folder.path()).unwrap();
                    model.logged.clone_from(&model.visible);
                }
                4 => {
                    has_lost_writes = engine.opened().unwrap().records.log.has_unlogged();
                    engine = kill(engine, folder.path());
                    model.visible.clone_from(&model.logged);
                }
                _ => {}
            }
            assert_eq!(content(&engine), model.visible, "seed {seed}, step {step}");
            assert_eq!(engine.batches() != batches, has_lost_writes, "seed {seed}, step {step}");
            assert_eq!(engine.torn_tails(), 0);
        }
    }
}

#[test]
fn simulated_disk_loses_the_same_batches() {
    for seed in 0..400 {
        let engine = FaultyEngine::new();
        let mut model = Model::default();
        let mut rng = Rng::with_seed(seed);
        // After more batches, the simulated disk would flush by itself.
        let mut write_some = |model: &mut Model| {
            for _ in 0..4 {
                model.write(&engine, &mut rng);
            }
            model.logged.clone()
        };
        write_some(&mut model);
        model.make_durable(&engine);
        let proven = write_some(&mut model);
        engine.sync().unwrap();
        let synced = write_some(&mut model);
        engine.sync().unwrap();
        let logged = write_some(&mut model);
        assert_eq!(content(&engine.copy()), logged);
        match seed % 3 {
            0 => engine.restart(),
            1 => drop(engine.lose_power(0)),
            _ => drop(engine.lose_last_sync()),
        }
        assert_eq!(content(&engine), [logged, synced, proven][seed as usize % 3], "seed {seed}");
        assert_eq!(engine.torn_tails(), u64::from(seed % 3 == 2));
    }
}

#[test]
fn many_small_entries_make_a_flush_due() {
    let folder = folder();
    let engine = DiskEngine::open(folder.path()).unwrap();
    let open = engine.opened().unwrap();
    let _no_flush = open.records.tree.writer();
    let at = RecordKey { bucket: BUCKET, position: Position(0), key: b"hot" };
    while !open.records.tree.is_full() {
        engine.apply_unlogged(&[Write { at, record: None }]).unwrap();
        engine.count_replay(1, 1);
        assert!(engine.batches() <= Some(125_000));
    }
}

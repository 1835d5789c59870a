//! Tests of merges and purges, in a store with tiny tables.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use fjall::AbstractTree;
use slipring_model::{BucketId, Position};

use super::super::cache::Cache;
use super::super::health::Health;
use super::super::levels::LAST;
use super::super::sizes::Sizes;
use super::*;
use crate::mark::Mark;
use crate::seal::Seal;
use crate::{RecordKey, Write};

const TABLE_BYTES: u64 = 16 * 1024;
const TINY: Sizes =
    Sizes { table: TABLE_BYTES, file_max: TABLE_BYTES, spare: TABLE_BYTES, blocks: 1 << 20, cache: 0 };

/// A store, and the records that it should have.
struct Store {
    records: Records,
    upkeep: Upkeep,
    now: Instant,
    model: BTreeMap<u64, Vec<u8>>,
}

fn folder() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a folder")
}

fn at(key: u64) -> RecordKey<'static> {
    RecordKey { bucket: BucketId(0), position: Position(key), key: b"key" }
}

impl Store {
    fn open(folder: &Path, sizes: Sizes, seal: Option<&Arc<Seal>>, model: BTreeMap<u64, Vec<u8>>) -> Self {
        let mark = folder.join("mark");
        let mut mark = Mark::open(&mark).or_else(|_| Mark::create(&mark)).expect("a mark");
        let (health, cache, now) = (Arc::new(Health::of(folder)), Arc::new(Cache::new(1)), Instant::now());
        let records = Records::open(folder, &mut mark, (&health, &cache), seal, sizes).expect("opened");
        Self { records, upkeep: Upkeep::new(now), now, model }
    }

    fn step(&mut self) -> bool {
        self.upkeep.step(&self.records, self.now, &AtomicBool::new(false)).expect("the disk works")
    }

    fn write(&mut self, key: u64, bytes: Option<usize>) {
        let record =
            bytes.map(|bytes| std::iter::repeat_with(|| fastrand::u8(..)).take(bytes).collect::<Vec<_>>());
        self.records.apply(&[Write { at: at(key), record: record.as_deref() }]).expect("applied");
        match record {
            Some(record) => self.model.insert(key, record),
            None => self.model.remove(&key),
        };
    }

    fn fill(&mut self, count: u64, bytes: usize) {
        for key in 0..count {
            self.write(key.wrapping_mul(0x9e37_79b9_7f4a_7c15), Some(bytes));
            while self.records.is_full() {
                while self.step() {}
            }
        }
    }

    /// Lets much time pass. Returns the most bytes that one step has added to the last level.
    fn settle(&mut self) -> u64 {
        let mut most = 0;
        for _ in 0..6 {
            self.now += INTERVALS[2];
            loop {
                let before = self.last_level();
                if !self.step() {
                    break;
                }
                let added = self.last_level().into_iter().filter(|table| !before.contains(table));
                most = most.max(added.map(|(_, bytes)| bytes).sum());
            }
        }
        most
    }

    /// The bytes of log and store just before a change removes the files that it has replaced.
    fn peak_of(&self, change: impl FnOnce(&Records)) -> u64 {
        let (before, first) = (self.records.size().0, self.records.store.tree.next_table_id());
        change(&self.records);
        let levels = super::super::levels::Levels::of(&self.records.store.tree, self.records.sizes);
        let new = levels.above(LAST + 1).flatten().filter(|table| table.id() >= first);
        before + new.map(|table| table.metadata.file_size).sum::<u64>()
    }

    fn last_level(&self) -> Vec<(u64, u64)> {
        let levels = super::super::levels::Levels::of(&self.records.store.tree, self.records.sizes);
        levels.level(LAST).iter().flatten().map(|table| (table.id(), table.metadata.file_size)).collect()
    }

    fn assert_whole(&self, absent: impl Iterator<Item = u64>) {
        let mut found = BTreeMap::new();
        let all = Position(0)..=Position(u64::MAX);
        let visit = &mut |position: Position, _: &[u8], record: Option<&[u8]>| {
            found.insert(position.0, record.expect("no damage").to_vec()).is_none()
        };
        self.records.scan(BucketId(0), &all, None, visit).expect("scanned");
        assert!(found == self.model, "{} and {} records", found.len(), self.model.len());
        for key in self.model.keys().copied().chain(absent) {
            let expected = self.model.get(&key).map(Vec::as_slice);
            self.records.read(at(key), &mut |record| assert!(record == expected, "key {key}")).expect("read");
        }
    }
}

#[test]
fn removed_records_return_their_space_in_small_steps() {
    const VALUE_BYTES: usize = 4_000;
    // The tombstones of a cluster are short records.
    for removal in [None, Some(40)] {
        let folder = folder();
        let mut store = Store::open(folder.path(), TINY, None, BTreeMap::new());
        store.fill(600, VALUE_BYTES);
        store.settle();
        let (keys, full): (Vec<u64>, _) = (store.model.keys().copied().collect(), store.records.size().0);
        let (mut rng, mut removed) = (fastrand::Rng::with_seed(1), Vec::new());
        // With so few removals in a table, only the thorough purge of a disk with little room finds all.
        store.records.health.space.set_reserve(u64::MAX / 4);
        for (share, percent_left) in [(2, 62), (1, 20)] {
            removed = keys.iter().copied().filter(|_| rng.u32(..share) == 0).collect();
            removed.iter().for_each(|key| store.write(*key, removal));
            let most = store.settle();
            assert!(most <= 12 * TABLE_BYTES, "one step wrote {most} bytes");
            let left = store.records.size().0;
            assert!(left * 100 <= full * percent_left, "{left} of {full} bytes are left");
            store.assert_whole(removed.iter().copied());
        }
        assert_eq!(removed.len(), keys.len());
    }
}

#[test]
fn store_equals_a_map_whichever_step_a_stop_interrupts() {
    for seed in 0..2 {
        let (folder, mut rng) = (folder(), fastrand::Rng::with_seed(seed));
        let seal = (seed == 0).then(|| Arc::new(Seal::new().expect("random bytes")));
        let mut store = Store::open(folder.path(), TINY, seal.as_ref(), BTreeMap::new());
        for round in 0..40 {
            let removed_percent = if round % 20 < 12 { 10 } else { 90 };
            for _ in 0..rng.usize(..80) {
                let is_removal = rng.u32(..100) < removed_percent;
                store.write(rng.u64(..400), if is_removal { rng.bool().then_some(20) } else { Some(3_000) });
                if store.records.is_full() {
                    store.step();
                }
            }
            store.now += INTERVALS[2];
            (0..rng.usize(..40)).for_each(|_| _ = store.step());
            if rng.u32(..4) == 0 {
                let Store { records, model, .. } = store;
                drop(records);
                store = Store::open(folder.path(), TINY, seal.as_ref(), model);
            }
            store.assert_whole(0..400);
        }
    }
}

#[test]
fn growing_store_keeps_most_records_in_its_last_level() {
    let folder = folder();
    let mut store = Store::open(folder.path(), TINY, None, BTreeMap::new());
    store.fill(4_000, 1_000);
    let last = store.last_level();
    assert!(last.iter().map(|(_, bytes)| bytes).sum::<u64>() > store.records.size().0 / 5 * 4);
    assert!(last.iter().all(|(_, bytes)| *bytes < 3 * TABLE_BYTES), "{last:?}");
    store.assert_whole(0..0);
}

#[test]
fn overwrites_need_about_twice_the_room_of_the_records() {
    const RECORD_BYTES: usize = 1_000;
    // As in a store of some hundred megabytes, the tables in memory are large against the store.
    let sizes = Sizes { table: 1 << 20, file_max: 1 << 20, spare: 1 << 16, ..TINY };
    for count in [1_000, 3_000, 8_000] {
        let (folder, mut rng) = (folder(), fastrand::Rng::with_seed(count));
        let mut store = Store::open(folder.path(), sizes, None, BTreeMap::new());
        store.fill(count, RECORD_BYTES);
        let (keys, mut most): (Vec<u64>, _) = (store.model.keys().copied().collect(), 0);
        for _ in 0..2 * count {
            store.write(keys[rng.usize(..keys.len())], Some(RECORD_BYTES));
            if store.records.is_full() {
                let stop = AtomicBool::new(false);
                most = most.max(store.peak_of(|records| records.move_table(&stop).expect("moved")));
                let mut goes_on = true;
                while goes_on {
                    let merge =
                        |records: &Records| goes_on = records.merge(|all| all.next()).expect("merged");
                    most = most.max(store.peak_of(merge));
                }
            }
        }
        let live = count * RECORD_BYTES as u64;
        assert!(most * 10 <= live * 22, "{most} bytes for {live}");
        store.assert_whole(0..0);
    }
}

#[test]
fn long_log_is_replayed_in_little_memory() {
    let folder = folder();
    let mut store = Store::open(folder.path(), Sizes::of(None, None), None, BTreeMap::new());
    (0..500).for_each(|key| store.write(key % 300, (key % 7 != 0).then_some(1_000)));
    for _ in 0..2 {
        let Store { records, model, .. } = store;
        drop(records);
        store = Store::open(folder.path(), TINY, None, model);
        assert!(store.records.tables.load().active.used() < 2 * TABLE_BYTES);
        assert_eq!(store.records.last(), 500);
        store.assert_whole(0..300);
    }
}

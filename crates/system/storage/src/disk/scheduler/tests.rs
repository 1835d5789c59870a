//! Tests of compactions and purges, in a store with tiny tables.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use slipring_model::{BucketId, Position};

use super::*;
use crate::disk::sizes::Sizes;
use crate::disk::tests::open_with;
use crate::seal::Seal;
use crate::{RecordKey, Write};

const TABLE_BYTES: u64 = 16 * 1024;
/// Its multiples are spread evenly over all positions.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
const TINY: Sizes = Sizes {
    memtable: TABLE_BYTES,
    file_max: 2 * TABLE_BYTES,
    allowance: 4 * TABLE_BYTES,
    block_cache: 1 << 20,
    cache: 0,
};

/// A store, and the records that it should have.
struct Store {
    records: Records,
    scheduler: Scheduler,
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
        let records = open_with(folder, sizes, seal);
        let now = Instant::now();
        Self { records, scheduler: Scheduler::new(now), now, model }
    }

    fn step(&mut self) -> bool {
        self.scheduler.step(&self.records, self.now, &AtomicBool::new(false)).expect("the disk works")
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
            self.write(key.wrapping_mul(SPREAD), Some(bytes));
            while self.records.tree.is_full() {
                while self.step() {}
            }
        }
    }

    /// Lets much time pass. Returns the most bytes that one step has written.
    fn settle(&mut self) -> u64 {
        let mut most = 0;
        for _ in 0..6 {
            self.now += LONG_INTERVAL;
            loop {
                let before = self.tables();
                if !self.step() {
                    break;
                }
                most = most.max(self.added_since(&before));
            }
        }
        most
    }

    /// The bytes of log and store just before a change removes the files that it has replaced.
    fn peak_of(&self, change: impl FnOnce(&Records)) -> u64 {
        let bytes = self.records.tree.disk_bytes();
        let before = self.tables();
        change(&self.records);
        bytes + self.added_since(&before)
    }

    /// The bytes of each table, by its number.
    fn tables(&self) -> BTreeMap<u64, u64> {
        self.records.tree.view.load().version.tables().map(|table| (table.id(), table.disk_bytes())).collect()
    }

    fn added_since(&self, before: &BTreeMap<u64, u64>) -> u64 {
        self.tables().iter().filter(|(id, _)| !before.contains_key(id)).map(|(_, bytes)| bytes).sum()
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
        let (keys, full): (Vec<u64>, _) =
            (store.model.keys().copied().collect(), store.records.tree.disk_bytes());
        let (mut rng, mut removed) = (fastrand::Rng::with_seed(1), Vec::new());
        // With so few removals in a table, only the thorough purge of a disk with little room finds all.
        store.records.health.space.set_reserve(u64::MAX / 4);
        for (share, percent_left) in [(2, 62), (1, 20)] {
            removed = keys.iter().copied().filter(|_| rng.u32(..share) == 0).collect();
            removed.iter().for_each(|key| store.write(*key, removal));
            let most = store.settle();
            assert!(most <= 12 * TABLE_BYTES, "one step wrote {most} bytes");
            let left = store.records.tree.disk_bytes();
            assert!(left * 100 <= full * percent_left, "{left} of {full} bytes are left");
            store.assert_whole(removed.iter().copied());
        }
        assert_eq!(removed.len(), keys.len());
    }
}

#[test]
fn shrinking_reserve_starts_a_purge_within_the_interval() {
    let folder = folder();
    let mut store = Store::open(folder.path(), TINY, None, BTreeMap::new());
    store.fill(100, 1_000);
    let space = &store.records.health.space;
    space.set_reserve(u64::MAX / 4);
    store.scheduler.peak_free_bytes = space.free();
    let is_due = || store.scheduler.is_purge_due(&store.records, store.now);
    assert!(!is_due());
    assert!(space.spend(TINY.memtable, is_due));
}

#[test]
fn flush_of_long_tombstones_takes_the_room_of_one_memtable() {
    let folder = folder();
    let sizes = Sizes::of(None, Some(16 << 20));
    let records = Store::open(folder.path(), sizes, None, BTreeMap::new()).records;
    for key in (0..).take_while(|_| !records.tree.is_full()) {
        records.tree.insert(&[Write { at: RecordKey { key: &[7; 4_096], ..at(key) }, record: None }]);
    }
    records.flush(&AtomicBool::new(false)).expect("flushed");
    let bytes = records.tree.disk_bytes();
    assert!(bytes <= sizes.memtable / 4 * 5, "{bytes} bytes");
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
                store.write(
                    rng.u64(..400),
                    if is_removal {
                        rng.bool().then_some(20)
                    } else {
                        Some(if rng.u32(..40) == 0 { 40_000 } else { 3_000 })
                    },
                );
                if store.records.tree.is_full() {
                    store.step();
                }
            }
            store.now += LONG_INTERVAL;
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
fn compaction_leaves_the_tables_of_unchanged_ranges() {
    let folder = folder();
    let mut store = Store::open(folder.path(), TINY, None, BTreeMap::new());
    let compact = |store: &Store| {
        store.records.flush(&AtomicBool::new(false)).expect("flushed");
        crate::disk::tests::compact_fully(&store.records).expect("compacted");
    };
    store.fill(1_000, 1_000);
    compact(&store);
    let before = store.tables();
    for key in [1, u64::MAX / 2, u64::MAX] {
        store.write(key, Some(10));
    }
    compact(&store);
    assert!(store.added_since(&before) < 8 * TABLE_BYTES);
    store.assert_whole(0..0);
}

/// The share of the base run is a sawtooth, so a single moment would say little.
#[test]
fn growing_store_keeps_most_records_in_its_base_run() {
    let folder = folder();
    let mut store = Store::open(folder.path(), TINY, None, BTreeMap::new());
    let mut percentages = Vec::new();
    for key in 0..4_000_u64 {
        store.write(key.wrapping_mul(SPREAD), Some(1_000));
        while store.step() {}
        let version = Arc::clone(&store.records.tree.view.load().version);
        if key >= 500 {
            percentages.push(version.base_bytes() * 100 / version.disk_bytes());
            assert!(version.base_bytes() * 14 >= version.disk_bytes() * 10, "after {key} keys");
            assert!(version.runs.len() <= 10, "{} runs after {key} keys", version.runs.len());
        }
        assert!(version.tables().all(|table| table.disk_bytes() < 3 * TABLE_BYTES));
    }
    let average = percentages.iter().sum::<u64>() / percentages.len() as u64;
    assert!(average > 80, "{average} %");
    store.assert_whole(0..0);
}

#[test]
fn small_compactions_do_not_starve_that_of_all_runs() {
    let folder = folder();
    let mut store = Store::open(folder.path(), TINY, None, BTreeMap::new());
    store.fill(1_000, 1_000);
    let live = store.records.tree.disk_bytes();
    for key in (0..1_000_u64).cycle().take(3_000) {
        store.write(key.wrapping_mul(SPREAD), Some(1_000));
        // Compactions get no time except for the steps that a flush demands.
        if store.records.tree.is_full() {
            store.records.flush(&AtomicBool::new(false)).expect("flushed");
        }
        let bytes = store.records.tree.disk_bytes();
        assert!(bytes <= 2 * live, "{bytes} bytes for {live}");
    }
    store.assert_whole(0..0);
}

#[test]
fn overwrites_need_about_twice_the_room_of_the_records() {
    const RECORD_BYTES: usize = 1_000;
    // As in a store of some hundred megabytes, the tables in memory are large against the store.
    let sizes = Sizes { memtable: 1 << 20, file_max: 1 << 20, allowance: 1 << 18, ..TINY };
    for count in [1_000, 3_000, 8_000] {
        let (folder, mut rng) = (folder(), fastrand::Rng::with_seed(count));
        let mut store = Store::open(folder.path(), sizes, None, BTreeMap::new());
        store.fill(count, RECORD_BYTES);
        let (keys, mut most): (Vec<u64>, _) = (store.model.keys().copied().collect(), 0);
        for _ in 0..2 * count {
            store.write(keys[rng.usize(..keys.len())], Some(RECORD_BYTES));
            if store.records.tree.is_full() {
                let stop = AtomicBool::new(false);
                most = most.max(store.peak_of(|records| records.flush_memtable(&stop).expect("moved")));
                let mut goes_on = true;
                while goes_on {
                    let merge =
                        |records: &Records| goes_on = records.tree.writer().compact().expect("merged");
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
        assert!(store.records.tree.view.load().active.memory_bytes() < 2 * TABLE_BYTES);
        assert_eq!(store.records.log.batches(), 500);
        store.assert_whole(0..300);
    }
}

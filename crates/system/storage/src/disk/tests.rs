//! Tests of writes, reads and syncs beside the store.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::channel;
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::{BucketId, Bug, Position};
use slipring_tasks::BLOCKED_MAX;

use super::DiskEngine;
use super::cache::Cache;
use super::health::Health;
use super::records::Records;
use super::sizes::Sizes;
use crate::mark::Mark;
use crate::seal::Seal;
use crate::{Engine, Error, RecordKey, Write};

const AT: RecordKey<'_> = RecordKey { bucket: BucketId(0), position: Position(0), key: b"key" };

fn open(folder: &Path) -> Records {
    open_with(folder, Sizes::of(None, None), None)
}

/// Opens records without their threads.
pub(super) fn open_with(folder: &Path, sizes: Sizes, seal: Option<&Arc<Seal>>) -> Records {
    let mark = folder.join("mark");
    let mark = Arc::new(Mutex::new(Mark::open(&mark).or_else(|_| Mark::create(&mark)).expect("a mark")));
    let health = Arc::new(Health::of(folder));
    Records::open(folder, &mark, &health, &Arc::new(Cache::new(sizes.cache)), seal, sizes, None)
        .expect("opened")
}

pub(super) fn compact_fully(records: &Records) -> Result<(), Error> {
    let mut writer = records.tree.writer();
    writer.plan_full_compaction();
    while writer.compact()? {}
    Ok(())
}

fn read(records: &Records, at: RecordKey<'_>) -> Vec<u8> {
    let mut found = Vec::new();
    let with = &mut |record: Option<&[u8]>| found.extend_from_slice(record.unwrap_or_default());
    records.read(at, with).expect("read");
    found
}

/// The values of all records, in order.
fn scan(records: &Records) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    let with = &mut |_, _: &[u8], record: Option<&[u8]>| {
        found.push(record.unwrap_or_default().to_vec());
        true
    };
    records.scan(AT.bucket, &(AT.position..=AT.position), None, with).expect("scanned");
    found
}

#[test]
fn reads_do_not_wait_while_the_store_changes_its_tables() {
    let folder = tempfile::tempdir().expect("a folder");
    let records = open(folder.path());
    records.apply(&[Write { at: AT, record: Some(b"value") }]).expect("applied");
    records.flush(&AtomicBool::new(false)).expect("flushed");
    records.tree.cache.clear();
    let (done, found) = channel();
    std::thread::scope(|threads| {
        let changing = records.tree.writer();
        threads.spawn(|| done.send((read(&records, AT), scan(&records))));
        let found = found.recv_timeout(Duration::from_secs(10));
        drop(changing);
        assert_eq!(found, Ok((b"value".to_vec(), vec![b"value".to_vec()])));
    });
}

#[test]
fn full_table_grows_at_a_pace_up_to_twice_its_size() {
    let folder = tempfile::tempdir().expect("a folder");
    let tree = open(folder.path()).tree;
    let limit = tree.sizes.wal(0, tree.health.space.free());
    let is_behind_at = |percent: u64| {
        tree.count_logged(limit * percent / 100 - tree.view.load().active.replay_bytes());
        tree.is_behind()
    };
    assert!(!is_behind_at(120) && is_behind_at(145));
    let began = std::time::Instant::now();
    while is_behind_at(145) {
        assert!(began.elapsed() < Duration::from_secs(30), "writers still wait");
        std::thread::sleep(super::BEHIND_REST);
    }
    assert!(is_behind_at(201));
}

#[test]
fn replay_without_room_for_a_flush_is_bounded_by_memory_alone() {
    let folder = tempfile::tempdir().expect("a folder");
    let engine = DiskEngine::open(folder.path()).expect("opened");
    let records = Arc::clone(&engine.opened().expect("it is open").records);
    records.health.stop(&crate::Error::Full { place: "the disk".to_owned() });
    records.tree.count_logged(8 * records.tree.sizes.memtable);
    assert!(records.tree.is_behind());
    assert_eq!(engine.apply_unlogged(&[Write { at: AT, record: Some(b"replayed") }]), Ok(()));
    engine.read(AT, &mut |record| assert_eq!(record, Some(&b"replayed"[..]))).expect("read");
}

#[test]
fn replay_of_a_long_log_waits_for_no_flush() {
    let folder = tempfile::tempdir().expect("a folder");
    let engine = DiskEngine::open(folder.path()).expect("opened");
    let records = Arc::clone(&engine.opened().expect("it is open").records);
    let (done, applied) = channel();
    std::thread::scope(|threads| {
        let flushing = records.tree.writer();
        records.tree.count_logged(8 * records.tree.sizes.memtable);
        threads.spawn(|| done.send(engine.apply_unlogged(&[Write { at: AT, record: Some(b"replayed") }])));
        let applied = applied.recv_timeout(Duration::from_secs(10));
        drop(flushing);
        assert_eq!(applied, Ok(Ok(())));
    });
}

#[test]
fn hanging_store_leaves_threads_for_other_requests() {
    // The limit of blocked threads is that of the process, so tests beside this one would be refused too.
    if !std::env::args().any(|argument| argument == "--exact") {
        let mut alone = std::process::Command::new(std::env::current_exe().expect("this test"));
        let output =
            alone.args(["--exact", "disk::tests::hanging_store_leaves_threads_for_other_requests"]).output();
        let report = String::from_utf8_lossy(&output.expect("it runs").stdout).into_owned();
        return assert!(report.contains("ok. 1 passed"), "{report}");
    }
    let folder = tempfile::tempdir().expect("a folder");
    let engine = Arc::new(DiskEngine::open(folder.path()).expect("opened"));
    let records = Arc::clone(&engine.opened().expect("it is open").records);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().expect("a runtime");
    let hanging = records.tree.writer();
    records.tree.count_logged(4 * records.tree.sizes.memtable);
    let (refuse, refusals) = channel();
    for _ in 0..2 * BLOCKED_MAX {
        let (engine, refuse) = (Arc::clone(&engine), refuse.clone());
        runtime.spawn(async move {
            engine.apply(&[Write { at: AT, record: None }]).map_err(|error| refuse.send(error))
        });
    }
    let refused = (0..BLOCKED_MAX).map(|_| refusals.recv_timeout(Duration::from_secs(30)));
    let refused = refused.collect::<Result<Vec<_>, _>>();
    drop(hanging);
    let is_overload = |error: &_| matches!(error, Error::Overloaded { .. });
    assert!(refused.expect("no request waits for a thread").iter().all(is_overload));
}

#[test]
fn store_merges_tables_as_fast_as_it_gets_them() {
    let folder = tempfile::tempdir().expect("a folder");
    let records = open(folder.path());
    let value = [7; 20_000];
    for round in 0..60_u64 {
        for key in 0..200 {
            // Every table reaches from one end to the other, so each merge has more to do than the last.
            let at = RecordKey { position: Position(key << 56 | round), ..AT };
            records.apply(&[Write { at, record: Some(&value) }]).expect("applied");
        }
        records.flush(&AtomicBool::new(false)).expect("flushed");
        let unmerged = records.tree.view.load().version.runs.len();
        assert!(unmerged <= 12, "{unmerged} tables in round {round}");
    }
}

#[test]
fn slow_read_leaves_no_old_record_in_the_cache() {
    let folder = tempfile::tempdir().expect("a folder");
    let (records, at) = (open(folder.path()), AT);
    let write = |record: &[u8]| {
        records.apply(&[Write { at, record: Some(record) }]).expect("applied");
        records.flush(&AtomicBool::new(false)).expect("flushed");
    };
    write(b"old");
    let tables = records.tree.view.load_full();
    write(b"new");
    records.tree.fill_cache(&tables, at, b"old");
    assert_eq!(read(&records, at), b"new");
    records.tree.fill_cache(&records.tree.view.load_full(), at, b"copy");
    assert_eq!(read(&records, at), b"copy", "otherwise the copy counts");
}

fn bytes_in(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_in(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[test]
fn space_of_old_records_comes_back() {
    const VALUE_BYTES: u64 = 100_000;
    let (folder, never) = (tempfile::tempdir().expect("a folder"), AtomicBool::new(false));
    let records = open(folder.path());
    // The WAL keeps segments for reuse until a pause, so only the store counts.
    let store = folder.path().join("records");
    let empty = bytes_in(&store);
    let write_all = |record: Option<&[u8]>| {
        for at in (0..200).map(|key| RecordKey { position: Position(key), ..AT }) {
            records.apply(&[Write { at, record }]).expect("applied");
        }
    };
    let compacted = || {
        records.flush(&never).expect("flushed");
        compact_fully(&records).expect("compacted");
        bytes_in(&store).saturating_sub(empty) / VALUE_BYTES
    };
    let mut value = vec![0; VALUE_BYTES as usize];
    for _ in 0..3 {
        records.flush(&never).expect("flushed");
        fastrand::fill(&mut value);
        write_all(Some(&value));
    }
    assert!((200..210).contains(&compacted()));
    assert!(read(&records, AT) == value);
    write_all(None);
    assert_eq!(compacted(), 0);
    drop(records);
    let records = open(folder.path());
    assert_eq!((records.log.batches(), scan(&records).len()), (800, 0));
}

#[test]
fn small_store_keeps_few_overwritten_records() {
    let folder = tempfile::tempdir().expect("a folder");
    let records = open(folder.path());
    for value in 0..12 {
        records.apply(&[Write { at: AT, record: Some(&[value]) }]).expect("applied");
        records.flush(&AtomicBool::new(false)).expect("flushed");
        while records.tree.writer().compact().expect("compacted") {}
        assert!(records.tree.view.load().version.runs.len() <= 3, "after {value} overwrites");
    }
    assert_eq!(read(&records, AT), [11]);
}

#[test]
fn cache_drops_a_record_that_was_replaced() {
    let is_always_new = |mutant: Option<Bug>| {
        let _planted = mutant.map(Bug::plant);
        let folder = tempfile::tempdir().expect("a folder");
        let records = open(folder.path());
        [Some(&b"old"[..]), Some(b"new"), None].into_iter().all(|record| {
            records.apply(&[Write { at: AT, record }]).expect("applied");
            records.flush(&AtomicBool::new(false)).expect("flushed");
            read(&records, AT) == record.unwrap_or_default()
        })
    };
    assert!(!is_always_new(Some(Bug("ServeReplaced"))));
    assert!(is_always_new(None));
}

#[test]
fn lookup_needs_no_whole_filter_or_index() {
    let folder = tempfile::tempdir().expect("a folder");
    for value in 0..3 {
        let records = open(folder.path());
        records.apply(&[Write { at: AT, record: Some(&[value]) }]).expect("applied");
        records.flush(&AtomicBool::new(false)).expect("flushed");
        records.tree.cache.clear();
        assert_eq!(read(&records, AT), [value]);
        let view = records.tree.view.load();
        assert!(
            view.version.tables().all(|table| table
                .blocks
                .regions
                .filter_tli
                .and(table.blocks.regions.index)
                .is_some())
        );
    }
}

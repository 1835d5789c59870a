//! Tests of writes, reads and syncs beside the store.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::Duration;

use fjall::AbstractTree;
use slipring_model::{BucketId, Mutant, Position};
use slipring_tasks::BLOCKED_MAX;

use super::DiskEngine;
use super::cache::Cache;
use super::health::Health;
use super::records::Records;
use super::sizes::Sizes;
use crate::mark::Mark;
use crate::{Engine, Error, RecordKey, Write};

const AT: RecordKey<'_> = RecordKey { bucket: BucketId(0), position: Position(0), key: b"key" };

fn open(folder: &Path) -> Records {
    let mut mark = Mark::create(&folder.join("mark")).expect("created");
    let shared = (Arc::new(Health::of(folder)), Arc::new(Cache::new(1 << 20)));
    Records::open(folder, &mut mark, (&shared.0, &shared.1), None, Sizes::of(None, None)).expect("opened")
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
    records.cache.clear();
    let (done, found) = channel();
    std::thread::scope(|threads| {
        let changing = records.store.tree.get_version_history_lock();
        threads.spawn(|| done.send((read(&records, AT), scan(&records))));
        let found = found.recv_timeout(Duration::from_secs(10));
        drop(changing);
        assert_eq!(found, Ok((b"value".to_vec(), vec![b"value".to_vec()])));
    });
}

#[test]
fn second_sync_waits_until_the_first_one_has_ended() {
    let folder = tempfile::tempdir().expect("a folder");
    let records = open(folder.path());
    let (done, second) = channel();
    std::thread::scope(|threads| {
        let synced = records.sync(|_| {
            threads.spawn(|| done.send(records.sync(|_| Ok(()))));
            // The first one has the files of earlier batches, so the second one cannot know whether they are on disk.
            assert!(second.recv_timeout(Duration::from_millis(200)).is_err());
            Ok(())
        });
        assert_eq!((synced, second.recv()), (Ok(()), Ok(Ok(()))));
    });
}

#[test]
fn full_table_grows_at_a_pace_up_to_twice_its_size() {
    let folder = tempfile::tempdir().expect("a folder");
    let engine = DiskEngine::open(folder.path()).expect("opened");
    let records = Arc::clone(&engine.opened().expect("it is open").records);
    let _hanging = records.flushing.lock();
    let is_behind_at = |percent: u64| {
        records.logged.store(records.sizes.spare.min(records.sizes.log()) * percent / 100, Ordering::Relaxed);
        records.is_behind()
    };
    assert!(!is_behind_at(120) && is_behind_at(190));
    let began = std::time::Instant::now();
    while is_behind_at(145) {
        assert!(began.elapsed() < Duration::from_secs(30), "writers still wait");
        std::thread::sleep(super::BEHIND_REST);
    }
    assert!(is_behind_at(201));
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
    let hanging = records.flushing.lock();
    records.logged.store(2 * records.sizes.log(), Ordering::Relaxed);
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
        let unmerged = records.store.tree.level_table_count(0).unwrap_or(0);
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
    let tables = records.tables.load_full();
    write(b"new");
    records.remember(&tables, at, b"old");
    assert_eq!(read(&records, at), b"new");
    records.remember(&records.tables.load_full(), at, b"copy");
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
    let empty = bytes_in(folder.path());
    let write_all = |record: Option<&[u8]>| {
        for at in (0..200).map(|key| RecordKey { position: Position(key), ..AT }) {
            records.apply(&[Write { at, record }]).expect("applied");
        }
    };
    let compacted = || {
        records.compact(&never).expect("compacted");
        (0..2).for_each(|_| records.release_merged());
        bytes_in(folder.path()).saturating_sub(empty) / VALUE_BYTES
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
    assert_eq!((records.last(), scan(&records).len()), (800, 0));
}

#[test]
fn small_store_keeps_few_overwritten_records() {
    let folder = tempfile::tempdir().expect("a folder");
    let records = open(folder.path());
    for value in 0..12 {
        records.apply(&[Write { at: AT, record: Some(&[value]) }]).expect("applied");
        records.flush(&AtomicBool::new(false)).expect("flushed");
        assert!(records.store.tree.level_table_count(0).unwrap_or(0) < 3, "after {value} overwrites");
    }
    assert_eq!(read(&records, AT), [11]);
}

#[test]
fn cache_drops_a_record_that_was_replaced() {
    let is_always_new = |mutant| {
        Mutant::plant(mutant);
        let folder = tempfile::tempdir().expect("a folder");
        let records = open(folder.path());
        [Some(&b"old"[..]), Some(b"new"), None].into_iter().all(|record| {
            records.apply(&[Write { at: AT, record }]).expect("applied");
            records.flush(&AtomicBool::new(false)).expect("flushed");
            read(&records, AT) == record.unwrap_or_default()
        })
    };
    assert!(!is_always_new(Some(Mutant::ServeReplaced)));
    assert!(is_always_new(None));
}

#[test]
fn lookup_needs_no_whole_filter_or_index() {
    let folder = tempfile::tempdir().expect("a folder");
    for value in 0..3 {
        let records = open(folder.path());
        records.apply(&[Write { at: AT, record: Some(&[value]) }]).expect("applied");
        records.flush(&AtomicBool::new(false)).expect("flushed");
        records.cache.clear();
        assert_eq!(read(&records, AT), [value]);
        let tables = records.store.tree.current_version();
        assert!(
            tables.iter_tables().all(|table| table.regions.filter_tli.and(table.regions.index).is_some())
        );
    }
}

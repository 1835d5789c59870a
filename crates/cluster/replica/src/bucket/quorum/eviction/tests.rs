//! Eviction in the bucket of a cache.

use std::sync::Arc;

use slipring_model::{Actor, BucketId, PartitionId};
use slipring_service::{Cells, Context, Scope};
use slipring_storage::MemoryEngine;

use super::*;
use crate::bucket::transaction::{self, Step};
use crate::bucket::{CellAddress, QuorumReplica};

const VALUE: &str = "a value of forty bytes, as in many caches";

fn cache(max_bytes: Option<u64>, engine: &Arc<MemoryEngine>) -> QuorumReplica {
    let policy = BucketPolicy::cache().with_max_bytes(max_bytes.and_then(NonZeroU64::new));
    let name = "cache".parse().expect("a name");
    QuorumReplica::open(BucketId(1), name, policy, Arc::clone(engine) as Arc<dyn Engine>, 1)
        .expect("a bucket")
}

/// Runs a request on the key with this number.
fn run<R>(bucket: &QuorumReplica, number: u64, run: impl FnOnce(&mut Cells<'_>) -> R) -> Result<R, Error> {
    let address = CellAddress {
        position: Position(number << 32),
        key: b"key",
        actor: Actor { assignment: 1, incarnation: 1 },
        is_alone: true,
        others: Room::Ample,
        wall_ms: &|| Some(5),
    };
    let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
    let executed = bucket.execute(&address, context, 1, |_, cells| run(cells));
    executed.map(|executed| executed.response).map_err(|refusal| match refusal {
        crate::bucket::Refusal::Failed(error) => error,
        crate::bucket::Refusal::Stale => panic!("the layout is the newest"),
    })
}

fn put(bucket: &QuorumReplica, number: u64) {
    run(bucket, number, |cells| cells.put(VALUE, None)).expect("there is room");
}

fn has(bucket: &QuorumReplica, number: u64) -> bool {
    run(bucket, number, |cells| cells.value().is_some()).expect("read")
}

#[test]
fn cache_stays_below_its_limit_and_keeps_the_keys_in_use() {
    let engine = Arc::new(MemoryEngine::new());
    let bucket = cache(Some(1 << 20), &engine);
    for number in 0..50_000 {
        put(&bucket, number);
        assert!(number < 100 || has(&bucket, number % 50), "key {} is in use", number % 50);
        assert!(engine.space().used <= 1 << 20);
    }
    let kept = (0..50_000).filter(|number| has(&bucket, *number)).count() as u64;
    assert_eq!(bucket.evicted(), 50_000 - kept);
    assert_eq!(bucket.live(PartitionId(0), 1, 0), kept, "removed keys do not count");
    assert!(kept > 4_000, "{kept}");
}

#[test]
fn limit_rises_again_when_other_buckets_leave_memory() {
    let engine = Arc::new(MemoryEngine::new());
    engine.set_limit(1 << 30);
    let bucket = cache(None, &engine);
    put(&bucket, 1);
    engine.set_limit(1);
    let large = |number| run(&bucket, number, |cells| cells.put(vec![0; 100_000], None));
    assert!(large(2).is_err(), "no memory is left");
    engine.set_limit(1 << 30);
    (2..50).for_each(|number| large(number).expect("there is room"));
    assert!(run(&bucket, 9, |cells| cells.value().is_some()).expect("read"));
}

#[test]
fn deletion_of_an_evicted_key_deletes_the_other_copies() {
    let (position, key) = (Position::of(b"gone"), b"gone");
    let actor = Actor { assignment: 2, incarnation: 1 };
    let address =
        CellAddress { position, key, actor, is_alone: false, others: Room::Ample, wall_ms: &|| Some(6) };
    let context = Context { now_ms: 6, random: 0, default_ttl_ms: None, keeps_siblings: false };
    for is_in_transaction in [false, true] {
        let [one, other] = [(); 2].map(|()| cache(Some(1 << 20), &Arc::new(MemoryEngine::new())));
        let has = || {
            let found = other.execute(&address, context, 1, |_, cells| cells.value().is_some());
            found.map_err(|_| "refused").expect("read").response
        };
        let there =
            CellAddress { actor: Actor { assignment: 1, incarnation: 1 }, wall_ms: &|| Some(5), ..address };
        let put_there = other.execute(&there, context, 1, |_, cells| cells.put(VALUE, None));
        assert!(put_there.is_ok() && has());
        let bury = || {
            let run = Box::new(|_: &Context, cells: &mut Cells<'_>| {
                cells.bury();
                Ok(())
            });
            let steps = vec![Step { key: Bytes::from_static(key), scope: Scope::default(), run }];
            let cell = match is_in_transaction {
                true => {
                    transaction::execute(&one, &address, context, 1, (steps, false)).map(|done| done.cell)
                }
                false => one.execute(&address, context, 1, |_, cells| cells.bury()).map(|done| done.cell),
            };
            cell.map_err(|_| "refused").expect("it ran")
        };
        assert!(bury().is_none(), "this node has every key that it ever had");
        (100..10_000).for_each(|number| put(&one, number));
        let cell = bury().expect("a copy for others");
        assert!(other.merge(position, key, &cell, 1).is_ok() && !has());
        assert!(bury().is_none(), "one tombstone is enough");
    }
}

#[test]
fn large_key_goes_in_pieces_and_takes_no_write_until_then() {
    let (engine, key) = (Arc::new(MemoryEngine::new()), Bytes::from_static(b"large"));
    let (bucket, position) = (cache(Some(32 << 20), &engine), Position::of(&key));
    let actor = Actor { assignment: 1, incarnation: 1 };
    let address =
        CellAddress { position, key: &key, actor, is_alone: true, others: Room::Ample, wall_ms: &|| Some(5) };
    let write = |count: usize| {
        let run = Box::new(|_: &Context, cells: &mut Cells<'_>| {
            (0..count).for_each(|number| cells.put_at(number.to_string(), "v", None));
            Ok(())
        });
        let step =
            Step { key: key.clone(), scope: Scope { names: Vec::new(), whole: vec![key.clone()] }, run };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        transaction::execute(&bucket, &address, context, 1, (vec![step], false)).is_ok()
    };
    assert!(write(5 * RECORDS_AT_ONCE));
    let whole = engine.space().used;
    bucket.resize(NonZeroU64::new(256 << 10));
    bucket.evict_some().expect("a piece");
    assert_eq!((bucket.cell(position, &key), bucket.evicted()), (Ok(None), 1), "the header goes first");
    assert!(engine.space().used > whole / 2 && bucket.is_resizing());
    assert!(!write(1), "the old cells would be its members");
    while bucket.is_resizing() {
        bucket.evict_some().expect("a piece");
    }
    assert!(write(1));
    let cells = transaction::records::cells_of(&bucket, &key, &mut 0).expect("read");
    assert_eq!((cells.len(), bucket.evicted()), (1, 1));

    for count in [BATCH_RECORDS, RECORDS_AT_ONCE].into_iter().flat_map(|edge| edge - 2..edge + 2) {
        bucket.resize(NonZeroU64::new(32 << 20));
        bucket.take_evicted();
        assert!(write(count));
        bucket.resize(NonZeroU64::new(1 << 10));
        (0..2).for_each(|_| bucket.evict_some().expect("a piece"));
        let cells = transaction::records::cells_of(&bucket, &key, &mut 0).expect("read");
        assert_eq!(
            (cells.len(), bucket.take_evicted(), bucket.is_resizing()),
            (0, 1, false),
            "{count} cells"
        );
    }
}

#[test]
fn small_key_counts_and_goes_as_one_record() {
    let engine = Arc::new(MemoryEngine::new());
    let bucket = cache(Some(1 << 20), &engine);
    let keys: Vec<Bytes> = (0..5_000).map(|number| format!("hash:{number}").into()).collect();
    for key in &keys {
        let address = CellAddress {
            position: Position::of(key),
            key,
            actor: Actor { assignment: 1, incarnation: 1 },
            is_alone: true,
            others: Room::Ample,
            wall_ms: &|| Some(5),
        };
        let run = Box::new(|_: &Context, cells: &mut Cells<'_>| {
            for number in 0..10 {
                cells.put_at(format!("field{number}"), "value", None);
            }
            Ok(())
        });
        let step =
            Step { key: key.clone(), scope: Scope { names: Vec::new(), whole: vec![key.clone()] }, run };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        assert!(transaction::execute(&bucket, &address, context, 1, (vec![step], false)).is_ok());
        assert!(engine.space().used <= 1 << 20);
    }
    let members = |key| transaction::records::cells_of(&bucket, key, &mut 0).expect("read").len();
    let kept: Vec<usize> = keys.iter().map(members).filter(|count| *count > 0).collect();
    assert!(kept.iter().all(|count| *count == 10));
    assert!((2_000..5_000).contains(&kept.len()), "{}", kept.len());
    assert_eq!(bucket.evicted(), 5_000 - kept.len() as u64);
}

#[test]
fn caches_share_the_memory_of_the_node() {
    let engine = Arc::new(MemoryEngine::new());
    engine.set_limit(4 << 20);
    let (one, other) = (cache(None, &engine), cache(None, &engine));
    for number in 0..100_000 {
        put(if number < 50_000 { &one } else { &other }, number);
        assert!(engine.space().used <= (4 << 20) + STEP_BYTES, "after {number} keys");
    }
    assert!(other.evicted() > 0 && has(&other, 99_999));
    let refused = run(&other, 1, |cells| cells.put(vec![0; 8 << 20], None)).expect_err("too large");
    assert!(refused.message.contains("larger"), "{refused}");
}

#[test]
fn evictions_without_an_event_are_counted() {
    let bucket = cache(Some(1 << 20), &Arc::new(MemoryEngine::new()));
    bucket.take_evicted_names(true);
    (0..20_000).for_each(|number| put(&bucket, number));
    assert_eq!(bucket.take_evicted_names(true).len(), NAMES_MAX);
    assert_eq!(bucket.take_eviction_events_lost(), bucket.evicted() - NAMES_MAX as u64);
}

#[test]
fn old_unread_keys_go_before_new_ones() {
    let bucket = cache(Some(1 << 20), &Arc::new(MemoryEngine::new()));
    (0..10_000).for_each(|number| put(&bucket, number));
    for number in 10_000..30_000 {
        put(&bucket, number);
        assert!(has(&bucket, number - 1_500), "key {} is recent", number - 1_500);
    }
    assert!(!(0..10_000).any(|number| has(&bucket, number)));
}

//! Tests of timestamps and winning values when cells are merged.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Actor, BucketId, BucketPolicy, Dot, ErrorKind, Position, Room, Timestamp};
use slipring_service::{Cell, Change, Context, Rules};
use slipring_storage::MemoryEngine;
use slipring_tasks::BLOCKED_MAX;

use super::{CellAddress, QuorumReplica, Refusal};

const AT: Position = Position(7);
const HERE: Actor = Actor { assignment: 1, incarnation: 1 };
const THERE: Actor = Actor { assignment: 2, incarnation: 1 };

fn bucket() -> QuorumReplica {
    let name = "default".parse().expect("a name");
    QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), Arc::new(MemoryEngine::new()), 1)
        .expect("a bucket")
}

/// A cell that another replica wrote.
fn theirs(counter: u64, stamp: Timestamp) -> Vec<u8> {
    let change = Change::Put { value: "theirs".into(), expires_at: None, seen: None };
    let mut bytes = Vec::new();
    Cell::default().changed(&change, Dot { actor: THERE, counter }, stamp).encode(&mut bytes);
    bytes
}

/// Writes a key on this node while the clock shows 5 ms. Returns the timestamp.
fn write(bucket: &QuorumReplica, key: &[u8]) -> Timestamp {
    let address = CellAddress {
        position: AT,
        key,
        actor: HERE,
        is_alone: false,
        others: Room::Ample,
        wall_ms: &|| Some(5),
    };
    let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
    let executed = bucket.execute(&address, context, 1, |_, cells| cells.put("ours", None)).expect("written");
    assert!(executed.overwrite.is_some_and(|dot| dot.actor == HERE));
    Cell::decode(&executed.cell.expect("it changed")).expect("a cell").last_stamp()
}

#[test]
fn write_gets_a_later_timestamp_than_all_merged_cells() {
    let bucket = bucket();
    let heard = Timestamp::from_unix_ms(9_000);
    bucket.merge(AT, b"other", &theirs(1, heard), 1).expect("merged");
    assert!(write(&bucket, b"k") > heard);
}

#[test]
fn merge_returns_a_winner_unknown_to_the_other_replica() {
    let bucket = bucket();
    let ours = write(&bucket, b"k");
    let look = |cell: &[u8]| bucket.merge_and_look(AT, b"k", cell, 1).expect("merged");
    let winner = look(&theirs(1, Timestamp(1))).expect("this node has the later value");
    let winner = Cell::decode(&winner).expect("a cell");
    assert_eq!(winner.winner().map(|dot| dot.actor), Some(HERE));
    assert_eq!(winner.siblings.len(), 2, "the cell is stored as well");
    assert!(look(&theirs(1, Timestamp(1))).is_some(), "also when the cell is known already");
    assert_eq!(look(&theirs(2, Timestamp(ours.0 + 1))), None);
}

/// Merges only the value "sketch".
struct Sketches;

impl Rules for Sketches {
    fn merged(&self, one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
        (one == b"sketch" && other == b"sketch").then(|| one.to_vec())
    }

    fn sort_key_of(&self, _: &[u8], _: &[u8]) -> Option<Bytes> {
        None
    }
}

#[test]
fn merge_returns_an_older_write_only_if_it_was_missed_and_still_counts() {
    let put = |value: &'static str| Change::Put { value: value.into(), expires_at: None, seen: None };
    let overwrite = put("0");
    let cases = [
        (Change::Add(100), true),
        (Change::Clear { value: Some("header".into()), expires_at: None }, true),
        (put("sketch"), true),
        (put("text"), false),
        (Change::Remove { seen: None }, false),
    ];
    for (change, still_counts) in &cases {
        let older = Cell::default().changed(change, Dot { actor: HERE, counter: 1 }, Timestamp(1));
        let is_returned = |seen: Cell<'_>| {
            let bucket = bucket();
            bucket.merge_values_by(&Sketches);
            let look = |cell: &Cell<'_>| {
                let mut bytes = Vec::new();
                cell.encode(&mut bytes);
                bucket.merge_and_look(AT, b"k", &bytes, 1).expect("merged")
            };
            look(&older);
            look(&seen.changed(&overwrite, Dot { actor: THERE, counter: 1 }, Timestamp(2))).is_some()
        };
        assert_eq!(is_returned(Cell::default()), *still_counts, "{change:?}");
        assert!(!is_returned(older.clone()), "{change:?}");
    }
}

#[test]
fn only_a_cache_evicts_a_key_with_overlooked_writes() {
    let put = Change::Put { value: "text".into(), expires_at: None, seen: None };
    let collection = Change::Clear { value: Some("header".into()), expires_at: None };
    let (add, remove, end) = (Change::Add(7), Change::Remove { seen: None }, Change::End);
    let cases = [
        (&add, &put, true),
        (&add, &remove, true),
        (&collection, &end, true),
        (&add, &add, false),
        (&put, &put, false),
        (&put, &add, false),
        (&put, &remove, false),
    ];
    let is_kept = |policy, cells: [&Cell<'_>; 2]| {
        let name = "bucket".parse().expect("a name");
        let bucket = QuorumReplica::open(BucketId(1), name, policy, Arc::new(MemoryEngine::new()), 1)
            .expect("a bucket");
        for cell in cells {
            let mut bytes = Vec::new();
            cell.encode(&mut bytes);
            bucket.merge(Position::of(b"k"), b"k", &bytes, 1).expect("merged");
        }
        bucket.cell(Position::of(b"k"), b"k").expect("read").is_some()
    };
    let (here, there) = (Dot { actor: HERE, counter: 1 }, Dot { actor: THERE, counter: 1 });
    for (first, second, is_overlooked) in cases {
        let ours = Cell::default().changed(first, here, Timestamp(1));
        let unaware = Cell::default().changed(second, there, Timestamp(2));
        let aware = ours.clone().changed(second, there, Timestamp(2));
        assert_eq!(is_kept(BucketPolicy::cache(), [&ours, &unaware]), !is_overlooked, "{first:?} {second:?}");
        assert!(is_kept(BucketPolicy::cache(), [&ours, &aware]), "{first:?} {second:?}");
        assert!(is_kept(BucketPolicy::durable(), [&ours, &unaware]), "{first:?} {second:?}");
    }
}

#[test]
fn latest_timestamp_is_accepted_and_later_ones_are_refused() {
    let bucket = bucket();
    for stamp in [Timestamp::LATEST.0 + 1, u64::MAX] {
        let Err(Refusal::Failed(error)) = bucket.merge(AT, b"k", &theirs(1, Timestamp(stamp)), 1) else {
            panic!("a peer's stamp of {stamp} was taken")
        };
        assert_eq!(error.kind, ErrorKind::Invalid);
    }
    assert_eq!(write(&bucket, b"k"), Timestamp::from_unix_ms(5), "the refused timestamp has no effect");
    bucket.merge(AT, b"k", &theirs(1, Timestamp::LATEST), 1).expect("merged");
    for _ in 0..2 {
        assert_eq!(write(&bucket, b"k"), Timestamp::LATEST);
        let cell = bucket.cell(AT, b"k").expect("read").expect("there");
        let cell = Cell::decode(&cell).expect("a cell");
        assert_eq!((cell.siblings.len(), cell.winner().map(|dot| dot.actor)), (1, Some(HERE)));
    }
}

/// Runs a test in a process of its own, and panics if it fails there. Returns false in that process.
pub(super) fn has_passed_alone(test: &str) -> bool {
    if std::env::args().any(|argument| argument == "--exact") {
        return false;
    }
    let mut alone = std::process::Command::new(std::env::current_exe().expect("this test"));
    let output = alone.args(["--exact", test]).output().expect("it runs");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}");
    true
}

#[test]
fn locked_partition_leaves_threads_for_other_requests() {
    // The limit of blocked threads is that of the process, so tests beside this one would be refused too.
    if has_passed_alone("bucket::tests::locked_partition_leaves_threads_for_other_requests") {
        return;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().expect("a runtime");
    let bucket = Arc::new(bucket());
    let locked = bucket.partition(AT);
    let (refuse, refusals) = channel();
    for _ in 0..2 * BLOCKED_MAX {
        let (bucket, refuse) = (Arc::clone(&bucket), refuse.clone());
        runtime.spawn(async move {
            bucket.merge(AT, b"k", &theirs(1, Timestamp(1)), 1).map_err(|refusal| refuse.send(refusal))
        });
    }
    let refused = (0..BLOCKED_MAX).map(|_| refusals.recv_timeout(Duration::from_secs(30)));
    let refused = refused.collect::<Result<Vec<_>, _>>();
    drop(locked);
    let is_overload =
        |refusal: &_| matches!(refusal, Refusal::Failed(error) if error.kind == ErrorKind::Overloaded);
    assert!(refused.expect("no request waits for a thread").iter().all(is_overload));
}

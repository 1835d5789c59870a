//! Transactions on one replica and on two.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{Actor, BucketId, BucketPolicy, ErrorKind, Room, limits, record_name};
use slipring_service::{Cell, Cells, Context, Queried, Query, Rules, Scope};
use slipring_storage::{Engine, MemoryEngine};

use super::super::{QuorumReplica, Writer};
use super::*;

const KEYS: [&[u8]; 3] = [b"{t}a", b"{t}b", b"{t}c"];

fn bucket() -> QuorumReplica {
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
    let name = "default".parse().expect("a name");
    QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), engine, 1).expect("a bucket")
}

/// Runs a transaction as a batch of one.
pub(in crate::bucket) fn execute(
    bucket: &QuorumReplica,
    address: &CellAddress<'_>,
    context: Context,
    epoch: u64,
    (steps, is_all_or_none): (Vec<Step<'_>>, bool),
) -> Ran {
    Writer::change_one(bucket, |writer| writer.execute_steps(address, context, epoch, steps, is_all_or_none))
}

fn run(
    bucket: &QuorumReplica,
    by: u64,
    wall_ms: u64,
    (steps, is_all_or_none): (Vec<Step<'_>>, bool),
) -> Result<Executed<Result<(), Error>>, Refusal> {
    let key = KEYS[0];
    let actor = Actor { assignment: by, incarnation: 1 };
    let position = Position::of(key);
    let wall_ms = || Some(wall_ms);
    let address =
        CellAddress { position, key, actor, is_alone: false, others: Room::Ample, wall_ms: &wall_ms };
    let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
    execute(bucket, &address, context, 1, (steps, is_all_or_none))
}

fn step(
    key: &'static [u8],
    run: impl FnMut(&Context, &mut Cells<'_>) -> Result<(), Error> + 'static,
) -> Step<'static> {
    Step { key: Bytes::from_static(key), scope: Scope::default(), run: Box::new(run) }
}

fn put(key: &'static [u8], value: &'static str) -> Step<'static> {
    let put = move |_: &Context, cells: &mut Cells<'_>| {
        cells.put(value, None);
        Ok(())
    };
    step(key, put)
}

fn values(bucket: &QuorumReplica) -> [Option<Vec<u8>>; 3] {
    KEYS.map(|key| {
        let record = bucket.cell(Position::of(key), key).expect("read")?;
        let cell = Cell::decode(&record).expect("a cell");
        cell.value(0).map(|value| value.bytes.into_owned())
    })
}

#[test]
fn request_sees_earlier_changes_and_an_error_drops_all() {
    let bucket = bucket();
    let appends = |_: &Context, cells: &mut Cells<'_>| {
        let old = cells.value().expect("it was written before").bytes.into_owned();
        cells.put([old, b"2".to_vec()].concat(), None);
        Ok(())
    };
    let steps = vec![put(KEYS[0], "1"), step(KEYS[0], appends), put(KEYS[1], "b")];
    assert!(run(&bucket, 1, 5, (steps, false)).expect("it ran").is_changed);
    let before = [Some(b"12".to_vec()), Some(b"b".to_vec()), None];
    assert_eq!(values(&bucket), before);
    let fails = |_: &Context, _: &mut Cells<'_>| Err(Error::unavailable("no"));
    let steps = vec![put(KEYS[2], "c"), step(KEYS[1], fails)];
    let executed = run(&bucket, 1, 5, (steps, false)).expect("it ran");
    assert!(executed.response.is_err() && !executed.is_changed);
    let nothing = |_: &Context, _: &mut Cells<'_>| Ok(());
    let steps = vec![put(KEYS[2], "c"), step(KEYS[1], nothing)];
    assert!(!run(&bucket, 1, 5, (steps, true)).expect("it ran").is_changed);
    assert_eq!(values(&bucket), before);
    let elsewhere = vec![put(KEYS[0], "x"), put(b"another", "x"), put(b"third", "x"), put(b"4", "x")];
    let Err(Refusal::Failed(error)) = run(&bucket, 1, 5, (elsewhere, false)) else {
        panic!("two partitions")
    };
    assert!(error.kind == ErrorKind::Invalid && error.message.contains("hash tag"), "{error}");
    assert_eq!(values(&bucket), before);
}

#[test]
fn one_request_moves_a_value_to_another_key() {
    let bucket = bucket();
    run(&bucket, 1, 5, (vec![put(KEYS[0], "a")], false)).expect("it ran");
    let moves = |_: &Context, cells: &mut Cells<'_>| {
        let value = cells.value().expect("it was written before").bytes.into_owned();
        cells.other(KEYS[1]).put(value, None);
        cells.remove();
        Ok(())
    };
    let scope = Scope { names: vec![Bytes::from_static(KEYS[1])], whole: Vec::new() };
    let moves = Step { scope, ..step(KEYS[0], moves) };
    let executed = run(&bucket, 1, 5, (vec![moves, put(KEYS[2], "c")], true)).expect("it ran");
    assert_eq!(values(&bucket), [None, Some(b"a".to_vec()), Some(b"c".to_vec())]);
    assert_eq!(Bundle::decode(&executed.cell.expect("a bundle")).expect("a bundle").0.len(), 3);
}

#[test]
fn transaction_on_more_than_one_message_holds_is_refused() {
    let bucket = bucket();
    let large = Bytes::from(vec![0; limits::TRANSACTION_BYTES_MAX / 2]);
    for key in [KEYS[0], KEYS[1]] {
        let large = large.clone();
        let put = move |_: &Context, cells: &mut Cells<'_>| {
            cells.put(large.clone(), None);
            Ok(())
        };
        assert!(run(&bucket, 1, 5, (vec![step(key, put)], false)).expect("one fits").is_changed);
    }
    let both = vec![put(KEYS[0], "a"), put(KEYS[1], "b")];
    let Err(Refusal::Failed(error)) = run(&bucket, 1, 5, (both, false)) else { panic!("both do not fit") };
    assert!(error.kind == ErrorKind::Invalid && error.message.contains("split it"), "{error}");
    let [key, other] = [KEYS[0], KEYS[1]].map(Bytes::from_static);
    let more = Scope { names: vec![other], whole: Vec::new() };
    assert!(copy(&bucket, Position::of(&key), &key, &more).is_err());
}

#[test]
fn transaction_replaces_concurrent_values_that_exceed_its_limit_together() {
    let [near, far] = [bucket(), bucket()];
    let large = Bytes::from(vec![0; limits::TRANSACTION_BYTES_MAX / 2 + 1]);
    for (bucket, actor) in [(&near, 1), (&far, 2)] {
        let put = |_: &Context, cells: &mut Cells<'_>| {
            cells.put(large.clone(), None);
            Ok(())
        };
        let step = Step { run: Box::new(put), ..step(KEYS[0], |_, _| Ok(())) };
        let bundle = run(bucket, actor, 5, (vec![step], false)).expect("one fits").cell.expect("a bundle");
        near.merge(Position::of(KEYS[0]), KEYS[0], &bundle, 1).expect("merged");
    }
    let [key, other] = [KEYS[0], KEYS[1]].map(Bytes::from_static);
    let more = Scope { names: vec![other], whole: Vec::new() };
    let copy = copy(&near, Position::of(&key), &key, &more).expect("a quorum can read it");
    assert!(copy.is_some_and(|copy| copy.len() > limits::TRANSACTION_BYTES_MAX));
    run(&near, 1, 6, (vec![put(KEYS[0], "a"), put(KEYS[1], "b")], false)).expect("it ran");
    assert_eq!(values(&near), [Some(b"a".to_vec()), Some(b"b".to_vec()), None]);
}

#[test]
fn one_of_two_concurrent_transactions_wins_for_every_key() {
    for (one_ms, other_ms) in [(5, 5), (9, 5), (5, 9)] {
        let replicas = [bucket(), bucket()];
        // Earlier writes to a single key differ, so the timestamps of single writes would differ as well.
        run(&replicas[0], 1, 8, (vec![put(KEYS[2], "old")], false)).expect("it ran");
        let write = |at: usize, value, wall_ms| {
            let steps = KEYS.map(|key| put(key, value)).into();
            let executed = run(&replicas[at], at as u64 + 1, wall_ms, (steps, false)).expect("it ran");
            executed.cell.expect("a bundle")
        };
        let bundles = [write(0, "one", one_ms), write(1, "other", other_ms)];
        let [to_one, to_other] = [&bundles[1], &bundles[0]];
        replicas[0].merge(Position::of(KEYS[0]), KEYS[0], to_one, 1).expect("merged");
        replicas[1].merge(Position::of(KEYS[0]), KEYS[0], to_other, 1).expect("merged");
        let found = values(&replicas[1]);
        assert!(found.iter().all(|value| value == &found[0]), "{found:?}");
        assert_eq!(values(&replicas[0]), found);
        let names = vec![Bytes::from_static(KEYS[1]), Bytes::from_static(KEYS[2])];
        let more = Scope { names, whole: Vec::new() };
        let bundle = |bucket: &QuorumReplica| {
            copy(bucket, Position::of(KEYS[0]), &Bytes::from_static(KEYS[0]), &more).expect("read")
        };
        assert_eq!(
            bundle(&replicas[0]).map(|copy| Bundle::decode(&copy).expect("a bundle").0.len()),
            Some(3)
        );
    }
}

/// Runs a request on the cells `a` and `b` of a key. Returns the bundle for the other replica.
fn run_cells(bucket: &QuorumReplica, by: u64, change: impl FnMut(&mut Cells<'_>) + 'static) -> Bytes {
    let key = Bytes::from_static(KEYS[0]);
    let names = ["a", "b"].map(|subkey| record_name::of_cell(&key, subkey.as_bytes()).into());
    let scope = Scope { names: names.into(), whole: Vec::new() };
    let mut change = change;
    let change = move |_: &Context, cells: &mut Cells<'_>| {
        change(cells);
        Ok(())
    };
    let steps = vec![Step { key, scope, run: Box::new(change) }];
    run(bucket, by, 5, (steps, false)).expect("it ran").cell.expect("it changed")
}

fn fields(bucket: &QuorumReplica) -> Vec<String> {
    let (key, found) = (Bytes::from_static(KEYS[0]), Arc::new(parking_lot::Mutex::new(Vec::new())));
    let scope = Scope { names: Vec::new(), whole: vec![key.clone()] };
    let seen = Arc::clone(&found);
    let look = move |_: &Context, cells: &mut Cells<'_>| {
        let field = |(subkey, value): (&Bytes, slipring_service::Value<'_>)| {
            format!("{}={}", String::from_utf8_lossy(subkey), String::from_utf8_lossy(&value.bytes))
        };
        *seen.lock() = cells.all().map(field).collect();
        Ok(())
    };
    let steps = vec![Step { key, scope, run: Box::new(look) }];
    assert!(!run(bucket, 9, 5, (steps, false)).expect("it ran").is_changed);

    found.lock().clone()
}

fn merge_into(bucket: &QuorumReplica, cells: &Bytes) {
    bucket.merge(Position::of(KEYS[0]), KEYS[0], cells, 1).expect("merged");
}

#[test]
fn cells_change_independently_and_only_headers_count_as_keys() {
    let [one, other] = [bucket(), bucket()];
    let a = run_cells(&one, 1, |cells| cells.put_at("a", "1", None));
    let b = run_cells(&other, 2, |cells| cells.put_at("b", "2", None));
    assert_eq!((fields(&one), fields(&other)), (vec!["a=1".to_owned()], vec!["b=2".to_owned()]));
    merge_into(&one, &b);
    merge_into(&other, &a);
    assert_eq!((fields(&one), fields(&other)), (vec!["a=1".to_owned(), "b=2".to_owned()], fields(&one)));
    let position = Position::of(KEYS[0]);
    assert_eq!(one.live(position.partition(1), 1, 0), 1);
    assert_eq!(
        one.keys(Position(0)..=Position(u64::MAX / 2), 9, 0).expect("read").0.len()
            + one.keys(Position(u64::MAX / 2 + 1)..=Position(u64::MAX), 9, 0).expect("read").0.len(),
        1
    );
    run_cells(&one, 1, |cells| cells.remove_at("a"));
    assert_eq!(fields(&one), ["b=2"]);
}

#[test]
fn clearing_deletes_the_cells_that_it_has_seen_and_no_others() {
    let [one, other] = [bucket(), bucket()];
    let first = run_cells(&one, 1, |cells| cells.put_at("a", "1", None));
    merge_into(&other, &first);
    let cleared = run_cells(&one, 1, |cells| cells.clear());
    assert!(fields(&one).is_empty());
    let late = run_cells(&other, 2, |cells| cells.put_at("b", "2", None));
    merge_into(&one, &late);
    merge_into(&other, &cleared);
    assert_eq!((fields(&one), fields(&other)), (vec!["b=2".to_owned()], vec!["b=2".to_owned()]));
    // A new key of that name does not have the old cells.
    run_cells(&one, 1, |cells| cells.clear());
    run_cells(&one, 1, |cells| cells.put_at("a", "3", None));
    merge_into(&one, &first);
    assert_eq!(fields(&one), ["a=3"]);
}

struct BySubkey;

impl Rules for BySubkey {
    fn merged(&self, _: &[u8], _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn sort_key_of(&self, subkey: &[u8], _: &[u8]) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(subkey))
    }
}

#[test]
fn clearing_after_a_query_leaves_a_cell_that_is_behind_its_header() {
    let [near, far] = [bucket(), bucket()];
    near.use_intents(true);
    far.use_intents(true);
    let key = KEYS[0];
    let position = Position::of(key);
    let whole = Scope { names: Vec::new(), whole: vec![Bytes::from_static(key)] };
    let [first, second] = ["first", "second"].map(|subkey| {
        let put = step(key, move |_, cells| {
            cells.put_at(subkey, "v", None);
            Ok(())
        });
        run(&far, 2, 5, (vec![Step { scope: whole.clone(), ..put }], false))
            .expect("it ran")
            .cell
            .expect("cells")
    });
    near.merge(position, key, &first, 1).expect("merged");
    near.merge(position, key, &far.cell(position, key).expect("read").expect("a header"), 1).expect("merged");

    let actor = Actor { assignment: 1, incarnation: 1 };
    let address =
        CellAddress { position, key, actor, is_alone: false, others: Room::Ample, wall_ms: &|| Some(6) };
    let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
    let clear = |queried: Queried| {
        assert_eq!(queried.count, 1);
        step(key, |_, cells| {
            cells.clear();
            Ok(())
        })
    };
    Writer::change_one(&near, |writer| {
        writer.execute_query(&address, context, 1, &Query::first(1), &BySubkey, clear)
    })
    .expect("it ran");

    near.merge(position, key, &second, 1).expect("merged");
    let read = step(key, |_, cells| {
        assert_eq!(cells.all().map(|(subkey, _)| subkey).collect::<Vec<_>>(), ["second"]);
        Ok(())
    });
    run(&near, 1, 7, (vec![Step { scope: whole, ..read }], false)).expect("it ran");
}

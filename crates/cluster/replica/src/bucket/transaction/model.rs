//! Every sequence of calls on [`Cells`] equals the same calls on a plain map, also if replicas tidy up in between.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use slipring_model::{Actor, BucketId, BucketPolicy, Dot, Room, record_name};
use slipring_service::{Cells, Context, Scope, Value};
use slipring_storage::MemoryEngine;

use super::super::{DropTimes, Proposal, QuorumReplica, dead_cells};
use super::steps::Run;
use super::*;

const KEY: &[u8] = b"key";
const SUBKEYS: [&str; 3] = ["a", "b", "c"];
/// The milliseconds between two requests.
const STEP_MS: u64 = 10;

/// One call. A lifetime is a number of requests.
#[derive(Clone, Copy, Debug)]
enum Call {
    Put(i64, Option<u64>),
    Add(i64),
    Remove,
    Clear,
    End,
    PutAt(&'static str, i64, Option<u64>),
    RemoveAt(&'static str),
    Withdraw,
}

/// The cells that a request names.
#[derive(Clone, Copy, Debug)]
enum Footprint {
    /// Only those that it changes. Without any, it is no transaction.
    Least,
    Whole,
}

#[derive(Clone, Debug)]
struct Request {
    calls: Vec<Call>,
    footprint: Footprint,
    /// The replica that coordinates it.
    at: usize,
    /// Whether that replica first removes expired values and dead cells.
    tidies: bool,
}

/// A value and its expiry. A header without a number is empty.
type Entry = (Option<i64>, Option<u64>);

/// The model: a key that exists.
#[derive(Clone, Debug, Default, PartialEq)]
struct Key {
    header: Entry,
    cells: BTreeMap<String, Entry>,
}

fn expiry(now_ms: u64, lifetime: Option<u64>) -> Option<u64> {
    lifetime.map(|requests| now_ms + requests * STEP_MS)
}

fn at_time(key: Option<Key>, now_ms: u64) -> Option<Key> {
    let lives = |(_, end): &Entry| end.is_none_or(|end| end > now_ms);
    let mut key = key.filter(|key| lives(&key.header))?;
    key.cells.retain(|_, cell| lives(cell));
    Some(key)
}

fn on_map(before: &Option<Key>, calls: &[Call], now_ms: u64) -> Option<Key> {
    let mut key = before.clone();
    for call in calls {
        match *call {
            Call::Put(value, life) => {
                key.get_or_insert_default().header = (Some(value), expiry(now_ms, life))
            }
            Call::Add(delta) => *key.get_or_insert_default().header.0.get_or_insert(0) += delta,
            Call::Remove | Call::Clear | Call::End => key = None,
            Call::PutAt(subkey, value, life) => {
                key.get_or_insert_default().cells.insert(subkey.into(), (Some(value), expiry(now_ms, life)));
            }
            Call::RemoveAt(subkey) => key.iter_mut().for_each(|key| _ = key.cells.remove(subkey)),
            Call::Withdraw => key.clone_from(before),
        }
    }
    key
}

fn on_cells(cells: &mut Cells<'_>, calls: &[Call], now_ms: u64) {
    for call in calls {
        match *call {
            Call::Put(value, life) => cells.put(value.to_string(), expiry(now_ms, life)),
            Call::Add(delta) => cells.add(delta),
            Call::Remove => cells.remove(),
            Call::Clear => cells.clear(),
            Call::End => cells.end(),
            Call::PutAt(subkey, value, life) => cells.put_at(subkey, value.to_string(), expiry(now_ms, life)),
            Call::RemoveAt(subkey) => cells.remove_at(subkey),
            Call::Withdraw => cells.withdraw(),
        }
    }
}

fn seen(cells: &Cells<'_>) -> Option<Key> {
    let entry = |value: Value<'_>| (slipring_service::integer(&value.bytes), value.expires_at);
    let all = cells.all().map(|(subkey, value)| (String::from_utf8_lossy(subkey).into_owned(), entry(value)));
    Some(Key { header: entry(cells.value()?), cells: all.collect() })
}

/// Replicas that receive each change at once.
struct Replicas(Vec<QuorumReplica>);

impl Replicas {
    fn new(count: usize) -> Self {
        let open = |_| {
            let (name, engine) = ("default".parse().expect("a name"), Arc::new(MemoryEngine::new()));
            QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), engine, 1).expect("a bucket")
        };
        Self((0..count).map(open).collect())
    }

    fn run(&self, at: usize, scope: Scope, now_ms: u64, run: impl Fn(&mut Cells<'_>)) {
        let (position, actor) = (Position::of(KEY), Actor { assignment: at as u64 + 1, incarnation: 1 });
        let (is_alone, wall_ms) = (self.0.len() == 1, &|| Some(now_ms));
        let address = CellAddress { position, key: KEY, actor, is_alone, others: Room::Ample, wall_ms };
        let context = Context { now_ms, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let run = |_: &Context, cells: &mut Cells<'_>| {
            run(cells);
            Ok(())
        };
        let executed = if scope.is_empty() {
            self.0[at].execute(&address, context, 1, run)
        } else {
            let step = Step { key: Bytes::from_static(KEY), scope, run: Box::new(run) };
            execute(&self.0[at], &address, context, 1, (vec![step], false))
        };
        let executed = executed.expect("it is admitted");
        executed.response.expect("it is valid");
        if let Some(copy) = executed.cell {
            self.0.iter().for_each(|replica| replica.merge(position, KEY, &copy, 1).expect("it merges"));
        }
    }

    fn read(&self, at: usize, now_ms: u64) -> Option<Key> {
        let found = RefCell::new(None);
        self.run(at, scope(Footprint::Whole, &[]), now_ms, |cells| *found.borrow_mut() = seen(cells));
        found.into_inner()
    }

    fn tidy(&self, at: usize, now_ms: u64) {
        let (partition, is_alone) = (Position::of(KEY).partition(1), self.0.len() == 1);
        let times = DropTimes { now_ms, drop_ms: now_ms };
        self.0[at].drop_some(partition, times, |_| Some(is_alone), &mut |_, _| {}).expect("it drops");
        dead_cells::sweep_some(&self.0[at], partition.start(1), || is_alone).expect("it sweeps");
    }
}

fn scope(footprint: Footprint, calls: &[Call]) -> Scope {
    let name = |call: &Call| match call {
        Call::PutAt(subkey, ..) | Call::RemoveAt(subkey) => {
            Some(record_name::of_cell(KEY, subkey.as_bytes()).into())
        }
        _ => None,
    };
    match footprint {
        Footprint::Least => Scope { names: calls.iter().filter_map(name).collect(), whole: Vec::new() },
        Footprint::Whole => Scope { names: Vec::new(), whole: vec![Bytes::from_static(KEY)] },
    }
}

fn check(count: usize, requests: &[Request]) {
    let (replicas, mut key) = (Replicas::new(count), None);
    for (request, now_ms) in requests.iter().zip((1..).map(|number| number * STEP_MS)) {
        let Request { calls, footprint, at, tidies } = request;
        if *tidies {
            replicas.tidy(at % count, now_ms);
        }
        replicas.run(at % count, scope(*footprint, calls), now_ms, |cells| on_cells(cells, calls, now_ms));
        key = on_map(&at_time(key, now_ms), calls, now_ms);
        (0..count).for_each(|at| assert_eq!(replicas.read(at, now_ms), key, "after {request:?}"));
    }
}

/// Runs the requests on a strong bucket. The first replica of a request says whether it begins a new entry.
fn check_proposals(requests: &[Request]) {
    let all = Position(0)..=Position(u64::MAX);
    let name = "strong".parse().expect("a name");
    let strong =
        crate::Bucket::open(BucketId(0), name, BucketPolicy::strong(), Arc::new(MemoryEngine::new()), 1);
    let shard = strong.expect("a bucket").shard;
    let (bucket, mut key, mut revision, mut bytes) = (&shard, None, 0, 0);
    let read = Request { calls: Vec::new(), footprint: Footprint::Whole, at: 0, tidies: true };
    let removal = Request { calls: vec![Call::Remove], ..read.clone() };
    let requests = [requests, &[removal, read.clone(), read.clone(), read]].concat();
    for (turn, now_ms) in requests.chunk_by(|_, next| next.at == 1).zip((1..).map(|number| number * STEP_MS))
    {
        let context = Context { now_ms, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let mut workspace = crate::Workspace::default();
        let mut proposal = Proposal::new(bucket, revision, context, &mut workspace);
        proposal.allow_changes(Room::Ample);
        for Request { calls, footprint, tidies, .. } in turn {
            let step = |scope, run| Step { key: Bytes::from_static(KEY), scope, run };
            let change = || -> Run<'_> {
                Box::new(|_, cells| {
                    on_cells(cells, calls, now_ms);
                    Ok(())
                })
            };
            if *tidies {
                proposal.sweep(all.clone()).expect("it sweeps");
                // The second step changes nothing, so the changes of the first are dropped.
                let steps = vec![
                    step(scope(*footprint, calls), change()),
                    step(Scope::default(), Box::new(|_, _| Ok(()))),
                ];
                assert_eq!(proposal.run_all(steps, std::slice::from_ref(&(0..2))).expect("it runs").len(), 1);
            }
            match scope(*footprint, calls) {
                none if none.is_empty() => {
                    proposal.run_one((Position::of(KEY), &Bytes::from_static(KEY)), change())
                }
                scope => proposal.run_all(vec![step(scope, change())], &[]).map(drop),
            }
            .expect("it runs");
            key = on_map(&at_time(key, now_ms), calls, now_ms);
            let expected = key.clone();
            let look = step(
                scope(Footprint::Whole, &[]),
                Box::new(move |_, cells| {
                    assert_eq!(seen(cells), expected, "after {calls:?}");
                    Ok(())
                }),
            );
            proposal.run_all(vec![look], &[]).expect("it reads");
        }
        let proposed = proposal.finish();
        assert_eq!(
            proposed.revision - revision,
            super::super::changes::each(&proposed.changes).count() as u64
        );
        let committed = crate::Committed {
            changes: &proposed.changes,
            fetching: &crate::Fetching::default(),
            notes: &[],
        };
        bucket.apply(bucket.table(Position(0)), committed).expect("it is applied");
        (revision, bytes) = (proposed.revision, bytes + proposed.growth);
        let records = bucket.shard_page(all.clone()).expect("a page").records;
        assert_eq!(
            records.iter().map(|(name, record)| (name.len() + record.len()) as i64).sum::<i64>(),
            bytes
        );
        assert_eq!(bucket.keys_roughly(), u64::from(key.is_some()));
    }
    assert_eq!(bytes, 0, "a deleted key leaves no record");
}

fn request() -> impl Strategy<Value = Request> {
    let (subkey, life) = (|| prop::sample::select(&SUBKEYS[..]), || prop::option::weighted(0.3, 1..4_u64));
    let call = prop_oneof![
        3 => (0..9_i64, life()).prop_map(|(value, life)| Call::Put(value, life)),
        3 => (-2..9_i64).prop_map(Call::Add),
        2 => prop::sample::select(&[Call::Remove, Call::Clear, Call::End, Call::Withdraw][..]),
        6 => (subkey(), 0..9_i64, life()).prop_map(|(subkey, value, life)| Call::PutAt(subkey, value, life)),
        2 => subkey().prop_map(Call::RemoveAt),
    ];
    let footprint = prop::sample::select(&[Footprint::Least, Footprint::Whole][..]);
    (prop::collection::vec(call, 1..4), footprint, 0..2_usize, any::<bool>())
        .prop_map(|(calls, footprint, at, tidies)| Request { calls, footprint, at, tidies })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn calls_equal_a_plain_map(count in 1..3_usize, requests in prop::collection::vec(request(), 1..10)) {
        check(count, &requests);
    }

    #[test]
    fn proposals_equal_a_plain_map(requests in prop::collection::vec(request(), 1..12)) {
        check_proposals(&requests);
    }
}

#[test]
fn shard_does_not_count_a_replaced_dead_cell() {
    let calls = [Call::PutAt("a", 0, None), Call::Remove, Call::PutAt("a", 0, None)];
    check_proposals(&calls.map(|call| Request {
        calls: vec![call],
        footprint: Footprint::Whole,
        at: 0,
        tidies: false,
    }));
}

#[test]
fn cells_stay_when_requests_stop_writing_the_header() {
    for header in [Call::Put(1, None), Call::Add(1)] {
        let calls = [
            vec![header, Call::PutAt("a", 1, None)],
            vec![header, Call::PutAt("b", 2, None)],
            vec![Call::PutAt("a", 3, None)],
        ];
        check(2, &calls.map(|calls| Request { calls, footprint: Footprint::Least, at: 0, tidies: true }));
    }
}

/// Format 1 has such keys: each request on their cells also wrote the header.
#[test]
fn cells_stay_under_a_header_that_does_not_mention_them() {
    let replicas = Replicas::new(1);
    let names = [record_name::of_cell(KEY, b"a"), KEY.to_vec()];
    for (name, counter) in names.iter().zip(1..) {
        let change = slipring_service::Change::Put { value: "1".into(), expires_at: None, seen: None };
        let dot = Dot { actor: Actor { assignment: 7, incarnation: 1 }, counter };
        let mut record = Vec::new();
        Cell::default().changed(&change, dot, Timestamp(1)).encode(&mut record);
        replicas.0[0].merge(Position::of(name), name, &record, 1).expect("it merges");
    }
    let write =
        |call| replicas.run(0, scope(Footprint::Least, &[call]), 5, |cells| on_cells(cells, &[call], 5));
    let subkeys = || replicas.read(0, 5).expect("a key").cells.into_keys().collect::<Vec<_>>();
    write(Call::PutAt("b", 2, None));
    assert_eq!(subkeys(), ["a", "b"]);
    write(Call::Remove);
    write(Call::Put(1, None));
    assert_eq!(subkeys(), [""; 0]);
}

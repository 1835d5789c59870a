//! Transactions on real cells, compared with a plain map.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use slipring_model::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use slipring_model::{Actor, Dot, Timestamp};
use slipring_service::{Access, Cell, Cells, Context, Footprint, Service, Subcells};

use super::*;

/// The records of a shard, as a leader keeps them.
#[derive(Default)]
struct Shard {
    records: BTreeMap<Bytes, Vec<u8>>,
    revision: u64,
    now_ms: u64,
    default_ttl_ms: Option<u64>,
    events: Vec<String>,
}

impl Shard {
    fn run(&mut self, txn: Txn) -> Result<Outcome, Refusal> {
        self.events.clear();
        let (own, request) = Request::of(txn)?;
        let mut bytes = Vec::new();
        TXN.encode_request(&request, &mut bytes).expect("plain data");
        let request = TXN.decode_request(bytes.into()).expect("its own encoding");
        let records = self.records.clone();
        let cell = |key: &Bytes| {
            records.get(key).map(|bytes| Cell::decode(bytes).expect("a cell")).unwrap_or_default()
        };
        let keys = if let Footprint::Keys(keys) = TXN.footprint(&request) { keys } else { Vec::new() };
        assert!(!keys.contains(&own), "the platform refuses a change of the own key as another key");
        let (header, others): (_, Subcells<'_>) =
            (cell(&own), keys.iter().map(|key| (key.clone(), cell(key))).collect());
        let Self { now_ms, default_ttl_ms, .. } = *self;
        let context = Context { now_ms, random: 0, default_ttl_ms, keeps_siblings: false };
        let mut cells = Cells::new(&header, now_ms).before(dot(self.revision + 1)).with_others(&others);
        let response = TXN.execute(&context, request.clone(), &mut cells);
        let events = TXN.events(&own, (&request, &response), &mut cells);
        self.events =
            events.iter().map(|event| format!("{} {}", event.name, event.key.escape_ascii())).collect();
        let mut changes: BTreeMap<_, _> = cells.take_changes_of_others().into_iter().collect();
        changes.extend(cells.into_change().map(|change| (own, change)));
        assert!(changes.is_empty() || TXN.access(&request) != Access::Read);
        for (key, change) in changes {
            self.revision += 1;
            let mut bytes = Vec::new();
            cell(&key).changed(&change, dot(self.revision), Timestamp(self.revision)).encode(&mut bytes);
            self.records.insert(key, bytes);
        }
        response
    }
}

fn dot(revision: u64) -> Dot {
    Dot { actor: Actor { assignment: 1, incarnation: 1 }, counter: revision }
}

/// The same keys in a map.
#[derive(Clone, Default)]
struct Model {
    values: BTreeMap<Bytes, Found>,
    revision: u64,
}

impl Model {
    fn run(&mut self, txn: &Txn, now_ms: u64, default_ttl_ms: Option<u64>) -> Result<Outcome, Refusal> {
        self.values.retain(|_, found| found.expires_at.is_none_or(|at| at > now_ms));
        let succeeded =
            txn.conditions.iter().all(|Condition { key, test }| match (test, self.values.get(key)) {
                (Test::Equals(value), Some(found)) => found.value == value,
                (Test::Revision(revision), Some(found)) => found.revision == Some(*revision),
                (Test::Exists, Some(_)) | (Test::Absent | Test::Revision(0), None) => true,
                _ => false,
            });
        let (mut values, mut results) = (self.values.clone(), Vec::new());
        let fresh = |value, ttl_ms: Option<u64>| {
            let expires_at = ttl_ms.or(default_ttl_ms).map(|ttl_ms| now_ms + ttl_ms);
            Found { value, expires_at, revision: None }
        };
        for Operation { key, action } in if succeeded { &txn.then } else { &txn.otherwise }.clone() {
            let index = results.len();
            results.push(match action {
                Action::Get => Reply::Value(values.get(&key).cloned()),
                Action::Delete => Reply::Deleted(values.remove(&key).is_some()),
                Action::Put { value, ttl_ms } => {
                    values.insert(key, fresh(value, ttl_ms));
                    Reply::Stored
                }
                Action::Add(delta) => {
                    let found = values.entry(key).or_insert_with(|| fresh("0".into(), None));
                    let number = String::from_utf8_lossy(&found.value).parse::<i64>();
                    let number = number.map_err(|_| Refusal::NotANumber(index))?;
                    let sum = number.checked_add(delta).ok_or(Refusal::Overflow(index))?;
                    (found.value, found.revision) = (sum.to_string().into(), None);
                    Reply::Sum(sum)
                }
            });
        }
        for key in KEYS.map(str::as_bytes) {
            if values.get(key) != self.values.get(key) {
                self.revision += 1;
                values.get_mut(key).into_iter().for_each(|found| found.revision = Some(self.revision));
            }
        }
        self.values = values;
        Ok(Outcome { succeeded, revision: self.revision, results })
    }
}

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

fn one_of(texts: &'static [&'static str]) -> impl Strategy<Value = Bytes> {
    proptest::sample::select(texts).prop_map(Bytes::from)
}

fn any_txn() -> impl Strategy<Value = Txn> {
    let value = || one_of(&["", "1", "-2", "text", "9223372036854775807"]);
    let test = prop_oneof![
        value().prop_map(Test::Equals),
        Just(Test::Exists),
        Just(Test::Absent),
        (0..8_u64).prop_map(Test::Revision),
    ];
    let operations = || {
        let action = prop_oneof![
            Just(Action::Get),
            (value(), proptest::option::of(1..6_u64))
                .prop_map(|(value, ttl_ms)| Action::Put { value, ttl_ms }),
            Just(Action::Delete),
            (-2..3_i64).prop_map(Action::Add),
        ];
        vec((one_of(&KEYS), action).prop_map(|(key, action)| Operation { key, action }), 1..6)
    };
    let conditions = vec((one_of(&KEYS), test).prop_map(|(key, test)| Condition { key, test }), 0..3);
    (conditions, operations(), operations()).prop_map(|(conditions, then, otherwise)| Txn {
        conditions,
        then,
        otherwise,
    })
}

proptest! {
    #[test]
    fn transactions_match_a_plain_map(
        steps in vec((any_txn(), 0..3_u64), 1..12),
        default_ttl_ms in proptest::option::of(1..9_u64),
    ) {
        let (mut shard, mut model) = (Shard { default_ttl_ms, ..Shard::default() }, Model::default());
        let read_all = Txn { then: KEYS.map(Operation::get).into(), ..Txn::new() };
        for (txn, pause_ms) in steps {
            shard.now_ms += pause_ms;
            for txn in [txn, read_all.clone()] {
                let expected = model.run(&txn, shard.now_ms, default_ttl_ms);
                prop_assert_eq!(shard.run(txn), expected);
                prop_assert_eq!(shard.revision, model.revision);
            }
        }
    }
}

#[test]
fn transaction_beyond_a_limit_changes_nothing() {
    let mut shard = Shard::default();
    let largest = Bytes::from(vec![b'v'; VALUE_BYTES_MAX]);
    shard.run(Txn::new().then(Operation::put("large", largest.clone()))).expect("the largest value");
    let write = || Txn::new().then(Operation::put("a", "1"));
    let reads = |count| Txn { otherwise: vec![Operation::get("a"); count], ..write() };
    for (txn, refusal) in [
        (Txn::new(), Refusal::Empty),
        (reads(LIST_ITEMS_MAX + 1), Refusal::TooManyItems),
        (write().otherwise(Operation::get("")), Refusal::InvalidKey),
        (write().when(Condition::exists(vec![b'k'; KEY_BYTES_MAX + 1])), Refusal::InvalidKey),
        (write().otherwise(Operation::put_for("b", "1", Duration::ZERO)), Refusal::ZeroTtl),
        (write().then(Operation::put("b", vec![0; VALUE_BYTES_MAX + 1])), Refusal::LargeValue),
        (
            write().then(Operation::put("b", largest.clone())).then(Operation::put("c", largest)),
            Refusal::LargeRequest,
        ),
        (write().then(Operation::get("large")).then(Operation::get("large")), Refusal::LargeResults),
    ] {
        assert_eq!(shard.run(txn).err(), Some(refusal));
        assert_eq!((shard.revision, shard.events.len()), (1, 0), "{refusal}");
    }
    assert!(shard.run(reads(LIST_ITEMS_MAX)).is_ok());
}

#[test]
fn events_are_those_of_the_branch_that_ran() {
    let mut shard = Shard::default();
    let txn = Txn::new()
        .when(Condition::absent("a"))
        .then(Operation::get("a"))
        .then(Operation::put_for("a", "1", Duration::from_secs(1)))
        .then(Operation::add("b", 1))
        .then(Operation::add("a", 1))
        .otherwise(Operation::delete("b"))
        .otherwise(Operation::delete("b"))
        .otherwise(Operation::get("a"));
    shard.run(txn.clone()).expect("an outcome");
    assert_eq!(shard.events, ["keymiss a", "new a", "set a", "expire a", "new b", "incrby b", "incrby a"]);
    shard.run(txn).expect("an outcome");
    assert_eq!(shard.events, ["del b"]);
}

//! A snapshot of two model shards, between which transfers run in two phases. The accounts must sum to 0 at each of its moments.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use slipring_model::{BucketId, Bug, Error, Position, record_name};
use slipring_service::keyspace::ShardRecord;
use slipring_service::ledger::{self, Line, RecordChange, ShardWrites, TransactionId};
use slipring_service::{Kind, SavedRecord};
use slipring_wire::{LogMark, SavedEntry, SavedPage};

use crate::{Feed, Marks, ShardedBucket, Shards, Snapshot, SnapshotStep, View};

const BUCKET: ShardedBucket = ShardedBucket { id: BucketId(1), shards: 2 };
const ACCOUNTS: usize = 12;

#[derive(Default)]
struct Shard {
    records: BTreeMap<(Position, Bytes), SavedRecord>,
    log: Vec<SavedEntry>,
    /// Its clock. It often stands still, so many entries share their time.
    now_ms: u64,
}

struct Model {
    rng: fastrand::Rng,
    shards: [Shard; 2],
    balances: BTreeMap<Bytes, i64>,
    /// The remaining entries of the running transfer, each with its shard.
    plan: VecDeque<(usize, Vec<SavedRecord>)>,
    /// The time of the last entry. As in the protocol, each step of a transfer is no earlier than the one before.
    last_ms: u64,
    is_writing: bool,
}

impl Shard {
    fn mark(&self) -> LogMark {
        self.log.last().map(|entry| entry.mark).unwrap_or_default()
    }

    fn append(&mut self, least_ms: u64, records: Vec<SavedRecord>) {
        self.now_ms = self.now_ms.max(least_ms);
        for record in &records {
            self.records.insert((Position::of(&record.name), record.name.clone()), record.clone());
        }
        let last = self.mark();
        let revision = last.revision + records.len() as u64;
        let mark = LogMark { term: 1, index: last.index + 1, revision, time_ms: self.now_ms };
        self.log.push(SavedEntry { mark, records });
    }
}

impl Model {
    fn new(seed: u64) -> RefCell<Self> {
        RefCell::new(Self {
            rng: fastrand::Rng::with_seed(seed),
            shards: Default::default(),
            balances: BTreeMap::new(),
            plan: VecDeque::new(),
            last_ms: 1,
            is_writing: true,
        })
    }

    fn work(&mut self) {
        for _ in 0..self.rng.usize(..3) {
            if self.plan.is_empty() && self.is_writing {
                self.plan_transfer();
            }
            let Some((shard, records)) = self.plan.pop_front() else { return };
            self.shards[shard].append(self.last_ms + u64::from(self.rng.u8(..4) == 0), records);
            self.last_ms = self.shards[shard].now_ms;
        }
    }

    fn plan_transfer(&mut self) {
        let amount = self.rng.i64(1..100);
        let [anchor, other] = if self.rng.bool() { [0, 1] } else { [1, 0] };
        let mut add = |shard: usize, amount| {
            let names = (0..ACCOUNTS).map(|number| Bytes::from(format!("account {number}")));
            let own: Vec<Bytes> =
                names.filter(|name| usize::from(Position::of(name).shard(2)) == shard).collect();
            let name = self.rng.choice(own).unwrap();
            let balance = self.balances.entry(name.clone()).or_default();
            *balance += amount;
            (name, Bytes::from(balance.to_string()))
        };
        let ((from, debited), (to, credited)) = (add(anchor, -amount), add(other, amount));
        let start = |shard: usize| *Position::of_shard(shard as u8, 2).start();
        let [decision, promise] = [anchor, other].map(|shard| ledger::line_name(start(shard), 0));
        let put = |name: &Bytes, value: Bytes| SavedRecord::single(name.clone(), value, None, Kind::String);
        let id = TransactionId { origin: 1, number: self.rng.u64(..) };
        let revision = ledger::PROVISIONAL_REVISION_MIN + 1;
        let record = Some(ShardRecord { revision, value: &credited, ..ShardRecord::default() }.to_bytes());
        let changes = vec![RecordChange { revision, name: to.clone(), record, edits: None }];
        let prepared = Line::Prepared {
            id,
            anchor: start(anchor),
            writes: ShardWrites { changes, ..Default::default() },
        };
        let committed = Line::Committed { id, time_ms: 0, participants: Vec::new() };
        self.plan.extend([
            (other, vec![put(&promise, prepared.encode().into())]),
            (anchor, vec![put(&from, debited), put(&decision, committed.encode().into())]),
            (other, vec![put(&to, credited), SavedRecord::removed(promise)]),
            (anchor, vec![SavedRecord::removed(decision)]),
        ]);
    }
}

impl Shards for &RefCell<Model> {
    fn fetch_interval(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    fn ask(&mut self, _: ShardedBucket, step: SnapshotStep) -> Result<Bytes, Error> {
        let model = &mut *self.borrow_mut();
        model.work();
        let answer = match step {
            SnapshotStep::Marks => {
                let first = model.shards[0].mark();
                model.work();
                model.work();
                postcard::to_vec(&vec![first, model.shards[1].mark()])
            }
            SnapshotStep::PassTime(time_ms) => {
                model.shards.iter_mut().for_each(|shard| shard.append(time_ms + 1, Vec::new()));
                Ok(Vec::new())
            }
            SnapshotStep::Page { from, .. } => {
                let mut later =
                    model.shards[usize::from(from.shard(2))].records.range((from, Bytes::new())..);
                let records = later.next().map(|(_, record)| record.clone()).into_iter().collect();
                postcard::to_vec(&SavedPage { records, next: later.next().map(|((next, _), _)| *next) })
            }
            SnapshotStep::Log { shard, after } => {
                let later = &model.shards[usize::from(shard)].log[after.index as usize..];
                postcard::to_vec(&later[..later.len().min(3)])
            }
        };
        Ok(answer.unwrap().into())
    }
}

fn balances(view: View<'_>) -> BTreeMap<Bytes, i64> {
    let mut balances = BTreeMap::new();
    let mut next = Some(Position(0));
    while let Some(from) = next {
        let page = view.page(BUCKET.id, from).unwrap();
        for record in page.records.iter().filter(|record| record_name::is_key(&record.name)) {
            balances.insert(record.name.clone(), str::from_utf8(&record.value()).unwrap().parse().unwrap());
        }
        next = page.next;
    }
    balances
}

/// Follows the model with a copy that gets only the changed keys, and begins again halfway. Returns whether each moment was whole.
fn is_always_whole(seed: u64) -> bool {
    let model = Model::new(seed);
    (0..30).for_each(|_| model.borrow_mut().work());
    let mut feed = Feed::new(Box::new(&model), &[BUCKET], &Marks::new()).unwrap();
    let mut snapshot = Snapshot::new(None);
    feed.fill(&mut snapshot, &mut |_| {}).unwrap();
    let mut copy = balances(snapshot.view());
    for round in 0..30 {
        if copy.values().sum::<i64>() != 0 {
            return false;
        }
        model.borrow_mut().is_writing = round < 8;
        let changed = if round == 4 {
            feed = Feed::new(Box::new(&model), &[BUCKET], &feed.marks()).unwrap();
            snapshot = Snapshot::new(None);
            feed.fill(&mut snapshot, &mut |_| {}).unwrap().remove(&BUCKET.id).unwrap()
        } else {
            let step = feed.step(&snapshot).unwrap();
            let changed = snapshot.changed_keys(&step).into_iter().map(|(_, name)| name).collect();
            snapshot.apply(step).unwrap();
            changed
        };
        let now = balances(snapshot.view());
        copy.extend(changed.into_iter().map(|name| (name.clone(), now[&name])));
        assert_eq!(copy, now, "seed {seed}");
    }
    while !model.borrow().plan.is_empty() {
        model.borrow_mut().work();
    }
    loop {
        let step = feed.step(&snapshot).unwrap();
        let is_latest = step.is_latest;
        snapshot.apply(step).unwrap();
        if is_latest {
            return balances(snapshot.view()) == model.borrow().balances;
        }
    }
}

#[test]
fn each_moment_has_all_of_a_transfer_or_none() {
    for seed in 0..60 {
        assert!(is_always_whole(seed), "seed {seed}");
    }
    for bug in [Bug("RestoreIgnoresPrepared"), Bug("SnapshotSkipsPassTime")] {
        let _planted = bug.plant();
        assert!(!(0..60).all(is_always_whole), "{}", bug.0);
    }
}

//! The load of a run: clients that mix operations on a few hot keys and many cold ones.
//!
//! Every value names the operation that wrote it, so each value that is read leads to its write.

mod kv;
pub(crate) mod redis;
mod strong;

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use parking_lot::Mutex;
use slipring_kv::KV;
use slipring_kv::Response;
use slipring_model::{Error, ErrorKind};
use slipring_node::{CallOptions, Node};

use crate::history::{Action, BucketKind, History, Operation, Outcome};
use crate::journal::Journal;
use redis::Redis;

pub(crate) use strong::STRONG;

/// Registers that half of the operations use.
const HOT_KEYS: usize = 3;
/// Registers that the other half uses.
const COLD_KEYS: usize = 40;
const COUNTERS: usize = 3;
/// The beginning of each key of a counter.
const COUNTER: &str = "counter";
/// Between two operations of one client, in milliseconds.
const REST_MS: Range<u64> = 5..70;
/// The commands of a pipeline.
const PIPELINE: Range<usize> = 2..12;
/// Hosts that may be probed, with those that join.
const HOSTS_PROBED: usize = 16;
/// Lifetimes of values that expire, in milliseconds.
const TTL_MS: Range<u64> = 50..2_000;

/// The state that the clients of a run share.
pub(crate) struct Workload {
    pub(crate) history: History,
    /// The ranges of the history that one connection sent to one shard, as a pipeline.
    pub(crate) ordered_pipelines: Mutex<Vec<Range<usize>>>,
    pub(crate) journal: Arc<Journal>,
    is_open: AtomicBool,
    is_resting: AtomicBool,
    /// Whether Redis clients send increments in transactions.
    transacts: AtomicBool,
    /// Whether Redis clients also send pipelines.
    pipelines: AtomicBool,
    /// Values that must outlive the hosts.
    kept: Mutex<Vec<Box<dyn Any + Send>>>,
}

/// One client, on the host of its node.
pub(crate) struct Client {
    workload: Arc<Workload>,
    node: Node,
    name: String,
    rng: Rng,
    operations: u64,
    /// The last known value of each register in the linearizable bucket.
    known: BTreeMap<String, Option<String>>,
    /// The connections to the Redis gateway, if this client uses it.
    redis: Option<Redis>,
}

impl Workload {
    /// A workload that is closed until [`open`](Self::open) is called.
    pub(crate) fn new(journal: Arc<Journal>) -> Self {
        Self {
            history: History::default(),
            ordered_pipelines: Mutex::default(),
            journal,
            is_open: AtomicBool::new(false),
            is_resting: AtomicBool::new(false),
            transacts: AtomicBool::new(false),
            pipelines: AtomicBool::new(false),
            kept: Mutex::default(),
        }
    }

    /// Lets clients begin operations.
    pub(crate) fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Lets every client finish its operation and begin no other one.
    pub(crate) fn close(&self) {
        self.is_open.store(false, Ordering::Relaxed);
    }

    /// Lets clients ask little for a while, or as much as before.
    pub(crate) fn rest(&self, is_resting: bool) {
        self.is_resting.store(is_resting, Ordering::Relaxed);
    }

    /// Lets Redis clients send increments in transactions from now on.
    pub(crate) fn transact(&self) {
        self.transacts.store(true, Ordering::Relaxed);
    }

    /// Lets Redis clients also send pipelines from now on.
    pub(crate) fn pipeline(&self) {
        self.pipelines.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_pipelines(&self) -> bool {
        self.pipelines.load(Ordering::Relaxed)
    }

    /// Keeps a value until the run is over.
    fn keep(&self, value: impl Any + Send) {
        self.kept.lock().push(Box::new(value));
    }

    /// Clears a bucket. The history has that as a deletion of each key that clients use.
    pub(crate) async fn clear(self: Arc<Self>, node: Node, bucket: BucketKind, client: String) {
        let registers = (0..HOT_KEYS + COLD_KEYS).map(register_key);
        let probes = (0..HOSTS_PROBED).map(probe_key);
        let keys = registers.chain((0..COUNTERS).map(counter_key)).chain(probes);
        let start_ms = self.journal.now_ms();
        let begin = |key| {
            let (client, action) = (client.clone(), Action::Delete);
            let deletion = Operation { bucket, key, client, action, start_ms, end: None, is_final: false };
            self.history.begin(deletion)
        };
        let numbers: Vec<usize> = keys.map(begin).collect();
        let outcome = match node.clear(bucket.id()).await {
            Ok(_) => Outcome::Written,
            Err(Error { kind: ErrorKind::Unavailable | ErrorKind::Overloaded, message }) => {
                Outcome::Refused(message.into_owned())
            }
            Err(Error { kind: ErrorKind::OutcomeUnknown, message }) => Outcome::Unknown(message.into_owned()),
            Err(Error { kind, message }) => Outcome::Broken(format!("{kind:?}: {message}")),
        };
        self.journal
            .count(if outcome == Outcome::Written { "buckets cleared" } else { "clearings failed" }, 1);
        self.journal.note(format_args!("{client} has cleared {bucket:?}: {outcome:?}"));
        for number in numbers {
            self.history.end(number, self.journal.now_ms(), outcome.clone());
        }
    }
}

impl Client {
    /// A client that draws from `seed`; no other client may have its `name`.
    pub(crate) fn new(workload: Arc<Workload>, node: Node, name: String, seed: u64) -> Self {
        Self {
            workload,
            node,
            name,
            rng: Rng::with_seed(seed),
            operations: 0,
            known: BTreeMap::new(),
            redis: None,
        }
    }

    /// Uses the Redis gateway from now on, for every action that Redis has a command for.
    pub(crate) fn over_redis(mut self) -> Self {
        self.redis = Some(Redis::new(self.node.clone(), self.name.clone(), Arc::clone(&self.workload)));
        self
    }

    /// Works until the workload closes or the host dies.
    pub(crate) async fn run(mut self) {
        loop {
            self.rest().await;
            if !self.workload.is_open() {
                return;
            }
            let (bucket, key) = self.draw_key();
            let pipelines = self.redis.is_some() && self.workload.has_pipelines();
            match bucket {
                BucketKind::Buffered | BucketKind::Fsync | BucketKind::Cache | BucketKind::Single
                    if pipelines && self.rng.bool() =>
                {
                    self.send_pipeline(bucket).await;
                }
                _ if key.starts_with(COUNTER) => self.count(bucket, key).await,
                BucketKind::Buffered | BucketKind::Fsync | BucketKind::Cache => {
                    let action = self.draw_action();
                    self.act(bucket, key, action).await;
                }
                BucketKind::Single => self.compare(bucket, key).await,
                BucketKind::Siblings => self.resolve(key).await,
            }
        }
    }

    /// Performs one operation and notes it, through the Redis gateway if this client uses it.
    async fn act(&mut self, bucket: BucketKind, key: String, action: Action) -> Outcome {
        let number = self.begin(bucket, &key, &action, false);
        let outcome = match &mut self.redis {
            Some(redis) => redis.perform(bucket, &key, &action).await,
            None => None,
        };
        match outcome {
            Some(outcome) => self.end(number, &action, excused(bucket, outcome)),
            None => self.call(number, bucket, &key, action, None).await.0,
        }
    }

    /// Sends several operations on different keys at once, and notes them.
    async fn send_pipeline(&mut self, bucket: BucketKind) {
        let mut actions = BTreeMap::new();
        for _ in 0..self.rng.usize(PIPELINE) {
            let register = register_key(self.rng.usize(..HOT_KEYS + COLD_KEYS));
            let (key, action) = match self.rng.u8(..12) {
                0..=3 => (register, Action::Get),
                4 => (register, Action::Delete),
                5 => (counter_key(self.rng.usize(..COUNTERS)), Action::Add(self.rng.i64(1..10))),
                _ => (register, Action::Set { value: self.fresh_value(), expires_at: None }),
            };
            actions.insert(key, action);
        }
        if actions.len().is_multiple_of(3) {
            self.keep_one_shard(bucket, &mut actions);
            return self.send_with_many_keys(bucket, actions).await;
        }
        self.perform_all(bucket, &Vec::from_iter(actions)).await;
    }

    /// Sends actions on keys as one pipeline. They get the next numbers in the history.
    async fn perform_all(&mut self, bucket: BucketKind, actions: &[(String, Action)]) {
        let numbers: Vec<_> =
            actions.iter().map(|(key, action)| self.begin(bucket, key, action, false)).collect();
        let outcomes = self.redis.as_mut().expect("a Redis client").perform_all(bucket, actions).await;
        self.workload.journal.count("pipelines", 1);
        for ((number, (_, action)), outcome) in numbers.into_iter().zip(actions).zip(outcomes) {
            self.end(number, action, excused(bucket, outcome));
        }
    }

    /// Sends the writes of values as one command, and then the deletions as one. Each key has the outcome of its command.
    async fn send_with_many_keys(&mut self, bucket: BucketKind, actions: BTreeMap<String, Action>) {
        let writes =
            actions.into_iter().filter(|(_, action)| matches!(action, Action::Set { .. } | Action::Delete));
        let (deletions, sets): (Vec<_>, Vec<_>) = writes.partition(|(_, action)| *action == Action::Delete);
        for command in [sets, deletions].iter().filter(|command| !command.is_empty()) {
            let numbers: Vec<_> =
                command.iter().map(|(key, action)| self.begin(bucket, key, action, false)).collect();
            let outcome = self.redis.as_mut().expect("a Redis client").perform_as_one(bucket, command).await;
            self.workload.journal.count("commands with many keys", 1);
            for (number, (_, action)) in numbers.into_iter().zip(command) {
                self.end(number, action, excused(bucket, outcome.clone()));
            }
        }
    }

    /// Performs one operation and notes it.
    pub(crate) async fn perform(
        &self,
        bucket: BucketKind,
        key: String,
        action: Action,
        is_final: bool,
    ) -> Outcome {
        let number = self.begin(bucket, &key, &action, is_final);
        self.call(number, bucket, &key, action, None).await.0
    }

    /// A value that no other operation writes.
    pub(crate) fn fresh_value(&mut self) -> String {
        self.operations += 1;
        format!("{}-{}", self.name, self.operations)
    }

    /// Performs one operation that has `seen` this causal context. Returns the outcome with its own context.
    async fn ask(
        &self,
        bucket: BucketKind,
        key: String,
        action: Action,
        seen: Option<Bytes>,
    ) -> (Outcome, Option<Bytes>) {
        let number = self.begin(bucket, &key, &action, false);
        self.call(number, bucket, &key, action, seen).await
    }

    /// Calls the node with an operation that has begun, and notes the outcome.
    async fn call(
        &self,
        number: usize,
        bucket: BucketKind,
        key: &str,
        action: Action,
        seen: Option<Bytes>,
    ) -> (Outcome, Option<Bytes>) {
        let (key, request) = (Bytes::copy_from_slice(key.as_bytes()), kv::request(&action, seen));
        let answer = self.node.call(&KV, bucket.id(), key, request, CallOptions::default()).await;
        let context = match &answer {
            Ok(Response::All { context, .. }) => Some(context.clone()),
            _ => None,
        };
        let outcome = kv::outcome(&action, answer);
        (self.end(number, &action, excused(bucket, outcome)), context)
    }

    fn begin(&self, bucket: BucketKind, key: &str, action: &Action, is_final: bool) -> usize {
        let (client, start_ms) = (self.name.clone(), self.workload.journal.now_ms());
        let (key, action) = (key.to_owned(), action.clone());
        self.workload.history.begin(Operation { bucket, key, client, action, start_ms, end: None, is_final })
    }

    fn end(&self, number: usize, action: &Action, outcome: Outcome) -> Outcome {
        let workload = &self.workload;
        workload.journal.note(format_args!("{} operation {number}: {action:?}: {outcome:?}", self.name));
        workload.history.end(number, workload.journal.now_ms(), outcome.clone());
        outcome
    }

    /// Adds to a counter or reads it.
    async fn count(&mut self, bucket: BucketKind, key: String) {
        let action = if self.rng.u8(..5) == 0 { Action::Total } else { Action::Add(self.rng.i64(1..10)) };
        self.act(bucket, key, action).await;
    }

    /// Performs one operation on a register of a linearizable bucket, and remembers the value.
    async fn compare(&mut self, bucket: BucketKind, key: String) {
        let action = match self.rng.u8(..10) {
            0..=2 => Action::Set { value: self.fresh_value(), expires_at: None },
            3..=5 => {
                let expected = self.known.get(&key).cloned().flatten();
                Action::CompareAndSet { expected, value: self.fresh_value() }
            }
            6 => Action::Delete,
            _ => Action::Get,
        };
        let written = action.value().map(str::to_owned);
        match self.act(bucket, key.clone(), action).await {
            Outcome::Written => self.known.insert(key, written),
            Outcome::Found(value) => self.known.insert(key, value),
            Outcome::NothingThere => self.known.insert(key, None),
            _ => None,
        };
    }

    /// Reads all siblings of a key and, most of the time, replaces them by one value or deletes them.
    async fn resolve(&mut self, key: String) {
        let reading = self.ask(BucketKind::Siblings, key.clone(), Action::GetAll, None).await;
        let (Outcome::FoundAll(seen), context @ Some(_)) = reading else { return };
        let value = match self.rng.u8(..10) {
            0..=2 => return,
            3 => None,
            _ => Some(self.fresh_value()),
        };
        self.rest().await;
        self.ask(BucketKind::Siblings, key, Action::Replace { value, seen }, context).await;
    }

    async fn rest(&mut self) {
        tokio::time::sleep(Duration::from_millis(self.rng.u64(REST_MS))).await;
        while self.workload.is_resting.load(Ordering::Relaxed) && self.rng.u8(..60) > 0 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    fn draw_key(&mut self) -> (BucketKind, String) {
        let bucket = match self.rng.u8(..20) {
            0..=6 => BucketKind::Buffered,
            7..=12 => BucketKind::Fsync,
            13 | 14 => BucketKind::Cache,
            15..=17 => BucketKind::Single,
            _ => BucketKind::Siblings,
        };
        if bucket != BucketKind::Siblings && self.rng.u8(..4) == 0 {
            return (bucket, counter_key(self.rng.usize(..COUNTERS)));
        }
        let register =
            if self.rng.bool() { self.rng.usize(..HOT_KEYS) } else { HOT_KEYS + self.rng.usize(..COLD_KEYS) };
        (bucket, register_key(register))
    }

    fn draw_action(&mut self) -> Action {
        match self.rng.u8(..15) {
            0..=6 => Action::Set { value: self.fresh_value(), expires_at: None },
            7 | 8 => {
                let expires_at = Some(self.workload.journal.now_ms() + self.rng.u64(TTL_MS));
                Action::Set { value: self.fresh_value(), expires_at }
            }
            9 | 10 => Action::Delete,
            _ => Action::Get,
        }
    }
}

fn counter_key(number: usize) -> String {
    format!("{COUNTER}-{number}")
}

fn register_key(number: usize) -> String {
    format!("register-{number}")
}

/// The key that probes of a host write.
pub(crate) fn probe_key(host: usize) -> String {
    format!("register-probe-{host}")
}

/// Nothing can repair a damaged single copy, so an error that reports the damage is a right answer.
fn excused(bucket: BucketKind, outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Broken(text)
            if bucket == BucketKind::Single && text.to_uppercase().starts_with("CORRUPT") =>
        {
            Outcome::Refused(text)
        }
        other => other,
    }
}

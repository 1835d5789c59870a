//! Runs of transactions across shards: Redis clients append to lists and read them, in a strong bucket with 2, 4 or 8 shards.
//!
//! They use `MULTI`, `WATCH`, scripts with undeclared keys, single commands and pipelines. The faults are those of a strong run, and
//! the rule is that of `cycles`. In a run with [`Shards::Auto`], the bucket begins with one or two shards, which split as it fills.
//! Some seeds also keep lists together by a rule, and some watch counters through those splits. Every seventh combines the splits with
//! watches, a size limit, renamings of large lists, and snapshots.

#![expect(clippy::indexing_slicing, reason = "a client indexes only what it has just made")]

mod freight;
mod snapshots;
mod watcher;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_model::bucket::ReadMode;
use slipring_model::{BucketPolicy, Bug, limits};
use slipring_node::{Builder, Internals};

use crate::check::cycles::{self, End, Step, Transaction};
use crate::guest::{BUCKET, Guest, GuestClient};
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{Options, course, run_each, run_world};
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::world::{Size, World};
use freight::Freight;
use watcher::Watcher;

/// Between two transactions of one client, in milliseconds.
const REST_MS: Range<u64> = 1..60;
/// The lists that clients use at a time. One of them is replaced in each period, so none grows long.
const LISTS: u64 = 6;
const PERIOD_MS: u64 = 700;
/// An element has this many digits, so that a list soon has pages.
const ELEMENT_DIGITS: usize = 100;
/// The entries of a short log. A replica that falls out of it fetches prepared transactions with its records.
const SHORT_LOG: u64 = 96;
/// Runs its arguments as steps. It declares no key, and replies as `EXEC` would.
const SCRIPT: &str = "local replies = {} for at = 1, #ARGV, 2 do local key, element = ARGV[at], ARGV[at + 1] \
                      if element == '' then replies[#replies + 1] = {redis.call('LLEN', key), redis.call('LRANGE', key, 0, -1)} \
                      else replies[#replies + 1] = redis.call('RPUSH', key, element) end end return replies";

/// Builds a list again under another name, and renames it back. Its pages stay with that name, which a split may put elsewhere.
const REBUILD: &str = "local list = redis.call('LRANGE', ARGV[1], 0, -1) if #list > 0 then redis.call('DEL', ARGV[1]) \
                       redis.call('RPUSH', ARGV[2], unpack(list)) redis.call('RENAME', ARGV[2], ARGV[1]) end";

/// The shards of a run's bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shards {
    /// Their number stays.
    Fixed,
    /// They split while the faults last.
    Auto,
}

type Reply = Result<Vec<String>, String>;

/// The clients of one run.
struct Clients {
    seed: u64,
    shards: Shards,
    /// Gives out times and elements.
    counter: AtomicU64,
    /// Each transaction, with the simulated millisecond of its end.
    history: Mutex<Vec<(Transaction, u64)>>,
    /// The first reply that no fault excuses, and its time.
    broken: Mutex<Option<(u64, String)>>,
    freight: Freight,
}

/// One client.
struct Client {
    all: Arc<Clients>,
    guest: GuestClient,
    redis: Redis,
    watcher: Watcher,
}

/// Runs one seed, perhaps with a planted bug. The same arguments give the same report.
#[must_use]
pub fn run(seed: u64, options: &Options, shards: Shards, bug: Option<Bug>) -> Report {
    // A split takes seconds, and waits while a replica is away.
    let storm_ms = if shards == Shards::Auto { 2 * options.storm_ms } else { options.storm_ms };
    let founders = options.founders(seed);
    let plan = options.plan.clone().unwrap_or_else(|| Plan::draw_strong(seed, founders, storm_ms));
    let _planted = bug.or(options.mutant).map(Bug::plant);
    let clients = Arc::new(Clients {
        seed,
        shards,
        counter: AtomicU64::new(0),
        history: Mutex::default(),
        broken: Mutex::default(),
        freight: Freight::default(),
    });
    let world =
        World::new(seed, Size { founders, hosts: plan.hosts(founders) }, Some(Arc::clone(&clients) as _));
    run_world(world, plan, |world, plan| {
        let healed = course(world, plan, storm_ms);
        // A wrong answer tells more than a cluster that does not heal.
        clients.apply_rules(world.ledger.majority_lost_ms().unwrap_or(u64::MAX)).and(healed)
    })
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(
    seeds: Range<u64>,
    threads: usize,
    options: &Options,
    shards: Shards,
    each: impl FnMut(Report) + Send,
) {
    run_each(seeds, threads, |seed| run(seed, options, shards, None), each);
}

impl Clients {
    fn next(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    fn has_size_limit(&self) -> bool {
        self.shards == Shards::Auto && self.seed % 7 == 3
    }

    /// Under a size limit, the lists of a whole run must stay small beside the freight.
    fn element(&self, number: u64) -> String {
        let digits = if self.has_size_limit() { 0 } else { ELEMENT_DIGITS };
        format!("{number:0digits$}")
    }

    fn command(&self, step: &Step) -> Vec<String> {
        match step {
            Step::Append(key, number) => words(&["RPUSH", key, &self.element(*number)]),
            Step::Read(key, _) => words(&["LRANGE", key, "0", "-1"]),
        }
    }

    fn script(&self, steps: &[Step]) -> Vec<String> {
        let mut all = words(&["EVAL", SCRIPT, "0"]);
        for step in steps {
            all.extend(match step {
                Step::Append(key, number) => [key.clone(), self.element(*number)],
                Step::Read(key, _) => [key.clone(), String::new()],
            });
        }
        all
    }

    /// The lists of all transactions so far.
    fn keys(&self) -> BTreeSet<String> {
        let key_of = |step: &Step| match step {
            Step::Append(key, _) | Step::Read(key, _) => key.clone(),
        };
        self.history.lock().iter().flat_map(|(transaction, _)| &transaction.steps).map(key_of).collect()
    }

    /// After the loss of a majority, the replies prove nothing.
    fn apply_rules(&self, until_ms: u64) -> Result<(), Violation> {
        if let Some((_, reply)) = self.broken.lock().take().filter(|(at_ms, _)| *at_ms < until_ms) {
            return Err(Violation::new("no_broken_answer", reply));
        }
        let mut history = Vec::new();
        for (mut transaction, end_ms) in self.history.lock().iter().cloned() {
            if end_ms >= until_ms || !matches!(transaction.end, End::Done(_)) {
                transaction.steps.retain(|step| matches!(step, Step::Append(..)));
            }
            history.push(if end_ms < until_ms {
                transaction
            } else {
                Transaction { end: End::Unknown, ..transaction }
            });
        }
        cycles::check(&history)
    }
}

impl Client {
    fn new(all: Arc<Clients>, guest: GuestClient) -> Self {
        let redis = Redis::new(guest.node.clone(), guest.name.clone(), Arc::clone(&guest.workload));
        Self { all, guest, redis, watcher: Watcher::default() }
    }

    async fn act(&mut self) {
        if self.all.shards == Shards::Auto {
            self.provoke_split().await;
            if self.all.seed.is_multiple_of(6) || self.all.has_size_limit() {
                self.count_and_watch().await;
            }
        }
        if self.all.has_size_limit() {
            let result = match self.guest.rng.u8(..100) {
                0 => self.take_snapshot().await,
                1..3 => self.rename_freight().await,
                _ => Ok(()),
            };
            self.note_broken(result);
        }
        match self.guest.rng.u8(..10) {
            0..4 => {
                let steps = self.draw_steps(2..5);
                self.multi(steps).await;
            }
            4 => self.watch().await,
            5 | 6 => {
                let pipeline = vec![self.draw_steps(2..5)];
                self.pipeline(pipeline).await;
            }
            7 => {
                let pipeline = vec![self.draw_steps(1..2), self.draw_steps(2..4), self.draw_steps(1..2)];
                self.pipeline(pipeline).await;
            }
            _ => {
                let pipeline = vec![self.draw_steps(1..2)];
                self.pipeline(pipeline).await;
            }
        }
    }

    async fn provoke_split(&mut self) {
        let node = &self.guest.node;
        if !node.layout().splits_by_load(BUCKET) {
            // The next client tries again.
            let _ = Internals::of(node).set_shard_bytes(BUCKET, Some(limits::SHARD_BYTES_MIN), None).await;
        }
        if self.guest.rng.u8(..8) == 0 {
            let (key, other) = (self.draw_key(), format!("other-{}", self.all.next()));
            if self
                .ask(&[words(&["EVAL", REBUILD, "0", &key, &other])])
                .await
                .first()
                .is_some_and(Result::is_ok)
            {
                self.guest.journal.count("lists rebuilt", 1);
            }
        }
    }

    async fn count_and_watch(&mut self) {
        let counter = format!("{}{}", watcher::PREFIX, self.guest.rng.u64(..LISTS));
        self.ask(&[words(&["INCR", &counter])]).await;
        let result = self.watcher.read(&mut self.guest).await;
        self.note_broken(result);
    }

    fn note_broken(&self, result: Result<(), String>) {
        if let Err(story) = result {
            self.all.broken.lock().get_or_insert((self.guest.journal.now_ms(), story));
        }
    }

    fn draw_key(&mut self) -> String {
        format!("list-{}", self.guest.journal.now_ms() / PERIOD_MS + self.guest.rng.u64(..LISTS))
    }

    fn draw_steps(&mut self, count: Range<usize>) -> Vec<Step> {
        let count = self.guest.rng.usize(count);
        let draw = |_| {
            if self.guest.rng.bool() {
                Step::Append(self.draw_key(), self.all.next())
            } else {
                Step::Read(self.draw_key(), Vec::new())
            }
        };
        (0..count).map(draw).collect()
    }

    /// Returns whether the transaction is done.
    async fn multi(&mut self, steps: Vec<Step>) -> bool {
        self.exec(self.all.next(), None, steps).await
    }

    /// Reads a list, and appends to another one unless the first has changed. That read is then a part of the transaction.
    async fn watch(&mut self) {
        let start = self.all.next();
        let key = self.draw_key();
        let replies = self.ask(&[words(&["WATCH", &key]), words(&["LRANGE", &key, "0", "-1"])]).await;
        let [Ok(_), Ok(list)] = &replies[..] else {
            self.ask(&[words(&["UNWATCH"])]).await;
            return;
        };
        let read = Step::Read(key, list.iter().filter_map(|element| element.parse().ok()).collect());
        let append = Step::Append(self.draw_key(), self.all.next());
        if self.exec(start, Some(read), vec![append]).await {
            self.guest.journal.count("watched transactions", 1);
        }
    }

    async fn exec(&mut self, start: u64, watched: Option<Step>, steps: Vec<Step>) -> bool {
        let mut commands = vec![words(&["MULTI"])];
        for step in &steps {
            if let Step::Read(key, _) = step {
                commands.push(words(&["LLEN", key]));
            }
            commands.push(self.all.command(step));
        }
        commands.push(words(&["EXEC"]));
        let earlier = watched.iter().count();
        let index = self.begin(start, None, watched.into_iter().chain(steps).collect());
        let mut replies = self.ask(&commands).await;
        // A node that has stood still rejects `MULTI`, and closes the connection.
        let reply = replies.pop().filter(|_| replies.len() + 1 == commands.len() && replies[0].is_ok());
        match reply {
            Some(Ok(leaves)) if leaves.is_empty() && earlier > 0 => {
                self.end(index, earlier, Some(Err("EXECABORT".to_owned())))
            }
            reply => self.end(index, earlier, reply),
        }
    }

    /// Sends a plain command for each single step, and a script for several.
    async fn pipeline(&mut self, transactions: Vec<Vec<Step>>) {
        let mut commands = Vec::new();
        let mut begun = Vec::<(usize, bool)>::new();
        for steps in transactions {
            commands.push(if let [step] = &steps[..] {
                self.all.command(step)
            } else {
                self.all.script(&steps)
            });
            let lacks_length = matches!(steps[..], [Step::Read(..)]);
            begun.push((
                self.begin(self.all.next(), begun.last().map(|(index, _)| *index), steps),
                lacks_length,
            ));
        }
        let mut replies = self.ask(&commands).await.into_iter();
        for (index, lacks_length) in begun {
            let mut reply = replies.next();
            if let Some(Ok(leaves)) = reply.as_mut().filter(|_| lacks_length) {
                leaves.insert(0, leaves.len().to_string());
            }
            self.end(index, 0, reply);
        }
    }

    async fn ask(&mut self, commands: &[Vec<String>]) -> Vec<Reply> {
        let commands: Vec<Vec<&str>> =
            commands.iter().map(|words| words.iter().map(String::as_str).collect()).collect();
        self.redis.ask_all(BUCKET, &commands).await
    }

    /// Notes a transaction before it is sent, because its host may die with it.
    fn begin(&self, start: u64, follows: Option<usize>, steps: Vec<Step>) -> usize {
        let mut history = self.all.history.lock();
        history.push((
            Transaction { client: self.guest.name.clone(), start, end: End::Unknown, follows, steps },
            0,
        ));
        history.len() - 1
    }

    /// Notes the reply to all steps but the `earlier` ones. Returns whether the transaction is done.
    fn end(&self, index: usize, earlier: usize, reply: Option<Reply>) -> bool {
        let journal = &self.guest.journal;
        let mut history = self.all.history.lock();
        let (transaction, end_ms) = &mut history[index];
        *end_ms = journal.now_ms();
        let is_valid = match &reply {
            None => true,
            Some(Ok(leaves)) => {
                transaction.end = End::Done(self.all.next());
                fill_reads(&mut transaction.steps[earlier..], leaves).is_some()
            }
            Some(Err(error)) if error.starts_with("UNKNOWN") => true,
            Some(Err(error)) => {
                transaction.end = End::Rejected;
                ["NOREPLICAS", "OVERLOADED", "EXECABORT"].iter().any(|code| error.starts_with(code))
            }
        };
        let failure = reply.as_ref().and_then(|reply| reply.as_ref().err());
        journal.note(format_args!("{transaction:?} {failure:?}"));
        if !is_valid {
            self.all
                .broken
                .lock()
                .get_or_insert((*end_ms, format!("{transaction:?} has the reply {reply:?}")));
        }
        let is_done = matches!(transaction.end, End::Done(_));
        journal.count(if is_done { "transactions done" } else { "transactions rejected or unknown" }, 1);
        is_done
    }
}

/// The reply has a length for each step, and the elements after that of a read. `None` if it does not.
fn fill_reads(steps: &mut [Step], leaves: &[String]) -> Option<()> {
    let mut numbers = leaves.iter().map(|leaf| leaf.parse::<u64>().ok());
    for step in steps {
        let length = numbers.next()??;
        if let Step::Read(_, list) = step {
            *list = (0..length).map(|_| numbers.next()?).collect::<Option<_>>()?;
        }
    }
    numbers.next().is_none().then_some(())
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

impl Guest for Clients {
    fn install(&self, builder: Builder) -> Builder {
        if self.seed % 2 == 1 { builder.shard_log_entries(SHORT_LOG) } else { builder }
    }

    fn policy(&self) -> BucketPolicy {
        let reads = if self.seed % 4 >= 2 { ReadMode::Lease } else { ReadMode::Quorum };
        let shards =
            if self.shards == Shards::Auto { 1 << (self.seed % 3 / 2) } else { 2 << (self.seed % 3) };
        let together = if self.seed % 5 == 2 { "*1|*2,*3" } else { "" };
        let together = together.parse().expect("the rules are valid");
        let policy = BucketPolicy::strong().with_shards(shards).with_reads(reads).with_together(together);
        if self.has_size_limit() { policy.with_size_limit(freight::size_limit()) } else { policy }
    }

    fn work(self: Arc<Self>, guest: GuestClient) -> BoxFuture<'static, ()> {
        let mut client = Client::new(self, guest);
        Box::pin(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(client.guest.rng.u64(REST_MS))).await;
                if !client.guest.workload.is_open() {
                    return;
                }
                client.act().await;
            }
        })
    }

    /// The clients end with the workload.
    fn close(&self) {}

    /// Appends to every list and reads it, so a lost write shows, and so does a key that stays locked.
    fn finish(self: Arc<Self>, guest: GuestClient) -> BoxFuture<'static, bool> {
        let steps = self
            .keys()
            .into_iter()
            .flat_map(|key| [Step::Append(key.clone(), self.next()), Step::Read(key, Vec::new())])
            .collect();
        let mut client = Client::new(self, guest);
        Box::pin(async move { client.multi(steps).await })
    }

    fn requests(&self) -> usize {
        self.history.lock().len()
    }

    /// The rules need the ledger of the run, so the run applies them.
    fn check(&self) -> Result<(), Violation> {
        Ok(())
    }
}

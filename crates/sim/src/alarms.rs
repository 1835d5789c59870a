//! Runs of alarms and outboxes: clients set alarms, send messages and empty their queue, while the bucket splits.
//!
//! The faults are those of a strong run. Rules: each alarm that was set takes effect once, and not before its time. Each message
//! that was committed enters its queue once, and no other does.

mod service;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use slipring_model::{BucketPolicy, Bug, limits};
use slipring_node::{Builder, CallOptions, Internals, Node};
use slipring_queue::limits::BATCH_MAX;
use slipring_queue::{self as queue, QUEUES, Queues};
use slipring_service::Service;

use crate::guest::{BUCKET, Guest, GuestClient};
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{Options, course, run_each, run_world};
use crate::violation::Violation;
use crate::world::{Size, World};
use service::{QUEUE, Reminders, Request, State};

const KEYS: u32 = 64;
/// Between two requests of one client, in milliseconds.
const REST_MS: Range<u64> = 1..60;
const DELAY_MS: Range<u64> = 0..2_000;
const LEASE_MS: u64 = 500;
/// The time after all faults in which alarms and messages must have taken effect. It exceeds the longest backoff of an outbox.
const CATCHING_UP_MS: u64 = 15_000;

/// The clients of one run.
#[derive(Default)]
struct Clients {
    next_number: AtomicU64,
    /// The numbers of the requests that a response has shown as committed.
    acknowledged: Mutex<BTreeSet<u64>>,
    /// The numbers in the messages that clients have received.
    received: Mutex<BTreeSet<u64>>,
    healed_ms: OnceLock<u64>,
    last: Mutex<Option<Outcome>>,
}

/// The state after all faults.
struct Outcome {
    states: Vec<State>,
    queue: queue::Stats,
}

/// Runs one seed. The same seed and options give the same report.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Report {
    // A split takes seconds, and waits while a replica is away.
    let storm_ms = 2 * options.storm_ms;
    let founders = options.founders(seed);
    let plan = options.plan.clone().unwrap_or_else(|| Plan::draw_strong(seed, founders, storm_ms));
    let _planted = options.mutant.map(Bug::plant);
    let clients = Arc::new(Clients::default());
    let size = Size { founders, hosts: plan.hosts(founders) };
    run_world(World::new(seed, size, Some(Arc::clone(&clients) as _)), plan, |world, plan| {
        course(world, plan, storm_ms)?;
        // After the loss of a majority, committed writes may be gone.
        if world.ledger.majority_lost_ms().is_some() {
            return Ok(());
        }
        let Some(outcome) = clients.last.lock().take() else { return Ok(()) };
        world
            .journal
            .count("alarms checked", outcome.states.iter().map(|state| state.armed.len() as u64).sum());
        world.journal.count("messages checked", outcome.queue.sent);
        clients.check_alarms(&outcome).and_then(|()| clients.check_messages(&outcome))
    })
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, options: &Options, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, options), each);
}

/// A message is repeated only if its leader dies between the delivery and its confirmation, so leaders die often here.
pub(crate) fn run_mutant(seed: u64, mutant: Option<Bug>) -> Report {
    let plan = include_str!("../plans/leaders_die_with_slow_disks.json");
    let plan = Some(serde_json::from_str(plan).expect("the plan is one of ours"));
    run(seed, &Options { mutant, plan, hosts: Some(3), ..Options::default() })
}

async fn ask(node: &Node, key: u32, request: Request) -> Option<State> {
    node.call(&Reminders, BUCKET, format!("key-{key}").into(), request, CallOptions::default()).await.ok()
}

async fn ask_queue(node: &Node, request: queue::Request) -> Option<queue::Response> {
    let bucket = node.own_bucket::<Queues>().await.ok()?;
    node.call(&QUEUES, bucket, QUEUE.into(), request, CallOptions::default()).await.ok()
}

impl Clients {
    async fn act(&self, client: &mut GuestClient) {
        let node = &client.node;
        if node.layout().shard_bytes(BUCKET) != Some(limits::SHARD_BYTES_MIN) {
            // The next client tries again.
            let _ = Internals::of(node).set_shard_bytes(BUCKET, Some(limits::SHARD_BYTES_MIN), None).await;
        }
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let request = match client.rng.u8(..3) {
            0 => Request::Arm { number, delay_ms: client.rng.u64(DELAY_MS) },
            1 => Request::Send { number },
            _ => {
                self.receive(node, false).await;
                return;
            }
        };
        let Some(state) = ask(node, client.rng.u32(..KEYS), request).await else { return };
        if state.sent.contains(&number) || state.armed.iter().any(|(armed, _)| *armed == number) {
            self.acknowledged.lock().insert(number);
        }
    }

    /// Receives and acknowledges one batch. Returns its size.
    async fn receive(&self, node: &Node, is_dead: bool) -> Option<usize> {
        let request = queue::Request::Receive { count: BATCH_MAX, lease_ms: LEASE_MS, is_dead };
        let queue::Response::Received { messages, .. } = ask_queue(node, request).await? else { return None };
        let count = messages.len();
        let mut receipts = Vec::new();
        for message in messages {
            let number = String::from_utf8_lossy(&message.body).parse().expect("a body is a number");
            self.received.lock().insert(number);
            receipts.push(message.receipt);
        }
        if count > 0 {
            ask_queue(node, queue::Request::Acknowledge { receipts, skips_stale: true }).await?;
        }
        Some(count)
    }

    async fn read_outcome(&self, node: &Node) -> Option<Outcome> {
        for is_dead in [false, true] {
            while self.receive(node, is_dead).await? > 0 {}
        }
        // The queue comes first, so that it has no message of a later state.
        let queue::Response::Stats(queue) = ask_queue(node, queue::Request::Stats).await? else {
            return None;
        };
        let states = join_all((0..KEYS).map(|key| ask(node, key, Request::Read))).await;
        Some(Outcome { states: states.into_iter().collect::<Option<_>>()?, queue })
    }

    fn check_alarms(&self, outcome: &Outcome) -> Result<(), Violation> {
        for State { armed, woken, .. } in &outcome.states {
            let is_met = |((number, at_ms), (woken, woken_ms)): (&(u64, u64), &(u64, u64))| {
                number == woken && at_ms <= woken_ms
            };
            if armed.len() != woken.len() || !armed.iter().zip(woken).all(is_met) {
                let story = format!("a key has set the alarms {armed:?}, and has woken for {woken:?}");
                return Err(Violation::new("alarms", story));
            }
        }
        Ok(())
    }

    fn check_messages(&self, outcome: &Outcome) -> Result<(), Violation> {
        let committed: BTreeSet<u64> = outcome.states.iter().flat_map(|state| &state.sent).copied().collect();
        let story = if let Some(number) = self.acknowledged.lock().difference(&committed).next() {
            format!("the request {number} was acknowledged, and has had no effect")
        } else if let Some(number) = self.received.lock().symmetric_difference(&committed).next() {
            format!("the message {number} was committed or received, but not both")
        } else if outcome.queue.sent != committed.len() as u64 {
            format!("{} messages were committed, and {} have arrived", committed.len(), outcome.queue.sent)
        } else {
            return Ok(());
        };
        Err(Violation::new("outbox", story))
    }
}

impl Guest for Clients {
    fn install(&self, builder: Builder) -> Builder {
        builder.service(&Reminders).service(&QUEUES)
    }

    fn policy(&self) -> BucketPolicy {
        BucketPolicy::strong().with_service(Reminders::NAME)
    }

    fn work(self: Arc<Self>, mut client: GuestClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(client.rng.u64(REST_MS))).await;
                if !client.workload.is_open() {
                    return;
                }
                self.act(&mut client).await;
            }
        })
    }

    /// The clients end with the workload.
    fn close(&self) {}

    /// Waits until the rules hold, or the time for that is over.
    fn finish(self: Arc<Self>, client: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            let healed_ms = *self.healed_ms.get_or_init(|| client.journal.now_ms());
            let Some(outcome) = self.read_outcome(&client.node).await else { return false };
            let is_complete = self.check_alarms(&outcome).is_ok() && self.check_messages(&outcome).is_ok();
            *self.last.lock() = Some(outcome);
            is_complete || client.journal.now_ms() >= healed_ms + CATCHING_UP_MS
        })
    }

    fn requests(&self) -> usize {
        self.next_number.load(Ordering::Relaxed) as usize
    }

    /// [`run`] applies the rules, because it knows whether a majority was lost.
    fn check(&self) -> Result<(), Violation> {
        Ok(())
    }
}

//! Runs with a single Redis client, which must never be surprised: under the faults of a minority, a bucket with majority quorums
//! gives it the replies of one Redis server.
//!
//! The client moves from host to host, and sends one command or pipeline at a time. `script` chooses its commands, `model` is the
//! Redis server, and `check` compares the replies. None of them knows the rules for concurrent writes, or uses the oracle.

mod check;
mod model;
mod script;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_model::BucketPolicy;
pub use slipring_model::Bug;
use slipring_node::Builder;
use tokio::time::sleep;

use crate::check::no_late_write::REQUEST_TIMEOUT_MS;
use crate::collections::console::{Console, Log};
use crate::guest::{Guest, GuestClient, GuestFactory};
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{Options, run_each, run_with};
use crate::violation::Violation;
pub use check::LATE_MERGE;
use script::Script;

/// How long the client and the faults are active, in milliseconds. The client spends much of it in timeouts.
const STORM_MS: u64 = 16_000;
/// How long the client waits for a reply before it gives up and moves on, in milliseconds.
const PATIENCE_MS: u64 = REQUEST_TIMEOUT_MS + 500;
/// The commands in one pipeline of last reads.
const LAST_READS_AT_ONCE: usize = 120;

/// Runs one seed. The same seed, options and bug give the same report.
#[must_use]
pub fn run(seed: u64, options: &Options, bug: Option<Bug>) -> Report {
    let plan =
        options.plan.clone().unwrap_or_else(|| Plan::draw_minority(seed, options.founders(seed), STORM_MS));
    // With a wrong clock, the model could not say when a key expires.
    let has_short_ttls = plan.skew_ms(STORM_MS) == 0;
    let guests: GuestFactory = Arc::new(move || {
        let script = Mutex::new(Script::new(seed, has_short_ttls));
        Arc::new(Client { script, turn: Mutex::default(), log: Log::default() })
    });
    let options = Options { storm_ms: STORM_MS, plan: Some(plan), ..options.clone() };
    let _planted = bug.map(Bug::plant);
    run_with(seed, &options, Some(&guests))
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(
    seeds: Range<u64>,
    threads: usize,
    options: &Options,
    bug: Option<Bug>,
    each: impl FnMut(Report) + Send,
) {
    run_each(seeds, threads, |seed| run(seed, options, bug), each);
}

/// The client. It has connections on every host, and uses one at a time.
struct Client {
    script: Mutex<Script>,
    /// The time at which the client gives up on the connection that it is using.
    turn: Mutex<Option<u64>>,
    log: Log,
}

/// The right of a connection to send the next commands. It also ends if the host dies.
struct Turn<'c> {
    client: &'c Client,
    until_ms: u64,
}

impl Client {
    fn take_turn(&self, now_ms: u64) -> Option<Turn<'_>> {
        let mut turn = self.turn.lock();
        if turn.is_some_and(|until_ms| now_ms < until_ms) {
            return None;
        }
        let until_ms = now_ms + PATIENCE_MS;
        *turn = Some(until_ms);
        Some(Turn { client: self, until_ms })
    }
}

impl Turn<'_> {
    fn is_current(&self) -> bool {
        *self.client.turn.lock() == Some(self.until_ms)
    }

    /// Sends commands as one pipeline. Returns whether each has a result.
    async fn send(self, console: &mut Console, commands: &[String]) -> bool {
        let commands: Vec<Vec<&str>> = commands.iter().map(|command| command.split(' ').collect()).collect();
        let first = self.client.log.lock().len();
        console.ask_all(&commands).await;
        let mut log = self.client.log.lock();
        let mut has_results = true;
        for exchange in log.iter_mut().skip(first).take(commands.len()) {
            // The client has given up and sent other commands, so it never reads these replies.
            if !self.is_current() {
                exchange.answer = None;
            }
            has_results &= matches!(check::outcome(exchange), check::Outcome::Done { .. });
        }
        has_results
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if self.is_current() {
            *self.client.turn.lock() = None;
        }
    }
}

impl Guest for Client {
    fn install(&self, builder: Builder) -> Builder {
        builder
    }

    fn policy(&self) -> BucketPolicy {
        // Several hosts lose their power, one after another.
        BucketPolicy::durable()
    }

    fn work(self: Arc<Self>, mut guest: GuestClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut console = Console::new(&guest, &self.log, false);
            while guest.workload.is_open() {
                if let Some(turn) = self.take_turn(console.now_ms()) {
                    let commands = self.script.lock().next_commands(console.now_ms(), &self.log.lock());
                    turn.send(&mut console, &commands).await;
                }
                sleep(Duration::from_millis(guest.rng.u64(2..20))).await;
            }
        })
    }

    /// The client ends with the workload.
    fn close(&self) {}

    fn finish(self: Arc<Self>, guest: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            let mut console = Console::new(&guest, &self.log, true);
            let reads = self.script.lock().last_reads();
            for commands in reads.chunks(LAST_READS_AT_ONCE) {
                let Some(turn) = self.take_turn(console.now_ms()) else { return false };
                if !turn.send(&mut console, commands).await {
                    return false;
                }
            }
            true
        })
    }

    fn requests(&self) -> usize {
        self.log.lock().len()
    }

    fn check(&self) -> Result<(), Violation> {
        check::check(&self.log.lock())
    }
}

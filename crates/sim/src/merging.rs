//! Runs that the oracle judges. Even seeds have a quorum bucket in one cluster, and odd seeds a global bucket in three regions.

mod client;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_model::BucketPolicy;
pub use slipring_model::Bug;
use slipring_node::Builder;
use slipring_oracle::bounds;

use crate::collections::console::{Exchange, Log};
use crate::federation::global;
use crate::guest::{Guest, GuestClient, GuestFactory};
use crate::report::Report;
use crate::run::{Options, run_each, run_with};
use crate::violation::Violation;
use client::{Client, Events};

/// How long clients and faults are active, in milliseconds.
const STORM_MS: u64 = 6_000;

/// Runs one seed. The same seed and bug give the same report.
#[must_use]
pub fn run(seed: u64, bug: Option<Bug>) -> Report {
    let _planted = bug.map(Bug::plant);
    let is_global = seed % 2 == 1;
    let only_counts = seed % 8 == 5;
    let guests: GuestFactory =
        Arc::new(move || Arc::new(Clients { is_global, only_counts, ..Clients::default() }));
    if is_global {
        global::run_guest(seed, &guests(), STORM_MS)
    } else {
        run_with(seed, &Options { storm_ms: STORM_MS, ..Options::default() }, Some(&guests))
    }
}

/// Runs a global bucket with a mutant. Concurrent writes of one member are rare within a cluster.
pub(crate) fn run_mutant(seed: u64, mutant: Option<Bug>) -> Report {
    Report { seed, ..run(2 * seed + 1, mutant) }
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, None), each);
}

#[derive(Default)]
struct Clients {
    is_global: bool,
    only_counts: bool,
    is_closed: AtomicBool,
    log: Log,
    events: Mutex<Events>,
}

impl Clients {
    fn connect(&self, guest: &GuestClient, is_last: bool) -> Option<Client<'_>> {
        let bucket = if self.is_global { global::bucket_of(&guest.node)? } else { crate::guest::BUCKET };
        Some(Client::new(guest, bucket, &self.log, &self.events, is_last))
    }
}

impl Guest for Clients {
    fn install(&self, builder: Builder) -> Builder {
        builder
    }

    fn policy(&self) -> BucketPolicy {
        // The simulator also cuts the power of all hosts at the same time.
        BucketPolicy::durable()
    }

    fn work(self: Arc<Self>, mut guest: GuestClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Some(mut client) = self.connect(&guest, false) else { return };
            while !self.is_closed.load(Relaxed) && (self.is_global || guest.workload.is_open()) {
                match self.only_counts {
                    true => client.count_or_reset(&mut guest.rng).await,
                    false => client.step(&mut guest.rng).await,
                };
            }
        })
    }

    fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    fn finish(self: Arc<Self>, guest: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            let Some(mut client) = self.connect(&guest, true) else { return false };
            client.read_all().await.is_some()
        })
    }

    fn requests(&self) -> usize {
        self.log.lock().len()
    }

    fn check(&self) -> Result<(), Violation> {
        let log = self.log.lock();
        log.iter().try_for_each(Exchange::check_error)?;
        for (key, events) in self.events.lock().iter() {
            bounds::check(&Vec::from_iter(events.values().cloned())).map_err(|problem| {
                let commands = events.keys().filter_map(|index| log.get(*index));
                let commands: String = commands.map(|exchange| format!("\n  {exchange}")).collect();
                Violation::new("oracle", format!("in {}, {problem}{commands}", key.name))
            })?;
        }
        Ok(())
    }
}

//! Runs on audit logs: clients on every host append, and ask for checkpoints and proofs, under the faults of strong runs.
//!
//! If the operator gives up a majority, entries may be lost. The logs must then sign under a new origin.

mod clients;
mod rules;

use std::ops::Range;
use std::sync::Arc;

use slipring_model::Bug;

use crate::plan::Plan;
use crate::report::Report;
use crate::run::{Options, course, protect, run_each, run_world};
use crate::world::{Size, World};
use clients::Clients;

/// Runs one seed. The same seed and options give the same report.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Report {
    let founders = options.founders(seed);
    let plan = options.plan.clone().unwrap_or_else(|| Plan::draw_strong(seed, founders, options.storm_ms));
    let _planted = options.mutant.map(Bug::plant);
    let (clients, size) = (Arc::new(Clients::default()), Size { founders, hosts: plan.hosts(founders) });
    run_world(World::new(seed, size, Some(Arc::clone(&clients) as _)), plan, |world, plan| {
        // Only a cluster with an authority signs.
        protect(world);
        let healed = course(world, plan, options.storm_ms);
        let (seen, may_lose) = (clients.seen.lock(), world.ledger.majority_lost_ms().is_some());
        seen.counts().into_iter().for_each(|(name, count)| world.journal.count(name, count));
        // A wrong answer tells more than a cluster that does not heal.
        seen.check_signed().and(healed).and_then(|()| seen.check_last(may_lose))
    })
}

pub(crate) fn run_mutant(seed: u64, mutant: Option<Bug>) -> Report {
    run(seed, &Options { mutant, ..Options::default() })
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, options: &Options, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, options), each);
}

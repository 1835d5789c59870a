//! Strong runs: clients on every host use a strong bucket with 1, 2 or 4 shards.
//!
//! They work on single keys as in other runs, move money between `accounts`, take `leases`, provoke `aborts`, and
//! are `watchers` of all changes. The rules
//! about the replicas are in `check::shards` and `run::shards`, because they also apply to a guest on a strong bucket.
//!
//! If the operator gives up a majority, writes may be lost. The answers before that still must keep every promise, and the
//! bucket must serve again.

mod aborts;
mod accounts;
mod clients;
pub mod degraded;
#[cfg(test)]
mod entry_times;
pub mod growth;
#[cfg(test)]
mod latency;
mod leases;
#[cfg(test)]
mod lost_entries;
#[cfg(test)]
mod ticks;
mod watchers;
pub mod wrong_clocks;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{Bug, Position};

use crate::check::{self, Terms, linearizable, no_broken_answer};
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{Options, course, operations_before, run_each, run_world};
use crate::violation::Violation;
use crate::workload::STRONG;
use crate::world::{Size, World};
use clients::Clients;

/// The bandwidth between the hosts of every sixteenth seed, until all faults end.
const NARROW_MBIT: u64 = 2;

/// Runs one seed on a strong bucket. The same seed and options give the same report.
#[must_use]
pub fn run_strong(seed: u64, options: &Options) -> Report {
    let founders = options.founders(seed);
    let plan = options.plan.clone().unwrap_or_else(|| Plan::draw_strong(seed, founders, options.storm_ms));
    let _planted = options.mutant.map(Bug::plant);
    let clients = Arc::new(Clients::new(seed));
    let size = Size { founders, hosts: plan.hosts(founders) };
    let mut world = World::new(seed, size, Some(Arc::clone(&clients) as _));
    if options.has_files.unwrap_or(seed % 16 == 15) {
        world.hosts.iter_mut().for_each(|host| host.disks.use_files());
        world.journal.count("runs on the real disk engine", 1);
    }
    if seed % 16 == 14 {
        world.network.narrow(NARROW_MBIT);
    }
    run_world(world, plan, |world, plan| {
        let healed = course(world, plan, options.storm_ms);
        // A wrong answer tells more than a cluster that does not heal.
        apply_rules(world, &clients, plan, options.storm_ms).and(healed)
    })
}

/// Runs many seeds on a strong bucket, on this many threads. Calls `each` with every report, in no order.
pub fn run_all_strong(seeds: Range<u64>, threads: usize, options: &Options, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run_strong(seed, options), each);
}

/// Applies the rules about answers.
fn apply_rules(world: &World, clients: &Clients, plan: &Plan, storm_ms: u64) -> Result<(), Violation> {
    let operations = world.workload.history.operations();
    no_broken_answer::check(&operations)?;
    let until_ms = world.ledger.majority_lost_ms().unwrap_or(u64::MAX);
    let operations = operations_before(&operations, until_ms);
    let terms = world.ledger.terms_before_loss(&world.ledger.terms(plan, storm_ms));
    // Expiry waits for as long as too few right clocks outvote one that has jumped, in either direction.
    let terms = Terms { jump_back_ms: world.journal.now_ms(), ..terms };
    // These rules decide every history, also one that is too long for the search.
    check::check(&operations, &terms)?;
    let pipelines = world.workload.ordered_pipelines.lock();
    let decided = linearizable::check_bucket(&operations, &pipelines, STRONG, &terms)?;
    world.journal.count("keys linearizable", decided.keys);
    world.journal.count("keys undecided", decided.undecided);
    clients.accounts.check(until_ms)?;
    clients.aborts.check(until_ms)?;
    clients.leases.check_not_early(until_ms, terms.skew_ms + terms.reading_error_ms)?;
    clients.watchers.check(&operations, until_ms)
}

/// Keys with this beginning that are in a shard.
fn keys_in(shard: u8, shards: u8, beginning: &'static str) -> impl Iterator<Item = Bytes> {
    let keys = (0_u32..).map(move |number| Bytes::from(format!("{beginning}-{number}")));
    keys.filter(move |key| Position::of(key).shard(shards) == shard)
}

fn key_in(shard: u8, shards: u8, beginning: &'static str) -> Bytes {
    keys_in(shard, shards, beginning).next().expect("each shard has keys")
}

#[cfg(test)]
mod tests {
    use slipring_model::Bug;

    use super::*;

    #[test]
    fn pipelines_keep_their_order_and_bugs_in_it_are_caught() {
        let plan = serde_json::from_str(r#"{"faults": [[0, "Pipeline"]]}"#).unwrap();
        let options = Options { plan: Some(plan), storm_ms: 1_500, ..Options::default() };
        let report = run_strong(1, &options);
        assert_eq!(report.verdict, Ok(()));
        assert!(report.counts.contains_key("ordered pipelines"), "{report}");
        assert_eq!(report.counts.get("keys undecided"), None);
        for bug in [Bug("ReadOvertakesWrite"), Bug("WriteOvertakesRead")] {
            let planted = bug.plant();
            let verdict = run_strong(1, &options).verdict;
            drop(planted);
            assert_eq!(verdict.map_err(|violation| violation.checker), Err("linearizable"), "{bug:?}");
        }
    }
}

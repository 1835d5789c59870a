//! One run of a seed: the way in, and the course of the run.
//!
//! `run_phases` lists the phases in their order. Each phase is a file of functions over the world.

mod build;
mod check;
pub(crate) mod converge;
mod copies;
pub(crate) mod guest;
pub(crate) mod heal;
mod leaderless;
mod membership;
mod probe;
mod shards;
mod storm;
mod trust;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use slipring_model::Bug;

use crate::guest::{Guest, GuestFactory};
use crate::history::{Operation, Outcome};
use crate::plan::Plan;
use crate::report::Report;
use crate::supervisor::TWO_HISTORIES;
use crate::violation::Violation;
use crate::world::{Size, World};

pub(crate) use build::form_cluster;
pub(crate) use check::operations_before;
pub(crate) use copies::records;
pub(crate) use probe::probe;
pub(crate) use shards::converge as converge_shards;
pub(crate) use storm::inject_faults;
pub(crate) use trust::protect;

/// How long after the last fault the cluster may take to serve again, and replicas to become equal, in simulated
/// milliseconds.
const HEALING_MS: u64 = 20_000;
/// How long one task of the run itself may take, in simulated milliseconds.
const TASK_MS: u64 = 10_000;

/// How to run.
#[derive(Clone, Debug)]
pub struct Options {
    /// How many hosts; 3, and 5 for every fifth seed, when absent.
    pub hosts: Option<usize>,
    /// How long clients and faults are at work, in simulated milliseconds.
    pub storm_ms: u64,
    /// The faults; drawn from the seed when absent.
    pub plan: Option<Plan>,
    /// A mistake to plant in the nodes, to see it caught.
    pub mutant: Option<Bug>,
    /// Whether the real disk engine keeps the cells, in temporary files. When absent, every sixteenth seed without a guest does so.
    /// The run is the same either way, unless that engine has a bug.
    pub has_files: Option<bool>,
}

impl Default for Options {
    fn default() -> Self {
        Self { hosts: None, storm_ms: 8_000, plan: None, mutant: None, has_files: None }
    }
}

impl Options {
    /// How many hosts form the cluster of a seed.
    pub(crate) fn founders(&self, seed: u64) -> usize {
        self.hosts.unwrap_or(if seed % 5 == 4 { 5 } else { 3 })
    }
}

/// The course of a run, from the first process to the last check.
pub(crate) fn course(world: &mut World, plan: &Plan, storm_ms: u64) -> Result<(), Violation> {
    match run_phases(world, plan, storm_ms) {
        Err(ended) if ended.checker == TWO_HISTORIES => {
            world.journal.note(format_args!("{}, and refuses the recovery", ended.story));
            world.journal.count("recoveries refused after a majority returned", 1);
            Ok(())
        }
        verdict => verdict,
    }
}

fn run_phases(world: &mut World, plan: &Plan, storm_ms: u64) -> Result<(), Violation> {
    if plan.is_protected() {
        trust::protect(world);
    }
    build::form_cluster(world)?;
    storm::run(world, plan, storm_ms)?;
    heal::end_faults(world);
    leaderless::serve(world)?;
    heal::settle(world)?;
    let terms = world.ledger.terms(plan, storm_ms);
    if let Some(guest) = world.guest.clone() {
        return finish_guest(world, &guest);
    }
    converge::serve(world)?;
    converge::remove_leftovers(world)?;
    let convergence = converge::agree(world).and_then(|()| converge::expire(world, &terms));
    let convergence = convergence.and_then(|()| converge::purge(world));
    check::count_repairs(world);
    check::read_everything(world)?;
    check::apply_rules(world, &terms)?;
    // A lost write tells more than replicas that differ, so the rules about histories come first.
    convergence?;
    membership::see_each_other(world)?;
    if plan.is_protected() { trust::check(world) } else { membership::see_death(world) }
}

/// The last phases of a run with a guest, which has rules of its own.
fn finish_guest(world: &mut World, guest: &Arc<dyn Guest>) -> Result<(), Violation> {
    guest::send_last_requests(world, guest)?;
    if world.shard_count().is_some() {
        shards::converge(world)?;
    } else {
        converge::remove_leftovers(world)?;
        converge::agree(world)?;
        converge::purge(world)?;
    }
    crate::check::check_layouts(&world.observations)?;
    guest.check()
}

/// Runs one seed. The same seed and options give the same report.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Report {
    run_with(seed, options, None)
}

/// Runs one seed with a guest's service and clients instead of the built-in ones.
pub(crate) fn run_with(seed: u64, options: &Options, guest: Option<&GuestFactory>) -> Report {
    let founders = options.founders(seed);
    let plan = options.plan.clone().unwrap_or_else(|| match guest {
        Some(_) => Plan::draw(seed, founders, options.storm_ms),
        None => Plan::draw_all(seed, founders, options.storm_ms),
    });
    let _planted = options.mutant.map(Bug::plant);
    // In a protected cluster, one more host tries tokens at the end.
    let size = Size { founders, hosts: plan.hosts(founders) + usize::from(plan.is_protected()) };
    let mut world = World::new(seed, size, guest.map(|guest| guest()));
    if options.has_files.unwrap_or(guest.is_none() && seed % 16 == 15) {
        world.hosts.iter_mut().for_each(|host| host.disks.use_files());
        world.journal.count("runs on the real disk engine", 1);
    }
    run_world(world, plan, |world, plan| course(world, plan, options.storm_ms))
}

/// Takes a world through its course and reports. A panic is a broken promise.
pub(crate) fn run_world(
    mut world: World,
    plan: Plan,
    course: impl FnOnce(&mut World, &Plan) -> Result<(), Violation>,
) -> Report {
    let (seed, hosts, began) = (world.seed, world.founders, Instant::now());
    let ended = catch_unwind(AssertUnwindSafe(|| course(&mut world, &plan)));
    let verdict = ended.unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        Err(Violation::new("no_panic", format!("a node or the simulator panicked: {message}")))
    });
    let operations = world.workload.history.operations();
    let guest_requests = world.guest.as_ref().map_or(0, |guest| guest.requests());
    for operation in &operations {
        world.journal.count(outcome_name(operation), 1);
    }
    let rested_ms = world.rested_ms;
    let simulated_ms = world.journal.now_ms() - rested_ms;
    let record = world.journal.close();
    drop(world);
    Report {
        seed,
        hosts,
        plan,
        trace: record.lines,
        fingerprint: record.fingerprint,
        counts: record.counts,
        operations: operations.len() + guest_requests,
        simulated_ms,
        rested_ms,
        took: began.elapsed(),
        verdict,
    }
}

fn outcome_name(operation: &Operation) -> &'static str {
    match &operation.end {
        None => "operations never answered",
        Some((_, Outcome::Unknown(_))) => "outcomes unknown",
        Some((_, Outcome::Refused(_))) => "refusals",
        Some(_) => "operations answered",
    }
}

/// The first failing run of these seeds.
#[must_use]
pub fn find_failure(seeds: Range<u64>, options: &Options) -> Option<Report> {
    find_failure_with(seeds, options, None)
}

/// The first failing run of these seeds, with other clients if there are guests.
pub(crate) fn find_failure_with(
    mut seeds: Range<u64>,
    options: &Options,
    guests: Option<&GuestFactory>,
) -> Option<Report> {
    let run = |seed| run_with(seed, options, guests);
    seeds.find_map(|seed| Some(run(seed)).filter(|report| report.verdict.is_err()))
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, options: &Options, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, options), each);
}

/// Calls `run` for many seeds on this many threads, and `each` with every report.
pub(crate) fn run_each(
    seeds: Range<u64>,
    threads: usize,
    run: impl Fn(u64) -> Report + Sync,
    each: impl FnMut(Report) + Send,
) {
    let (seeds, each) = (Mutex::new(seeds), Mutex::new(each));
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let Some(seed) = seeds.lock().next() else { return };
                    let report = run(seed);
                    (*each.lock())(report);
                }
            });
        }
    });
}

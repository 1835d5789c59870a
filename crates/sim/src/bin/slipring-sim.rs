//! Runs simulated clusters from the command line; `cargo xtask sim` is the way to it.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};
use slipring_model::Bug;
use slipring_sim::internals::one_client::{self, LATE_MERGE};
use slipring_sim::internals::transactions::Shards;
use slipring_sim::internals::{
    HUNTS, Options, Plan, Report, run, run_all, run_all_strong, run_strong, shrink,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs that shrinking a failure may take.
const SHRINK_TRIES: usize = 60;
/// The lines around the figures in a Markdown file.
const BEGIN: &str = "<!-- figures begin -->";
const END: &str = "<!-- figures end -->";

/// Runs simulated clusters under faults and checks every promise.
#[derive(Parser)]
#[command(name = "cargo xtask sim")]
struct Cli {
    /// Replay one seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run this many seeds.
    #[arg(long, default_value_t = 300)]
    seeds: u64,
    /// Start with this seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Let the clients use a strong bucket. These runs have plans of their own.
    #[arg(long)]
    strong: bool,
    /// Let Redis clients use collections and scripts: lists and streams with --strong, and otherwise those that merge.
    #[arg(long, conflicts_with_all = ["federation", "figures"])]
    collections: bool,
    /// Run several clusters that compete for unique names. These runs draw their faults as they go.
    #[arg(long, conflicts_with_all = ["strong", "plan", "hosts", "mutant", "figures"])]
    federation: bool,
    /// Run a cluster with blobs. These runs draw their faults as they go.
    #[arg(long, conflicts_with_all = ["federation", "global", "collections", "strong", "plan", "hosts", "figures"])]
    blobs: bool,
    /// Run several clusters that share a global bucket. These runs draw their faults as they go.
    #[arg(long, conflicts_with_all = ["federation", "collections", "strong", "plan", "hosts", "figures"])]
    global: bool,
    /// Let the oracle judge concurrent writes: in a quorum bucket for even seeds, and in a global bucket for odd seeds.
    #[arg(long, conflicts_with_all = ["federation", "global", "blobs", "logs", "collections", "strong", "plan", "hosts", "mutant", "figures"])]
    merging: bool,
    /// Check progress and leader stability of a strong bucket under one lasting fault, such as slow syncs or a restored disk.
    #[arg(long, conflicts_with_all = ["federation", "global", "blobs", "logs", "merging", "collections", "strong", "plan", "hosts", "mutant", "figures"])]
    degraded: bool,
    /// Check leases and watched keys of a strong bucket while clocks are wrong, and nodes leave and return.
    #[arg(long, conflicts_with_all = ["degraded", "federation", "global", "blobs", "logs", "merging", "collections", "strong", "plan", "hosts", "mutant", "figures"])]
    clocks: bool,
    /// Let the oracle judge a sloppy bucket, whose replicas and stand-ins are away in turns while the purge runs.
    #[arg(long, conflicts_with_all = ["clocks", "degraded", "federation", "global", "blobs", "logs", "merging", "collections", "strong", "plan", "hosts", "mutant", "figures"])]
    sloppy: bool,
    /// Plant a purge that ignores stand-ins, to see that the oracle catches it.
    #[arg(long, requires = "sloppy")]
    purge_ignores_stand_ins: bool,
    /// Convert a bucket between its kinds while clients write, with a fault in each conversion.
    #[arg(long, conflicts_with_all = ["sloppy", "clocks", "degraded", "federation", "global", "blobs", "logs", "merging", "collections", "strong", "plan", "hosts", "mutant", "figures"])]
    convert: bool,
    /// Plant a switch without the fence.
    #[arg(long, requires = "convert")]
    switch_without_fence: bool,
    /// Plant a last copy from one replica.
    #[arg(long, requires = "convert", conflicts_with = "switch_without_fence")]
    copy_from_one_replica: bool,
    /// Compare the replies of a single client with those of Redis, while one host after another fails.
    #[arg(long, conflicts_with_all = ["convert", "sloppy", "clocks", "degraded", "federation", "global", "blobs", "logs", "merging", "collections", "strong", "figures"])]
    one_client: bool,
    /// Only count the seeds that fail because a write with an unknown outcome has merged with other writes, which is a known bug.
    #[arg(long, requires = "one_client")]
    allow_late_merges: bool,
    /// Plant an overwrite that keeps the increments that its coordinator has missed.
    #[arg(long, requires = "one_client")]
    overwrite_keeps_increments: bool,
    /// Let Redis clients read, write, flush and swap two strong databases, and check that their history is linearizable.
    #[arg(long, conflicts_with_all = ["one_client", "convert", "sloppy", "clocks", "degraded", "federation", "global", "blobs", "logs", "merging", "collections", "strong", "mutant", "figures"])]
    swaps: bool,
    /// Plant a swap without the fence.
    #[arg(long, requires = "swaps")]
    swap_without_fence: bool,
    /// Let Redis clients run transactions on lists across shards, and search their history for cycles of dependencies.
    #[arg(long, conflicts_with_all = ["availability", "swaps", "one_client", "convert", "sloppy", "clocks", "degraded", "federation", "global", "blobs", "logs", "merging", "collections", "strong", "figures"])]
    transactions: bool,
    /// Let the shards split meanwhile.
    #[arg(long, requires = "transactions")]
    shard_splits: bool,
    /// Check that each alarm and each message of an outbox takes effect once, while the shards split.
    #[arg(long, conflicts_with_all = ["availability", "transactions", "swaps", "one_client", "convert", "sloppy", "clocks", "degraded", "federation", "global", "blobs", "logs", "merging", "collections", "strong", "figures"])]
    alarms: bool,
    /// Check that data is served and the cluster heals, without an operator, while machines die, leave, join and are copied.
    #[arg(long, conflicts_with_all = ["swaps", "one_client", "convert", "sloppy", "clocks", "degraded", "federation", "global", "blobs", "logs", "merging", "collections", "strong", "plan", "hosts", "mutant", "figures"])]
    availability: bool,
    /// Plant a start from copied disks that takes the id of a live node.
    #[arg(long, requires = "availability", group = "availability_bug")]
    copy_takes_id: bool,
    /// Plant a reconciler that gives up no node while partitions move.
    #[arg(long, requires = "availability", group = "availability_bug")]
    replace_only_at_rest: bool,
    /// Plant moves that wait for every absent target.
    #[arg(long, requires = "availability", group = "availability_bug")]
    moves_wait_for_the_dead: bool,
    /// Plant votes that stay with absent nodes.
    #[arg(long, requires = "availability", group = "availability_bug")]
    votes_stay_with_the_dead: bool,
    /// Plant advice that allows a stop while a replica lacks a few large entries.
    #[arg(long, requires = "availability", group = "availability_bug")]
    catch_up_by_entries: bool,
    /// Let the clients use an audit log, under the faults of --strong.
    #[arg(long, conflicts_with_all = ["federation", "global", "collections", "strong", "figures"])]
    logs: bool,
    /// Read the faults from this file instead of drawing them. Failing runs write such files.
    #[arg(long)]
    plan: Option<PathBuf>,
    /// Run this many hosts. Without this, there are 3 hosts, and 5 for every fifth seed.
    #[arg(long)]
    hosts: Option<usize>,
    /// Plant a mistake in every node, to see that it is caught: a name such as CountHintAsAck.
    #[arg(long)]
    mutant: Option<String>,
    /// Print every event of the run, even if it does not fail.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Keep all faults of a failing run. Without this, the fewest faults are searched that still fail.
    #[arg(long)]
    no_shrink: bool,
    /// The folder to which failing runs write their story and plan.
    #[arg(long, default_value = "target/sim")]
    stories: PathBuf,
    /// Run every planted mistake as well, and write the figures of all runs into this Markdown file.
    #[arg(long, conflicts_with = "seed")]
    figures: Option<PathBuf>,
    /// Write a line for each seed to this file, with the fingerprints of its course and of its story. Equal lines of two
    /// builds mean that the runs were the same.
    #[arg(long, conflicts_with = "seed")]
    fingerprints: Option<PathBuf>,
    /// Run this many simulations at a time.
    #[arg(long, default_value_t = 2)]
    threads: usize,
}

impl Cli {
    fn shards(&self) -> Shards {
        if self.shard_splits { Shards::Auto } else { Shards::Fixed }
    }

    fn bug(&self) -> Option<Bug> {
        let flags = [
            (self.purge_ignores_stand_ins, Bug("PurgeIgnoresStandIns")),
            (self.switch_without_fence, Bug("SwitchWithoutFence")),
            (self.copy_from_one_replica, Bug("LastCopyFromOneReplica")),
            (self.overwrite_keeps_increments, Bug("OverwriteKeepsIncrements")),
            (self.swap_without_fence, Bug("SwapWithoutFence")),
            (self.copy_takes_id, Bug("CopyTakesId")),
            (self.replace_only_at_rest, Bug("ReplaceOnlyAtRest")),
            (self.moves_wait_for_the_dead, Bug("MovesWaitForTheDead")),
            (self.votes_stay_with_the_dead, Bug("VotesStayWithTheDead")),
            (self.catch_up_by_entries, Bug("CatchUpByEntries")),
        ];
        flags.into_iter().find_map(|(is_set, bug)| is_set.then_some(bug))
    }

    fn excuse(&self, mut report: Report) -> Report {
        if self.allow_late_merges && report.verdict.as_ref().is_err_and(|found| found.checker == LATE_MERGE) {
            report.counts.insert("seeds with a late merge", 1);
            report.verdict = Ok(());
        }
        report
    }

    fn run(&self, seed: u64, options: &Options) -> Report {
        match (self.federation, self.strong) {
            (true, _) => slipring_sim::internals::federation::run(seed, None),
            _ if self.blobs => slipring_sim::internals::blobs::run(seed, options.mutant),
            _ if self.global => slipring_sim::internals::federation::global::run(seed, options.mutant),
            _ if self.clocks => slipring_sim::internals::wrong_clocks::run(seed, None),
            _ if self.degraded => slipring_sim::internals::degraded::run(seed, None),
            _ if self.convert => slipring_sim::internals::conversion::run(seed, self.bug()),
            _ if self.availability => slipring_sim::internals::availability::run(seed, self.bug()),
            _ if self.transactions => {
                slipring_sim::internals::transactions::run(seed, options, self.shards(), None)
            }
            _ if self.alarms => slipring_sim::internals::alarms::run(seed, options),
            _ if self.swaps => slipring_sim::internals::swaps::run(seed, options, self.bug()),
            _ if self.sloppy => slipring_sim::internals::sloppy::run(seed, self.bug()),
            _ if self.merging => slipring_sim::internals::merging::run(seed, None),
            _ if self.one_client => self.excuse(one_client::run(seed, options, self.bug())),
            _ if self.logs => slipring_sim::internals::logs::run(seed, options),
            _ if self.collections => slipring_sim::internals::collections::run(seed, self.strong, options),
            (_, true) => run_strong(seed, options),
            _ => run(seed, options),
        }
    }
}

/// The sum of many runs.
#[derive(Default)]
struct Sum {
    runs: u64,
    /// Simulated time of the runs in which no host slept for hours.
    simulated: Duration,
    /// Real time of those runs, one after the other.
    busy: Duration,
    rested: Duration,
    threads: usize,
    operations: usize,
    counts: BTreeMap<&'static str, u64>,
    fingerprints: BTreeMap<u64, String>,
    failures: Vec<Report>,
    took: Duration,
}

fn main() -> ExitCode {
    match start(&Cli::parse()) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("sim: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the seeds. Returns how many runs broke a promise.
fn start(cli: &Cli) -> Result<usize, String> {
    let plan = cli.plan.as_deref().map(read_plan).transpose()?;
    let mutant = cli.mutant.as_deref().map(mutant).transpose()?;
    let options = Options { hosts: cli.hosts, plan, mutant, ..Options::default() };
    let sum = match cli.seed {
        Some(seed) => one(cli.run(seed, &options), cli.trace),
        None => many(cli, &options),
    };
    if let Some(path) = &cli.figures {
        write_figures(path, &sum)?;
    }
    if let Some(path) = &cli.fingerprints {
        let lines: String = sum.fingerprints.values().cloned().collect();
        fs::write(path, lines).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    for report in &sum.failures {
        tell(report, &options, cli)?;
    }
    Ok(sum.failures.len())
}

fn one(report: Report, is_traced: bool) -> Sum {
    if is_traced {
        report.trace.iter().for_each(|line| println!("{line}"));
    }
    println!("{report}");
    let failures = Some(report).into_iter().filter(|report| report.verdict.is_err()).collect();
    Sum { failures, ..Sum::default() }
}

fn many(cli: &Cli, options: &Options) -> Sum {
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {per_sec}, {eta} left  {msg}");
    let bar = ProgressBar::new(cli.seeds).with_style(style.expect("the template is valid"));
    let (mut sum, began) = (Sum { threads: cli.threads, ..Sum::default() }, Instant::now());
    let each = |report| {
        sum.add(cli.excuse(report));
        bar.set_message(format!("{} failed", sum.failures.len()));
        bar.inc(1);
    };
    let seeds = cli.from..cli.from + cli.seeds;
    match (cli.federation, cli.strong) {
        (true, _) => slipring_sim::internals::federation::run_all(seeds, cli.threads, each),
        _ if cli.blobs => slipring_sim::internals::blobs::run_all(seeds, cli.threads, options.mutant, each),
        _ if cli.global => {
            slipring_sim::internals::federation::global::run_all(seeds, cli.threads, options.mutant, each)
        }
        _ if cli.clocks => slipring_sim::internals::wrong_clocks::run_all(seeds, cli.threads, each),
        _ if cli.degraded => slipring_sim::internals::degraded::run_all(seeds, cli.threads, each),
        _ if cli.convert => slipring_sim::internals::conversion::run_all(seeds, cli.threads, cli.bug(), each),
        _ if cli.availability => {
            slipring_sim::internals::availability::run_all(seeds, cli.threads, cli.bug(), each)
        }
        _ if cli.transactions => {
            slipring_sim::internals::transactions::run_all(seeds, cli.threads, options, cli.shards(), each)
        }
        _ if cli.alarms => slipring_sim::internals::alarms::run_all(seeds, cli.threads, options, each),
        _ if cli.swaps => {
            slipring_sim::internals::swaps::run_all(seeds, cli.threads, options, cli.bug(), each)
        }
        _ if cli.sloppy => slipring_sim::internals::sloppy::run_all(seeds, cli.threads, cli.bug(), each),
        _ if cli.merging => slipring_sim::internals::merging::run_all(seeds, cli.threads, each),
        _ if cli.one_client => one_client::run_all(seeds, cli.threads, options, cli.bug(), each),
        _ if cli.logs => slipring_sim::internals::logs::run_all(seeds, cli.threads, options, each),
        _ if cli.collections => {
            slipring_sim::internals::collections::run_all(seeds, cli.threads, (cli.strong, options), each)
        }
        (_, true) => run_all_strong(seeds, cli.threads, options, each),
        _ => run_all(seeds, cli.threads, options, each),
    }
    bar.finish_and_clear();
    sum.took = began.elapsed();
    sum.rows().iter().for_each(|(name, figure)| println!("{figure:>12}  {name}"));
    sum
}

impl Sum {
    fn add(&mut self, report: Report) {
        self.runs += 1;
        if report.rested_ms == 0 {
            self.simulated += Duration::from_millis(report.simulated_ms);
            self.busy += report.took;
        }
        self.rested += Duration::from_millis(report.rested_ms);
        self.operations += report.operations;
        for (name, times) in &report.counts {
            *self.counts.entry(name).or_default() += times;
        }
        self.fingerprints.insert(report.seed, fingerprints(&report));
        if report.verdict.is_err() {
            self.failures.push(report);
        }
    }

    /// Names and figures, the most interesting ones first.
    fn rows(&self) -> Vec<(String, String)> {
        let per_second = |amount: f64| amount / self.took.as_secs_f64();
        let pace = self.simulated.as_secs_f64() / self.busy.as_secs_f64() * self.threads as f64;
        let mut rows = vec![
            (format!("seeds, {} failed", self.failures.len()), self.runs.to_string()),
            ("seeds a minute".to_owned(), format!("{:.0}", per_second(self.runs as f64 * 60.0))),
            ("simulated hours an hour, where no host sleeps for hours".to_owned(), format!("{pace:.0}")),
            (
                "hours for which clients rested while a host slept".to_owned(),
                format!("{:.1}", self.rested.as_secs_f64() / 3_600.0),
            ),
            ("operations".to_owned(), self.operations.to_string()),
        ];
        rows.extend(self.counts.iter().map(|(name, times)| ((*name).to_owned(), times.to_string())));
        rows
    }
}

/// The line of a run in a file of fingerprints.
fn fingerprints(report: &Report) -> String {
    let mut story = DefaultHasher::new();
    report.trace.hash(&mut story);
    format!("{} {:016x} {:016x}\n", report.seed, report.fingerprint, story.finish())
}

/// Hunts every mutant and puts the figures between the marks of a Markdown file.
fn write_figures(path: &Path, sum: &Sum) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{}: {error}", path.display());
    let text = fs::read_to_string(path).map_err(failed)?;
    let marks = text.split_once(BEGIN).and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)));
    let (before, after) = marks.ok_or_else(|| format!("{} lacks {BEGIN} or {END}", path.display()))?;
    let rows = sum.rows().into_iter().map(|(name, figure)| format!("| {name} | {figure} |\n"));
    let bar = ProgressBar::new(HUNTS.len() as u64);
    let hunts = HUNTS.iter().map(|hunt| {
        bar.inc(1);
        let (seed, checker) = match hunt.run() {
            Some(Report { seed, verdict: Err(violation), .. }) => (seed.to_string(), violation.checker),
            _ => ("SURVIVED".to_owned(), "-"),
        };
        format!("| {:?} | {} | {seed} | {checker} |\n", hunt.mutant, hunt.seeds)
    });
    let (rows, hunts): (String, String) = (rows.collect(), hunts.collect());
    let tables = format!(
        "| figure | |\n|---|--:|\n{rows}\n| mutant | seeds allowed | caught at seed | by |\n|---|--:|--:|---|\n{hunts}"
    );
    fs::write(path, format!("{before}{BEGIN}\n\n{tables}\n{END}{after}")).map_err(failed)
}

/// Writes the story and the plan of a failing run, shrunk, and prints how to replay it.
fn tell(report: &Report, options: &Options, cli: &Cli) -> Result<(), String> {
    let kinds = [
        ("federation", cli.federation),
        ("global", cli.global),
        ("blobs", cli.blobs),
        ("merging", cli.merging),
        ("convert", cli.convert),
        ("sloppy", cli.sloppy),
        ("degraded", cli.degraded),
        ("clocks", cli.clocks),
        ("availability", cli.availability),
    ];
    if let Some((kind, _)) = kinds.into_iter().find(|(_, is_chosen)| *is_chosen) {
        println!("\n{report}\n  replay: cargo xtask sim --{kind} --seed {} --trace", report.seed);
        return Ok(());
    }
    let faults = report.plan.faults.len();
    let again = |seed, plan| cli.run(seed, &Options { plan: Some(plan), ..options.clone() });
    let tries = if cli.no_shrink { 0 } else { SHRINK_TRIES };
    let least = shrink(report.clone(), tries, again);
    let failed = |error: std::io::Error| format!("{}: {error}", cli.stories.display());
    fs::create_dir_all(&cli.stories).map_err(failed)?;
    let (name, flag) = if cli.strong { ("strong", " --strong") } else { ("seed", "") };
    let (name, flag) = if cli.logs { ("logs", " --logs") } else { (name, flag) };
    let (name, flag) = if cli.one_client { ("one-client", " --one-client") } else { (name, flag) };
    let (name, flag) = if cli.alarms { ("alarms", " --alarms") } else { (name, flag) };
    let (name, flag) = if cli.swaps { ("swaps", " --swaps") } else { (name, flag) };
    let (name, flag) = if cli.transactions { ("transactions", " --transactions") } else { (name, flag) };
    let (name, flag) =
        if cli.shard_splits { ("shard-splits", " --transactions --shard-splits") } else { (name, flag) };
    let flag = if cli.collections { format!(" --collections{flag}") } else { flag.to_owned() };
    let story = cli.stories.join(format!("{name}-{}.txt", least.seed));
    let plan = cli.stories.join(format!("{name}-{}.plan.json", least.seed));
    let json = serde_json::to_string_pretty(&least.plan).expect("a plan is plain data");
    fs::write(&plan, json).map_err(failed)?;
    fs::write(&story, least.story()).map_err(failed)?;
    if let Err(violation) = &least.verdict {
        println!("\nseed {} breaks a promise: {violation}", least.seed);
    }
    println!("  {} of {faults} faults are enough for that:", least.plan.faults.len());
    least.plan.faults.iter().for_each(|(at, fault)| println!("    {at:>6} ms  {fault:?}"));
    println!("  story:  {}", story.display());
    println!("  replay: cargo xtask sim{flag} --seed {} --plan {} --trace", least.seed, plan.display());
    Ok(())
}

fn read_plan(path: &Path) -> Result<Plan, String> {
    let json = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    serde_json::from_str(&json).map_err(|error| format!("{} is not a plan: {error}", path.display()))
}

fn mutant(name: &str) -> Result<Bug, String> {
    let all = || HUNTS.iter().map(|hunt| hunt.mutant);
    let named = all().find(|mutant| mutant.0.eq_ignore_ascii_case(name));
    named.ok_or_else(|| {
        let names: Vec<&str> = all().map(|mutant| mutant.0).collect();
        format!("unknown mistake \"{name}\"; use one of {}", names.join(", "))
    })
}

//! The single entry point for developers. `cargo xtask --help` lists its tasks.

mod apps;
mod book;
mod circles;
mod clients;
mod crates;
mod e2e;
mod edges;
mod flaky;
mod fuzz;
mod histories;
mod install;
mod kube;
mod lint;
mod modules;
mod mutants;
mod package;
mod processes;
mod sbom;
mod sources;
mod suite;
mod tidy;
mod upgrade;
mod web;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Parser, Subcommand};
use xtask::build::{self, NO_FLAGS, SAME_FEATURES, plain_target};
use xtask::shell::{cargo, run_with};
use xtask::steps::{Steps, Tally};

/// The test that writes the list of Redis commands in docs/reference/redis-commands.md, if a variable is set.
const PAGES: [&str; 5] = ["test", SAME_FEATURES, "--package=slipring", "--test", "compatibility"];

/// Released names of benchmarks. They are hidden, and `slipring-bench` interprets them.
const BENCH_ALIASES: [&str; 13] = [
    "bench-cache",
    "bench-convergence",
    "bench-instructions",
    "bench-backup",
    "bench-blobs",
    "bench-import",
    "bench-log",
    "bench-moving",
    "bench-names",
    "bench-scaling",
    "bench-strong",
    "bench-sustained",
    "bench-types",
];

/// Builds, checks and measures Slipring.
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

/// Arguments for another program.
#[derive(Args)]
#[command(disable_help_flag = true)]
struct Passed {
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    arguments: Vec<String>,
}

#[derive(Subcommand)]
enum Task {
    /// Run lints, unit tests, the simulator and end-to-end tests. Installs missing tools.
    Test {
        /// Then run all that is slow: release build, installation, packages, 2,000 seeds, process storms, upgrade, all clients,
        /// all sources, fuzzing.
        #[arg(long)]
        full: bool,
        /// Run only the steps with this text in their names. May be repeated.
        #[arg(long, value_name = "TEXT")]
        only: Vec<String>,
    },
    /// Run the unit tests of one crate, such as `requests`. Further arguments go to `cargo test`.
    Unit {
        /// The name of the package, with or without `slipring-`.
        name: String,
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        arguments: Vec<String>,
    },
    /// Test real processes with real clients. Arguments go to pytest.
    E2e(Passed),
    /// Run simulated clusters; see `cargo xtask sim --help`.
    Sim(Passed),
    /// Check everything that needs no test: format, lints, licences, the manual, and all of `tidy`.
    Check,
    /// Check the source files without a build: dependencies of crates and modules, circles of files, module headers.
    Tidy,
    /// Build the manual in target/book, and check all links and anchors. Installs missing tools.
    Book,
    /// Generate code and lists, add new entries to the record of offered interfaces, format, and apply fixes of lints.
    Fix,
    /// Test Redis clients of several languages, also while a node is killed. Arguments go to pytest.
    Clients(Passed),
    /// Test job queues, caches and locks of other projects on a strong bucket. Arguments go to pytest.
    Apps(Passed),
    /// Test the discovery sources that need a feature, against real servers. Installs missing tools.
    Sources,
    /// Upgrade nodes from a release to the current tree, one by one, under load. Builds both.
    Upgrade {
        /// The commit of the release, in any form that git accepts.
        #[arg(default_value = upgrade::LAST_RELEASE)]
        before: String,
    },
    /// Run every fuzz target.
    Fuzz {
        /// Seconds for each target.
        #[arg(long, default_value_t = fuzz::SECONDS)]
        seconds: u64,
        /// The seed of the inputs; 0 for a random one.
        #[arg(long, default_value_t = 0)]
        seed: u32,
    },
    /// Plant small mistakes in critical code and check that unit tests detect them. Takes most of an hour.
    Mutants {
        /// Test only these packages.
        packages: Vec<String>,
    },
    /// Inject faults into real processes, their disks and their connections, and check every promise.
    Processes(processes::Options),
    /// Record clients of a strong bucket under kills, pauses and cuts, and check their history twice. Arguments go to pytest.
    Histories(Passed),
    /// Measure Slipring, alone or against other binaries and stores; see `cargo xtask bench --help`.
    Bench(Passed),
    /// Start nodes on this machine and leave them running until Ctrl-C.
    Cluster(Passed),
    /// Package a release: an archive with the binary, its manual and its service, a list of libraries, and checksums.
    Package {
        /// Package this binary, and build none. It must have every source of addresses.
        #[arg(long, value_name = "FILE")]
        binary: Option<PathBuf>,
    },
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|task| BENCH_ALIASES.contains(&task.as_str())) {
        return exit_code(suite::program("slipring-bench", &words(&arguments)));
    }
    let mut steps = Steps::default();
    let done = match Cli::parse().task {
        Task::Test { full: false, only } => return suite::usual(&mut Steps::only(only)).finish(),
        Task::Test { full: true, only } => return suite::full(&mut Steps::only(only)).finish(),
        Task::Check => return suite::check(&mut steps).finish(),
        Task::Tidy => return suite::tidy(&mut steps).finish(),
        Task::Unit { name, arguments } => unit(&name, &arguments),
        Task::E2e(passed) => end_to_end(&passed.arguments),
        Task::Sim(passed) => suite::program("slipring-sim", &words(&passed.arguments)),
        Task::Book => book::run(),
        Task::Fix => fix(),
        Task::Clients(passed) => with_test_binary(|binary| clients::run(binary, &passed.arguments)),
        Task::Apps(passed) => with_test_binary(|binary| apps::run(binary, &passed.arguments)),
        Task::Sources => sources::run().and_then(Tally::verdict),
        Task::Upgrade { before } => with_test_binary(|binary| upgrade::run(&before, binary)),
        Task::Fuzz { seconds, seed } => fuzz::run(seconds, seed).and_then(Tally::verdict),
        Task::Mutants { packages } => mutants::run(&packages),
        Task::Processes(options) => build::release().and_then(|binary| processes::run(&options, &binary)),
        Task::Histories(passed) => with_test_binary(|binary| histories::run(binary, &passed.arguments)),
        Task::Bench(passed) => bench("bench", &passed),
        Task::Cluster(passed) => bench("cluster", &passed),
        Task::Package { binary } => package::run(binary).map(drop),
    };
    exit_code(done)
}

fn exit_code(done: Result<()>) -> ExitCode {
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn unit(name: &str, arguments: &[String]) -> Result<()> {
    let is_whole = name.starts_with("slipring") || name == "xtask";
    let package = if is_whole { name.to_owned() } else { format!("slipring-{name}") };
    suite::unit(&[&[SAME_FEATURES, "--package", &package], &words(arguments)[..]].concat())?.verdict()
}

fn end_to_end(arguments: &[String]) -> Result<()> {
    let mut flaky = Vec::new();
    e2e::prepare()?;
    let done = with_test_binary(|binary| e2e::run(binary, e2e::Selection::All, arguments, &mut flaky));
    flaky.iter().for_each(|line| println!("{line}"));
    done
}

/// Runs tests on the binary that `SLIPRING_BINARY` names, or else on a build for tests.
fn with_test_binary(run: impl FnOnce(&std::path::Path) -> Result<Tally>) -> Result<()> {
    let binary = match std::env::var_os(e2e::BINARY) {
        Some(path) => std::path::absolute(path)?,
        None => build::for_tests("slipring")?,
    };
    run(&binary)?.verdict()
}

fn bench(task: &str, passed: &Passed) -> Result<()> {
    suite::program("slipring-bench", &[&[task], &words(&passed.arguments)[..]].concat())
}

fn fix() -> Result<()> {
    suite::program("slipring-interfaces", &["generate"])?;
    suite::interfaces("add")?;
    run_with("cargo", &PAGES, &[("SLIPRING_WRITE_PAGES", "1")])?;
    let targets = ["--workspace", "--all-targets", "--all-features", &plain_target()];
    run_with(
        "cargo",
        &[&["clippy", "--fix", "--allow-dirty", "--allow-staged"], &targets[..]].concat(),
        &[NO_FLAGS],
    )?;
    cargo(&["fmt", "--all"])
}

fn words(arguments: &[String]) -> Vec<&str> {
    arguments.iter().map(String::as_str).collect()
}

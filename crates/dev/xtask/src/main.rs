//! The single entry point for developers. `cargo xtask --help` lists its tasks.

mod apps;
mod book;
mod changed;
mod circles;
mod clients;
mod crates;
mod e2e;
mod edges;
mod flaky;
mod full;
mod fuzz;
mod git;
mod histories;
mod install;
mod kube;
mod lint;
mod mutants;
mod package;
mod parts;
mod release;
mod runs;
mod sbom;
mod simulation;
mod small_program;
mod soak;
mod sources;
mod step;
mod subjects;
mod suite;
mod tidy;
mod web;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Parser, Subcommand};
use xtask::build::{self, NO_FLAGS, SAME_FEATURES, plain_target};
use xtask::shell::{cargo, run_with, words};
use xtask::tally::Tally;

/// The test that writes the list of Redis commands in docs/reference/redis-commands.md, if a variable is set.
const PAGES: [&str; 6] =
    ["test", SAME_FEATURES, "--package=slipring", "--test", "integration", "compatibility::"];
/// The beginnings of the options with which `cargo test` selects targets.
const TARGET_OPTIONS: [&str; 7] =
    ["--lib", "--bin", "--test", "--doc", "--example", "--bench", "--all-targets"];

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
    Test(runs::Options),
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
    /// Check all libraries for known vulnerabilities. Skipped if the advisory database cannot be fetched.
    Advisories,
    /// Check the source files without a build: dependencies of crates, circles of files, module headers.
    Tidy,
    /// Build the manual in target/book, and check all links and anchors. Installs missing tools.
    Book,
    /// Generate code and reference pages, format, and apply fixes of lints.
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
        #[arg(default_value = release::LAST_RELEASE.commit)]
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
    /// Record clients while real processes, disks and links fail, and check their histories. Arguments go to pytest.
    Histories(Passed),
    /// Run all features together in two regions, through an upgrade, faults and a restore. Needs root.
    Soak(soak::Options),
    /// Measure Slipring, alone or against other binaries and stores; see `cargo xtask bench --help`.
    Bench(Passed),
    /// Measure the build and the memory of a small program that embeds a node, against the last release. Builds both.
    SmallProgram(small_program::Options),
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
    let done = match Cli::parse().task {
        Task::Test(options) => return runs::run(&options).unwrap_or_else(|error| exit_code(Err(error))),
        Task::Check => return runs::run_plan(&suite::lints()),
        Task::Advisories => return runs::run_plan(&[step::Step::Advisories]),
        Task::Tidy => return runs::run_plan(&suite::TIDY),
        Task::Unit { name, arguments } => unit(&name, &arguments),
        Task::E2e(passed) => end_to_end(&passed.arguments),
        Task::Sim(passed) => build::run("slipring-sim", &words(&passed.arguments)),
        Task::Book => book::run_on_request(),
        Task::Fix => fix(),
        Task::Clients(passed) => with_test_binary(|binary| clients::run(binary, &passed.arguments)),
        Task::Apps(passed) => with_test_binary(|binary| apps::run(binary, &passed.arguments)),
        Task::Sources => sources::run().and_then(Tally::verdict),
        Task::Upgrade { before } => with_test_binary(|binary| release::upgrade(&before, binary)),
        Task::Fuzz { seconds, seed } => fuzz::run(seconds, seed).and_then(Tally::verdict),
        Task::Mutants { packages } => mutants::run(&packages),
        Task::Histories(passed) => with_test_binary(|binary| histories::run(binary, &passed.arguments)),
        Task::Soak(options) => build::release().and_then(|binary| soak::run(&options, &binary)?.verdict()),
        Task::Bench(passed) => bench("bench", &passed),
        Task::SmallProgram(options) => small_program::measure(&options),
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
    let mut arguments = words(arguments);
    let mut options = arguments.iter().take_while(|argument| **argument != "--");
    if !options.any(|option| TARGET_OPTIONS.iter().any(|start| option.starts_with(start))) {
        // By default Cargo compiles the crate a second time, to look for examples in its docs.
        arguments.insert(0, "--tests");
    }
    step::test_packages(&[&package], &arguments)?.verdict()
}

/// Installs the tools of end-to-end tests, runs some, and names the flaky ones.
fn end_to_end(arguments: &[String]) -> Result<()> {
    let mut flaky = Vec::new();
    e2e::prepare()?;
    let done = with_test_binary(|binary| e2e::run(binary, e2e::Selection::All, arguments, &mut flaky));
    for line in flaky {
        println!("{line}");
    }
    done
}

/// Runs tests on the binary that `SLIPRING_BINARY` names, or else on a build for tests.
fn with_test_binary(run: impl FnOnce(&Path) -> Result<Tally>) -> Result<()> {
    let binary = match std::env::var_os(e2e::BINARY) {
        Some(path) => std::path::absolute(path)?,
        None => build::for_tests("slipring")?,
    };
    run(&binary)?.verdict()
}

fn bench(task: &str, passed: &Passed) -> Result<()> {
    build::run("slipring-bench", &[&[task], &words(&passed.arguments)[..]].concat())
}

fn fix() -> Result<()> {
    build::run("slipring-interfaces", &["generate"])?;
    step::interfaces("pages")?;
    run_with("cargo", &PAGES, &[("SLIPRING_WRITE_PAGES", "1")])?;
    let targets = ["--workspace", "--all-targets", "--all-features", &plain_target()];
    run_with(
        "cargo",
        &[&["clippy", "--fix", "--allow-dirty", "--allow-staged"], &targets[..]].concat(),
        &[NO_FLAGS],
    )?;
    cargo(&["fmt", "--all"])
}

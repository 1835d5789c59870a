//! The single entry point for developers: `cargo xtask check | tidy | fix | test | e2e | clients | sources |
//! upgrade | fuzz | mutants | sim | processes | bench | cluster | package`.

mod bench;
mod circles;
mod clients;
mod cluster;
mod e2e;
mod edges;
mod flaky;
mod fuzz;
mod kube;
mod modules;
mod mutants;
mod package;
mod processes;
mod proto;
mod sbom;
mod shell;
mod steps;
mod structs;
mod tidy;
mod tools;
mod upgrade;
mod wording;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

use kube::ApiServer;
use shell::{cargo, run_with, tests};
use steps::{Steps, Tally};

/// The simulator's seeds, and the seconds for each fuzz target, in `test`.
const SEEDS: u64 = 500;
const FUZZ_SECONDS: u64 = 60;
/// The feature that gives the simulator its command line.
const SIM_CLI: &str = "slipring-sim/cli";
const LINTS: [&str; 6] = ["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"];
const TESTS: [&str; 4] = ["test", "--workspace", "--features", SIM_CLI];
/// The test that writes the list of Redis commands in docs/compatibility.md, if a variable is set.
const PAGES: [&str; 5] = ["test", "--package", "slipring", "--test", "compatibility"];
/// The features of `slipring` that are sources of addresses; each has a test of that name.
const SOURCES: [&str; 4] = ["etcd", "kubernetes", "libp2p", "zookeeper"];
/// The feature with the tests that need a real kube-apiserver.
const KUBE_APISERVER_TEST: &str = "slipring-discovery/kube-apiserver-test";
/// The seed of the fuzz inputs in `test`. It is fixed, so that the same tree always gives the same result.
const FUZZ_SEED: u32 = 1;

/// Builds, checks and measures Slipring.
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Check everything without changing a file: format, lints, crate edges, generated code, sizes, docs, tests.
    Check,
    /// Check the source files without a build: crates, modules, structs, circles of files, wording, sizes.
    Tidy,
    /// Generate code from the protos and the list of Redis commands, format, and apply automatic fixes of lints.
    Fix,
    /// Run everything: check, simulation, end to end with real clients, fuzzing. Installs missing tools.
    Test,
    /// Test real processes with real clients.
    E2e {
        /// Arguments for pytest.
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        arguments: Vec<String>,
    },
    /// Test Redis clients of several languages, also while a node is killed. Builds them and installs missing
    /// tools.
    Clients {
        /// Arguments for pytest.
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        arguments: Vec<String>,
    },
    /// Test the discovery sources that need a feature, against real servers. Installs missing tools.
    Sources,
    /// Upgrade nodes from an earlier commit to the current tree, one by one, under load. Builds both.
    Upgrade {
        /// The commit, in any form that git accepts. Its nodes must support version 9 of the protocol.
        before: String,
    },
    /// Run every fuzz target.
    Fuzz {
        /// Seconds for each target.
        #[arg(long, default_value_t = FUZZ_SECONDS)]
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
    /// Run simulated clusters; see `cargo xtask sim --help`.
    #[command(disable_help_flag = true)]
    Sim {
        /// Arguments for the simulator.
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        arguments: Vec<String>,
    },
    /// Inject faults into real processes, their disks and their connections, and check every promise.
    Processes(processes::Options),
    /// Compare Slipring with Redis, Valkey, memcached and etcd: throughput, latency, processor time, memory and disk space.
    /// Installs missing servers.
    Bench(bench::Options),
    /// Count the server's instructions per request, and compare them with docs/instructions.md. Other work on the machine
    /// matters little. Installs valgrind if it is missing.
    BenchInstructions(bench::instructions::Options),
    /// Add a fourth node to three that hold many keys. Measures the move and its effect on clients.
    BenchMoving(bench::moving::Options),
    /// Measure the cost of nodes without clients in clusters of several sizes.
    BenchScaling {
        /// The numbers of nodes.
        #[arg(default_values_t = [3, 10, 20])]
        nodes: Vec<usize>,
    },
    /// Start nodes on this machine and leave them running until Ctrl-C.
    Cluster {
        /// The number of nodes.
        #[arg(default_value_t = 3)]
        nodes: usize,
    },
    /// Package a release: an archive with the binary, its manual and its service, a list of libraries, and checksums.
    Package {
        /// Package this binary, and build none.
        #[arg(long, value_name = "FILE")]
        binary: Option<PathBuf>,
    },
}

fn main() -> ExitCode {
    let mut steps = Steps::default();
    let done = match Cli::parse().task {
        Task::Check => return check(&mut steps).finish(),
        Task::Tidy => return tidy(&mut steps).finish(),
        Task::Test => return test(&mut steps).finish(),
        Task::Fix => fix(),
        Task::E2e { arguments } => e2e::run(&arguments, &mut Vec::new()).and_then(Tally::verdict),
        Task::Clients { arguments } => clients::run(&arguments).and_then(Tally::verdict),
        Task::Sources => sources().and_then(Tally::verdict),
        Task::Upgrade { before } => upgrade::run(&before).and_then(Tally::verdict),
        Task::Fuzz { seconds, seed } => fuzz::run(seconds, seed).and_then(Tally::verdict),
        Task::Mutants { packages } => mutants::run(&packages),
        Task::Sim { arguments } => sim(&arguments),
        Task::Processes(options) => processes::run(&options),
        Task::Bench(options) => bench::run(&options),
        Task::BenchInstructions(options) => bench::instructions::run(&options),
        Task::BenchMoving(options) => bench::moving::run(&options),
        Task::BenchScaling { nodes } => bench::scaling::run(nodes),
        Task::Cluster { nodes } => cluster::run(nodes),
        Task::Package { binary } => package::run(binary),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// All steps run, even after a failure, so that one run shows every problem.
fn check(steps: &mut Steps) -> &mut Steps {
    tidy(steps)
        .run("format", || cargo(&["fmt", "--all", "--", "--check"]))
        .run("generated code", proto::check)
        .run("lints", || cargo(&LINTS))
        .count("unit and property tests", || tests("cargo", &[&TESTS[..], &["--no-fail-fast"]].concat(), &[]))
        .run("packages", || {
            let arguments = ["--workspace", "--no-verify", "--allow-dirty", "--exclude-lockfile", "--quiet"];
            cargo(&[&["package"], &arguments[..]].concat())
        })
        .run("docs", || {
            let arguments = ["doc", "--workspace", "--no-deps", "--quiet"];
            run_with("cargo", &arguments, &[("RUSTDOCFLAGS", "-D warnings")])
        })
}

/// Compiles the tests and the release at the same time. A single build often has only one crate left to compile.
fn builds() -> Result<()> {
    std::thread::scope(|scope| {
        let release = scope.spawn(release);
        let tests = cargo(&LINTS).and_then(|()| cargo(&[&TESTS[..], &["--no-run"]].concat()));
        release.join().expect("a build does not panic").and(tests)
    })
}

/// The checks that read source files and build nothing.
fn tidy(steps: &mut Steps) -> &mut Steps {
    steps
        .run("crate edges", edges::check)
        .run("circles", circles::check)
        .run("modules", modules::check)
        .run("structs", structs::check)
        .run("wording", wording::check)
        .run("tidy", tidy::check)
}

fn test(steps: &mut Steps) -> &mut Steps {
    let mut flaky = Vec::new();
    steps.run("tools", tools::install).run("builds", builds);
    let background = |steps: &mut Steps| {
        steps
            .run("fuzz targets", || fuzz::build().map(drop))
            .run("simulation", || sim(&["--seeds".to_owned(), SEEDS.to_string()]));
    };
    steps.beside(background, |steps| {
        check(steps).count("end to end", || e2e::run(&[], &mut flaky));
    });
    steps.count("fuzzing", || fuzz::run(FUZZ_SECONDS, FUZZ_SEED)).note(flaky)
}

fn fix() -> Result<()> {
    proto::write()?;
    run_with("cargo", &PAGES, &[("SLIPRING_WRITE_PAGES", "1")])?;
    cargo(&["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"])?;
    cargo(&["fmt", "--all"])
}

/// Tests the discovery sources that the default build leaves out, and real nodes that find each other with
/// them.
fn sources() -> Result<Tally> {
    tools::servers()?;
    let apiserver = kube::apiserver()?;
    // Both packages at once, so that their dependencies are compiled once.
    let packages = ["test", "--package", "slipring-discovery", "--package", "slipring"];
    let features: Vec<String> = SOURCES.iter().map(|source| format!("slipring/{source}")).collect();
    let mut features = features.join(",");
    let all = format!("{features},{KUBE_APISERVER_TEST}");
    let lints = [&["clippy"], &packages[1..], &["--all-targets", "--features", &all, "--", "-D", "warnings"]];
    cargo(&lints.concat())?;
    let mut variables = Vec::new();
    if let ApiServer::At(path) = &apiserver {
        features = all;
        variables.push((kube::VARIABLE, path.as_str()));
    }
    let mut line = [&packages[..], &["--features", &features, "--no-fail-fast", "--lib"]].concat();
    line.extend(SOURCES.iter().flat_map(|source| ["--test", source]));
    line.extend(["--test", "sources"]);
    let tally = tests("cargo", &line, &variables)?;
    if let ApiServer::Missing { why } = apiserver {
        println!("NOT run: the tests against a real kube-apiserver, for none can be had: {why}");
    }
    Ok(tally)
}

/// Builds the binary that users build.
fn release() -> Result<()> {
    cargo(&["build", "--release", "--package", "slipring"])
}

/// Runs simulated clusters with the simulator's own command line. The build is that of the tests. Alone, the
/// simulator's dependencies would have other features and be compiled again.
fn sim(arguments: &[String]) -> Result<()> {
    cargo(&["test", "--quiet", "--workspace", "--no-run", "--test", "seeds", "--features", SIM_CLI])?;
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    run_with(&shell::root().join("target/debug/slipring-sim").to_string_lossy(), &arguments, &[])
}

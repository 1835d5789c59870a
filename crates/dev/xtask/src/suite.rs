//! The two test runs: the usual one, and the full one with all that is slow.
//!
//! End-to-end tests mostly wait, so compilers and the simulator run beside them at the lowest priority. Unit tests with real
//! sockets and clocks run afterwards, so that two kinds of tests with time limits do not compete.

use anyhow::Result;
use serde_json::Value;
use xtask::build::{self, SAME_FEATURES};
use xtask::shell::{cargo, output, run_with, tests};
use xtask::steps::{Steps, Tally};
use xtask::tools;

use crate::e2e::{self, Selection};
use crate::{
    apps, book, circles, clients, edges, fuzz, histories, install, lint, modules, package, processes,
    sources, tidy, upgrade,
};

/// The simulator's seeds in the usual run and in the full one.
const SEEDS: u64 = 64;
const SEEDS_FULL: u64 = 2000;
/// The same for runs on a strong bucket.
const STRONG_SEEDS: u64 = 24;
const STRONG_SEEDS_FULL: u64 = 1000;
/// The seeds with several clusters in the full run. The tests of the simulator have the first ones.
const FEDERATION_SEEDS: u64 = 1000;
const GLOBAL_SEEDS: u64 = 100;
const LOG_SEEDS: u64 = 1000;
const BLOB_SEEDS: u64 = 1000;
const COLLECTION_SEEDS: u64 = 200;
/// The seed of the fuzz inputs. It is fixed, so that the same tree always gives the same result.
const FUZZ_SEED: u32 = 1;
/// The tests of this package have no time limit, because their clock is simulated.
const SIMULATED: &str = "slipring-sim";
/// The package with examples in their documentation.
const WITH_EXAMPLES: &str = "slipring";

/// The checks that read source files and build nothing.
pub(crate) fn tidy(steps: &mut Steps) -> &mut Steps {
    steps
        .run("crate edges", edges::check)
        .run("features", edges::check_features)
        .run("circles", circles::check)
        .run("modules", modules::check)
        .run("tidy", tidy::check)
}

/// All checks that run no test. All steps run, even after a failure, so that one run shows every problem.
pub(crate) fn check(steps: &mut Steps) -> &mut Steps {
    check_with_tools(steps.run("lints", lint::rust))
}

/// The checks that must wait for the installation of tools.
fn check_with_tools(steps: &mut Steps) -> &mut Steps {
    tidy(steps)
        .run("format", || cargo(&["fmt", "--all", "--", "--check"]))
        .run("lints of other languages", lint::other_languages)
        .run("licences and duplicates", lint::libraries)
        .run("crate packages", crate_packages)
        .run("book", book::run)
}

/// The usual run.
pub(crate) fn usual(steps: &mut Steps) -> &mut Steps {
    // The build of the binary is mostly a chain, which leaves a processor for the lints.
    steps.beside(|steps| _ = steps.run("lints", lint::rust), build_and_test);
    steps
}

fn build_and_test(steps: &mut Steps) {
    let mut flaky = Vec::new();
    steps.together(
        |steps| _ = steps.run("tools", || tools::install().and_then(|()| e2e::prepare())),
        |steps| _ = steps.run("binary", || build::for_tests("slipring").map(drop)),
    );
    let (built, is_built) = std::sync::mpsc::channel::<()>();
    let background = |steps: &mut Steps| {
        steps.run("build of tests", || cargo(&["test", "--workspace", "--tests", "--no-run"]));
        drop(built);
        check_with_tools(steps)
            .run("simulation", || simulate(0..SEEDS, &[]))
            .run("simulation of strong buckets", || simulate(0..STRONG_SEEDS, &["--strong"]))
            .count("tests in the simulator", || unit(&[SAME_FEATURES, "--package", SIMULATED, "--tests"]));
    };
    steps.beside(background, |steps| {
        let binary = build::path_for_tests("slipring");
        steps.count("end to end", || e2e::run(&binary, Selection::Quick, &[], &mut flaky));
        // The channel closes when the build ends.
        let _ = is_built.recv();
        steps
            .count("unit and property tests", || unit(&["--workspace", "--exclude", SIMULATED, "--tests"]))
            .count("examples in docs", || unit(&[SAME_FEATURES, "--package", WITH_EXAMPLES, "--doc"]))
            .run("offered interfaces", || interfaces("check"));
    });
    steps.note(flaky);
}

/// The usual run, and then all that is slow.
pub(crate) fn full(steps: &mut Steps) -> &mut Steps {
    let (binary, mut flaky) = (install::installed(), Vec::new());
    usual(steps).note_time("the usual run");
    steps.beside(
        |steps| {
            steps
                .run("simulation, further seeds", || simulate(SEEDS..SEEDS_FULL, &[]))
                .run("simulation of strong buckets, further seeds", || {
                    simulate(STRONG_SEEDS..STRONG_SEEDS_FULL, &["--strong"])
                })
                .run("simulation of federations", || simulate(0..FEDERATION_SEEDS, &["--federation"]))
                .run("simulation of blobs", || simulate(0..BLOB_SEEDS, &["--blobs"]))
                .run("simulation of global buckets", || simulate(0..GLOBAL_SEEDS, &["--global"]))
                .run("simulation of audit logs", || simulate(0..LOG_SEEDS, &["--logs"]))
                .run("simulation of collections", || simulate(0..COLLECTION_SEEDS, &["--collections"]))
                .run("simulation of lists and streams", || {
                    simulate(0..COLLECTION_SEEDS, &["--collections", "--strong"])
                });
        },
        |steps| _ = steps.run("release build, installed from git", install::from_git),
    );
    let background = |steps: &mut Steps| {
        steps
            .run("program outside the checkout", install::as_library)
            .run("docs", docs)
            .run("lints of other workspaces", lint::other_workspaces)
            .run("fuzz targets", || fuzz::build().map(drop));
    };
    steps.beside(background, |steps| {
        steps
            .count("slow end-to-end tests", || e2e::run(&binary, Selection::Slow, &[], &mut flaky))
            .count("rolling upgrade", || upgrade::run(upgrade::LAST_RELEASE, &binary))
            .run("process storms", || processes::storms(&binary))
            .count("histories of strong buckets", || histories::run(&binary, &[]))
            .count("all clients", || clients::run(&binary, &[]))
            .count("applications", || apps::run(&binary, &[]))
            .count("slow tests of crates", slow_tests)
            .count("examples in the docs of all crates", || unit(&["--workspace", "--doc"]))
            .count("sources", sources::run)
            // The step before has built a binary with every source. A release build of one would take minutes.
            .run("package, installed from its archive", || {
                install::from_archive(&package::run(Some(build::path_for_tests("slipring")))?)
            });
    });
    steps.count("fuzzing", || fuzz::run(fuzz::SECONDS, FUZZ_SEED)).note(flaky)
}

/// Runs the test targets that their manifests keep out of `cargo test`.
fn slow_tests() -> Result<Tally> {
    let metadata: Value =
        serde_json::from_str(&output("cargo", &["metadata", "--no-deps", "--format-version=1"])?)?;
    let list = |value: &Value, key| value.get(key).and_then(Value::as_array).cloned().unwrap_or_default();
    let name = |value: &Value| value.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
    let mut tally = Tally::default();
    for package in list(&metadata, "packages") {
        let is_slow =
            |target: &Value| list(target, "kind") == ["test"] && target.get("test") == Some(&false.into());
        for target in list(&package, "targets").into_iter().filter(is_slow) {
            tally =
                tally.plus(unit(&[SAME_FEATURES, "--package", &name(&package), "--test", &name(&target)])?);
        }
    }
    Ok(tally)
}

/// Runs `cargo test` with these arguments.
pub(crate) fn unit(arguments: &[&str]) -> Result<Tally> {
    tests("cargo", &[&["test", "--no-fail-fast"], arguments].concat(), &[])
}

/// Checks or writes the generated gRPC code and the record of offered interfaces.
pub(crate) fn interfaces(task: &str) -> Result<()> {
    let binary = build::for_tests("slipring")?;
    program("slipring-interfaces", &[task, &binary.to_string_lossy()])
}

/// Builds one of the programs for developers, and runs it.
pub(crate) fn program(name: &str, arguments: &[&str]) -> Result<()> {
    run_with(&build::for_tests(name)?.to_string_lossy(), arguments, &[])
}

fn simulate(seeds: std::ops::Range<u64>, flags: &[&str]) -> Result<()> {
    let (first, count) = (seeds.start.to_string(), (seeds.end - seeds.start).to_string());
    program(SIMULATED, &[&["--from", &first, "--seeds", &count], flags].concat())
}

fn docs() -> Result<()> {
    let line = ["doc", "--workspace", "--all-features", "--no-deps", "--quiet"];
    run_with("cargo", &line, &[("RUSTDOCFLAGS", "-D warnings")])
}

fn crate_packages() -> Result<()> {
    cargo(&["package", "--workspace", "--no-verify", "--allow-dirty", "--exclude-lockfile", "--quiet"])
}

//! The steps that all test runs consist of. A step is a value, so a plan can be printed and tested without running it.

use std::ops::Range;

use anyhow::Result;
use xtask::build::{self, SIMULATOR, SIMULATOR_CLI};
use xtask::shell::{cargo, root, run_with, tests, words};
use xtask::steps::Steps;
use xtask::tally::Tally;
use xtask::tools;

use crate::e2e::{self, Selection};
use crate::lint::{self, Language};
use crate::release::{self, LAST_RELEASE};
use crate::simulation::Scenario;
use crate::{
    apps, book, circles, clients, edges, fuzz, histories, install, package, small_program, soak, sources,
    subjects, tidy,
};

/// The package of the binary and of the public library.
pub(crate) const PRODUCT: &str = "slipring";
/// The seed of the fuzz inputs. It is fixed, so that the same tree always gives the same result.
const FUZZ_SEED: u32 = 1;

/// An installation, a build, a lint or a group of tests. [`Step::name`] describes each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Tools,
    BuildBinary,
    BuildSimulator,
    BuildFastSimulator,
    BuildTests,
    BuildRelease,
    BuildLastRelease,
    BuildFuzzTargets,

    Edges,
    Features,
    SmallProgramLibraries,
    Circles,
    Tidy,
    Format,
    Clippy,
    ClippyWithoutFeatures,
    ClippyEachFeature,
    ClippyAllFeatures,
    ClippyOtherWorkspaces,
    Lint(Language),
    Licences,
    Advisories,
    CratePackages,
    Book,
    Rustdoc,

    /// The tests of all packages but the simulator.
    WorkspaceTests,
    SimulatorTests,
    PackageTests(Vec<String>),
    SlowTests {
        package: String,
        target: String,
    },
    DocExamples,
    AllDocExamples,
    Simulation {
        scenario: &'static Scenario,
        seeds: Range<u64>,
    },
    Interfaces,

    /// The quick tests of all end-to-end files.
    EndToEnd,
    EndToEndFiles {
        modules: Vec<String>,
        selection: Selection,
    },
    SlowEndToEnd {
        subject: &'static str,
    },
    Upgrade,
    Soak,
    Histories,
    /// The benchmark rows and the drill of replaced machines, which fail beyond a bound of real time.
    TimeBounds,
    Clients,
    Applications,
    Sources,
    /// Packages the binary that [`Step::Sources`] has built. A release build with every source would take minutes.
    Archive,
    OutsideProgram,
    Fuzzing,
}

impl Step {
    /// The name in plans and results, which `--only` matches.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Tools => "tools".into(),
            Self::BuildBinary => "binary".into(),
            Self::BuildSimulator => "build of the simulator".into(),
            Self::BuildFastSimulator => "optimized build of the simulator".into(),
            Self::BuildTests => "build of tests".into(),
            Self::BuildRelease => "release build, installed from git".into(),
            Self::BuildLastRelease => format!("build of release {}", LAST_RELEASE.number),
            Self::BuildFuzzTargets => "fuzz targets".into(),
            Self::Edges => "crate edges".into(),
            Self::Features => "features".into(),
            Self::SmallProgramLibraries => "libraries of a small program".into(),
            Self::Circles => "circles".into(),
            Self::Tidy => "tidy".into(),
            Self::Format => "format".into(),
            Self::Clippy => "lints".into(),
            Self::ClippyWithoutFeatures => "lints without features".into(),
            Self::ClippyEachFeature => "lints with each feature alone".into(),
            Self::ClippyAllFeatures => "lints with all features".into(),
            Self::ClippyOtherWorkspaces => "lints of other workspaces".into(),
            Self::Lint(language) => format!("lints of other languages: {language:?}"),
            Self::Licences => "licences and duplicates".into(),
            Self::Advisories => "advisories".into(),
            Self::CratePackages => "crate packages".into(),
            Self::Book => "book".into(),
            Self::Rustdoc => "docs".into(),
            Self::WorkspaceTests => "unit and property tests".into(),
            Self::SimulatorTests => "tests in the simulator".into(),
            Self::PackageTests(packages) => {
                format!("unit tests: {}", packages.join(" ").replace("slipring-", ""))
            }
            Self::SlowTests { package, target } => format!("slow tests of crates: {target} of {package}"),
            Self::DocExamples => "examples in docs".into(),
            Self::AllDocExamples => "examples in the docs of all crates".into(),
            Self::Simulation { scenario, seeds } => {
                format!("simulation of {}, seeds {seeds:?}", scenario.name)
            }
            Self::Interfaces => "generated files".into(),
            Self::EndToEnd => "end to end".into(),
            Self::EndToEndFiles { modules, selection } => {
                let slow = if *selection == Selection::Quick { "" } else { ", with slow tests" };
                format!("end to end{slow}: {}", modules.join(" ").replace("test_", ""))
            }
            Self::SlowEndToEnd { subject } => format!("slow end-to-end tests: {subject}"),
            Self::Upgrade => "rolling upgrade".into(),
            Self::Soak => "soak".into(),
            Self::Histories => "histories under faults".into(),
            Self::TimeBounds => "bounds of real time".into(),
            Self::Clients => "all clients".into(),
            Self::Applications => "applications".into(),
            Self::Sources => "sources".into(),
            Self::Archive => "package, installed from its archive".into(),
            Self::OutsideProgram => "program outside the checkout".into(),
            Self::Fuzzing => "fuzzing".into(),
        }
    }

    /// The installations and builds that must run before this step. They do nothing if their result is current.
    pub(crate) fn needs(&self) -> &'static [Self] {
        match self {
            Self::EndToEnd | Self::EndToEndFiles { .. } => &[Self::Tools, Self::BuildBinary],
            Self::SlowEndToEnd { .. }
            | Self::Histories
            | Self::TimeBounds
            | Self::Clients
            | Self::OutsideProgram
            | Self::Applications => &[Self::Tools, Self::BuildRelease],
            Self::Upgrade | Self::Soak => &[Self::Tools, Self::BuildRelease, Self::BuildLastRelease],
            Self::WorkspaceTests => &[Self::Tools, Self::BuildTests],
            Self::PackageTests(_) | Self::SlowTests { .. } | Self::Sources => &[Self::Tools],
            Self::Simulation { scenario, seeds } if scenario.are_further(seeds) => {
                &[Self::BuildFastSimulator]
            }
            Self::Simulation { .. } => &[Self::BuildSimulator],
            Self::Fuzzing => &[Self::BuildFuzzTargets],
            _ => &[],
        }
    }

    /// Runs the step, and adds its result to `steps`.
    pub(crate) fn run(&self, steps: &mut Steps) {
        let mut flaky = Vec::new();
        steps.count(&self.name(), || self.execute(&mut flaky));
        steps.note(flaky);
    }

    fn execute(&self, flaky: &mut Vec<String>) -> Result<Tally> {
        let test_binary = build::path_for_tests(PRODUCT);
        let release_binary = install::installed();
        match self {
            Self::Tools => one_test(tools::install().and_then(|()| e2e::prepare())),
            Self::BuildBinary => one_test(build::for_tests(PRODUCT)),
            Self::BuildSimulator => one_test(build::for_tests(SIMULATOR)),
            Self::BuildFastSimulator => one_test(build::fast_simulator()),
            Self::BuildTests => {
                one_test(cargo(&["test", "--workspace", SIMULATOR_CLI, "--tests", "--no-run"]))
            }
            Self::BuildRelease => one_test(install::from_git()),
            Self::BuildLastRelease => one_test(release::build(LAST_RELEASE.commit)),
            Self::BuildFuzzTargets => one_test(fuzz::build()),
            Self::Edges => one_test(edges::check()),
            Self::Features => one_test(edges::check_features()),
            Self::SmallProgramLibraries => one_test(small_program::check_libraries()),
            Self::Circles => one_test(circles::check()),
            Self::Tidy => one_test(tidy::check()),
            Self::Format => one_test(cargo(&["fmt", "--all", "--", "--check"])),
            Self::Clippy => one_test(lint::rust()),
            Self::ClippyWithoutFeatures => one_test(lint::without_features()),
            Self::ClippyEachFeature => one_test(lint::each_feature()),
            Self::ClippyAllFeatures => one_test(lint::rust_with_all_features()),
            Self::ClippyOtherWorkspaces => one_test(lint::other_workspaces()),
            Self::Lint(language) => one_test(language.lint()),
            Self::Licences => one_test(lint::libraries()),
            Self::Advisories => one_test(lint::advisories()),
            Self::CratePackages => one_test(crate_packages()),
            Self::Book => one_test(book::run()),
            Self::Rustdoc => one_test(rustdoc()),
            // Other packages use the simulator, and would compile it again without the feature.
            Self::WorkspaceTests => {
                cargo_test(&["--workspace", SIMULATOR_CLI, "--exclude", SIMULATOR, "--tests"])
            }
            Self::SimulatorTests => test_packages(&[SIMULATOR], &["--tests"]),
            Self::PackageTests(packages) => test_packages(&words(packages), &["--tests"]),
            Self::SlowTests { package, target } => test_packages(&[package], &["--test", target]),
            Self::DocExamples => test_packages(&[PRODUCT], &["--doc"]),
            Self::AllDocExamples => cargo_test(&["--workspace", SIMULATOR_CLI, "--doc"]),
            Self::Simulation { scenario, seeds } => one_test(scenario.run(seeds)),
            Self::Interfaces => one_test(interfaces("check")),
            Self::EndToEnd => e2e::run(&test_binary, Selection::Quick, &[], flaky),
            Self::EndToEndFiles { modules, selection } => {
                let files = modules.iter().map(|module| subjects::path(module)).collect();
                e2e::run(&test_binary, *selection, &e2e::in_parallel(files), flaky)
            }
            Self::SlowEndToEnd { subject } => {
                let files = subjects::files(subject, &subjects::modules(&root())?);
                e2e::run(&release_binary, Selection::Slow, &e2e::in_parallel(files), flaky)
            }
            Self::Upgrade => release::upgrade(LAST_RELEASE.commit, &release_binary),
            Self::Soak => soak::run(&soak::FULL, &release_binary),
            Self::Histories => histories::run(&release_binary, &[]),
            Self::TimeBounds => {
                let binary = release_binary.to_string_lossy();
                let rows = ["bench", "steps", "overload", "--binary", &binary];
                let mut tally = one_test(build::run("slipring-bench", &rows))?;
                let drill =
                    ["tests/e2e/test_healing.py", "-k", "every_machine", "--slow=only"].map(str::to_owned);
                tally.add(&e2e::run_with(&release_binary, &drill, &[("SLIPRING_TIME_BOUNDS", "1")])?);
                Ok(tally)
            }
            Self::Clients => clients::run(&release_binary, &[]),
            Self::Applications => apps::run(&release_binary, &[]),
            Self::Sources => sources::run(),
            Self::Archive => one_test(install::from_archive(&package::run(Some(test_binary))?)),
            Self::OutsideProgram => install::as_library(&release_binary),
            Self::Fuzzing => fuzz::run(fuzz::SECONDS, FUZZ_SEED),
        }
    }
}

/// Runs a plan in its order, each step after its needs. It continues after a failure, so that one run shows every problem,
/// but stops if a need fails: the next step would test an old binary.
pub(crate) fn run_with_needs(plan: &[Step], steps: &mut Steps) {
    let mut prepared = Vec::new();
    for step in plan {
        for need in step.needs() {
            if prepared.contains(&need) {
                continue;
            }
            let failed_before = steps.sum().failed;
            need.run(steps);
            if steps.sum().failed > failed_before {
                return;
            }
            prepared.push(need);
        }
        step.run(steps);
    }
}

/// Runs `cargo test` on some packages, with the features of the whole workspace.
pub(crate) fn test_packages(packages: &[&str], arguments: &[&str]) -> Result<Tally> {
    cargo_test(&[&words(&build::select(packages)?), arguments].concat())
}

/// Checks or writes the generated files that need the binary.
pub(crate) fn interfaces(task: &str) -> Result<()> {
    let binary = build::for_tests(PRODUCT)?;
    build::run("slipring-interfaces", &[task, &binary.to_string_lossy()])
}

fn one_test<T>(result: Result<T>) -> Result<Tally> {
    result.map(|_| Tally::new(1, 0))
}

fn cargo_test(arguments: &[&str]) -> Result<Tally> {
    tests("cargo", &[&["test", "--no-fail-fast"], arguments].concat(), &[])
}

fn rustdoc() -> Result<()> {
    let line = ["doc", "--workspace", "--all-features", "--no-deps", "--quiet"];
    run_with("cargo", &line, &[("RUSTDOCFLAGS", "-D warnings")])
}

fn crate_packages() -> Result<()> {
    cargo(&["package", "--workspace", "--no-verify", "--allow-dirty", "--exclude-lockfile", "--quiet"])
}

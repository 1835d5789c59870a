//! The usual test run, and the groups of steps that the other runs take from it.
//!
//! End-to-end tests mostly wait, so compilers and the simulator run beside them at the lowest priority. Unit tests with real
//! sockets and clocks run afterwards, so that two kinds of tests with time limits do not compete.

use xtask::steps::Steps;

use crate::lint::Language;
use crate::simulation::SCENARIOS;
use crate::step::Step;

/// The checks that read source files and build nothing.
pub(crate) const TIDY: [Step; 5] =
    [Step::Edges, Step::Features, Step::SmallProgramLibraries, Step::Circles, Step::Tidy];
const CLIPPY: [Step; 2] = [Step::Clippy, Step::ClippyWithoutFeatures];
/// The tests of crates that run on real time.
pub(crate) const CRATE_TESTS: [Step; 3] = [Step::WorkspaceTests, Step::DocExamples, Step::Interfaces];

/// All checks that run no test.
pub(crate) fn lints() -> Vec<Step> {
    [CLIPPY.to_vec(), lints_without_clippy()].concat()
}

fn lints_without_clippy() -> Vec<Step> {
    let mut plan = TIDY.to_vec();
    plan.push(Step::Format);
    plan.extend(Language::ALL.map(Step::Lint));
    plan.extend([Step::Licences, Step::CratePackages, Step::Book]);
    plan
}

/// The tests that run on simulated time.
pub(crate) fn simulations() -> Vec<Step> {
    let scenarios = SCENARIOS.iter().filter(|scenario| scenario.usual_seeds > 0);
    let runs = scenarios.map(|scenario| Step::Simulation { scenario, seeds: 0..scenario.usual_seeds });
    runs.chain([Step::SimulatorTests]).collect()
}

/// The steps of the usual run, without the builds that they need.
pub(crate) fn plan() -> Vec<Step> {
    [CRATE_TESTS.to_vec(), simulations(), vec![Step::EndToEnd], lints()].concat()
}

/// Runs the steps of [`plan`], several at a time.
pub(crate) fn run(steps: &mut Steps) {
    // The build of the binary is mostly a chain, which leaves a processor for the lints.
    let lint = |steps: &mut Steps| {
        for step in CLIPPY {
            step.run(steps);
        }
    };
    steps.beside(lint, build_and_test);
}

fn build_and_test(steps: &mut Steps) {
    steps.together(|steps| Step::Tools.run(steps), |steps| Step::BuildBinary.run(steps));
    let (built, is_built) = std::sync::mpsc::channel::<()>();
    let background = |steps: &mut Steps| {
        Step::BuildTests.run(steps);
        drop(built);
        for step in [lints_without_clippy(), simulations()].concat() {
            step.run(steps);
        }
    };
    steps.beside(background, |steps| {
        Step::EndToEnd.run(steps);
        // The channel closes when the build ends.
        let _ = is_built.recv();
        for step in CRATE_TESTS {
            step.run(steps);
        }
    });
}

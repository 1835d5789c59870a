//! The parts of the full run. Each but the soak should take at most 30 minutes on two slow cores, once the builds before it are done.
//!
//! Invariant: every step of the usual run, every seed and every slow test is in exactly one part.

use anyhow::{Result, ensure};
use xtask::workspace::Package;

use crate::simulation::SCENARIOS;
use crate::step::Step;
use crate::{subjects, suite};

/// Steps that pass or fail together.
pub(crate) struct Part {
    pub(crate) name: String,
    pub(crate) plan: Vec<Step>,
}

impl Part {
    /// Whether `name` is the part's name or its group: `sim` and `sim-strong` both match `sim-strong-2`.
    fn matches(&self, name: &str) -> bool {
        self.name.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    }
}

/// All parts, in the order of the full run.
pub(crate) fn all(packages: &[Package]) -> Vec<Part> {
    let mut parts = Vec::new();
    let mut add = |name: &str, plan: &[Step]| parts.push(Part { name: name.to_owned(), plan: plan.to_vec() });

    add("build-binary", &[Step::Tools, Step::BuildBinary]);
    add("build-tests", &[Step::BuildSimulator, Step::BuildTests]);
    add("usual-lints", &suite::lints());
    add("usual-crates", &suite::CRATE_TESTS);
    add("usual-sim", &suite::simulations());
    add("usual-e2e", &[Step::EndToEnd]);

    add("build-release", &[Step::BuildRelease]);
    for subject in subjects::all() {
        add(&format!("e2e-{subject}"), &[Step::SlowEndToEnd { subject }]);
    }
    add("build-last-release", &[Step::BuildLastRelease]);
    add("upgrade", &[Step::Upgrade]);
    add("soak", &[Step::Soak]);
    add("histories", &[Step::Histories]);
    add("time-bounds", &[Step::TimeBounds]);
    add("clients", &[Step::Clients]);
    add("apps", &[Step::Applications]);

    for package in packages {
        let slow = slow_tests(package);
        if !slow.is_empty() {
            add(&slow_part_name(package), &slow);
        }
    }
    add("lints", &[Step::ClippyAllFeatures, Step::ClippyOtherWorkspaces]);
    add("advisories", &[Step::Advisories]);
    add("features", &[Step::ClippyEachFeature]);
    add("docs", &[Step::Rustdoc, Step::AllDocExamples]);
    add("library", &[Step::OutsideProgram]);
    add("sources", &[Step::Sources, Step::Archive]);
    add("build-fuzz", &[Step::BuildFuzzTargets]);
    add("fuzz", &[Step::Fuzzing]);

    add("build-sim", &[Step::BuildFastSimulator]);
    for scenario in SCENARIOS {
        for (index, seeds) in scenario.further_seeds().enumerate() {
            add(&format!("sim-{}-{}", scenario.name, index + 1), &[Step::Simulation { scenario, seeds }]);
        }
    }
    parts
}

/// The parts that match one of `names`, or all parts if there is no name.
pub(crate) fn named(packages: &[Package], names: &[String]) -> Result<Vec<Part>> {
    let mut parts = all(packages);
    for name in names {
        let is_known = parts.iter().any(|part| part.matches(name));
        ensure!(is_known, "there is no part `{name}`; `cargo xtask test --full --list` shows the parts");
    }
    parts.retain(|part| names.is_empty() || names.iter().any(|name| part.matches(name)));
    Ok(parts)
}

/// The name of the part with the slow tests of a package.
pub(crate) fn slow_part_name(package: &Package) -> String {
    format!("slow-{}", package.name.trim_start_matches("slipring-"))
}

fn slow_tests(package: &Package) -> Vec<Step> {
    let targets = package.tests.iter().filter(|target| target.is_slow);
    targets
        .map(|target| Step::SlowTests { package: package.name.clone(), target: target.name.clone() })
        .collect()
}

#[cfg(test)]
mod tests {
    use xtask::shell::root;
    use xtask::workspace;

    use super::*;

    fn full_plan() -> Vec<Step> {
        all(&workspace::packages().expect("the workspace")).into_iter().flat_map(|part| part.plan).collect()
    }

    #[test]
    fn each_seed_runs_once() {
        let plan = full_plan();
        for expected in SCENARIOS {
            let seeds = plan.iter().flat_map(|step| match step {
                Step::Simulation { scenario, seeds } if *scenario == expected => seeds.clone(),
                _ => 0..0,
            });
            assert!(seeds.eq(0..expected.seeds), "{}", expected.name);
        }
        assert!(SCENARIOS.iter().map(|scenario| scenario.seeds).sum::<u64>() >= 7000);
    }

    #[test]
    fn each_slow_end_to_end_file_runs_once() -> Result<()> {
        let modules = subjects::modules(&root())?;
        let mut files = Vec::new();
        for step in full_plan() {
            if let Step::SlowEndToEnd { subject } = step {
                files.extend(subjects::files(subject, &modules));
            }
        }
        let slow = std::fs::read_to_string(root().join("tests/e2e/slow.txt"))?;
        for (module, _) in slow.lines().filter_map(|line| line.split_once(".py::")) {
            assert_eq!(files.iter().filter(|file| **file == subjects::path(module)).count(), 1, "{module}");
        }
        Ok(())
    }

    #[test]
    fn each_usual_step_and_slow_target_runs_once() -> Result<()> {
        let plan = full_plan();
        let slow: Vec<Step> = workspace::packages()?.iter().flat_map(slow_tests).collect();
        assert!(!slow.is_empty());
        for expected in [suite::plan(), slow].concat() {
            assert_eq!(plan.iter().filter(|step| **step == expected).count(), 1, "{expected:?}");
        }
        Ok(())
    }

    #[test]
    fn builds_are_in_earlier_parts_than_their_tests() {
        let mut done = Vec::new();
        for part in all(&[]) {
            assert!(part.plan.iter().flat_map(Step::needs).all(|need| done.contains(need)), "{}", part.name);
            done.extend(part.plan);
        }
    }

    #[test]
    fn name_selects_one_part_or_a_group() -> Result<()> {
        let packages = workspace::packages()?;
        for part in all(&packages) {
            assert_eq!(named(&packages, &[part.name])?.len(), 1);
        }
        assert_eq!(named(&packages, &["e2e".to_owned()])?.len(), subjects::all().count());
        assert!(named(&packages, &["e2".to_owned()]).is_err());
        Ok(())
    }
}

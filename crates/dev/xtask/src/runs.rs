//! The command `test`: its options choose the usual run, the tests of a change, or parts of the full run.

use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use xtask::shell::root;
use xtask::steps::Steps;
use xtask::workspace;

use crate::full::{self, IfPassed};
use crate::step::{self, Step};
use crate::{changed, git, parts, subjects, suite};

#[derive(Args)]
pub(crate) struct Options {
    /// Test only what the uncommitted changes can affect.
    #[arg(long, conflicts_with_all = ["full", "part"])]
    changed: bool,
    /// With --changed: compare the files with this revision instead of HEAD.
    #[arg(long, value_name = "REV", requires = "changed", conflicts_with_all = ["full", "part"])]
    since: Option<String>,
    /// Run all parts of the full run that have not yet passed on these files. Takes hours.
    #[arg(long)]
    full: bool,
    /// Run a part of the full run, or a group such as `sim`. May be repeated. With --full, omit parts that have passed.
    #[arg(long, value_name = "NAME")]
    part: Vec<String>,
    /// Run nothing. Print the parts with their last results, or the plan of --changed.
    #[arg(long, conflicts_with = "only")]
    list: bool,
    /// Run only the steps with this text in their names, and remember no result. May be repeated.
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let mut steps = Steps::only(options.only.clone());
    if options.changed {
        run_changed(options, steps)
    } else if options.full || options.list || !options.part.is_empty() {
        run_parts(options, steps)
    } else {
        suite::run(&mut steps);
        Ok(steps.finish())
    }
}

fn run_changed(options: &Options, mut steps: Steps) -> Result<ExitCode> {
    let revision = options.since.as_deref().unwrap_or("HEAD");
    let files = git::changed_files(revision)?;
    let mut plan = changed::plan(&files, &workspace::packages()?, &subjects::modules(&root())?);
    println!("files changed since {revision}: {}", files.len());
    for file in &plan.unknown_files {
        println!("{file} may affect any test");
    }
    for step in &plan.steps {
        println!("  {}", step.name());
    }
    for part in &plan.related_parts {
        println!("slower tests of these files: cargo xtask test --part {part}");
    }
    if options.list {
        return Ok(ExitCode::SUCCESS);
    }
    if plan.steps.is_empty() {
        println!("nothing to run; --since REV includes committed changes");
        println!("{}", steps.sum());
        return Ok(ExitCode::SUCCESS);
    }
    if plan.unknown_files.is_empty() {
        step::run_with_needs(&plan.steps, &mut steps);
    } else {
        // The usual run is faster than its steps in sequence.
        let usual = suite::plan();
        plan.steps.retain(|step| !usual.contains(step));
        step::run_with_needs(&plan.steps, &mut steps);
        suite::run(&mut steps);
    }
    Ok(steps.finish())
}

fn run_parts(options: &Options, mut steps: Steps) -> Result<ExitCode> {
    let parts = parts::named(&workspace::packages()?, &options.part)?;
    if options.list {
        full::list(&parts)?;
        return Ok(ExitCode::SUCCESS);
    }
    if options.only.is_empty() {
        let if_passed = if options.full { IfPassed::Reuse } else { IfPassed::Repeat };
        full::run(&parts, if_passed, &mut steps)?;
    } else {
        for step in parts.iter().flat_map(|part| &part.plan) {
            step.run(&mut steps);
        }
    }
    Ok(steps.finish())
}

/// Runs some steps, and prints their sum.
pub(crate) fn run_plan(plan: &[Step]) -> ExitCode {
    let mut steps = Steps::default();
    step::run_with_needs(plan, &mut steps);
    steps.finish()
}

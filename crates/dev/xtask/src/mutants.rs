//! A test of the unit tests: do they detect small mistakes in critical code?
//!
//! cargo-mutants plants the mistakes one at a time in a copy of the workspace and runs the unit tests of the
//! crate. `.cargo/mutants.toml` lists the code that it changes, the exceptions, and their reasons.

use std::process::Command;

use anyhow::{Context, Result, bail};

use xtask::shell::root;
use xtask::tools;

/// The most kilobytes of memory per mistake. An endless loop must end before the machine runs out of memory.
const MEMORY_KB: &str = "6291456";
/// The exit code of cargo-mutants if every mistake was detected, some by tests that did not end.
const HUNG: i32 = 3;
/// Each build runs for only a second, so a fast build matters more than fast code.
const QUICK: &[(&str, &str)] = &[("CARGO_PROFILE_DEV_OPT_LEVEL", "0"), ("CARGO_PROFILE_DEV_DEBUG", "0")];

/// Plants every mistake, or those in some crates. Fails if the tests pass in spite of one.
pub(crate) fn run(packages: &[String]) -> Result<()> {
    tools::mutants()?;
    let out = root().join("target/mutants");
    std::fs::create_dir_all(&out)?;
    let out = out.to_string_lossy();
    let limit = format!("ulimit -v {MEMORY_KB} && exec cargo mutants \"$@\"");
    let mut line = vec!["-c", &limit, "mutants", "--output", &out];
    match packages {
        [] => line.push("--workspace"),
        some => some.iter().for_each(|package| line.extend(["--package", package])),
    }
    let mut planting = Command::new("sh");
    planting.args(line).envs(QUICK.iter().copied()).current_dir(root());
    match planting.status().context("the shell cannot be run")?.code() {
        Some(0 | HUNG) => Ok(()),
        _ => bail!("tests pass in spite of mistakes; see {out}/mutants.out/missed.txt"),
    }
}

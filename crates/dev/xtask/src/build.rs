//! The kinds of build.
//!
//! Tests share one build, with the flag that the simulator needs and the features of the whole workspace. Releases and lints
//! are built without any flag, as on a user's machine. They have a folder of their own, so that neither replaces the other.

use std::path::PathBuf;

use anyhow::Result;

use crate::shell::{cargo, root, run_with, words};
use crate::workspace;

/// Beside this package, any other one gets the features of the whole workspace.
pub const SAME_FEATURES: &str = "--package=slipring-features";
/// The package and the program of the simulator.
pub const SIMULATOR: &str = "slipring-sim";
/// Every build with the simulator enables its command line, so that the simulator is compiled once.
pub const SIMULATOR_CLI: &str = "--features=slipring-sim/cli";
/// Replaces the flags of `.cargo/config.toml` by none.
pub const NO_FLAGS: (&str, &str) = ("CARGO_ENCODED_RUSTFLAGS", "");

/// The options of Cargo that select packages with the features of the shared build.
pub fn select(names: &[&str]) -> Result<Vec<String>> {
    let mut options = vec![SAME_FEATURES.to_owned()];
    options.extend(names.iter().map(|name| format!("--package={name}")));
    let packages = workspace::packages()?;
    let mut selected = packages.iter().filter(|package| names.contains(&package.name.as_str()));
    // Cargo accepts only features of the selected packages and of their direct dependencies.
    if selected.any(|package| package.name == SIMULATOR || package.uses(SIMULATOR)) {
        options.push(SIMULATOR_CLI.to_owned());
    }
    Ok(options)
}

/// Builds a program as the tests have it. Its package has the same name. Returns its path.
pub fn for_tests(program: &str) -> Result<PathBuf> {
    cargo(&[vec!["build", "--bin", program], words(&select(&[program])?)].concat())?;
    Ok(path_for_tests(program))
}

/// Builds a program with [`for_tests`], and runs it.
pub fn run(program: &str, arguments: &[&str]) -> Result<()> {
    run_with(&for_tests(program)?.to_string_lossy(), arguments, &[])
}

/// The path of a program that [`for_tests`] builds.
#[must_use]
pub fn path_for_tests(program: &str) -> PathBuf {
    target().join("debug").join(program)
}

/// Builds an optimized simulator with the checks of the tests' build. Returns its path.
pub fn fast_simulator() -> Result<PathBuf> {
    cargo(&["build", "--profile=seeds", "--package", SIMULATOR, SIMULATOR_CLI, "--bin", SIMULATOR])?;
    Ok(target().join("seeds").join(SIMULATOR))
}

/// Builds the binary that users build. Returns its path.
pub fn release() -> Result<PathBuf> {
    release_of("slipring")
}

/// As [`release`], for any program whose package has the same name.
pub fn release_of(program: &str) -> Result<PathBuf> {
    run_with("cargo", &["build", "--release", "--package", program, &plain_target()], &[NO_FLAGS])?;
    Ok(target().join("plain/release").join(program))
}

/// Builds a binary that is almost as fast as [`release`], and is rebuilt much sooner after an edit. Returns its path.
pub fn optimized() -> Result<PathBuf> {
    run_with("cargo", &["build", "--profile=optimized", "--package=slipring", &plain_target()], &[NO_FLAGS])?;
    Ok(target().join("plain/optimized/slipring"))
}

/// The option that names the folder of builds without flags.
#[must_use]
pub fn plain_target() -> String {
    format!("--target-dir={}", target().join("plain").display())
}

fn target() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

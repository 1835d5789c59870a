//! The two kinds of build.
//!
//! Tests share one build, with the flag that the simulator needs and the features of the whole workspace. Releases and lints
//! are built without any flag, as on a user's machine. They have a folder of their own, so that neither replaces the other.

use std::path::PathBuf;

use anyhow::Result;

use crate::shell::{cargo, root, run_with};

/// Beside this package, any other one gets the features of the whole workspace.
pub const SAME_FEATURES: &str = "--package=slipring-features";
/// Replaces the flags of `.cargo/config.toml` by none.
pub const NO_FLAGS: (&str, &str) = ("CARGO_ENCODED_RUSTFLAGS", "");

/// Builds a program as the tests have it. Its package has the same name. Returns its path.
pub fn for_tests(program: &str) -> Result<PathBuf> {
    cargo(&["build", SAME_FEATURES, "--package", program, "--bin", program])?;
    Ok(path_for_tests(program))
}

/// The path of a program that [`for_tests`] builds.
#[must_use]
pub fn path_for_tests(program: &str) -> PathBuf {
    target().join("debug").join(program)
}

/// Builds the binary that users build. Returns its path.
pub fn release() -> Result<PathBuf> {
    run_with("cargo", &["build", "--release", "--package", "slipring", &plain_target()], &[NO_FLAGS])?;
    Ok(target().join("plain/release/slipring"))
}

/// The option that names the folder of builds without flags.
#[must_use]
pub fn plain_target() -> String {
    format!("--target-dir={}", target().join("plain").display())
}

fn target() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

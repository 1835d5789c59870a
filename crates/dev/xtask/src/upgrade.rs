//! A rolling upgrade of real processes, from a release to the current tree.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use xtask::shell::{output, root, run_in, run_with};
use xtask::steps::Tally;

/// The commit of the last release.
pub(crate) const LAST_RELEASE: &str = "847a2451";

/// Runs the tests that need the binary of a release beside the current one.
pub(crate) fn run(revision: &str, binary: &Path) -> Result<Tally> {
    let before = build(revision)?;
    let variables = [("SLIPRING_BINARY_BEFORE", &*before.to_string_lossy())];
    crate::e2e::run_with(binary, &["tests/e2e/upgrading.py".to_owned()], &variables)
}

/// Builds a commit in `target/releases`, with its own settings. A later run finds the build there.
fn build(revision: &str) -> Result<PathBuf> {
    let commit = output("git", &["rev-parse", "--verify", &format!("{revision}^{{commit}}")]);
    let commit = commit.with_context(|| {
        format!("{revision} is no commit of this clone; a shallow one lacks the older ones")
    })?;
    let folder = root().join("target/releases").join(commit.trim());
    let archive = folder.with_extension("tar");
    std::fs::create_dir_all(&folder)?;
    run_with("git", &["archive", &format!("--output={}", archive.display()), commit.trim()], &[])?;
    run_in(&folder, "tar", &["-xf", &archive.to_string_lossy()], &[])?;
    // Cargo would add the flags of this checkout to those of the release.
    let flags = [("CARGO_ENCODED_RUSTFLAGS", "--cfg\x1ftokio_unstable")];
    run_in(
        &folder,
        "cargo",
        &["build", "--locked", "--release", "--package=slipring", "--target-dir=target"],
        &flags,
    )?;
    Ok(folder.join("target/release/slipring"))
}

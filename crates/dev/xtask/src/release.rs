//! The current tree against a release: its source, its binary, and a rolling upgrade from it.

use std::path::{Path, PathBuf};

use anyhow::Result;
use xtask::shell::{root, run_in, run_with};
use xtask::tally::Tally;

use crate::{e2e, git};

/// A released version.
pub(crate) struct Release {
    pub(crate) number: &'static str,
    /// A clone may lack the tags, so the tests find a release by its commit.
    pub(crate) commit: &'static str,
}

pub(crate) const LAST_RELEASE: Release = Release { number: "0.1.4", commit: "21b927ec" };

/// Runs the tests that need the binary of a release beside the current one.
pub(crate) fn upgrade(revision: &str, binary: &Path) -> Result<Tally> {
    let before = build(revision)?;
    let variables = [("SLIPRING_BINARY_BEFORE", &*before.to_string_lossy())];
    e2e::run_with(
        binary,
        &["tests/e2e/upgrading.py", "tests/e2e/upgrading_held.py", "tests/e2e/upgrading_regions.py"]
            .map(str::to_owned),
        &variables,
    )
}

/// Builds a commit with its own settings, and returns its binary. A later run finds the build.
pub(crate) fn build(revision: &str) -> Result<PathBuf> {
    let folder = unpack(revision)?;
    // Cargo would add the flags of this checkout to those of the release.
    let flags = [("CARGO_ENCODED_RUSTFLAGS", "--cfg\x1ftokio_unstable")];
    let line = ["build", "--locked", "--release", "--package=slipring", "--target-dir=target"];
    run_in(&folder, "cargo", &line, &flags)?;
    Ok(folder.join("target/release/slipring"))
}

/// Writes the files of a commit into `target/releases`, and returns their folder.
pub(crate) fn unpack(revision: &str) -> Result<PathBuf> {
    let commit = git::commit(revision)?;
    let folder = root().join("target/releases").join(&commit);
    let archive = folder.with_extension("tar");
    std::fs::create_dir_all(&folder)?;
    run_with("git", &["archive", &format!("--output={}", archive.display()), &commit], &[])?;
    run_in(&folder, "tar", &["-xf", &archive.to_string_lossy()], &[])?;
    Ok(folder)
}

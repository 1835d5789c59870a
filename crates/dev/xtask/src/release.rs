//! The current tree against a release: a rolling upgrade from it, and its own end-to-end tests on the new binary.

use std::path::{Path, PathBuf};

use anyhow::Result;
use xtask::shell::{root, run_in, run_with};
use xtask::tally::{MissingTool, Tally};

use crate::e2e::{self, Pytest};
use crate::{git, patches, subjects};

/// A released version.
pub(crate) struct Release {
    pub(crate) number: &'static str,
    /// A clone may lack the tags, so the tests find a release by its commit.
    pub(crate) commit: &'static str,
}

pub(crate) const LAST_RELEASE: Release = Release { number: "0.1.4", commit: "21b927ec" };

/// The corrections of the last release's tests.
const PATCHES: &str = "tests/offered/patches";
/// The folders in `target` that the tests of a release share with this checkout.
const SHARED: [&str; 4] = ["clients", "dashboard", "e2e-logs", "tools"];

/// Runs the tests that need the binary of a release beside the current one.
pub(crate) fn upgrade(revision: &str, binary: &Path) -> Result<Tally> {
    let before = build(revision)?;
    let variables = [("SLIPRING_BINARY_BEFORE", &*before.to_string_lossy())];
    e2e::run_with(
        binary,
        &["tests/e2e/upgrading.py", "tests/e2e/upgrading_regions.py"].map(str::to_owned),
        &variables,
    )
}

/// Runs the end-to-end tests of the last release on `binary`, with their patches. `arguments` go to pytest.
pub(crate) fn end_to_end(binary: &Path, arguments: &[String], flaky: &mut Vec<String>) -> Result<Tally> {
    let checkout = unpack(LAST_RELEASE.commit)?;
    extract(&[&patched_tree()?, patches::TESTS], &checkout)?;
    share_tools(&checkout)?;
    Pytest { checkout: &checkout, binary, variables: &[] }.run_with_retry(arguments, flaky)
}

/// Checks that the patches apply to the last release, without unpacking it.
pub(crate) fn check_patches() -> Result<()> {
    git::commit(LAST_RELEASE.commit)
        .map_err(|_| MissingTool("this clone lacks the commit of the last release".to_owned()))?;
    patched_tree().map(drop)
}

fn patched_tree() -> Result<String> {
    patches::apply(&root(), &git::commit(LAST_RELEASE.commit)?, &root().join(PATCHES))
}

/// The last release's end-to-end files of a subject.
pub(crate) fn files(subject: &str) -> Result<Vec<String>> {
    Ok(subjects::files(subject, &subjects::modules(&unpack(LAST_RELEASE.commit)?)?))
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
    extract(&[&commit], &folder)?;
    Ok(folder)
}

/// Writes files into a folder, over those that it has. `selection` is a commit or a tree, and optionally paths in it.
fn extract(selection: &[&str], folder: &Path) -> Result<()> {
    let archive = folder.with_extension("tar");
    let output = format!("--output={}", archive.display());
    std::fs::create_dir_all(folder)?;
    run_with("git", &[&["archive", &output], selection].concat(), &[])?;
    run_in(folder, "tar", &["-xf", &archive.to_string_lossy()], &[])
}

fn share_tools(checkout: &Path) -> Result<()> {
    std::fs::create_dir_all(checkout.join("target"))?;
    for name in SHARED {
        std::fs::create_dir_all(root().join("target").join(name))?;
        let link = checkout.join("target").join(name);
        if !link.is_symlink() {
            std::os::unix::fs::symlink(Path::new("../../..").join(name), link)?;
        }
    }
    Ok(())
}

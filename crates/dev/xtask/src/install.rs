//! Installs Slipring as users do: outside the checkout, so that none of its settings applies.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::TempDir;
use xtask::build::{NO_FLAGS, plain_target};
use xtask::shell::{cargo, output, root, run_in};

use crate::git;

const PREFIX: &str = "target/installed";
/// The line of the README that a program needs, with `URL` for the address of the repository.
const DEPENDENCY: &str = "slipring = { git = \"URL\"";

/// Installs the binary with Cargo from a git repository that has the current tree, and runs its demonstration.
/// Does nothing if the installed binary was built from the same files.
pub(crate) fn from_git() -> Result<()> {
    let prefix = root().join(PREFIX);
    let stamp = prefix.join("tree");
    let tree = git::snapshot(&root())?.tree;
    if installed().exists() && std::fs::read_to_string(&stamp).is_ok_and(|built| built == tree) {
        return Ok(());
    }
    // An interrupted run must not leave a new binary beside the old stamp.
    std::fs::create_dir_all(&prefix)?;
    std::fs::write(&stamp, "")?;
    let repository = repository()?;
    let url = url(&repository);
    let place = format!("--root={}", prefix.display());
    // Cargo believes that the sources from a repository never change, so it would install the crates of an earlier run.
    cargo(&["clean", "--workspace", "--release", &plain_target()])?;
    let line = ["install", "--locked", "--force", "--git", &url, "slipring", &place, &plain_target()];
    run_in(tempfile::tempdir()?.path(), "cargo", &line, &[NO_FLAGS])?;
    demonstrate(&installed())?;
    Ok(std::fs::write(stamp, tree)?)
}

/// The binary that [`from_git`] installs.
pub(crate) fn installed() -> PathBuf {
    root().join(PREFIX).join("bin/slipring")
}

/// Unpacks the archive of a release as the manual says, and runs its demonstration.
pub(crate) fn from_archive(archive: &Path) -> Result<()> {
    let prefix = tempfile::tempdir()?;
    run_in(archive.parent().context("it is in a folder")?, "sha256sum", &["--check", "SHA256SUMS"], &[])?;
    run_in(prefix.path(), "tar", &["-xzf", &archive.to_string_lossy(), "--strip-components=1"], &[])?;
    demonstrate(&prefix.path().join("bin/slipring"))
}

/// Checks a new program that depends on the library by the line in the README, and also with its default features. The program has
/// no lock file, so it gets the newest versions of all libraries.
pub(crate) fn as_library() -> Result<()> {
    let (repository, program) = (repository()?, tempfile::tempdir()?);
    let readme = std::fs::read_to_string(root().join("README.md"))?;
    let line =
        readme.lines().find(|line| line.starts_with(DEPENDENCY)).context("the README lacks its line")?;
    std::fs::create_dir(program.path().join("src"))?;
    std::fs::copy(root().join("examples/embedded/src/main.rs"), program.path().join("src/main.rs"))?;
    for line in [line, &format!("{DEPENDENCY} }}")] {
        let manifest = format!(
            "[package]\nname = \"program\"\nedition = \"2024\"\n\n[dependencies]\n{}\ntokio = {{ version = \"1\", features = [\"full\"] }}\n",
            line.replace("URL", &url(&repository))
        );
        std::fs::write(program.path().join("Cargo.toml"), manifest)?;
        run_in(program.path(), "cargo", &["check", "--quiet", &plain_target()], &[NO_FLAGS])?;
    }
    Ok(())
}

fn demonstrate(binary: &Path) -> Result<()> {
    run_in(tempfile::tempdir()?.path(), &binary.to_string_lossy(), &["demo", "--exit"], &[])
}

/// A repository with one commit: the current tree, with its changes that are not committed.
fn repository() -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    let own = format!("--git-dir={}", folder.path().display());
    output("git", &["init", "--quiet", "--bare", &folder.path().to_string_lossy()])?;
    output("git", &[&own, "--work-tree=.", "add", "--all"])?;
    let author = ["-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false"];
    output(
        "git",
        &[&author[..], &[&own, "--work-tree=.", "commit", "--no-verify", "--message=the current tree"]]
            .concat(),
    )?;
    Ok(folder)
}

fn url(repository: &TempDir) -> String {
    format!("file://{}", repository.path().display())
}

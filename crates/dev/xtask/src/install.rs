//! Installs Slipring as users do: outside the checkout, so that none of its settings applies.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::TempDir;
use xtask::build::{NO_FLAGS, plain_target};
use xtask::shell::{cargo, output, root, run_in};
use xtask::tally::Tally;

use crate::{e2e, git};

const PREFIX: &str = "target/installed";
/// The line of the README that a program needs, with `URL` for the address of the repository.
const DEPENDENCY: &str = "slipring = { git = \"URL\"";
const TUTORIAL: &str = "docs/use/tutorial.md";
/// The sources of the tutorial's program, with one folder for each version.
const TUTORIAL_SOURCES: &str = "examples/tickets";
const AUCTIONS_TUTORIAL: &str = "docs/use/auctions.md";
const AUCTIONS_SOURCES: &str = "examples/auctions";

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

/// Tests new programs that depend on the library through git. They have no lock file, so they get the newest versions of all
/// libraries. `binary` is the command line that administers them.
pub(crate) fn as_library(binary: &Path) -> Result<Tally> {
    let repository = repository()?;
    check_readme_line(&repository)?;
    deploy_tutorial(&repository, binary)
}

/// Checks the program of the README, with its line for the dependency, and also with its default features.
fn check_readme_line(repository: &TempDir) -> Result<()> {
    let program = tempfile::tempdir()?;
    let readme = std::fs::read_to_string(root().join("README.md"))?;
    let line =
        readme.lines().find(|line| line.starts_with(DEPENDENCY)).context("the README lacks its line")?;
    std::fs::create_dir(program.path().join("src"))?;
    let source = code_block(&readme, "rust").context("the README lacks its program")?;
    std::fs::write(program.path().join("src/main.rs"), source)?;
    for line in [line, &format!("{DEPENDENCY} }}")] {
        let manifest = format!(
            "[package]\nname = \"program\"\nedition = \"2024\"\n\n[dependencies]\n{}\ntokio = {{ version = \"1\", features = [\"full\"] }}\n",
            line.replace("URL", &url(repository))
        );
        std::fs::write(program.path().join("Cargo.toml"), manifest)?;
        run_in(program.path(), "cargo", &["check", "--quiet", &plain_target()], &[NO_FLAGS])?;
    }
    Ok(())
}

/// Builds the programs of both tutorials with the manifests on their pages, and deploys them.
fn deploy_tutorial(repository: &TempDir, binary: &Path) -> Result<Tally> {
    let tickets = new_program(repository, TUTORIAL)?;
    let first = install_tutorial(tickets.path(), TUTORIAL_SOURCES, "src")?;
    let second = install_tutorial(tickets.path(), TUTORIAL_SOURCES, "v2")?;
    let house = new_program(repository, AUCTIONS_TUTORIAL)?;
    let auctions = install_tutorial(house.path(), AUCTIONS_SOURCES, "src")?;
    let drills = ["tests/e2e/tutorial_drill.py", "tests/e2e/auction_drill.py"].map(str::to_owned);
    e2e::run_with(
        binary,
        &drills,
        &[("TICKETS_V1", &first), ("TICKETS_V2", &second), ("AUCTIONS", &auctions)],
    )
}

/// A package without sources, with the manifest on a page.
fn new_program(repository: &TempDir, page: &str) -> Result<TempDir> {
    let text = std::fs::read_to_string(root().join(page))?;
    let manifest = code_block(&text, "toml").with_context(|| format!("{page} lacks its Cargo.toml"))?;
    let program = tempfile::tempdir()?;
    std::fs::create_dir(program.path().join("src"))?;
    std::fs::write(program.path().join("Cargo.toml"), manifest.replace("URL", &url(repository)))?;
    Ok(program)
}

/// The first block of a page in this language.
fn code_block<'p>(page: &'p str, language: &str) -> Option<&'p str> {
    let (_, rest) = page.split_once(&format!("```{language}\n"))?;
    Some(rest.split_once("```")?.0)
}

/// Copies the sources of one version into `program`, and installs it. Returns the path of the binary.
fn install_tutorial(program: &Path, example: &str, folder: &str) -> Result<String> {
    for entry in std::fs::read_dir(root().join(example).join(folder))? {
        let entry = entry?;
        std::fs::copy(entry.path(), program.join("src").join(entry.file_name()))?;
    }
    let prefix = program.join("installed").join(folder);
    let place = format!("--root={}", prefix.display());
    // This level compiles faster than Cargo's default, and is fast enough for the test.
    let variables = [NO_FLAGS, ("CARGO_PROFILE_RELEASE_OPT_LEVEL", "s")];
    run_in(program, "cargo", &["install", "--path=.", &place, &plain_target()], &variables)?;
    let name = Path::new(example).file_name().context("an example has a name")?;
    Ok(prefix.join("bin").join(name).display().to_string())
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

//! Linters for all languages of the repository, and the checks of libraries: licences, duplicates and advisories.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, bail};
use xtask::build::{NO_FLAGS, SIMULATOR_CLI, plain_target};
use xtask::shell::{output, root, run_in, run_with, words};
use xtask::tally::MissingTool;
use xtask::{tools, workspace};

use crate::small_program::CORE;
use crate::{e2e, git, web};

/// The step for applications lints these folders, because their linters need its installations.
const LINTED_WITH_APPS: [&str; 3] = ["tests/apps/go", "tests/apps/node", "tests/apps/s3"];

/// The files that no linter checks, one in each line.
const EXEMPT: &str = "tests/unlinted.txt";
/// Workspaces of their own. They need libraries that nothing else compiles.
const OTHER_WORKSPACES: [&str; 2] = ["fuzz/Cargo.toml", "tests/clients/redis-rs/Cargo.toml"];
/// All targets but the integration tests. `--benches` includes the unit tests of libraries and programs.
///
/// `--all-targets` and `--tests` omit the slow tests, and make Cargo ignore a `--test` that names them.
const TARGETS: [&str; 5] = ["--workspace", "--lib", "--bins", "--examples", "--benches"];

/// Runs Clippy on every target that needs no optional library.
pub(crate) fn rust() -> Result<()> {
    let tests = workspace::packages()?.into_iter().flat_map(|package| package.tests);
    let tests: BTreeSet<String> = tests.filter(|test| !test.needs_features).map(|test| test.name).collect();
    let mut options = TARGETS.to_vec();
    options.push(SIMULATOR_CLI);
    options.extend(tests.iter().flat_map(|name| ["--test", name]));
    clippy(&options)
}

/// Runs Clippy on every target, with the large libraries of the optional discovery sources.
pub(crate) fn rust_with_all_features() -> Result<()> {
    clippy(&[&TARGETS[..], &["--test=*", "--all-features"]].concat())
}

/// Runs Clippy on the crate for embedding and the crates below it, without any feature.
pub(crate) fn without_features() -> Result<()> {
    clippy(&["--package", CORE, "--no-default-features"])
}

/// As [`without_features`], with each feature alone. The workspace turns many on together, which hides a missing one.
pub(crate) fn each_feature() -> Result<()> {
    let packages = workspace::packages()?;
    let core =
        packages.iter().find(|package| package.name == CORE).with_context(|| format!("{CORE} is gone"))?;
    for feature in &core.features {
        clippy(&["--package", CORE, "--no-default-features", "--features", feature])?;
    }
    Ok(())
}

/// Runs Clippy on the fuzz targets and on the test client.
pub(crate) fn other_workspaces() -> Result<()> {
    for manifest in OTHER_WORKSPACES {
        clippy(&["--manifest-path", manifest, "--all-targets", "--all-features"])?;
    }
    Ok(())
}

/// Clippy runs without compiler flags, so it also fails if a crate needs one.
fn clippy(options: &[&str]) -> Result<()> {
    run_with(
        "cargo",
        &[&["clippy", &plain_target()], options, &["--", "-D", "warnings"]].concat(),
        &[NO_FLAGS],
    )
}

/// A language other than Rust.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Language {
    Shell,
    C,
    Go,
    Java,
    Web,
    Python,
    Workflow,
    /// No linter is set up for it, so each of its files is an error.
    Unsupported,
}

impl Language {
    pub(crate) const ALL: [Self; 8] = [
        Self::Shell,
        Self::C,
        Self::Go,
        Self::Java,
        Self::Web,
        Self::Python,
        Self::Workflow,
        Self::Unsupported,
    ];

    /// The language of a path from the root.
    pub(crate) fn of(file: &str) -> Option<Self> {
        if file == ".ci/run" {
            return Some(Self::Shell);
        }
        match Path::new(file).extension()?.to_str()? {
            "sh" => Some(Self::Shell),
            "c" => Some(Self::C),
            "go" => Some(Self::Go),
            "java" => Some(Self::Java),
            "css" | "html" | "js" => Some(Self::Web),
            "yaml" | "yml" if file.starts_with(".github/workflows/") => Some(Self::Workflow),
            "py" => Some(Self::Python),
            "cc" | "cjs" | "cpp" | "h" | "jsx" | "mjs" | "ts" => Some(Self::Unsupported),
            _ => None,
        }
    }

    /// Checks all files in this language.
    pub(crate) fn lint(self) -> Result<()> {
        let exempt = std::fs::read_to_string(root().join(EXEMPT))?;
        let mut files = git::files()?;
        files.retain(|file| Self::of(file) == Some(self));
        files.retain(|file| !exempt.lines().any(|line| line == file));
        files.retain(|file| !LINTED_WITH_APPS.iter().any(|folder| Path::new(file).starts_with(folder)));
        if files.is_empty() {
            return Ok(());
        }
        let files = words(&files);
        match self {
            Self::Shell => run_with(&tools::SHELLCHECK.install()?, &files, &[]),
            Self::C => {
                let options = vec!["-std=c23", "-fsyntax-only", "-Wall", "-Wextra", "-Wpedantic", "-Werror"];
                run_with("cc", &[options, files].concat(), &[])
            }
            Self::Go => go(&files),
            Self::Java => {
                let options = vec!["-c", "tests/clients/java/checkstyle.xml"];
                run_with(&tools::CHECKSTYLE.install()?, &[options, files].concat(), &[])
            }
            Self::Web => web::lint(&files),
            Self::Python => python(&files),
            Self::Workflow => {
                let shellcheck = tools::SHELLCHECK.install()?;
                run_with(&tools::actionlint()?, &[vec!["-shellcheck", &shellcheck], files].concat(), &[])
            }
            Self::Unsupported => {
                bail!("no linter checks {files:?}: add the usual linter and type checker to lint.rs")
            }
        }
    }
}

/// Checks the format of each file, and vets its package.
fn go(files: &[&str]) -> Result<()> {
    tools::go()?;
    for file in files {
        go_format(file)?;
        run_in(&root().join(file).with_file_name(""), "go", &["vet", "."], &[])?;
    }
    Ok(())
}

/// Checks the format of a file in Go, or of all such files in a folder.
pub(crate) fn go_format(path: &str) -> Result<()> {
    // The program succeeds even if it lists a file.
    if !output("gofmt", &["-l", path])?.is_empty() {
        bail!("{path} is not formatted: run `gofmt -w {path}`");
    }
    Ok(())
}

/// Lints all files, and checks the types of those that are no tests.
fn python(files: &[&str]) -> Result<()> {
    let python = e2e::environment()?;
    let sources: Vec<&str> = files.iter().copied().filter(|file| !file.starts_with("tests/")).collect();
    let checks: [(&[&str], &[&str]); 3] = [
        (&["-m", "ruff", "check", "--no-cache"], files),
        (&["-m", "ruff", "format", "--no-cache", "--check"], files),
        (&["-m", "mypy", "--strict", "--cache-dir=target/mypy"], &sources),
    ];
    let mut checks = checks.into_iter().filter(|(_, files)| !files.is_empty());
    checks.try_for_each(|(line, files)| run_with(&python, &[line, files].concat(), &[]))
}

/// Checks the licences of all libraries, and that none is there twice without a reason in `deny.toml`.
pub(crate) fn libraries() -> Result<()> {
    let line = ["--workspace", "--all-features", "check", "--hide-inclusion-graph", "licenses", "bans"];
    run_with(&tools::CARGO_DENY.install()?, &line, &[])
}

/// Checks all libraries against the advisories of RustSec. It is skipped where their database cannot be fetched.
///
/// The result changes without a commit, so the usual run does not include it.
pub(crate) fn advisories() -> Result<()> {
    /// A firewall may drop the connection in silence.
    const FETCH_SECONDS_MAX: &str = "60";
    let deny = tools::CARGO_DENY.install()?;
    let fetch = ["--kill-after=5", FETCH_SECONDS_MAX, &deny, "fetch", "db"];
    if let Err(error) = run_with("timeout", &fetch, &[("GIT_TERMINAL_PROMPT", "0")]) {
        println!("{error:#}");
        bail!(MissingTool("the advisory database is out of reach".to_owned()));
    }
    run_with(&deny, &["--workspace", "--all-features", "check", "--disable-fetch", "advisories"], &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_manifest_hides_its_unit_tests_from_clippy() -> Result<()> {
        for package in workspace::packages()? {
            let manifest = std::fs::read_to_string(root().join(package.folder).join("Cargo.toml"))?;
            assert!(
                !manifest.contains("bench = false"),
                "`--benches` would omit a target of {}",
                package.name
            );
        }
        Ok(())
    }
}

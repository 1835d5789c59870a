//! Linters for all languages of the repository, and the check of licences and duplicates.

use std::path::Path;

use anyhow::{Result, bail};
use xtask::build::{NO_FLAGS, plain_target};
use xtask::shell::{output, root, run_in, run_with};
use xtask::tools;

use crate::{e2e, web};

/// The step for applications lints these folders, because their linters need its installations.
const LINTED_WITH_APPS: [&str; 2] = ["tests/apps/go", "tests/apps/node"];

/// The files that no linter checks, one in each line.
const EXEMPT: &str = "tests/unlinted.txt";
/// The endings of source files in languages for which no linter is set up here.
const WITHOUT_LINTER: [&str; 8] = ["cc", "cjs", "cpp", "h", "java", "jsx", "mjs", "ts"];
/// Workspaces of their own. They need libraries that nothing else compiles.
const OTHER_WORKSPACES: [&str; 2] = ["fuzz/Cargo.toml", "tests/clients/redis-rs/Cargo.toml"];

/// Runs Clippy on every target and feature. It runs without compiler flags, so it also fails if a crate needs one.
pub(crate) fn rust() -> Result<()> {
    // The first option omits the slow tests, which their manifests keep out of `cargo test`.
    ["--all-targets", "--test=*"].iter().try_for_each(|targets| clippy("--workspace", targets))
}

/// Runs Clippy on the fuzz targets and on the test client.
pub(crate) fn other_workspaces() -> Result<()> {
    OTHER_WORKSPACES
        .iter()
        .try_for_each(|manifest| clippy(&format!("--manifest-path={manifest}"), "--all-targets"))
}

fn clippy(packages: &str, targets: &str) -> Result<()> {
    let line = ["clippy", packages, targets, "--all-features", &plain_target(), "--", "-D", "warnings"];
    run_with("cargo", &line, &[NO_FLAGS])
}

/// Checks Python, C, Go, web pages and shell scripts. Fails on a file in a language without a linter.
pub(crate) fn other_languages() -> Result<()> {
    let exempt = std::fs::read_to_string(root().join(EXEMPT))?;
    let files = output("git", &["ls-files", "--cached", "--others", "--exclude-standard"])?;
    let is_of_apps = |file: &str| LINTED_WITH_APPS.iter().any(|folder| Path::new(file).starts_with(folder));
    let is_checked = |file: &&str| {
        !exempt.lines().any(|line| line == *file) && !is_of_apps(file) && root().join(file).exists()
    };
    let of = |endings: &[&str]| -> Vec<&str> {
        let has_ending = |file: &&str| {
            Path::new(file).extension().is_some_and(|own| endings.iter().any(|one| own == *one))
        };
        files.lines().filter(has_ending).filter(is_checked).collect()
    };
    if let [file, ..] = of(&WITHOUT_LINTER)[..] {
        bail!(
            "no linter checks {file}: add the usual one for its language, and its type checker, to lint.rs"
        );
    }
    run_with(&tools::SHELLCHECK.install()?, &[&[".ci/run"], &of(&["sh"])[..]].concat(), &[])?;
    for file in of(&["c"]) {
        run_with("cc", &["-fsyntax-only", "-Wall", "-Wextra", "-Wpedantic", "-Werror", file], &[])?;
    }
    go(&of(&["go"]))?;
    web::lint(&of(&["css", "html", "js"]))?;
    python(&of(&["py"]))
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

//! The tools for web pages: a linter for JavaScript, CSS and HTML, a type checker, and the check of accessibility.
//!
//! Their versions are in `tests/dashboard`, and they are installed in `target/dashboard`.

use anyhow::Result;
use xtask::shell::{root, run_with};
use xtask::tools;

const SOURCES: &str = "tests/dashboard";
const INSTALLED: &str = "target/dashboard";

/// Installs the tools if they are missing.
pub(crate) fn install() -> Result<()> {
    tools::node()?;
    tools::node_packages(&root().join(SOURCES), &root().join(INSTALLED))
}

/// Lints these files and checks their format. Also checks the types of the dashboard.
pub(crate) fn lint(files: &[&str]) -> Result<()> {
    install()?;
    run("biome", &[&["check", "--error-on-warnings"], files].concat())?;
    run("tsc", &["--project", SOURCES])
}

fn run(program: &str, arguments: &[&str]) -> Result<()> {
    run_with(
        &root().join(INSTALLED).join("node_modules/.bin").join(program).to_string_lossy(),
        arguments,
        &[],
    )
}

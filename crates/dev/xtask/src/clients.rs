//! Redis clients of several languages: builds a small program for each library, and tests all of them.
//!
//! The programs are in `tests/clients`, and the builds in `target/clients`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use xtask::shell::{output, root, run_in, run_with};
use xtask::tally::Tally;
use xtask::tools;

use crate::e2e;

/// The tests, and the variable with the names of the clients.
const TESTS: [&str; 4] = [
    "tests/e2e/test_first_program.py",
    "tests/e2e/test_matrix.py",
    "tests/e2e/test_programs.py",
    "tests/e2e/sentinel_clients.py",
];
const ALL: (&str, &str) = ("SLIPRING_CLIENTS", "all");

/// Each program in Go, and the file that names the version of its library.
const GO_USUAL: (&str, &str) = ("go-redis-9.18", "go.mod");
const GO_LATEST: (&str, &str) = ("go-redis-9.24", "latest.mod");

/// Builds every program and runs the tests with each.
pub(crate) fn run(binary: &Path, arguments: &[String]) -> Result<Tally> {
    e2e::prepare()?;
    if tools::recent_go().is_ok() {
        go(GO_LATEST)?;
        run_in(&sources().join("rueidis"), "go", &["build", "-o", &built("rueidis")?, "."], &[])?;
    }
    rust()?;
    tools::java()?;
    java()?;
    python()?;
    tools::script_clients()?;
    tools::import_sources()?;
    check_scripts()?;
    e2e::run_with(binary, &[&TESTS.map(str::to_owned), arguments].concat(), &[ALL])
}

/// Builds the programs that are ready in seconds, which `cargo xtask test` runs.
pub(crate) fn build_usual() -> Result<()> {
    tools::clients()?;
    match tools::recent_go() {
        Ok(()) => go(GO_USUAL)?,
        Err(error) => println!("tests of go-redis are skipped: {error}"),
    }
    exporter()?;
    node()
}

fn sources() -> PathBuf {
    root().join("tests/clients")
}

fn built(name: &str) -> Result<String> {
    let path = root().join("target/clients").join(name);
    path.into_os_string().into_string().ok().context("the path of the workspace is not text")
}

fn go((program, versions): (&str, &str)) -> Result<()> {
    let file = format!("-modfile={versions}");
    run_in(&sources().join("go-redis"), "go", &["build", &file, "-o", &built(program)?, "."], &[])
}

/// Links Debian's program to the path at which the tests expect it, including those of the last release.
fn exporter() -> Result<()> {
    let program = output("which", &[&tools::REDIS_EXPORTER.install()?])?;
    std::fs::create_dir_all(built("")?)?;
    run_with("ln", &["-sf", program.trim(), &built("redis_exporter")?], &[])
}

fn rust() -> Result<()> {
    let folder = format!("--target-dir={}", built("redis-rs")?);
    run_in(&sources().join("redis-rs"), "cargo", &["build", "--release", "--locked", &folder], &[])
}

fn node() -> Result<()> {
    tools::node_packages(&sources().join("node"), built("node")?.as_ref())
}

fn java() -> Result<()> {
    let project = sources().join("java/pom.xml");
    let libraries = PathBuf::from(built("java/lib")?);
    let project_text = project.to_str().context("the path of the workspace is not text")?;
    let maven = |goal: &str| run_with("mvn", &["-q", "-B", "-f", project_text, goal], &[]);
    tools::install_once(&libraries, &[&project], || maven("dependency:copy-dependencies"))?;
    maven("compile")
}

/// Checks the syntax of the programs in PHP and Ruby.
fn check_scripts() -> Result<()> {
    for script in ["php/serve.php", "php/predis.php", "php/phpredis.php"] {
        run_in(&sources(), "php", &["-l", script], &[])?;
    }
    run_in(&sources(), "ruby", &["-wc", "ruby/redis_rb.rb"], &[])
}

/// A later redis-py than the one that the other tests use.
fn python() -> Result<()> {
    let (python, folder) = (e2e::environment()?, built("redis-py")?);
    let wanted = sources().join("requirements.txt");
    let wanted_text = wanted.to_str().context("the path of the workspace is not text")?;
    tools::install_once(folder.as_ref(), &[&wanted], || {
        run_with(&python, &["-m", "pip", "install", "-q", "--target", &folder, "-r", wanted_text], &[])
    })
}

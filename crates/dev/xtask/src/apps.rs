//! Job queues, caches, locks and other libraries on Redis: installs them, lints their programs, and tests all.
//!
//! The programs are in `tests/apps`, and the libraries in `target/apps`. Only the full run needs them.

use std::path::Path;

use anyhow::{Context, Result};
use xtask::shell::{root, run_in, run_with};
use xtask::tally::Tally;
use xtask::tools;

use crate::{e2e, lint};

const GO: &str = "tests/apps/go";
const NODE: &str = "tests/apps/node";
const REQUIREMENTS: &str = "tests/apps/python/requirements.txt";
/// arq needs an older redis-py than the other libraries.
const ARQ_REQUIREMENTS: &str = "tests/apps/python/arq-requirements.txt";
const SIDEKIQ: [&str; 2] = ["tests/apps/ruby/sidekiq_app.rb", "tests/apps/ruby/sidekiq_bench.rb"];
const S3_SDKS: &str = "tests/apps/s3";
/// Pytest does not collect files with these names by itself.
const TESTS: [&str; 4] = [
    "tests/e2e/applications.py",
    "tests/e2e/round_trip_drill.py",
    "tests/e2e/sentinel_drill.py",
    "tests/e2e/s3_sdks.py",
];

/// Installs missing libraries, and runs the tests. `arguments` go to pytest.
pub(crate) fn run(binary: &Path, arguments: &[String]) -> Result<Tally> {
    tools::apps()?;
    tools::recent_go()?;
    tools::import_sources()?;
    python("python", REQUIREMENTS)?;
    python("arq", ARQ_REQUIREMENTS)?;
    node()?;
    go(GO, "go-apps")?;
    go(S3_SDKS, "s3-go")?;
    for program in SIDEKIQ {
        run_with("ruby", &["-wc", program], &[])?;
    }
    e2e::run_with(binary, &[&TESTS.map(str::to_owned), arguments].concat(), &[])
}

fn built(name: &str) -> Result<String> {
    let path = root().join("target/apps").join(name);
    path.into_os_string().into_string().ok().context("the path of the workspace is not text")
}

fn python(name: &str, requirements: &str) -> Result<()> {
    let folder = built(name)?;
    tools::install_once(folder.as_ref(), &[&root().join(requirements)], || {
        run_with("python3", &["-m", "venv", &folder], &[])?;
        run_with(&format!("{folder}/bin/python"), &["-m", "pip", "install", "-q", "-r", requirements], &[])
    })
}

fn node() -> Result<()> {
    let folder = built("node")?;
    tools::node_packages(&root().join(NODE), folder.as_ref())?;
    tools::node_packages(&root().join(S3_SDKS), built("s3-node")?.as_ref())?;
    run_with(&format!("{folder}/node_modules/.bin/oxlint"), &["--deny-warnings", NODE, S3_SDKS], &[])
}

fn go(folder: &str, program: &str) -> Result<()> {
    lint::go_format(folder)?;
    let sources = root().join(folder);
    run_in(&sources, "go", &["vet", "."], &[])?;
    run_in(&sources, "go", &["build", "-o", &built(program)?, "."], &[])
}

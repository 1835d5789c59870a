//! Faults on real processes: builds the harness, and runs one test.

use std::path::Path;

use anyhow::Result;
use clap::Args;

use xtask::build;
use xtask::shell::{root, run_with};

/// The settings of a test.
#[derive(Args)]
pub(crate) struct Options {
    /// The seed of the faults and the clients.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The seconds during which clients and faults are active.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The number of nodes, 2 to 50.
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// Give each node its own network namespace. Needs root.
    #[arg(long)]
    netns: bool,
}

/// Runs the test. A broken promise is an error, and its history is written to `target/processes`.
pub(crate) fn run(options: &Options, binary: &Path) -> Result<()> {
    let Options { seed, seconds, nodes, netns } = options;
    let mut line = vec![
        format!("--seed={seed}"),
        format!("--seconds={seconds}"),
        format!("--nodes={nodes}"),
        format!("--binary={}", binary.display()),
        format!("--folder={}", root().join("target/processes").display()),
    ];
    line.extend(netns.then(|| "--netns".to_owned()));
    let line: Vec<&str> = line.iter().map(String::as_str).collect();
    run_with(&build::for_tests("slipring-harness")?.to_string_lossy(), &line, &[])
}

/// The tests of the full run: a minute each on three nodes and on five.
pub(crate) fn storms(binary: &Path) -> Result<()> {
    let storm = |nodes| run(&Options { seed: nodes, seconds: 60, nodes, netns: false }, binary);
    [3, 5].into_iter().try_for_each(storm)
}

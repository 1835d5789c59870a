//! The soak: builds the last release, and runs all features together under faults.

use std::path::Path;

use anyhow::Result;
use clap::Args;
use xtask::tally::Tally;

use crate::e2e;
use crate::release::{self, LAST_RELEASE};

/// The soak of the full run.
pub(crate) const FULL: Options = Options { minutes: 60, seed: 1 };

/// The settings of a soak.
#[derive(Args)]
pub(crate) struct Options {
    /// The minutes until the final restore. Each fault occurs at least once, even if that takes longer.
    #[arg(long, default_value_t = FULL.minutes)]
    minutes: u32,
    /// The seed of the faults and the clients.
    #[arg(long, default_value_t = FULL.seed)]
    seed: u64,
}

/// Runs the soak. It writes its logs, histories and plots to `target/soak`.
pub(crate) fn run(options: &Options, binary: &Path) -> Result<Tally> {
    let before = release::build(LAST_RELEASE.commit)?;
    let variables = [
        ("SLIPRING_BINARY_BEFORE", &*before.to_string_lossy()),
        ("SOAK_MINUTES", &options.minutes.to_string()),
        ("SOAK_SEED", &options.seed.to_string()),
    ];
    e2e::run_with(binary, &["tests/e2e/soak.py", "--capture=no"].map(str::to_owned), &variables)
}

//! Collections and scripts on one node: against Valkey, and with very large keys.

mod bullmq;
pub(crate) mod commands;
mod kinds;
mod large;
mod memory;
mod tables;
mod waits;

use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};

use crate::comparison::run_all;
use crate::document::Section;
use crate::scale::Scale;
use crate::selection::{Parts, Selection};

/// The shortest load and the fewest members of a run for the manual.
const SECONDS: u64 = 10;
const MEMBERS: u32 = 1_000_000;

/// The options of `cargo xtask bench-types`.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    selection: Selection<Part>,
    /// The number of rounds. Each starts all systems again.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// The seconds of each load. Loads on large keys take a fifth of them, and at least one.
    #[arg(long, default_value_t = SECONDS, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// The members of a large key. The part `memory` has a fifth as many hashes.
    #[arg(long, default_value_t = MEMBERS, value_parser = clap::value_parser!(u32).range(10_000..=100_000_000))]
    members: u32,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    Commands,
    Memory,
    Large,
    Bullmq,
}

/// Runs the parts and prints their tables.
pub(crate) fn run(options: &Options) -> Result<()> {
    let &Options { rounds, seconds, members, .. } = options;
    if options.selection.write && (seconds < SECONDS || members < MEMBERS) {
        bail!(
            "the goals are for loads of {SECONDS} s and {MEMBERS} members; raise --seconds and --members, or omit --write"
        );
    }
    let (binary, time) = (options.selection.binary()?, Duration::from_secs(seconds));
    let scale = Scale { rounds, time, keys: members, binary, package: None };
    options.selection.run(Some(rounds), |part| part.measure(&scale))
}

impl Part {
    /// Returns the tables of the part, in Markdown.
    fn measure(self, scale: &Scale) -> Result<String> {
        Ok(match self {
            Self::Commands => tables::loads(&run_all(commands::all(scale))?),
            Self::Memory => tables::memory(&run_all(vec![memory::compare(scale)])?),
            Self::Large => {
                let results = run_all(large::all(scale))?;
                tables::loads(&results) + &tables::waits(&results)
            }
            Self::Bullmq => tables::loads(&run_all(vec![bullmq::compare(scale)?])?),
        })
    }
}

impl Parts for Part {
    fn section(self) -> Section {
        let begin = match self {
            Self::Commands => "<!-- written by cargo xtask bench-types --only commands --write -->\n",
            Self::Memory => "<!-- written by cargo xtask bench-types --only memory --write -->\n",
            Self::Large => "<!-- written by cargo xtask bench-types --only large --write -->\n",
            Self::Bullmq => "<!-- written by cargo xtask bench-types --only bullmq --write -->\n",
        };
        Section { document: "docs/reference/benchmarks.md", begin }
    }
}

//! How replicas converge: the purge of deleted keys, the repair of differences, the cost of both for a write, and the lag
//! between regions.

mod lag;
pub(crate) mod pipeline;
mod progress;
mod purge;
mod repair;
mod writes;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};

use crate::binary::binary;
use crate::document::Section;
use crate::selection::{Parts, Selection};

/// The sizes for which the goals are set.
const KEYS: u32 = 10_000_000;
const WAIT_SECONDS: u64 = 300;
const RATE: u32 = 10_000;
/// The shortest load of a run for the manual.
const SECONDS_MIN: u64 = 10;

/// The options of `cargo xtask bench-convergence`.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    selection: Selection<Part>,
    /// The keys of the parts `purge` and `repair`. The part `writes` has a hundredth of them.
    #[arg(long, default_value_t = KEYS, value_parser = clap::value_parser!(u32).range(10_000..=1_000_000_000))]
    keys: u32,
    /// The seconds between the last deletion and the last look at disk and memory, in the part `purge`.
    #[arg(long, default_value_t = WAIT_SECONDS, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    wait_seconds: u64,
    /// The rounds of the part `writes`. Each starts all clusters again.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// The seconds of each load in the parts `writes` and `lag`.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// The writes a second in the part `lag`.
    #[arg(long, default_value_t = RATE, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    rate: u32,
    /// A binary without hash tree and purge. The part `writes` needs it.
    #[arg(long, value_name = "FILE")]
    before: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Purge,
    Repair,
    Writes,
    Lag,
}

/// Runs the parts and prints their tables.
pub(crate) fn run(options: &Options) -> Result<()> {
    if options.selection.parts().contains(&Part::Writes) && options.before.is_none() {
        bail!(
            "the part `writes` compares two binaries; add --before FILE, or choose other parts with --only"
        );
    }
    let &Options { keys, wait_seconds, seconds, rate, .. } = options;
    if options.selection.write
        && (keys < KEYS || wait_seconds != WAIT_SECONDS || seconds < SECONDS_MIN || rate < RATE)
    {
        bail!(
            "the goals are for --keys {KEYS} --wait-seconds {WAIT_SECONDS} --rate {RATE}, and loads of at least \
             {SECONDS_MIN} s; use these sizes, or omit --write"
        );
    }
    let before = options.before.as_ref().map(|path| binary(Some(path))).transpose()?;
    let binary = options.selection.binary()?;
    options.selection.run(None, |part| part.measure(options, &binary, before.as_deref()))
}

impl Part {
    /// Returns the tables of the part, in Markdown.
    fn measure(self, options: &Options, binary: &str, before: Option<&str>) -> Result<String> {
        let time = Duration::from_secs(options.seconds);
        match self {
            Self::Purge => purge::measure(binary, options.keys, Duration::from_secs(options.wait_seconds)),
            Self::Repair => repair::measure(binary, options.keys),
            Self::Writes => {
                let before = before.context("--before is missing")?;
                writes::measure(binary, before, options.keys / 100, options.rounds, time)
            }
            Self::Lag => lag::measure(binary, options.rate, time),
        }
    }
}

impl Parts for Part {
    fn section(self) -> Section {
        let begin = match self {
            Self::Purge => "<!-- written by cargo xtask bench-convergence --only purge --write -->\n",
            Self::Repair => "<!-- written by cargo xtask bench-convergence --only repair --write -->\n",
            Self::Writes => "<!-- written by cargo xtask bench-convergence --only writes --write -->\n",
            Self::Lag => "<!-- written by cargo xtask bench-convergence --only lag --write -->\n",
        };
        Section { document: "docs/reference/benchmarks.md", begin }
    }
}

//! The built-in buckets beside Valkey, under loads that are long enough for flushes and merges.

mod confined;
mod goals;
mod large;
mod loads;
mod space;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};

use crate::binary::binary;
use crate::document::Section;
use crate::scale::Scale;
use crate::selection::{Parts, Selection};

/// The shortest load and the fewest keys of a run for the manual.
const SECONDS: u64 = 10;
const KEYS: u32 = 1_000_000;

/// The options of `cargo xtask bench-sustained`.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    selection: Selection<Part>,
    /// The number of rounds. Each starts all systems again.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// The seconds of each load. The part `space` overwrites for three times as long.
    #[arg(long, default_value_t = SECONDS, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// The number of keys. Other rows have a tenth of them, or ten times as many.
    #[arg(long, default_value_t = KEYS, value_parser = clap::value_parser!(u32).range(10_000..=100_000_000))]
    keys: u32,
    /// Also measure this binary from `cargo xtask package`, in the part `goals`.
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// `SET` and `GET` on one node and on three.
    Goals,
    /// Latencies with ten times as many keys.
    Large,
    /// Latencies with ten times as much data as memory. Needs the right to create a control group.
    BeyondMemory,
    /// The disk under steady overwrites.
    Space,
}

/// Runs the parts and prints their tables.
pub(crate) fn run(options: &Options) -> Result<()> {
    let &Options { rounds, seconds, keys, .. } = options;
    if options.selection.write && (seconds < SECONDS || keys != KEYS) {
        bail!(
            "the goals are for loads of {SECONDS} s and {KEYS} keys; omit --seconds and --keys, or --write"
        );
    }
    let package = options.package.as_ref().map(|path| binary(Some(path))).transpose()?;
    let (binary, time) = (options.selection.binary()?, Duration::from_secs(seconds));
    let scale = Scale { rounds, time, keys, binary, package };
    options.selection.run(Some(rounds), |part| match part {
        Part::Goals => goals::measure(&scale),
        Part::Large => large::many_keys(&scale),
        Part::BeyondMemory => large::beyond_memory(&scale),
        Part::Space => space::measure(&scale),
    })
}

impl Parts for Part {
    fn section(self) -> Section {
        let begin = match self {
            Self::Goals => "<!-- written by cargo xtask bench-sustained --only goals --write -->\n",
            Self::Large => "<!-- written by cargo xtask bench-sustained --only large --write -->\n",
            Self::BeyondMemory => {
                "<!-- written by cargo xtask bench-sustained --only beyond-memory --write -->\n"
            }
            Self::Space => "<!-- written by cargo xtask bench-sustained --only space --write -->\n",
        };
        Section { document: "docs/reference/benchmarks.md", begin }
    }
}

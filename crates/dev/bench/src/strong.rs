//! Strong buckets against etcd, Redis and NATS JetStream, and their cost at rest.
//!
//! Each load is one long turn, so that it contains the syncs, compactions and truncations of logs that it causes.

pub(crate) mod parts;
mod queues;
mod targets;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use clap::builder::PossibleValuesParser;
use indicatif::{ProgressBar, ProgressStyle};

use crate::binary::binary;
use crate::comparison::Comparison;
use crate::document::Section;
use crate::scale::Scale;

const BEGIN: &str = "<!-- written by cargo xtask bench-strong --write -->\n";
const SUMMARY: Section = Section { document: "docs/reference/benchmarks.md", begin: BEGIN };
const PARTS: Section = Section { document: "docs/reference/comparison.md", begin: BEGIN };
/// The shortest load and the fewest keys of a run for the manual.
const SECONDS: u64 = 10;
const KEYS: u32 = 1_000_000;

/// The options of `cargo xtask bench-strong`.
#[derive(Args)]
pub(crate) struct Options {
    /// Measure only this part. May be repeated.
    #[arg(long, value_name = "PART", value_parser = PossibleValuesParser::new(parts::NAMES))]
    only: Vec<String>,
    /// The number of rounds. Each starts all systems again.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// The seconds of each load.
    #[arg(long, default_value_t = SECONDS, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// The number of keys in the part `memory`. The part `redis` has a tenth of them, and `etcd` a hundredth.
    #[arg(long, default_value_t = KEYS, value_parser = clap::value_parser!(u32).range(10_000..=100_000_000))]
    keys: u32,
    /// Measure this binary of Slipring, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Write the results to docs/reference.
    #[arg(long, conflicts_with = "only")]
    write: bool,
}

/// Runs the comparisons and prints them.
pub(crate) fn run(options: &Options) -> Result<()> {
    let &Options { rounds, seconds, keys, .. } = options;
    if options.write && (seconds < SECONDS || keys < KEYS) {
        bail!(
            "the goals are for loads of {SECONDS} s and {KEYS} keys; raise --seconds and --keys, or omit --write"
        );
    }
    let binary = binary(options.binary.as_ref())?;
    let mut parts =
        parts::all(&Scale { rounds, time: Duration::from_secs(seconds), keys, binary, package: None });
    parts.retain(|part| options.only.is_empty() || options.only.iter().any(|name| name == part.name));
    let style = ProgressStyle::with_template("{elapsed_precise} {bar:30} {pos}/{len} {msg}")?;
    let progress = ProgressBar::new(parts.iter().map(Comparison::steps).sum()).with_style(style);
    let (began, mut results) = (Instant::now(), Vec::new());
    for part in parts {
        let result = part.run(&progress)?;
        progress.suspend(|| println!("{}", result.markdown()));
        results.push(result);
    }
    progress.finish_and_clear();
    let summary = format!(
        "{} processors, {rounds} rounds, loads of {seconds} s, {keys} keys in the part `memory`. The run took {:.0} s.\n{}",
        std::thread::available_parallelism()?,
        began.elapsed().as_secs_f64(),
        targets::markdown(&results)
    );
    println!("{summary}");
    if options.write {
        SUMMARY.write(&summary)?;
        let tables = results.iter().map(|part| format!("\n### strong: {}\n{}", part.name, part.markdown()));
        PARTS.write(&tables.collect::<String>())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_has_both_sections() {
        SUMMARY.read().and(PARTS.read()).expect("a long run can write its results");
    }
}

//! Slipring against other systems: the same load in turns, with throughput, latency and processor time side by side.
//!
//! Timings drift from minute to minute. So the systems take short turns, each round has fresh processes, and every figure is
//! the median of all rounds.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use clap::builder::PossibleValuesParser;
use indicatif::{ProgressBar, ProgressStyle};

use crate::binary::binary;
use crate::comparison::Comparison;
use crate::scale::Scale;
use crate::{goals, parts, report};

/// The longest load.
const SECONDS_MAX: f64 = 3600.0;

/// The options of `cargo xtask bench`.
#[derive(Args)]
pub(crate) struct Options {
    /// Measure only the most important rows, in about a minute.
    #[arg(long)]
    quick: bool,
    /// Measure only this part. May be repeated.
    #[arg(long, value_name = "PART", conflicts_with = "quick", value_parser = PossibleValuesParser::new(parts::NAMES))]
    only: Vec<String>,
    /// The number of rounds. Each starts all systems again.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// The seconds of each load.
    #[arg(long, default_value_t = 0.5)]
    seconds: f64,
    /// The number of keys, of 16 bytes each with values of 100. Parts with three processes have a tenth of them.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1000..=100_000_000))]
    keys: u32,
    /// Measure this binary of Slipring, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Also measure this binary from `cargo xtask package`, in the parts that have goals.
    #[arg(long, value_name = "FILE", conflicts_with = "quick")]
    package: Option<PathBuf>,
    /// Write the results and the plots to docs/reference. Takes about 30 minutes.
    #[arg(long, conflicts_with_all = ["quick", "only"])]
    write: bool,
}

/// Runs the comparisons and prints them.
pub(crate) fn run(options: &Options) -> Result<()> {
    if !(options.seconds > 0.0 && options.seconds <= SECONDS_MAX) {
        bail!("--seconds must be above 0, and at most {SECONDS_MAX}");
    }
    let package = options.package.as_ref().map(|path| binary(Some(path))).transpose()?;
    let binary = binary(options.binary.as_ref())?;
    let time = Duration::from_secs_f64(options.seconds);
    let mut scale = Scale { rounds: options.rounds, time, keys: options.keys, binary, package };
    let mut parts = if options.quick {
        scale = scale.quick();
        parts::quick(&scale)
    } else {
        parts::all(&scale)
    };
    let is_wanted =
        |part: &Comparison| options.only.is_empty() || options.only.iter().any(|name| name == part.name);
    parts.retain(is_wanted);
    let style = ProgressStyle::with_template("{elapsed_precise} {bar:30} {pos}/{len} {msg}")?;
    let progress = ProgressBar::new(parts.iter().map(Comparison::steps).sum()).with_style(style);
    let (began, mut results, mut times) = (Instant::now(), Vec::new(), Vec::new());
    for part in parts {
        let (name, began) = (part.name, Instant::now());
        let result = part.run(&progress)?;
        progress.suspend(|| println!("{}", result.markdown()));
        times.push(format!("{name} {:.0} s", began.elapsed().as_secs_f64()));
        results.push(result);
    }
    progress.finish_and_clear();
    let cores = std::thread::available_parallelism()?;
    let head = format!(
        "{cores} processors, {} rounds, loads of {} s. The run took {:.0} s: {}.\n{}",
        scale.rounds,
        options.seconds,
        began.elapsed().as_secs_f64(),
        times.join(", "),
        goals::markdown(&results)
    );
    println!("{head}");
    if options.write { report::write(head.trim_end(), &results) } else { Ok(()) }
}

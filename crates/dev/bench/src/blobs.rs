//! The S3 port beside MinIO and Garage: the processor time for large and for small objects, and the memory for a very large one.

mod bucket;
mod servers;

use std::path::PathBuf;
use std::thread::scope;
use std::time::Instant;

use anyhow::{Context, Result};
use clap::Args;

use crate::binary::binary;
use crate::convergence::pipeline::join;
use crate::document::Section;
use crate::processes::peak_bytes;
use bucket::Bucket;
use servers::{Servers, System};

const SECTION: Section = Section {
    document: "docs/reference/benchmarks.md",
    begin: "<!-- written by cargo xtask bench-blobs --write -->\n",
};
const COLUMNS: &str = "| system | `PUT` of 64 MB: processor ms | MB/s | `GET` of 64 MB: processor ms | MB/s | `PUT` of 4 kB: processor µs | per second \
    | `GET` of 4 kB: processor µs | per second |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|\n";
const LARGE: Load = Load { bytes: 64_000_000, clients: 1, objects_of_client: 4 };
const SMALL: Load = Load { bytes: 4_000, clients: 8, objects_of_client: 150 };

/// The options of `cargo xtask bench-blobs`.
#[derive(Args)]
pub(crate) struct Options {
    /// Measure only these systems.
    #[arg(long, value_enum, conflicts_with = "write")]
    only: Vec<System>,
    /// The number of rounds, after one that warms the servers up.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..), conflicts_with = "write")]
    rounds: u8,
    /// The size of the very large object, in MB. The disk needs 1.5 times as much. 0 leaves it out.
    #[arg(long, value_name = "MB", default_value_t = 5_000)]
    largest: u64,
    /// Measure this binary of Slipring, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Write the results to docs/reference.
    #[arg(long)]
    write: bool,
}

#[derive(Clone, Copy)]
struct Load {
    bytes: u64,
    clients: u64,
    objects_of_client: u64,
}

/// Measures each system, and prints the table.
pub(crate) fn run(options: &Options) -> Result<()> {
    let binary = binary(options.binary.as_ref())?;
    let mut text = format!("{} processors.\n\n{COLUMNS}", std::thread::available_parallelism()?);
    print!("{text}");
    for system in
        System::ALL.into_iter().filter(|system| options.only.is_empty() || options.only.contains(system))
    {
        let row = row(&Servers::start(system, &binary)?, options.rounds)?;
        print!("{row}");
        text += &row;
    }
    if options.largest > 0 {
        let sentence = memory(&Servers::start(System::Slipring, &binary)?, options.largest)?;
        print!("{sentence}");
        text += &sentence;
    }
    if options.only.is_empty() {
        let sentence = slipring_code_speed::compare()?;
        print!("{sentence}");
        text += &sentence;
    }
    if options.write { SECTION.write(&text) } else { Ok(()) }
}

/// Sends the loads of the table to Slipring, and lets its nodes end by themselves.
pub(crate) fn train(binary: &str) -> Result<()> {
    let mut servers = Servers::start(System::Slipring, binary)?;
    row(&servers, 1)?;
    servers.processes.stop()
}

fn row(servers: &Servers, rounds: u8) -> Result<String> {
    let mut row = format!("| {} |", servers.title);
    for (load, time_unit, rate_unit) in [(LARGE, 1e3, LARGE.bytes as f64 / 1e6), (SMALL, 1e6, 1.0)] {
        let mut measured = Vec::new();
        for round in 0..=rounds {
            let put = measure(servers, (load, round), Bucket::put)?;
            measured.extend(Some([put, measure(servers, (load, round), Bucket::get)?]).filter(|_| round > 0));
        }
        let (puts, gets): (Vec<_>, Vec<_>) = measured.into_iter().map(|[put, get]| (put, get)).unzip();
        for (times, rates) in [puts, gets].map(|all| all.into_iter().unzip()) {
            row += &format!(" {:.0} | {:.0} |", median(times) * time_unit, median(rates) * rate_unit);
        }
    }
    Ok(row + "\n")
}

/// The seconds on processors for each request, and the requests per second. Each round has new keys.
fn measure(
    servers: &Servers,
    (load, round): (Load, u8),
    request: fn(&Bucket, &str, u64) -> Result<()>,
) -> Result<(f64, f64)> {
    servers.processes.wait_until_quiet()?;
    let (before, began) = (servers.processes.times()?, Instant::now());
    let client = |client: u64| {
        (0..load.objects_of_client).try_for_each(|number| {
            request(&servers.bucket, &format!("{}-{round}-{client}-{number}", load.bytes), load.bytes)
        })
    };
    scope(|scope| {
        let clients: Vec<_> = (0..load.clients).map(|number| scope.spawn(move || client(number))).collect();
        clients.into_iter().try_for_each(join)
    })?;
    let (requests, seconds) = ((load.clients * load.objects_of_client) as f64, began.elapsed().as_secs_f64());
    Ok((servers.processes.times_after_background(true)?.since(&before) / requests, requests / seconds))
}

fn memory(servers: &Servers, megabytes: u64) -> Result<String> {
    let peak = || {
        let peaks = servers.processes.ids().map(peak_bytes).collect::<Result<Vec<_>>>()?;
        peaks.into_iter().reduce(f64::max).map(|bytes| bytes / 1e6).context("no node runs")
    };
    let before = peak()?;
    servers.bucket.put("largest", megabytes * 1_000_000)?;
    servers.bucket.get("largest", megabytes * 1_000_000)?;
    Ok(format!(
        "\nAfter one `PUT` and one `GET` of {megabytes} MB, the highest peak of memory among the six nodes is {:.0} MB (goal 200). \
         Before them it is {before:.0} MB.\n",
        peak()?
    ))
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_has_the_section() {
        SECTION.read().expect("a run can write its results");
    }
}

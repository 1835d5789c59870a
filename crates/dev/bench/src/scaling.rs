//! The cost of a node without clients, in clusters of several sizes: everything that nodes do for each other.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::nodes::{Node, http, start, wait_until_settled};
use crate::processes::{Processes, Times};

/// The time between the last join and the measurement, and the time of the measurement.
const REST: Duration = Duration::from_secs(5);
const MEASURED: Duration = Duration::from_secs(15);

/// The work of one node so far.
struct Work {
    times: Times,
    /// Bytes and segments sent over TCP.
    bytes: f64,
    segments: f64,
}

/// Starts clusters of these sizes, the smallest first, and prints a table.
pub(crate) fn run(mut sizes: Vec<usize>) -> Result<()> {
    let program = [crate::binary::binary(None)?];
    sizes.sort_unstable();
    let folder = tempfile::Builder::new().prefix("slipring-bench-scaling-").tempdir()?;
    let (mut nodes, mut processes) = (Vec::new(), Vec::new());
    println!("| nodes | node | processor | segments/s | bytes/s | memory |\n|--:|---|--:|--:|--:|--:|");
    sizes.iter().try_for_each(|size| measure(&program, folder.path(), (&mut nodes, &mut processes), *size))
}

/// Starts nodes until there are `size`, each with a process of its own, and prints their rows.
fn measure(
    program: &[String],
    folder: &Path,
    (nodes, processes): (&mut Vec<Node>, &mut Vec<Processes>),
    size: usize,
) -> Result<()> {
    while nodes.len() < size {
        let mut process = Processes::default();
        let node = start(program, folder, nodes.len() + 1, nodes.first(), &mut process)?;
        nodes.push(node);
        processes.push(process);
    }
    wait_until_settled(nodes)?;
    std::thread::sleep(REST);
    let before: Vec<Work> = processes.iter().map(work).collect::<Result<_>>()?;
    std::thread::sleep(MEASURED);
    let (mut leader, mut others) = (Vec::new(), Vec::new());
    for ((node, process), before) in nodes.iter().zip(&*processes).zip(before) {
        let after = work(process)?;
        let status: Value = serde_json::from_str(&http(node, "/v1/cluster")?)?;
        let leads = status.get("layout_leader").is_some_and(|id| status.get("node") == Some(id));
        let rate = |amount: f64| amount / MEASURED.as_secs_f64();
        let row = [
            rate(after.times.since(&before.times)) * 100.0,
            rate(after.segments - before.segments),
            rate(after.bytes - before.bytes),
            process.resident_bytes()? / 1e6,
        ];
        if leads { leader.push(row) } else { others.push(row) }
    }
    for (name, rows) in [("leader of the layout group", leader), ("each other, median", others)] {
        let median = |column: usize| {
            let mut values: Vec<f64> = rows.iter().filter_map(|row| row.get(column).copied()).collect();
            values.sort_by(f64::total_cmp);
            values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
        };
        let [cpu, segments, bytes, memory] = [0, 1, 2, 3].map(median);
        println!("| {size} | {name} | {cpu:.1} % | {segments:.0} | {bytes:.0} | {memory:.0} MB |");
    }
    Ok(())
}

fn work(process: &Processes) -> Result<Work> {
    let id = process.ids().next().context("a node has a process")?;
    let [bytes, segments] = sent(id)?;
    Ok(Work { times: process.times()?, bytes, segments })
}

/// The bytes and the segments that a process has sent over its open TCP connections.
fn sent(process: u32) -> Result<[f64; 2]> {
    let lines = xtask::shell::output(
        "ss",
        &["--tcp", "--info", "--numeric", "--no-header", "--processes", "--oneline"],
    )
    .context("ss shows the traffic of processes; install iproute2")?;
    let owner = format!("pid={process},");
    let own: Vec<&str> = lines.lines().filter(|line| line.contains(&owner)).collect();
    if own.is_empty() {
        bail!("process {process} has no connections");
    }
    let sum = |name: &str| {
        let words = own.iter().flat_map(|line| line.split_ascii_whitespace());
        words.filter_map(|word| word.strip_prefix(name)?.parse::<f64>().ok()).sum()
    };
    Ok([sum("bytes_sent:"), sum("data_segs_out:")])
}

//! Appends to one audit log on three nodes: their rate, and the time until each has its signed proof.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::Value;
use xtask::shell::output;

use crate::binary::binary;
use crate::document::Section;
use crate::load::{Clients, Endpoint, Length, Load};
use crate::nodes::{self, start_cluster};
use crate::processes::Processes;
use crate::protocol::{Operation, Protocol};

const SECTION: Section = Section {
    document: "docs/reference/benchmarks.md",
    begin: "<!-- written by cargo xtask bench-log --write -->\n",
};
const COLUMNS: &str = "| protocol | entries in a request | connections | entries a second (goal 20,000) | median, ms | p99, ms (goal 100) \
    | processor time of all nodes, µs an entry |\n|---|--:|--:|--:|--:|--:|--:|\n";
const LOG: &str = "bench";
/// The entries of one gRPC call.
const CALL_ENTRIES: usize = 10;

/// The options of `cargo xtask bench-log`.
#[derive(Args)]
pub(crate) struct Options {
    /// The numbers of connections.
    #[arg(default_values_t = [1, 50, 300])]
    connections: Vec<usize>,
    /// The length of each load.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Measure this binary of Slipring, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Write the results to docs/reference.
    #[arg(long)]
    write: bool,
}

/// Measures each number of connections, and prints the table.
pub(crate) fn run(options: &Options) -> Result<()> {
    let binary = binary(options.binary.as_ref())?;
    let text = measure(&binary, &options.connections, Duration::from_secs(options.seconds))?;
    if options.write { SECTION.write(&text) } else { Ok(()) }
}

/// Prints the table row by row, and returns it.
pub(crate) fn measure(binary: &str, connections: &[usize], time: Duration) -> Result<String> {
    let (folder, mut processes) =
        (tempfile::Builder::new().prefix("slipring-bench-log-").tempdir()?, Processes::default());
    let nodes = start_cluster(&[binary.to_owned()], folder.path(), 3, &mut processes)?;
    let first = nodes.first().context("three were started")?;
    output(binary, &["log", "enable", "--node", &first.http])?;
    nodes
        .iter()
        .try_for_each(|node| nodes::wait_until_over(|| nodes::has_all_voters(node, "audit-logs", 1, 3)))?;
    let ports: Vec<u16> = nodes.iter().map(|node| nodes::port(&node.http)).collect::<Result<_>>()?;
    let length = Length::For(time);
    let mut text = format!("{} processors, one round.\n\n{COLUMNS}", std::thread::available_parallelism()?);
    print!("{text}");
    let mut appended = 0;
    let over_grpc = Protocol::LogCalls { log: LOG, entries: CALL_ENTRIES };
    for (name, protocol, entries) in [("HTTP", Protocol::Log(LOG), 1), ("gRPC", over_grpc, CALL_ENTRIES)] {
        let endpoint = Endpoint { protocol, ports: ports.clone(), hosts: Vec::new(), slots: None };
        for &connections in connections {
            // An append has no key, but the generator needs one for each port.
            let mut clients = Clients::open(&endpoint, connections, 3)?;
            let (before, done) =
                (processes.times()?, clients.run(Load { operation: Operation::Set, pipeline: 1, length })?);
            let count = done.operations * entries;
            let (rate, cpu_us) =
                (count as f64 / done.seconds, processes.times()?.since(&before) * 1e6 / count as f64);
            let [median, p99] = [0.5, 0.99].map(|share| done.latency_us(share) / 1e3);
            let row = format!(
                "| {name} | {entries} | {connections} | {rate:.0} | {median:.1} | {p99:.1} | {cpu_us:.0} |\n"
            );
            print!("{row}");
            text += &row;
            appended += count;
        }
    }
    let verified: Value =
        serde_json::from_str(&output(binary, &["log", "verify", LOG, "--json", "--node", &first.http])?)?;
    ensure!(
        verified.get("size") == Some(&appended.into()),
        "{appended} entries were appended, and the log has {verified}"
    );
    processes.stop().map(|()| text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_has_the_section() {
        SECTION.read().expect("a run can write its results");
    }
}

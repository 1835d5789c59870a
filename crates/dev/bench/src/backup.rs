//! Backups and restores of three nodes: their time and memory, the size of an increment, and the latency of clients beside them.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::binary::binary;
use crate::client::Client;
use crate::convergence::pipeline::{Pipeline, for_each_key, join, set};
use crate::cost::Cost;
use crate::document::Section;
use crate::load::{Clients, Done, Endpoint, Length, Load};
use crate::nodes::{Node, start_cluster_with};
use crate::peer::disk_bytes;
use crate::processes::Processes;
use crate::protocol::{Operation, Protocol};

const SECTION: Section = Section {
    document: "docs/reference/benchmarks.md",
    begin: "<!-- written by cargo xtask bench-backup --write -->\n",
};
const COLUMNS: &str = "| keys | bucket | p99 of `GET`, ms: alone | beside a backup (goal: twice) | full backup, s | increment, s | restore, s \
    | most memory, MB (goal 200) | full backup, MB | increment, % (goal 10) |\n|--:|---|--:|--:|--:|--:|--:|--:|--:|--:|\n";
/// One key in so many changes before the increment.
const CHANGED_SHARE: usize = 100;
/// The number of clients, and the length and the number of their loads with and without a backup.
const CONNECTIONS: usize = 6;
const LOAD_TIME: Duration = Duration::from_secs(10);
const ROUNDS: usize = 2;

/// The options of `cargo xtask bench-backup`.
#[derive(Args)]
pub(crate) struct Options {
    /// The numbers of keys.
    #[arg(default_values_t = [1_000_000, 10_000_000])]
    keys: Vec<u32>,
    /// The presets of the bucket.
    #[arg(long = "preset", value_name = "NAME", default_values = ["durable", "strong"])]
    presets: Vec<String>,
    /// Measure this binary of Slipring, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Write the results to docs/reference.
    #[arg(long)]
    write: bool,
}

/// Measures each size, and prints the table.
pub(crate) fn run(options: &Options) -> Result<()> {
    let binary = binary(options.binary.as_ref())?;
    let mut text = format!("{} processors, one round.\n\n{COLUMNS}", std::thread::available_parallelism()?);
    print!("{text}");
    for &keys in &options.keys {
        for preset in &options.presets {
            let row = measure(&binary, preset, keys)?;
            print!("{row}");
            text += &row;
        }
    }
    if options.write { SECTION.write(&text) } else { Ok(()) }
}

fn measure(binary: &str, preset: &str, keys: u32) -> Result<String> {
    let (folder, mut processes) =
        (tempfile::Builder::new().prefix("slipring-bench-backup-").tempdir()?, Processes::default());
    let nodes = start_cluster_with(
        &[binary.to_owned()],
        folder.path(),
        3,
        &["--default-preset", preset],
        &mut processes,
    )?;
    let (node, target) = (nodes.first().context("three were started")?, folder.path().join("backups"));
    let run = |command: &[&str]| {
        processes.wait_until_quiet().and_then(|()| Cost::of(binary, node, command, &target))
    };
    for_each_key("writing", &nodes, keys, set)?;
    let (full, full_bytes) = (run(&["backup", "create"])?, disk_bytes(&target));
    let (mut pipeline, changed) = (Pipeline::new(node, 0)?, Vec::from_iter((0..keys).step_by(CHANGED_SHARE)));
    changed.chunks(200).try_for_each(|some| pipeline.run(some.iter().copied().map(set)).map(drop))?;
    let (increment, more_bytes) = (run(&["backup", "create"])?, disk_bytes(&target) - full_bytes);
    let [alone, beside] = latencies(binary, &nodes, keys, &folder.path().join("beside"))?;
    let restore = run(&["backup", "restore", "--bucket", "default", "--as", "copy"])?;
    let mut client = Client::connect_to(node.redis_address()?)?;
    client.ask(&["SELECT", "2"])?;
    let restored = client.text(&["DBSIZE"])?;
    ensure!(restored == keys.to_string(), "the restored bucket has {restored} of {keys} keys");
    Ok(format!(
        "| {keys} | `{preset}` | {alone:.2} | {beside:.2} | {:.1} | {:.1} | {:.1} | {:.0} | {:.0} | {:.1} |\n",
        full.seconds,
        increment.seconds,
        restore.seconds,
        full.megabytes.max(increment.megabytes).max(restore.megabytes),
        full_bytes as f64 / 1e6,
        100.0 * more_bytes as f64 / full_bytes as f64
    ))
}

/// The p99 of reads in milliseconds: alone, and while full backups follow each other.
fn latencies(binary: &str, nodes: &[Node], keys: u32, target: &Path) -> Result<[f64; 2]> {
    let (protocol, ports) =
        (Protocol::Redis { database: 0, replicas: 0 }, nodes.iter().map(|node| node.redis_port).collect());
    let mut clients =
        Clients::open(&Endpoint { protocol, ports, hosts: Vec::new(), slots: None }, CONNECTIONS, keys)?;
    let load = Load { operation: Operation::Get, pipeline: 1, length: Length::For(LOAD_TIME) };
    let (node, [mut alone, mut beside]) =
        (nodes.first().context("three were started")?, [Done::default(), Done::default()]);
    for _ in 0..ROUNDS {
        alone.add(clients.run(load)?);
        let is_over = AtomicBool::new(false);
        scope(|scope| {
            let saving = scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    Cost::of(binary, node, &["backup", "create", "--full"], target)?;
                }
                Ok(())
            });
            let done = clients.run(load).map(|done| beside.add(done));
            is_over.store(true, Ordering::Relaxed);
            done.and(join(saving))
        })?;
    }
    Ok([alone, beside].map(|done| done.latency_us(0.99) / 1e3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_has_the_section() {
        SECTION.read().expect("a run can write its results");
    }
}

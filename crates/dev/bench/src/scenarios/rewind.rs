//! A rewind of a large bucket: its duration, its pause, and the memory that it takes on the nodes.

use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use serde_json::Value;

use super::pipeline::{Pipeline, delete, for_each_key, name, set};
use crate::figures::Figures;
use crate::nodes::{self, Node, wait_until_over};
use crate::processes::{peak_bytes, resident_bytes};
use crate::setup::Size;
use crate::system::Server;

/// The mistake that the rewind takes back deletes one key in this many.
const DELETED_SHARE: usize = 100;
/// No write comes closer to the moment, because the clock of a shard may differ a little from ours.
const QUIET: Duration = Duration::from_millis(500);
/// The interval between two writes of the client, and between two looks at the memory.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
const MEMORY_INTERVAL: Duration = Duration::from_millis(200);

/// The most bytes of any node so far.
#[derive(Default)]
struct Peaks {
    resident: f64,
    budget_used: f64,
}

impl Peaks {
    fn update(&mut self, server: &Server) -> Result<()> {
        for id in server.processes.ids() {
            self.resident = self.resident.max(resident_bytes(id)?);
        }
        for node in &server.nodes {
            self.budget_used = self.budget_used.max(budget_used_bytes(node)?);
        }
        Ok(())
    }
}

/// Returns the bucket `default` to the moment before a deletion, while one client writes.
pub(crate) fn measure(server: &mut Server, size: Size) -> Result<Figures> {
    for_each_key(&server.nodes, size.keys, set)?;
    let moment_ms = archive_a_mistake(server, size)?;
    server.processes.wait_until_quiet()?;
    let mut peaks = Peaks::default();
    peaks.update(server)?;
    let mut figures = Figures::default();
    figures.add("memory of a node before, MB", peaks.resident / 1e6);

    let mut client = server.endpoint.client()?;
    let mut command = Command::new(&server.system.program);
    command.args(["backup", "rewind", "--yes", "--to", &moment_ms.to_string()]);
    command.args(["--node", &server.first_node()?.url()]);
    let began = Instant::now();
    let mut child = command.stdout(Stdio::null()).spawn()?;
    let mut looked_at = began;
    let mut longest = Duration::ZERO;
    let mut command_bytes = 0.0;
    while child.try_wait()?.is_none() {
        let sent = Instant::now();
        client.ask(&["SET", &name(0), "meanwhile"])?;
        longest = longest.max(sent.elapsed());
        // A process that has just ended has no such figure.
        command_bytes = peak_bytes(child.id()).unwrap_or(command_bytes);
        if looked_at.elapsed() >= MEMORY_INTERVAL {
            peaks.update(server)?;
            looked_at = Instant::now();
        }
        sleep(WRITE_INTERVAL);
    }
    let seconds = began.elapsed().as_secs_f64();
    ensure!(child.wait()?.success(), "the rewind has failed");
    let stored = client.text(&["DBSIZE"])?;
    ensure!(stored == size.keys.to_string(), "only {stored} of {} keys have returned", size.keys);

    let budget = nodes::metric([server.first_node()?], "slipring_memory_budget_bytes")?;
    ensure!(
        peaks.budget_used <= budget,
        "a node has used {} bytes of a budget of {budget}",
        peaks.budget_used
    );
    figures.add("rewind, s", seconds);
    figures.add("for each key, µs", seconds * 1e6 / f64::from(size.keys));
    figures.add("longest write, ms", longest.as_secs_f64() * 1e3);
    figures.add("peak memory of a node, MB", peaks.resident / 1e6);
    figures.add("peak use of its budget, MB", peaks.budget_used / 1e6);
    figures.add("memory budget of a node, MB", budget / 1e6);
    figures.add("memory of the command, MB", command_bytes / 1e6);
    Ok(figures)
}

/// Starts a schedule and deletes some keys. Returns a Unix millisecond between both, once the archive has it.
fn archive_a_mistake(server: &Server, size: Size) -> Result<u64> {
    let target = format!("{}/backups", server.folder().display());
    std::fs::create_dir(&target)?;
    server.command(&["backup", "schedule", &target, "--every", "1d"])?;
    wait_until_over(|| Ok(archived_until_ms(server, &target)?.is_some()))?;
    sleep(QUIET);
    let moment_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?;
    sleep(QUIET);
    let mut pipeline = Pipeline::new(server.first_node()?, 0);
    for keys in Vec::from_iter((0..size.keys).step_by(DELETED_SHARE)).chunks(200) {
        pipeline.run(keys.iter().copied().map(delete))?;
    }
    wait_until_over(|| Ok(archived_until_ms(server, &target)? >= Some(moment_ms)))?;
    Ok(moment_ms)
}

/// The last moment that the target can restore. `None` until the first backup has ended.
fn archived_until_ms(server: &Server, target: &str) -> Result<Option<u64>> {
    let list: Value = serde_json::from_str(&server.command(&["backup", "list", target, "--json"])?)?;
    Ok(list.pointer("/backups/0/covers/0/until_ms").and_then(Value::as_u64))
}

/// The sum over all pools of the budget.
fn budget_used_bytes(node: &Node) -> Result<f64> {
    let text = nodes::http(node.http, "/metrics")?;
    let pools = text.lines().filter(|line| line.starts_with("slipring_memory_budget_used_bytes{"));
    let sizes: Vec<f64> = pools.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
    ensure!(!sizes.is_empty(), "no pool of the memory budget is among the metrics");
    Ok(sizes.iter().sum())
}

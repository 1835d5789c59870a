//! The cost of nodes without clients: their timers, and all that they do for each other.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::Value;
use xtask::shell::output;

use crate::figures::{Figures, Spread};
use crate::load::CONNECTIONS;
use crate::measure::{fill, settle};
use crate::nodes::http;
use crate::processes::{Times, resident_bytes};
use crate::protocol::Operation;
use crate::setup::Size;
use crate::system::Server;

const PAUSE_AFTER_JOINS: Duration = Duration::from_secs(5);
const CPU_SHARE: &str = "CPU, % of a core";

/// The work of one node so far.
struct Work {
    at: Instant,
    times: Times,
    tcp_bytes: f64,
    tcp_segments: f64,
}

/// The writes leave a log in each shard.
pub(crate) fn after_writes(server: &mut Server, size: Size) -> Result<Figures> {
    fill(server, Operation::Set, CONNECTIONS, size.keys)?;
    settle(server)?;
    measure(server, size.time)
}

pub(crate) fn empty(server: &mut Server, size: Size) -> Result<Figures> {
    sleep(PAUSE_AFTER_JOINS);
    measure(server, size.time)
}

fn measure(server: &Server, time: Duration) -> Result<Figures> {
    let before: Vec<Work> = server.processes.ids().map(Work::of).collect::<Result<_>>()?;
    sleep(time);
    let rates = server.processes.ids().zip(before).map(|(process, before)| rates_since(process, &before));
    let each: Vec<Figures> = rates.collect::<Result<_>>()?;

    let mut figures = Figures::default();
    let shares = || each.iter().filter_map(|node| node.get(CPU_SHARE));
    figures.add(format!("all nodes: {CPU_SHARE}"), shares().sum());
    figures.add(format!("busiest node: {CPU_SHARE}"), shares().fold(0.0, f64::max));
    let mut others = Vec::new();
    for (node, rates) in server.nodes.iter().zip(each) {
        let status: Value = serde_json::from_str(&http(node.http, "/v1/cluster")?)?;
        if status.get("layout_leader").is_some_and(|id| status.get("node") == Some(id)) {
            figures.add_step("layout leader", rates);
        } else {
            others.push(rates);
        }
    }
    for name in others.iter().take(1).flat_map(Figures::names) {
        let spread =
            Spread::of(others.iter().filter_map(|node| node.get(name))).context("one node has it")?;
        figures.add(format!("median of the others: {name}"), spread.median);
    }
    Ok(figures)
}

fn rates_since(process: u32, before: &Work) -> Result<Figures> {
    let now = Work::of(process)?;
    let seconds = (now.at - before.at).as_secs_f64();
    let mut figures = Figures::default();
    figures.add(CPU_SHARE, now.times.since(&before.times) * 100.0 / seconds);
    figures.add("TCP segments/s", (now.tcp_segments - before.tcp_segments) / seconds);
    figures.add("TCP bytes/s", (now.tcp_bytes - before.tcp_bytes) / seconds);
    figures.add("memory, MB", resident_bytes(process)? / 1e6);
    Ok(figures)
}

impl Work {
    fn of(process: u32) -> Result<Self> {
        let sockets =
            output("ss", &["--tcp", "--info", "--numeric", "--no-header", "--processes", "--oneline"])
                .context("ss shows the traffic of processes; install iproute2")?;
        let owner = format!("pid={process},");
        let sum = |name: &str| {
            let words = sockets.lines().filter(|line| line.contains(&owner)).flat_map(str::split_whitespace);
            words.filter_map(|word| word.strip_prefix(name)?.parse::<f64>().ok()).sum()
        };
        Ok(Self {
            at: Instant::now(),
            times: Times::of([process])?,
            tcp_bytes: sum("bytes_sent:"),
            tcp_segments: sum("data_segs_out:"),
        })
    }
}

//! A fourth node joins three that hold many keys. Measures how fast its share moves, at which cost, and the
//! latency for clients during a move and during a repair.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use rustix::process::{Pid, Signal, kill_process};

use super::load::{CONNECTIONS, Clients, Endpoint, Length, Load};
use super::nodes::{Node, http, is_settled, start, start_cluster, wait_until_settled};
use super::peer::wait_until;
use super::processes::Processes;
use super::protocol::{Operation, Protocol};
use crate::shell::output;

/// Requests of one latency measurement, and the connections that wait for each answer.
const REQUESTS: usize = 20_000;
const WAITING: &str = "4";
/// Measurements at rest, and the most measurements while data moves.
const MEASUREMENTS: usize = 9;
/// The time in which all nodes notice that one is paused.
const NOTICED: Duration = Duration::from_secs(8);

/// The p99 of one measurement, in milliseconds.
struct Felt {
    set: f64,
    get: f64,
}

/// The options of `cargo xtask bench-moving`.
#[derive(Args)]
pub(crate) struct Options {
    /// The number of keys, of 16 bytes each with values of 100.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u32,
    /// Measure this binary of Slipring, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// Runs the measurement and prints it.
pub(crate) fn run(options: &Options) -> Result<()> {
    let program = [super::binary(options.binary.as_ref())?];
    let folder = tempfile::Builder::new().prefix("slipring-bench-moving-").tempdir()?;
    measure(&program, folder.path(), &mut Processes::default(), options.keys)
}

fn measure(program: &[String], folder: &Path, processes: &mut Processes, keys: u32) -> Result<()> {
    let mut nodes = start_cluster(program, folder, 3, processes)?;
    let port = nodes.first().context("three were started")?.redis_port;
    println!("filling three nodes with {keys} keys");
    fill(port, keys)?;
    processes.wait_until_quiet()?;

    let before = processes.times()?;
    let began = Instant::now();
    nodes.push(start(program, folder, 4, nodes.first(), processes)?);
    wait_until_settled(&nodes)?;
    let (took, cpu) = (began.elapsed(), processes.times()?.since(&before));
    let moved = metric(&nodes, "slipring_moved_cells_total")?;
    let bytes = metric(&nodes, "slipring_moved_bytes_total")?;
    println!(
        "{moved:.0} cells, {:.0} MB of keys and cells moved in {:.1} s",
        bytes / 1e6,
        took.as_secs_f64()
    );
    println!(
        "{:.1} MB/s, {:.1} us of processor a cell, all nodes together",
        bytes / 1e6 / took.as_secs_f64(),
        cpu * 1e6 / moved
    );

    processes.wait_until_quiet()?;
    let idle = felt_while(port, keys, || Ok(true))?;
    drain(program, &nodes, &nodes.last().context("it joined")?.peer)?;
    print_latencies(&idle, &felt_while(port, keys, || Ok(!is_settled(&nodes)?))?, "the fourth is drained");
    wait_until_settled(&nodes)?;
    measure_repair(&nodes, processes, port, keys)
}

/// The third node misses the writes of a fifth of the keys, and then gets them.
fn measure_repair(nodes: &[Node], processes: &Processes, port: u16, keys: u32) -> Result<()> {
    processes.wait_until_quiet()?;
    let idle = felt_while(port, keys, || Ok(true))?;
    let third = processes
        .ids()
        .nth(2)
        .and_then(|id| Pid::from_raw(id.cast_signed()))
        .context("three were started")?;
    kill_process(third, Signal::STOP)?;
    std::thread::sleep(NOTICED);
    fill(port, keys / 5)?;
    kill_process(third, Signal::CONT)?;
    // Without clients, the repair would have no limit and end soon.
    let delivered = || metric(nodes, "slipring_hints_delivered_total");
    let before = delivered()?;
    wait_until(|| Ok(delivered()? > before))?;
    let busy = felt_while(port, keys, || Ok(metric(nodes, "slipring_hints_waiting")? > 0.0))?;
    print_latencies(&idle, &busy, &format!("{:.0} hints are delivered", delivered()? - before));
    Ok(())
}

/// Writes each of so many keys.
fn fill(port: u16, keys: u32) -> Result<()> {
    let protocol = Protocol::Redis { database: 0, replicas: 0 };
    let load = Load { operation: Operation::Set, pipeline: protocol.pipeline_max(), length: Length::EachKey };
    Clients::open(&Endpoint { protocol, ports: vec![port], slots: None }, CONNECTIONS, keys)?
        .run(load)
        .map(drop)
}

/// Measures again and again, while a condition holds.
fn felt_while(port: u16, keys: u32, holds: impl Fn() -> Result<bool>) -> Result<Vec<Felt>> {
    let mut all = Vec::new();
    while all.len() < MEASUREMENTS && holds()? {
        all.push(felt(port, keys)?);
    }
    Ok(all)
}

fn print_latencies(idle: &[Felt], busy: &[Felt], work: &str) {
    println!("p99 of clients in ms, median (most) of {} and {} measurements", idle.len(), busy.len());
    for (name, of) in [("SET", (|felt| felt.set) as fn(&Felt) -> f64), ("GET", |felt| felt.get)] {
        let told = |all: &[Felt]| median_and_most(all.iter().map(of).collect());
        println!("{name}: {} at rest, {} while {work}", told(idle), told(busy));
    }
}

fn median_and_most(mut values: Vec<f64>) -> String {
    values.sort_by(f64::total_cmp);
    let at = |index: usize| values.get(index).copied().unwrap_or(f64::NAN);
    format!("{:.2} ({:.2})", at(values.len() / 2), at(values.len().saturating_sub(1)))
}

/// The sum of one metric over all nodes.
fn metric(nodes: &[Node], name: &str) -> Result<f64> {
    let mut sum = 0.0;
    for node in nodes {
        let text = http(node, "/metrics")?;
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
        sum += line.with_context(|| format!("no {name} among the metrics"))?;
    }
    Ok(sum)
}

fn drain(program: &[String], nodes: &[Node], node: &str) -> Result<()> {
    let first = nodes.first().context("there are nodes")?;
    let binary = program.last().context("there is a binary")?;
    output(binary, &["drain", node, "--node", &format!("http://{}", first.http)]).map(drop)
}

/// The latency for clients that wait for each answer.
fn felt(port: u16, keys: u32) -> Result<Felt> {
    let output = Command::new("redis-benchmark")
        .args(["-p", &port.to_string(), "-c", WAITING, "-d", "100", "-r", &keys.to_string(), "--csv"])
        .args(["-n", &REQUESTS.to_string(), "-t", "set,get"])
        .output()
        .context("redis-benchmark cannot be run; is it installed?")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut rows =
        text.lines().map(|line| line.split(',').map(|cell| cell.trim_matches('"')).collect::<Vec<_>>());
    let heads = rows.next().context("redis-benchmark said nothing")?;
    let p99 = heads.iter().position(|head| *head == "p99_latency_ms").context("no column of p99")?;
    let mut value = |name: &str| {
        let row =
            rows.next().filter(|row| row.first() == Some(&name)).with_context(|| format!("no {name}"))?;
        row.get(p99).and_then(|cell| cell.parse().ok()).context("a number")
    };
    Ok(Felt { set: value("SET")?, get: value("GET")? })
}

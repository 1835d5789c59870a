//! A fourth node joins three that hold many keys. Measures how fast its share moves, at which cost, and the
//! latency for clients during a move and during a repair.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use rustix::process::{Pid, Signal, kill_process};

use crate::load::{CONNECTIONS, Clients, Endpoint, Length, Load};
use crate::nodes::{Node, is_settled, metric, start, start_cluster, wait_until_over};
use crate::peer::wait_until;
use crate::processes::Processes;
use crate::protocol::{Operation, Protocol};
use crate::sample::Spread;
use xtask::shell::output;

const PROTOCOL: Protocol = Protocol::Redis { database: 0, replicas: 0 };
/// The time of one latency measurement, and the connections that wait for each answer.
const LOAD: Duration = Duration::from_millis(400);
const WAITING: usize = 4;
/// The most measurements in a row.
const MEASUREMENTS: usize = 15;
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
    let program = [crate::binary::binary(options.binary.as_ref())?];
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
    wait_until_over(|| is_settled(&nodes))?;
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

    let clients = &mut clients(port, WAITING, keys)?;
    let begin = || drain(program, &nodes, &nodes.last().context("it joined")?.peer);
    compare("the fourth node is drained", (clients, processes), begin, || is_settled(&nodes))?;
    let is_repaired = || Ok(metric(&nodes, "slipring_hints_waiting")? == 0.0);
    let begin = || miss_writes(&nodes, processes, port, keys / 5);
    compare("the third node is repaired", (clients, processes), begin, is_repaired)
}

/// The third node misses the writes of so many keys. Returns when it begins to get them.
fn miss_writes(nodes: &[Node], processes: &Processes, port: u16, keys: u32) -> Result<()> {
    let third = processes.ids().nth(2).and_then(|id| Pid::from_raw(id.cast_signed()));
    let third = third.context("three were started")?;
    kill_process(third, Signal::STOP)?;
    std::thread::sleep(NOTICED);
    fill(port, keys)?;
    kill_process(third, Signal::CONT)?;
    // Without clients, the repair would have no limit and end soon.
    let delivered = || metric(nodes, "slipring_hints_delivered_total");
    let before = delivered()?;
    wait_until(|| Ok(delivered()? > before))
}

fn clients(port: u16, connections: usize, keys: u32) -> Result<Clients> {
    Clients::open(
        &Endpoint { hosts: Vec::new(), protocol: PROTOCOL, ports: vec![port], slots: None },
        connections,
        keys,
    )
}

/// Writes each of so many keys.
fn fill(port: u16, keys: u32) -> Result<()> {
    let load = Load { operation: Operation::Set, pipeline: PROTOCOL.pipeline_max(), length: Length::EachKey };
    clients(port, CONNECTIONS, keys)?.run(load).map(drop)
}

/// Measures again and again. A measurement counts if the condition still holds after it.
fn felt_while(clients: &mut Clients, holds: impl Fn() -> Result<bool>) -> Result<Vec<Felt>> {
    let mut p99 = |operation| -> Result<f64> {
        Ok(clients.run(Load { operation, pipeline: 1, length: Length::For(LOAD) })?.latency_us(0.99) / 1e3)
    };
    let mut all = Vec::new();
    while all.len() < MEASUREMENTS {
        let felt = Felt { set: p99(Operation::Set)?, get: p99(Operation::Get)? };
        if !holds()? {
            break;
        }
        all.push(felt);
    }
    Ok(all)
}

/// Prints the latency during some work in the background, and that at rest before and after it. `is_over` tells its end.
fn compare(
    work: &str,
    (clients, processes): (&mut Clients, &Processes),
    begin: impl FnOnce() -> Result<()>,
    is_over: impl Fn() -> Result<bool>,
) -> Result<()> {
    processes.wait_until_quiet()?;
    let mut idle = felt_while(clients, || Ok(true))?;
    begin()?;
    let busy = felt_while(clients, || Ok(!is_over()?))?;
    wait_until_over(&is_over)?;
    processes.wait_until_quiet()?;
    idle.extend(felt_while(clients, || Ok(true))?);
    println!("p99 of clients in ms: {} measurements at rest, and {} while {work}", idle.len(), busy.len());
    for (name, of) in [("SET", (|felt| felt.set) as fn(&Felt) -> f64), ("GET", |felt| felt.get)] {
        let spread =
            |all: &[Felt]| Spread::of(all.iter().map(of)).context("it ended too soon; use more keys");
        let (idle, busy) = (spread(&idle)?, spread(&busy)?);
        println!("{name}: {idle} and {busy}, ratio {:.2}", busy.median / idle.median);
    }
    Ok(())
}

fn drain(program: &[String], nodes: &[Node], node: &str) -> Result<()> {
    let first = nodes.first().context("there are nodes")?;
    let binary = program.last().context("there is a binary")?;
    output(binary, &["drain", node, "--node", &format!("http://{}", first.http)]).map(drop)
}

//! A fourth node joins three that hold many keys. Measures how fast its share moves, at which cost, and the
//! latency for clients during a move and during a repair.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

use crate::figures::{ERRORS, Figures};
use crate::load::{CONNECTIONS, Clients, Done, Length, Load};
use crate::measure::fill;
use crate::nodes::{is_settled, metric, wait_until_over, wait_until_settled};
use crate::processes::wait_until;
use crate::protocol::Operation;
use crate::setup::Size;
use crate::system::Server;

/// The connections whose latency is measured.
const CLIENTS: usize = 4;
/// A load alternates between writes and reads this often, and checks each time that the background work still runs.
const SLICES: u32 = 15;
/// The time in which all nodes notice that one is paused.
const DETECTION_TIME: Duration = Duration::from_secs(8);

pub(crate) fn measure(server: &mut Server, size: Size) -> Result<Figures> {
    fill(server, Operation::Set, CONNECTIONS, size.keys)?;
    let cpu_before = server.processes.cpu_seconds()?;
    let began = Instant::now();
    server.add_node()?;
    let nodes = &server.nodes;
    wait_until_settled(nodes)?;
    let seconds = began.elapsed().as_secs_f64();
    let cpu = server.processes.cpu_seconds()? - cpu_before;
    let cells = metric(nodes, "slipring_moved_cells_total")?;
    let mut figures = Figures::default();
    figures.add("join: s", seconds);
    figures.add("join: cells", cells);
    figures.add("join: MB/s", metric(nodes, "slipring_moved_bytes_total")? / 1e6 / seconds);
    figures.add("join: CPU, µs/cell", cpu * 1e6 / cells);

    server.processes.wait_until_quiet()?;
    figures.add_step("before the drain", latencies(server, size, || Ok(false))?);
    server.command(&["drain", &nodes.last().context("a node has joined")?.peer])?;
    figures.add_step("drain", latencies(server, size, || is_settled(nodes))?);
    wait_until_settled(nodes)?;

    server.processes.wait_until_quiet()?;
    figures.add_step("before the repair", latencies(server, size, || Ok(false))?);
    miss_writes(server, size.keys / 5)?;
    let is_repaired = || Ok(metric(nodes, "slipring_hints_waiting")? == 0.0);
    figures.add_step("repair", latencies(server, size, is_repaired)?);
    wait_until_over(is_repaired)?;
    Ok(figures)
}

/// The third node misses the writes of some keys. Returns when it begins to get them.
fn miss_writes(server: &Server, keys: u32) -> Result<()> {
    let third = server.processes.ids().nth(2).and_then(|id| Pid::from_raw(id.cast_signed()));
    let third = third.context("three were started")?;
    let delivered = || metric(&server.nodes, "slipring_hints_delivered_total");
    let before = delivered()?;
    kill_process(third, Signal::STOP)?;
    std::thread::sleep(DETECTION_TIME);
    fill(server, Operation::Set, CONNECTIONS, keys)?;
    kill_process(third, Signal::CONT)?;
    // Without clients, the repair would have no limit and end soon.
    wait_until(|| Ok(delivered()? > before))
}

fn latencies(server: &Server, size: Size, is_over: impl Fn() -> Result<bool>) -> Result<Figures> {
    let mut clients = Clients::open(&server.endpoint, CLIENTS, size.keys)?;
    let length = Length::For(size.time / SLICES / 2);
    let mut writes = Done::default();
    let mut reads = Done::default();
    for _ in 0..SLICES {
        let written = clients.run(Load { operation: Operation::Set, pipeline: 1, length })?;
        let read = clients.run(Load { operation: Operation::Get, pipeline: 1, length })?;
        if is_over()? {
            break;
        }
        writes.add(written);
        reads.add(read);
    }
    let mut figures = Figures::default();
    if writes.latencies.is_empty() {
        figures.notes.push("some background work ended before it was measured; use more --keys".to_owned());
        return Ok(figures);
    }
    figures.add("p99 of SET, ms", writes.latency_ms(0.99));
    figures.add("p99 of GET, ms", reads.latency_ms(0.99));
    figures.add(ERRORS, (writes.errors + reads.errors) as f64);
    Ok(figures)
}

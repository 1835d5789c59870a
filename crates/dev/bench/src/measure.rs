//! Measures a load on a running system. The flushes and compactions that the load leaves behind belong to its cost.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{ScopedJoinHandle, scope, sleep};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::figures::{CPU, ERRORS, Figures, RATE};
use crate::load::{CONNECTIONS, Clients, Done, Length, Load};
use crate::processes::client_cpu_seconds;
use crate::protocol::Operation;
use crate::setup::Size;
use crate::syncs::SyncCounter;
use crate::system::Server;

/// Slipring compacts a store once, ten seconds after its last write. That compaction begins between these times.
const IDLE_COMPACTION_EARLIEST: Duration = Duration::from_secs(7);
const IDLE_COMPACTION_LATEST: Duration = Duration::from_secs(12);
/// With longer pipelines, some writes would time out while a large store compacts.
const FILL_PIPELINE: usize = 16;

/// The concurrency of a load.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) connections: usize,
    pub(crate) pipeline: usize,
}

pub(crate) const SINGLE: Shape = Shape { connections: 1, pipeline: 1 };
pub(crate) const CONCURRENT: Shape = Shape { connections: CONNECTIONS, pipeline: 1 };
pub(crate) const PIPELINED: Shape = Shape { connections: CONNECTIONS, pipeline: 16 };

/// Runs a write once for each key, and waits until the system is quiet.
pub(crate) fn fill(server: &Server, operation: Operation, connections: usize, keys: u32) -> Result<()> {
    let pipeline = server.endpoint.protocol.pipeline_max().min(FILL_PIPELINE);
    let load = Load { operation, pipeline, length: Length::EachKey };
    Clients::open(&server.endpoint, connections, keys)?.run(load)?;
    server.processes.wait_until_quiet()
}

/// Waits for the compaction that follows a pause in the writes.
pub(crate) fn settle(server: &Server) -> Result<()> {
    if server.system.peer.is_none() && server.setup.storage.is_on_disk() {
        sleep(IDLE_COMPACTION_LATEST);
    }
    server.processes.wait_until_quiet()
}

/// Measures an operation on random keys.
pub(crate) fn timed_load(server: &Server, operation: Operation, shape: Shape, size: Size) -> Result<Figures> {
    // Otherwise the reads would pay for the compaction of the writes before them.
    if operation.is_read() && size.time >= IDLE_COMPACTION_EARLIEST {
        settle(server)?;
    }
    let mut clients = Clients::open(&server.endpoint, shape.connections, size.keys)?;
    cost(server, || clients.run(Load { operation, pipeline: shape.pipeline, length: Length::For(size.time) }))
}

/// Measures any load. The figures are for each operation that has succeeded.
pub(crate) fn cost(server: &Server, load: impl FnOnce() -> Result<Done>) -> Result<Figures> {
    let processes = &server.processes;
    let counter = SyncCounter::start(processes, server.folder());
    let written_before = processes.written_bytes()?;
    let cpu_before = processes.cpu_seconds()?;
    let client_before = client_cpu_seconds()?;

    let done = load()?;
    let client = client_cpu_seconds()? - client_before;
    processes.wait_until_quiet()?;
    let cpu = processes.cpu_seconds()? - cpu_before;
    let written = processes.written_bytes()? - written_before;
    let syncs = counter.and_then(SyncCounter::finish);

    ensure!(done.operations > 0, "no request has succeeded: {}", done.first_error.unwrap_or_default());
    let operations = done.operations as f64;
    let mut figures = Figures::default();
    figures.add(CPU, cpu * 1e6 / operations);
    figures.add(RATE, operations / done.seconds);
    if !done.latencies.is_empty() {
        figures.add("p50, ms", done.latency_ms(0.5));
        figures.add("p99, ms", done.latency_ms(0.99));
        figures.add("p99.9, ms", done.latency_ms(0.999));
    }
    figures.add("written, bytes/op", written / operations);
    match syncs {
        Ok(syncs) => figures.add("syncs/op", syncs as f64 / operations),
        Err(error) => figures.notes.push(format!("syncs were not counted: {error:#}")),
    }
    figures.add(ERRORS, done.errors as f64);
    figures.add("memory, MB", processes.resident_bytes()? / 1e6);
    figures.add("client CPU, µs/op", client * 1e6 / operations);
    figures.notes.extend(done.first_error.map(|error| format!("first error: {error}")));
    Ok(figures)
}

/// Runs `work` while another thread repeats `step`, with a pause after each time.
pub(crate) fn while_repeating<T>(
    pause: Duration,
    mut step: impl FnMut() -> Result<()> + Send,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let is_over = AtomicBool::new(false);
    scope(|scope| {
        let repeating = scope.spawn(|| -> Result<()> {
            while !is_over.load(Ordering::Relaxed) {
                step()?;
                sleep(pause);
            }
            Ok(())
        });
        let result = work();
        is_over.store(true, Ordering::Relaxed);
        join(repeating)?;
        result
    })
}

/// The result of a thread.
pub(crate) fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| resume_unwind(panic))
}

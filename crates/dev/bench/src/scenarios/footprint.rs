//! The memory and the disk space that data takes, and a node with too little memory for its data.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::figures::{Figures, Spread};
use crate::load::CONNECTIONS;
use crate::measure::{CONCURRENT, PIPELINED, fill, settle, timed_load, while_repeating};
use crate::protocol::{KEY_BYTES, Operation};
use crate::setup::Size;
use crate::system::{Server, disk_bytes};
use crate::template::VALUE_BYTES;

/// The buffers of more connections would count as memory for keys, and a small node would reject many of their writes.
const FEW_CONNECTIONS: usize = 12;
const HASH_FIELDS: u32 = 10;
const HASHES_PER_PIPELINE: u32 = 100;
const DISK_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn strings(server: &mut Server, size: Size) -> Result<Figures> {
    growth(server, size.keys, || fill(server, Operation::Set, FEW_CONNECTIONS, size.keys))
}

pub(crate) fn hashes(server: &mut Server, size: Size) -> Result<Figures> {
    let mut client = server.endpoint.client()?;
    growth(server, size.keys, || {
        for first in (0..size.keys).step_by(HASHES_PER_PIPELINE as usize) {
            client.run_lines((first..size.keys.min(first + HASHES_PER_PIPELINE)).map(hash))?;
        }
        ensure!(client.counter("stats", "evicted_keys:")? == 0, "the hashes do not fit in the cache");
        Ok(())
    })
}

/// The command that writes a hash. Its values are random, so that compression gains little.
fn hash(number: u32) -> String {
    let value = || std::iter::repeat_with(fastrand::alphanumeric).take(10).collect::<String>();
    let fields: String = (0..HASH_FIELDS).map(|field| format!(" field{field} {}", value())).collect();
    format!("HSET hash:{number}{fields}")
}

fn growth(server: &Server, keys: u32, write: impl FnOnce() -> Result<()>) -> Result<Figures> {
    server.processes.wait_until_quiet()?;
    let memory_before = server.processes.resident_bytes()?;
    let disk_before = disk_bytes(server.folder()) as f64;
    write()?;
    settle(server)?;
    let memory = server.processes.resident_bytes()?;
    let nodes = server.setup.nodes as f64;
    let copies = f64::from(keys) * nodes;
    let mut figures = Figures::default();
    figures.add("memory, bytes per key and node", (memory - memory_before) / copies);
    figures.add("disk, bytes per key and node", (disk_bytes(server.folder()) as f64 - disk_before) / copies);
    figures.add("memory, MB per node", memory / nodes / 1e6);
    Ok(figures)
}

/// Each pause is as long as the load.
pub(crate) fn overwrites(server: &mut Server, size: Size) -> Result<Figures> {
    let empty = disk_bytes(server.folder());
    let live = f64::from(size.keys) * (KEY_BYTES + VALUE_BYTES) as f64;
    let amplification = || disk_bytes(server.folder()).saturating_sub(empty) as f64 / live;
    fill(server, Operation::Set, CONNECTIONS, size.keys)?;
    let mut samples = Vec::new();
    let sample = || {
        samples.push(amplification());
        Ok(())
    };
    let mut figures =
        while_repeating(DISK_INTERVAL, sample, || timed_load(server, Operation::Set, PIPELINED, size))?;
    let spread = Spread::of(samples).context("the load was too short")?;
    figures.add("disk / live data, peak", spread.max);
    figures.add("disk / live data, median", spread.median);
    sleep(size.time);
    figures.add("disk / live data, after a pause", amplification());
    server.endpoint.client()?.ask(&["FLUSHALL"])?;
    sleep(size.time);
    figures.add("disk after FLUSHALL and a pause, MB", disk_bytes(server.folder()) as f64 / 1e6);
    figures.add("disk before the first write, MB", empty as f64 / 1e6);
    Ok(figures)
}

/// Writing the keys takes a quarter of an hour, so four loads share them.
pub(crate) fn beyond_memory(server: &mut Server, size: Size) -> Result<Figures> {
    fill(server, Operation::Set, FEW_CONNECTIONS, size.keys)?;
    let mut figures = Figures::default();
    for operation in [Operation::Get, Operation::Set] {
        for shape in [CONCURRENT, PIPELINED] {
            let step = format!("{}, pipelines of {}", operation.name(), shape.pipeline);
            figures.add_step(&step, timed_load(server, operation, shape, size)?);
        }
    }
    Ok(figures)
}

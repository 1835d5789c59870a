//! Latencies on one node with many keys, and with more data than memory.

use std::time::Duration;

use anyhow::Result;

use super::confined::Group;
use super::loads;
use crate::comparison::{Comparison, Results, Round, run_all};
use crate::generator;
use crate::load::{Clients, Length, Load};
use crate::peer::{Peer, Redis, Server, Setup, Slipring, Surface};
use crate::protocol::{KEY_BYTES, VALUE_BYTES};
use crate::scale::Scale;

/// The memory of the confined node for each key of the scale: 256 MB for a million.
const MEMORY_BYTES: u64 = 256;
/// Its data is so many times as large.
const DATA_FACTOR: u64 = 10;
/// Fewer than the threads that may wait for the disk in that memory, so that few writes are refused.
const FILL_CONNECTIONS: usize = 12;

pub(super) fn many_keys(scale: &Scale) -> Result<String> {
    let peers = vec![Box::new(Redis::valkey(Setup::Disk)), scale.slipring(Setup::Disk, Surface::Redis)];
    let (keys, time) = (scale.keys * 10, scale.time);
    measure(scale, "Ten times as many keys, on one node", peers, move |server| {
        let samples = loads::run(server, keys, time, generator::measure_latencies)?;
        Ok(Round { samples, figures: vec![resident(server, keys)?] })
    })
}

pub(super) fn beyond_memory(scale: &Scale) -> Result<String> {
    let memory = u64::from(scale.keys) * MEMORY_BYTES;
    let group = Group::create(memory)?;
    let node =
        Slipring { setup: Setup::Disk, surface: Surface::Redis, program: group.program(&scale.binary) };
    let keys = (DATA_FACTOR * memory).div_ceil((KEY_BYTES + VALUE_BYTES) as u64).try_into()?;
    let (title, time) = ("Ten times as much data as memory, on one node", scale.time);
    measure(scale, title, vec![Box::new(node)], move |server| with_refusals(server, keys, time))
}

/// A node with little memory refuses some requests, and redis-benchmark would end at the first refusal.
fn with_refusals(server: &Server<'_>, keys: u32, time: Duration) -> Result<Round> {
    Clients::open(&server.endpoint, FILL_CONNECTIONS, keys)?.run_with_refusals(loads::FILL)?;
    loads::settle(server)?;
    let (mut samples, mut figures) = (Vec::new(), Vec::new());
    for ((operation, pipeline), name) in loads::LOADS.into_iter().zip(loads::names()) {
        let run = |clients: &mut Clients| {
            let done = clients.run_with_refusals(Load { operation, pipeline, length: Length::For(time) })?;
            let percent = 100.0 * done.refused as f64 / (done.operations + done.refused) as f64;
            figures.push((format!("percent refused of {name}"), percent));
            Ok(done)
        };
        samples.push(server.measure_now(|_| server.clients(keys), run)?);
    }
    figures.push(resident(server, keys)?);
    Ok(Round { samples, figures })
}

fn resident(server: &Server<'_>, keys: u32) -> Result<(String, f64)> {
    Ok((format!("MB of resident memory with {keys} keys"), server.processes.resident_bytes()? / 1e6))
}

fn measure(
    scale: &Scale,
    title: &'static str,
    peers: Vec<Box<dyn Peer>>,
    work: impl Fn(&mut Server<'_>) -> Result<Round> + Sync + 'static,
) -> Result<String> {
    let loads = loads::names();
    let comparison =
        Comparison { name: "large", title, loads, peers, rounds: scale.rounds, work: Box::new(work) };
    Ok(run_all(vec![comparison])?.iter().map(Results::markdown).collect())
}

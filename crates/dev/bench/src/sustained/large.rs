//! Latencies on one node with many keys, and with more data than memory.

use anyhow::Result;

use super::confined::Group;
use super::loads;
use crate::comparison::{Comparison, Results, Round, run_all};
use crate::generator;
use crate::peer::{Peer, Redis, Server, Setup, Slipring, Surface};
use crate::protocol::{KEY_BYTES, VALUE_BYTES};
use crate::scale::Scale;

/// The memory of the confined node for each key of the scale: 256 MB for a million.
const MEMORY_BYTES: u64 = 256;
/// Its data is so many times as large.
const DATA_FACTOR: u64 = 10;

pub(super) fn many_keys(scale: &Scale) -> Result<String> {
    let peers = vec![Box::new(Redis::valkey(Setup::Disk)), scale.slipring(Setup::Disk, Surface::Redis)];
    measure(scale, "Ten times as many keys, on one node", peers, scale.keys * 10)
}

pub(super) fn beyond_memory(scale: &Scale) -> Result<String> {
    let memory = u64::from(scale.keys) * MEMORY_BYTES;
    let group = Group::create(memory)?;
    let node =
        Slipring { setup: Setup::Disk, surface: Surface::Redis, program: group.program(&scale.binary) };
    let keys = (DATA_FACTOR * memory).div_ceil((KEY_BYTES + VALUE_BYTES) as u64);
    measure(scale, "Ten times as much data as memory, on one node", vec![Box::new(node)], keys.try_into()?)
}

fn measure(scale: &Scale, title: &'static str, peers: Vec<Box<dyn Peer>>, keys: u32) -> Result<String> {
    let time = scale.time;
    let work = move |server: &mut Server<'_>| {
        let samples = loads::run(server, keys, time, generator::measure_latencies)?;
        let memory =
            (format!("MB of resident memory with {keys} keys"), server.processes.resident_bytes()? / 1e6);
        Ok(Round { samples, figures: vec![memory] })
    };
    let loads = loads::names();
    let comparison =
        Comparison { name: "large", title, loads, peers, rounds: scale.rounds, work: Box::new(work) };
    Ok(run_all(vec![comparison])?.iter().map(Results::markdown).collect())
}

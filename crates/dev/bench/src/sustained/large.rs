//! Latencies on one node with many keys, and with more data than memory.

use anyhow::Result;

use super::confined::Group;
use super::goals::arguments;
use crate::comparison::{Comparison, Results, Round, run_all};
use crate::generator;
use crate::peer::{Peer, Redis, Server, Setup, Slipring, Surface};
use crate::protocol::{KEY_BYTES, VALUE_BYTES};
use crate::scale::Scale;
use crate::speed::fill;

/// `GET` comes first, because redis-benchmark writes one value again and again, and the store would compress it.
const LOADS: [(&str, usize); 4] = [("GET", 1), ("GET", 16), ("SET", 1), ("SET", 16)];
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
        fill(server, &mut server.clients(keys)?)?;
        server.processes.wait_until_quiet()?;
        let send = |(command, pipeline)| {
            generator::measure_latencies(server, command, &arguments(command, pipeline, keys), time)
        };
        let samples = LOADS.into_iter().map(send).collect::<Result<_>>()?;
        let memory =
            (format!("MB of resident memory with {keys} keys"), server.processes.resident_bytes()? / 1e6);
        Ok(Round { samples, figures: vec![memory] })
    };
    let loads = LOADS.map(|(command, pipeline)| format!("`{command}`, pipelines of {pipeline}")).into();
    let comparison =
        Comparison { name: "large", title, loads, peers, rounds: scale.rounds, work: Box::new(work) };
    Ok(run_all(vec![comparison])?.iter().map(Results::markdown).collect())
}

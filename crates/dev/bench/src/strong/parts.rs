//! The parts of the benchmark of strong buckets: the compared systems and their load.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::queues;
use crate::comparison::{Comparison, Round};
use crate::load::{Clients, Length, Load};
use crate::peer::{Etcd, Nats, Server, Setup, Surface};
use crate::protocol::Operation;
use crate::scale::Scale;
use crate::speed::{COMPACTED_AFTER, fill};

/// The names of all parts.
pub(super) const NAMES: [&str; 5] = ["etcd", "redis", "queues", "idle", "memory"];
/// The names of figures that have a goal.
pub(super) const IDLE_ALL: &str = "percent of one processor, all three nodes";
pub(super) const IDLE_BUSIEST: &str = "percent of one processor, the busiest node";
pub(super) const MEMORY_PER_KEY: &str = "bytes of memory per key and node";

/// The connections of each load.
const CLIENTS: usize = 64;
const NODES: f64 = 3.0;
const STRONG: Setup = Setup::Strong { shards: 1 };
/// So many keys leave a log in each idle shard.
const IDLE_KEYS: u32 = 10_000;

/// All parts.
pub(crate) fn all(scale: &Scale) -> Vec<Comparison> {
    vec![etcd(scale), redis(scale), queues(scale), idle(scale), memory(scale)]
}

fn etcd(scale: &Scale) -> Comparison {
    let load = |operation| Load { operation, pipeline: 1, length: Length::For(scale.time) };
    let (loads, keys) = ([Operation::Get, Operation::Set].map(load), scale.keys / 100);
    Comparison {
        name: "etcd",
        title: "Linearizable reads, and writes that are synced on two of three nodes. Both systems have one Raft group, and \
                clients on all nodes. etcd speaks gRPC",
        loads: loads.iter().map(|load| load.operation.to_string()).collect(),
        peers: vec![
            Box::<Etcd>::default(),
            scale.slipring(STRONG, Surface::Grpc),
            scale.named("Slipring (Redis port)", STRONG),
        ],
        rounds: scale.rounds,
        work: Box::new(move |server| send(server, keys, &loads)),
    }
}

fn redis(scale: &Scale) -> Comparison {
    let load = |pipeline| Load { operation: Operation::Set, pipeline, length: Length::For(scale.time) };
    let (loads, keys) = ([16, 100].map(load), scale.keys / 10);
    Comparison {
        name: "redis",
        title: "Synced writes in pipelines. Redis has two replicas, all three with `appendfsync always`, and a `WAIT 1` follows \
                each pipeline. Its clients use the primary, and those of Slipring use all nodes",
        loads: loads.iter().map(|load| format!("SET, pipelines of {}", load.pipeline)).collect(),
        peers: scale.with_redis(STRONG),
        rounds: scale.rounds,
        work: Box::new(move |server| send(server, keys, &loads)),
    }
}

fn queues(scale: &Scale) -> Comparison {
    let time = scale.time;
    Comparison {
        name: "queues",
        title: "One queue with three copies on disk. An operation is a message that is sent, received and acknowledged, and a \
                latency covers all three steps of a batch. Slipring syncs each step on two nodes before it answers. \
                NATS answers without a sync, so a loss of power can lose its messages",
        loads: queues::BATCHES.iter().map(|batch| format!("messages, batches of {batch}")).collect(),
        peers: vec![Box::<Nats>::default(), scale.slipring(STRONG, Surface::Grpc)],
        rounds: scale.rounds,
        work: Box::new(move |server| {
            let sample = |batch: &usize| {
                server.measure_in_turn(
                    |endpoint| queues::Workers::open(endpoint, CLIENTS),
                    |workers| workers.run(*batch, time),
                )
            };
            let samples = queues::BATCHES.iter().map(sample).collect::<Result<_>>()?;
            Ok(Round { samples, figures: Vec::new() })
        }),
    }
}

fn idle(scale: &Scale) -> Comparison {
    let time = scale.time;
    Comparison {
        name: "idle",
        title: "Three nodes without clients. The figures cover whole processes",
        loads: Vec::new(),
        peers: vec![
            scale.named("Slipring (quorum bucket)", Setup::Synced),
            scale.named("Slipring (64 shards)", Setup::Strong { shards: 64 }),
        ],
        rounds: scale.rounds,
        work: Box::new(move |server| rest(server, time)),
    }
}

fn memory(scale: &Scale) -> Comparison {
    let keys = scale.keys;
    Comparison {
        name: "memory",
        title: "Resident memory of three nodes after one synced write of each key. The figure per key is the growth since the start",
        loads: Vec::new(),
        peers: vec![
            scale.named("Slipring (quorum bucket)", Setup::Synced),
            scale.named("Slipring (strong bucket)", STRONG),
        ],
        rounds: scale.rounds,
        work: Box::new(move |server| hold(server, keys)),
    }
}

/// Fills a system, and sends all loads.
fn send(server: &mut Server<'_>, keys: u32, loads: &[Load]) -> Result<Round> {
    let mut clients = Clients::open(&server.endpoint, CLIENTS, keys)?;
    fill(server, &mut clients)?;
    drop(clients);
    server.processes.wait_until_quiet()?;
    let sample = |load: &Load| {
        server
            .measure_in_turn(|endpoint| Clients::open(endpoint, CLIENTS, keys), |clients| clients.run(*load))
    };
    Ok(Round { samples: loads.iter().map(sample).collect::<Result<_>>()?, figures: Vec::new() })
}

/// Writes all keys, and waits until the work after that is over.
fn fill_and_settle(server: &Server<'_>, keys: u32) -> Result<()> {
    // Few connections, because the buffers of many would count as memory for keys.
    fill(server, &mut Clients::open(&server.endpoint, 12, keys)?)?;
    std::thread::sleep(COMPACTED_AFTER);
    server.processes.wait_until_quiet()
}

fn rest(server: &Server<'_>, time: Duration) -> Result<Round> {
    fill_and_settle(server, IDLE_KEYS)?;
    let (before, began) = (server.processes.seconds()?, Instant::now());
    std::thread::sleep(time);
    let (after, seconds) = (server.processes.seconds()?, began.elapsed().as_secs_f64());
    let shares = || after.iter().zip(&before).map(|(after, before)| (after - before) * 100.0 / seconds);
    let figures = [(IDLE_ALL, shares().sum()), (IDLE_BUSIEST, shares().fold(0.0, f64::max))];
    Ok(Round { samples: Vec::new(), figures: figures.map(|(name, value)| (name.to_owned(), value)).to_vec() })
}

fn hold(server: &Server<'_>, keys: u32) -> Result<Round> {
    let empty = server.processes.resident_bytes()?;
    fill_and_settle(server, keys)?;
    let full = server.processes.resident_bytes()?;
    let figures = vec![
        (MEMORY_PER_KEY.to_owned(), (full - empty) / f64::from(keys) / NODES),
        (format!("MB of memory per node, with {keys} keys"), full / 1e6 / NODES),
    ];
    Ok(Round { samples: Vec::new(), figures })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_has_its_name() {
        let scale = Scale { rounds: 1, time: Duration::ZERO, keys: 1, binary: String::new(), package: None };
        assert_eq!(all(&scale).iter().map(|part| part.name).collect::<Vec<_>>(), NAMES);
    }
}

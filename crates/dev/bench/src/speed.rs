//! The speed of reads and writes of single keys.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::comparison::{Comparison, Round};
use crate::load::{Clients, Done, Length, Load};
use crate::peer::{Peer, Server};
use crate::protocol::Operation;
use crate::sample::Sample;
use crate::scale::Scale;

/// Each load is sent in so many pieces, with those of the other systems between them.
const PIECES: u32 = 5;
/// A large store is compacted ten seconds after its last write. That work belongs to the filling, and not to the first reads.
pub(crate) const COMPACTED_AFTER: Duration = Duration::from_secs(12);

/// A comparison of reads and writes.
pub(crate) struct Speed {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) peers: Vec<Box<dyn Peer>>,
    pub(crate) keys: u32,
    pub(crate) pipelines: &'static [usize],
    pub(crate) extra: Extra,
}

/// Another figure of the same servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extra {
    None,
    /// The memory for each key.
    Memory,
    /// The time from `kill -9` until the system serves again.
    Restart,
}

impl Speed {
    pub(crate) fn compare(self, scale: &Scale) -> Comparison {
        let Self { name, title, peers, keys, pipelines, extra } = self;
        let length = Length::For(scale.time / PIECES);
        let loads: Vec<Load> = [Operation::Get, Operation::Set]
            .into_iter()
            .flat_map(|operation| {
                pipelines.iter().map(move |pipeline| Load { operation, pipeline: *pipeline, length })
            })
            .collect();
        let name_of = |Load { operation, pipeline, .. }: &Load| match pipelines {
            [_] => operation.to_string(),
            _ => format!("{operation}, pipelines of {pipeline}"),
        };
        let names = loads.iter().map(name_of).collect();
        let work = Box::new(move |server: &mut Server<'_>| measure(server, keys, &loads, extra));
        Comparison { name, title, loads: names, peers, rounds: scale.rounds, work }
    }
}

/// One round on one system: fills it, and sends all loads.
fn measure(server: &mut Server<'_>, keys: u32, loads: &[Load], extra: Extra) -> Result<Round> {
    let empty = server.processes.resident_bytes()?;
    let mut clients = server.clients(keys)?;
    fill(server, &mut clients)?;
    let mut figures = Vec::new();
    if extra == Extra::Memory {
        let bytes = (server.processes.resident_bytes()? - empty) / f64::from(keys);
        figures.push((format!("bytes of memory per key, at {keys} keys"), bytes));
    }
    if extra == Extra::Restart {
        let filled = Instant::now();
        server.let_others_run();
        std::thread::sleep(COMPACTED_AFTER.saturating_sub(filled.elapsed()));
    }
    server.processes.wait_until_quiet()?;
    let samples = loads.iter().map(|load| sample(server, &mut clients, *load)).collect::<Result<_>>()?;
    drop(clients);
    if extra == Extra::Restart {
        figures.push((
            format!("seconds from `kill -9` to the first answer, with {keys} keys"),
            server.restart()?,
        ));
    }
    Ok(Round { samples, figures })
}

/// Writes every key once.
pub(crate) fn fill(server: &Server<'_>, clients: &mut Clients) -> Result<()> {
    let pipeline = server.endpoint.protocol.pipeline_max();
    clients.run(Load { operation: Operation::Set, pipeline, length: Length::EachKey })?;
    Ok(())
}

/// Sends all pieces of a load. The work that they leave for the background counts too.
fn sample(server: &mut Server<'_>, clients: &mut Clients, piece: Load) -> Result<Sample> {
    let (mut done, mut cpu_seconds) = (Done::default(), 0.0);
    for _ in 0..PIECES {
        server.let_others_run();
        let before = server.processes.times()?;
        done.add(clients.run(piece)?);
        cpu_seconds +=
            server.processes.times_after_background(piece.operation == Operation::Set)?.since(&before);
    }
    Ok(Sample::of(&done, cpu_seconds))
}

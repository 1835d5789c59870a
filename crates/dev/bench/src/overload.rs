//! Clients with pipelines, far beyond the load that saturates a cluster, in turns with that load.

use anyhow::Result;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::comparison::{Comparison, Round};
use crate::load::{CONNECTIONS, Clients, Length, Load};
use crate::peer::{Server, Setup, Surface};
use crate::protocol::Operation;
use crate::sample::Sample;
use crate::scale::Scale;
use crate::speed::fill;

/// The name and the connections of each load. One load follows the other without a pause.
const STEPS: [(&str, usize); 5] = [
    ("50 connections", CONNECTIONS),
    ("1,000 connections", 1_000),
    ("50 connections, right after 1,000", CONNECTIONS),
    ("4,000 connections", 4_000),
    ("50 connections, right after 4,000", CONNECTIONS),
];
/// These loads take so many times as long as others, so that the queues fill.
const TIMES: u32 = 6;
/// Loads that do not count. New nodes are faster, until their stores have tables to merge.
const WARM_UPS: usize = 3;

pub(crate) fn compare(scale: &Scale) -> Comparison {
    let (keys, length) = (scale.keys / 10, Length::For(scale.time * TIMES));
    let load = Load { operation: Operation::Set, pipeline: 100, length };
    Comparison {
        name: "overload",
        title: "Overload of three nodes on disk, with pipelines of 100 `SET`s. Refused writes are no operations, but their \
            latencies count",
        loads: STEPS.map(|(name, _)| name.to_owned()).into(),
        peers: vec![scale.slipring(Setup::CopiesOnDisk, Surface::Redis)],
        rounds: scale.rounds,
        work: Box::new(move |server| measure(server, keys, load)),
    }
}

fn measure(server: &mut Server<'_>, keys: u32, load: Load) -> Result<Round> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    fill(server, &mut server.clients(keys)?)?;
    let open = |(_, connections): &(&str, usize)| Clients::open(&server.endpoint, *connections, keys);
    let mut all = STEPS.iter().map(open).collect::<Result<Vec<_>>>()?;
    for _ in 0..WARM_UPS {
        server.clients(keys)?.run(load)?;
    }
    let (mut samples, mut refused) = (Vec::new(), 0.0_f64);
    for clients in &mut all {
        let before = server.processes.times()?;
        let done = clients.run_with_refusals(load)?;
        samples.push(Sample::of(&done, server.processes.times()?.since(&before)));
        refused = refused.max(done.refused as f64 / (done.operations + done.refused) as f64);
    }
    let mut figures =
        vec![("percent of refused writes, in the load with the most".to_owned(), 100.0 * refused)];
    let first = samples.first().map_or(f64::NAN, |first| first.per_second);
    figures.extend(STEPS.iter().zip(&samples).skip(1).map(|((name, _), sample)| {
        (format!("percent of the rate of the first load, with {name}"), 100.0 * sample.per_second / first)
    }));
    Ok(Round { samples, figures })
}

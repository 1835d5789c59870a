//! The processor time of a write on three nodes, against a binary without hash tree and purge.
//!
//! The exchanges of the older binary read each partition that was written to, which hides the cost of the tree. So the ratios
//! compare with that binary without its exchanges.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::scope;
use std::time::Duration;

use anyhow::{Context, Result};

use super::pipeline::{Pipeline, delete, join, set};
use super::progress::{bar, verdict};
use crate::comparison::{Results, Round};
use crate::load::{CONNECTIONS, Clients, Endpoint, Length, Load};
use crate::nodes::{Node, metric, start_cluster_with, wait_until_over};
use crate::processes::Processes;
use crate::protocol::{Operation, Protocol};
use crate::sample::Sample;

/// The goal for the ratio of the processor times.
const RATIO_MAX: f64 = 1.05;
/// The requests in one batch of each load.
const PIPELINES: [usize; 2] = [1, 100];
/// In each interval, so many other keys are written and deleted.
const DELETIONS: u32 = 10;
const DELETION_INTERVAL: Duration = Duration::from_secs(1);
const EXCHANGES: &str = "slipring_exchanges_total";
const PURGE_ROUNDS: &str = "slipring_purge_rounds_total";

/// A binary with its settings.
struct System<'s> {
    name: &'static str,
    binary: &'s str,
    flags: &'static [&'static str],
    has_purge: bool,
}

/// Returns the tables, in Markdown.
pub(super) fn measure(binary: &str, before: &str, keys: u32, rounds: u32, time: Duration) -> Result<String> {
    let no_exchanges = &["--exchange-interval-ms", "3600000"];
    let mut systems = [
        System { name: "older, without exchanges", binary: before, flags: no_exchanges, has_purge: false },
        System { name: "Slipring with tree and purge", binary, flags: &[], has_purge: true },
        System { name: "older, with its exchanges", binary: before, flags: &[], has_purge: false },
    ]
    .map(|system| (system, Vec::new()));
    let progress = bar("writes:", u64::from(rounds) * systems.len() as u64)?;
    progress.enable_steady_tick(Duration::from_secs(1));
    for round in 0..rounds {
        let mut turns: Vec<_> = systems.iter_mut().collect();
        // Timings drift, so each system is the first in turn.
        let first = round as usize % turns.len();
        turns.rotate_left(first);
        for (system, results) in turns {
            progress.set_message(system.name);
            results.push(system.round(keys, time).context(system.name)?);
            progress.inc(1);
        }
    }
    let counted = |index: usize| {
        let rounds = systems.iter().flat_map(|(_, rounds)| rounds);
        rounds.filter_map(|round| round.figures.get(index)).map(|(_, count)| count).sum::<f64>()
    };
    let note =
        format!("{} exchanges and {} rounds of the purge ran beside the loads.", counted(0), counted(1));
    let has_purged = counted(1) > 0.0;
    let results = Results {
        name: "writes",
        title: "The processor time is that of all three nodes. The ratio compares it with the first row of the same round",
        loads: PIPELINES.iter().map(|pipeline| format!("SET, pipeline {pipeline}")).collect(),
        systems: systems.map(|(system, rounds)| (system.name.to_owned(), rounds)).into(),
        notes: vec![note],
    };
    let ratios = results.rows().into_iter().filter_map(|row| Some(row.cells.get(1)?.ratio.median));
    let worst = ratios.fold(0.0, f64::max);
    Ok(format!(
        "\n{keys} keys, {CONNECTIONS} connections, loads of {} s, rounds: {rounds}.\n\n\
         - Above the older binary in the worst load: {:+.1} %, under {:.0} %: {}.\n{}",
        time.as_secs(),
        (worst - 1.0) * 100.0,
        (RATIO_MAX - 1.0) * 100.0,
        if has_purged {
            verdict(worst < RATIO_MAX)
        } else {
            "**open**, because no round of the purge ran; raise --seconds"
        },
        results.markdown()
    ))
}

impl System<'_> {
    /// Starts a cluster, and measures each load. No other cluster runs, because its exchanges would disturb.
    fn round(&self, keys: u32, time: Duration) -> Result<Round> {
        let folder = tempfile::Builder::new().prefix("slipring-bench-writes-").tempdir()?;
        let mut processes = Processes::default();
        let nodes =
            start_cluster_with(&[self.binary.to_owned()], folder.path(), 3, self.flags, &mut processes)?;
        let (protocol, ports) = (
            Protocol::Redis { database: 0, replicas: 0 },
            nodes.iter().map(|node| node.redis_port).collect(),
        );
        let endpoint = Endpoint { protocol, ports, hosts: Vec::new(), slots: None };
        let mut clients = Clients::open(&endpoint, CONNECTIONS, keys)?;
        clients.run(Load { operation: Operation::Set, pipeline: 10, length: Length::EachKey })?;
        let counter = |name| if self.has_purge { metric(&nodes, name) } else { Ok(0.0) };
        let (first, (loading, ended)) = (nodes.first().context("three were started")?, mpsc::channel::<()>());
        scope(|scope| {
            let deleter = scope.spawn(move || delete_some(first, keys, &ended));
            // The deleter ends when this is dropped, also after an error.
            let loading = loading;
            // A round of the purge lets all replicas exchange, so all trees are built after it.
            wait_until_over(|| Ok(!self.has_purge || deleter.is_finished() || counter(PURGE_ROUNDS)? > 0.0))?;
            processes.wait_until_quiet()?;
            let before = [counter(EXCHANGES)?, counter(PURGE_ROUNDS)?];
            let load = |pipeline| Load { operation: Operation::Set, pipeline, length: Length::For(time) };
            let samples = PIPELINES.iter().map(|pipeline| sample(&mut clients, load(*pipeline), &processes));
            let samples = samples.collect::<Result<_>>()?;
            drop(loading);
            join(deleter)?;
            let mut figures = Vec::new();
            if self.has_purge {
                figures.push(("exchanges".to_owned(), counter(EXCHANGES)? - before[0]));
                figures.push(("rounds of the purge".to_owned(), counter(PURGE_ROUNDS)? - before[1]));
            }
            Ok(Round { samples, figures })
        })
    }
}

/// The work that the load leaves for the background counts too.
fn sample(clients: &mut Clients, load: Load, processes: &Processes) -> Result<Sample> {
    let seconds = || processes.seconds().map(|each| each.iter().sum::<f64>());
    let before = seconds()?;
    let done = clients.run(load)?;
    processes.wait_until_quiet()?;
    Ok(Sample::of(&done, seconds()? - before))
}

/// Writes and deletes keys above those of the load, until the channel closes.
fn delete_some(node: &Node, mut next: u32, ended: &Receiver<()>) -> Result<()> {
    let mut pipeline = Pipeline::new(node, 0)?;
    while ended.recv_timeout(DELETION_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        pipeline.run((next..next + DELETIONS).flat_map(|key| [set(key), delete(key)]))?;
        next += DELETIONS;
    }
    Ok(())
}

//! The purge of tombstones: how near a node returns to its empty state, and the cost of writes meanwhile.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::pipeline::{Pipeline, delete, for_each_key, set};
use crate::figures::Figures;
use crate::load::CONNECTIONS;
use crate::measure::{Shape, fill, timed_load, while_repeating};
use crate::nodes::{metric, wait_until_over};
use crate::processes::resident_bytes;
use crate::protocol::Operation;
use crate::setup::Size;
use crate::system::{Server, disk_bytes};

const INTERVAL: Duration = Duration::from_secs(1);
/// The keys that are written and deleted in each interval, beside a load of writes.
const DELETIONS: u32 = 10;
const TOMBSTONES: &str = "slipring_tombstones_waiting";
const PURGE_ROUNDS: &str = "slipring_purge_rounds_total";

/// The most bytes that any one node was seen to use.
#[derive(Default)]
struct Usage {
    disk: f64,
    memory: f64,
}

impl Usage {
    fn observe(&mut self, server: &Server) -> Result<()> {
        for (node, process) in server.nodes.iter().zip(server.processes.ids()) {
            self.disk = self.disk.max(disk_bytes(&node.data) as f64);
            self.memory = self.memory.max(resident_bytes(process)?);
        }
        Ok(())
    }
}

/// `size.time` is the wait after the last deletion.
pub(crate) fn measure(server: &mut Server, size: Size) -> Result<Figures> {
    // Memory that a node needs only for its start must not count as that of the empty node.
    sleep(size.time / 10);
    let mut empty = Usage::default();
    empty.observe(server)?;
    let mut peak = Usage::default();
    let mut figures = while_repeating(INTERVAL, || peak.observe(server), || write_and_delete(server, size))?;
    let mut end = Usage::default();
    end.observe(server)?;
    for (moment, usage) in [("empty", empty), ("peak", peak), ("end", end)] {
        figures.add(format!("largest node, {moment}: disk, MB"), usage.disk / 1e6);
        figures.add(format!("largest node, {moment}: memory, MB"), usage.memory / 1e6);
    }
    Ok(figures)
}

fn write_and_delete(server: &Server, size: Size) -> Result<Figures> {
    let mut figures = Figures::default();
    for (step, command) in [("writes", set as fn(u32) -> String), ("deletions", delete)] {
        let began = Instant::now();
        let repeats = for_each_key(&server.nodes, size.keys, command)?;
        figures.add(format!("{step}: s"), began.elapsed().as_secs_f64());
        figures.add(format!("{step}: batches with errors"), repeats as f64);
    }
    let began = Instant::now();
    let mut purged_after = None;
    while began.elapsed() < size.time {
        sleep(INTERVAL);
        if metric(&server.nodes, TOMBSTONES)? > 0.0 {
            purged_after = None;
        } else {
            purged_after.get_or_insert(began.elapsed());
        }
    }
    if let Some(time) = purged_after {
        figures.add("no tombstone after, s", time.as_secs_f64());
    }
    figures.add("tombstones at the end", metric(&server.nodes, TOMBSTONES)?);
    Ok(figures)
}

/// Loads of `SET`, while a few deletions keep the purge running.
pub(crate) fn writes(server: &mut Server, size: Size) -> Result<Figures> {
    fill(server, Operation::Set, CONNECTIONS, size.keys)?;
    let mut pipeline = Pipeline::new(server.first_node()?, 0);
    let mut next = size.keys;
    let delete_some = || {
        pipeline.run((next..next + DELETIONS).flat_map(|key| [set(key), delete(key)]))?;
        next += DELETIONS;
        Ok(())
    };
    let purge_rounds = || metric(&server.nodes, PURGE_ROUNDS);
    while_repeating(INTERVAL, delete_some, || {
        // A purge round makes all replicas exchange, so all Merkle trees are built after it.
        wait_until_over(|| Ok(purge_rounds()? > 0.0))?;
        server.processes.wait_until_quiet()?;
        let before = purge_rounds()?;
        let mut figures = Figures::default();
        for pipeline in [1, 100] {
            let step =
                timed_load(server, Operation::Set, Shape { connections: CONNECTIONS, pipeline }, size)?;
            figures.add_step(&format!("pipelines of {pipeline}"), step);
        }
        figures.add("purge rounds", purge_rounds()? - before);
        Ok(figures)
    })
}

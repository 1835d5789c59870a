//! The share of one node in the work and the data of a cluster, which must fall as the cluster grows.

use anyhow::Result;
use serde_json::Value;

use crate::figures::{CPU, ERRORS, Figures};
use crate::load::CONNECTIONS;
use crate::measure::{PIPELINED, Shape, fill, timed_load};
use crate::processes::Times;
use crate::protocol::Operation;
use crate::setup::Size;
use crate::system::{Server, disk_bytes};

/// With few clients, each of many nodes syncs and sends for one pipeline at a time. These keep a queue at every node.
const CROWDED: Shape = Shape { connections: 1_000, ..PIPELINED };

pub(crate) fn measure(server: &mut Server, size: Size) -> Result<Figures> {
    fill(server, Operation::Set, CONNECTIONS, size.keys)?;
    let mut figures = Figures::default();
    figures.add("largest node, MB", largest_bytes(server)? / 1e6);
    for (name, operation, shape) in [
        ("SET", Operation::Set, PIPELINED),
        ("GET", Operation::Get, PIPELINED),
        ("SET, 1,000 clients", Operation::Set, CROWDED),
        ("GET, 1,000 clients", Operation::Get, CROWDED),
    ] {
        let times = || server.processes.ids().map(|id| Times::of([id])).collect::<Result<Vec<_>>>();
        let before = times()?;
        let load = timed_load(server, operation, shape, size)?;
        let seconds = Vec::from_iter(times()?.iter().zip(&before).map(|(after, before)| after.since(before)));
        let share = seconds.iter().copied().fold(0.0, f64::max) / seconds.iter().sum::<f64>();
        let all = load.get(CPU).unwrap_or(f64::NAN);
        figures.add(format!("{name}: all nodes, µs/op"), all);
        figures.add(format!("{name}: busiest node, µs/op"), all * share);
        figures.add(format!("{name}: {ERRORS}"), load.errors() as f64);
    }
    Ok(figures)
}

/// The bytes of the records on the fullest node, or of its files for a peer.
fn largest_bytes(server: &Server) -> Result<f64> {
    if server.nodes.is_empty() {
        let folders = (0..server.setup.nodes).map(|index| server.folder().join(format!("data-{index}")));
        return Ok(folders.map(|folder| disk_bytes(&folder)).max().unwrap_or(0) as f64);
    }
    let status: Value = serde_json::from_str(&server.command(&["status", "--json"])?)?;
    let of_node = |node: &Value| -> f64 {
        let shards = node.pointer("/own/shards").and_then(Value::as_array);
        shards.into_iter().flatten().filter_map(|shard| shard.get("bytes")?.as_f64()).sum()
    };
    let nodes = status.get("nodes").and_then(Value::as_array);
    Ok(nodes.into_iter().flatten().map(of_node).fold(0.0, f64::max))
}

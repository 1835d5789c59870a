//! A fourth node receives its share three times: without clients, with light traffic and with heavy traffic. Measures
//! the speed of each move, and the latency of the traffic with and without the move.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::figures::{ERRORS, Figures};
use crate::load::{CONNECTIONS, Clients, Done, Length, Load};
use crate::measure::fill;
use crate::nodes::{Node, http, metric, wait_until_settled};
use crate::protocol::Operation;
use crate::setup::Size;
use crate::system::Server;

/// The connections of each kind of traffic.
const CLIENTS: usize = 4;
/// The traffic runs in slices of this time.
const SLICE: Duration = Duration::from_millis(100);
/// Light traffic writes so many keys in each slice: 40 a second.
const LIGHT_KEYS: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Traffic {
    Idle,
    Light,
    /// Each connection writes without a pause.
    Heavy,
}

pub(crate) fn measure(server: &mut Server, size: Size) -> Result<Figures> {
    // Without keys, the node gets and gives up its share at once.
    server.add_node()?;
    wait_until_settled(&server.nodes)?;
    drain(server)?;
    fill(server, Operation::Set, CONNECTIONS, size.keys)?;
    let mut figures = Figures::default();
    for (name, traffic) in [("idle", Traffic::Idle), ("light", Traffic::Light), ("heavy", Traffic::Heavy)] {
        figures.add_step(name, join(server, size, traffic)?);
        if traffic != Traffic::Heavy {
            drain(server)?;
        }
    }
    Ok(figures)
}

fn fourth(server: &Server) -> Result<&Node> {
    server.nodes.last().context("a node has joined")
}

fn drain(server: &Server) -> Result<()> {
    server.command(&["drain", &fourth(server)?.peer])?;
    wait_until_settled(&server.nodes)?;
    server.processes.wait_until_quiet()
}

/// Gives the fourth node its share. The measurement ends with the move, or after the time of a load.
fn join(server: &Server, size: Size, traffic: Traffic) -> Result<Figures> {
    let keys = if traffic == Traffic::Light { LIGHT_KEYS } else { size.keys };
    let mut clients = Clients::open(&server.endpoint, CLIENTS, keys)?;
    let before = match traffic {
        Traffic::Idle => Done::default(),
        Traffic::Light | Traffic::Heavy => send(&mut clients, traffic, size.time / 2, || Ok(false))?,
    };
    let moved = || metric(&server.nodes, "slipring_moved_bytes_total");
    let bytes_before = moved()?;
    let began = Instant::now();
    server.command(&["restore", &fourth(server)?.peer])?;
    let during = send(&mut clients, traffic, size.time, || Ok(!is_moving(server.first_node()?)?))?;
    let speed = (moved()? - bytes_before) / 1e6 / began.elapsed().as_secs_f64();
    wait_until_settled(&server.nodes)?;

    let mut figures = Figures::default();
    figures.add("MB/s", speed);
    if traffic != Traffic::Idle {
        figures.add("writes/s", during.operations as f64 / during.seconds);
        figures.add("p99 before, ms", before.latency_ms(0.99));
        figures.add("p99 during, ms", during.latency_ms(0.99));
        figures.add(ERRORS, (before.errors + during.errors) as f64);
    }
    Ok(figures)
}

fn send(
    clients: &mut Clients,
    traffic: Traffic,
    time: Duration,
    is_over: impl Fn() -> Result<bool>,
) -> Result<Done> {
    let writes = |length| Load { operation: Operation::Set, pipeline: 1, length };
    let began = Instant::now();
    let mut done = Done::default();
    loop {
        let slice_began = Instant::now();
        match traffic {
            Traffic::Idle => {}
            Traffic::Light => done.add(clients.run(writes(Length::EachKey))?),
            Traffic::Heavy => done.add(clients.run(writes(Length::For(SLICE)))?),
        }
        sleep(SLICE.saturating_sub(slice_began.elapsed()));
        if is_over()? || began.elapsed() >= time {
            done.seconds = began.elapsed().as_secs_f64();
            return Ok(done);
        }
    }
}

/// Asks only one node, so that the traffic hardly pauses.
fn is_moving(node: &Node) -> Result<bool> {
    let progress: serde_json::Value = serde_json::from_str(&http(node.http, "/v1/layout/moves")?)?;
    Ok(progress.get("moving").and_then(serde_json::Value::as_u64) != Some(0))
}

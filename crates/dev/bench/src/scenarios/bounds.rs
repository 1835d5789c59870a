//! Bounds that need a real clock and an optimized binary. A row fails if its bound is exceeded.

use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::client::Client;
use crate::figures::{ERRORS, Figures};
use crate::load::{CONNECTIONS, Clients, Length, Load};
use crate::measure::{fill, join};
use crate::processes::Times;
use crate::protocol::Operation;
use crate::setup::Size;
use crate::system::Server;

/// The CPU time for which a command may keep its thread from other connections.
const STEP_MS_MAX: f64 = 10.0;
/// A busy machine sometimes inflates even CPU time. A step that is too long in itself is too long in every pass.
const PASSES: usize = 5;
/// The kernel updates the time of a thread when it sleeps or at a tick, so this pause covers one tick.
const ACCOUNTING_PAUSE: Duration = Duration::from_millis(10);
const LARGE_VALUE_BYTES: usize = 2_000_000;
/// The longest wait of a client without pipelines, while others overload its node.
const WAIT_MS_MAX: f64 = 10_000.0;

/// The CPU time of commands that do their work in one step. The tests of the Redis port count the steps of the others.
pub(crate) fn steps(server: &mut Server, size: Size) -> Result<Figures> {
    fill(server, Operation::Set, CONNECTIONS, size.keys)?;
    let mut client = server.endpoint.client()?;
    let mut cluster_client = Client::connect_to(server.first_node()?.redis_cluster)?;
    let large = "v".repeat(LARGE_VALUE_BYTES);
    let commands: [(&str, &[&str]); 7] = [
        ("COMMAND", &["COMMAND"]),
        ("DBSIZE", &["DBSIZE"]),
        ("CLUSTER SLOTS", &["CLUSTER", "SLOTS"]),
        ("SET of 2 MB", &["SET", "large", &large]),
        ("GET of 2 MB", &["GET", "large"]),
        ("APPEND to 2 MB", &["APPEND", "large", "value"]),
        ("SETRANGE in 2 MB", &["SETRANGE", "large", "5", "value"]),
    ];
    let mut figures = Figures::default();
    for (name, command) in commands {
        let client = if command.starts_with(&["CLUSTER"]) { &mut cluster_client } else { &mut client };
        let mut least_ms = f64::INFINITY;
        for _ in 0..PASSES {
            let before = Times::of(server.processes.ids())?;
            client.ask(command)?;
            sleep(ACCOUNTING_PAUSE);
            least_ms = least_ms.min(Times::of(server.processes.ids())?.since(&before) * 1e3);
        }
        ensure!(least_ms <= STEP_MS_MAX, "{name} took {least_ms:.1} ms of CPU; the limit is {STEP_MS_MAX}");
        figures.add(format!("{name}: CPU, ms"), least_ms);
    }
    Ok(figures)
}

/// The loads follow each other without a pause, so the small ones show whether the cluster recovers at once.
pub(crate) fn overload(server: &mut Server, size: Size) -> Result<Figures> {
    fill(server, Operation::Set, CONNECTIONS, size.keys)?;
    let load = Load { operation: Operation::Set, pipeline: 100, length: Length::For(size.time) };
    let mut figures = Figures::default();
    for (step, connections) in [
        ("warm-up", 50),
        ("50 connections", 50),
        ("1,000 connections", 1_000),
        ("50 after 1,000", 50),
        ("4,000 connections", 4_000),
        ("50 after 4,000", 50),
    ] {
        let mut crowd = Clients::open(&server.endpoint, connections, size.keys)?;
        let endpoint = &server.endpoint;
        let (done, single) = scope(|scope| {
            let single =
                scope.spawn(|| Clients::open(endpoint, 1, size.keys)?.run(Load { pipeline: 1, ..load }));
            anyhow::Ok((crowd.run(load)?, join(single)?))
        })?;
        let wait_ms = single.latency_ms(1.0);
        ensure!(
            wait_ms <= WAIT_MS_MAX,
            "{step}: a single SET waited {wait_ms:.0} ms; the limit is {WAIT_MS_MAX}"
        );
        figures.add(format!("{step}: longest single SET, ms"), wait_ms);
        figures.add(format!("{step}: rate, op/s"), done.operations as f64 / done.seconds);
        figures.add(format!("{step}: p99, ms"), done.latency_ms(0.99));
        figures.add(format!("{step}: {ERRORS}"), done.errors as f64);
    }
    Ok(figures)
}

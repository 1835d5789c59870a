//! The four loads of redis-benchmark that a system gets, and their order.

use std::time::Duration;

use anyhow::Result;

use crate::load::{Clients, Length, Load};
use crate::peer::Server;
use crate::protocol::{Operation, VALUE_BYTES};
use crate::sample::Sample;

/// `GET` comes first, because redis-benchmark writes one value again and again, and the store would compress it.
pub(super) const LOADS: [(Operation, usize); 4] =
    [(Operation::Get, 1), (Operation::Get, 16), (Operation::Set, 1), (Operation::Set, 16)];
/// A store merges its files once after 10 s without a write. A sustained load has no such pause, so that merge stays outside of
/// all loads: it comes before the reads, and the writes follow each other in one turn.
const PAUSE: Duration = Duration::from_secs(12);
/// With longer pipelines, some writes would reach their time limit while a large store merges.
pub(super) const FILL: Load = Load { operation: Operation::Set, pipeline: 16, length: Length::EachKey };

/// Sends a command with some arguments of redis-benchmark for some time.
type Send = fn(&Server<'_>, &str, &str, Duration) -> Result<Sample>;

pub(super) fn names() -> Vec<String> {
    LOADS.map(|(command, pipeline)| format!("`{command}`, pipelines of {pipeline}")).into()
}

/// Writes all keys.
pub(super) fn fill(clients: &mut Clients) -> Result<()> {
    clients.run(FILL).map(drop)
}

/// Waits for the work that [`FILL`] has left.
pub(super) fn settle(server: &Server<'_>) -> Result<()> {
    if server.name().starts_with("Slipring") {
        std::thread::sleep(PAUSE);
    }
    server.processes.wait_until_quiet()
}

/// Writes all keys, and then measures each load.
pub(super) fn run(server: &mut Server<'_>, keys: u32, time: Duration, send: Send) -> Result<Vec<Sample>> {
    fill(&mut server.clients(keys)?)?;
    settle(server)?;
    let mut samples = Vec::new();
    for load @ (command, pipeline) in LOADS {
        if load != (Operation::Set, 16) {
            server.let_others_run();
        }
        let line = format!("-t {command} -d {VALUE_BYTES} -r {keys} -P {pipeline}");
        samples.push(send(server, &command.to_string(), &line, time)?);
    }
    Ok(samples)
}

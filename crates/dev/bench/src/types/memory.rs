//! The memory and the disk space of many small hashes, beside Valkey.

use anyhow::{Result, ensure};

use crate::client::Client;
use crate::comparison::{Comparison, Round};
use crate::peer::{Redis, Server, Setup};
use crate::scale::Scale;
use crate::speed::COMPACTED_AFTER;

const FIELDS: u32 = 10;
/// The hashes of one pipeline.
const BATCH: u32 = 100;

/// The figures are the bytes for each hash in memory, and then on disk.
pub(super) fn compare(scale: &Scale) -> Comparison {
    let hashes = scale.keys / 5;
    Comparison {
        name: "memory",
        title: "",
        loads: Vec::new(),
        peers: vec![
            Box::new(Redis::valkey(Setup::Disk)),
            scale.named("Slipring (strong bucket)", Setup::SyncedDisk),
            scale.named("Slipring (quorum bucket)", Setup::Disk),
            scale.named("Slipring (cache)", Setup::Cache),
        ],
        rounds: scale.rounds,
        work: Box::new(move |server| hold(server, hashes)),
    }
}

fn hold(server: &Server<'_>, hashes: u32) -> Result<Round> {
    let mut client = Client::open(&server.endpoint)?;
    server.processes.wait_until_quiet()?;
    let (memory, disk) = (server.processes.resident_bytes()?, server.disk_bytes() as f64);
    for first in (0..hashes).step_by(BATCH as usize) {
        client.run_lines((first..hashes.min(first + BATCH)).map(hash))?;
    }
    std::thread::sleep(COMPACTED_AFTER);
    server.processes.wait_until_quiet()?;
    let growth = [
        ("memory", server.processes.resident_bytes()? - memory),
        ("disk", server.disk_bytes() as f64 - disk),
    ];
    ensure!(client.counter("stats", "evicted_keys:")? == 0, "the hashes do not fit in the cache");
    let figures = growth.map(|(name, bytes)| (name.to_owned(), bytes / f64::from(hashes))).into();
    Ok(Round { samples: Vec::new(), figures })
}

/// The command that writes a hash. Its values are random, so that compression gains little.
fn hash(number: u32) -> String {
    let value = || std::iter::repeat_with(fastrand::alphanumeric).take(10).collect::<String>();
    let fields: String = (0..FIELDS).map(|field| format!(" field{field} {}", value())).collect();
    format!("HSET hash:{number}{fields}")
}

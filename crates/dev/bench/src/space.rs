//! The space on the disk after many overwrites, and after all keys are deleted.

use std::time::Duration;

use anyhow::Result;

use crate::client::Client;
use crate::comparison::{Comparison, Round};
use crate::peer::{Server, Setup};
use crate::scale::Scale;
use crate::speed::fill;

/// The writes of each key after its first one.
const OVERWRITES: usize = 10;
/// The time that a system gets to give back the space of overwritten or deleted keys.
const PATIENCE: Duration = Duration::from_secs(30);

/// One round takes minutes, and its figures hardly change.
pub(crate) fn compare(scale: &Scale) -> Comparison {
    let keys = scale.keys;
    Comparison {
        name: "space",
        title: "Space on disk, one process",
        loads: Vec::new(),
        peers: scale.with_redis(Setup::Disk),
        rounds: 1,
        work: Box::new(move |server| measure(server, keys)),
    }
}

fn measure(server: &mut Server<'_>, keys: u32) -> Result<Round> {
    let new = server.disk_bytes() as f64;
    let mut clients = server.clients(keys)?;
    for _ in 0..=OVERWRITES {
        fill(server, &mut clients)?;
    }
    drop(clients);
    server.processes.wait_until_quiet()?;
    let full = server.disk_bytes() as f64;
    std::thread::sleep(PATIENCE);
    let later = server.disk_bytes() as f64;
    Client::open(&server.endpoint)?.ask(&["FLUSHALL"])?;
    std::thread::sleep(PATIENCE);
    let empty = server.disk_bytes() as f64;
    let figures = vec![
        (
            format!("bytes on disk per key, after {OVERWRITES} overwrites of {keys} keys"),
            full / f64::from(keys),
        ),
        (format!("bytes on disk per key, {} s later", PATIENCE.as_secs()), later / f64::from(keys)),
        (format!("MB on disk {} s after `FLUSHALL`", PATIENCE.as_secs()), empty / 1e6),
        ("MB on disk before the first write".to_owned(), new / 1e6),
    ];
    Ok(Round { samples: Vec::new(), figures })
}

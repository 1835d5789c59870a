//! The load that shows the compiler which code is hot: rows of the benchmark, and other common commands.
//!
//! The compiler makes all other code small rather than fast. So add each new kind of request here.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::load::{Clients, Length, Load};
use crate::protocol::Operation;
use crate::setup::{Setup, Size, Storage};
use crate::system::System;
use crate::table;

/// No row here may kill a node, because a node writes its counts when it stops.
const ROWS: &str = "strong strong3/set strong3/get quorum quorum3 cache in-memory3 slots disk-key tls limiter publish http grpc \
    raft types queues names/3x1 log/http/clients-50 log/grpc/clients-50 blobs/large blobs/small idle/64-shards";
const SIZE: Size = Size { keys: 20_000, time: Duration::from_secs(1) };

/// These rows also run with more keys than one table of the disk engine or a small cache holds.
const LARGE_ROWS: &str = "quorum/set-50x16 quorum/get-50x16 cache/get-50x16 eviction";
const LARGE_SIZE: Size = Size { keys: 600_000, ..SIZE };

/// Commands that the rows do not send to each kind of bucket.
const COMMANDS: [&str; 16] = [
    "SET key:{n} value EX 100",
    "SET key:{n} value NX",
    "MSET key:{n} one key:{n} two",
    "MGET key:{n} key:{n}",
    "EXPIRE key:{n} 100",
    "DEL key:{n}",
    "INCR counter:{n}",
    "EXISTS counter:{n}",
    "APPEND text:{n} more",
    "HSET hash:{n} one 1 two 2",
    "HGET hash:{n} one",
    "HGETALL hash:{n}",
    "ZADD scores {n} member:{n}",
    "ZRANGE scores 0 9",
    "SISMEMBER set member:{n}",
    "PING",
];
const COMMAND_KEYS: u32 = 2_000;
const COMMAND_TIME: Duration = Duration::from_millis(250);

/// Sends the load to nodes of this binary.
pub(crate) fn run(binary: &str) -> Result<()> {
    let system = System::slipring("slipring".to_owned(), Path::new(binary), Vec::new())?;
    println!("training: common commands");
    for setup in
        [Setup::new(Storage::Quorum, 1), Setup::new(Storage::Quorum, 3), Setup::new(Storage::Strong, 1)]
    {
        let mut server = system.start(setup)?;
        let mut clients = Clients::open(&server.endpoint, 10, COMMAND_KEYS)?;
        for command in COMMANDS {
            let load =
                Load { operation: Operation::Write(command), pipeline: 4, length: Length::For(COMMAND_TIME) };
            clients.run(load).context(command)?;
        }
        drop(clients);
        server.processes.stop()?;
    }
    for (names, size) in [(ROWS, SIZE), (LARGE_ROWS, LARGE_SIZE)] {
        for row in table::select(&Vec::from_iter(names.split(' ')))? {
            println!("training: {}", row.name);
            let mut server = system.start(row.setup)?;
            (row.work)(&mut server, size).context(row.name)?;
            server.processes.stop()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_rows_of_the_training() {
        for name in ROWS.split(' ').chain(LARGE_ROWS.split(' ')) {
            assert!(table::select(&[name]).is_ok(), "{name}");
        }
    }
}

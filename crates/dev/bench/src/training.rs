//! The load that shows the compiler which code is hot: the parts of the benchmark, and other common commands.
//!
//! The compiler makes all other code small rather than fast. So add each new kind of request here.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::comparison::{Comparison, Round};
use crate::peer::{Server, Setup, Surface};
use crate::scale::Scale;
use crate::speed::{Extra, Speed};
use crate::{blobs, logs, names, parts, strong, types};
use xtask::shell::output;

/// So many keys do not fit into one table of the disk engine.
const KEYS: u32 = 600_000;
/// The length of loads with few requests a second, such as those that wait for a sync.
const LONGER: Duration = Duration::from_secs(2);
/// Commands that no part sends. redis-benchmark replaces each `#` with a random number.
const COMMANDS: [&str; 16] = [
    "SET key:# value EX 100",
    "SET key:# value NX",
    "MSET key:# one key:# two",
    "MGET key:# key:#",
    "EXPIRE key:# 100",
    "DEL key:#",
    "INCR counter:#",
    "EXISTS counter:#",
    "APPEND text:# more",
    "HSET hash:# one 1 two 2",
    "HGET hash:# one",
    "HGETALL hash:#",
    "ZADD scores # member:#",
    "ZRANGE scores 0 9",
    "SISMEMBER set member:#",
    "PING",
];

/// Sends the load to nodes of this binary. Each node ends by itself, because it writes its counts only then.
pub(crate) fn run(binary: &str) -> Result<()> {
    let scale = Scale {
        rounds: 1,
        time: Duration::from_millis(300),
        keys: KEYS,
        binary: binary.to_owned(),
        package: None,
    };
    let mut parts = parts::all(&scale);
    // The first of these kills its node, the second mostly waits, and the third is no usual load.
    parts.retain(|part| !["disk", "space", "overload"].contains(&part.name));
    parts.extend([disk(&scale), commands(&scale)]);
    let longer = Scale { time: LONGER, binary: binary.to_owned(), package: None, ..scale };
    parts.extend(strong::parts::all(&longer).into_iter().filter(|part| part.name != "memory"));
    parts.extend(types::commands::all(&longer));
    let mut names = names::compare(binary, 1, LONGER);
    // Nine nodes that count their branches would overload a small machine.
    names.peers.truncate(1);
    parts.push(names);
    for Comparison { name, peers, work, .. } in parts {
        for mut peer in peers.into_iter().filter(|peer| peer.name().starts_with("Slipring")) {
            println!("training: {name}, {}", peer.name());
            peer.install()?;
            let mut server = Server::start(&*peer)?;
            work(&mut server)?;
            server.processes.stop()?;
        }
    }
    println!("training: audit logs and blobs");
    logs::measure(binary, &[50], LONGER)?;
    blobs::train(binary)
}

fn disk(scale: &Scale) -> Comparison {
    let peers = vec![scale.slipring(Setup::Disk, Surface::Redis)];
    Speed { name: "disk", title: "", peers, keys: KEYS, pipelines: &[1, 16], extra: Extra::None }
        .compare(scale)
}

fn commands(scale: &Scale) -> Comparison {
    let peers = [Setup::Disk, Setup::CopiesOnDisk, Setup::SyncedDisk]
        .map(|setup| scale.slipring(setup, Surface::Redis))
        .into();
    Comparison {
        name: "commands",
        title: "",
        loads: Vec::new(),
        peers,
        rounds: 1,
        work: Box::new(send_commands),
    }
}

fn send_commands(server: &mut Server<'_>) -> Result<Round> {
    let port = server.endpoint.ports.first().context("a system has a port")?;
    for command in COMMANDS {
        let line =
            format!("-q -p {port} -c 10 -P 4 -r 2000 -n 6000 {}", command.replace('#', "__rand_int__"));
        output("redis-benchmark", &line.split(' ').collect::<Vec<_>>())?;
    }
    Ok(Round::default())
}

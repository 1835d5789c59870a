//! A measured system: its installation, its start, and its data.

mod etcd;
mod memcached;
mod nats;
mod protected;
mod redis;
mod slipring;

use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use parking_lot::MutexGuard;
use tempfile::TempDir;

pub(crate) use etcd::Etcd;
pub(crate) use memcached::Memcached;
pub(crate) use nats::Nats;
pub(crate) use protected::{RedisWithTls, SealedSlipring, SlipringWithTls};
pub(crate) use redis::Redis;
pub(crate) use slipring::{Renamed, Slipring, Surface};

use crate::load::{CONNECTIONS, Clients, Done, Endpoint};
use crate::processes::Processes;
use crate::sample::Sample;

/// The time limit for a server's first answer.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The memory of a cache that is too small for its keys.
const CACHE_BYTES: usize = 32 << 20;

/// The processes of a system, the place of its data and its promises. They are as equal as the systems allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setup {
    /// One process, in memory.
    Memory,
    /// One process in memory that removes keys when [`CACHE_BYTES`] are full.
    SmallCache,
    /// One process in memory. Slipring uses the bucket `cache` of every cluster.
    Cache,
    /// One process, on disk. A crash of the machine may lose the last second.
    Disk,
    /// One process, on disk. Answered writes survive a loss of power. Slipring has a strong bucket `default`.
    SyncedDisk,
    /// Three processes with a copy each, in memory. Two have a write before its answer.
    CopiesInMemory,
    /// The same on disk.
    CopiesOnDisk,
    /// Three processes with a third of the keys each, on disk.
    Shards,
    /// Three processes with a copy each. Reads see every earlier write, and answered writes survive a loss of power.
    Synced,
    /// The same with one order of all writes in each shard. Clients use every process that accepts writes.
    Strong { shards: u8 },
}

/// A system that can be measured.
pub(crate) trait Peer: Sync {
    /// The name in tables, without spaces around it.
    fn name(&self) -> &'static str;

    /// Installs the program if it is missing. Returns its version.
    fn install(&mut self) -> Result<String>;

    /// Starts the system on the data in a folder, which is empty the first time. Returns when it serves.
    fn start(&self, folder: &Path, processes: &mut Processes) -> Result<Endpoint>;

    /// The options with which redis-benchmark connects and logs in.
    fn login(&self) -> &'static [&'static str] {
        &[]
    }
}

/// A running system with data of its own. Both end when this is dropped.
pub(crate) struct Server<'p> {
    peer: &'p dyn Peer,
    pub(crate) endpoint: Endpoint,
    pub(crate) processes: Processes,
    folder: TempDir,
    /// The right to load the machine, if other systems run too.
    turn: Option<MutexGuard<'p, ()>>,
}

impl<'p> Server<'p> {
    pub(crate) fn start(peer: &'p dyn Peer) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("slipring-bench-").tempdir()?;
        let mut processes = Processes::default();
        let endpoint = peer
            .start(folder.path(), &mut processes)
            .with_context(|| format!("{} does not start", peer.name()))?;
        Ok(Self { peer, endpoint, processes, folder, turn: None })
    }

    pub(crate) fn start_in_turn(peer: &'p dyn Peer, turn: MutexGuard<'p, ()>) -> Result<Self> {
        Ok(Self { turn: Some(turn), ..Self::start(peer)? })
    }

    /// Waits until each other system of the round has had a turn. This one should be quiet.
    pub(crate) fn let_others_run(&mut self) {
        self.turn.iter_mut().for_each(MutexGuard::bump);
    }

    /// Sends a load in the next turn of this system. The work that the load leaves for the background counts too.
    pub(crate) fn measure_in_turn<C>(
        &mut self,
        connect: impl FnOnce(&Endpoint) -> Result<C>,
        load: impl FnOnce(&mut C) -> Result<Done>,
    ) -> Result<Sample> {
        self.let_others_run();
        self.measure_now(connect, load)
    }

    /// As [`Self::measure_in_turn`], within the present turn.
    pub(crate) fn measure_now<C>(
        &self,
        connect: impl FnOnce(&Endpoint) -> Result<C>,
        load: impl FnOnce(&mut C) -> Result<Done>,
    ) -> Result<Sample> {
        // A server may close connections that are silent during the turns of other systems.
        let mut clients = connect(&self.endpoint)?;
        let before: f64 = self.processes.seconds()?.iter().sum();
        let done = load(&mut clients)?;
        self.processes.wait_until_quiet()?;
        Ok(Sample::of(&done, self.processes.seconds()?.iter().sum::<f64>() - before))
    }

    pub(crate) fn name(&self) -> &'static str {
        self.peer.name()
    }

    pub(crate) fn login(&self) -> &'static [&'static str] {
        self.peer.login()
    }

    pub(crate) fn clients(&self, keys: u32) -> Result<Clients> {
        Clients::open(&self.endpoint, CONNECTIONS, keys)
    }

    /// Kills all processes and starts them on the same data. Returns the seconds until they serve.
    pub(crate) fn restart(&mut self) -> Result<f64> {
        self.processes.kill();
        let began = Instant::now();
        self.endpoint = self.peer.start(self.folder.path(), &mut self.processes)?;
        Ok(began.elapsed().as_secs_f64())
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The space of all files on the disk.
    pub(crate) fn disk_bytes(&self) -> u64 {
        disk_bytes(self.folder.path())
    }
}

/// Files may disappear at any moment, and count nothing then.
pub(crate) fn disk_bytes(folder: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(about) if about.is_dir() => disk_bytes(&entry.path()),
        Ok(about) => about.blocks() * 512,
        Err(_) => 0,
    });
    sizes.sum()
}

/// Free ports, all different. The port 10,000 above each is free as well: a Redis Cluster uses it.
fn free_ports<const N: usize>() -> Result<[u16; N]> {
    let mut held = Vec::new();
    for port in std::iter::repeat_with(|| fastrand::u16(20_000..30_000)).take(1000) {
        let listeners = [port, port + 10_000].map(|port| TcpListener::bind(("127.0.0.1", port)));
        if let [Ok(low), Ok(high)] = listeners {
            held.push((port, low, high));
        }
        if held.len() == N {
            let ports: Vec<u16> = held.iter().map(|(port, ..)| *port).collect();
            return Ok(ports.try_into().expect("the numbers are equal"));
        }
    }
    bail!("there are no free ports")
}

/// Waits until `is_ready` succeeds and returns true.
pub(crate) fn wait_until(mut is_ready: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let ready = is_ready();
        if matches!(ready, Ok(true)) {
            return Ok(());
        }
        if Instant::now() > deadline {
            ready?;
            bail!("it is not ready after {START_TIMEOUT:?}");
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

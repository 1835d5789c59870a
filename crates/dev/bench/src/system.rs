//! A measured system: its installation, and its start on the loopback address with a temporary directory.

mod etcd;
mod nats;
mod object_stores;
mod redis;
mod slipring;

use std::fs::File;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use tempfile::TempDir;
use xtask::shell::{output, root};
use xtask::tools;

use crate::confined::Group;
use crate::load::Endpoint;
use crate::nodes::Node;
use crate::processes::{Processes, wait_until};
use crate::protocol::Protocol;
use crate::regions::Region;
use crate::s3::Bucket;
use crate::setup::Setup;

/// A system with which Slipring is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Peer {
    Valkey,
    /// Valkey, whose clients wait for one replica after each pipeline of writes.
    ValkeyWait,
    Redis,
    Kvrocks,
    Memcached,
    Etcd,
    Nats,
    Minio,
    Garage,
}

/// An installed peer, or a binary of Slipring.
#[derive(Clone)]
pub(crate) struct System {
    /// `None` for Slipring.
    pub(crate) peer: Option<Peer>,
    /// The heading of its column.
    pub(crate) name: String,
    pub(crate) version: String,
    pub(crate) program: String,
    /// Environment variables for the nodes, as `NAME=VALUE`.
    pub(crate) variables: Vec<String>,
}

/// A running system. Dropping it kills the processes and removes the data.
pub(crate) struct Server {
    pub(crate) system: System,
    pub(crate) setup: Setup,
    pub(crate) endpoint: Endpoint,
    /// Empty for a peer, and if `regions` contains the nodes.
    pub(crate) nodes: Vec<Node>,
    pub(crate) regions: Vec<Region>,
    pub(crate) s3_bucket: Option<Bucket>,
    // Fields are dropped in this order, and the processes must end before their group and their directory go.
    pub(crate) processes: Processes,
    group: Option<Group>,
    folder: TempDir,
}

impl Peer {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().expect("no peer is hidden").get_name().to_owned()
    }

    /// Installs the program if it is missing.
    pub(crate) fn install(self) -> Result<System> {
        let name = self.name();
        let in_tools = |()| format!("{}/target/tools/{name}/bin/{name}", root().display());
        let program = match self {
            Self::Valkey | Self::ValkeyWait => tools::VALKEY.install(),
            Self::Redis => tools::REDIS.install(),
            Self::Kvrocks => tools::KVROCKS.install(),
            Self::Memcached => tools::MEMCACHED.install(),
            Self::Etcd => tools::ETCD.install(),
            Self::Nats => tools::NATS.install(),
            Self::Minio => tools::minio().map(in_tools),
            Self::Garage => tools::garage().map(in_tools),
        }?;
        Ok(System { peer: Some(self), name, version: version(&program)?, program, variables: Vec::new() })
    }
}

impl System {
    pub(crate) fn slipring(name: String, path: &Path, variables: Vec<String>) -> Result<Self> {
        for variable in &variables {
            ensure!(variable.contains('='), "{variable:?} is not of the form NAME=VALUE");
        }
        let path = path.canonicalize().with_context(|| format!("{} cannot be run", path.display()))?;
        let program = path.to_str().context("the path of the binary is not text")?.to_owned();
        let version = output(&program, &["--version"])?.trim().to_owned();
        ensure!(
            !version.ends_with("built for tests"),
            "{program} is built for tests, so its figures would mislead; omit --binary, or build with --release"
        );
        Ok(Self { peer: None, name, version, program, variables })
    }

    /// Returns when the system serves.
    pub(crate) fn start(&self, setup: Setup) -> Result<Server> {
        let mut server = Server {
            system: self.clone(),
            setup,
            endpoint: Endpoint::local(Protocol::RESP, &[]),
            nodes: Vec::new(),
            regions: Vec::new(),
            s3_bucket: None,
            processes: Processes::default(),
            group: None,
            folder: TempDir::with_prefix("slipring-bench-")?,
        };
        if let Err(error) = server.launch() {
            server.folder.disable_cleanup(true);
            return Err(error.context(format!("it does not start; see {}", server.folder().display())));
        }
        Ok(server)
    }
}

impl Server {
    fn launch(&mut self) -> Result<()> {
        match self.system.peer {
            None => slipring::start(self),
            Some(Peer::Valkey | Peer::ValkeyWait | Peer::Redis) => redis::start(self),
            Some(Peer::Kvrocks) => redis::start_kvrocks(self),
            Some(Peer::Memcached) => start_memcached(self),
            Some(Peer::Etcd) => etcd::start(self),
            Some(Peer::Nats) => nats::start(self),
            Some(Peer::Minio) => object_stores::start_minio(self),
            Some(Peer::Garage) => object_stores::start_garage(self),
        }
    }

    /// Kills all processes and starts them on the same data. Returns the seconds until they serve.
    pub(crate) fn restart(&mut self) -> Result<f64> {
        self.processes.kill();
        self.nodes.clear();
        let began = Instant::now();
        self.launch()?;
        Ok(began.elapsed().as_secs_f64())
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Starts a process of a peer.
    fn spawn(&mut self, command: &mut Command) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.folder().join("log"))?;
        self.processes.add(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    /// Creates a certificate and its key. Returns their paths.
    fn certify(&self) -> Result<[String; 2]> {
        let certificate = format!("{}/server.pem", self.folder().display());
        let key = format!("{}/server.key", self.folder().display());
        output("openssl", &["genpkey", "-algorithm", "ed25519", "-out", &key])?;
        output("openssl", &["req", "-x509", "-subj", "/CN=localhost", "-key", &key, "-out", &certificate])?;
        Ok([certificate, key])
    }
}

fn start_memcached(server: &mut Server) -> Result<()> {
    let [port] = free_ports()?;
    // The user counts only for root, which memcached rejects otherwise.
    let line = ["-l", "127.0.0.1", "-p", &port.to_string(), "-m", "2048", "-u", "root"];
    server.spawn(Command::new(&server.system.program).args(line))?;
    server.endpoint = Endpoint::local(Protocol::Memcached, &[port]);
    wait_until_listening(port)
}

fn wait_until_listening(port: u16) -> Result<()> {
    wait_until(|| Ok(TcpStream::connect(("127.0.0.1", port)).is_ok()))
}

fn version(program: &str) -> Result<String> {
    Ok(output(program, &["--version"])?.lines().next().unwrap_or_default().to_owned())
}

/// The allocated bytes of a directory. Files may disappear at any moment, and count nothing then.
pub(crate) fn disk_bytes(folder: &Path) -> u64 {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A binary whose `--version` prints this text.
    fn system(version: &str) -> Result<System> {
        let folder = TempDir::new()?;
        let path = folder.path().join("slipring");
        // A file that this process has written may still be open in the child of another test, and then cannot be run.
        let script = format!("#!/bin/sh\necho '{version}'\n");
        output("sh", &["-c", r#"printf %s "$1" > "$0" && chmod +x "$0""#, &path.to_string_lossy(), &script])?;
        System::slipring("slipring".to_owned(), &path, Vec::new())
    }

    #[test]
    fn build_for_tests_is_refused() {
        assert_eq!(system("slipring 1.2.3").unwrap().version, "slipring 1.2.3");
        let refusal = system("slipring 1.2.3\nbuilt for tests").err().unwrap();
        assert!(refusal.to_string().contains("is built for tests"), "{refusal}");
    }
}

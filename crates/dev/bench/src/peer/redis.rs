//! Redis and Valkey: alone, with replicas, and as a cluster.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::{CACHE_BYTES, Peer, Setup, free_ports, wait_until};
use crate::client::Client;
use crate::load::{Endpoint, SLOTS};
use crate::processes::Processes;
use crate::protocol::Protocol;
use xtask::tools::{self, Program};

/// A server with the options of redis-server.
pub(crate) struct Redis {
    name: &'static str,
    setup: Setup,
    source: &'static Program,
    program: String,
}

impl Redis {
    pub(crate) fn new(setup: Setup) -> Self {
        let name = if setup == Setup::Shards { "Redis Cluster" } else { "Redis" };
        Self { name, setup, source: &tools::REDIS, program: String::new() }
    }

    pub(crate) fn valkey(setup: Setup) -> Self {
        Self { name: "Valkey", setup, source: &tools::VALKEY, program: String::new() }
    }

    pub(super) fn spawn(&self, folder: &Path, port: u16, options: &[String]) -> Result<std::process::Child> {
        let folder = folder.join(port.to_string());
        std::fs::create_dir_all(&folder)?;
        let mut command = Command::new(&self.program);
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--dir"]).arg(folder);
        let is_synced = matches!(self.setup, Setup::SyncedDisk | Setup::Strong { .. });
        let is_durable = is_synced || matches!(self.setup, Setup::Disk | Setup::CopiesOnDisk | Setup::Shards);
        let durability = if is_durable { "yes" } else { "no" };
        let sync = if is_synced { "always" } else { "everysec" };
        command.args(["--appendonly", durability, "--appendfsync", sync]).args(options);
        command.stdout(Stdio::null()).spawn().with_context(|| format!("{} cannot be run", self.program))
    }
}

impl Peer for Redis {
    fn name(&self) -> &'static str {
        self.name
    }

    fn install(&mut self) -> Result<String> {
        self.program = self.source.install()?;
        let text = xtask::shell::output(&self.program, &["--version"])?;
        let version = text.split_whitespace().find_map(|word| word.strip_prefix("v="));
        Ok(version.context("no version")?.to_owned())
    }

    fn start(&self, folder: &Path, processes: &mut Processes) -> Result<Endpoint> {
        // A restarted server needs the folder of its first start, which has the name of its port.
        let old =
            std::fs::read_dir(folder)?.flatten().find_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut ports = free_ports::<3>()?;
        if let (Some(old), [first, ..]) = (old, &mut ports) {
            *first = old;
        }
        let [first, ..] = ports;
        let (is_copied, is_cluster) = (
            matches!(self.setup, Setup::CopiesInMemory | Setup::CopiesOnDisk | Setup::Strong { .. }),
            self.setup == Setup::Shards,
        );
        let count = if is_copied || is_cluster { 3 } else { 1 };
        for port in ports.into_iter().take(count) {
            let text = |options: &[&str]| options.iter().map(|option| (*option).to_owned()).collect();
            let options: Vec<String> = match self.setup {
                Setup::SmallCache => {
                    text(&["--maxmemory", &CACHE_BYTES.to_string(), "--maxmemory-policy", "allkeys-lfu"])
                }
                Setup::Shards => text(&["--cluster-enabled", "yes"]),
                _ if port != first => text(&["--replicaof", "127.0.0.1", &first.to_string()]),
                _ => Vec::new(),
            };
            processes.add(self.spawn(folder, port, &options)?);
            wait_until(|| Ok(Client::connect(port)?.text(&["PING"])? == "PONG"))?;
        }
        if is_copied {
            wait_until(|| Ok(Client::connect(first)?.text(&["WAIT", "2", "1000"])? == "2"))?;
        }
        let slots = if is_cluster { Some(form_cluster(&ports)?) } else { None };
        let ports = if is_cluster { ports.to_vec() } else { vec![first] };
        let protocol = Protocol::Redis { database: 0, replicas: u8::from(is_copied) };
        Ok(Endpoint { hosts: Vec::new(), protocol, ports, slots })
    }
}

fn form_cluster(ports: &[u16]) -> Result<Vec<u16>> {
    let addresses = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>();
    let mut line = vec!["--cluster", "create"];
    line.extend(addresses.iter().map(String::as_str));
    line.extend(["--cluster-replicas", "0", "--cluster-yes"]);
    xtask::shell::output("redis-cli", &line)?;
    let mut slots = Vec::new();
    for port in ports {
        wait_until(|| {
            slots = slot_ports(*port)?;
            // A new primary knows all slots up to two seconds before it serves them.
            let serves = Client::connect(*port)?.text(&["CLUSTER", "INFO"])?.contains("cluster_state:ok");
            Ok(serves && slots.iter().all(|port| *port != 0))
        })?;
    }
    Ok(slots)
}

/// The port for each slot of a cluster, as one of its nodes lists them. 0 for a slot without a node.
pub(super) fn slot_ports(port: u16) -> Result<Vec<u16>> {
    let text = Client::connect(port)?.text(&["CLUSTER", "NODES"])?;
    let mut slots = vec![0; SLOTS];
    for line in text.lines() {
        let mut words = line.split(' ').skip(1);
        let address = words.next().and_then(|word| word.split('@').next()).unwrap_or_default();
        let port = crate::nodes::port(address)?;
        // After the flags, the master and four more fields come the ranges.
        for range in words.skip(6) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            if let (Ok(first), Ok(last)) = (first.parse::<usize>(), last.parse::<usize>()) {
                slots.iter_mut().take(last + 1).skip(first).for_each(|slot| *slot = port);
            }
        }
    }
    Ok(slots)
}

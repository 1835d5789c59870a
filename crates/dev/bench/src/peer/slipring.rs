//! Slipring: one node or three, with a bucket for each setup.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use super::redis::slot_ports;
use super::{CACHE_BYTES, Peer, Setup, wait_until};
use crate::grpc::Service;
use crate::load::Endpoint;
use crate::nodes::{self, Node};
use crate::processes::Processes;
use crate::protocol::Protocol;
use xtask::shell::output;

/// The bucket that the benchmark creates.
const BUCKET: &str = "bench";
const KV: Service = Service { get: "/slipring.v1.Kv/Get", set: "/slipring.v1.Kv/Put", bucket: Some(BUCKET) };

/// The port and the protocol of the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Surface {
    Redis,
    Http,
    Grpc,
}

pub(crate) struct Slipring {
    pub(crate) setup: Setup,
    pub(crate) surface: Surface,
    /// The binary, perhaps after a program that runs it.
    pub(crate) program: Vec<String>,
}

impl Slipring {
    /// Runs a client command on a node.
    fn run(&self, node: &Node, arguments: &[&str]) -> Result<String> {
        let binary = self.program.last().context("there is a binary")?;
        output(binary, &[arguments, &["--node", &format!("http://{}", node.http)]].concat())
    }

    /// Creates a bucket, and waits until all nodes know it. Returns the argument of `SELECT` for it.
    fn create(&self, nodes: &[Node], preset: &str, settings: &[&str]) -> Result<u16> {
        let mut line = vec!["bucket", "create", BUCKET, "--json", "--preset", preset];
        line.extend(settings.iter().flat_map(|setting| ["--set", setting]));
        let bucket: Value = serde_json::from_str(&self.run(first(nodes)?, &line)?)?;
        let number = bucket.get("number").and_then(Value::as_u64).context("a bucket has a number")?;
        for node in nodes {
            wait_until(|| Ok(nodes::http(node, "/v1/buckets")?.contains(BUCKET)))?;
        }
        Ok(u16::try_from(number)?)
    }

    /// Prepares the bucket of the setup. Returns the argument of `SELECT`.
    fn prepare(&self, nodes: &[Node]) -> Result<u16> {
        match self.setup {
            // The bucket `default` of every cluster.
            Setup::Disk | Setup::CopiesOnDisk => Ok(0),
            Setup::SyncedDisk => {
                wait_until(|| nodes::has_all_voters(first(nodes)?, "default", 1, 1)).map(|()| 0)
            }
            Setup::Cache => Ok(1),
            Setup::SmallCache => self.create(nodes, "cache", &[&format!("max_bytes={CACHE_BYTES}")]),
            Setup::Memory | Setup::CopiesInMemory => {
                self.create(nodes, "durable", &["engine=memory", "durability=none"])
            }
            Setup::Synced => self.create(nodes, "durable", &["durability=fsync"]),
            Setup::Strong { shards } => {
                let number = self.create(nodes, "strong", &[&format!("shards={shards}")])?;
                nodes.iter().try_for_each(|node| {
                    wait_until(|| nodes::has_all_voters(node, BUCKET, shards, nodes.len()))
                })?;
                Ok(number)
            }
            Setup::Shards => {
                self.run(
                    first(nodes)?,
                    &["bucket", "set", "default", "--replicas", "1", "--force", "--wait"],
                )?;
                Ok(0)
            }
        }
    }
}

fn first(nodes: &[Node]) -> Result<&Node> {
    nodes.first().context("a cluster has a node")
}

impl Peer for Slipring {
    fn name(&self) -> &'static str {
        match self.surface {
            Surface::Redis => "Slipring",
            Surface::Http => "Slipring (HTTP)",
            Surface::Grpc => "Slipring (gRPC)",
        }
    }

    fn install(&mut self) -> Result<String> {
        let binary = self.program.last().context("there is a binary")?;
        Ok(output(binary, &["--version"])?.split_whitespace().last().unwrap_or_default().to_owned())
    }

    fn start(&self, folder: &Path, processes: &mut Processes) -> Result<Endpoint> {
        let nodes = match self.setup {
            Setup::SyncedDisk => {
                vec![nodes::start_with(&self.program, folder, 1, &["--default-preset", "strong"], processes)?]
            }
            Setup::Memory | Setup::SmallCache | Setup::Cache | Setup::Disk => {
                nodes::start_cluster(&self.program, folder, 1, processes)?
            }
            _ => nodes::start_cluster(&self.program, folder, 3, processes)?,
        };
        let (first, database) = (first(&nodes)?, self.prepare(&nodes)?);
        let http = || nodes.iter().map(|node| nodes::port(&node.http)).collect::<Result<_>>();
        let endpoint = |protocol, ports| Endpoint { hosts: Vec::new(), protocol, ports, slots: None };
        Ok(match self.surface {
            Surface::Http => endpoint(Protocol::Http { bucket: BUCKET }, http()?),
            Surface::Grpc => endpoint(Protocol::Grpc(&KV), http()?),
            Surface::Redis if self.setup == Setup::Shards => {
                let ports = nodes.iter().map(|node| node.redis_cluster_port).collect();
                let mut slots = Vec::new();
                wait_until(|| {
                    slots = slot_ports(first.redis_cluster_port)?;
                    Ok(slots.iter().all(|port| *port != 0))
                })?;
                let protocol = Protocol::Redis { database, replicas: 0 };
                Endpoint { hosts: Vec::new(), protocol, ports, slots: Some(slots) }
            }
            Surface::Redis if matches!(self.setup, Setup::Strong { .. } | Setup::Synced) => endpoint(
                Protocol::Redis { database, replicas: 0 },
                nodes.iter().map(|node| node.redis_port).collect(),
            ),
            Surface::Redis => endpoint(Protocol::Redis { database, replicas: 0 }, vec![first.redis_port]),
        })
    }
}

/// Slipring under another name, for a table that has it more than once.
pub(crate) struct Renamed(pub(crate) &'static str, pub(crate) Slipring);

impl Peer for Renamed {
    fn name(&self) -> &'static str {
        self.0
    }

    fn install(&mut self) -> Result<String> {
        self.1.install()
    }

    fn start(&self, folder: &Path, processes: &mut Processes) -> Result<Endpoint> {
        self.1.start(folder, processes)
    }
}

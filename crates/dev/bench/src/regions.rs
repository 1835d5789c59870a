//! Nodes behind proxies: a federation with a distance between its clusters, and zones with a distance between single nodes.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use xtask::shell::output;

use crate::distance::Proxy;
use crate::nodes::{self, Node};
use crate::processes::{Processes, wait_until};

/// The round trip between two regions.
pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(50);
/// The round trip between two zones, and the time of a sync there. They are about ten times a cloud's, so that CPU time
/// hardly counts in a latency.
const ZONE_ROUND_TRIP: Duration = Duration::from_millis(20);
pub(crate) const ZONE_SYNC: Duration = Duration::from_millis(10);
/// The clusters of a federation.
const CLUSTERS: u8 = 3;

/// A cluster on a loopback address of its own, by which the proxies know its nodes.
pub(crate) struct Region {
    pub(crate) nodes: Vec<Node>,
    /// One for each node, also for a node that is stopped.
    proxies: Vec<Proxy>,
    number: u8,
    /// The words that run a node, of which the binary is the last.
    program: Vec<String>,
    folder: PathBuf,
}

/// Starts three clusters, and waits until each node has links to all of them.
pub(crate) fn start_federation(
    program: &[String],
    folder: &Path,
    nodes_each: usize,
    processes: &mut Processes,
) -> Result<Vec<Region>> {
    let mut regions = Vec::new();
    for number in 0..CLUSTERS {
        regions.push(Region::start(program, folder, number, nodes_each, processes)?);
        if let [first, .., last] = regions.as_slice() {
            last.command(&["federation", "join", first.command(&["federation", "invite"])?.trim()])?;
            let mut all = regions.iter().flat_map(|region| &region.nodes);
            all.try_for_each(|node| wait_until(|| is_linked(node, regions.len())))?;
        }
    }
    Ok(regions)
}

/// Starts a node in a zone of its own. `index` counts the nodes of its cluster.
pub(crate) fn start_in_zone(
    program: &[String],
    folder: &Path,
    index: usize,
    flags: &[&str],
    processes: &mut Processes,
) -> Result<Node> {
    let proxy = Proxy::start(host(index.try_into()?), ZONE_ROUND_TRIP)?;
    start_behind(&proxy, program, folder, index, flags, processes)
}

/// Starts a node on the host of the proxy. Its peers know only the address of the proxy.
fn start_behind(
    proxy: &Proxy,
    program: &[String],
    folder: &Path,
    index: usize,
    flags: &[&str],
    processes: &mut Processes,
) -> Result<Node> {
    let bind = proxy.address.ip().to_string();
    let advertised = proxy.address.to_string();
    let flags = [&["--bind", &bind, "--advertise", &advertised], flags].concat();
    let node = nodes::start(program, folder, index, &flags, processes)?;
    proxy.pass_to((proxy.address.ip(), nodes::port(&node.peer_listens)?).into());
    Ok(node)
}

/// The loopback address of a region or a zone.
fn host(number: u8) -> IpAddr {
    Ipv4Addr::new(127, 0, 0, 10 + number).into()
}

impl Region {
    /// Starts a cluster, and waits until each node has its data.
    pub(crate) fn start(
        program: &[String],
        folder: &Path,
        number: u8,
        count: usize,
        processes: &mut Processes,
    ) -> Result<Self> {
        let mut region = Self {
            nodes: Vec::new(),
            proxies: Vec::new(),
            number,
            program: program.to_vec(),
            folder: folder.to_owned(),
        };
        for _ in 0..count {
            region.proxies.push(Proxy::start(host(number), ROUND_TRIP)?);
            region.start_next(processes)?;
        }
        nodes::wait_until_settled(&region.nodes).map(|()| region)
    }

    /// Starts the first node that does not run, on the data that it has.
    pub(crate) fn start_next(&mut self, processes: &mut Processes) -> Result<()> {
        let proxy = self.proxies.get(self.nodes.len()).context("all nodes run")?;
        let flags = Vec::from_iter(self.nodes.first().into_iter().flat_map(|seed| ["--join", &seed.peer]));
        let index = usize::from(self.number) * 10 + self.nodes.len();
        let node = start_behind(proxy, &self.program, &self.folder, index, &flags, processes)?;
        self.nodes.push(node);
        Ok(())
    }

    /// Stops the last node, which must be the last of the processes, and returns it.
    pub(crate) fn stop_last(&mut self, processes: &mut Processes) -> Result<Node> {
        let node = self.nodes.pop().context("no node runs")?;
        // Another program may get the port of the node.
        self.proxies.get(self.nodes.len()).context("each node has a proxy")?.refuse();
        processes.stop_last().map(|()| node)
    }

    /// The bytes that the nodes have exchanged with their peers so far, in both directions.
    pub(crate) fn peer_bytes(&self) -> u64 {
        self.proxies.iter().map(Proxy::carried_bytes).sum()
    }

    /// Runs a command of the binary on the first node. Returns its output.
    pub(crate) fn command(&self, arguments: &[&str]) -> Result<String> {
        let url = self.first()?.url();
        output(self.program.last().context("there is a binary")?, &[arguments, &["--node", &url]].concat())
    }

    pub(crate) fn first(&self) -> Result<&Node> {
        self.nodes.first().context("a cluster has a node")
    }
}

/// Whether a node has links to so many clusters, and no change is under way.
fn is_linked(node: &Node, clusters: usize) -> Result<bool> {
    let status: Value = serde_json::from_str(&nodes::http(node.http, "/v1/federation")?)?;
    let is_set = |value: &Value, field| value.get(field) == Some(&Value::Bool(true));
    let all = status.get("clusters").and_then(Value::as_array).into_iter().flatten();
    let linked = all.filter(|cluster| is_set(cluster, "is_connected")).count();
    Ok(linked == clusters && !is_set(&status, "is_changing") && !is_set(&status, "is_submitting"))
}

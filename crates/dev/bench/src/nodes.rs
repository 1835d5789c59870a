//! The nodes of a measured cluster of Slipring.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::cluster;
use crate::processes::{Processes, retry};

/// The interval between looks at the cluster.
const INTERVAL: Duration = Duration::from_millis(100);
/// The time limit of a move.
const PATIENCE: Duration = Duration::from_secs(900);
/// A shard of a new cluster hands its lead to the preferred replica within this time.
const HANDOVER: Duration = Duration::from_secs(4);

/// The addresses and the directory of a running node.
pub(crate) struct Node {
    pub(crate) redis: SocketAddr,
    pub(crate) redis_cluster: SocketAddr,
    pub(crate) http: SocketAddr,
    /// `None` if the node serves no S3.
    pub(crate) s3: Option<String>,
    pub(crate) peer: String,
    /// Differs from `peer` behind a proxy.
    pub(crate) peer_listens: String,
    /// The data directory.
    pub(crate) data: PathBuf,
}

impl Node {
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.http)
    }
}

pub(crate) fn start(
    program: &[String],
    folder: &Path,
    index: usize,
    flags: &[&str],
    processes: &mut Processes,
) -> Result<Node> {
    let (child, addresses) = cluster::start(program, folder, index, flags)?;
    processes.add(child);
    let text =
        |name: &str| addresses.get(name).and_then(Value::as_str).map(str::to_owned).context("an address");
    Ok(Node {
        redis: text("redis")?.parse()?,
        redis_cluster: text("redis_cluster")?.parse()?,
        http: text("http")?.parse()?,
        s3: text("s3").ok(),
        peer: text("peer")?,
        peer_listens: text("peer_listens").or_else(|_| text("peer"))?,
        data: cluster::data(folder, index),
    })
}

/// The port of an address.
pub(crate) fn port(address: &str) -> Result<u16> {
    let port = address.rsplit(':').next().unwrap_or_default();
    port.parse().with_context(|| format!("{address} has no port"))
}

pub(crate) fn wait_until_settled(nodes: &[Node]) -> Result<()> {
    wait_until_over(|| is_settled(nodes))
}

/// Waits for the end of a move or a repair.
pub(crate) fn wait_until_over(is_over: impl Fn() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        if is_over()? {
            return Ok(());
        }
        std::thread::sleep(INTERVAL);
    }
    bail!("data still moves after {PATIENCE:?}")
}

pub(crate) fn is_settled(nodes: &[Node]) -> Result<bool> {
    for node in nodes {
        let status: Value = serde_json::from_str(&http(node.http, "/v1/cluster")?)?;
        let is_moving = status.get("moving").and_then(Value::as_u64) != Some(0);
        let members = status.get("nodes").and_then(Value::as_array).map_or(0, Vec::len);
        if is_moving || members != nodes.len() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether a node reports a leader and so many voters for each shard. A group with fewer voters would have less work.
pub(crate) fn has_all_voters(node: &Node, name: &str, shards: u8, voters: usize) -> Result<bool> {
    fn list<'v>(value: &'v Value, name: &str) -> impl Iterator<Item = &'v Value> + use<'v> {
        value.get(name).and_then(Value::as_array).into_iter().flatten()
    }
    let status: Value = serde_json::from_str(&http(node.http, "/v1/cluster")?)?;
    let is_voter = |replica: &&Value| replica.get("is_voter") == Some(&Value::Bool(true));
    let is_ready = |shard: &&Value| {
        shard.get("leader").is_some_and(|leader| !leader.is_null())
            && list(shard, "replicas").filter(is_voter).count() == voters
    };
    let own = list(&status, "buckets").filter(|bucket| bucket.get("name").is_some_and(|own| own == name));
    Ok(own.flat_map(|bucket| list(bucket, "shards")).filter(is_ready).count() == usize::from(shards))
}

/// The node that leads the only shard of a cluster.
pub(crate) fn leader(nodes: &[Node]) -> Result<&Node> {
    for node in nodes {
        if metric([node], "slipring_shard_replicas_leading")? > 0.0 {
            return Ok(node);
        }
    }
    bail!("no node leads the shard")
}

/// As [`leader`], when the lead has come to rest.
pub(crate) fn wait_for_lasting_leader(nodes: &[Node]) -> Result<&Node> {
    retry(|| {
        let earlier = leader(nodes)?;
        std::thread::sleep(HANDOVER);
        ensure!(leader(nodes)?.redis == earlier.redis, "the lead keeps moving");
        Ok(earlier)
    })
}

/// The status of each bucket that a node knows.
pub(crate) fn buckets(node: &Node) -> Result<Vec<Value>> {
    let status: Value = serde_json::from_str(&http(node.http, "/v1/cluster")?)?;
    status.get("buckets").and_then(Value::as_array).cloned().context("the status has no buckets")
}

/// The status of one bucket.
pub(crate) fn bucket(node: &Node, name: &str) -> Result<Value> {
    let is_named = |bucket: &Value| bucket.get("name").is_some_and(|own| own == name);
    buckets(node)?.into_iter().find(is_named).with_context(|| format!("there is no bucket {name}"))
}

/// Whether no data moves, and the shards of a bucket are not splitting.
pub(crate) fn is_at_rest(nodes: &[Node], name: &str) -> Result<bool> {
    let status = bucket(nodes.first().context("there is no node")?, name)?;
    Ok(status.get("is_splitting") != Some(&Value::Bool(true)) && is_settled(nodes)?)
}

/// The sum of one metric over some nodes.
pub(crate) fn metric<'n>(nodes: impl IntoIterator<Item = &'n Node>, name: &str) -> Result<f64> {
    let mut sum = 0.0;
    for node in nodes {
        let text = http(node.http, "/metrics")?;
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
        sum += line.with_context(|| format!("no {name} among the metrics"))?;
    }
    Ok(sum)
}

/// The body of a `GET`.
pub(crate) fn http(address: SocketAddr, path: &str) -> Result<String> {
    let request =
        ureq::get(format!("http://{address}{path}")).config().proxy(None).timeout_global(Some(PATIENCE));
    Ok(request.build().call()?.body_mut().read_to_string()?)
}

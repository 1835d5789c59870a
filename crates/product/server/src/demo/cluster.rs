//! The node processes of the demonstration, in a temporary directory. They end with the demonstration.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use serde_json::Value;
use slipring_node::Status;
use tempfile::TempDir;

use crate::http::HttpPort;

/// The time limit for the start of a node, and for its connections.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The nodes.
pub(super) struct Cluster {
    folder: TempDir,
    nodes: Vec<Node>,
    region: &'static str,
}

struct Node {
    process: Child,
    redis: String,
    http: String,
    peer: String,
}

impl Cluster {
    pub(super) fn new() -> anyhow::Result<Self> {
        Ok(Self { folder: TempDir::with_prefix("slipring-demo-")?, nodes: Vec::new(), region: "" })
    }

    /// A cluster of one node in a region.
    pub(super) fn in_region(region: &'static str) -> anyhow::Result<Self> {
        let mut cluster = Self::new()?;
        cluster.region = region;
        cluster.start_node().map(|()| cluster)
    }

    pub(super) fn start_node(&mut self) -> anyhow::Result<()> {
        let node = self.launch(self.nodes.len())?;
        self.nodes.push(node);
        Ok(())
    }

    pub(super) fn kill(&mut self, node: usize) -> anyhow::Result<()> {
        let node = self.nodes.get_mut(node).context("there is no such node")?;
        node.process.kill()?;
        node.process.wait()?;
        Ok(())
    }

    /// Kills a node, and removes its data.
    pub(super) fn destroy(&mut self, node: usize) -> anyhow::Result<()> {
        self.kill(node)?;
        Ok(std::fs::remove_dir_all(self.path(node, "data"))?)
    }

    pub(super) fn restart(&mut self, node: usize) -> anyhow::Result<()> {
        let started = self.launch(node)?;
        *self.nodes.get_mut(node).context("there is no such node")? = started;
        Ok(())
    }

    pub(super) fn redis_address(&self, node: usize) -> String {
        self.nodes.get(node).map(|node| node.redis.clone()).unwrap_or_default()
    }

    pub(super) fn http_address(&self, node: usize) -> String {
        self.nodes.get(node).map(|node| node.http.clone()).unwrap_or_default()
    }

    pub(super) fn redis_addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.redis.clone()).collect()
    }

    /// Waits until all nodes are connected.
    pub(super) fn wait_until_connected(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let is_connected = (0..self.nodes.len()).all(|node| {
                let status = self.status(node);
                status.is_ok_and(|status| {
                    status.nodes.len() == self.nodes.len()
                        && status.nodes.iter().all(|node| node.is_connected)
                })
            });
            if is_connected {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!(
                    "the nodes cannot connect to each other; the log of node 1 ends with:\n{}",
                    self.log_tail(0)
                );
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// The number of hints on all running nodes.
    pub(super) fn hints(&self) -> anyhow::Result<u64> {
        let status = self.status(0)?;
        Ok(status.nodes.iter().filter_map(|node| node.own.as_ref()).map(|own| own.hints).sum())
    }

    pub(super) fn log_tail(&self, node: usize) -> String {
        let log = std::fs::read_to_string(self.path(node, "log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines.iter().skip(lines.len().saturating_sub(10)).map(|line| format!("  {line}\n")).collect()
    }

    /// Waits for Ctrl-C.
    pub(super) fn wait_for_interrupt(&self) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        if let Ok(runtime) = runtime {
            // If signals are not available, return at once.
            let _ = runtime.block_on(tokio::signal::ctrl_c());
        }
    }

    pub(super) fn status(&self, node: usize) -> anyhow::Result<Status> {
        let port = HttpPort::new(Some(&self.http_address(node)), START_TIMEOUT);
        Ok(serde_json::from_slice(port.ask("GET", "/v1/cluster", &[])?.body())?)
    }

    pub(super) fn path(&self, node: usize, name: &str) -> PathBuf {
        self.folder.path().join(format!("node-{}.{name}", node + 1))
    }

    fn launch(&self, index: usize) -> anyhow::Result<Node> {
        let ready = self.path(index, "ready");
        if ready.exists() {
            std::fs::remove_file(&ready)?;
        }
        let log = File::options().create(true).append(true).open(self.path(index, "log"))?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args([
            "start",
            "--redis-port",
            "0",
            "--http-port",
            "0",
            "--peer-port",
            "0",
            "--exit-with-stdin",
            "--membership",
            "local",
            "--blob-repair-after-ms",
            "5000",
        ]);
        command.arg("--data").arg(self.path(index, "data")).arg("--ready-file").arg(&ready);
        if !self.region.is_empty() {
            command.args(["--region", self.region]);
        } else if let Some(first) = self.nodes.first() {
            command.args(["--join", &first.peer]);
        }
        // The demonstration is a cluster of its own.
        for variable in [
            "SLIPRING_JOIN",
            "PEER",
            "SLIPRING_NAME",
            "NODE_NAME",
            "SLIPRING_TOKEN",
            "SLIPRING_TOKEN_FILE",
            "SLIPRING_DEFAULT_PRESET",
            "SLIPRING_PROFILE",
            "SLIPRING_REGION",
        ] {
            command.env_remove(variable);
        }
        command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        let mut process = command.spawn().context("cannot start the process of a node")?;
        let deadline = Instant::now() + START_TIMEOUT;
        while !ready.exists() {
            if let Some(status) = process.try_wait()? {
                bail!(
                    "node {} stopped during its start ({status}); its log ends with:\n{}",
                    index + 1,
                    self.log_tail(index)
                );
            }
            if Instant::now() > deadline {
                process.kill()?;
                bail!(
                    "node {} did not start in time; its log ends with:\n{}",
                    index + 1,
                    self.log_tail(index)
                );
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        let ready: Value = serde_json::from_slice(&std::fs::read(&ready)?)?;
        let address = |name: &str| ready.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        Ok(Node { process, redis: address("redis"), http: address("http"), peer: address("peer") })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // Fails for a node that was killed already.
            let _ = node.process.kill();
            let _ = node.process.wait();
        }
    }
}

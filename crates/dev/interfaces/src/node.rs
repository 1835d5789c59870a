//! A running node, which shows its metrics.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

const START_TIME: Duration = Duration::from_secs(120);

/// A node of its own. It ends when this value is dropped.
pub(crate) struct Node {
    process: Child,
    addresses: Value,
    _folder: TempDir,
}

impl Node {
    /// Starts a node, and sends it a request on each port, so that all its metrics have samples.
    pub(crate) fn start(binary: &Path) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let ready = folder.path().join("ready");
        let process = Command::new(binary)
            .args(["start", "--redis-port=0", "--http-port=0", "--peer-port=0", "--exit-with-stdin"])
            .args([Path::new("--data"), &folder.path().join("data"), Path::new("--ready-file"), &ready])
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let (mut node, began) = (Self { process, addresses: Value::Null, _folder: folder }, Instant::now());
        while !ready.exists() {
            ensure!(
                node.process.try_wait()?.is_none() && began.elapsed() < START_TIME,
                "the node does not start"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        node.addresses = serde_json::from_slice(&std::fs::read(ready)?)?;
        node.ask::<()>(&["SET", "key", "value"])?;
        node.get("/v1/kv/default/key")?;
        Ok(node)
    }

    /// The response to `/metrics`.
    pub(crate) fn metrics_text(&self) -> Result<String> {
        self.get("/metrics")
    }

    fn ask<T: redis::FromRedisValue>(&self, words: &[&str]) -> Result<T> {
        let mut connection =
            redis::Client::open(format!("redis://{}", self.address("redis")?))?.get_connection()?;
        Ok(redis::Cmd::new().arg(words).query(&mut connection)?)
    }

    fn get(&self, path: &str) -> Result<String> {
        let request = ureq::get(format!("http://{}{path}", self.address("http")?));
        Ok(request.config().proxy(None).build().call()?.body_mut().read_to_string()?)
    }

    fn address(&self, port: &str) -> Result<&str> {
        self.addresses.get(port).and_then(Value::as_str).context("the node names no address")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// The name of each label in a line of metrics, with the name of the series.
pub(crate) fn labels_of(line: &str) -> impl Iterator<Item = (&str, &str)> {
    let sample = line.split_once('{').filter(|_| !line.starts_with('#'));
    sample.into_iter().flat_map(|(name, labels)| {
        labels.split("\",").filter_map(move |label| Some((name, label.split_once('=')?.0)))
    })
}

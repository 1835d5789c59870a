//! A cluster on this machine, to try Slipring out.
//!
//! Nodes end with this process, however it ends: they watch their standard input, which this process holds
//! open.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use xtask::shell::root;

/// The time limit for a node's start.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the nodes, prints their addresses, and waits until all of them have ended.
pub(crate) fn run(nodes: usize) -> Result<()> {
    let program = [xtask::build::release()?.display().to_string()];
    let folder = root().join("target").join(format!("cluster-{}", std::process::id()));
    std::fs::create_dir_all(&folder)?;
    let mut running: Vec<Child> = Vec::new();
    let mut seed: Option<String> = None;
    println!(
        "\n{:<5} {:<22} {:<22} {:<22} {:<22} process",
        "node", "redis", "redis cluster", "http", "peers"
    );
    for index in 1..=nodes {
        let join: Vec<&str> = seed.iter().flat_map(|seed| ["--join", seed]).collect();
        let (child, addresses) = start(&program, &folder, index, &join)?;
        let text = |name| addresses.get(name).and_then(Value::as_str).unwrap_or_default();
        let process = child.id();
        let [redis, cluster, http, peer] = ["redis", "redis_cluster", "http", "peer"].map(text);
        println!("{index:<5} {redis:<22} {cluster:<22} {http:<22} {peer:<22} {process}");
        seed.get_or_insert_with(|| text("peer").to_owned());
        running.push(child);
    }
    println!("\nData and logs are in {}. Ctrl-C ends the cluster.", folder.display());
    // Waiting for a process closes its standard input, which would end it.
    let _inputs: Vec<_> = running.iter_mut().map(|child| child.stdin.take()).collect();
    for child in &mut running {
        // If a user kills one node, the others stay.
        child.wait()?;
    }
    Ok(())
}

/// The data directory of a node.
pub(crate) fn data(folder: &Path, index: usize) -> PathBuf {
    folder.join(format!("data-{index}"))
}

/// Starts one node with its files in `folder`. `program` is the binary, perhaps after a program that runs it. Returns
/// the node's process and its addresses.
pub(crate) fn start(
    program: &[String],
    folder: &Path,
    index: usize,
    flags: &[&str],
) -> Result<(Child, Value)> {
    let ready = folder.join(format!("ready-{index}"));
    // An earlier start on the same data may have left its file.
    let _ = std::fs::remove_file(&ready);
    let (program, arguments) = program.split_first().context("a node needs a program")?;
    let log = std::fs::File::create(folder.join(format!("log-{index}")))?;
    let mut command = Command::new(program);
    command.args(arguments);
    command.args(["start", "--redis-port", "0", "--http-port", "0", "--peer-port", "0", "--exit-with-stdin"]);
    command.arg("--data").arg(data(folder, index)).arg("--ready-file").arg(&ready);
    command.args(flags);
    let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn();
    let mut child = child.context("the node cannot be started")?;
    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        if let Ok(text) = std::fs::read(&ready) {
            return Ok((child, serde_json::from_slice(&text)?));
        }
        if let Some(status) = child.try_wait()? {
            bail!("node {index} ended, {status}; its log is in {}", folder.display());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    bail!("node {index} does not serve; its log is in {}", folder.display())
}

//! The audit log of the bucket, against the history of its clients.

use std::time::Duration;

use serde_json::Value;
use slipring_blobs::DEFAULT_BUCKET;
use slipring_logs::{BUCKET_LOG_PREFIX, Log, Logs};
use slipring_model::Error;
use slipring_node::Node;

use super::Cluster;
use crate::violation::Violation;

const RULE: &str = "writes_are_logged";

pub(super) fn enable(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let node = cluster.node(0)?;
    cluster.require("forming", 0, async move { log(&node)?.enable().await })
}

pub(super) fn check(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let node = cluster.node(0)?;
    let entries = cluster.run_task(0, async move {
        loop {
            if let Ok(entries) = disable_and_read(&node).await
                && entries.last().is_some_and(|last| text(last, "type") == "end")
            {
                return entries;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    })?;
    let mut writes = Vec::new();
    let changes = entries.iter().filter(|entry| !["begin", "end"].contains(&text(entry, "type")));
    for (revision, entry) in (1..).zip(changes) {
        let number = |field| entry.get(field).and_then(Value::as_u64);
        if number("revision") != Some(revision) || text(entry, "by") != "library" {
            return Err(Violation::new(RULE, format!("change {revision} is {entry}")));
        }
        if text(entry, "type") == "put" {
            writes.extend(text(entry, "key").bytes().next().zip(number("bytes").map(|bytes| bytes as usize)));
        }
    }
    cluster.world.journal.count("writes in the audit log", writes.len() as u64);
    cluster.clients.history.check_logged(writes).map_err(|story| Violation::new(RULE, story))
}

async fn disable_and_read(node: &Node) -> Result<Vec<Value>, Error> {
    let log = log(node)?;
    log.disable().await?;
    let mut entries = Vec::new();
    while (entries.len() as u64) < log.size().await? {
        let page = log.entries(entries.len() as u64, 256).await?;
        entries.extend(page.iter().map(|entry| serde_json::from_slice::<Value>(entry).unwrap_or_default()));
    }
    Ok(entries)
}

fn log(node: &Node) -> Result<Log, Error> {
    Ok(Logs::of(node)?.log(&format!("{BUCKET_LOG_PREFIX}{DEFAULT_BUCKET}")))
}

fn text<'e>(entry: &'e Value, field: &str) -> &'e str {
    entry.get(field).and_then(Value::as_str).unwrap_or_default()
}

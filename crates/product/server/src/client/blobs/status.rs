//! The state of the blobs.

use std::time::{Duration, Instant};

use anyhow::Context;
use indicatif::HumanBytes;
use slipring_apps::blobs::{BlobStatus, Census, SERVICE as BLOBS};
use slipring_client::output::{explain, say};
use slipring_node::Status;

use crate::client::{Client, Waiting, table};

const INTERVAL: Duration = Duration::from_millis(250);

impl Client {
    pub(crate) fn blob_status(&self) -> anyhow::Result<BlobStatus> {
        serde_json::from_value(self.ask_json("GET", "/v1/blobs", None)?)
            .context("the node is of another version")
    }
}

/// With `--wait`, returns whether all extents have their shards.
pub(super) fn show(client: &Client, waiting: &Waiting) -> anyhow::Result<bool> {
    let (mut status, deadline) = (client.blob_status()?, waiting.deadline());
    let is_whole = |status: &BlobStatus| {
        status
            .buckets
            .iter()
            .all(|census| census.is_current && census.has_all_writes && census.degraded + census.moving == 0)
    };
    let bar = client.bar("{bar:30} {pos}/{len} extents have all their shards", 0);
    while !is_whole(&status) && deadline.is_some_and(|deadline| Instant::now() < deadline) {
        let sum = |of: fn(&Census) -> u64| status.buckets.iter().map(of).sum();
        bar.set_length(sum(|census| census.extents));
        bar.set_position(sum(|census| census.extents.saturating_sub(census.moving)));
        std::thread::sleep(INTERVAL);
        status = client.blob_status()?;
    }
    bar.finish_and_clear();
    match client.is_json {
        true => say!("{}", serde_json::to_string(&status)?),
        false => print(&status)?,
    }
    Ok(deadline.is_none() || is_whole(&status))
}

/// Prints one line for each bucket of blobs, and for each faulty disk.
pub(in crate::client) fn tell(client: &Client, status: &Status) -> anyhow::Result<()> {
    if status.buckets.iter().all(|bucket| bucket.policy.service != BLOBS) {
        return Ok(());
    }
    let blobs = client.blob_status().unwrap_or_default();
    for node in blobs.nodes.iter().filter(|node| node.has_disk_fault) {
        explain!("node {}: {}", node.name, node.refusal.as_deref().unwrap_or_default());
    }
    for census in blobs.buckets {
        explain!(
            "bucket \"{}\" has {} blobs of {}: {}",
            census.bucket,
            census.blobs,
            HumanBytes(census.bytes),
            verdict(&census)
        );
    }
    Ok(())
}

fn print(status: &BlobStatus) -> anyhow::Result<()> {
    let mut nodes = table(&["node", "name", "shards", "bytes", "takes new shards"]);
    for node in &status.nodes {
        let known = |text: String| if node.is_up { text } else { "?".to_owned() };
        let takes = node.refusal.as_ref().map_or_else(|| "yes".to_owned(), |reason| format!("NO: {reason}"));
        nodes.add_row([
            node.id.short(),
            node.name.clone(),
            known(node.shards.to_string()),
            known(HumanBytes(node.bytes).to_string()),
            takes,
        ]);
    }
    say!("{nodes}");
    let mut buckets = table(&["bucket", "blobs", "bytes", "extents by code", "state"]);
    for census in &status.buckets {
        let codes: Vec<String> =
            census.codes.iter().map(|(code, count)| format!("{count} in {code}")).collect();
        let bytes = HumanBytes(census.bytes).to_string();
        buckets.add_row([
            census.bucket.clone(),
            census.blobs.to_string(),
            bytes,
            codes.join(", "),
            verdict(census),
        ]);
    }
    if !status.buckets.is_empty() {
        say!("{buckets}");
    }
    say!("new blobs get the code {}", status.code);
    Ok(())
}

fn verdict(census: &Census) -> String {
    let Census { unreadable, degraded, moving, tolerates, .. } = census;
    let margin = match tolerates {
        0 => "no further node may be lost".to_owned(),
        1 => "one node may be lost".to_owned(),
        more => format!("{more} nodes may be lost"),
    };
    match (unreadable, degraded, moving) {
        _ if !census.is_current => "not checked since the last change of the nodes".to_owned(),
        (0, 0, 0) => format!("whole; {margin}"),
        (0, 0, _) => format!("{moving} extents move; {margin}"),
        (0, ..) => format!("{degraded} extents lack shards, and {moving} are being rebuilt; {margin}"),
        _ => format!(
            "{unreadable} extents CANNOT BE READ; start the nodes that are down, or restore the blobs"
        ),
    }
}

//! Courses that take longer than a storm: slow readers of deleted blobs, and the swap of a disk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use serde::de::DeserializeOwned;
use slipring_blobs::steps::{self, Step};
use slipring_blobs::{BlobBucket, Census, Condition, DEFAULT_BUCKET, UploadId};
use slipring_model::Error;
use slipring_node::{Internals, Node};

use super::Cluster;
use super::clients::content;
use super::disks::Fault;
use super::storm::ROTTEN;
use crate::violation::Violation;

/// The loss of this many shards costs a node its reputation.
const SWAPPED_BLOBS: usize = 50;
const READER: usize = 1;

/// A download and a snapshot outlast the deletion of their blobs, and an outage of the catalog before the pin can arrive.
pub(super) fn read_deleted_blobs(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    const RULE: &str = "pinned_blob_stays";
    let expected = content(&mut Rng::with_seed(cluster.world.seed), 300_000);
    let snapshot = UploadId([1; 16]);
    let node = cluster.node(READER)?;
    let bucket = bucket(cluster)?;
    let id = bucket.id();
    let bytes = expected.clone();
    let mut reader = cluster.require(RULE, READER, async move {
        bucket.put("saved", bytes.clone()).await?;
        step::<bool>(&node, Step::Pin(id, snapshot)).await?;
        bucket.put("downloaded", bytes).await?;
        let blob = bucket.open("downloaded").await?.ok_or_else(|| Error::unavailable("no blob"))?;
        bucket.delete("saved", Condition::None).await?;
        bucket.delete("downloaded", Condition::None).await?;
        Ok(blob.read(0..u64::MAX))
    })?;
    for host in (0..cluster.world.hosts.len()).filter(|host| *host != READER) {
        cluster.world.kill(host, false);
    }
    cluster.run_for(12_000)?;
    cluster.heal()?;
    // This is longer than the lease of a pin.
    cluster.run_for(80_000)?;
    let pinned = cluster.await_census(RULE, |_| true)?.extents;
    let node = cluster.node(READER)?;
    let is_right = cluster.require(RULE, READER, async move {
        let mut downloaded = Vec::new();
        while let Some(bytes) = reader.next().await? {
            downloaded.extend_from_slice(&bytes);
        }
        let saved: Option<Bytes> = step(&node, Step::ReadAt(id, snapshot, "saved".into(), 0)).await?;
        step::<()>(&node, Step::Unpin(id, snapshot)).await?;
        Ok(downloaded == expected && saved == Some(expected))
    })?;
    if !is_right {
        return Err(Violation::new(RULE, "a pinned blob has changed".to_owned()));
    }
    cluster.world.journal.count("deleted blobs read", 2);
    cluster.await_census("space_returns", |census| census.extents + 2 <= pinned).map(drop)
}

/// A disk is swapped for an empty one, which may be read-only at first. Repair must not wait for it, and must fill it in the end.
pub(super) fn swap_disk(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    const RULE: &str = "empty_disk_is_filled";
    let mut rng = Rng::with_seed(cluster.world.seed);
    let bytes = content(&mut rng, 10_000);
    let bucket = bucket(cluster)?;
    cluster.require(RULE, READER, async move {
        for number in 0..SWAPPED_BLOBS {
            bucket.put(format!("swapped {number}"), bytes.clone()).await?;
        }
        Ok(())
    })?;
    let before = cluster.await_census(RULE, |census| census.codes.len() == 1)?;
    let emptied = cluster.node(ROTTEN)?.id();
    let disks = Arc::clone(&cluster.clients.disks);
    disks.wipe(ROTTEN);
    if rng.bool() && before.held.len() > 2 {
        disks.impair(ROTTEN, Fault::ReadOnly);
        cluster.await_census("repair_avoids_bad_disk", |census| !census.held.contains_key(&emptied))?;
        disks.heal();
    }
    cluster.world.journal.count("disks swapped", 1);
    let is_filled = |census: &Census| {
        let is_held = census.held.get(&emptied).is_some_and(|held| disks.bytes_of(ROTTEN) >= *held);
        is_held && census.codes.keys().eq(before.codes.keys())
    };
    cluster.await_census(RULE, is_filled).map(drop)
}

fn bucket(cluster: &Cluster<'_>) -> Result<BlobBucket, Violation> {
    let bucket = cluster.blobs(READER)?.bucket(DEFAULT_BUCKET);
    bucket.ok_or_else(|| Violation::new("no_lost_blob", "the bucket is missing".to_owned()))
}

async fn step<A: DeserializeOwned>(node: &Node, step: Step) -> Result<A, Error> {
    let question = (steps::question(step), Bytes::new());
    let answer = Internals::of(node)
        .ask_application((node.id(), steps::SERVICE), question, Duration::from_secs(30))
        .await?;
    Ok(postcard::from_bytes(&answer).expect("the answer to this step"))
}

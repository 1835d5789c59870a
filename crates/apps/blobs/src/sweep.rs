//! Each node walks over its own files: quickly to remove those that no record names, and slowly to check every byte.
//!
//! Invariant: a file goes only after a linearizable read that began after the file was listed. A record names a file before it exists,
//! and never again once it has stopped. So safety needs no clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slipring_catalog::erasure::Table;
use slipring_catalog::{Coding, Extent, Request, ShardId};
use slipring_model::{Error, ErrorKind, planted};
use slipring_tasks::coarse_sleep;
use tokio::time::Instant;

use crate::catalog::{Damage, Records};
use crate::disk::DiskFault;
use crate::files::FileId;
use crate::host::BlobHost;
use crate::limits::{BATCH_STRIPES, PAGE_ITEMS, TICK};
use crate::metrics::Incident;

/// The least and the longest pause between two walks, and its multiple of a quick walk's duration.
const PAUSE: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(3600);
const PAUSE_FACTOR: u32 = 30;
/// A check of 1 TB takes three days.
const SCRUB_BYTES_PER_SECOND: f64 = 4e6;

pub(crate) async fn run_sweep(host: Arc<BlobHost>) {
    let mut next = Instant::now();
    loop {
        // A node that leaves waits for its last file.
        let is_due = Instant::now() >= next || host.holder.check_active().is_err();
        if is_due
            && host.node.layout().keeps_files(host.node.id())
            && matches!(host.holder.fault().await, None | Some(DiskFault::Unwritable(_)))
        {
            let began = Instant::now();
            walk(&host, false).await;
            next = Instant::now() + (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE, PAUSE_MAX);
            tokio::time::sleep(began.elapsed()).await;
        }
        if let Err(error) = host.holder.report_files().await {
            Incident::BackgroundTask.note(format_args!("note of the files: {error}"));
        }
        host.metrics.held_bytes.set(host.holder.usage().bytes as i64);
        coarse_sleep(TICK).await;
    }
}

/// Names a fault of the whole disk in the log and in the metrics, also while no client writes.
pub(crate) async fn watch_disk(host: Arc<BlobHost>) {
    let mut known = None;
    loop {
        let fault = if host.buckets().is_empty() { None } else { host.holder.fault().await };
        match &fault {
            _ if fault == known => {}
            Some(fault) => Incident::Unusable.note(fault),
            None => tracing::info!("this node takes shards of blobs again"),
        }
        host.metrics.has_disk_fault.set(fault.is_some().into());
        known = fault;
        coarse_sleep(TICK).await;
    }
}

pub(crate) async fn run_scrub(host: Arc<BlobHost>) {
    // Each walk begins at another group, so that frequent restarts leave none out.
    loop {
        tokio::time::sleep(PAUSE).await;
        if host.holder.usage().files > 0 {
            walk(&host, true).await;
        }
    }
}

async fn walk(host: &Arc<BlobHost>, is_scrub: bool) {
    let (first, mut files) = (host.draw() as u8, Vec::new());
    for step in 0..=u8::MAX {
        match host.holder.list(first.wrapping_add(step)).await {
            Ok(listed) => files.extend(listed.into_iter().map(|(file, _)| file)),
            Err(error) => Incident::BackgroundTask.note(format_args!("list of shards: {error}")),
        }
        if files.len() < PAGE_ITEMS && step < u8::MAX {
            continue;
        }
        files.sort_unstable();
        let all = std::mem::take(&mut files);
        for page in all
            .chunk_by(|one, other| one.bucket == other.bucket)
            .flat_map(|bucket| bucket.chunks(PAGE_ITEMS))
            .collect::<Vec<_>>()
        {
            if let Err(error) = check(host, page, is_scrub).await {
                Incident::BackgroundTask.note(format_args!("sweep: {error}"));
            }
        }
    }
}

/// Checks some files of one bucket.
async fn check(host: &Arc<BlobHost>, files: &[FileId], is_scrub: bool) -> Result<(), Error> {
    let Some(bucket) = files.first().map(|file| file.bucket) else { return Ok(()) };
    let records = Records { host: Arc::clone(host), bucket };
    let extents: BTreeMap<_, Extent> = match host.node.layout().was_deleted(bucket) {
        true => BTreeMap::new(),
        false => records
            .extents(Request::Find(files.iter().map(|file| file.extent).collect()))
            .await?
            .into_iter()
            .collect(),
    };
    let mut unnamed = Vec::new();
    for file in files {
        let id = ShardId { node: host.node.id(), tag: file.tag };
        let extent = extents.get(&file.extent).filter(|extent| extent.named().any(|named| named == id));
        match extent.map(|extent| extent.coding.as_ref()) {
            None => unnamed.push(*file),
            // Planted bug: a node removes the shards of an upload that is still open.
            Some(None) if planted("CollectOpenUpload") => unnamed.push(*file),
            Some(Some(coding)) if is_scrub => {
                let Some(shard) = coding.shards.iter().position(|shard| shard.id == id && !shard.is_damaged)
                else {
                    continue;
                };
                let damage = match scrub(host, *file, coding, shard).await {
                    Ok(true) => continue,
                    Ok(false) => Damage::WrongPiece,
                    Err(error) if error.kind == ErrorKind::Corrupt => Damage::Missing,
                    Err(error) => return Err(error),
                };
                records.mark((file.extent, coding), id, damage).await;
            }
            Some(_) => {}
        }
    }
    host.metrics.removed.inc_by(host.holder.remove(unnamed).await?);
    Ok(())
}

/// Whether a file is whole.
async fn scrub(host: &BlobHost, file: FileId, coding: &Coding, shard: usize) -> Result<bool, Error> {
    let shape = coding.shape();
    let table = host.holder.read(file, shape.table_place(shard)).await?;
    let Some(table) = Table::check(shape, table, (coding.content.hash, coding.parity)) else {
        return Ok(false);
    };
    for first in (0..shape.stripes()).step_by(BATCH_STRIPES) {
        let mut stripes = first..shape.stripes().min(first + BATCH_STRIPES);
        let mut bytes = host.holder.read(file, shape.place(shard, stripes.clone())).await?;
        let pause = Duration::from_secs_f64(bytes.len() as f64 / SCRUB_BYTES_PER_SECOND);
        host.metrics.scrubbed_bytes.inc_by(bytes.len() as u64);
        let is_right = |stripe| {
            table.has(shard, stripe, &bytes.split_to(shape.piece_bytes(shard, stripe).min(bytes.len())))
        };
        if !host.node.in_background(false, || stripes.all(is_right)).await {
            return Ok(false);
        }
        tokio::time::sleep(pause).await;
    }
    Ok(true)
}

//! Each node abandons its failed uploads. The leader of a bucket abandons those that have stopped, and empties the trash.
//!
//! Clocks decide only when this happens. An upload that is abandoned too early fails, and is never half visible.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slipring_catalog::{Answer, Id, Request, Stream};
use slipring_model::{BucketId, Error};
use tokio::time::Instant;

use crate::catalog::Records;
use crate::dropped::DROPPED_MAX;
use crate::error::wrong_answer;
use crate::host::BlobHost;
use crate::limits::{PAGE_ITEMS, TICK};
use crate::metrics::Incident;

/// The time that a read in progress gets to end or to pin its blob.
const GRACE_MS: u64 = 10_000;
const STREAM_IDLE_MS_MAX: u64 = 600_000;
/// The same limit if the node of the upload is no member. It may have joined so recently that this node does not know it yet.
const STRANGER_IDLE_MS_MAX: u64 = 5_000;
const UPLOAD_IDLE_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// The ticks between two searches for old uploads in parts.
const UPLOAD_TICKS: u64 = 3600;
/// The steps through the trash of one bucket, before the others get their turn.
const STEPS_MAX: usize = 64;

pub(crate) async fn run(host: Arc<BlobHost>) {
    // No pin could arrive while a catalog had no leader, so each outage begins a new grace period.
    let mut available_since = BTreeMap::<BucketId, Instant>::new();
    for tick in 1..=u64::MAX {
        tokio::time::sleep(TICK).await;
        let led = host.led();
        available_since.retain(|bucket, _| led.iter().any(|(id, _)| id == bucket));
        for (bucket, _) in led {
            let records = Records { host: Arc::clone(&host), bucket };
            let since = *available_since.entry(bucket).or_insert_with(Instant::now);
            let mut outcome = tidy(&records, since + Duration::from_millis(GRACE_MS)).await;
            if outcome.is_ok() && tick % UPLOAD_TICKS == 0 {
                outcome = abort_old_uploads(&records).await;
            }
            if let Err(error) = outcome {
                available_since.remove(&bucket);
                Incident::BackgroundTask.note(format_args!("trash: {error}"));
            }
        }
    }
}

/// Runs beside [`run`], so that a catalog without answers does not delay the trash of other buckets.
pub(crate) async fn end_failed_uploads(host: Arc<BlobHost>) {
    loop {
        tokio::time::sleep(TICK).await;
        abandon_dropped(&host).await;
    }
}

async fn abandon_dropped(host: &Arc<BlobHost>) {
    for (bucket, stream) in std::iter::from_fn(|| host.dropped.take()).take(DROPPED_MAX) {
        match (Records { host: Arc::clone(host), bucket }).ask(Request::Abandon { stream }).await {
            Ok(Answer::Done) => Incident::Abandoned.note("it has failed, or its client is gone"),
            Err(error) if !host.node.layout().was_deleted(bucket) => {
                Incident::BackgroundTask.note(format_args!("end of a failed upload: {error}"));
                return host.dropped.add(bucket, stream);
            }
            Ok(_) | Err(_) => {}
        }
    }
}

async fn tidy(records: &Records, collect_from: Instant) -> Result<(), Error> {
    let node = &records.host.node;
    for _ in 0..STEPS_MAX {
        let Answer::State { streams, trashed_ms, .. } = records.ask(Request::Poll).await? else {
            return Err(wrong_answer());
        };
        let (layout, now_ms) = (node.layout(), node.wall_ms());
        let has_stopped = |open: &Stream| {
            let idle_ms = now_ms.saturating_sub(open.touched_ms);
            match layout.nodes().get(&open.node) {
                Some(entry) => entry.incarnation > open.incarnation || idle_ms > STREAM_IDLE_MS_MAX,
                // Its files would keep other nodes from leaving.
                None => idle_ms > STRANGER_IDLE_MS_MAX,
            }
        };
        for (stream, _) in streams.into_iter().filter(|(_, open)| has_stopped(open)) {
            if records.ask(Request::Abandon { stream }).await? == Answer::Done {
                Incident::Abandoned.note("it makes no progress, or its node has restarted or left");
            }
        }
        let before_ms = now_ms.saturating_sub(GRACE_MS);
        if Instant::now() < collect_from || trashed_ms.is_none_or(|at_ms| at_ms >= before_ms) {
            break;
        }
        let Answer::Unnamed(unnamed) = records.ask(Request::Collect { before_ms }).await? else {
            return Err(wrong_answer());
        };
        records.host.peers.remove(records.bucket, unnamed).await;
    }
    Ok(())
}

async fn abort_old_uploads(records: &Records) -> Result<(), Error> {
    let mut next = Some(0_u128);
    while let Some(from) = next {
        let request = Request::Uploads { from: Id(from.to_be_bytes()), limit: PAGE_ITEMS as u32 };
        let Answer::Uploads(uploads) = records.ask(request).await? else { return Err(wrong_answer()) };
        next = uploads.last().and_then(|last| u128::from_be_bytes(last.id.0).checked_add(1));
        let now_ms = records.host.node.wall_ms();
        for old in
            uploads.into_iter().filter(|upload| now_ms.saturating_sub(upload.touched_ms) > UPLOAD_IDLE_MS_MAX)
        {
            records.ask(Request::Abort { upload: old.id, name: old.name }).await?;
            Incident::Abandoned.note("it has had no new part for seven days");
        }
    }
    Ok(())
}

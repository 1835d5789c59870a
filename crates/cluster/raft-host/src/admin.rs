//! Requests on a whole shard: its revision, and the deletion of its keys.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Position};
use slipring_requests::check_resolved;
use tokio::sync::oneshot;

use crate::job::{Task, unknown};
use crate::message::{AdminOutcome, AdminTask, is_flushing};
use crate::shard::Shard;

const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The current revision. The leader that answers has applied every acknowledged write.
pub(crate) async fn revision(shard: &Shard) -> Result<u64, Error> {
    Ok(run(shard, AdminTask::Revision).await?.revision)
}

/// The revision from which a transaction watches the key with this name. An expiry before the call is no later change.
pub(crate) async fn revision_of(shard: &Shard, name: Bytes) -> Result<u64, Error> {
    Ok(run(shard, AdminTask::RevisionOf(name)).await?.revision)
}

/// Returns once the keys of a flush have no records.
///
/// # Errors
/// `Unavailable`: the shard has no leader, or the removal makes no progress.
pub(crate) async fn await_flush(shard: &Shard) -> Result<(), Error> {
    let local = &shard.host.local;
    let mut reached = None;
    let mut advanced_at = local.now();
    while let Some(next) = run(shard, AdminTask::FlushProgress).await?.next {
        if reached.replace(next) != Some(next) {
            advanced_at = local.now();
        } else if local.now().since(advanced_at) > local.timeouts.request {
            return Err(is_flushing());
        }
        tokio::time::sleep(FLUSH_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Deletes the keys of a whole shard at once, or those of a range page by page. Adds their number to `deleted`.
pub(crate) async fn clear(
    shard: &Shard,
    range: RangeInclusive<Position>,
    deleted: &AtomicU64,
) -> Result<(), Error> {
    if range == shard.id.range() {
        deleted.fetch_add(
            run(shard, AdminTask::Flush).await.map_err(partly_cleared)?.deleted,
            Ordering::Relaxed,
        );
        return Ok(());
    }
    let mut next = Some(*range.start());
    while let Some(from) = next {
        let outcome =
            run(shard, AdminTask::Clear { from, to: *range.end() }).await.map_err(partly_cleared)?;
        deleted.fetch_add(outcome.deleted, Ordering::Relaxed);
        next = outcome.next.filter(|next| *next > from);
    }
    Ok(())
}

pub(crate) async fn run(shard: &Shard, task: AdminTask) -> Result<AdminOutcome, Error> {
    let local = &shard.host.local;
    let view = local.view();
    if task.is_of_client() {
        check_resolved(&view, shard.id.bucket)?;
    }
    let (client, answer) = oneshot::channel();
    let task = Task::Admin { task, outcome: Box::default(), client: Some(client) };
    shard.submit(task, local.now().after(local.timeouts.request), view.epoch());
    drop(view);
    answer.await.map_err(|_| unknown())?
}

fn partly_cleared(error: Error) -> Error {
    // The caller retries on the two shards that the split has produced.
    if error.is_shard_split() {
        return error;
    }
    let message = format!("{}; some keys may be gone and others left: clear the bucket again", error.message);
    Error::new(ErrorKind::OutcomeUnknown, message)
}

//! Rejects a request whose bucket has got another name or number since its gateway looked the bucket up.
//!
//! A request gets the epoch of its layout at the entrance, and keeps it. Whoever runs it compares that with the last fence of the
//! bucket. A Redis connection keeps its bucket between requests, so its task also states the epoch of its lookup.

use std::cell::Cell;

use futures::future::Either;
use slipring_model::{BucketId, Error};
use slipring_replica::{View, switching};

tokio::task_local! {
    /// The epoch under which this task has looked its buckets up.
    static RESOLVED_AT: Cell<u64>;
}

/// Runs work that has looked its buckets up under `epoch`, unless its task has stated an epoch already.
pub fn resolved_under<W: Future>(epoch: u64, work: W) -> impl Future<Output = W::Output> {
    RESOLVED_AT.scope(Cell::new(resolved_at().unwrap_or(epoch)), work)
}

/// Notes that the work within [`resolved_under`] has looked its buckets up again.
pub fn note_resolved(epoch: u64) {
    // Other work uses the layout of each request.
    let _ = RESOLVED_AT.try_with(|resolved| resolved.set(epoch));
}

/// Work for another task, which continues a request of the current one.
pub(crate) fn with_same_lookup<W: Future>(work: W) -> impl Future<Output = W::Output> {
    match resolved_at() {
        Some(epoch) => Either::Left(RESOLVED_AT.scope(Cell::new(epoch), work)),
        None => Either::Right(work),
    }
}

pub(crate) fn resolved_at() -> Option<u64> {
    RESOLVED_AT.try_with(Cell::get).ok()
}

/// Checks that the current task may begin a request on a bucket. The request then has the epoch of `view`.
///
/// # Errors
/// `Unavailable`: the task may mean another bucket.
#[inline(always)]
pub fn check_resolved(view: &View, bucket: BucketId) -> Result<(), Error> {
    if view.layout.label_fences().since(bucket) == 0 { Ok(()) } else { check_after_fence(view, bucket) }
}

fn check_after_fence(view: &View, bucket: BucketId) -> Result<(), Error> {
    if view.layout.label_fences().seals(bucket) {
        return Err(switching());
    }
    check_epoch(view, bucket, resolved_at().unwrap_or(view.epoch()))
}

/// Checks that a request with an epoch may still run on a bucket.
///
/// # Errors
/// `Unavailable`: its client may mean another bucket.
#[inline]
pub fn check_epoch(view: &View, bucket: BucketId, epoch: u64) -> Result<(), Error> {
    if epoch < view.layout.label_fences().since(bucket) { Err(switching()) } else { Ok(()) }
}

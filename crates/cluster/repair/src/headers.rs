//! Repairs the headers of collections that a merge or an expiry has left wrong about the existence of members, and removes the keys of
//! other services whose last cell has expired.
//!
//! The notes are in memory. After a restart, the purge and the sweep find such collections again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use slipring_model::{BucketId, Error, ErrorKind};
use slipring_replica::{Class, PIECE_RECORDS, View};
use slipring_requests::{LocalNode, Requests, end_if_hollow, reconcile};
use slipring_tasks::coarse_sleep;

use crate::upkeep::is_first_up;

/// Most doubts end by themselves within this time, when the other records of their write arrive.
const INTERVAL: Duration = Duration::from_millis(200);
const REPAIRS_AT_ONCE: usize = 16;
/// The most keys that wait for another attempt.
const RETRIES_MAX: usize = 10_000;

/// A header that may be wrong.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    bucket: BucketId,
    name: Bytes,
    doubt: Doubt,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Doubt {
    /// It may disagree with the members.
    Disagrees,
    /// It may be all that is left of a service's key.
    Hollow,
}

/// Runs until the node stops. `clock_lead_ms` is the time by which another cluster is behind.
pub(crate) async fn run(local: LocalNode, requests: Arc<Requests>, clock_lead_ms: impl Fn() -> u64) {
    let mut doubted: BTreeSet<Key> = BTreeSet::new();
    loop {
        coarse_sleep(INTERVAL).await;
        let view = local.view();
        for bucket in view.quorum_buckets().map(|view| view.bucket.quorum()) {
            for (notes, doubt) in [(&bucket.doubted, Doubt::Disagrees), (&bucket.expiring, Doubt::Hollow)] {
                doubted.extend(notes.take().notes.into_iter().map(|(name, _)| Key {
                    bucket: bucket.id,
                    name,
                    doubt,
                }));
            }
        }
        // Every replica comes to the same doubt, and one repair is enough.
        let keys = std::mem::take(&mut doubted).into_iter();
        let keys: Vec<Key> = keys.filter(|key| is_first_up(&local, &view, key.bucket, &key.name)).collect();
        for piece in keys.chunks(PIECE_RECORDS) {
            let failed = repair(&local, &requests, &view, piece, clock_lead_ms()).await;
            doubted.extend(failed.into_iter().take(RETRIES_MAX - doubted.len()));
        }
        if !doubted.is_empty() {
            tokio::time::sleep(local.timeouts.request).await;
        }
    }
}

/// Returns the keys that need another attempt.
async fn repair(
    local: &LocalNode,
    requests: &Arc<Requests>,
    view: &View,
    keys: &[Key],
    lead_ms: u64,
) -> Vec<Key> {
    let suspect = |key: &Key| {
        let bucket = &view.bucket(key.bucket)?.bucket;
        let lead_ms = if bucket.policy.is_global() { lead_ms } else { 0 };
        let expired_ms = local.peering.time.agreed_ms().saturating_sub(lead_ms);
        let is_suspect = match key.doubt {
            Doubt::Disagrees => bucket.quorum().may_disagree(&key.name, expired_ms),
            Doubt::Hollow if view.layout.is_being_filled(key.bucket) => Ok(false),
            Doubt::Hollow => bucket.quorum().may_be_hollow(&key.name),
        };
        // An unreadable key stays in doubt, because its repair fails too.
        is_suspect.unwrap_or(true).then(|| (key.clone(), lead_ms))
    };
    let look = || Ok::<Vec<_>, Error>(keys.iter().filter_map(suspect).collect());
    let suspects = local.stores.budget.run(Class::Asked, look).await.unwrap_or_default();
    let attempt = async |(key, lead_ms): (Key, u64)| {
        let repairing = match key.doubt {
            Doubt::Disagrees => reconcile(requests, key.bucket, key.name.clone(), lead_ms),
            Doubt::Hollow => end_if_hollow(requests, key.bucket, key.name.clone()),
        };
        let error = repairing.await.err()?;
        tracing::debug!(%error, "the header of a key could not be repaired yet");
        (error.kind != ErrorKind::Invalid).then_some(key)
    };
    let attempts = futures::stream::iter(suspects).map(attempt).buffer_unordered(REPAIRS_AT_ONCE);
    attempts.filter_map(std::future::ready).collect().await
}

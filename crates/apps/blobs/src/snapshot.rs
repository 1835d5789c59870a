//! A bucket as it was at one moment, for a backup. Its steps renew its lease, so the snapshot of a dead backup ends by itself.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_catalog::{Answer, Id, Request};
use slipring_model::BucketId;
use tokio::time::Instant;

use crate::bucket::Listing;
use crate::catalog::Records;
use crate::error::{BlobError, wrong_answer};
use crate::limits::LIST_MAX;
use crate::reader::Blob;

const LEASE_MS: u64 = 600_000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

/// The snapshots that this node has renewed lately.
#[derive(Default)]
pub(crate) struct Snapshots(Mutex<BTreeMap<(BucketId, Id), Instant>>);

pub(crate) async fn begin(records: &Records, snapshot: Id) -> Result<(), BlobError> {
    let begun = records.call(Request::BeginSnapshot { snapshot, for_ms: LEASE_MS }).await;
    begun.map(drop).map_err(BlobError::without_effect)
}

pub(crate) async fn end(records: &Records, snapshot: Id) -> Result<(), BlobError> {
    records.call(Request::EndSnapshot { snapshot }).await.map(drop)
}

impl Snapshots {
    pub(crate) async fn list(
        &self,
        records: &Records,
        snapshot: Id,
        from: Bytes,
    ) -> Result<Listing, BlobError> {
        self.renew(records, snapshot).await?;
        match records.call(Request::ListAt { snapshot, from, limit: LIST_MAX as u32 }).await? {
            Answer::Blobs(blobs, next) => Ok(Listing { blobs, next }),
            _ => Err(wrong_answer().into()),
        }
    }

    pub(crate) async fn open(
        &self,
        records: &Records,
        snapshot: Id,
        name: Bytes,
    ) -> Result<Option<Blob>, BlobError> {
        self.renew(records, snapshot).await?;
        match records.call(Request::GetAt { snapshot, name }).await? {
            Answer::Blob(found) => Ok(found.map(|(info, body)| Blob::new(records.clone(), info, body))),
            _ => Err(wrong_answer().into()),
        }
    }

    async fn renew(&self, records: &Records, snapshot: Id) -> Result<(), BlobError> {
        let key = (records.bucket, snapshot);
        self.0.lock().retain(|_, renewed| renewed.elapsed() < RENEWAL_INTERVAL);
        if !self.0.lock().contains_key(&key) {
            let request = Request::RenewSnapshot { snapshot, for_ms: LEASE_MS };
            records.call(request).await.map_err(BlobError::without_effect)?;
            self.0.lock().insert(key, Instant::now());
        }
        Ok(())
    }
}

//! The blobs that are open on this node. The catalog learns only of those that stay open, so a short read costs no write.
//!
//! The collector spares a deleted blob for some seconds, in which the pin arrives. If it does not, the read fails with an error.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slipring_catalog::Id;
use slipring_model::BucketId;
use tokio::time::Instant;

/// A blob is pinned in its catalog after it has been open for this long.
const PIN_AFTER: Duration = Duration::from_secs(1);
/// The most pinned blobs of one node in one bucket, which is a request of 512 KiB.
const PINS_MAX: usize = 32 * 1024;

/// The open blobs, by bucket and first stream.
#[derive(Clone, Default)]
pub(crate) struct Pins(Arc<Mutex<BTreeMap<(BucketId, Id), OpenBlob>>>);

struct OpenBlob {
    since: Instant,
    handles: usize,
}

/// Keeps a version of a blob readable until it is dropped.
pub(crate) struct Pin {
    pins: Pins,
    key: (BucketId, Id),
}

impl Pins {
    pub(crate) fn pin(&self, bucket: BucketId, stream: Id) -> Pin {
        let key = (bucket, stream);
        self.0.lock().entry(key).or_insert(OpenBlob { since: Instant::now(), handles: 0 }).handles += 1;
        Pin { pins: self.clone(), key }
    }

    /// The streams that the catalog of a bucket must know.
    pub(crate) fn lasting(&self, bucket: BucketId) -> Vec<Id> {
        let open = self.0.lock();
        let in_bucket = open.range((bucket, Id::default())..=(bucket, Id([u8::MAX; 16])));
        let lasting = in_bucket.filter(|(_, blob)| blob.since.elapsed() >= PIN_AFTER);
        lasting.map(|((_, stream), _)| *stream).take(PINS_MAX).collect()
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut open = self.pins.0.lock();
        match open.get_mut(&self.key) {
            Some(blob) if blob.handles > 1 => blob.handles -= 1,
            _ => _ = open.remove(&self.key),
        }
    }
}

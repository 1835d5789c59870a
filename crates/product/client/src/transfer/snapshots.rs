//! Takes snapshots of strong buckets through the HTTP port.

use bytes::Bytes;
use slipring_interchange::Bucket;
use slipring_interchange::native::NodeRequest;
use slipring_model::{BucketId, Error, ErrorKind};
use slipring_snapshot::{Feed, Marks, Missed, ShardedBucket, Shards, Snapshot, SnapshotStep};

use crate::transfer::buckets::Buckets;
use crate::transfer::cluster::{Cluster, Conflict, Forbidden};
use crate::transfer::progress::Progress;

/// A snapshot begins this often if its buckets split, or their writers outrun it.
pub(crate) const ATTEMPTS: usize = 3;

/// The strong buckets of a transfer.
#[derive(Clone, Copy)]
pub(crate) struct StrongBuckets<'s> {
    pub(crate) client: &'s dyn Cluster,
    pub(crate) buckets: &'s Buckets,
}

impl<'s> StrongBuckets<'s> {
    /// A feed of their logs, which continues after the marks where it can.
    pub(crate) fn feed(self, since: &Marks) -> Result<Feed<'s>, Error> {
        let all: Vec<ShardedBucket> = self.buckets.all().filter_map(|(_, bucket)| sharded(bucket)).collect();
        Feed::new(Box::new(self), &all, since)
    }

    pub(crate) fn snapshot(
        self,
        since: &Marks,
        progress: &Progress,
    ) -> Result<(Snapshot, Feed<'s>, Missed), Error> {
        let mut feed = self.feed(since)?;
        let mut snapshot = Snapshot::new(None);
        progress.shares("reading");
        let missed = feed.fill(&mut snapshot, &mut |share| progress.set_share(share))?;
        Ok((snapshot, feed, missed))
    }
}

impl Shards for StrongBuckets<'_> {
    fn ask(&mut self, bucket: ShardedBucket, step: SnapshotStep) -> Result<Bytes, Error> {
        let named = self.buckets.all().find(|(_, named)| named.id == bucket.id.0);
        let name = &named.expect("the feed has only these buckets").1.name;
        let request = postcard::to_vec(&(name, NodeRequest::Snapshot(bucket, step))).expect("plain data");
        self.client.step(&request).map(Bytes::from).map_err(|error| {
            let kind = if error.is::<Conflict>() {
                ErrorKind::Conflict
            } else if error.is::<Forbidden>() {
                ErrorKind::Forbidden
            } else {
                ErrorKind::Unavailable
            };
            Error::new(kind, format!("cannot read bucket \"{name}\": {error:#}"))
        })
    }
}

/// `None` for a quorum bucket.
pub(crate) fn sharded(bucket: &Bucket) -> Option<ShardedBucket> {
    Some(ShardedBucket { id: BucketId(bucket.id), shards: bucket.shards? })
}

/// Whether a new snapshot may succeed, with the buckets as they are now.
pub(crate) fn is_outdated(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Error>().is_some_and(|error| error.kind == ErrorKind::Conflict)
}

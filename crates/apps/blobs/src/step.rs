//! The steps of a backup and of a restore, in postcard. New variants must come at the end, and fields must not change.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_catalog::erasure::Hash;
use slipring_catalog::{Attributes, BucketSettings, Id};
use slipring_model::BucketId;

/// The most bytes of a blob in one step.
pub const STEP_BYTES: u64 = 4 * 1024 * 1024;

/// One step. Any node can take it, except within one upload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// The blobs from a name on. Answered by their names with their `Info`, and by the next name.
    List(BucketId, Bytes),
    /// Answered by the `Info` of a blob and the size of each extent, if the name has one.
    Describe(BucketId, Bytes),
    /// Keeps the numbers of the later steps.
    Retired(slipring_node::backup::Retired),
    /// Writes the data of the question. The offset 0 begins the upload. Answered by `false` if this node does not have the upload at
    /// that offset, and it must begin again.
    Write {
        /// The bucket and the name.
        blob: (BucketId, Bytes),
        /// The upload.
        upload: Id,
        /// The bytes before.
        offset: u64,
        /// Whether an extent ends here. The root depends on these places.
        ends_extent: bool,
        /// With the last bytes: the root that the blob must have, and its attributes.
        end: Option<(Hash, Attributes)>,
    },
    /// Begins a snapshot of a bucket under a random id. Answered by `true`.
    Pin(BucketId, Id),
    /// As `List`, in a snapshot. Each step in a snapshot renews its lease, and fails with `Conflict` after the lease has expired.
    ListAt(BucketId, Id, Bytes),
    /// As `Describe`, in a snapshot.
    DescribeAt(BucketId, Id, Bytes),
    /// The bytes of a blob in a snapshot, from an offset on. Answered by `None` if the name has no blob.
    ReadAt(BucketId, Id, Bytes, u64),
    /// Ends a snapshot.
    Unpin(BucketId, Id),
    /// Answered by the settings of a bucket.
    Settings(BucketId),
    /// Sets these settings of a bucket.
    Configure(BucketId, BucketSettings),
}

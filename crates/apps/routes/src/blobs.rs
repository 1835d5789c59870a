//! Blobs for programs, and over HTTP.

#[cfg(feature = "http")]
pub(crate) mod http;

#[cfg(feature = "http")]
pub use http::standings;
pub use slipring_blobs::steps::SERVICE;
pub use slipring_blobs::{
    ATTRIBUTES_BYTES_MAX, Attributes, BLOB_BYTES_MAX, Blob, BlobBucket, BlobError, BlobStatus, Blobs,
    BucketSettings, CREDITS_LOG, Census, Condition, Content, DEFAULT_BUCKET, Expiry, FileId, Folder, Hash,
    Info, LIST_MAX, Ledger, Lifecycle, LifecycleRule, Listing, MemoryFiles, NAME_BYTES_MAX, NodeBlobs,
    PARTS_MAX, Part, Reader, Sample, Settings, ShardFiles, Standing, Tags, Tally, Upload, UploadId, Writer,
    install,
};
pub use slipring_blobs::{Book, BookAudit, TRANSFERS_LOG};

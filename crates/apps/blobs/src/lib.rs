//! Blobs: large objects with an erasure code. Their records are in a strong bucket, and their shards are files on the nodes.
//!
//! Reading order:
//! - `files` is the disk of a node, and `holder` answers the `message`s of other nodes from it. `peers` asks them.
//! - `sender` writes the shards of one extent, and `fetcher` reads them. `mover` does both, to give an extent other shards.
//! - `bucket`, `writer` and `reader` serve clients.
//! - The leader of a bucket runs `survey`, which finds the work of the mover, and `tidy`, which empties the trash.
//! - Each node runs `sweep` over its own files, and `audits` on those of the others.

mod audits;
mod blobs;
mod bucket;
mod catalog;
mod error;
mod fetcher;
mod files;
mod folder;
mod holder;
mod limits;
mod message;
mod metrics;
mod mover;
mod peers;
mod reader;
mod sender;
mod site;
mod status;
mod survey;
mod sweep;
mod tidy;
mod writer;

pub use blobs::{Blobs, Settings, install};
pub use bucket::{BlobBucket, Listing};
pub use error::BlobError;
pub use files::{FileId, ShardFiles};
pub use folder::Folder;
pub use limits::{ATTRIBUTES_BYTES_MAX, BLOB_BYTES_MAX, DEFAULT_BUCKET, LIST_MAX, NAME_BYTES_MAX, PARTS_MAX};
pub use reader::{Blob, Reader, Sample};
pub use slipring_catalog::{Attributes, Condition, Id as UploadId, Info, Part, Upload};
pub use slipring_erasure::{Content, Hash};
pub use status::{BlobStatus, Census, NodeBlobs};
pub use writer::Writer;

//! Blobs: large objects with an erasure code. Their records are in a strong bucket, and their shards are files on the nodes.
//!
//! Reading order:
//! - `files` stores the shards of a node, `disk` knows its faults, and `holder` answers the `message`s of other nodes from it. `peers` asks them.
//! - `sender` writes the shards of one extent, and `fetcher` reads them. `mover` does both, to give an extent other shards.
//! - `bucket`, `writer` and `reader` serve clients. `pins` and `leases` keep what they read, and `journal` tells the audit log what they change.
//! - The leader of a bucket runs `survey`, which finds the work of the mover in a `view` of the nodes, and `tidy`, which empties the trash.
//! - Each node runs `sweep` over its own files, and `audits` on those of the others. `credits` writes the results to the `ledger`.
//! - `transfers` moves credits between the accounts in the `book`.
//! - `backup` takes each `step` of a backup or of a restore. A backup reads a `snapshot`.

mod audits;
mod backup;
mod blobs;
mod book;
mod bucket;
mod catalog;
mod credits;
mod disk;
mod dropped;
mod error;
mod expiry;
mod fetcher;
mod files;
mod folder;
mod holder;
mod host;
mod journal;
mod leases;
mod ledger;
mod limits;
mod memory_files;
mod message;
mod metrics;
mod mount;
mod mover;
mod peers;
mod pins;
mod range;
mod reader;
mod sender;
mod settings;
mod snapshot;
mod status;
mod step;
mod survey;
mod sweep;
mod tidy;
mod transfers;
mod view;
mod write_access;
mod writer;

pub use blobs::{Blobs, Settings, install};
pub use book::{Book, BookAudit, TRANSFERS_LOG, Transfer};
pub use bucket::{BlobBucket, Listing};
pub use error::BlobError;
pub use files::{FileId, ShardFiles};
pub use folder::Folder;
pub use ledger::{CREDITS_LOG, Ledger, Standing, Tally};
pub use limits::{
    ATTRIBUTES_BYTES_MAX, BLOB_BYTES_MAX, DEFAULT_BUCKET, INLINE_BYTES_MAX, LIST_MAX, NAME_BYTES_MAX,
    PARTS_MAX,
};
pub use memory_files::MemoryFiles;
pub use range::Wanted;
pub use reader::{Blob, Reader, Sample};
pub use slipring_catalog::erasure::{Content, Hash};
pub use slipring_catalog::{
    Attributes, BucketSettings, Condition, DAY_MS, Expiry, Id as UploadId, Info, Lifecycle, LifecycleRule,
    Part, Tags, Upload,
};
pub use status::{BlobStatus, Census, NodeBlobs};
pub use transfers::{Accounts, Balances, Receipt};
pub use writer::Writer;

/// The steps of backups and restores, and their answers.
pub mod steps {
    pub use crate::backup::{SERVICE, question};
    pub use crate::step::{STEP_BYTES, Step};
}

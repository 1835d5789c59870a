//! The limits of blobs.

use std::time::Duration;

/// The bucket for clients that name none. Its first upload creates it.
pub const DEFAULT_BUCKET: &str = "blobs";
/// The longest name of a blob, as in S3.
pub const NAME_BYTES_MAX: usize = 1024;
/// The largest blob of one upload, and the largest part.
pub const BLOB_BYTES_MAX: u64 = 1 << 40;
/// The most bytes of the entity tag and the headers of a blob.
pub const ATTRIBUTES_BYTES_MAX: usize = 8 * 1024;
/// The highest number of a part.
pub const PARTS_MAX: u32 = 10_000;
/// The most items in one page of a list.
pub const LIST_MAX: usize = 1000;

/// A blob up to this size is in its record. As shards, it would take a block on each of six disks.
pub const INLINE_BYTES_MAX: usize = 4 * 1024;
/// The stripes of one message. Other messages to the node wait behind it, so it has only 512 KiB.
pub(crate) const BATCH_STRIPES: usize = 8;
/// The records or files of one step of background work.
pub(crate) const PAGE_ITEMS: usize = 256;
/// The time limit of a question that writes or syncs, and of the last attempt of a read.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// After this time without an answer, a read or a placement turns to other nodes.
pub(crate) const SHORT_PATIENCE: Duration = Duration::from_secs(3);
/// The interval at which the workers look for work.
pub(crate) const TICK: Duration = Duration::from_secs(1);

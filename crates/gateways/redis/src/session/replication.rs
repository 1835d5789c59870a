//! The state of a connection that asks for an RDB file. `commands/snapshot` fills the file.

use std::collections::VecDeque;
use std::io::Empty;

use bytes::Bytes;
use slipring_formats::rdb::FileWriter;
use slipring_model::{BucketId, Cursor};

/// What a client has asked for with `REPLCONF` and `SYNC`.
#[derive(Default)]
pub(crate) struct Replication {
    pub(crate) takes_marks: bool,
    pub(crate) wants_only_file: bool,
    pub(crate) wants_only_functions: bool,
    /// Present after `SYNC`. The connection sends it, and closes.
    pub(crate) snapshot: Option<Box<Snapshot>>,
}

/// A file that is being sent.
pub(crate) struct Snapshot {
    pub(crate) file: FileWriter<Vec<u8>, Empty>,
    /// It stands before and after the file, whose length is unknown.
    pub(crate) mark: String,
    pub(crate) has_begun: bool,
    /// The remaining buckets, each with its database number.
    pub(crate) buckets: VecDeque<(BucketId, u32)>,
    /// The scan of the first of them, `None` after its last page, and the rest of the current page.
    pub(crate) cursor: Option<Cursor>,
    pub(crate) keys: Vec<Bytes>,
}

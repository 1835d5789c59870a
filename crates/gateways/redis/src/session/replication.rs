//! The state of a connection that asks for an RDB file. `commands/snapshot` sends the file.

use slipring_model::BucketId;
use tokio::sync::mpsc::Receiver;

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
    /// It stands before and after the file, whose length is unknown.
    pub(crate) mark: String,
    pub(crate) has_begun: bool,
    /// The buckets, each with its database number.
    pub(crate) buckets: Vec<(BucketId, u32)>,
    /// Present once a thread writes the file.
    pub(crate) parts: Option<Receiver<FilePart>>,
}

/// What the thread of a file gives to its connection.
pub(crate) enum FilePart {
    Bytes(Vec<u8>),
    End,
    /// The reply to the client.
    Failure(String),
}

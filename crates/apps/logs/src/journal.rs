//! The seam for applications whose changes are not those of plain keys. They keep a journal, which the log of their bucket copies.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use slipring_model::{BucketId, Error};
use slipring_tasks::Boxed;

/// An application with journals.
pub trait Journals: Send + Sync {
    /// The journal of a bucket, if the bucket belongs to this application.
    fn of(self: Arc<Self>, bucket: BucketId) -> Option<Box<dyn Journal>>;
}

/// The changes of one bucket, with consecutive revisions. A full journal may drop its oldest entries. Each call may be repeated.
pub trait Journal: Send + Sync {
    /// Records all later changes. Returns the present revision.
    fn open(&self, reader: u64) -> Boxed<'_, Result<u64, Error>>;

    /// Stops recording, unless another reader has opened the journal since.
    fn close(&self, reader: u64) -> Boxed<'_, Result<(), Error>>;

    /// The first entries after a revision.
    fn read(&self, after: u64, limit: u32) -> Boxed<'_, Result<JournalPage, Error>>;

    /// Lets the journal drop its entries up to a revision.
    fn trim(&self, until: u64) -> Boxed<'_, Result<(), Error>>;
}

/// A part of a journal.
pub struct JournalPage {
    /// The revision of the whole journal.
    pub revision: u64,
    /// The entries, in order.
    pub entries: Vec<JournalEntry>,
}

/// One change.
pub struct JournalEntry {
    /// Its number.
    pub revision: u64,
    /// The name of the changed item, with at most 1,024 bytes.
    pub key: Bytes,
    /// The other fields of its entry in the log, with `type` and `at_ms`.
    pub fields: Vec<(&'static str, Value)>,
}

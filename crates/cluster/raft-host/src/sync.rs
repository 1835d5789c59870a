//! The sync that a replica waits for.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use slipring_model::Error;

const NO_RESULT: u8 = 0;
const SUCCEEDED: u8 = 1;
const FAILED: u8 = 2;

/// Whether a sync also waits for the mark of the WAL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SyncKind {
    Plain,
    Marked,
}

/// Delivers the result of a sync to one replica. A reopened replica gets a new `PendingSync`, so it never mistakes its predecessor's
/// sync for its own.
#[derive(Clone, Default)]
pub(crate) struct PendingSync(Arc<AtomicU8>);

impl PendingSync {
    pub(crate) fn end(&self, has_succeeded: bool) {
        self.0.store(if has_succeeded { SUCCEEDED } else { FAILED }, Ordering::Release);
    }

    /// Whether the sync has ended since the last call.
    ///
    /// # Errors
    /// It has failed.
    #[inline]
    pub(crate) fn take_ended(&self) -> Result<bool, Error> {
        match self.0.swap(NO_RESULT, Ordering::Acquire) {
            FAILED => Err(not_synced()),
            result => Ok(result == SUCCEEDED),
        }
    }
}

pub(crate) fn not_synced() -> Error {
    Error::unavailable("the log could not be forced to disk")
}

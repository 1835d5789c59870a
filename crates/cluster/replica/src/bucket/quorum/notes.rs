//! Notes that a write leaves under the lock of its partition, for a worker that runs later.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::limits;
use tokio::sync::Notify;

/// Once this many bytes wait for one worker, further notes are dropped. The last one may exceed it, so any cell fits.
const BYTES_MAX: usize = limits::FRAME_BYTES_MAX;
/// The memory of a note besides its bytes.
const NOTE_BYTES: usize = 64;

/// Names of records, each with some bytes.
#[derive(Default)]
pub struct Notes {
    waiting: Mutex<Taken>,
    wake: Notify,
    /// Whether the worker has nowhere to deliver further writes.
    is_closed: AtomicBool,
}

/// The notes since the last look.
#[derive(Debug, Default)]
pub struct Taken {
    /// Names and bytes, in the order of their writes.
    pub notes: Vec<(Bytes, Bytes)>,
    /// The number of further ones, which had no room.
    pub dropped: u64,
    bytes: usize,
}

impl Notes {
    pub(crate) fn set_closed(&self, is_closed: bool) {
        self.is_closed.store(is_closed, Ordering::Relaxed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, name: &[u8], bytes: &[u8]) {
        let (mut waiting, size) = (self.waiting.lock(), name.len() + bytes.len() + NOTE_BYTES);
        if waiting.bytes == 0 {
            self.wake.notify_one();
        }
        if waiting.bytes >= BYTES_MAX {
            waiting.dropped += 1;
        } else {
            waiting.bytes += size;
            waiting.notes.push((Bytes::copy_from_slice(name), Bytes::copy_from_slice(bytes)));
        }
    }

    /// Counts a note that could not be made.
    pub(super) fn count_dropped(&self) {
        self.waiting.lock().dropped += 1;
    }

    /// Takes all notes.
    pub fn take(&self) -> Taken {
        std::mem::take(&mut self.waiting.lock())
    }

    /// Returns when there may be new notes.
    pub async fn wait(&self) {
        self.wake.notified().await;
    }
}

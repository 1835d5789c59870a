//! The thread that moves full tables to the store, and compacts the store when writes pause.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::records::Records;
use crate::Error;

/// The time between two snapshots of the store, which merges tables in a thread of its own.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(1);
/// The time without a write after which the store may be compacted.
const PAUSE: Duration = Duration::from_secs(10);

/// The thread. It ends when this is dropped.
pub(super) struct Flusher {
    thread: Option<JoinHandle<()>>,
    is_over: Arc<AtomicBool>,
}

impl Flusher {
    /// Starts the thread.
    pub(super) fn start(records: Arc<Records>) -> Result<Self, Error> {
        let is_over = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&is_over);
        let thread = thread::Builder::new().name("flusher".to_owned()).spawn(move || run(&records, &seen));
        let thread = thread.map_err(|error| Error::Stopped(format!("no thread can be started: {error}")))?;
        Ok(Self { thread: Some(thread), is_over })
    }

    /// Makes the thread look for a full table.
    pub(super) fn wake(&self) {
        self.thread.iter().for_each(|thread| thread.thread().unpark());
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.wake();
        // The thread catches its panics.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn run(records: &Records, is_over: &AtomicBool) {
    let contain = |work: &dyn Fn() -> Result<(), Error>| {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(panicked()))
    };
    let flush = || contain(&|| records.flush(is_over));
    let (mut changed, mut since) = (0, Instant::now());
    while !is_over.load(Ordering::Relaxed) {
        let now_changed = records.changed.load(Ordering::Relaxed);
        if now_changed != changed {
            (changed, since) = (now_changed, Instant::now());
        } else if since.elapsed() >= PAUSE {
            // The engine keeps a failure, and reports it to the next writer.
            let _ = records.health.merge(|| contain(&|| records.compact(is_over)));
        }
        // The tables stay as they are after a failure. The records are opened again once its cause is over.
        if !records.is_full() || records.health.merge(flush).is_err() {
            thread::park_timeout(SNAPSHOT_INTERVAL);
            let released = contain(&|| {
                records.release_merged();
                Ok(())
            });
            if let Err(error) = released {
                records.health.stop(&error);
            }
        }
    }
}

fn panicked() -> Error {
    Error::Stopped("bug in Slipring: the thread that fills the store panicked".to_owned())
}

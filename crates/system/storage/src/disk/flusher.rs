//! The thread that runs flushes, compactions and purges.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::records::Records;
use super::scheduler::Scheduler;
use crate::Error;

/// Without work, the thread sleeps this long unless it is woken.
const IDLE_SLEEP: Duration = Duration::from_secs(1);
/// After a start, only a full memtable wakes it for this long. An interrupted compaction would compete with the start.
const FIRST_SLEEP: Duration = Duration::from_secs(5);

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

    /// Makes the thread look for a full memtable.
    pub(super) fn wake(&self) {
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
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
    let mut scheduler = Scheduler::new(Instant::now());
    if records.health.space.has_room(0) && !records.tree.is_full() {
        thread::park_timeout(FIRST_SLEEP);
    }
    while !is_over.load(Ordering::Relaxed) {
        // The engine keeps a failure, and reports it to the next writer. The tables stay as they are then, and the records are
        // opened again once its cause is over.
        if records.health.merge(|| contain(|| scheduler.step(records, Instant::now(), is_over))) != Ok(true) {
            thread::park_timeout(IDLE_SLEEP);
            // A disk that has stopped the engine may need the space of obsolete tables.
            records.tree.writer().release_retired();
        }
    }
}

fn contain<R>(work: impl FnOnce() -> Result<R, Error>) -> Result<R, Error> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(panicked()))
}

fn panicked() -> Error {
    Error::Stopped("bug in Slipring: the thread that fills the store panicked".to_owned())
}

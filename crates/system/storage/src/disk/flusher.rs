//! The thread that moves full tables to the store, and merges the tables of the store.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::records::Records;
use super::upkeep::Upkeep;
use crate::Error;

/// The rest of the thread while it has no work.
const REST: Duration = Duration::from_secs(1);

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
    let mut upkeep = Upkeep::new(Instant::now());
    while !is_over.load(Ordering::Relaxed) {
        // The engine keeps a failure, and reports it to the next writer. The tables stay as they are then, and the records are
        // opened again once its cause is over.
        if records.health.merge(|| contain(|| upkeep.step(records, Instant::now(), is_over))) != Ok(true) {
            thread::park_timeout(REST);
            let released = contain(|| {
                records.release_merged();
                Ok(())
            });
            if let Err(error) = released {
                records.health.stop(&error);
            }
        }
    }
}

fn contain<R>(work: impl FnOnce() -> Result<R, Error>) -> Result<R, Error> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(panicked()))
}

fn panicked() -> Error {
    Error::Stopped("bug in Slipring: the thread that fills the store panicked".to_owned())
}

//! Decides whether a worker waits for the disk itself. That saves two switches between threads, which cost as much as a fast sync.
//!
//! Invariant: a worker waits only in a runtime that replaces a stuck worker, and only while such waits have been short.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::block_in_place::keep_tasks;

/// The longest average wait for which the other tasks of a worker are held up, in microseconds.
const BRIEF_MICROS: u64 = 500;
/// The average covers about this many waits.
const WAITS_AVERAGED: u64 = 16;

static HAS_SPARE_WORKER: AtomicBool = AtomicBool::new(false);

/// Notes that another thread of this process takes the tasks of a worker that is stuck.
pub fn note_spare_worker() {
    HAS_SPARE_WORKER.store(true, Ordering::Relaxed);
}

/// The recent durations of one kind of wait. One thread at a time waits.
#[derive(Debug)]
pub struct WaitTimes {
    average_micros: AtomicU64,
}

impl Default for WaitTimes {
    /// A disk must first prove that it is fast.
    fn default() -> Self {
        Self { average_micros: AtomicU64::new(2 * BRIEF_MICROS) }
    }
}

impl WaitTimes {
    /// Runs a wait on this worker. Returns `None` without running it if it needs a thread of its own.
    pub fn run_if_brief<R>(&self, wait: impl FnOnce() -> R) -> Option<R> {
        let may_wait = self.is_brief() && HAS_SPARE_WORKER.load(Ordering::Relaxed);
        may_wait.then(|| keep_tasks(|| self.measure(wait)))
    }

    /// Runs a wait, and notes its duration.
    pub fn measure<R>(&self, wait: impl FnOnce() -> R) -> R {
        let began = Instant::now();
        let result = wait();
        self.note(began.elapsed());
        result
    }

    fn is_brief(&self) -> bool {
        self.average_micros.load(Ordering::Relaxed) < BRIEF_MICROS
    }

    fn note(&self, took: Duration) {
        let earlier = self.average_micros.load(Ordering::Relaxed) * (WAITS_AVERAGED - 1);
        self.average_micros.store((earlier + took.as_micros() as u64) / WAITS_AVERAGED, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_wait_outweighs_many_short_ones() {
        let times = WaitTimes::default();
        let is_brief_after = |count: u32, micros: u64| {
            for _ in 0..count {
                times.note(Duration::from_micros(micros));
            }
            times.is_brief()
        };
        assert!(!is_brief_after(1, 150));
        assert!(is_brief_after(50, 150));
        assert!(is_brief_after(1, 2_000));
        assert!(!is_brief_after(1, 50_000));
        assert!(!is_brief_after(20, 150));
        assert!(is_brief_after(50, 150));
        assert_eq!(times.run_if_brief(|| ()), None, "this process has no spare worker");
    }
}

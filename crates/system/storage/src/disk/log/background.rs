//! The two threads that keep work away from a commit: one moves the mark, the other prepares segments.
//!
//! They are two, so that a large segment never delays the mark. Both stop waking soon after the last write.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::Log;
use crate::Error;

/// The mark follows a sync after this time. That leaves the disk as much again, within the promised 100 ms.
const MARK_DELAY: Duration = Duration::from_millis(50);
/// After this time without a batch, the space that was written ahead is given back.
const PAUSE: Duration = Duration::from_secs(5);
/// A bucket is idle after a whole period without a Raft entry. Its next entry costs a second sync, so this limits their rate.
const BUSY_PERIOD: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Tells a thread that it has work.
#[derive(Default)]
pub(super) struct Signal {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    #[default]
    Idle,
    Raised,
    Closed,
}

impl Signal {
    /// Wakes the thread, unless it knows of work already.
    pub(super) fn raise(&self) {
        self.advance(State::Raised);
    }

    fn advance(&self, new: State) {
        let mut state = self.state.lock();
        if *state < new {
            *state = new;
            self.changed.notify_one();
        }
    }

    /// Waits for `least` or a later state. Returns the state, also after the timeout.
    fn wait_for(&self, least: State, timeout: Duration) -> State {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| *state < least, timeout);
        *state
    }

    fn lower(&self) {
        let mut state = self.state.lock();
        if *state == State::Raised {
            *state = State::Idle;
        }
    }
}

/// The threads. They end when this is dropped.
pub(in crate::disk) struct Background {
    log: Arc<Log>,
    threads: Vec<JoinHandle<()>>,
}

impl Background {
    pub(in crate::disk) fn start(log: Arc<Log>) -> Result<Self, Error> {
        let mut background = Self { log, threads: Vec::new() };
        background.spawn("wal-mark", follow_syncs)?;
        background.spawn("wal-segments", supply_segments)?;
        Ok(background)
    }

    fn spawn(&mut self, name: &str, run: fn(&Log)) -> Result<(), Error> {
        let log = Arc::clone(&self.log);
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || run(&log));
        self.threads
            .push(thread.map_err(|error| Error::Stopped(format!("no thread can be started: {error}")))?);
        Ok(())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.log.mark_due.advance(State::Closed);
        self.log.supply_due.advance(State::Closed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn follow_syncs(log: &Log) {
    let mut period_start = Instant::now();
    loop {
        let timeout = if log.has_busy_buckets() { BUSY_PERIOD } else { Duration::MAX };
        match log.mark_due.wait_for(State::Raised, timeout) {
            State::Closed => return,
            State::Idle => {}
            State::Raised => {
                log.mark_due.wait_for(State::Closed, MARK_DELAY);
                log.mark_due.lower();
                // The engine keeps a failure, and reports it to the next writer.
                let _ = log.move_mark();
            }
        }
        if period_start.elapsed() >= BUSY_PERIOD {
            let _ = log.forget_idle_buckets();
            period_start = Instant::now();
        }
    }
}

fn supply_segments(log: &Log) {
    let mut timeout = Duration::MAX;
    loop {
        let batches = log.batches();
        let done = match log.supply_due.wait_for(State::Raised, timeout) {
            State::Closed => return,
            State::Idle if log.batches() == batches || !log.has_room() => {
                timeout = Duration::MAX;
                log.shrink()
            }
            State::Idle => Ok(()),
            State::Raised => {
                timeout = PAUSE;
                log.supply_due.lower();
                log.prepare_if_due()
            }
        };
        if let Err(error) = done {
            // Writers extend their segment meanwhile. If the disk has failed, they notice by themselves.
            tracing::debug!(%error, "cannot prepare or remove a segment of the WAL");
            log.supply_due.wait_for(State::Closed, RETRY_DELAY);
        }
    }
}

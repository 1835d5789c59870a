//! Shared batches: the requests of connections that are ready at the same time.
//!
//! Without pipelines, the turn of a connection has one request. So the connection leaves its batches here. The next connection
//! takes them, adds its own requests, and puts them back. The first one lets the other ready tasks of its thread run, and then
//! starts the batches. It waits for no timer and for no socket.
//!
//! Reads and writes have separate turns, so no read waits for the writes of other connections.
//!
//! Invariant: batches are either here or in the turn of one connection. The timer of requests also takes the batches here,
//! because their first connection may have ended.

use parking_lot::Mutex;
use slipring_tasks::Company;

use super::forming::Forming;
use super::prefetch::SharedPrefetch;

/// Threads beyond this number share the turns of others.
const THREADS: usize = 16;

/// The turns of all threads.
#[derive(Default)]
pub(crate) struct SharedBatches([OfThread; THREADS]);

#[derive(Default)]
struct OfThread {
    queues: [SharedBatch; 2],
    prefetch: SharedPrefetch,
}

/// Batches of several connections.
#[derive(Default)]
#[repr(align(64))]
pub(crate) struct SharedBatch(Mutex<State>);

#[derive(Default)]
struct State {
    batches: Forming,
    /// Whether a connection will start the batches.
    has_leader: bool,
    /// Whether a second connection has come since the first one.
    has_company: bool,
    company: Company,
}

/// The duty of a connection after it has offered its batches.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    /// It must start its batches at once.
    StartOwn,
    /// It must let other tasks run, and then start the shared batch.
    Lead,
    /// Another connection starts its batches.
    Wait,
}

impl SharedBatches {
    /// The turns of this thread: that of reads, and that of writes.
    pub(crate) fn here(&self) -> &[SharedBatch; 2] {
        &self.of_this_thread().queues
    }

    /// The prefetch of this thread.
    pub(crate) fn prefetch(&self) -> &SharedPrefetch {
        &self.of_this_thread().prefetch
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &SharedBatch> {
        self.0.iter().flat_map(|thread| &thread.queues)
    }

    fn of_this_thread(&self) -> &OfThread {
        let thread = tokio::runtime::worker_index().unwrap_or(0) % THREADS;
        self.0.get(thread).expect("an index modulo the length is in range")
    }
}

impl SharedBatch {
    /// Decides whether to share the next turn. A connection without company does so only rarely.
    pub(crate) fn try_next(&self) -> bool {
        self.0.lock().company.try_next()
    }

    /// Gives the waiting batches to a connection that has none.
    pub(crate) fn lend(&self, own: &mut Forming) {
        let mut state = self.0.lock();
        if state.batches.len() > 0 {
            state.has_company = true;
            std::mem::swap(&mut state.batches, own);
        }
    }

    /// Takes the batches of a connection, unless the connection should start them at once.
    pub(crate) fn offer(&self, own: &mut Forming) -> Duty {
        let mut state = self.0.lock();
        if state.batches.len() > 0 || !state.has_leader && !state.company.try_next() {
            return Duty::StartOwn;
        }
        std::mem::swap(&mut state.batches, own);
        if std::mem::replace(&mut state.has_leader, true) { Duty::Wait } else { Duty::Lead }
    }

    /// Takes the batches of a connection that ends.
    pub(crate) fn keep(&self, own: &mut Forming) {
        self.0.lock().batches.append(own);
    }

    /// Ends the turn. The caller has no batches. It gets those that wait, and must start them.
    pub(crate) fn end(&self, own: &mut Forming) {
        let mut state = self.0.lock();
        let has_company = std::mem::take(&mut state.has_company);
        if std::mem::take(&mut state.has_leader) {
            state.company.note(has_company);
        }
        if state.batches.len() > 0 {
            std::mem::swap(&mut state.batches, own);
        }
    }
}

//! Shared turns: the requests of connections that are ready at the same time.
//!
//! Without pipelines, the turn of a connection has one request. So the connection leaves it here. The first such connection
//! lets the other ready tasks of its thread run, and then starts the requests of all. It waits for no timer and for no socket.
//!
//! Reads and writes have separate turns, and a turn has one bucket. So no read waits for the writes of other connections.
//!
//! Invariant: each request is taken exactly once. The timer of requests also takes waiting turns, because their first
//! connection may have ended.

use parking_lot::Mutex;
use slipring_model::limits;
use slipring_service::Access;
use slipring_tasks::Company;

use crate::in_flight::Work;

/// Threads beyond this number share the turns of others.
const THREADS: usize = 16;

/// One turn for the reads and one for the writes of each thread.
#[derive(Default)]
pub(crate) struct SharedTurns([[SharedTurn; 2]; THREADS]);

/// Requests of several connections, with the same access and bucket.
#[derive(Default)]
#[repr(align(64))]
pub(crate) struct SharedTurn(Mutex<State>);

#[derive(Default)]
struct State {
    works: Vec<Work>,
    /// Whether a second connection has joined.
    has_company: bool,
    company: Company,
}

/// The duty of a connection after it has offered its requests.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    /// It must start its own list at once.
    StartOwn,
    /// It must let other tasks run, and then start the shared turn.
    Lead,
    /// Another connection starts its requests.
    Wait,
}

impl SharedTurns {
    /// The turn of this thread for an access.
    pub(crate) fn of(&self, access: Access) -> &SharedTurn {
        let thread = tokio::runtime::worker_index().unwrap_or(0) % THREADS;
        let [reads, writes] = self.0.get(thread).expect("an index modulo the length is in range");
        if access == Access::Read { reads } else { writes }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &SharedTurn> {
        self.0.iter().flatten()
    }
}

impl SharedTurn {
    /// Decides whether to share the next turn. A connection without company does so only rarely.
    pub(crate) fn try_next(&self) -> bool {
        self.0.lock().company.try_next()
    }

    /// Takes the requests of a connection if they fit. If the shared turn is too full, the connection gets all requests instead.
    pub(crate) fn offer(&self, own: &mut Vec<Work>) -> Duty {
        let mut state = self.0.lock();
        let fits = state.works.first().zip(own.first()).is_none_or(|(first, work)| first.can_precede(work));
        if !fits || !state.company.try_next() {
            return Duty::StartOwn;
        }
        state.has_company = !state.works.is_empty();
        if !state.has_company {
            state.works.append(own);
            return Duty::Lead;
        }
        if state.works.len() + own.len() <= limits::TURN_REQUESTS_MAX {
            state.works.append(own);
            return Duty::Wait;
        }
        // The caller starts the earlier requests now, and the first connection starts those of the caller.
        std::mem::swap(&mut state.works, own);
        Duty::StartOwn
    }

    /// Takes all requests. The caller must start them.
    pub(crate) fn take(&self) -> Vec<Work> {
        let mut state = self.0.lock();
        if state.works.is_empty() {
            return Vec::new();
        }
        let has_company = state.has_company;
        state.company.note(has_company);
        let next = Vec::with_capacity(state.works.len());
        std::mem::replace(&mut state.works, next)
    }
}

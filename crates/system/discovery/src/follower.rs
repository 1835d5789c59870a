//! A source with the task that follows it while its addresses are in use.
//!
//! The task starts with the first request and ends after a time without requests. If the source fails, the
//! task retries with growing pauses. The last known addresses stay available during the failure. An outdated
//! address costs only one failed dial, but a forgotten one may be the only way in.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::backoff::SourceBackoff;
use crate::incident::SourceIncident;
use crate::source::{Found, Source};

/// How long requests wait for the first answer or failure, measured from the first request. Longer than a
/// failed HTTP request takes, so that a caller with several sources does not get only the fastest one.
const FIRST_ANSWER: Duration = Duration::from_secs(4);
/// How long a source is followed without requests.
const IDLE: Duration = Duration::from_secs(120);

/// A source that is followed while its addresses are in use.
pub(crate) struct Follower {
    shared: Arc<Shared>,
}

struct Shared {
    name: String,
    source: Arc<dyn Source>,
    found: Found,
    state: Mutex<State>,
}

struct State {
    /// The start of the task.
    begun: Instant,
    /// The time of the last request.
    asked: Instant,
    task: Option<JoinHandle<()>>,
}

impl Follower {
    /// A source with `name` for logs. Contacts nothing yet.
    pub(crate) fn new(name: &str, source: Arc<dyn Source>) -> Self {
        let now = Instant::now();
        let state = Mutex::new(State { begun: now, asked: now, task: None });
        Self { shared: Arc::new(Shared { name: name.to_owned(), source, found: Found::new(name), state }) }
    }

    /// The source's last list. Waits a little if there has been neither an answer nor a failure.
    pub(crate) async fn candidates(&self) -> Vec<String> {
        let patience = self.wake() + FIRST_ANSWER;
        let mut list = self.shared.found.watch();
        let heard = tokio::time::timeout_at(patience, list.wait_for(Option::is_some)).await;
        heard.ok().and_then(Result::ok).and_then(|list| list.clone()).unwrap_or_default()
    }

    /// Starts the task if it does not run. Returns the time of its start.
    fn wake(&self) -> Instant {
        let mut state = self.shared.state.lock();
        state.asked = Instant::now();
        if state.task.as_ref().is_none_or(JoinHandle::is_finished) {
            state.begun = state.asked;
            state.task = Some(tokio::spawn(run(Arc::clone(&self.shared))));
        }
        state.begun
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        if let Some(task) = self.shared.state.lock().task.take() {
            task.abort();
        }
    }
}

async fn run(shared: Arc<Shared>) {
    tokio::select! {
        () = follow(&shared) => {}
        () = idle(&shared) => {}
    }
}

async fn follow(shared: &Shared) {
    let mut backoff = SourceBackoff::default();
    loop {
        let mut heard = shared.found.watch();
        heard.mark_unchanged();
        let began = Instant::now();
        let failure = shared.source.follow(&shared.found).await;
        // The sender is in `shared`, so it still exists.
        if heard.has_changed().unwrap_or(false) {
            backoff.went_well(began.elapsed());
        }
        shared.found.fail();
        let delay = backoff.next(failure.retry_after);
        // The pauses limit the rate of these lines.
        SourceIncident::Failed.count();
        tracing::warn!(source = shared.name, %failure, ?delay, "a source of addresses failed; trying it again later");
        tokio::time::sleep(delay).await;
    }
}

/// Returns after a long time without requests. The next request starts a new task.
async fn idle(shared: &Shared) {
    loop {
        let until = {
            let mut state = shared.state.lock();
            let until = state.asked + IDLE;
            if until <= Instant::now() {
                shared.found.forget();
                state.task = None;
                return;
            }
            until
        };
        tokio::time::sleep_until(until).await;
    }
}

#[cfg(test)]
mod tests;

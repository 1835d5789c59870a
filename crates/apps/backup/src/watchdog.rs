//! Runs work on a thread, and gives it up if it makes no progress.
//!
//! No program can end a call that hangs in a file system. So the thread stays, and ends at its next beat if the call ever returns.
//!
//! Invariant: at most one piece of work hangs for each target, and `HUNG_MAX` in all.

use std::collections::BTreeMap;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use crate::error::Error;

const HUNG_MAX: usize = 8;

/// The threads that were given up, by their targets.
pub(crate) struct Watchdog {
    /// The kind of its work, for messages and for the names of threads.
    work: &'static str,
    hung: BTreeMap<String, JoinHandle<()>>,
}

/// The sign of life of some work.
#[derive(Clone)]
pub(crate) struct Pulse(watch::Sender<()>);

impl Watchdog {
    pub(crate) fn of(work: &'static str) -> Self {
        Self { work, hung: BTreeMap::new() }
    }

    /// Runs work on a target. It fails if its pulse does not beat for the time `limit`.
    pub(crate) async fn run<T: Send + 'static>(
        &mut self,
        target: &str,
        limit: Duration,
        work: impl FnOnce(Pulse) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let kind = self.work;
        self.hung.retain(|_, thread| !thread.is_finished());
        if self.hung.contains_key(target) || self.hung.len() >= HUNG_MAX {
            return Err(Error::Target(format!(
                "an earlier {kind} still hangs; check the volumes of {target} and of the key file, or restart the node"
            )));
        }
        let ((pulse, mut beats), (done, outcome)) = (watch::channel(()), oneshot::channel());
        // The runtime would wait for a blocking task of its own, so a hung target would keep the node from stopping.
        let thread = std::thread::Builder::new()
            .name(kind.to_owned())
            .spawn(move || drop(done.send(work(Pulse(pulse)))))
            .map_err(|error| Error::Refused(format!("cannot start a thread: {error}")))?;
        while let Ok(beat) = tokio::time::timeout(limit, beats.changed()).await {
            // The work has dropped its pulse, so it has ended.
            if beat.is_err() {
                return outcome
                    .await
                    .unwrap_or_else(|_| Err(Error::Refused(format!("the {kind} has panicked"))));
            }
        }
        self.hung.insert(target.to_owned(), thread);
        Err(Error::Target(format!(
            "the {kind} has made no progress for {limit:?}; check the volumes of {target} and of the key file"
        )))
    }
}

impl Pulse {
    /// Notes progress. Fails if the work was given up.
    pub(crate) fn beat(&self) -> Result<(), Error> {
        self.0.send(()).map_err(|_| Error::Refused("the backup was given up".to_owned()))
    }
}

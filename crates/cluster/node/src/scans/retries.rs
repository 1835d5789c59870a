//! The backoff with which a scan or a query outlasts an election or a move.

use std::time::Duration;

use slipring_model::{Error, ErrorKind, Moment};
use slipring_requests::CallOptions;

use crate::events::is_stopping;
use crate::node::Node;

/// The time for which failures are retried, unless the options have a deadline.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The failures of one step.
pub(super) struct Retries {
    patience: Duration,
    first_failure: Option<Moment>,
}

impl Retries {
    pub(super) fn new(options: &CallOptions) -> Self {
        Self { patience: options.deadline.unwrap_or(PATIENCE), first_failure: None }
    }

    /// Waits before the next attempt, or returns the error if there should be none.
    pub(super) async fn pause(&mut self, node: &Node, error: Error) -> Result<(), Error> {
        let now = node.running.local.now();
        let failing_for = now.since(*self.first_failure.get_or_insert(now));
        // A read has no effect, so it may run again whatever its outcome was.
        let may_pass =
            matches!(error.kind, ErrorKind::Unavailable | ErrorKind::Overloaded | ErrorKind::OutcomeUnknown);
        if !may_pass || failing_for >= self.patience || is_stopping(node) {
            return Err(error);
        }
        tokio::time::sleep(failing_for.clamp(PAUSE_MIN, PAUSE_MAX)).await;
        Ok(())
    }
}

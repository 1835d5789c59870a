//! A client that waits in a blocking command.
//!
//! The connection reads on, so it sees a client that has gone before it takes data for it. A wake-up only makes the command run again.
//!
//! Invariant: the wait ends only between two attempts. So no client hears "timed out" while a pop of it may succeed.

use std::time::Duration;

use slipring_model::{ErrorKind, planted};
use slipring_node::Internals;
use tokio::io::AsyncRead;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use crate::executor::RETRY_INTERVAL;
use crate::executor::replies::Response;
use crate::input::Input;
use crate::session::{Blocked, Session, login};
use crate::spec::keys;

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// The wait of one command.
pub(crate) struct Wait {
    blocked: Box<Blocked>,
    deadline: Option<Instant>,
    retry_at: Instant,
    unblocked: oneshot::Receiver<bool>,
}

impl Wait {
    pub(crate) fn begin(session: &Session, blocked: Box<Blocked>) -> Self {
        let ((sender, unblocked), now) = (oneshot::channel(), Instant::now());
        *session.registration.client.activity.blocked.lock() = Some(sender);
        session.show(blocked.spec);
        let deadline =
            now.checked_add(Duration::from_millis(blocked.timeout_ms)).filter(|_| blocked.timeout_ms > 0);
        Self { blocked, deadline, retry_at: now + RETRY_INTERVAL, unblocked }
    }

    /// Waits for the next event, and handles it. Returns `false` once the wait is over.
    pub(crate) async fn step(
        &mut self,
        session: &mut Session,
        input: &mut Input,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> std::io::Result<bool> {
        let reads = input.can_read_ahead(session);
        let goes_on = tokio::select! {
            biased;
            is_open = input.read_or_stop(stream, reads) => {
                session.is_closing |= !is_open?;
                !session.is_closing
            }
            Ok(is_error) = &mut self.unblocked => self.end(session, is_error.then_some(UNBLOCKED)),
            line = session.pushes.next() => {
                session.push_line(&line);
                !session.is_closing
            }
            () = sleep_until(self.deadline.map_or(self.retry_at, |deadline| deadline.min(self.retry_at))) => {
                let is_over = self.is_over();
                self.retry_at = Instant::now() + RETRY_INTERVAL;
                // A wake-up can be lost, so the command also runs once more before it times out.
                // Planted bug: a blocked client waits for its wake-up, even if an election has swallowed it.
                let found_nothing = planted("NeverAskAgain") || self.try_again(session).await;
                if found_nothing && is_over { self.end(session, None) } else { found_nothing }
            }
            () = self.blocked.wake_up.next() => self.try_again(session).await,
        };
        if !goes_on {
            session.registration.client.activity.blocked.lock().take();
        }
        Ok(goes_on)
    }

    fn is_over(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= Instant::now())
    }

    /// Ends the wait with an error, or as a timeout does.
    fn end(&mut self, session: &mut Session, error: Option<&str>) -> bool {
        let mut response = std::mem::take(&mut self.blocked.nothing);
        error.inspect(|error| response.reply = format!("-{error}\r\n").into());
        session.end_block(&self.blocked, Ok(response));
        false
    }

    /// Returns whether the command has found nothing.
    async fn try_again(&mut self, session: &mut Session) -> bool {
        self.retry_at = Instant::now() + RETRY_INTERVAL;
        let before = session.bucket;
        session.follow_database();
        if session.bucket != before
            && let Err(error) = session.check_bucket(self.blocked.spec)
        {
            return self.end(session, Some(&error));
        }
        if let Some(denial) = login::denial(session, self.blocked.spec, &self.blocked.command) {
            return self.end(session, Some(&denial));
        }
        if session.server.pause.holds(self.blocked.spec) {
            return true;
        }
        let is_last = self.is_over();
        let result = session.try_again(&self.blocked).await;
        let has_leader = || {
            let first_key = keys(self.blocked.spec, &self.blocked.command).next();
            first_key.is_some_and(|key| Internals::of(&session.node).has_shard_leader(session.bucket, key))
        };
        // A long script or a pause of the node has used up the time of this attempt, but not that of the wait.
        // A rejected last attempt has taken nothing, so the client gets its usual timeout.
        let is_interrupted = result.as_ref().is_err_and(|error| error.kind == ErrorKind::Unavailable)
            && (is_last
                || has_leader()
                || Internals::of(&session.node).is_waking()
                || session.staleness.has_new_pause(&session.node));
        if is_interrupted || result.as_ref().is_ok_and(Response::is_blocked) {
            return true;
        }
        session.end_block(&self.blocked, result);
        false
    }
}

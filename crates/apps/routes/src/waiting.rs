//! Waiting for a lock or a message. Waiters are not in the log: each one repeats an ordinary request.
//!
//! The clients of a node that wait on one key form a line. Only the first one asks: after each change of the key, at the time
//! that the last answer named, and once a second. So a lost notice costs only time. A client that disconnects drops its future,
//! and with it its place.
//!
//! Invariant: neither the end of the wait nor a stop of the node interrupts an attempt, which may have leased something.

#[cfg(feature = "http")]
mod deadline;
mod line;

use std::future::{Future, pending};
use std::time::Duration;

use slipring_model::{Error, ErrorKind};
use slipring_node::accounts::{KeyUse, Right, check, current_caller};
use slipring_node::{Internals, Watch, Watched};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::target::Target;
#[cfg(feature = "http")]
pub(crate) use deadline::before;
pub(crate) use line::Awaited;
use line::Place;

/// The longest time that one request waits for a lock or a message.
pub const WAIT_MAX: Duration = Duration::from_secs(300);
/// The longest time between two attempts.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time between two attempts while the shard has no leader, or no watch works.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The outcome of one attempt.
pub(crate) enum Attempt<T> {
    /// The wait is over.
    Done(T),
    /// The answer if no time is left, and the time after which an attempt may succeed without a change of the key.
    Later(T, Option<Duration>),
}

/// Repeats `attempt` until it is done or `wait` has passed. Makes at least one attempt.
pub(crate) async fn until_done<T, F>(
    (target, awaited): (&Target, Awaited),
    wait: Duration,
    attempt: impl Fn() -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<Attempt<T>, Error>>,
{
    if wait > WAIT_MAX {
        let message = format!("a request waits at most {} s; repeat it to wait longer", WAIT_MAX.as_secs());
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    let (end, name) = (Instant::now() + wait, (target.node.id(), target.bucket, target.key.clone(), awaited));
    // A holder that returns at once must not pass the line. Receivers may, or a busy queue would serve one at a time.
    if awaited == Awaited::Lock && !wait.is_zero() && line::exists(&name) {
        check(Right::Write, Some(target.bucket), &[(&target.key, KeyUse::BOTH)], &[])?;
    } else if let Attempt::Done(result) = judge(attempt().await, end) {
        return result;
    }
    let place = Place::take(name);
    // If the time ends in the line, the client still gets one attempt, so that its answer is current.
    let _turn = pause(target, end, place.first()).await?;
    // Dead letters are rare, and a busy queue would wake their waiter with each change.
    let (mut watch, follows_changes) = (None, awaited != Awaited::DeadLetter);
    loop {
        // The watch begins before the attempt, so it reports every change that the attempt has not seen.
        if follows_changes && watch.is_none() && Instant::now() < end {
            let begin = target.node.watch(target.bucket, Watched::key(target.key.clone()));
            watch = pause(target, end, timeout(INTERVAL, begin)).await?.and_then(|begun| begun.ok()?.ok());
        }
        check_login(target)?;
        match judge(attempt().await, end) {
            Attempt::Done(result) => return result,
            Attempt::Later(_, time) => {
                let next = Instant::now() + time.unwrap_or(INTERVAL).min(INTERVAL);
                let change =
                    async { if follows_changes { changed(&mut watch).await } else { pending().await } };
                pause(target, end.min(next), change).await?;
            }
        }
    }
}

/// Decides whether the outcome of an attempt is the answer.
fn judge<T>(outcome: Result<Attempt<T>, Error>, end: Instant) -> Attempt<Result<T, Error>> {
    let has_time = Instant::now() < end;
    match outcome {
        Ok(Attempt::Later(answer, time)) if has_time => Attempt::Later(Ok(answer), time),
        Ok(Attempt::Done(answer) | Attempt::Later(answer, _)) => Attempt::Done(Ok(answer)),
        // Nothing was done, and an election may end before the wait does.
        Err(error) if error.kind == ErrorKind::Unavailable && has_time => {
            Attempt::Later(Err(error), Some(RETRY_DELAY))
        }
        Err(error) => Attempt::Done(Err(error)),
    }
}

/// Waits for `event`. Returns `None` at `end`, and fails when the node stops.
async fn pause<E: Future>(target: &Target, end: Instant, event: E) -> Result<Option<E::Output>, Error> {
    let mut stopping = target.node.stopping();
    tokio::select! {
        biased;
        _ = stopping.wait_for(|is_stopping| *is_stopping) => {
            Err(Error::unavailable("the node stops; nothing was changed: wait on another node"))
        }
        output = timeout_at(end, event) => Ok(output.ok()),
    }
}

/// Waits for a change of the key. Drops a watch that has failed.
async fn changed(watch: &mut Option<Watch>) {
    while let Some(running) = watch {
        match running.next().await {
            Ok(changes) if changes.is_empty() => {}
            Ok(_) => return,
            Err(_) => *watch = None,
        }
    }
    sleep(RETRY_DELAY).await;
}

/// Checks that the caller still has the permissions with which its request has arrived.
fn check_login(target: &Target) -> Result<(), Error> {
    let Some(caller) = current_caller() else { return Ok(()) };
    match Internals::of(&target.node).accounts().renew(&caller, target.node.wall_ms()) {
        Some(renewed) if renewed.may_as(&caller) => Ok(()),
        _ => Err(Error::new(
            ErrorKind::Forbidden,
            "the permissions of the user have changed during the wait; nothing was changed: send the request again",
        )),
    }
}

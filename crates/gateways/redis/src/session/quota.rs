//! The limits of a connection and of its user.
//!
//! Only commands on keys and messages count for the rates. If the node refused `SELECT` or `MULTI`, the rest of a pipeline
//! would run in the wrong bucket, or outside its transaction.

use slipring_model::{Error, ErrorKind};
use slipring_node::Internals;

use super::{Memory, Session, login};
use crate::reply::error_text;
use crate::server::reports::Closing;
use crate::spec::Spec;
use crate::spec::flags::{MAY_WRITE, NO_AUTH, PUBLISHES, READONLY, WRITE};

/// A pipeline with so few commands never waits behind other pipelines.
const UNQUEUED_MAX: usize = 2;
const NO_TURN: &str = "this node is too busy for this part of a pipeline; this command was not run: back off, and repeat only the refused commands";

/// Counts a command. Returns its error if the node, the connection or its user is at a limit.
#[inline(always)]
pub(super) fn refusal(session: &mut Session, spec: &Spec) -> Option<String> {
    if session.memory.has_limits || session.memory.refusals > 0 { count(session, spec) } else { None }
}

fn count(session: &mut Session, spec: &Spec) -> Option<String> {
    if session.memory.refusals > 0
        && spec.has(READONLY | WRITE | MAY_WRITE)
        && !session.transaction.is_running()
    {
        session.memory.refusals -= 1;
        return Some(error_text(&Error::new(ErrorKind::Overloaded, NO_TURN)));
    }
    if !session.memory.has_limits || spec.has(NO_AUTH) {
        return None;
    }
    take_seat(session).err().or_else(|| {
        // The commands of a transaction were counted when they were queued.
        let counts = spec.has(READONLY | WRITE | PUBLISHES) && !session.transaction.is_running();
        let Memory { rate, seat, .. } = counts.then_some(&session.memory)?;
        // The connection comes first, so that its refused commands leave the user's rate to other connections.
        let error = rate.as_ref().and_then(|rate| rate.count_request().err());
        error.or_else(|| seat.as_ref()?.count_request().err()).map(|error| error_text(&error))
    })
}

/// Whether a pipeline of the given number of commands must wait behind those of other connections.
#[inline]
pub(crate) fn must_queue(session: &mut Session, commands: usize) -> bool {
    // Commands within MULTI, and those before a login, make no requests.
    commands > UNQUEUED_MAX
        && session.pipeline.requests.is_queueing()
        && !session.transaction.is_open()
        && !login::is_missing(session)
}

/// Waits until the node has room for the given number of commands. If the wait is too long, the session refuses them. No reply may be
/// pending.
pub(crate) async fn queue(session: &mut Session, commands: usize) {
    if !session.pipeline.requests.queue(commands).await {
        session.memory.refusals = commands;
    }
    session.begin();
}

/// Ends the refusals of a pipeline, because the input has no further command.
pub(crate) fn end_refusals(session: &mut Session) {
    session.memory.refusals = 0;
}

/// Counts the connection and its memory for its present user. If the user has too many connections, this one closes.
pub(crate) fn take_seat(session: &mut Session) -> Result<(), String> {
    let (Some(quotas), Some(caller)) =
        (Internals::of(&session.node).quotas(), session.choices.login.caller())
    else {
        return Ok(());
    };
    if session.memory.seat.as_ref().is_some_and(|seat| seat.user() == caller.name()) {
        return Ok(());
    }
    let seat = quotas.seat(caller.name());
    let seat = seat.map_err(|error| {
        session.close(Closing::Quota, "");
        error_text(&error)
    })?;
    session.memory.held = seat.memory().held();
    session.memory.seat = Some(seat);
    session.recount();
    Ok(())
}

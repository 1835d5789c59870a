//! The limits of a connection and of its user.
//!
//! Only commands on keys and messages count for the rates. If the node refused `SELECT` or `MULTI`, the rest of a pipeline
//! would run in the wrong bucket, or outside its transaction.

use slipring_model::{Error, ErrorKind};

use super::{Memory, Session};
use crate::reply::error_text;
use crate::server::reports::Closing;
use crate::spec::Spec;
use crate::spec::flags::{NO_AUTH, PUBLISHES, READONLY, WRITE};

const NO_TURN: &str = "this node is too busy for this part of a pipeline; this command was not run: back off, and repeat only the refused commands";

/// Counts a command. Returns its error if the node, the connection or its user is at a limit.
pub(super) fn refusal(session: &mut Session, spec: &Spec) -> Option<String> {
    if session.memory.refusals > 0 && spec.has(READONLY | WRITE) && !session.transaction.is_running() {
        session.memory.refusals -= 1;
        return Some(error_text(&Error::new(ErrorKind::Overloaded, NO_TURN)));
    }
    if session.node.quotas().is_none() && session.memory.rate.is_none() || spec.has(NO_AUTH) {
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

/// Ends the refusals of a pipeline, because the input has no further command.
pub(crate) fn end_refusals(session: &mut Session) {
    session.memory.refusals = 0;
}

/// Counts the connection and its memory for its present user. If the user has too many connections, this one closes.
pub(crate) fn take_seat(session: &mut Session) -> Result<(), String> {
    let (Some(quotas), Some(caller)) = (session.node.quotas(), session.choices.login.caller()) else {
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

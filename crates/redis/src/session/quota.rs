//! The limits of a connection and of its user.
//!
//! Only commands on keys and messages count for the rates. If the node refused `SELECT` or `MULTI`, the rest of a pipeline
//! would run in the wrong bucket, or outside its transaction.

use super::{Memory, Session};
use crate::reply::error_text;
use crate::spec::Spec;
use crate::spec::flags::{NO_AUTH, PUBLISHES, READONLY, WRITE};

/// Counts a command. Returns its error if the connection or its user is at a limit.
pub(super) fn refusal(session: &mut Session, spec: &Spec) -> Option<String> {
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

/// Counts the connection and its memory for its present user. If the user has too many connections, this one closes.
pub(crate) fn take_seat(session: &mut Session) -> Result<(), String> {
    let (Some(quotas), Some(caller)) = (session.node.quotas(), session.choices.login.caller()) else {
        return Ok(());
    };
    if session.memory.seat.as_ref().is_some_and(|seat| seat.user() == caller.name()) {
        return Ok(());
    }
    let seat = quotas.seat(caller.name()).map_err(|error| {
        session.is_closing = true;
        error_text(&error)
    })?;
    session.memory.held = seat.memory().held();
    session.memory.seat = Some(seat);
    session.recount();
    Ok(())
}

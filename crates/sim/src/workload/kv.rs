//! Actions as requests to the key-value application, and its responses as outcomes.

use bytes::Bytes;
use slipring_kv::{Condition, Expiry, Found, Request, Response};
use slipring_model::{Error, ErrorKind};

use crate::history::{Action, Outcome};
use crate::journal::EPOCH_MS;

/// The request for an action; a replacement has `seen` this causal context.
pub(super) fn request(action: &Action, seen: Option<Bytes>) -> Request {
    let set = |value: &str, expiry, condition, seen| {
        let value = Bytes::copy_from_slice(value.as_bytes());
        Request::Set { value, expiry, condition, returns_previous: false, seen }
    };
    match action {
        Action::Set { value, expires_at } => {
            let expiry = expires_at.map_or(Expiry::Default, |at| Expiry::At(EPOCH_MS + at));
            set(value, expiry, Condition::Always, None)
        }
        Action::CompareAndSet { expected, value } => {
            let equals = |expected: &String| Condition::IfEquals(Bytes::copy_from_slice(expected.as_bytes()));
            let condition = expected.as_ref().map_or(Condition::IfAbsent, equals);
            set(value, Expiry::Default, condition, None)
        }
        Action::Replace { value: Some(value), .. } => set(value, Expiry::Default, Condition::Always, seen),
        Action::Replace { value: None, .. } | Action::Delete => Request::Delete { seen },
        Action::Get | Action::Total => Request::Get,
        Action::GetAll => Request::GetAll,
        Action::Add(delta) => Request::Add { delta: *delta },
    }
}

/// The outcome of an action.
pub(super) fn outcome(action: &Action, answer: Result<Response, Error>) -> Outcome {
    let plain = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let text = |found: Option<Found>| found.map(|found| plain(&found.value));
    match (action, answer) {
        (
            Action::Set { .. } | Action::CompareAndSet { .. } | Action::Replace { .. } | Action::Delete,
            Ok(Response::Written { done: true, .. }),
        )
        // If another client has replaced the values since, the deletion still deletes those that it had seen.
        | (Action::Replace { value: None, .. }, Ok(Response::Written { done: false, .. })) => Outcome::Written,
        (Action::CompareAndSet { .. }, Ok(Response::Written { done: false, .. })) => Outcome::Unequal,
        (Action::Delete, Ok(Response::Written { done: false, .. })) => Outcome::NothingThere,
        (Action::Add(_), Ok(Response::Integer(after))) => Outcome::Added(after),
        (Action::GetAll, Ok(Response::All { values, .. })) => {
            Outcome::FoundAll(values.iter().map(plain).collect())
        }
        (Action::Get, Ok(Response::Value(found))) => Outcome::Found(text(found)),
        (Action::Total, Ok(Response::Value(found))) => match text(found).map(|text| text.parse()) {
            None => Outcome::Counted(0),
            Some(Ok(total)) => Outcome::Counted(total),
            Some(Err(_)) => Outcome::Broken("a counter is no number".to_owned()),
        },
        (_, Ok(other)) => Outcome::Broken(format!("an answer of another kind: {other:?}")),
        (_, Err(Error { kind, message })) => match kind {
            ErrorKind::Unavailable | ErrorKind::Overloaded => Outcome::Refused(message.into_owned()),
            ErrorKind::OutcomeUnknown => Outcome::Unknown(message.into_owned()),
            _ => {
                Outcome::Broken(format!("{kind:?}: {message}"))
            }
        },
    }
}

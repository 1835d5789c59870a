//! The events of requests, under the names that Redis gives them.

use bytes::Bytes;
use slipring_service::{EventClass, KeyEvent};

use crate::bits::BitOperation;
use crate::key::{Key, Written};
use crate::request::{Expiry, Request, Response};

/// The events of a request on `key`. `own` has the values before it, and its changes.
pub fn events<'c>(
    key: &Bytes,
    request: &Request,
    response: &Response,
    own: &mut impl Key<'c>,
) -> Vec<KeyEvent> {
    let mut events = missing(key, request, own);
    let mut add = |class, name| events.push(KeyEvent { key: key.clone(), class, name });
    let before = own.value();
    match own.written() {
        _ if matches!(request, Request::CopyTo { .. }) => events.extend(copied(key, request, response)),
        Some(Written::Removal) => {
            before.iter().for_each(|_| add(EventClass::Generic, "del"));
        }
        Some(change) => {
            let after = if let Written::Value(value) = change { Some(value) } else { None };
            let before = before.as_ref();
            let is_same = || {
                matches!(change, Written::Same)
                    || before.zip(after).is_some_and(|(before, after)| before.bytes[..] == after[..])
                    || !has_set_bits(request, response)
            };
            let expired = before.is_some_and(|before| before.expires_at.is_some());
            let Some((class, name)) = name_of(request, is_same, expired) else { return events };
            // Redis deletes the old value before it restores another one.
            if before.is_none() || name == "restore" {
                add(EventClass::New, "new");
            }
            add(class, name);
            if name == "set" && sets_expiry(request) {
                add(EventClass::Generic, "expire");
            }
        }
        // An empty tail changes nothing, but Redis reports it.
        None if matches!((request, response), (Request::Append { .. }, Response::Integer(_))) => {
            add(EventClass::String, "append");
        }
        None => {}
    }
    events
}

/// Whether one of the operations on bits has changed its number. The others may have made the value longer.
fn has_set_bits(request: &Request, response: &Response) -> bool {
    let (Request::Bits { operations }, Response::Numbers { numbers, .. }) = (request, response) else {
        return false;
    };
    operations.iter().zip(numbers).any(|(operation, number)| !operation.is_read() && number.is_some())
}

/// The event of a request that has written the value of its key. `is_same` returns whether its bits are those of before.
fn name_of(
    request: &Request,
    is_same: impl Fn() -> bool,
    had_expiry: bool,
) -> Option<(EventClass, &'static str)> {
    Some(match request {
        Request::Set { .. } | Request::Put { .. } | Request::Replace { .. } | Request::Combine { .. } => {
            (EventClass::String, "set")
        }
        Request::Add { .. } => (EventClass::String, "incrby"),
        Request::AddFloat { .. } => (EventClass::String, "incrbyfloat"),
        Request::Append { .. } => (EventClass::String, "append"),
        Request::SetRange { .. } => (EventClass::String, "setrange"),
        Request::Bits { .. } if !is_same() => (EventClass::String, "setbit"),
        Request::Expire { .. } | Request::GetAndExpire { expiry: Expiry::At(_) } => {
            (EventClass::Generic, "expire")
        }
        Request::Persist => (EventClass::Generic, "persist"),
        Request::GetAndExpire { .. } if had_expiry => (EventClass::Generic, "persist"),
        Request::Restore { .. } => (EventClass::Generic, "restore"),
        _ => return None,
    })
}

fn sets_expiry(request: &Request) -> bool {
    match request {
        Request::Set { expiry, .. } | Request::Put { expiry, .. } | Request::Replace { expiry, .. } => {
            matches!(expiry, Expiry::At(_))
        }
        _ => false,
    }
}

/// The events of a value that was copied or moved to another key.
fn copied(key: &Bytes, request: &Request, response: &Response) -> Vec<KeyEvent> {
    let (Request::CopyTo { key: target, moves, .. }, Response::Written { done: true, .. }) =
        (request, response)
    else {
        return Vec::new();
    };
    let event = |key: &Bytes, class, name| KeyEvent { key: key.clone(), class, name };
    let begins = event(target, EventClass::New, "new");
    let generic = |key, name| event(key, EventClass::Generic, name);
    match moves {
        true => vec![begins, generic(key, "rename_from"), generic(target, "rename_to")],
        false => vec![begins, generic(target, "copy_to")],
    }
}

/// An event for each key without a value that the request has read.
fn missing<'c>(key: &Bytes, request: &Request, own: &mut impl Key<'c>) -> Vec<KeyEvent> {
    let (reads_own, others) = match request {
        Request::Get | Request::Take | Request::GetAndExpire { .. } => (true, &[][..]),
        Request::Set { returns_previous, .. } => (*returns_previous, &[][..]),
        Request::Bits { operations } => (operations.iter().all(BitOperation::is_read), &[][..]),
        Request::GetWith { keys } => (true, keys.as_slice()),
        // Redis reports a missing source of COPY, but not of RENAME.
        Request::CopyTo { moves, .. } => (!moves, &[][..]),
        Request::Combine { keys, .. } => (false, keys.as_slice()),
        _ => return Vec::new(),
    };
    let first = (reads_own && own.value().is_none()).then_some(key);
    let missing = first.into_iter().chain(others.iter().filter(|key| own.other(key).value().is_none()));
    missing.map(|key| KeyEvent { key: key.clone(), class: EventClass::Missing, name: "keymiss" }).collect()
}

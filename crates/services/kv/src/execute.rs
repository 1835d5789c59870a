//! Executes each request on its cell.

use std::borrow::Cow;

use bytes::Bytes;
use slipring_model::{VersionVector, limits};
use slipring_service::{Cell, Cells, Context};

use crate::bits::BitOperation;
use crate::bitwise::Bitwise;
use crate::decimal::{self, NoSum};
use crate::request::{Condition, ExpireIf, Expiry, Found, PAST, Precondition, Request, Response};
use crate::{payload, precondition};

pub(crate) fn execute(context: &Context, request: Request, cells: &mut Cells<'_>) -> Response {
    if cells.has_collection() && needs_string(&request, cells) {
        return Response::OTHER_KIND;
    }
    match request {
        Request::Get => Response::Value(found(cells)),
        Request::GetAll => all(context, cells),
        Request::Set { value, expiry, condition, returns_previous, seen, .. } => {
            let previous = if returns_previous { found(cells).map(|found| found.value) } else { None };
            if !holds(&condition, cells) {
                return Response::Written { done: false, previous };
            }
            if value.len() > limits::VALUE_BYTES_MAX {
                return Response::TooLarge;
            }
            let expires_at = expires_at(context, expiry, cells);
            match seen {
                None => cells.put(value, expires_at),
                Some(seen) => match having_seen(context, &seen, cells) {
                    Some(seen) => cells.put_having_seen(seen, value, expires_at),
                    None => return Response::Conflict,
                },
            }
            Response::Written { done: true, previous }
        }
        Request::Delete { seen, .. } => delete(context, seen, cells),
        Request::Take => {
            let taken = found(cells);
            match taken {
                Some(_) => cells.remove(),
                None => cells.bury(),
            }
            Response::Value(taken)
        }
        Request::Add { delta, .. } => add(context, delta, cells),
        Request::AddFloat { delta, .. } => add_decimal(context, &delta, cells),
        Request::Append { tail, .. } => splice(context, cells, None, &tail),
        Request::SetRange { offset, part, .. } => splice(context, cells, Some(offset), &part),
        Request::Expire { at, only, .. } => expire(at, only, cells),
        Request::GetAndExpire { expiry, .. } => get_and_expire(expiry, cells),
        Request::Persist => match found(cells) {
            Some(Found { expires_at: Some(_), .. }) => {
                cells.expire(None);
                Response::Written { done: true, previous: None }
            }
            _ => Response::Written { done: false, previous: None },
        },
        Request::Put { value, expiry, only, .. } => {
            let expires_at = expires_at(context, expiry, cells);
            precondition::put(context, cells, (value, expires_at), &only)
        }
        Request::Remove { only, .. } => precondition::remove(context, cells, &only),
        Request::Replace { value, expiry, only } => replace(context, (value, expiry), &only, cells),
        Request::Age => age(context, cells),
        Request::Bits { operations } => change_bits(context, &operations, cells),
        // A copy of one sibling would lose the others.
        Request::CopyTo { .. } if context.keeps_siblings && cells.has_conflict() => Response::Conflict,
        Request::CopyTo { key, condition, moves } => copy_to(&key, &condition, moves, cells),
        Request::Combine { operation, keys } => combine(context, operation, &keys, cells),
        Request::GetWith { keys } => get_with(&keys, cells),
        Request::Restore { payload, expiry, replaces } => {
            restore(context, (&payload, expiry), replaces, cells)
        }
    }
}

/// Whether a request would take a collection for a string. The others replace or delete a key of any kind.
#[cold]
fn needs_string(request: &Request, cells: &mut Cells<'_>) -> bool {
    match request {
        Request::Set { condition, returns_previous, .. } => {
            *returns_previous || matches!(condition, Condition::IfEquals(_))
        }
        Request::Combine { keys, .. } => keys.iter().any(|key| cells.other(key).has_collection()),
        Request::Put { .. }
        | Request::Delete { .. }
        | Request::Remove { .. }
        | Request::Age
        | Request::Restore { .. } => false,
        _ => true,
    }
}

#[inline]
fn found(cells: &Cells<'_>) -> Option<Found> {
    let value = cells.value()?;
    Some(Found { value: Bytes::from(value.bytes.into_owned()), expires_at: value.expires_at })
}

fn all(context: &Context, cells: &Cells<'_>) -> Response {
    let found = found(cells);
    let expires_at = found.as_ref().and_then(|found| found.expires_at);
    let mut values: Vec<Bytes> = Vec::new();
    if context.keeps_siblings && cells.has_conflict() {
        values.extend(cells.alternatives());
    }
    if values.is_empty() {
        values.extend(found.map(|found| found.value));
    }
    Response::All { values, context: Cell::encode_context(cells.context()).into(), expires_at }
}

fn holds(condition: &Condition, cells: &Cells<'_>) -> bool {
    match condition {
        Condition::Always => true,
        Condition::IfAbsent => cells.value().is_none(),
        Condition::IfPresent => cells.value().is_some(),
        Condition::IfEquals(expected) => cells.value().is_some_and(|value| value.bytes[..] == expected[..]),
    }
}

fn expires_at(context: &Context, expiry: Expiry, cells: &Cells<'_>) -> Option<u64> {
    match expiry {
        Expiry::Default => fresh_expiry(context),
        Expiry::Keep => cells.value().and_then(|value| value.expires_at),
        Expiry::At(at) => Some(at),
    }
}

/// The expiry of a new value if the request sets none.
fn fresh_expiry(context: &Context) -> Option<u64> {
    context.default_ttl_ms.map(|ttl| context.now_ms.saturating_add(ttl))
}

/// Decodes the context that a client has seen, if the client may write. The context must cover all values, or the
/// bucket must keep siblings and have room for another one. In a strong bucket it must be exact, because a later context may be
/// that of another key, and a deletion leaves no tombstone.
pub(crate) fn having_seen(context: &Context, seen: &[u8], cells: &Cells<'_>) -> Option<VersionVector> {
    let seen = Cell::decode_context(seen).ok()?;
    // A running sum cannot stay as a sibling: it does not tell which of its increments the client has seen.
    let has_room = context.keeps_siblings
        && cells.sibling_count() < limits::SIBLINGS_MAX
        && !cells.has_increments_beyond(&seen);
    let covers = if cells.is_strong() { seen == *cells.context() } else { seen.descends(cells.context()) };
    (has_room || covers).then_some(seen)
}

fn delete(context: &Context, seen: Option<Bytes>, cells: &mut Cells<'_>) -> Response {
    let done = cells.value().is_some();
    match seen {
        // An emptied key may have members that arrived a moment ago.
        None if done || cells.is_emptied() => cells.remove(),
        None => cells.bury(),
        Some(seen) => match having_seen(context, &seen, cells) {
            Some(seen) => cells.remove_having_seen(seen),
            None => return Response::Conflict,
        },
    }
    Response::Written { done, previous: None }
}

fn add(context: &Context, delta: i64, cells: &mut Cells<'_>) -> Response {
    let Ok(before) = cells.integer() else { return Response::NotANumber };
    let Some(after) = before.unwrap_or(0).checked_add(delta) else { return Response::Overflow };
    match fresh_expiry(context) {
        Some(expires_at) if before.is_none() => cells.put_sum(delta.to_string(), Some(expires_at)),
        _ => cells.add(delta),
    }
    Response::Integer(after)
}

fn add_decimal(context: &Context, delta: &[u8], cells: &mut Cells<'_>) -> Response {
    let before = found(cells);
    let expires_at = before.as_ref().map_or_else(|| fresh_expiry(context), |found| found.expires_at);
    let before = before.map_or_else(|| Bytes::from_static(b"0"), |found| found.value);
    match decimal::sum(&before, delta) {
        Err(NoSum::NotANumber) => Response::NotANumber,
        Err(NoSum::Overflow) => Response::Overflow,
        Ok(sum) => {
            let value = Bytes::from(sum);
            cells.put_sum(value.clone(), expires_at);
            Response::Value(Some(Found { value, expires_at }))
        }
    }
}

/// Writes `part` at `offset`, or appends it.
fn splice(context: &Context, cells: &mut Cells<'_>, offset: Option<u64>, part: &[u8]) -> Response {
    let before = cells.value();
    let expires_at = before.as_ref().map_or_else(|| fresh_expiry(context), |value| value.expires_at);
    let is_new_and_empty = before.is_none() && offset.is_none();
    let mut value = before.map(|value| value.bytes.into_owned()).unwrap_or_default();
    if part.is_empty() && !is_new_and_empty {
        return Response::Integer(value.len() as i64);
    }
    let start = offset.unwrap_or(value.len() as u64);
    let end = start.saturating_add(part.len() as u64);
    if end > limits::VALUE_BYTES_MAX as u64 {
        return Response::TooLarge;
    }
    let (start, end) = (start as usize, end as usize);
    if value.len() < end {
        value.resize(end, 0);
    }
    if let Some(target) = value.get_mut(start..end) {
        target.copy_from_slice(part);
    }
    let length = value.len() as i64;
    cells.put(value, expires_at);
    Response::Integer(length)
}

fn get_and_expire(expiry: Expiry, cells: &mut Cells<'_>) -> Response {
    let found = found(cells);
    let has_ttl = found.as_ref().is_some_and(|found| found.expires_at.is_some());
    if found.is_some() && expiry != Expiry::Keep {
        let at = if let Expiry::At(at) = expiry { Some(at) } else { None };
        match at {
            Some(PAST) => cells.remove(),
            // Only a quorum bucket may have a concurrent TTL, which this write must override.
            None if cells.is_strong() && !has_ttl => {}
            at => cells.expire(at),
        }
    }
    Response::Value(found)
}

fn replace(
    context: &Context,
    (value, expiry): (Option<Bytes>, Expiry),
    only: &Precondition,
    cells: &mut Cells<'_>,
) -> Response {
    if context.keeps_siblings && cells.has_conflict() {
        return Response::Conflict;
    }
    // The change must replace exactly the value that it returns.
    let context = &Context { keeps_siblings: false, ..*context };
    let previous = found(cells).map(|found| found.value);
    let Some(value) = value else {
        return match precondition::remove(context, cells, only) {
            Response::Written { done: true, .. } => Response::Written { done: true, previous },
            refusal => refusal,
        };
    };
    let expires_at = expires_at(context, expiry, cells);
    match precondition::put(context, cells, (value, expires_at), only) {
        Response::Stored { context } => Response::Replaced { previous, context },
        refusal => refusal,
    }
}

fn age(context: &Context, cells: &Cells<'_>) -> Response {
    if cells.value().is_none() {
        return Response::Value(None);
    }
    let age_ms = context.now_ms.saturating_sub(cells.written_at_ms());
    Response::Integer(i64::try_from(age_ms).unwrap_or(i64::MAX))
}

fn copy_to(key: &[u8], condition: &Condition, moves: bool, cells: &mut Cells<'_>) -> Response {
    let Some(Found { value, expires_at }) = found(cells) else { return Response::Value(None) };
    let target = cells.other(key);
    let done = holds(condition, target);
    if done {
        target.put(value, expires_at);
    }
    if done && moves {
        cells.remove();
    }
    Response::Written { done, previous: None }
}

/// Whether a request may hold the values of all these keys at once. The same key may be among them many times.
fn fit_together(keys: &[Bytes], cells: &mut Cells<'_>) -> bool {
    let length = |key: &Bytes| cells.other(key).value().map_or(0, |value| value.bytes.len());
    keys.iter().map(length).fold(0, usize::saturating_add) <= limits::TRANSACTION_BYTES_MAX
}

fn combine(context: &Context, operation: Bitwise, keys: &[Bytes], cells: &mut Cells<'_>) -> Response {
    if !fit_together(keys, cells) {
        return Response::TooLarge;
    }
    let value = |key: &Bytes| found(cells.other(key)).map(|found| found.value).unwrap_or_default();
    let result = operation.combine(&keys.iter().map(value).collect::<Vec<_>>());
    let length = result.len() as i64;
    if result.is_empty() {
        cells.remove();
    } else {
        cells.put(result, fresh_expiry(context));
    }
    Response::Integer(length)
}

fn get_with(keys: &[Bytes], cells: &mut Cells<'_>) -> Response {
    if !fit_together(keys, cells) {
        return Response::TooLarge;
    }
    let mut values = vec![found(cells)];
    values.extend(keys.iter().map(|key| found(cells.other(key))));
    Response::Values(values)
}

fn restore(
    context: &Context,
    (payload, expiry): (&[u8], Expiry),
    replaces: bool,
    cells: &mut Cells<'_>,
) -> Response {
    if !replaces && cells.value().is_some() {
        return Response::Written { done: false, previous: None };
    }
    match payload::decode(payload) {
        Ok(value) => {
            let expires_at = expires_at(context, expiry, cells);
            cells.put(value, expires_at);
            Response::Written { done: true, previous: None }
        }
        Err(invalid) => Response::InvalidPayload(invalid),
    }
}

/// Runs operations on bits, after it has made the value long enough for all of them.
fn change_bits(context: &Context, operations: &[BitOperation], cells: &mut Cells<'_>) -> Response {
    let found = cells.value();
    let (is_found, expires_at) = (found.is_some(), found.as_ref().and_then(|found| found.expires_at));
    let before = found.map(|found| found.bytes).unwrap_or_default();
    let needed = operations.iter().map(|operation| operation.bytes()).max().unwrap_or_default();
    if needed > limits::VALUE_BYTES_MAX as u64 {
        return Response::TooLarge;
    }
    let mut value = Cow::Borrowed(&*before);
    if needed > value.len() as u64 {
        value.to_mut().resize(needed as usize, 0);
    }
    let numbers = operations.iter().map(|operation| operation.run(&mut value)).collect();
    if let Cow::Owned(value) = value {
        cells.put(value, if is_found { expires_at } else { fresh_expiry(context) });
    }
    Response::Numbers { numbers, is_found, expires_at }
}

fn expire(at: u64, only: ExpireIf, cells: &mut Cells<'_>) -> Response {
    let Some(expires_at) = cells.value().map(|value| value.expires_at) else {
        return Response::Written { done: false, previous: None };
    };
    let is_refused = (only.none && expires_at.is_some())
        || (only.some && expires_at.is_none())
        || (only.later && expires_at.is_none_or(|now| at <= now))
        || (only.earlier && expires_at.is_some_and(|now| at >= now));
    if !is_refused {
        if at == PAST {
            cells.remove();
        } else {
            cells.expire(Some(at));
        }
    }
    Response::Written { done: !is_refused, previous: None }
}

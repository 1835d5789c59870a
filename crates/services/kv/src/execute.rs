//! Executes each request on its key.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::{VersionVector, limits};
use slipring_service::{Cell, Cells, Context, is_queue};

use crate::bits::{BitOperation, FIELD_BYTES_MAX};
use crate::bitwise::Bitwise;
use crate::decimal::{self, NoSum};
use crate::key::Key;
use crate::precondition;
use crate::request::{Condition, ExpireIf, Expiry, Found, PAST, Precondition, Request, Response};

/// Runs a request.
pub fn execute<'c>(context: &Context, request: Request, own: &mut impl Key<'c>) -> Response {
    if own.has_collection() && needs_string(&request, own) {
        return Response::OTHER_KIND;
    }
    match request {
        Request::Get => get(own),
        // These would pass a queue on without its messages, or damage the header that leads to them.
        Request::CopyTo { .. }
        | Request::GetAll
        | Request::GetAndExpire { .. }
        | Request::Set { returns_previous: true, .. }
        | Request::Replace { .. }
        | Request::Take
        | Request::Append { .. }
        | Request::SetRange { .. }
        | Request::Bits { .. }
        | Request::GetWith { .. }
            if own.is_queue() =>
        {
            Response::OTHER_KIND
        }
        Request::Combine { keys, .. } | Request::GetWith { keys }
            if own.is_strong() && keys.iter().any(|key| own.other(key).is_queue()) =>
        {
            Response::OTHER_KIND
        }
        Request::GetAll => on_cell(own, |cell| all(context, cell)),
        Request::Set { value, expiry, condition, returns_previous, seen, .. } => {
            let previous = if returns_previous { own.found().map(|found| found.value) } else { None };
            if !holds(&condition, own) {
                return Response::Written { done: false, previous };
            }
            if value.len() > limits::VALUE_BYTES_MAX {
                return Response::TooLarge;
            }
            let expires_at = expires_at(context, expiry, own);
            match seen {
                None => own.put(value, expires_at),
                Some(seen) => {
                    let Some(cell) = own.cells() else { return Response::Conflict };
                    let Some(seen) = having_seen(context, &seen, cell) else { return Response::Conflict };
                    cell.put_having_seen(seen, value, expires_at);
                }
            }
            Response::Written { done: true, previous }
        }
        Request::Delete { seen, .. } => delete(context, seen, own),
        Request::Take => {
            let taken = own.found();
            match taken {
                Some(_) => own.remove(),
                None => own.bury(),
            }
            Response::Value(taken)
        }
        Request::Add { delta, .. } => add(context, delta, own),
        Request::AddFloat { delta, .. } => add_decimal(context, &delta, own),
        Request::Append { tail, .. } => splice(context, own, None, tail),
        Request::SetRange { offset, part, .. } => splice(context, own, Some(offset), part),
        Request::Expire { at, only, .. } => expire(at, only, own),
        Request::GetAndExpire { expiry, .. } => get_and_expire(expiry, own),
        Request::Persist => match own.found() {
            Some(Found { expires_at: Some(_), .. }) => {
                own.expire(None);
                Response::Written { done: true, previous: None }
            }
            _ => Response::Written { done: false, previous: None },
        },
        Request::Put { value, expiry, only, .. } => {
            let expires_at = expires_at(context, expiry, own);
            on_cell(own, |cell| precondition::put(context, cell, (value, expires_at), &only))
        }
        Request::Remove { only, .. } => on_cell(own, |cell| precondition::remove(context, cell, &only)),
        Request::Replace { value, expiry, only } => {
            on_cell(own, |cell| replace(context, value, expiry, &only, cell))
        }
        Request::Age => age(context, own),
        Request::Bits { operations } => change_bits(context, &operations, own),
        // A copy of one sibling would lose the others.
        Request::CopyTo { .. }
            if context.keeps_siblings && own.cells().is_some_and(|cell| cell.has_conflict()) =>
        {
            Response::Conflict
        }
        Request::CopyTo { key: target, condition, moves } => copy_to(&target, &condition, moves, own),
        Request::Combine { operation, keys } => combine(context, operation, &keys, own),
        Request::GetWith { keys } => get_with(&keys, own),
        Request::Restore { payload, expiry, replaces } => restore(context, &payload, expiry, replaces, own),
    }
}

/// Runs a request that needs a causal context. A key without one matches none.
fn on_cell<'c>(own: &mut impl Key<'c>, run: impl FnOnce(&mut Cells<'c>) -> Response) -> Response {
    own.cells().map_or(Response::Conflict, run)
}

/// The gateways of all releases take a `Value` with the bytes of a queue for a queue. So a string with these bytes comes in `Values`.
#[inline]
fn get<'c>(own: &impl Key<'c>) -> Response {
    match own.found() {
        Some(found) if is_queue(&found.value) && own.is_strong() && !own.is_queue() => {
            Response::Values(vec![Some(found)])
        }
        found => Response::Value(found),
    }
}

/// Whether a request would take a collection for a string. The others replace or delete a key of any kind.
#[cold]
fn needs_string<'c>(request: &Request, own: &mut impl Key<'c>) -> bool {
    match request {
        Request::Set { condition, returns_previous, .. } => {
            *returns_previous || matches!(condition, Condition::IfEquals(_))
        }
        Request::Combine { keys, .. } => keys.iter().any(|key| own.other(key).has_collection()),
        Request::Put { .. }
        | Request::Delete { .. }
        | Request::Remove { .. }
        | Request::Age
        | Request::Restore { .. } => false,
        _ => true,
    }
}

fn all(context: &Context, cells: &Cells<'_>) -> Response {
    let found = Key::found(cells);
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

fn holds<'c>(condition: &Condition, own: &impl Key<'c>) -> bool {
    match condition {
        Condition::Always => true,
        Condition::IfAbsent => own.value().is_none(),
        Condition::IfPresent => own.value().is_some(),
        Condition::IfEquals(expected) => own.value().is_some_and(|value| value.bytes[..] == expected[..]),
    }
}

fn expires_at<'c>(context: &Context, expiry: Expiry, own: &impl Key<'c>) -> Option<u64> {
    match expiry {
        Expiry::Keep if own.value().is_some() => own.expires_at(),
        Expiry::Keep | Expiry::Default => fresh_expiry(context),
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

fn delete<'c>(context: &Context, seen: Option<Bytes>, own: &mut impl Key<'c>) -> Response {
    let done = own.value().is_some();
    match seen {
        // An emptied key may have members that arrived a moment ago.
        None if done || own.cells().is_some_and(|cell| cell.is_emptied()) => own.remove(),
        None => own.bury(),
        Some(seen) => {
            let Some(cell) = own.cells() else { return Response::Conflict };
            let Some(seen) = having_seen(context, &seen, cell) else { return Response::Conflict };
            cell.remove_having_seen(seen);
        }
    }
    Response::Written { done, previous: None }
}

fn add<'c>(context: &Context, delta: i64, own: &mut impl Key<'c>) -> Response {
    let Ok(before) = own.integer() else { return Response::NotANumber };
    let Some(after) = before.unwrap_or(0).checked_add(delta) else { return Response::Overflow };
    match fresh_expiry(context) {
        Some(expires_at) if before.is_none() => own.put_sum(delta.to_string().into(), Some(expires_at)),
        _ => own.add(delta),
    }
    Response::Integer(after)
}

fn add_decimal<'c>(context: &Context, delta: &[u8], own: &mut impl Key<'c>) -> Response {
    let before = own.found();
    let expires_at = before.as_ref().map_or_else(|| fresh_expiry(context), |found| found.expires_at);
    let before = before.map_or_else(|| Bytes::from_static(b"0"), |found| found.value);
    match decimal::sum(&before, delta) {
        Err(NoSum::NotANumber) => Response::NotANumber,
        Err(NoSum::Overflow) => Response::Overflow,
        Ok(sum) => {
            let value = Bytes::from(sum);
            own.put_sum(value.clone(), expires_at);
            Response::Value(Some(Found { value, expires_at }))
        }
    }
}

/// Writes `part` at `offset`, or appends it.
fn splice<'c>(context: &Context, own: &mut impl Key<'c>, offset: Option<u64>, part: Bytes) -> Response {
    let before = own.value();
    let expires_at = before.as_ref().map_or_else(|| fresh_expiry(context), |value| value.expires_at);
    let is_new_and_empty = before.is_none() && offset.is_none();
    let length = own.length();
    if part.is_empty() && !is_new_and_empty {
        return Response::Integer(length as i64);
    }
    let start = offset.unwrap_or(length as u64);
    let end = start.saturating_add(part.len() as u64);
    if end > limits::VALUE_BYTES_MAX as u64 {
        return Response::TooLarge;
    }
    let length = length.max(end as usize);
    own.write_parts(length, vec![(start as usize, part)], expires_at);
    Response::Integer(length as i64)
}

fn get_and_expire<'c>(expiry: Expiry, own: &mut impl Key<'c>) -> Response {
    let found = own.found();
    let has_ttl = found.as_ref().is_some_and(|found| found.expires_at.is_some());
    if found.is_some() && expiry != Expiry::Keep {
        let at = if let Expiry::At(at) = expiry { Some(at) } else { None };
        match at {
            Some(PAST) => own.remove(),
            // Only a quorum bucket may have a concurrent TTL, which this write must override.
            None if own.is_strong() && !has_ttl => {}
            at => own.expire(at),
        }
    }
    Response::Value(found)
}

fn replace(
    context: &Context,
    value: Option<Bytes>,
    expiry: Expiry,
    only: &Precondition,
    cells: &mut Cells<'_>,
) -> Response {
    if context.keeps_siblings && cells.has_conflict() {
        return Response::Conflict;
    }
    // The change must replace exactly the value that it returns.
    let context = &Context { keeps_siblings: false, ..*context };
    let previous = Key::found(cells).map(|found| found.value);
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

fn age<'c>(context: &Context, own: &impl Key<'c>) -> Response {
    if own.value().is_none() {
        return Response::Value(None);
    }
    let age_ms = context.now_ms.saturating_sub(own.written_at_ms());
    Response::Integer(i64::try_from(age_ms).unwrap_or(i64::MAX))
}

fn copy_to<'c>(target: &Bytes, condition: &Condition, moves: bool, own: &mut impl Key<'c>) -> Response {
    if own.value().is_none() {
        return Response::Value(None);
    }
    let done = holds(condition, own.other(target));
    if done {
        own.copy_to(target);
    }
    if done && moves {
        own.remove();
    }
    Response::Written { done, previous: None }
}

/// Whether a request may hold the values of all these keys at once. The same key may be among them many times.
fn fit_together<'c>(keys: &[Bytes], own: &mut impl Key<'c>) -> bool {
    let length = |key: &Bytes| own.other(key).value().map_or(0, |value| value.bytes.len());
    keys.iter().map(length).fold(0, usize::saturating_add) <= limits::TRANSACTION_BYTES_MAX
}

fn combine<'c>(context: &Context, operation: Bitwise, keys: &[Bytes], own: &mut impl Key<'c>) -> Response {
    if !fit_together(keys, own) {
        return Response::TooLarge;
    }
    let value = |key: &Bytes| own.other(key).found().map(|found| found.value).unwrap_or_default();
    let result = operation.combine(&keys.iter().map(value).collect::<Vec<_>>());
    let length = result.len() as i64;
    if result.is_empty() {
        own.remove();
    } else {
        own.put(result.into(), fresh_expiry(context));
    }
    Response::Integer(length)
}

fn get_with<'c>(keys: &[Bytes], own: &mut impl Key<'c>) -> Response {
    if !fit_together(keys, own) {
        return Response::TooLarge;
    }
    let mut values = vec![own.found()];
    values.extend(keys.iter().map(|key| own.other(key).found()));
    Response::Values(values)
}

fn restore<'c>(
    context: &Context,
    payload: &[u8],
    expiry: Expiry,
    replaces: bool,
    own: &mut impl Key<'c>,
) -> Response {
    if !replaces && own.value().is_some() {
        return Response::Written { done: false, previous: None };
    }
    match own.restore(payload, expires_at(context, expiry, own)) {
        Ok(()) => Response::Written { done: true, previous: None },
        Err(invalid) => Response::InvalidPayload(invalid),
    }
}

/// Runs operations on bits, after it has made the value long enough for all of them.
fn change_bits<'c>(context: &Context, operations: &[BitOperation], own: &mut impl Key<'c>) -> Response {
    let found = own.value();
    let (is_found, expires_at) = (found.is_some(), found.as_ref().and_then(|found| found.expires_at));
    let needed = operations.iter().map(|operation| operation.bytes()).max().unwrap_or_default();
    if needed > limits::VALUE_BYTES_MAX as u64 {
        return Response::TooLarge;
    }
    let mut changed = BTreeMap::new();
    let numbers = operations.iter().map(|operation| run_on_field(*operation, own, &mut changed)).collect();
    let length = own.length();
    if needed as usize > length || !changed.is_empty() {
        let changed = Vec::from_iter(changed);
        let runs = changed.chunk_by(|(offset, _), (next, _)| offset + 1 == *next);
        let parts =
            runs.filter_map(|run| Some((run.first()?.0, run.iter().map(|(_, byte)| *byte).collect())));
        let expires_at = if is_found { expires_at } else { fresh_expiry(context) };
        own.write_parts(length.max(needed as usize), parts.collect(), expires_at);
    }
    Response::Numbers { numbers, is_found, expires_at }
}

/// Runs an operation on the bytes of its field. `changed` contains the bytes that the request has written, by their offsets.
fn run_on_field<'c>(
    operation: BitOperation,
    own: &mut impl Key<'c>,
    changed: &mut BTreeMap<usize, u8>,
) -> Option<i64> {
    let (start, operation) = operation.localize();
    let mut before = [0; FIELD_BYTES_MAX];
    own.read_part(start, &mut before);
    for (offset, byte) in changed.range(start..start + FIELD_BYTES_MAX) {
        *before.get_mut(offset - start).expect("the range is that of the field") = *byte;
    }
    let mut field = Cow::Borrowed(before.as_slice());
    let number = operation.run(&mut field);
    if let Cow::Owned(after) = field {
        changed.extend((start..).zip(after).take(operation.bytes() as usize));
    }
    number
}

fn expire<'c>(at: u64, only: ExpireIf, own: &mut impl Key<'c>) -> Response {
    let Some(expires_at) = own.value().map(|value| value.expires_at) else {
        return Response::Written { done: false, previous: None };
    };
    let is_refused = (only.none && expires_at.is_some())
        || (only.some && expires_at.is_none())
        || (only.later && expires_at.is_none_or(|now| at <= now))
        || (only.earlier && expires_at.is_some_and(|now| at >= now));
    if !is_refused {
        if at == PAST {
            own.remove();
        } else {
            own.expire(Some(at));
        }
    }
    Response::Written { done: !is_refused, previous: None }
}

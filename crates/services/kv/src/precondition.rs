//! Conditional writes and deletions with the semantics of HTTP. The coordinator checks the conditions.
//!
//! Source: RFC 9110, 13.1.1, 13.1.2 and 13.2.2: `If-Match` comes before `If-None-Match`.

use bytes::Bytes;
use slipring_model::{VersionVector, limits};
use slipring_service::{Cell, Cells, Context};

use crate::execute::having_seen;
use crate::request::{Precondition, Response, Tags};

/// Writes a value with its expiry. Returns the causal context of the new value.
pub(crate) fn put(
    context: &Context,
    cells: &mut Cells<'_>,
    (value, expires_at): (Bytes, Option<u64>),
    only: &Precondition,
) -> Response {
    let seen = match admit(context, cells, only) {
        Ok(seen) => seen,
        Err(refusal) => return refusal,
    };
    if value.len() > limits::VALUE_BYTES_MAX {
        return Response::TooLarge;
    }
    // A version vector with this write also covers earlier writes of the same replica. If the key has siblings that the
    // client has not seen, the vector would wrongly claim that it has.
    let replaces_all = seen.as_ref().is_none_or(|seen| seen.descends(cells.context()));
    let context_after = replaces_all.then(|| Cell::encode_context(&cells.context_after_change()).into());
    match seen {
        None => cells.put(value, expires_at),
        Some(seen) => cells.put_having_seen(seen, value, expires_at),
    }
    Response::Stored { context: context_after }
}

/// Deletes the value.
pub(crate) fn remove(context: &Context, cells: &mut Cells<'_>, only: &Precondition) -> Response {
    // Conditions do not apply to a key without a value: RFC 9110, 13.2.1.
    if !is_there(context, cells) {
        if only.matches.is_none() && only.matches_none.is_none() {
            cells.bury();
        }
        return Response::Written { done: false, previous: None };
    }
    match admit(context, cells, only) {
        Ok(None) => cells.remove(),
        Ok(Some(seen)) => cells.remove_having_seen(seen),
        Err(refusal) => return refusal,
    }
    Response::Written { done: true, previous: None }
}

/// Checks the precondition. Returns the context that the client has seen, if it names one, or the refusal.
fn admit(
    context: &Context,
    cells: &Cells<'_>,
    only: &Precondition,
) -> Result<Option<VersionVector>, Response> {
    let is_there = is_there(context, cells);
    let seen = match &only.matches {
        None => None,
        Some(_) if !is_there => return Err(Response::Conflict),
        Some(Tags::Any) => None,
        Some(Tags::These(tags)) => {
            let mut seen = tags.iter().filter_map(|tag| having_seen(context, tag, cells));
            let first = seen.next().ok_or(Response::Conflict)?;
            let whole = |seen: &VersionVector| seen.descends(cells.context());
            Some(if whole(&first) { first } else { seen.find(whole).unwrap_or(first) })
        }
    };
    let is_named = |tag: &Bytes| Cell::decode_context(tag).is_ok_and(|named| named == *cells.context());
    let is_excluded = match &only.matches_none {
        None => false,
        Some(Tags::Any) => true,
        Some(Tags::These(tags)) => tags.iter().any(is_named),
    };
    if is_there && is_excluded { Err(Response::Matched) } else { Ok(seen) }
}

/// Whether a read returns a value.
fn is_there(context: &Context, cells: &Cells<'_>) -> bool {
    cells.value().is_some() || context.keeps_siblings && cells.siblings().next().is_some()
}

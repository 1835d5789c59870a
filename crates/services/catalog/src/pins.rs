//! The blobs that downloads have open. Each node has one leased record, so the pins of a dead node end by themselves.

use std::collections::BTreeSet;

use crate::record::{Id, Pins};
use crate::request::Answer;
use crate::tables::{Done, PINS, Tables};

pub(crate) fn replace(
    tables: &mut Tables<'_>,
    holder: Id,
    sequence: u64,
    streams: Vec<Id>,
    for_ms: u64,
) -> Done<Answer> {
    // A request that has timed out may arrive after its successor.
    if tables.get(PINS, &holder.0)?.is_none_or(|known| known.sequence < sequence) {
        let until_ms = tables.now_ms.saturating_add(for_ms);
        tables.put(PINS, &holder.0, &Pins { sequence, until_ms, streams })?;
    }
    Ok(Answer::Done)
}

/// Removes the expired pins, and returns the streams of all others.
pub(crate) fn unexpired(tables: &mut Tables<'_>) -> Done<BTreeSet<Id>> {
    let mut pinned = BTreeSet::new();
    let mut from = Vec::new();
    while let Some((holder, pins)) = tables.page(PINS, (&[], &from), 1)?.pop() {
        if tables.now_ms < pins.until_ms {
            pinned.extend(pins.streams);
        } else {
            tables.remove(PINS, &holder)?;
        }
        from = holder;
        from.push(0);
    }
    Ok(pinned)
}

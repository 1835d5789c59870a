//! The option `CLAIM` of XREADGROUP: idle pending entries come before the new ones. Source: the replies of Redis 8.8.

use slipring_model::Error;

use super::streams::{write_fields, write_id};
use crate::call::Call;
use crate::reply::Reply;
use crate::stream::groups::{Consumer, Group};
use crate::stream::{EntryFields, Id, Stream};

/// A pending entry. The order is that of the reply: the longest idle first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Idle {
    delivered_ms: u64,
    id: Id,
    deliveries: u64,
}

/// Up to `count` entries of a group that have been idle for `idle_ms_min`, and still exist.
///
/// Pending entries are stored by their ids, so this looks at all of them.
pub(super) fn find_idle(
    call: &Call<'_>,
    stream: &Stream<'_>,
    group: &Group,
    idle_ms_min: u64,
    count: usize,
) -> Result<Vec<Idle>, Error> {
    call.hold_for_list::<Idle>(stream.count_pending(group, None)?)?;
    let mut idle = Vec::new();
    for pending in stream.all_pending(group, None) {
        call.keys.step()?;
        let pending = pending?;
        if call.now_ms().saturating_sub(pending.delivered_ms) >= idle_ms_min {
            idle.push(Idle {
                delivered_ms: pending.delivered_ms,
                id: pending.id,
                deliveries: pending.deliveries,
            });
        }
    }
    idle.sort_unstable();
    let mut found = Vec::new();
    for entry in idle {
        if found.len() == count {
            break;
        }
        if stream.get(entry.id)?.is_some() {
            found.push(entry);
        }
    }
    Ok(found)
}

/// Gives idle entries to a consumer, and writes them.
pub(super) fn claim(
    call: &mut Call<'_>,
    stream: &mut Stream<'_>,
    group: &Group,
    consumer: &Consumer,
    entries: &[Idle],
) -> Result<(), Error> {
    let now_ms = call.now_ms();
    for entry in entries {
        call.keys.step()?;
        let stored = stream.get(entry.id)?.unwrap_or_default();
        let idle_ms = now_ms.saturating_sub(entry.delivered_ms);
        write_with_history(&mut call.out, entry.id, stream.fields_of(&stored)?, idle_ms, entry.deliveries)?;
        stream.deliver(group, consumer, entry.id, (now_ms, entry.deliveries.saturating_add(1)))?;
    }
    Ok(())
}

/// Writes an entry with its idle time and the number of its earlier deliveries.
pub(super) fn write_with_history(
    out: &mut Reply<'_>,
    id: Id,
    fields: EntryFields<'_>,
    idle_ms: u64,
    deliveries: u64,
) -> Result<(), Error> {
    out.array(4);
    write_id(out, id)?;
    write_fields(out, fields)?;
    out.integer(idle_ms as i64);
    out.integer(deliveries as i64);
    Ok(())
}

//! Removes the oldest entries of a stream, for XADD and XTRIM. Source: the replies of Redis 7.4 and 8.8.

use slipring_model::Error;

use super::stream_deletion::{Strategy, is_needed};
use crate::stream::{Id, Stream};

/// An approximate trim removes a multiple of this many entries, as Redis does with short entries.
const TRIM_STEP: usize = 100;
const TRIM_LIMIT: usize = 100 * TRIM_STEP;

pub(super) enum Threshold {
    Length(usize),
    Id(Id),
}

/// The options of a trim. Without a threshold, it removes nothing.
#[derive(Default)]
pub(super) struct Trim {
    pub(super) threshold: Option<Threshold>,
    pub(super) is_approximate: bool,
    pub(super) limit: Option<usize>,
    pub(super) strategy: Option<Strategy>,
}

impl Trim {
    /// Returns the number of removed entries.
    pub(super) fn run(&self, stream: &mut Stream<'_>) -> Result<usize, Error> {
        let (mut count, end) = match self.threshold {
            None => return Ok(0),
            Some(Threshold::Length(length)) => (stream.len().saturating_sub(length), None),
            Some(Threshold::Id(id)) => (stream.between(id, Id::MAX)?.start, Some(id)),
        };
        if self.is_approximate {
            count =
                count.min(self.limit.map_or(TRIM_LIMIT, |limit| if limit == 0 { usize::MAX } else { limit }));
        }
        match self.strategy.unwrap_or_default() {
            _ if count == 0 => {}
            Strategy::KeepPending if self.is_approximate && count < stream.len() => {
                count -= count % TRIM_STEP
            }
            Strategy::KeepPending => {}
            Strategy::DropPending => drop_pending(stream, count)?,
            Strategy::OnlyAcknowledged => return remove_acknowledged(stream, count, end),
        }
        stream.trim(count).map(|()| count)
    }
}

/// Takes the first `count` entries, at least one, out of the pending lists of all groups.
fn drop_pending(stream: &mut Stream<'_>, count: usize) -> Result<(), Error> {
    let first = stream.id_at(0)?;
    let last = stream.id_at(count - 1)?;
    for group in stream.groups()? {
        let mut from = Some(first);
        while let Some(id) = from
            && let Some(pending) = stream.next_pending(&group, None, id)?.filter(|pending| pending.id <= last)
        {
            stream.pages.keys.step()?;
            // As in Redis, the id of an entry that was deleted earlier stays pending.
            if stream.get(pending.id)?.is_some() {
                stream.acknowledge(&group, pending.id)?;
            }
            from = pending.id.next();
        }
    }
    Ok(())
}

/// Removes up to `count_max` entries before `end` that no group needs. Returns their number.
fn remove_acknowledged(stream: &mut Stream<'_>, count_max: usize, end: Option<Id>) -> Result<usize, Error> {
    let groups = stream.groups()?;
    let first = stream.id_at(0)?;
    let read_by_all = groups.iter().map(|group| group.last_id).min().unwrap_or(Id::MAX);
    // The entries before the first one that a group needs go in one piece, without a look at each.
    let mut count = count_max.min(stream.after(read_by_all)?.start);
    for group in &groups {
        if let Some(pending) = stream.next_pending(group, None, first)? {
            count = count.min(stream.between(pending.id, Id::MAX)?.start);
        }
    }
    stream.trim(count)?;
    let mut rank = 0;
    while count < count_max && rank < stream.len() {
        stream.pages.keys.step()?;
        let id = stream.id_at(rank)?;
        if id > read_by_all || end.is_some_and(|end| id >= end) {
            break;
        }
        if is_needed(stream, &groups, id)? {
            rank += 1;
        } else {
            stream.trim_entry(id)?;
            count += 1;
        }
    }
    Ok(count)
}

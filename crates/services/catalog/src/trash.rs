//! The records without an owner. They go in small steps, so that the deletion of a large blob is one short request.

use crate::record::Id;
use crate::request::Answer;
use crate::tables::{Done, EXTENTS, PARTS, STREAMS, TOTALS, TRASH, Tables};
use crate::{extents, pins};

/// The approximate number of records that one request removes.
const STEP_RECORDS: u32 = 128;
/// The most open streams that one poll shows.
const STREAMS_SHOWN: u32 = 1024;

/// `id` must be the id of one of the items, so that each entry has a key of its own.
pub(crate) fn add(tables: &mut Tables<'_>, id: Id, items: (Option<Id>, Vec<Id>)) -> Done<()> {
    tables.put(TRASH, &[&tables.now_ms.to_be_bytes()[..], &id.0].concat(), &items)
}

/// An expired snapshot counts as the oldest trash.
pub(crate) fn poll(tables: &Tables<'_>, has_expired_snapshot: bool) -> Done<Answer> {
    let oldest_ms = tables.page(TRASH, (&[], &[]), 1)?.first().and_then(|(key, _)| time_of(key));
    let streams = tables.page(STREAMS, (&[], &[]), STREAMS_SHOWN)?.into_iter();
    Ok(Answer::State {
        totals: tables.get(TOTALS, &[])?.unwrap_or_default(),
        streams: streams.filter_map(|(key, stream)| Some((Id(key.try_into().ok()?), stream))).collect(),
        trashed_ms: if has_expired_snapshot { Some(0) } else { oldest_ms },
    })
}

pub(crate) fn collect(tables: &mut Tables<'_>, before_ms: u64) -> Done<Answer> {
    let (mut unnamed, mut left) = (Vec::new(), STEP_RECORDS);
    let pinned = pins::unexpired(tables)?;
    while left > 0
        && let Some((key, (mut upload, mut streams))) = tables.page(TRASH, (&[], &[]), 1)?.pop()
        && time_of(&key).is_some_and(|at_ms| at_ms < before_ms)
    {
        if let Some(first) = streams.first().filter(|first| pinned.contains(first)) {
            // At the end of the queue, a pinned blob delays no other.
            tables.remove(TRASH, &key)?;
            add(tables, *first, (upload, streams))?;
            left -= 1;
            continue;
        }
        if let Some(id) = upload {
            for (part, _) in tables.page(PARTS, (&id.0, &[]), left)? {
                tables.remove(PARTS, &part)?;
                left -= 1;
            }
            upload =
                upload.filter(|_| tables.page(PARTS, (&id.0, &[]), 1).map_or(true, |rest| !rest.is_empty()));
        }
        while left > 0
            && let Some(stream) = streams.last()
        {
            let page = extents::list(tables, (&stream.0, &[]), left)?;
            left -= page.len().max(1) as u32;
            if page.is_empty() {
                streams.pop();
            }
            for (id, extent) in page {
                tables.remove(EXTENTS, &id.to_bytes())?;
                unnamed.extend(extent.named().map(|shard| (id, shard)));
            }
        }
        match upload.is_none() && streams.is_empty() {
            true => drop(tables.remove(TRASH, &key)?),
            false => tables.put(TRASH, &key, &(upload, streams))?,
        }
        left = left.saturating_sub(1);
    }
    if !unnamed.is_empty() {
        tables.count(|totals| totals.changes += 1)?;
    }
    Ok(Answer::Unnamed(unnamed))
}

fn time_of(key: &[u8]) -> Option<u64> {
    key.first_chunk().map(|time| u64::from_be_bytes(*time))
}

//! Open streams, and the shards of their extents.
//!
//! An upload and a repair take the same two steps: they plan shards, and switch to them once they are synced. A later plan replaces an
//! earlier one, so the switch of a slow writer fails, and it cannot bring back shards that were removed.

use slipring_model::NodeId;

use crate::record::{Coding, Extent, ExtentId, Id, ShardId, Stream};
use crate::request::{Answer, Refusal};
use crate::tables::{Done, EXTENTS, STREAMS, Tables, unreadable};

pub(crate) fn reserve(
    tables: &mut Tables<'_>,
    id: ExtentId,
    planned: Vec<ShardId>,
    (node, incarnation): (NodeId, u64),
) -> Done<Answer> {
    if id.index == 0 {
        tables.put(STREAMS, &id.stream.0, &Stream { node, incarnation, touched_ms: tables.now_ms })?;
    } else {
        touch(tables, id.stream)?;
    }
    tables.put(EXTENTS, &id.to_bytes(), &Extent { coding: None, planned }).map(|()| Answer::Done)
}

pub(crate) fn touch(tables: &mut Tables<'_>, id: Id) -> Done<Answer> {
    let stream =
        Stream { touched_ms: tables.now_ms, ..tables.get(STREAMS, &id.0)?.ok_or(Refusal::Abandoned)? };
    tables.put(STREAMS, &id.0, &stream).map(|()| Answer::Done)
}

/// Finishing and abandoning a stream both take this step, so only one of them succeeds.
pub(crate) fn close(tables: &mut Tables<'_>, id: Id) -> Done<()> {
    Ok(tables.remove(STREAMS, &id.0)?.map(drop).ok_or(Refusal::Abandoned)?)
}

pub(crate) fn plan(
    tables: &mut Tables<'_>,
    id: ExtentId,
    present: &[ShardId],
    planned: Vec<ShardId>,
) -> Done<Answer> {
    let extent = existing(tables, id)?;
    if !extent.coding.as_ref().is_some_and(|coding| coding.ids().eq(present.iter().copied())) {
        return Err(Refusal::Outdated.into());
    }
    tables.put(EXTENTS, &id.to_bytes(), &Extent { planned, ..extent }).map(|()| Answer::Done)
}

pub(crate) fn switch(
    tables: &mut Tables<'_>,
    id: ExtentId,
    planned: &[ShardId],
    mut coding: Coding,
) -> Done<Answer> {
    let before = existing(tables, id)?;
    let is_named = |shard: ShardId| before.named().any(|named| named == shard);
    let is_same = before.coding.as_ref().is_none_or(|old| old.content == coding.content);
    if before.planned != planned || !is_same || !coding.ids().all(is_named) {
        return Err(Refusal::Outdated.into());
    }
    // A shard that stays may have been marked since the plan.
    for old in before.coding.iter().flat_map(|old| &old.shards) {
        coding.shards.iter_mut().filter(|new| new.id == old.id).for_each(|new| *new = *old);
    }
    let unnamed =
        before.named().filter(|old| coding.ids().all(|new| new != *old)).map(|old| (id, old)).collect();
    store(tables, id, &Extent { coding: Some(coding), planned: Vec::new() })?;
    Ok(Answer::Unnamed(unnamed))
}

pub(crate) fn mark(tables: &mut Tables<'_>, id: ExtentId, shard: ShardId) -> Done<Answer> {
    let mut extent = existing(tables, id)?;
    let mut shards = extent.coding.iter_mut().flat_map(|coding| &mut coding.shards);
    shards.find(|known| known.id == shard && !known.is_damaged).ok_or(Refusal::Outdated)?.is_damaged = true;
    store(tables, id, &extent).map(|()| Answer::Done)
}

pub(crate) fn list(tables: &Tables<'_>, keys: (&[u8], &[u8]), limit: u32) -> Done<Vec<(ExtentId, Extent)>> {
    let identified =
        |(key, extent): (Vec<u8>, _)| Ok((ExtentId::from_bytes(&key).ok_or_else(unreadable)?, extent));
    tables.page(EXTENTS, keys, limit)?.into_iter().map(identified).collect()
}

pub(crate) fn find(tables: &Tables<'_>, ids: Vec<ExtentId>) -> Done<Answer> {
    let mut found = Vec::with_capacity(ids.len());
    for id in ids {
        found.extend(tables.get(EXTENTS, &id.to_bytes())?.map(|extent| (id, extent)));
    }
    Ok(Answer::Extents(found))
}

fn existing(tables: &Tables<'_>, id: ExtentId) -> Done<Extent> {
    Ok(tables.get(EXTENTS, &id.to_bytes())?.ok_or(Refusal::Abandoned)?)
}

fn store(tables: &mut Tables<'_>, id: ExtentId, extent: &Extent) -> Done<()> {
    tables.put(EXTENTS, &id.to_bytes(), extent)?;
    tables.count(|totals| totals.changes += 1)
}

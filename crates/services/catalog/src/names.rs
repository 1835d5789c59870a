//! The names of the blobs. A name changes from one whole blob to the next in one step.

use crate::record::{Action, Attributes, Body, Id, Info};
use crate::request::{Answer, Condition, Refusal};
use crate::tables::{BODIES, CLOSED, Done, NAMES, TOTALS, Tables};
use crate::{bodies, journal, snapshots};

/// The most extents of one blob. So a body has under 2 MB, and a blob may have 2 TiB.
const EXTENTS_MAX: usize = 32 * 1024;

pub(crate) fn get(tables: &Tables<'_>, name: &[u8]) -> Done<Answer> {
    bodies::load(tables, tables.get(NAMES, name)?)
}

pub(crate) fn list(tables: &Tables<'_>, (prefix, from): (&[u8], &[u8]), limit: u32) -> Done<Answer> {
    let page = tables.page(NAMES, (prefix, from), limit)?;
    let after = page.last().map_or_else(|| from.to_vec(), |(name, _)| [name.as_slice(), &[0]].concat());
    let next = tables.page(NAMES, (prefix, &after), 1)?.pop().map(|(name, _)| name.into());
    Ok(Answer::Blobs(page.into_iter().map(|(name, (_, info))| (name.into(), info)).collect(), next))
}

pub(crate) fn put(
    tables: &mut Tables<'_>,
    (name, id): (&[u8], Id),
    (body, attributes): (&Body, Attributes),
    condition: &Condition,
) -> Done<Answer> {
    let extents = body.extents();
    if extents.len() > EXTENTS_MAX {
        return Err(Refusal::TooLarge.into());
    }
    if tables.get(CLOSED, &[])?.is_some_and(|until_ms| tables.now_ms < until_ms) {
        return Err(Refusal::Closed.into());
    }
    snapshots::preserve(tables, name)?;
    unlink(tables, name, condition)?;
    let entry = (id, Info::of(&extents, attributes, tables.now_ms));
    tables.put(NAMES, name, &entry)?;
    tables.put(BODIES, &id.0, body)?;
    tables.count(|totals| (totals.blobs, totals.bytes) = (totals.blobs + 1, totals.bytes + entry.1.bytes))?;
    journal::record(tables, Action::Put, name, &entry.1)?;
    Ok(Answer::Info(Some(entry.1)))
}

pub(crate) fn close(tables: &mut Tables<'_>, for_ms: u64) -> Done<Answer> {
    if tables.get(TOTALS, &[])?.is_some_and(|totals| totals.blobs > 0) {
        return Err(Refusal::NotEmpty.into());
    }
    tables.put(CLOSED, &[], &tables.now_ms.saturating_add(for_ms)).map(|()| Answer::Done)
}

pub(crate) fn delete(tables: &mut Tables<'_>, name: &[u8], condition: &Condition) -> Done<Option<Info>> {
    snapshots::preserve(tables, name)?;
    let deleted = unlink(tables, name, condition)?;
    if let Some(info) = &deleted {
        journal::record(tables, Action::Delete, name, info)?;
    }
    Ok(deleted)
}

fn unlink(tables: &mut Tables<'_>, name: &[u8], condition: &Condition) -> Done<Option<Info>> {
    let (id, info) = match (tables.remove(NAMES, name)?, condition) {
        (None, Condition::Etag(_)) => return Err(Refusal::NoBlob.into()),
        (None, _) => return Ok(None),
        (Some(_), Condition::Absent) => return Err(Refusal::Condition.into()),
        (Some((_, info)), Condition::Etag(tag)) if tag != "*" && *tag != info.attributes.etag => {
            return Err(Refusal::Condition.into());
        }
        (Some(entry), _) => entry,
    };
    bodies::release(tables, id)?;
    tables.count(|totals| (totals.blobs, totals.bytes) = (totals.blobs - 1, totals.bytes - info.bytes))?;
    Ok(Some(info))
}

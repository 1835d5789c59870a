//! The bodies of blobs. A name and any number of snapshots refer to a body, and its streams go to the trash with the last reference.

use crate::record::{Id, Info};
use crate::request::Answer;
use crate::tables::{BODIES, Done, REFERENCES, Tables, unreadable};
use crate::trash;

/// The blob for the entry of a name.
pub(crate) fn load(tables: &Tables<'_>, entry: Option<(Id, Info)>) -> Done<Answer> {
    let Some((id, info)) = entry else { return Ok(Answer::Blob(None)) };
    Ok(Answer::Blob(Some((info, tables.get(BODIES, &id.0)?.ok_or_else(unreadable)?))))
}

pub(crate) fn retain(tables: &mut Tables<'_>, id: Id) -> Done<()> {
    let others = tables.get(REFERENCES, &id.0)?.unwrap_or(0);
    tables.put(REFERENCES, &id.0, &(others + 1))
}

/// Returns the number of streams that went to the trash.
pub(crate) fn release(tables: &mut Tables<'_>, id: Id) -> Done<usize> {
    if let Some(others) = tables.remove(REFERENCES, &id.0)? {
        if others > 1 {
            tables.put(REFERENCES, &id.0, &(others - 1))?;
        }
        return Ok(0);
    }
    let streams = tables.remove(BODIES, &id.0)?.ok_or_else(unreadable)?.streams();
    let count = streams.len();
    if let Some(first) = streams.first() {
        trash::add(tables, *first, (None, streams))?;
    }
    Ok(count)
}

//! Uploads in parts. Each part is a stream of its own.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::record::{Attributes, Body, Id, Info, Part, Upload, Written};
use crate::request::{Answer, Refusal};
use crate::tables::{Done, PARTS, Tables, UPLOADS};
use crate::{extents, trash};

pub(crate) fn begin(tables: &mut Tables<'_>, id: Id, name: Bytes, attributes: Attributes) -> Done<Answer> {
    let upload = Upload { id, name, attributes, began_ms: tables.now_ms, touched_ms: tables.now_ms };
    tables.put(UPLOADS, &id.0, &upload).map(|()| Answer::Done)
}

pub(crate) fn list(tables: &Tables<'_>, from: Id, limit: u32) -> Done<Answer> {
    Ok(Answer::Uploads(
        tables.page(UPLOADS, (&[], &from.0), limit)?.into_iter().map(|entry| entry.1).collect(),
    ))
}

pub(crate) fn parts(tables: &Tables<'_>, (id, name): (Id, &[u8]), from: u32, limit: u32) -> Done<Answer> {
    Ok(Answer::Parts(open(tables, id, name)?, page(tables, id, from, limit)?))
}

pub(crate) fn put_part(
    tables: &mut Tables<'_>,
    (id, name): (Id, &[u8]),
    number: u32,
    (written, attributes): (Written, Attributes),
) -> Done<Answer> {
    let upload = Upload { touched_ms: tables.now_ms, ..open(tables, id, name)? };
    tables.put(UPLOADS, &id.0, &upload)?;
    // An empty part has never opened its stream.
    if !written.extents.is_empty() {
        extents::close(tables, written.stream)?;
    }
    if let Some(Part { written: replaced, .. }) = tables.get(PARTS, &key(id, number))? {
        trash::add(tables, replaced.stream, (None, vec![replaced.stream]))?;
    }
    let part = Part { number, info: Info::of(&written.extents, attributes, tables.now_ms), written };
    tables.put(PARTS, &key(id, number), &part)?;
    Ok(Answer::Info(Some(part.info)))
}

/// Ends an upload. Returns a body with the parts that are taken. All others go to the trash.
pub(crate) fn end(tables: &mut Tables<'_>, (id, name): (Id, &[u8]), taken: &[(u32, String)]) -> Done<Body> {
    open(tables, id, name)?;
    let mut parts = BTreeMap::new();
    loop {
        let from = parts.last_key_value().map_or(0, |(last, _): (&u32, _)| last + 1);
        let more = page(tables, id, from, u32::MAX)?;
        if more.is_empty() {
            break;
        }
        parts.extend(more.into_iter().map(|part| (part.number, (part.info.attributes.etag, part.written))));
    }
    let (mut streams, mut last) = (Vec::with_capacity(taken.len()), None);
    for (number, etag) in taken {
        let part = parts.remove(number).filter(|(stored, _)| stored == etag && last < Some(number));
        streams.push(part.ok_or(Refusal::Part(*number))?.1);
        last = Some(number);
    }
    tables.remove(UPLOADS, &id.0)?;
    trash::add(tables, id, (Some(id), parts.into_values().map(|(_, written)| written.stream).collect()))?;
    Ok(Body::Streams(streams))
}

fn open(tables: &Tables<'_>, id: Id, name: &[u8]) -> Done<Upload> {
    Ok(tables.get(UPLOADS, &id.0)?.filter(|upload| upload.name == name).ok_or(Refusal::NoUpload)?)
}

fn page(tables: &Tables<'_>, id: Id, from: u32, limit: u32) -> Done<Vec<Part>> {
    Ok(tables.page(PARTS, (&id.0, &key(id, from)), limit)?.into_iter().map(|entry| entry.1).collect())
}

fn key(upload: Id, number: u32) -> Vec<u8> {
    [&upload.0[..], &number.to_be_bytes()].concat()
}

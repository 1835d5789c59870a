//! Writes one value, in the simplest encoding of its type. Redis selects a packed form itself when it loads the value.

use super::value::{Field, Value};
use super::writer::Writer;
use super::{code, write_stream};

/// The type of the encoding that [`write`] uses.
pub(super) fn kind(value: &Value) -> u8 {
    match value {
        Value::String(_) => code::STRING,
        Value::List(_) => code::LIST,
        Value::Set(_) => code::SET,
        Value::SortedSet(_) => code::SORTED_SET,
        Value::Hash(fields) if fields.iter().any(|field| field.expires_at.is_some()) => code::EXPIRING_HASH,
        Value::Hash(_) => code::HASH,
        Value::Stream(_) => code::STREAM_2,
    }
}

pub(super) fn write(writer: &mut Writer, value: &Value) {
    match value {
        Value::String(text) => writer.string(text),
        Value::List(elements) | Value::Set(elements) => {
            writer.counted(elements, |writer, element| writer.string(element))
        }
        Value::SortedSet(members) => writer.counted(members, |writer, (member, score)| {
            writer.string(member);
            writer.raw(&score.to_le_bytes());
        }),
        Value::Hash(fields) => hash(writer, fields),
        Value::Stream(stream) => write_stream::write(writer, stream),
    }
}

fn hash(writer: &mut Writer, fields: &[Field]) {
    // Redis refuses a later time, and takes zero for a field that stays.
    let expiry = |field: &Field| field.expires_at.map(|ms| ms.clamp(1, code::EXPIRY_MS_MAX));
    let earliest = fields.iter().filter_map(expiry).min();
    if let Some(earliest) = earliest {
        writer.time(earliest);
    }
    writer.counted(fields, |writer, field| {
        if let Some(earliest) = earliest {
            writer.number(expiry(field).map_or(0, |ms| ms - earliest + 1));
        }
        writer.string(&field.name);
        writer.string(&field.value);
    });
}

//! Writes one value, in the simplest encoding of its type. Redis selects a packed form itself when it loads the value.
//!
//! A value has a head, a body for each of its pieces, and a tail.

use super::value::{Field, StreamId, Value};
use super::writer::Writer;
use super::{code, write_stream};

/// The facts about all pieces of a value, which its head and its tail need.
#[derive(Default)]
pub(super) struct Outline {
    /// The elements of a collection, or the nodes of a stream.
    count: u64,
    /// The first time at which a field expires.
    earliest: Option<u64>,
    entries: u64,
    first_id: Option<StreamId>,
    /// Whether a hash with fields that expire gets the encoding of Valkey.
    is_for_valkey: bool,
}

impl Outline {
    pub(super) fn for_valkey() -> Self {
        Self { is_for_valkey: true, ..Self::default() }
    }

    /// Begins the next value.
    pub(super) fn clear(&mut self) {
        *self = Self { is_for_valkey: self.is_for_valkey, ..Self::default() };
    }

    pub(super) fn add(&mut self, value: &Value) {
        self.count += match value {
            Value::Hash(fields) => {
                self.earliest = fields.iter().filter_map(expiry).chain(self.earliest).min();
                fields.len()
            }
            Value::Stream(stream) => {
                self.entries += stream.entries.len() as u64;
                self.first_id = self.first_id.or(stream.entries.first().map(|(id, _)| *id));
                write_stream::nodes(&stream.entries).len()
            }
            other => other.count(),
        } as u64;
    }

    /// The type of the encoding.
    pub(super) fn kind(&self, value: &Value) -> u8 {
        match value {
            Value::String(_) => code::STRING,
            Value::List(_) => code::LIST,
            Value::Set(_) => code::SET,
            Value::SortedSet(_) => code::SORTED_SET,
            Value::Hash(_) if self.earliest.is_some() && self.is_for_valkey => code::VALKEY_EXPIRING_HASH,
            Value::Hash(_) if self.earliest.is_some() => code::EXPIRING_HASH,
            Value::Hash(_) => code::HASH,
            Value::Stream(_) => code::STREAM_2,
        }
    }
}

pub(super) fn head(writer: &mut Writer, outline: &Outline, value: &Value) {
    if let Some(earliest) = outline.earliest.filter(|_| !outline.is_for_valkey) {
        writer.time(earliest);
    }
    if !matches!(value, Value::String(_)) {
        writer.number(outline.count);
    }
}

pub(super) fn body(writer: &mut Writer, outline: &Outline, value: &Value) {
    match value {
        Value::String(text) => writer.string(text),
        Value::List(elements) | Value::Set(elements) => elements.iter().for_each(|text| writer.string(text)),
        Value::SortedSet(members) => members.iter().for_each(|(member, score)| {
            writer.string(member);
            writer.raw(&score.to_le_bytes());
        }),
        Value::Hash(fields) if outline.earliest.is_some() && outline.is_for_valkey => {
            for field in fields {
                writer.string(&field.name);
                writer.string(&field.value);
                // Valkey reads a signed time, and -1 for a field that stays.
                writer.time(expiry(field).unwrap_or(u64::MAX));
            }
        }
        Value::Hash(fields) => fields.iter().for_each(|field| {
            if let Some(earliest) = outline.earliest {
                writer.number(expiry(field).map_or(0, |ms| ms - earliest + 1));
            }
            writer.string(&field.name);
            writer.string(&field.value);
        }),
        Value::Stream(stream) => write_stream::entries(writer, &stream.entries),
    }
}

/// `last` is the last piece.
pub(super) fn tail(writer: &mut Writer, outline: &Outline, last: &Value) {
    if let Value::Stream(stream) = last {
        write_stream::tail(writer, stream, outline.entries, outline.first_id.unwrap_or_default());
    }
}

/// Redis refuses a later time, and takes zero for a field that stays.
fn expiry(field: &Field) -> Option<u64> {
    field.expires_at.map(|ms| ms.clamp(1, code::EXPIRY_MS_MAX))
}

//! Reads one value of a known type, and checks it.
//!
//! The type is an argument because a file has the key between the type and the value.

use bytes::Bytes;

use super::budget::Budget;
use super::element::Element;
use super::packed::{Form, Packed};
use super::reader::{Reader, Sink};
use super::record::Skip;
use super::value::{Field, Invalid, Value, require, require_distinct};
use super::{bitmap, code, read_stream, template};

/// The kinds of nodes in a list of listpacks.
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// The server that wrote the value. Redis and Valkey use the same numbers for different new types.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Redis,
    Valkey,
}

/// Reads a value, and leaves the reader after it. Returns its last piece, which may be empty.
pub(super) fn read(reader: &mut Reader, kind: u8, dialect: Dialect, sink: Sink) -> Result<Value, Invalid> {
    let sink = &mut |piece| check(&piece).and_then(|()| sink(piece));
    let value = match (dialect, kind) {
        (Dialect::Valkey, code::VALKEY_EXPIRING_HASH) => counted(reader, sink, Value::Hash, valkey_field)?,
        (Dialect::Valkey, code::VALKEY_EXPIRING_HASH..) => return Err(Invalid::Type),
        _ => decode(reader, kind, sink)?,
    };
    if reader.skipped.is_none() {
        check(&value)?;
    }
    Ok(value)
}

fn decode(reader: &mut Reader, kind: u8, sink: Sink) -> Result<Value, Invalid> {
    Ok(match kind {
        code::STRING => Value::String(reader.string()?),
        code::BITMAP => Value::String(bitmap::read(reader)?),
        code::LIST => counted(reader, sink, Value::List, Reader::element)?,
        code::LIST_ZIPLIST => Value::List(reader.packed(Form::Ziplist, packed_element)?),
        code::LIST_OF_ZIPLISTS | code::LIST_OF_LISTPACKS => Value::List(reader.in_pieces(
            |elements| sink(Value::List(elements)),
            |reader, elements| list_node(reader, kind, elements),
        )?),
        code::SET => counted(reader, sink, Value::Set, Reader::element)?,
        code::SET_INTSET => Value::Set(reader.packed(Form::Intset, packed_element)?),
        code::SET_LISTPACK => Value::Set(reader.packed(Form::Listpack, packed_element)?),
        code::EXPIRING_SET_LISTPACK => Value::Set(packed_expiring_set(reader)?),
        code::EXPIRING_SET => skip_expiring_set(reader).map(|()| Value::Set(Vec::new()))?,
        code::SORTED_SET => counted(reader, sink, Value::SortedSet, member)?,
        code::SORTED_SET_TEXT => counted(reader, sink, Value::SortedSet, member_with_text)?,
        code::SORTED_SET_ZIPLIST => Value::SortedSet(reader.packed(Form::Ziplist, packed_member)?),
        code::SORTED_SET_LISTPACK => Value::SortedSet(reader.packed(Form::Listpack, packed_member)?),
        code::HASH => counted(reader, sink, Value::Hash, field)?,
        code::HASH_ZIPMAP => Value::Hash(reader.packed(Form::Zipmap, packed_field)?),
        code::HASH_ZIPLIST => Value::Hash(reader.packed(Form::Ziplist, packed_field)?),
        code::HASH_LISTPACK => Value::Hash(reader.packed(Form::Listpack, packed_field)?),
        code::EXPIRING_HASH_DRAFT => counted(reader, sink, Value::Hash, |reader| expiring_field(reader, 1))?,
        code::EXPIRING_HASH => {
            let earliest = u64::from_le_bytes(reader.source.array()?);
            counted(reader, sink, Value::Hash, |reader| expiring_field(reader, earliest))?
        }
        code::EXPIRING_HASH_LISTPACK_DRAFT | code::EXPIRING_HASH_LISTPACK => {
            if kind == code::EXPIRING_HASH_LISTPACK {
                let _earliest = reader.time()?;
            }
            Value::Hash(reader.packed(Form::Listpack, packed_expiring_field)?)
        }
        code::TEMPLATE_AND_LISTPACK..=code::TEMPLATE_ID_AND_STRINGS => {
            Value::Hash(template::read(reader, kind, sink)?)
        }
        code::STREAM_1 | code::STREAM_2 | code::STREAM_3 | code::STREAM_4 | code::STREAM_5 => {
            Value::Stream(read_stream::read(reader, kind, sink)?)
        }
        _ => return Err(Invalid::Type),
    })
}

fn check(value: &Value) -> Result<(), Invalid> {
    match value {
        Value::String(_) | Value::Stream(_) | Value::List(_) => Ok(()),
        Value::Set(members) => require_distinct(members, |member| member),
        Value::SortedSet(members) => {
            require(members.iter().all(|(_, score)| !score.is_nan()))?;
            require_distinct(members, |(member, _)| member)
        }
        Value::Hash(fields) => {
            require(fields.iter().all(|field| field.expires_at <= Some(code::EXPIRY_MS_MAX)))?;
            require_distinct(fields, |field| &field.name)
        }
    }
}

/// A collection with a count and that many items.
fn counted<'d, T>(
    reader: &mut Reader<'d>,
    sink: Sink,
    value: fn(Vec<T>) -> Value,
    item: impl Fn(&mut Reader<'d>) -> Result<T, Invalid>,
) -> Result<Value, Invalid> {
    let part = |reader: &mut Reader<'d>, items: &mut Vec<T>| item(reader).map(|item| items.push(item));
    reader.in_pieces(|items| sink(value(items)), part).map(value)
}

fn list_node(reader: &mut Reader, kind: u8, elements: &mut Vec<Bytes>) -> Result<(), Invalid> {
    if kind == code::LIST_OF_ZIPLISTS {
        return reader.packed(Form::Ziplist, packed_element).map(|node| elements.extend(node));
    }
    match reader.number()? {
        PLAIN_NODE => elements.push(reader.element()?),
        PACKED_NODE => elements.extend(reader.packed(Form::Listpack, packed_element)?),
        _ => return Err(Invalid::Value),
    }
    Ok(())
}

/// Each member has its expiry after it, or zero. A set keeps this type after its last expiry was removed.
fn packed_expiring_set(reader: &mut Reader) -> Result<Vec<Bytes>, Invalid> {
    let _earliest = reader.time()?;
    let members = reader.packed(Form::Listpack, |packed, budget| {
        Ok((packed_element(packed, budget)?, packed.element()?.unsigned()?))
    })?;
    if members.iter().any(|(_, expires_at)| *expires_at != 0) {
        reader.skipped = Some(Skip::ExpiringMembers);
    }
    Ok(members.into_iter().map(|(member, _)| member).collect())
}

/// A set has this type only while a member expires. Each member has its expiry before it.
fn skip_expiring_set(reader: &mut Reader) -> Result<(), Invalid> {
    let _earliest = reader.time()?;
    for _ in 0..reader.number()? {
        let _expiry = reader.number()?;
        reader.skip_string()?;
    }
    reader.skipped = Some(Skip::ExpiringMembers);
    Ok(())
}

fn member(reader: &mut Reader) -> Result<(Bytes, f64), Invalid> {
    Ok((reader.element()?, f64::from_le_bytes(reader.source.array()?)))
}

fn member_with_text(reader: &mut Reader) -> Result<(Bytes, f64), Invalid> {
    let member = reader.element()?;
    let score = match reader.source.byte()? {
        253 => f64::NAN,
        254 => f64::INFINITY,
        255 => f64::NEG_INFINITY,
        length => Element::Text(&reader.source.take(length.into())?).score()?,
    };
    Ok((member, score))
}

fn field(reader: &mut Reader) -> Result<Field, Invalid> {
    Ok(Field { name: reader.element()?, value: reader.element()?, expires_at: None })
}

/// A number comes before the field: zero if the field stays, or else one more than the time since `earliest`.
fn expiring_field(reader: &mut Reader, earliest: u64) -> Result<Field, Invalid> {
    let expires_at = reader.number()?.checked_sub(1).map(|later| earliest.saturating_add(later));
    Ok(Field { expires_at, ..field(reader)? })
}

/// Valkey allows later times than Redis. They are more than 8,000 years away, so the limit of Redis replaces them.
fn valkey_field(reader: &mut Reader) -> Result<Field, Invalid> {
    let field = field(reader)?;
    Ok(Field { expires_at: reader.time()?.map(|ms| ms.min(code::EXPIRY_MS_MAX)), ..field })
}

fn packed_element(packed: &mut Packed, budget: &mut Budget) -> Result<Bytes, Invalid> {
    packed.element()?.bytes(budget)
}

fn packed_member(packed: &mut Packed, budget: &mut Budget) -> Result<(Bytes, f64), Invalid> {
    Ok((packed_element(packed, budget)?, packed.element()?.score()?))
}

fn packed_field(packed: &mut Packed, budget: &mut Budget) -> Result<Field, Invalid> {
    Ok(Field {
        name: packed_element(packed, budget)?,
        value: packed_element(packed, budget)?,
        expires_at: None,
    })
}

fn packed_expiring_field(packed: &mut Packed, budget: &mut Budget) -> Result<Field, Invalid> {
    let field = packed_field(packed, budget)?;
    Ok(Field { expires_at: Some(packed.element()?.unsigned()?).filter(|ms| *ms != 0), ..field })
}

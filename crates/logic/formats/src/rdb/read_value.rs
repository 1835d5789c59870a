//! Reads one value of a known type, and checks it.
//!
//! The type is an argument because a file has the key between the type and the value.

use bytes::Bytes;

use super::budget::Budget;
use super::element::Element;
use super::packed::{Form, Packed};
use super::reader::Reader;
use super::value::{Field, Invalid, Value, require, require_distinct};
use super::{code, read_stream};

/// The kinds of nodes in a list of listpacks.
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// The server that wrote the value. Redis and Valkey use the same numbers for different new types.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Redis,
    Valkey,
}

/// Reads a value, and leaves the reader after it.
pub(super) fn read(reader: &mut Reader, kind: u8, dialect: Dialect) -> Result<Value, Invalid> {
    let value = match (dialect, kind) {
        (Dialect::Valkey, code::VALKEY_EXPIRING_HASH) => Value::Hash(reader.counted(valkey_field)?),
        (Dialect::Valkey, code::VALKEY_EXPIRING_HASH..) => return Err(Invalid::Type),
        _ => decode(reader, kind)?,
    };
    check(&value)?;
    Ok(value)
}

fn decode(reader: &mut Reader, kind: u8) -> Result<Value, Invalid> {
    Ok(match kind {
        code::STRING => Value::String(reader.string()?),
        code::LIST => Value::List(reader.counted(Reader::element)?),
        code::LIST_ZIPLIST => Value::List(reader.packed(Form::Ziplist, packed_element)?),
        code::LIST_OF_ZIPLISTS | code::LIST_OF_LISTPACKS => Value::List(quicklist(reader, kind)?),
        code::SET => Value::Set(reader.counted(Reader::element)?),
        code::SET_INTSET => Value::Set(reader.packed(Form::Intset, packed_element)?),
        code::SET_LISTPACK => Value::Set(reader.packed(Form::Listpack, packed_element)?),
        code::SORTED_SET => Value::SortedSet(reader.counted(member)?),
        code::SORTED_SET_TEXT => Value::SortedSet(reader.counted(member_with_text)?),
        code::SORTED_SET_ZIPLIST => Value::SortedSet(reader.packed(Form::Ziplist, packed_member)?),
        code::SORTED_SET_LISTPACK => Value::SortedSet(reader.packed(Form::Listpack, packed_member)?),
        code::HASH => Value::Hash(reader.counted(field)?),
        code::HASH_ZIPMAP => Value::Hash(reader.packed(Form::Zipmap, packed_field)?),
        code::HASH_ZIPLIST => Value::Hash(reader.packed(Form::Ziplist, packed_field)?),
        code::HASH_LISTPACK => Value::Hash(reader.packed(Form::Listpack, packed_field)?),
        code::EXPIRING_HASH_DRAFT => Value::Hash(reader.counted(|reader| expiring_field(reader, 1))?),
        code::EXPIRING_HASH => {
            let earliest = reader.cursor.unsigned(8)?;
            Value::Hash(reader.counted(|reader| expiring_field(reader, earliest))?)
        }
        code::EXPIRING_HASH_LISTPACK_DRAFT | code::EXPIRING_HASH_LISTPACK => {
            if kind == code::EXPIRING_HASH_LISTPACK {
                let _earliest = reader.time()?;
            }
            Value::Hash(reader.packed(Form::Listpack, packed_expiring_field)?)
        }
        code::STREAM_1 | code::STREAM_2 | code::STREAM_3 | code::STREAM_4 | code::STREAM_5 => {
            Value::Stream(read_stream::read(reader, kind)?)
        }
        _ => return Err(Invalid::Type),
    })
}

fn check(value: &Value) -> Result<(), Invalid> {
    match value {
        Value::String(_) | Value::Stream(_) => Ok(()),
        Value::List(elements) => require(!elements.is_empty()),
        Value::Set(members) => {
            require(!members.is_empty())?;
            require_distinct(members, |member| member)
        }
        Value::SortedSet(members) => {
            require(!members.is_empty() && members.iter().all(|(_, score)| !score.is_nan()))?;
            require_distinct(members, |(member, _)| member)
        }
        Value::Hash(fields) => {
            require(
                !fields.is_empty()
                    && fields.iter().all(|field| field.expires_at <= Some(code::EXPIRY_MS_MAX)),
            )?;
            require_distinct(fields, |field| &field.name)
        }
    }
}

fn quicklist(reader: &mut Reader, kind: u8) -> Result<Vec<Bytes>, Invalid> {
    let mut elements = Vec::new();
    for _ in 0..reader.number()? {
        if kind == code::LIST_OF_ZIPLISTS {
            elements.extend(reader.packed(Form::Ziplist, packed_element)?);
            continue;
        }
        match reader.number()? {
            PLAIN_NODE => elements.push(reader.element()?),
            PACKED_NODE => elements.extend(reader.packed(Form::Listpack, packed_element)?),
            _ => return Err(Invalid::Value),
        }
    }
    Ok(elements)
}

fn member(reader: &mut Reader) -> Result<(Bytes, f64), Invalid> {
    Ok((reader.element()?, f64::from_le_bytes(reader.cursor.array()?)))
}

fn member_with_text(reader: &mut Reader) -> Result<(Bytes, f64), Invalid> {
    let member = reader.element()?;
    let score = match reader.cursor.byte()? {
        253 => f64::NAN,
        254 => f64::INFINITY,
        255 => f64::NEG_INFINITY,
        length => Element::Text(reader.cursor.take(length.into())?).score()?,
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

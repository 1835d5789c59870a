//! Commands for the bits of a value.

use bytes::Bytes;
use slipring_service::redis_flags::{BITMAPS, DENYOOM, FAST, READS, READS_AND_UPDATES, VARIABLE};
use slipring_service::{RedisCall, RedisCommand, RedisReply};

use super::bit_query::{BitQuery, sought_bit};
use super::{Made, SYNTAX, ask, command, error, read_string, refusal};
use crate::Kv;
use crate::bits::{BitField, BitOperation, Overflow};
use crate::request::{Found, Request, Response};

pub(super) const COMMANDS: &[RedisCommand<Kv>] = &[
    command(
        "bitcount",
        "key [start end [BYTE | BIT]]",
        BITMAPS | READS,
        |call| query(call, BitQuery::count(call), 0),
        ("2.6.0", "Returns the number of bits that are 1."),
    ),
    command(
        "bitfield",
        "key [GET encoding offset | [OVERFLOW (WRAP | SAT | FAIL)] (SET encoding offset value | INCRBY encoding offset \
         increment)]...",
        BITMAPS | READS_AND_UPDATES | DENYOOM | VARIABLE,
        |call| ask(Request::Bits { operations: operations(call)? }, numbers),
        ("3.2.0", "Reads and changes numbers of any width within a value."),
    ),
    command(
        "bitfield_ro",
        "key [GET encoding offset]...",
        BITMAPS | READS | FAST,
        read_fields,
        ("6.0.0", "Reads numbers of any width within a value."),
    ),
    command(
        "bitpos",
        "key bit [start [end [BYTE | BIT]]]",
        BITMAPS | READS,
        |call| {
            let is_one = sought_bit(call)?;
            query(call, BitQuery::position(call), if is_one { -1 } else { 0 })
        },
        ("2.8.7", "Returns the position of the first bit that is 1, or 0."),
    ),
    command(
        "getbit",
        "key offset",
        BITMAPS | READS | FAST,
        |call| change_bit(BitOperation::Get(bit_at(call)?)),
        ("2.2.0", "Returns a bit of a value."),
    ),
    command(
        "setbit",
        "key offset bit",
        BITMAPS | READS_AND_UPDATES | DENYOOM,
        set,
        ("2.2.0", "Changes a bit of a value. Returns the old one."),
    ),
];

const INVALID_BIT: RedisReply = error("ERR bit is not an integer or out of range");
const INVALID_OFFSET: RedisReply = error("ERR bit offset is not an integer or out of range");
const INVALID_TYPE: RedisReply =
    error("ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.");
/// The number of bits in the longest value of Redis. A change after the longest one of this server gets another error.
const OFFSET_END: u64 = 1 << 32;

fn set(call: &RedisCall<'_>) -> Made {
    let field = bit_at(call)?;
    match call.integer(1) {
        Ok(bit @ (0 | 1)) => change_bit(BitOperation::Set(field, bit, Overflow::Wrap)),
        _ => Err(INVALID_BIT),
    }
}

/// The bit at the first argument.
fn bit_at(call: &RedisCall<'_>) -> Result<BitField, RedisReply> {
    Ok(BitField { offset: offset(&call.bytes(0), None)?, bits: 1, is_signed: false })
}

/// Replies with one bit.
fn change_bit(operation: BitOperation) -> Made {
    ask(Request::Bits { operations: vec![operation] }, |response| match numbers(response) {
        RedisReply::List(bits) => bits.into_iter().next().unwrap_or(RedisReply::Null),
        refusal => refusal,
    })
}

fn numbers(response: Response) -> RedisReply {
    match response {
        Response::Numbers { numbers, .. } => {
            let reply = |number: Option<i64>| number.map_or(RedisReply::Null, RedisReply::Integer);
            RedisReply::List(numbers.into_iter().map(reply).collect())
        }
        other => refusal(&other),
    }
}

fn read_fields(call: &RedisCall<'_>) -> Made {
    let operations = operations(call)?;
    if !operations.iter().all(BitOperation::is_read) {
        return Err(error("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    ask(Request::Bits { operations }, numbers)
}

/// Parses the operations of BITFIELD.
fn operations(call: &RedisCall<'_>) -> Result<Vec<BitOperation>, RedisReply> {
    let (mut operations, mut overflow, mut at) = (Vec::new(), Overflow::Wrap, 0);
    while let Some(word) = call.arguments.get(at) {
        let is = |name: &str, more: usize| {
            word.eq_ignore_ascii_case(name.as_bytes()) && at + more < call.arguments.len()
        };
        if is("overflow", 1) {
            overflow = overflow_of(&call.bytes(at + 1))?;
            at += 2;
        } else if is("get", 2) {
            operations.push(BitOperation::Get(field(call, at + 1)?));
            at += 3;
        } else if is("set", 3) {
            operations.push(BitOperation::Set(field(call, at + 1)?, call.integer(at + 3)?, overflow));
            at += 4;
        } else if is("incrby", 3) {
            operations.push(BitOperation::Add(field(call, at + 1)?, call.integer(at + 3)?, overflow));
            at += 4;
        } else {
            return Err(SYNTAX);
        }
    }
    Ok(operations)
}

fn overflow_of(word: &Bytes) -> Result<Overflow, RedisReply> {
    match word.to_ascii_lowercase().as_slice() {
        b"wrap" => Ok(Overflow::Wrap),
        b"sat" => Ok(Overflow::Saturate),
        b"fail" => Ok(Overflow::Fail),
        _ => Err(error("ERR Invalid OVERFLOW type specified")),
    }
}

/// The field in two arguments: a type such as `u8`, and an offset.
fn field(call: &RedisCall<'_>, at: usize) -> Result<BitField, RedisReply> {
    let kind = call.bytes(at);
    let (is_signed, bits, bits_max) = match kind.split_first() {
        Some((b'i', bits)) => (true, bits, 64),
        Some((b'u', bits)) => (false, bits, 63),
        _ => return Err(INVALID_TYPE),
    };
    let bits = slipring_service::integer(bits).filter(|bits| (1..=bits_max).contains(bits));
    let bits = bits.ok_or(INVALID_TYPE)?;
    Ok(BitField { offset: offset(&call.bytes(at + 1), Some(bits))?, bits: bits as u8, is_signed })
}

/// The position of a bit. After `#`, it is a number of fields of this width.
fn offset(word: &[u8], bits: Option<i64>) -> Result<u64, RedisReply> {
    let (word, unit) = match (word.strip_prefix(b"#"), bits) {
        (Some(number), Some(bits)) => (number, bits),
        _ => (word, 1),
    };
    let offset = slipring_service::integer(word).and_then(|number| number.checked_mul(unit));
    let offset = offset.and_then(|offset| u64::try_from(offset).ok());
    offset.filter(|offset| *offset < OFFSET_END).ok_or(INVALID_OFFSET)
}

/// Redis checks the range only if the key has a value.
fn query(call: &RedisCall<'_>, query: Result<BitQuery, RedisReply>, if_absent: i64) -> Made {
    read_string(call, move |found| match (found, query) {
        (None, _) => RedisReply::Integer(if_absent),
        (_, Err(invalid)) => invalid,
        (Some(Found { value, .. }), Ok(query)) => {
            let answer = query.answer(value.len(), value.len(), &mut |_| Ok(value.clone()));
            RedisReply::Integer(answer.expect("the only piece is at hand"))
        }
    })
}

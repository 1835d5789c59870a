//! Commands for the bits of a value.

use std::ops::Range;

use bytes::Bytes;
use slipring_service::redis_flags::{BITMAPS, DENYOOM, FAST, READS, READS_AND_UPDATES, VARIABLE};
use slipring_service::{RedisCall, RedisCommand, RedisReply};

use super::strings::{clamped, is_reversed, within};
use super::{Made, SYNTAX, ask, command, error, read_string, refusal};
use crate::Kv;
use crate::bits::{self, BitField, BitOperation, Overflow};
use crate::request::{Request, Response};

pub(super) const COMMANDS: &[RedisCommand<Kv>] = &[
    command(
        "bitcount",
        "key [start end [BYTE | BIT]]",
        BITMAPS | READS,
        count,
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
        position,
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

/// A range in the arguments. Without an end, it reaches to the end of the value.
struct Span {
    start: i64,
    end: Option<i64>,
    is_in_bits: bool,
}

impl Span {
    const ALL: Self = Self { start: 0, end: None, is_in_bits: false };

    /// The bits of the range, in a value of `length` bytes.
    fn bits(&self, length: usize, within: fn(usize, i64, i64) -> Range<usize>) -> Range<usize> {
        let (units, bits) = if self.is_in_bits { (length * 8, 1) } else { (length, 8) };
        let range = within(units, self.start, self.end.unwrap_or(-1));
        range.start * bits..range.end * bits
    }
}

/// Whether the unit at an argument is `BIT` instead of `BYTE`.
fn is_in_bits(call: &RedisCall<'_>, at: usize) -> Result<bool, RedisReply> {
    match call.bytes(at).to_ascii_lowercase().as_slice() {
        b"bit" => Ok(true),
        b"byte" => Ok(false),
        _ if call.arguments.len() <= at => Ok(false),
        _ => Err(SYNTAX),
    }
}

fn count(call: &RedisCall<'_>) -> Made {
    let span = counted(call);
    // Redis checks the range only if the key has a value.
    read_string(call, move |found| match (found, span) {
        (None, _) => RedisReply::Integer(0),
        (_, Err(invalid)) => invalid,
        (Some(found), Ok(span)) => {
            let range = span.bits(found.value.len(), within);
            RedisReply::Integer(bits::count(&found.value, range) as i64)
        }
    })
}

fn counted(call: &RedisCall<'_>) -> Result<Span, RedisReply> {
    if call.arguments.is_empty() {
        return Ok(Span::ALL);
    }
    if !(2..=3).contains(&call.arguments.len()) {
        return Err(SYNTAX);
    }
    let (start, end) = (call.integer(0)?, call.integer(1)?);
    // Redis ignores the unit of such a range.
    let is_in_bits = !is_reversed(start, end) && is_in_bits(call, 2)?;
    Ok(Span { start, end: Some(end), is_in_bits })
}

fn position(call: &RedisCall<'_>) -> Made {
    let is_one = match call.integer(0)? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(error("ERR The bit argument must be 1 or 0.")),
    };
    let span = searched(call);
    read_string(call, move |found| match (found, span) {
        (None, _) => RedisReply::Integer(if is_one { -1 } else { 0 }),
        (_, Err(invalid)) => invalid,
        (Some(found), Ok(span)) => RedisReply::Integer(first(&found.value, is_one, &span)),
    })
}

fn searched(call: &RedisCall<'_>) -> Result<Span, RedisReply> {
    match call.arguments.len() {
        1 => Ok(Span::ALL),
        length @ 2..=4 => {
            let (start, is_in_bits) = (call.integer(1)?, is_in_bits(call, 3)?);
            let end = if length > 2 { Some(call.integer(2)?) } else { None };
            Ok(Span { start, end, is_in_bits })
        }
        _ => Err(SYNTAX),
    }
}

/// The position of a bit, or -1. Without an end, the value counts as if zeros followed it.
fn first(value: &[u8], is_one: bool, span: &Span) -> i64 {
    let range = span.bits(value.len(), clamped);
    let has_more = !is_one && span.end.is_none() && !range.is_empty();
    match bits::first(value, is_one, range) {
        Some(at) => at as i64,
        None if has_more => value.len() as i64 * 8,
        None => -1,
    }
}

//! Commands for strings and numbers.

use std::ops::Range;

use bytes::Bytes;
use slipring_service::redis_flags::{
    ADDS, ALL_OR_NONE, ALL_SUCCEEDED, DENYOOM, DIFFERS, FAST, INSERTS, LOOKS, MINIMUM, MULTI_SHARD,
    OVERWRITES, READS, READS_AND_UPDATES, STRINGS, TAKES, UPDATES,
};
use slipring_service::{RedisCall, RedisCommand, RedisReply};

use super::set::instant;
use super::{
    Made, QUEUE, ask, changed, command, error, get_or, integer, ok, previous, read_string, refusal, value,
};
use crate::Kv;
use crate::comparison::digest;
use crate::request::{Condition, Expiry, Found, Request, Response};

pub(super) const COMMANDS: &[RedisCommand<Kv>] = &[
    command(
        "append",
        "key value",
        STRINGS | ADDS | DENYOOM | FAST,
        |call| ask(Request::Append { tail: call.bytes(0) }, integer),
        ("2.0.0", "Adds to the end of a value. Returns its length."),
    ),
    command(
        "decr",
        "key",
        ADDS_TO,
        |_| ask(Request::Add { delta: -1 }, integer),
        ("1.0.0", "Subtracts 1 from a whole number."),
    ),
    command(
        "decrby",
        "key decrement",
        ADDS_TO,
        |call| match call.integer(0)?.checked_neg() {
            None => Err(error("ERR decrement would overflow")),
            Some(delta) => ask(Request::Add { delta }, integer),
        },
        ("1.0.0", "Subtracts from a whole number."),
    ),
    command(
        "digest",
        "key",
        GETS | FAST,
        |call| {
            read_string(call, |found| {
                found.map_or(RedisReply::Null, |found| RedisReply::Text(digest(&found.value).into()))
            })
        },
        ("8.4.0", "Returns the XXH3 hash of a value, for IFDEQ and IFDNE."),
    ),
    command("get", "key", GETS | FAST, |call| get_or(call, || QUEUE, value), ("1.0.0", "Returns a value.")),
    command(
        "getdel",
        "key",
        STRINGS | TAKES | FAST,
        |_| ask(Request::Take, value),
        ("6.2.0", "Returns a value and deletes it."),
    ),
    command("getrange", "key start end", GETS, range, ("2.4.0", "Returns a part of a value.")),
    command(
        "getset",
        "key value",
        ADDS_TO,
        |call| ask(set(call.bytes(0), Expiry::Default, Condition::Always, true), previous),
        ("1.0.0", "Replaces a value. Returns the old one."),
    ),
    command(
        "incr",
        "key",
        ADDS_TO,
        |_| ask(Request::Add { delta: 1 }, integer),
        ("1.0.0", "Adds 1 to a whole number."),
    ),
    command(
        "incrby",
        "key increment",
        ADDS_TO,
        |call| ask(Request::Add { delta: call.integer(0)? }, integer),
        ("1.0.0", "Adds to a whole number."),
    ),
    command(
        "incrbyfloat",
        "key decimal",
        DIFFERS | ADDS_TO,
        |call| ask(Request::AddFloat { delta: call.bytes(0) }, decimal),
        ("2.6.0", "Adds to a decimal number. Rounds only numbers with more than 17 digits after the point."),
    ),
    command(
        "mget",
        "key...",
        GETS | FAST | MULTI_SHARD,
        |call| {
            get_or(
                call,
                || RedisReply::Null,
                |response| {
                    if response == Response::OTHER_KIND { RedisReply::Null } else { value(response) }
                },
            )
        },
        ("1.0.0", "Returns the values of several keys."),
    ),
    command(
        "mset",
        "(key value)...",
        DIFFERS | SETS | MULTI_SHARD | ALL_SUCCEEDED,
        |call| ask(Request::set(call.bytes(0)), ok),
        ("1.0.1", "Writes several values, atomically only in a strong bucket."),
    ),
    command(
        "msetnx",
        "(key value)...",
        DIFFERS | STRINGS | INSERTS | DENYOOM | MULTI_SHARD | MINIMUM | ALL_OR_NONE,
        insert,
        (
            "1.0.1",
            "Writes several values if none of their keys has one. In a quorum bucket, the keys need one hash tag.",
        ),
    ),
    command(
        "psetex",
        "key milliseconds value",
        SETS,
        |call| set_for(call, 1, "ERR invalid expire time in 'psetex' command"),
        ("2.6.0", "Writes a value that expires after some milliseconds."),
    ),
    command(
        "setex",
        "key seconds value",
        SETS,
        |call| set_for(call, 1_000, "ERR invalid expire time in 'setex' command"),
        ("2.0.0", "Writes a value that expires after some seconds."),
    ),
    command(
        "setnx",
        "key value",
        DIFFERS | STRINGS | INSERTS | DENYOOM | FAST,
        insert,
        ("1.0.0", "Writes a value if its key has none. It is a lock only in a strong bucket."),
    ),
    command(
        "setrange",
        "key offset value",
        STRINGS | UPDATES | DENYOOM,
        |call| match u64::try_from(call.integer(0)?) {
            Err(_) => Err(error("ERR offset is out of range")),
            Ok(offset) => ask(Request::SetRange { offset, part: call.bytes(1) }, integer),
        },
        ("2.2.0", "Overwrites a part of a value. Returns its length."),
    ),
    command(
        "strlen",
        "key",
        STRINGS | LOOKS | FAST,
        |call| {
            read_string(call, |found| RedisReply::Integer(found.map_or(0, |found| found.value.len() as i64)))
        },
        ("2.2.0", "Returns the length of a value."),
    ),
    command(
        "substr",
        "key start end",
        GETS,
        range,
        ("1.0.0", "Returns a part of a value, as GETRANGE does."),
    ),
];

const GETS: u64 = STRINGS | READS;
const ADDS_TO: u64 = STRINGS | READS_AND_UPDATES | DENYOOM | FAST;
const SETS: u64 = STRINGS | OVERWRITES | DENYOOM;

pub(super) fn set(value: Bytes, expiry: Expiry, condition: Condition, returns_previous: bool) -> Request {
    Request::Set { value, expiry, condition, returns_previous, seen: None }
}

fn insert(call: &RedisCall<'_>) -> Made {
    ask(set(call.bytes(0), Expiry::Default, Condition::IfAbsent, false), changed)
}

fn set_for(call: &RedisCall<'_>, unit_ms: i64, invalid: &'static str) -> Made {
    match instant(call, call.integer(0)?, unit_ms, true) {
        Some(at) => ask(set(call.bytes(1), Expiry::At(at), Condition::Always, false), ok),
        None => Err(error(invalid)),
    }
}

fn decimal(response: Response) -> RedisReply {
    match response {
        Response::Value(Some(Found { value, .. })) => RedisReply::Text(value),
        Response::NotANumber => error("ERR value is not a valid float"),
        Response::Overflow => error("ERR increment would produce NaN or Infinity"),
        other => refusal(&other),
    }
}

fn range(call: &RedisCall<'_>) -> Made {
    let (from, to) = (call.integer(0)?, call.integer(1)?);
    read_string(call, move |found| {
        let value = found.map(|found| found.value).unwrap_or_default();
        let part = value.slice(within(value.len(), from, to));
        // A waiting reply counts with its own length, so a short one must not keep the value alive.
        RedisReply::Text(if part.len() < value.len() / 2 { part.to_vec().into() } else { part })
    })
}

/// The part of a value from one index to another, both included. Negative indexes count from the end.
#[must_use]
pub fn within(length: usize, from: i64, to: i64) -> Range<usize> {
    if is_reversed(from, to) { 0..0 } else { clamped(length, from, to) }
}

/// Whether Redis returns nothing, even if both indexes are before the beginning and would become 0.
pub(super) fn is_reversed(from: i64, to: i64) -> bool {
    from < 0 && to < 0 && from > to
}

/// The same, without this exception.
pub(super) fn clamped(length: usize, from: i64, to: i64) -> Range<usize> {
    let length = length as i64;
    let index = |at: i64| if at < 0 { length.saturating_add(at).max(0) } else { at };
    let (from, to) = (index(from), index(to).min(length - 1));
    if from > to { 0..0 } else { from as usize..to as usize + 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_counts_from_both_ends() {
        for (from, to, expected) in [
            (0, -1, "hello"),
            (1, 2, "el"),
            (-3, -2, "ll"),
            (3, 1, ""),
            (9, 12, ""),
            (-99, 0, "h"),
            (-98, -99, ""),
            (-99, -98, "h"),
        ] {
            assert_eq!(&"hello"[within(5, from, to)], expected, "{from} {to}");
        }
        assert_eq!(within(0, 0, -1), 0..0);
    }
}

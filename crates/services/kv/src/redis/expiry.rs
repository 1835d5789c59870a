//! Commands for the expiry of values.

use slipring_service::redis_flags::{FAST, GENERIC, READS, UPDATES, VARYING};
use slipring_service::{RedisCall, RedisCommand, RedisReply};

use super::{Made, ask, changed, command, error, read};
use crate::Kv;
use crate::request::{ExpireIf, Found, PAST, Request};

pub(super) const COMMANDS: &[RedisCommand<Kv>] = &[
    command(
        "expire",
        "key seconds [NX | XX | GT | LT]",
        SETS,
        |call| expire(call, 1_000, true, "ERR invalid expire time in 'expire' command"),
        ("1.0.0", "Sets the time to live of a value in seconds."),
    ),
    command(
        "expireat",
        "key unix-time-seconds [NX | XX | GT | LT]",
        SETS,
        |call| expire(call, 1_000, false, "ERR invalid expire time in 'expireat' command"),
        ("1.2.0", "Sets the time at which a value expires, in seconds."),
    ),
    command(
        "expiretime",
        "key",
        TELLS,
        |call| expiry(call, false, |ms| ms / 1000),
        ("7.0.0", "Returns the time at which a value expires, in seconds."),
    ),
    command(
        "persist",
        "key",
        SETS,
        |_| ask(Request::Persist, changed),
        ("2.2.0", "Removes the expiry of a value."),
    ),
    command(
        "pexpire",
        "key milliseconds [NX | XX | GT | LT]",
        SETS,
        |call| expire(call, 1, true, "ERR invalid expire time in 'pexpire' command"),
        ("2.6.0", "Sets the time to live of a value in milliseconds."),
    ),
    command(
        "pexpireat",
        "key unix-time-milliseconds [NX | XX | GT | LT]",
        SETS,
        |call| expire(call, 1, false, "ERR invalid expire time in 'pexpireat' command"),
        ("2.6.0", "Sets the time at which a value expires, in milliseconds."),
    ),
    command(
        "pexpiretime",
        "key",
        TELLS,
        |call| expiry(call, false, |ms| ms),
        ("7.0.0", "Returns the time at which a value expires, in milliseconds."),
    ),
    command(
        "pttl",
        "key",
        TELLS | VARYING,
        |call| expiry(call, true, |ms| ms),
        ("2.6.0", "Returns the time to live of a value in milliseconds."),
    ),
    command(
        "ttl",
        "key",
        TELLS | VARYING,
        // Redis rounds to the nearest second.
        |call| expiry(call, true, |ms| (ms + 500) / 1000),
        ("1.0.0", "Returns the time to live of a value in seconds."),
    ),
];

const SETS: u64 = GENERIC | UPDATES | FAST;
const TELLS: u64 = GENERIC | READS | FAST;

fn expire(call: &RedisCall<'_>, unit_ms: i64, is_relative: bool, invalid: &'static str) -> Made {
    let only = expire_if(call)?;
    let time = call.integer(0)?;
    let now_ms = if is_relative { call.start_ttl() } else { call.now_ms() };
    let base = if is_relative { now_ms as i64 } else { 0 };
    let at = time.checked_mul(unit_ms).and_then(|ms| ms.checked_add(base)).ok_or(error(invalid))?;
    let at = u64::try_from(at).ok().filter(|at| *at > now_ms).unwrap_or(PAST);
    ask(Request::Expire { at, only }, changed)
}

/// The conditions of EXPIRE and similar commands.
fn expire_if(call: &RedisCall<'_>) -> Result<ExpireIf, RedisReply> {
    let mut only = ExpireIf { none: false, some: false, later: false, earlier: false };
    for (at, option) in call.arguments.iter().enumerate().skip(1) {
        match option.to_ascii_lowercase().as_slice() {
            b"nx" => only.none = true,
            b"xx" => only.some = true,
            b"gt" => only.later = true,
            b"lt" => only.earlier = true,
            _ => return Err(RedisReply::error(format!("ERR Unsupported option {}", shown(&call.text(at))))),
        }
    }
    if only.none && (only.some || only.later || only.earlier) {
        return Err(error("ERR NX and XX, GT or LT options at the same time are not compatible"));
    }
    if only.later && only.earlier {
        return Err(error("ERR GT and LT options at the same time are not compatible"));
    }
    Ok(only)
}

/// The beginning of an option, up to the first NUL, as in Redis.
fn shown(option: &str) -> String {
    option.chars().take(128).take_while(|letter| *letter != '\0').collect()
}

/// Replies when a value expires, in the unit of `from_ms`: -1 if never, -2 if the key has no value.
fn expiry(call: &RedisCall<'_>, is_relative: bool, from_ms: fn(u64) -> u64) -> Made {
    let base_ms = if is_relative { call.now_ms() } else { 0 };
    read(move |found| {
        RedisReply::Integer(match found {
            None => -2,
            Some(Found { expires_at: None, .. }) => -1,
            Some(Found { expires_at: Some(at), .. }) => from_ms(at.saturating_sub(base_ms)) as i64,
        })
    })
}

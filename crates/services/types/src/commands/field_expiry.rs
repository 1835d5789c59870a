//! Commands for the expiry of a hash's fields.

use bytes::Bytes;
use slipring_service::redis_flags::*;

use super::hashes::open;
use crate::call::Call;
use crate::command::{Command, command};
use crate::fault::{Done, ensure};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "hexpire",
        "key seconds [NX | XX | GT | LT] FIELDS numfields field...",
        SETS,
        |call| expire(call, 1000, true),
        ("7.4.0", "Sets the time to live of fields in seconds."),
    ),
    command(
        "hexpireat",
        "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field...",
        SETS,
        |call| expire(call, 1000, false),
        ("7.4.0", "Sets the time at which fields expire, in seconds."),
    ),
    command(
        "hexpiretime",
        FIELDS,
        READS | FAST,
        |call| expiry(call, 1000, false),
        ("7.4.0", "Returns the times at which fields expire, in seconds."),
    ),
    command("hpersist", FIELDS, UPDATES | FAST, persist, ("7.4.0", "Removes the expiry of fields.")),
    command(
        "hpexpire",
        "key milliseconds [NX | XX | GT | LT] FIELDS numfields field...",
        SETS,
        |call| expire(call, 1, true),
        ("7.4.0", "Sets the time to live of fields in milliseconds."),
    ),
    command(
        "hpexpireat",
        "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field...",
        SETS,
        |call| expire(call, 1, false),
        ("7.4.0", "Sets the time at which fields expire, in milliseconds."),
    ),
    command(
        "hpexpiretime",
        FIELDS,
        READS | FAST,
        |call| expiry(call, 1, false),
        ("7.4.0", "Returns the times at which fields expire, in milliseconds."),
    ),
    command(
        "hpttl",
        FIELDS,
        READS | FAST,
        |call| expiry(call, 1, true),
        ("7.4.0", "Returns the times to live of fields in milliseconds."),
    ),
    command(
        "httl",
        FIELDS,
        READS | FAST,
        |call| expiry(call, 1000, true),
        ("7.4.0", "Returns the times to live of fields in seconds."),
    ),
];

const FIELDS: &str = "key FIELDS numfields field...";
const SETS: Flags = UPDATES | DENYOOM | FAST;

/// The latest expiry that Redis accepts.
const TIME_MS_MAX: u64 = (1 << 46) - 1;
/// The replies for a field that is absent, and for one without an expiry.
const ABSENT: i64 = -2;
const LASTING: i64 = -1;
pub(super) const NOT_POSITIVE: &str = "ERR Number of fields must be a positive integer";

/// The fields after the word `FIELDS` at an index.
pub(super) fn names<'c>(call: &Call<'c>, at: usize, not_positive: &'static str) -> Done<&'c [Bytes]> {
    ensure(call.is(at, "fields"), "ERR Mandatory argument FIELDS is missing or not at the right position")?;
    let (count, names) = (call.count(at + 1, 1, not_positive)?, call.rest(at + 2));
    ensure(count == names.len(), "ERR The `numfields` parameter must match the number of arguments")
        .map(|()| names)
}

/// The expiry that the word at an index names, in Unix milliseconds.
pub(super) fn deadline(call: &Call<'_>, index: usize, unit_ms: u64, is_relative: bool) -> Done<u64> {
    let time = u64::try_from(call.integer(index)?).map_err(|_| "ERR invalid expire time, must be >= 0")?;
    let at = time.saturating_mul(unit_ms).saturating_add(if is_relative { call.now_ms() } else { 0 });
    if at > TIME_MS_MAX {
        return Err(format!("ERR invalid expire time in '{}' command", call.name()).into());
    }
    Ok(at)
}

fn expire(call: &mut Call<'_>, unit_ms: u64, is_relative: bool) -> Done {
    let (mut hash, now_ms) = (open(call)?, call.now_ms());
    let at = deadline(call, 2, unit_ms, is_relative)?;
    let condition = call.option(3);
    let has_condition = matches!(condition.as_str(), "nx" | "xx" | "gt" | "lt");
    let names =
        names(call, 3 + usize::from(has_condition), "ERR Parameter `numFields` should be greater than 0")?;
    let is_met = |before: Option<u64>| match condition.as_str() {
        "nx" => before.is_none(),
        "xx" => before.is_some(),
        "gt" => before.is_some_and(|before| at > before),
        "lt" => before.is_none_or(|before| at < before),
        _ => true,
    };
    let mut event = None;
    call.out.array(names.len());
    for name in names {
        call.out.integer(match hash.get(name)? {
            None => ABSENT,
            Some(field) if !is_met(field.expires_at) => 0,
            Some(_) if at <= now_ms => {
                event = Some("hdel");
                hash.remove(name).map(|_| 2)?
            }
            Some(field) => {
                event = Some("hexpire");
                hash.expire(name, &field, Some(at)).map(|()| 1)?
            }
        });
    }
    if event == Some("hexpire") {
        call.keys.note_expiry(at);
    }
    Ok(event.map_or(Ok(()), |event| hash.save(event))?)
}

fn persist(call: &mut Call<'_>) -> Done {
    let (mut hash, mut is_changed) = (open(call)?, false);
    let names = names(call, 2, NOT_POSITIVE)?;
    call.out.array(names.len());
    for name in names {
        call.out.integer(match hash.get(name)? {
            None => ABSENT,
            Some(field) if field.expires_at.is_none() => LASTING,
            Some(field) => {
                is_changed = true;
                hash.expire(name, &field, None).map(|()| 1)?
            }
        });
    }
    if is_changed { Ok(hash.save("hpersist")?) } else { Ok(()) }
}

fn expiry(call: &mut Call<'_>, unit_ms: u64, is_relative: bool) -> Done {
    let (hash, base) = (open(call)?, if is_relative { call.now_ms() } else { 0 });
    let names = names(call, 2, NOT_POSITIVE)?;
    call.out.array(names.len());
    for name in names {
        let time = |at: u64| (at - base).div_ceil(unit_ms) as i64;
        call.out.integer(hash.get(name)?.map_or(ABSENT, |field| field.expires_at.map_or(LASTING, time)));
    }
    Ok(())
}

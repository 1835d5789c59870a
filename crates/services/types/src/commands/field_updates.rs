//! Commands that read or write fields of a hash, and delete them or change their expiry in the same step.
//!
//! Errors and events are those of Redis 8.8. `NX` and `XX` come from Valkey 9.1.

use bytes::Bytes;
use slipring_service::redis_flags::*;

use super::field_expiry::{NOT_POSITIVE, deadline, names};
use super::hashes::open;
use crate::call::Call;
use crate::command::{Command, command};
use crate::fault::{Done, SYNTAX, ensure, shown};
use crate::hash::Hash;

pub(super) const COMMANDS: &[Command] = &[
    command(
        "hgetdel",
        "key FIELDS numfields field...",
        WRITE | RW | ACCESS | DELETE | FAST,
        get_and_delete,
        ("8.0.0", "Returns the values of fields, and deletes them."),
    ),
    command(
        "hgetex",
        "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] \
         FIELDS numfields field...",
        UPDATES | ACCESS | FAST,
        get_and_expire,
        ("8.0.0", "Returns the values of fields, and changes their expiry."),
    ),
    command(
        "hsetex",
        "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
         PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields (field value)...",
        UPDATES | DENYOOM | FAST,
        set,
        ("8.0.0", "Writes fields with an expiry. Returns 1, or 0 if a condition fails."),
    ),
];

#[derive(Clone, Copy)]
enum Expiry {
    Keep,
    Never,
    At(u64),
    /// The time has passed, so the field is deleted.
    Past,
}

/// The options of HGETEX and HSETEX, which may come in any order.
#[derive(Default)]
struct Options<'c> {
    expiry: Option<Expiry>,
    /// `Some(false)` means that it must be absent.
    needs_key: Option<bool>,
    needs_fields: Option<bool>,
    /// The names, in HSETEX each with its value.
    fields: &'c [Bytes],
}

impl<'c> Options<'c> {
    fn read(call: &Call<'c>) -> Done<Self> {
        let is_set = call.is(0, "hsetex");
        let second_expiry = match is_set {
            true => "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
            false => "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
        };
        let mut options = Self::default();
        let mut at = 2;
        while at < call.len() {
            match call.option(at).as_str() {
                "fields" => {
                    ensure(options.fields.is_empty(), "ERR FIELDS keyword specified multiple times")?;
                    options.fields = fields_after(call, at, if is_set { 2 } else { 1 })?;
                    at += 1 + options.fields.len();
                }
                unit @ ("ex" | "px" | "exat" | "pxat") => {
                    ensure(options.expiry.is_none(), second_expiry)?;
                    at += 1;
                    ensure(at < call.len(), "ERR missing expire time")?;
                    let unit_ms = if unit.starts_with('e') { 1000 } else { 1 };
                    let end_ms = deadline(call, at, unit_ms, !unit.ends_with("at"))?;
                    options.expiry =
                        Some(if end_ms > call.now_ms() { Expiry::At(end_ms) } else { Expiry::Past });
                }
                "persist" if !is_set => {
                    ensure(options.expiry.replace(Expiry::Never).is_none(), second_expiry)?
                }
                "keepttl" if is_set => ensure(options.expiry.replace(Expiry::Keep).is_none(), second_expiry)?,
                word @ ("fnx" | "fxx") if is_set => ensure(
                    options.needs_fields.replace(word == "fxx").is_none(),
                    "ERR Only one of FXX or FNX arguments can be specified",
                )?,
                word @ ("nx" | "xx") if is_set => {
                    ensure(options.needs_key.replace(word == "xx").is_none(), SYNTAX)?
                }
                _ => return Err(format!("ERR unknown argument: {}", shown(call.word(at))).into()),
            }
            at += 1;
        }
        ensure(!options.fields.is_empty(), "ERR missing FIELDS argument")?;
        Ok(options)
    }
}

/// The words that the option `FIELDS` at an index counts.
fn fields_after<'c>(call: &Call<'c>, at: usize, words_per_field: usize) -> Done<&'c [Bytes]> {
    const INVALID: &str = "ERR invalid number of fields";
    if at + 1 == call.len() {
        return Err(call.wrong_arity());
    }
    let count = call.count(at + 1, 1, INVALID)?;
    ensure(i32::try_from(count).is_ok(), INVALID)?;
    Ok(call.rest(at + 2).get(..count * words_per_field).ok_or("ERR wrong number of arguments")?)
}

fn get_and_delete(call: &mut Call<'_>) -> Done {
    let hash = open(call)?;
    let names = names(call, 2, NOT_POSITIVE)?;
    get(call, hash, names, Expiry::Past)
}

fn get_and_expire(call: &mut Call<'_>) -> Done {
    let hash = open(call)?;
    let options = Options::read(call)?;
    get(call, hash, options.fields, options.expiry.unwrap_or(Expiry::Keep))
}

fn get(call: &mut Call<'_>, mut hash: Hash<'_>, names: &[Bytes], expiry: Expiry) -> Done {
    let mut event = None;
    call.out.array(names.len());
    for name in names {
        let Some(field) = hash.get(name)? else {
            call.out.null();
            continue;
        };
        call.out.bulk(&field.value)?;
        match expiry {
            Expiry::At(end_ms) => {
                hash.expire(name, &field, Some(end_ms))?;
                call.keys.note_expiry(end_ms);
                event = Some("hexpire");
            }
            Expiry::Past => {
                hash.remove(name)?;
                event = Some("hdel");
            }
            Expiry::Never if field.expires_at.is_some() => {
                hash.expire(name, &field, None)?;
                event = Some("hpersist");
            }
            Expiry::Never | Expiry::Keep => {}
        }
    }
    Ok(event.map_or(Ok(()), |event| hash.save(event))?)
}

fn set(call: &mut Call<'_>) -> Done {
    let options = Options::read(call)?;
    let (pairs, _) = options.fields.as_chunks();
    let mut hash = open(call)?;
    let mut is_met = options.needs_key.is_none_or(|is_needed| is_needed == hash.pages.exists);
    if let Some(is_needed) = options.needs_fields {
        for [name, _] in pairs {
            is_met &= hash.get(name)?.is_some() == is_needed;
        }
    }
    call.out.count(is_met.into());
    if !is_met {
        return Ok(());
    }
    let expiry = options.expiry.unwrap_or(Expiry::Never);
    for [name, value] in pairs {
        let expires_at = match expiry {
            Expiry::At(end_ms) => Some(end_ms),
            Expiry::Keep => hash.get(name)?.and_then(|field| field.expires_at),
            Expiry::Never | Expiry::Past => None,
        };
        hash.put(name, value, expires_at)?;
    }
    hash.save("hset")?;
    match expiry {
        Expiry::At(end_ms) => {
            call.keys.note_expiry(end_ms);
            hash.pages.note("hexpire");
        }
        Expiry::Past => {
            let mut hash = open(call)?;
            for [name, _] in pairs {
                hash.remove(name)?;
            }
            hash.save("hdel")?;
        }
        Expiry::Keep | Expiry::Never => {}
    }
    Ok(())
}

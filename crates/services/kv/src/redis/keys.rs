//! Commands for keys of any type.

use slipring_service::RedisCommand;
use slipring_service::redis_flags::{DELETES, DIFFERS, FAST, GENERIC, LOOKS, MULTI_SHARD, SUM, VARYING};

use super::{Made, ask, changed, command, error, read, value};
use crate::Kv;
use crate::request::{Request, Response};
use slipring_service::RedisReply::{Integer, Null, Text, Word};

pub(super) const COMMANDS: &[RedisCommand<Kv>] = &[
    command(
        "del",
        "key...",
        GENERIC | DELETES | MULTI_SHARD | SUM,
        |_| delete(),
        ("1.0.0", "Deletes keys. Returns the number of deleted keys."),
    ),
    command(
        "exists",
        "key...",
        GENERIC | LOOKS | FAST | MULTI_SHARD | SUM,
        |_| exists(),
        ("1.0.0", "Returns the number of keys that have a value."),
    ),
    command(
        "memory|usage",
        "key [SAMPLES count]",
        LOOKS,
        |call| {
            let bytes = call.key.len() as i64 + RECORD_BYTES;
            match call.arguments {
                [] => {}
                [option, _] if option.eq_ignore_ascii_case(b"samples") => {
                    if call.integer(1)? < 0 {
                        return Err(super::SYNTAX);
                    }
                }
                _ => return Err(super::SYNTAX),
            }
            read(move |found| found.map_or(Null, |found| Integer(found.value.len() as i64 + bytes)))
        },
        ("4.0.0", "Returns the approximate memory usage of a key and its value."),
    ),
    command(
        "object|encoding",
        "key",
        GENERIC | LOOKS | VARYING,
        |_| read(|found| found.map_or(Null, |found| Text(encoding_of(&found.value).into()))),
        ("2.2.3", "Returns the encoding that Redis would use for the value."),
    ),
    command(
        "object|freq",
        "key",
        GENERIC | LOOKS | VARYING,
        |_| read(|found| found.map_or(Null, |_| error(NO_FREQUENCY))),
        ("4.0.0", "Returns the logarithmic count of the uses of a key, under an LFU policy."),
    ),
    command(
        "object|idletime",
        "key",
        DIFFERS | GENERIC | LOOKS | VARYING,
        |_| {
            ask(Request::Age, |response| match response {
                Response::Integer(ms) => Integer(ms / 1000),
                other => value(other),
            })
        },
        ("2.2.3", "Returns the seconds since the last use of a key. A quorum bucket counts only writes."),
    ),
    command(
        "object|refcount",
        "key",
        GENERIC | LOOKS | VARYING,
        |_| read(|found| found.map_or(Null, |_| Integer(1))),
        ("2.2.3", "Returns 1 if the key has a value."),
    ),
    command(
        "touch",
        "key...",
        GENERIC | LOOKS | FAST | MULTI_SHARD | SUM,
        |_| exists(),
        ("3.2.1", "Returns the number of keys that have a value."),
    ),
    command(
        "type",
        "key",
        GENERIC | LOOKS | FAST,
        |call| {
            super::get_or(
                call,
                || Word("queue"),
                |response| match response {
                    Response::Value(found) => Word(if found.is_some() { "string" } else { "none" }),
                    other => super::refusal(&other),
                },
            )
        },
        ("1.0.0", "Returns the type of a value."),
    ),
    command(
        "unlink",
        "key...",
        GENERIC | DELETES | FAST | MULTI_SHARD | SUM,
        |_| delete(),
        ("4.0.0", "Deletes keys, as DEL does."),
    ),
];

/// The approximate overhead of a record.
pub const RECORD_BYTES: i64 = 96;
/// The reply of a Redis server with an eviction policy that does not count reads.
const NO_FREQUENCY: &str = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
                            switching between policies at runtime LRU and LFU data will take some time to adjust.";

fn delete() -> Made {
    ask(Request::Delete { seen: None }, changed)
}

fn exists() -> Made {
    ask(Request::Get, |response| Integer((response != Response::Value(None)).into()))
}

/// The name of the encoding that Redis would choose.
fn encoding_of(value: &[u8]) -> &'static str {
    match slipring_service::integer(value) {
        Some(_) => "int",
        None if value.len() <= 44 => "embstr",
        None => "raw",
    }
}

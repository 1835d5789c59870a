//! Commands that move or copy a value to another key.

use slipring_service::redis_flags::{
    ACCESS, DELETE, DENYOOM, DIFFERS, FAST, GENERIC, INSERTS_OTHER, REPLACES_OTHER, RO, RW, WRITE,
};
use slipring_service::{RedisCall, RedisCommand, RedisReply};

use super::{Made, SYNTAX, ask, changed, command, error, ok, read};
use crate::Kv;
use crate::request::{Condition, Request, Response};

pub(super) const COMMANDS: &[RedisCommand<Kv>] = &[
    command(
        "copy",
        "source destination [DB destination-db] [REPLACE]",
        DIFFERS | GENERIC | WRITE | RO | ACCESS | DENYOOM | REPLACES_OTHER,
        copy,
        (
            "6.2.0",
            "Copies a value to another key or database. Within a quorum bucket, the keys need one hash tag.",
        ),
    ),
    command(
        "rename",
        "key newkey",
        DIFFERS | MOVES | REPLACES_OTHER,
        |call| rename(call, Condition::Always, RedisReply::Ok, ok),
        ("1.0.0", "Moves a value to another key. In a quorum bucket, the keys need one hash tag."),
    ),
    command(
        "renamenx",
        "key newkey",
        DIFFERS | MOVES | FAST | INSERTS_OTHER,
        |call| rename(call, Condition::IfAbsent, RedisReply::Integer(0), changed),
        (
            "1.0.0",
            "Moves a value to another key if that has none. In a quorum bucket, the keys need one hash tag.",
        ),
    ),
];

const MOVES: u64 = GENERIC | WRITE | RW | ACCESS | DELETE;

/// `same` is the reply if both keys are the same one.
fn rename(
    call: &RedisCall<'_>,
    condition: Condition,
    same: RedisReply,
    reply: fn(Response) -> RedisReply,
) -> Made {
    const MISSING: RedisReply = error("ERR no such key");
    let key = call.bytes(0);
    if key == *call.key {
        return read(|found| found.map_or(MISSING, |_| same));
    }
    ask(Request::CopyTo { key, condition, moves: true }, move |response| match response {
        Response::Value(None) => MISSING,
        other => reply(other),
    })
}

fn copy(call: &RedisCall<'_>) -> Made {
    let (key, mut condition, mut at) = (call.bytes(0), Condition::IfAbsent, 1);
    let mut names_database = false;
    while let Some(option) = call.arguments.get(at) {
        if option.eq_ignore_ascii_case(b"replace") {
            condition = Condition::Always;
        } else if option.eq_ignore_ascii_case(b"db") && at + 1 < call.arguments.len() {
            at += 1;
            call.integer(at)?;
            names_database = true;
        } else {
            return Err(SYNTAX);
        }
        at += 1;
    }
    // The gateway copies between databases, and removes the option if it names the selected one.
    if names_database {
        return Err(error(
            "ERR COPY to another database is not allowed from script; send it after the script",
        ));
    }
    if key == *call.key {
        return Err(error("ERR source and destination objects are the same"));
    }
    ask(Request::CopyTo { key, condition, moves: false }, |response| match response {
        Response::Value(None) => RedisReply::Integer(0),
        other => changed(other),
    })
}

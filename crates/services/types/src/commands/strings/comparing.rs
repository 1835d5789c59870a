//! Commands that change a string only if a comparison holds. Source: the replies of Redis 8.8 and Valkey 9.1.
//!
//! The key-value service has no request for these, and programs match on its list of requests.

use bytes::Bytes;
use slipring_kv::{ComparingSet, Comparison, WRONG_TYPE};
use slipring_model::EventClass;
use slipring_service::redis_flags::*;
use slipring_service::{Kind, RedisReply};

use super::KvCommand;
use crate::call::{Call, Effects};
use crate::command::{Command, command};
use crate::fault::{Done, SYNTAX, ensure};

pub(crate) const COMMANDS: &[Command] = &[
    command(
        "delex",
        "key [IFEQ comparison | IFNE comparison | IFDEQ digest | IFDNE digest]",
        WRITE | RW | DELETE | VARIABLE | FAST,
        delete,
        ("8.4.0", "Deletes a key if its value or its digest meets a condition. Returns 1 if it did."),
    ),
    command(
        "delifeq",
        "key value",
        WRITE | RM | DELETE | FAST,
        delete_if_equal,
        ("9.0.0", "Deletes a string if it has this value. Returns 1 if it had."),
    ),
];

/// The whole value of a key. `other_kind` is the error for a collection or a queue.
pub(super) fn string(call: &Call<'_>, key: &Bytes, other_kind: &'static str) -> Done<Option<Bytes>> {
    let Some(header) = call.keys.get_whole(key)? else { return Ok(None) };
    // Only a strong bucket has queues: elsewhere the same bytes are a string.
    ensure(header.kind == Kind::String && !call.keys.is_queue(key)?, other_kind)?;
    Ok(Some(header.value))
}

/// Decides the comparison of a `SET`, and runs `plain_set` with the same outcome.
pub(super) fn set(
    plain_set: &KvCommand,
    call: &Call<'_>,
    set: ComparingSet,
    effects: &mut Effects,
) -> Done<RedisReply> {
    let ComparingSet { comparison, mut arguments } = set;
    if let Some(rejection) = plain_set.rejection(call, &arguments) {
        return Ok(rejection);
    }
    let value = string(call, call.word(1), WRONG_TYPE)?;
    if !comparison.holds(value.as_deref())? {
        // This condition fails too, and `GET` still has its reply and its events.
        arguments.push(if value.is_some() { "nx" } else { "xx" }.into());
    }
    plain_set.run_request(call, &arguments, effects)
}

fn delete(call: &mut Call<'_>) -> Done {
    let [option, operand] = match call.rest(2) {
        [] => return KvCommand::named("del").ok_or(SYNTAX)?.run(call, &mut Effects::default()),
        [option, operand] => [option, operand],
        _ => return Err(call.wrong_arity()),
    };
    let key = call.word(1);
    let Some(value) = string(call, key, "ERR Key should be of string type if conditions are specified")?
    else {
        call.keys.note(key, EventClass::Missing, "keymiss");
        call.out.count(0);
        return Ok(());
    };
    let comparison =
        Comparison::read(option, operand).ok_or("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")?;
    delete_if(call, comparison.holds(Some(&value))?)
}

fn delete_if_equal(call: &mut Call<'_>) -> Done {
    let header = call.keys.get_whole(call.word(1))?;
    ensure(header.as_ref().is_none_or(|header| header.kind == Kind::String), WRONG_TYPE)?;
    let is_equal = header.is_some_and(|header| header.value == call.word(2));
    delete_if(call, is_equal)
}

fn delete_if(call: &mut Call<'_>, holds: bool) -> Done {
    if holds {
        let key = call.word(1);
        call.keys.remove(key)?;
        call.keys.note(key, EventClass::Generic, "del");
    }
    call.out.count(holds.into());
    Ok(())
}

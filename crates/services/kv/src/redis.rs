//! The Redis commands for strings, and those for keys of any type.

mod bit_query;
mod bitmaps;
mod bitop;
mod dump;
mod expiry;
mod keys;
mod lcs;
mod multi_set;
mod rename;
mod set;
mod strings;

use std::sync::LazyLock;

use slipring_service::redis_flags::Flags;
use slipring_service::{RedisCall, RedisCommand, RedisReply, RedisRequest};

pub use bit_query::BitQuery;
pub use keys::RECORD_BYTES;
pub use multi_set::MultiSet;
pub use set::ComparingSet;
pub use strings::within as part_of_string;

use crate::Kv;
use crate::request::{Found, Request, Response};

/// A request with the function for its reply, or the reply to wrong arguments.
type Made = Result<RedisRequest<Kv>, RedisReply>;

/// The error of Redis for a command on a key of another kind.
pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
const QUEUE: RedisReply =
    error("WRONGTYPE the key is a queue; read it with `slipring queue`, or copy it with `slipring export`");
/// The reply to an option that no request can express. In a bucket of this service, a keyspace runs such a command.
const NEEDS_KEYSPACE: RedisReply =
    error("ERR this option needs a bucket of the service kv; nothing was done: SELECT one");
const SYNTAX: RedisReply = error("ERR syntax error");

/// All commands.
pub(crate) static COMMANDS: LazyLock<Vec<RedisCommand<Kv>>> = LazyLock::new(|| GROUPS.concat());
const GROUPS: [&[RedisCommand<Kv>]; 10] = [
    bitmaps::COMMANDS,
    bitop::COMMANDS,
    dump::COMMANDS,
    expiry::COMMANDS,
    keys::COMMANDS,
    lcs::COMMANDS,
    multi_set::COMMANDS,
    rename::COMMANDS,
    set::COMMANDS,
    strings::COMMANDS,
];

/// Describes a command. `doc` has the first version of Redis with it, and a sentence.
const fn command(
    name: &'static str,
    arguments: &'static str,
    flags: Flags,
    run: fn(&RedisCall<'_>) -> Made,
    doc: (&'static str, &'static str),
) -> RedisCommand<Kv> {
    RedisCommand { name, arguments, summary: doc.1, since: doc.0, flags, run }
}

const fn error(text: &'static str) -> RedisReply {
    RedisReply::Error(std::borrow::Cow::Borrowed(text))
}

fn ask(request: Request, reply: impl FnOnce(Response) -> RedisReply + Send + Sync + 'static) -> Made {
    Ok(RedisRequest::new(request, reply))
}

/// Reads the value. `reply` makes the reply from it.
fn read(reply: impl FnOnce(Option<Found>) -> RedisReply + Send + Sync + 'static) -> Made {
    ask(Request::Get, |response| match response.into_value() {
        Response::Value(found) => reply(found),
        other => refusal(&other),
    })
}

/// As [`read`], for a command that would take the header of a queue for a string.
fn read_string(
    call: &RedisCall<'_>,
    reply: impl FnOnce(Option<Found>) -> RedisReply + Send + Sync + 'static,
) -> Made {
    get_or(
        call,
        || QUEUE,
        |response| match response {
            Response::Value(found) => reply(found),
            other => refusal(&other),
        },
    )
}

/// Reads a key, with another reply for a queue. Only a strong bucket has queues: elsewhere the same bytes are a string.
fn get_or(
    call: &RedisCall<'_>,
    for_queue: impl FnOnce() -> RedisReply + Send + Sync + 'static,
    reply: impl FnOnce(Response) -> RedisReply + Send + Sync + 'static,
) -> Made {
    // A closure that captured the kind of the bucket would need an allocation.
    if !call.is_strong() {
        return ask(Request::Get, reply);
    }
    ask(
        Request::Get,
        |response| if response.is_of_queue() { for_queue() } else { reply(response.into_value()) },
    )
}

/// Replies with the value, or null.
fn value(response: Response) -> RedisReply {
    match response {
        Response::Value(Some(found)) => RedisReply::Text(found.value),
        Response::Value(None) => RedisReply::Null,
        other => refusal(&other),
    }
}

/// Replies with `OK`, or null if nothing was written.
fn ok(response: Response) -> RedisReply {
    match response {
        Response::Written { done: true, .. } => RedisReply::Ok,
        Response::Written { done: false, .. } => RedisReply::Null,
        other => refusal(&other),
    }
}

/// Replies with the previous value, or null.
fn previous(response: Response) -> RedisReply {
    match response {
        Response::Written { previous, .. } => previous.map_or(RedisReply::Null, RedisReply::Text),
        other => refusal(&other),
    }
}

/// Replies with 1 if the request changed the key, else 0.
fn changed(response: Response) -> RedisReply {
    match response {
        Response::Written { done, .. } => RedisReply::Integer(done.into()),
        other => refusal(&other),
    }
}

/// Replies with a number.
fn integer(response: Response) -> RedisReply {
    match response {
        Response::Integer(number) => RedisReply::Integer(number),
        other => refusal(&other),
    }
}

/// Replies with an error to a response that the command has no other reply to.
fn refusal(response: &Response) -> RedisReply {
    error(match response {
        Response::NotANumber => "ERR value is not an integer or out of range",
        Response::Overflow => "ERR increment or decrement would overflow",
        Response::TooLarge => "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        other if *other == Response::OTHER_KIND => WRONG_TYPE,
        Response::Conflict => {
            "CONFLICT another client wrote the key after this client read it; read it again"
        }
        _ => "INTERNAL the application returned a response of the wrong kind; please report this bug",
    })
}

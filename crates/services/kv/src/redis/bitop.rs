//! BITOP: combines the bits of values.

use bytes::Bytes;
use slipring_service::redis_flags::{BITMAPS, DENYOOM, DIFFERS, OVERWRITES, READS_OTHERS};
use slipring_service::{RedisCall, RedisCommand};

use super::{Made, NEEDS_KEYSPACE, SYNTAX, ask, command, error, integer};
use crate::Kv;
use crate::bitwise::{Bitwise, Tally};
use crate::request::Request;

pub(super) const COMMANDS: &[RedisCommand<Kv>] = &[command(
    "bitop",
    "(AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE) destkey key...",
    DIFFERS | BITMAPS | OVERWRITES | DENYOOM | READS_OTHERS,
    combine,
    (
        "2.6.0",
        "Writes the result of a bitwise operation. Returns its length. A quorum bucket needs one hash tag.",
    ),
)];

fn combine(call: &RedisCall<'_>) -> Made {
    let operation = match call.bytes(0).to_ascii_lowercase().as_slice() {
        b"and" => Bitwise::And,
        b"or" => Bitwise::Or,
        b"xor" => Bitwise::Xor,
        b"not" => Bitwise::Not,
        other if Tally::named(other).is_some() => return Err(NEEDS_KEYSPACE),
        _ => return Err(SYNTAX),
    };
    let keys: Vec<Bytes> = call.arguments.iter().skip(1).cloned().collect();
    if operation == Bitwise::Not && keys.len() != 1 {
        return Err(error("ERR BITOP NOT must be called with a single source key."));
    }
    ask(Request::Combine { operation, keys }, integer)
}

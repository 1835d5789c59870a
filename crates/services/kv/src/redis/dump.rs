//! DUMP and RESTORE, which move values from and to other servers.

use slipring_service::redis_flags::{DANGEROUS, DENYOOM, DIFFERS, GENERIC, OVERWRITES, READS, VARYING};
use slipring_service::{QUEUE_MARK, RedisCall, RedisCommand, RedisReply};

use super::{Made, QUEUE, SYNTAX, ask, command, error, ok, read, refusal};
use crate::Kv;
use crate::payload::{self, InvalidPayload};
use crate::request::{Expiry, Request, Response};

pub(super) const COMMANDS: &[RedisCommand<Kv>] = &[
    command(
        "dump",
        "key",
        GENERIC | READS | VARYING,
        |call| {
            let is_strong = call.is_strong();
            ask(Request::Get, move |response| {
                let is_queue = is_strong && response.is_of_queue();
                match response.into_value() {
                    Response::Value(Some(found)) if is_queue && has_messages(&found.value) => QUEUE,
                    Response::Value(Some(found)) => RedisReply::Text(payload::encode(found.value).into()),
                    Response::Value(None) => RedisReply::Null,
                    other => refusal(&other),
                }
            })
        },
        ("2.6.0", "Returns a value in the format for RESTORE."),
    ),
    command(
        "restore",
        "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        DIFFERS | GENERIC | OVERWRITES | DENYOOM | DANGEROUS,
        restore,
        ("2.6.0", "Writes a value from DUMP. A quorum bucket takes no list and no stream."),
    ),
];

/// Whether the header of a queue counts messages. A copy of an empty queue needs only its header.
fn has_messages(value: &[u8]) -> bool {
    // The first counters are those of waiting, leased and dead messages.
    let mut counters = value.iter().skip(QUEUE_MARK.len()).take(size_of::<[u64; 3]>());
    counters.any(|byte| *byte != 0)
}

const BUSY: RedisReply = error("BUSYKEY Target key name already exists.");

/// Options that are checked and then ignored: the option, its greatest value, and the error for a wrong one.
const IGNORED: [(&[u8], i64, &str); 2] = [
    (b"idletime", i64::MAX, "ERR Invalid IDLETIME value, must be >= 0"),
    (b"freq", 255, "ERR Invalid FREQ value, must be >= 0 and <= 255"),
];

#[derive(Default)]
struct Options {
    replaces: bool,
    is_absolute: bool,
}

impl Options {
    fn read(call: &RedisCall<'_>) -> Result<Self, RedisReply> {
        let (mut options, mut ignored, mut at) = (Self::default(), None, 2);
        while let Some(word) = call.arguments.get(at) {
            let word = word.to_ascii_lowercase();
            let known = IGNORED.iter().find(|(name, ..)| *name == word && at + 1 < call.arguments.len());
            match (word.as_slice(), known) {
                (b"replace", _) => options.replaces = true,
                (b"absttl", _) => options.is_absolute = true,
                (name, Some((_, most, invalid))) if ignored.as_deref().is_none_or(|other| other == name) => {
                    at += 1;
                    if !(0..=*most).contains(&call.integer(at)?) {
                        return Err(error(invalid));
                    }
                    ignored = Some(word);
                }
                _ => return Err(SYNTAX),
            }
            at += 1;
        }
        Ok(options)
    }
}

fn restore(call: &RedisCall<'_>) -> Made {
    let options = Options::read(call)?;
    let expiry = match (expiry(call, options.is_absolute), options.replaces) {
        (Ok(expiry), _) => expiry,
        (Err(invalid), true) => return Err(invalid),
        // Redis looks for the key first.
        (Err(invalid), false) => return read(move |found| found.map_or(invalid, |_| BUSY)),
    };
    let request = Request::Restore { payload: call.bytes(1), expiry, replaces: options.replaces };
    ask(request, |response| match response {
        Response::Written { done: false, .. } => BUSY,
        Response::InvalidPayload(invalid) => error(match invalid {
            InvalidPayload::Checksum => "ERR DUMP payload version or checksum are wrong",
            InvalidPayload::Value => "ERR Bad data format",
            InvalidPayload::Type => {
                "ERR the payload is no string, and this bucket has only strings; run `slipring bucket convert NAME --preset strong`"
            }
        }),
        other => ok(other),
    })
}

/// The expiry in the first argument after the key.
fn expiry(call: &RedisCall<'_>, is_absolute: bool) -> Result<Expiry, RedisReply> {
    let base = if is_absolute { 0 } else { call.start_ttl() };
    match u64::try_from(call.integer(0)?) {
        Err(_) => Err(error("ERR Invalid TTL value, must be >= 0")),
        Ok(0) => Ok(Expiry::Default),
        Ok(ms) => Ok(Expiry::At(base.saturating_add(ms))),
    }
}

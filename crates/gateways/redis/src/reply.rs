//! Replies of services, and errors in the words of the Redis protocol.

use slipring_formats::resp::Sink;
use slipring_model::{Error, ErrorKind};
use slipring_node::RedisOutcome;
use slipring_service::{Lookup, RedisReply};
use slipring_tasks::run_for;

use super::spec::flags::Combination;
use super::write::{Counts, Writer};

/// Writes the reply of a service, or the error of the platform.
#[inline(always)]
pub(crate) fn write(result: Result<RedisOutcome, Error>, writer: &mut Writer) {
    match result {
        Err(error) => writer.error(error_text(&error)),
        Ok(RedisOutcome { reply, lookup }) => {
            count(lookup, &mut writer.counts);
            match &reply {
                // The two most common replies need no call.
                RedisReply::Ok => writer.ok(),
                RedisReply::Text(bytes) => run_for(bytes.len(), || writer.bulk(bytes)),
                other => write_reply(other, writer),
            }
        }
    }
}

/// Writes one reply to several requests: an error if there is one.
pub(crate) fn write_combined(outcomes: &[RedisOutcome], combination: Combination, writer: &mut Writer) {
    outcomes.iter().for_each(|outcome| count(outcome.lookup, &mut writer.counts));
    let replies = || outcomes.iter().map(|outcome| &outcome.reply);
    if let Some(error) = replies().find(|reply| matches!(reply, RedisReply::Error(_))) {
        return write_reply(error, writer);
    }
    let numbers = replies().map(|reply| if let RedisReply::Integer(number) = reply { *number } else { 0 });
    match combination {
        Combination::Sum => writer.integer(numbers.fold(0, i64::saturating_add)),
        Combination::Minimum => writer.integer(numbers.min().unwrap_or_default()),
        Combination::AllSucceeded | Combination::Array => writer.ok(),
    }
}

fn write_reply(reply: &RedisReply, writer: &mut Writer) {
    match reply {
        RedisReply::Text(bytes) => run_for(bytes.len(), || writer.bulk(bytes)),
        RedisReply::List(items) => {
            writer.array(items.len());
            items.iter().for_each(|item| write_reply(item, writer));
        }
        RedisReply::Map(items) => {
            writer.map(items.len());
            for (name, item) in items {
                write_reply(name, writer);
                write_reply(item, writer);
            }
        }
        RedisReply::Error(text) => writer.error(text.as_ref()),
        simple => write_simple(simple, &mut writer.sink()),
    }
}

/// Writes a reply that contains no others.
#[inline]
pub(crate) fn write_simple(reply: &RedisReply, sink: &mut Sink<'_>) {
    match reply {
        RedisReply::Null => sink.null(),
        RedisReply::Ok => sink.ok(),
        RedisReply::Word(word) => sink.simple(word),
        RedisReply::Integer(number) => sink.integer(*number),
        RedisReply::Text(bytes) => sink.bulk(bytes),
        RedisReply::Error(text) => sink.error(text.as_bytes()),
        RedisReply::List(_) | RedisReply::Map(_) => unreachable!("the caller writes the items"),
    }
}

/// Counts a read in the statistics, and notes the earliest expiry for client-side caching.
#[inline(always)]
fn count(lookup: Option<Lookup>, counts: &mut Counts) {
    match lookup {
        Some(Lookup::Found { expires_at }) => {
            counts.hits += 1;
            counts.note_expiry(expires_at);
        }
        Some(Lookup::Missing) => counts.misses += 1,
        None => {}
    }
}

/// An error of the platform as this protocol writes it. No other place translates its kinds.
pub(crate) fn error_text(error: &Error) -> String {
    // Clients recognize this reply by its whole text.
    if error.is_over_limit() {
        return "OOM command not allowed when used memory > 'maxmemory'.".to_owned();
    }
    let prefix = match error.kind {
        ErrorKind::Invalid => "ERR",
        ErrorKind::Conflict => "CONFLICT",
        ErrorKind::Unavailable if slipring_node::is_busy(error) => "BUSY",
        ErrorKind::Unavailable => "NOREPLICAS",
        ErrorKind::Overloaded => "OVERLOADED",
        ErrorKind::OutcomeUnknown => "UNKNOWN",
        ErrorKind::Corrupt => "CORRUPT",
        ErrorKind::Forbidden => "NOPERM",
        _ => "INTERNAL",
    };
    format!("{prefix} {}", error.message)
}

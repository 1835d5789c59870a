//! Commands for collections without a Redis connection, for the handles of the library.

use std::time::Duration;

use bytes::Bytes;
use slipring_formats::resp::{Digits, Element, Elements};
use slipring_model::{BucketId, Error, ErrorKind};
use slipring_node::accounts::{current_caller, with_all_rights};
use slipring_node::{CallOptions, Internals, Node};
use tokio::time::{Instant, timeout};

use super::batch::{Batch, CallKind};
use super::message::Task;
use super::replies::Response;
use super::{RETRY_INTERVAL, TABLE};
use crate::spec::flags::{BLOCKING, READONLY};

/// The commands of the handles. Each uses only the key that is its first argument.
const COMMANDS: &str = "hdel hget hgetall hincrby hlen hscan hset sadd scard sismember smembers srem sscan \
                        blpop lindex llen lpop lpush lrange lset ltrim rpop rpush zadd zcard zcount zincrby \
                        zpopmax zpopmin zrange zrangebyscore zrank zrem zrevrange zrevrank zscan zscore";

/// Runs a command on the key that is its first argument, with the permissions of the current caller. Returns its reply in RESP2.
///
/// A blocking command waits for its timeout, but at most for `wait_max`.
///
/// # Errors
/// `Invalid` for an error reply, or if the handles or the bucket do not have the command. Also those of any request.
pub async fn run_command(
    node: &Node,
    bucket: BucketId,
    words: Vec<Bytes>,
    options: CallOptions,
    wait_max: Duration,
) -> Result<Bytes, Error> {
    let invalid = |message: String| Error::new(ErrorKind::Invalid, message);
    let table = TABLE.get().ok_or_else(|| invalid("the node has no Redis commands".to_owned()))?;
    let spec = table.catalogue.find(&words);
    if !COMMANDS.split(' ').any(|offered| offered == spec.name) {
        return Err(invalid(format!("the command must be one of: {COMMANDS}; nothing was done")));
    }
    // Further arguments of `BLPOP` would be further keys.
    if !spec.accepts(words.len()) || (spec.has(BLOCKING) && words.len() != 3) {
        return Err(invalid(format!("wrong number of arguments for {}; nothing was done", spec.name)));
    }
    if let Some(caller) = current_caller()
        && spec.check(&caller, Some(bucket), &words).is_err()
    {
        let message = format!(
            "the user \"{}\" may not run {} on this key. `slipring user list` shows the permissions",
            caller.name(),
            spec.name
        );
        return Err(Error::new(ErrorKind::Forbidden, message));
    }
    Internals::of(node)
        .check_collections(bucket)
        .map_err(|problem| invalid(format!("the bucket has no collections, because {problem}")))?;
    let key = words.get(1).cloned().unwrap_or_default();
    let wake_up = spec.has(BLOCKING).then(|| Internals::of(node).waiter());
    let began = Instant::now();
    let mut is_retry = false;
    loop {
        let task = Task::Command {
            redelivers: false,
            exempt_lists: Vec::new(),
            reports_effects: false,
            waiter: wake_up.as_ref().map(|wake_up| wake_up.waiter),
            is_retry,
            is_limited: false,
            is_reported: false,
            is_no_touch: false,
        };
        let batch = Batch::of(CallKind::of(task, spec.has(READONLY)), &words);
        // The node would also demand the permissions of `GET` or `SET`.
        let call = with_all_rights(|| super::call(node, bucket, key.clone(), batch, options));
        let response = Response::only(call.await)?;
        let left = response.details.blocked.and_then(|(limit_ms, _)| {
            Duration::from_millis(limit_ms).min(wait_max).checked_sub(began.elapsed())
        });
        let (Some(left), Some(wake_up)) = (left, &wake_up) else {
            if response.reply.starts_with(b"-") {
                values(&response.reply).map_err(invalid)?;
            }
            return Ok(response.reply);
        };
        // The next attempt follows in either case.
        let _ = timeout(left.min(RETRY_INTERVAL), wake_up.next()).await;
        is_retry = true;
    }
}

/// The values in a reply of RESP2, without the arrays around them.
///
/// # Errors
/// The text of an error in the reply.
pub fn values(reply: &Bytes) -> Result<Vec<Option<Bytes>>, String> {
    let mut values = Vec::new();
    for element in Elements::of(reply) {
        match element {
            Element::Error(text) => {
                return Err(String::from_utf8_lossy(text.strip_prefix(b"ERR ").unwrap_or(text)).into_owned());
            }
            Element::Bulk(bytes) | Element::Simple(bytes) => values.push(Some(reply.slice_ref(bytes))),
            Element::Integer(number) => values.push(Some(Bytes::copy_from_slice(&Digits::signed(number)))),
            Element::Absent => values.push(None),
            _ => {}
        }
    }
    Ok(values)
}

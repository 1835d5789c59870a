//! Commands for collections from inside the process, for the handles of the library.

use std::time::Duration;

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind};
use slipring_node::{CallOptions, Node};
use slipring_resp::{Digits, Element, Elements};
use tokio::time::{Instant, timeout};

use super::message::{Request, Response, Task};
use super::words::Words;
use super::{EXECUTOR, RETRY_INTERVAL, TABLE};
use crate::spec::flags::{BLOCKING, READONLY};

/// Runs a valid command on the key that is its first argument. Returns the strings, numbers and absent values of its reply.
///
/// A blocking command waits as it would on a Redis port.
///
/// # Errors
/// `Invalid` for an error in the reply, or if the bucket does not have the command. Also those of any request.
pub async fn run_command(
    node: &Node,
    bucket: BucketId,
    words: Vec<Bytes>,
    options: CallOptions,
) -> Result<Vec<Option<Bytes>>, Error> {
    let invalid = |message: String| Error::new(ErrorKind::Invalid, message);
    node.check_collections(bucket)
        .map_err(|problem| invalid(format!("the bucket has no collections, because {problem}")))?;
    let table = TABLE.get().ok_or_else(|| invalid("the node has no Redis commands".to_owned()))?;
    let words = Words::from_iter(words);
    let spec = table.catalogue.find(&words);
    let key = words.get(1).cloned().unwrap_or_default();
    let wake_up = spec.has(BLOCKING).then(|| node.waiter());
    let began = Instant::now();
    let mut is_retry = false;
    loop {
        let task = Task::Command {
            redelivers: false,
            waiter: wake_up.as_ref().map(|wake_up| wake_up.waiter),
            is_retry,
            is_limited: false,
            is_reported: false,
        };
        let request = Request { task, words: words.clone(), is_resp3: false, is_read: spec.has(READONLY) };
        let response =
            Response::only(node.call(&EXECUTOR, bucket, key.clone(), vec![request], options).await)?;
        let left = response
            .blocked
            .and_then(|(limit_ms, _)| Duration::from_millis(limit_ms).checked_sub(began.elapsed()));
        let (Some(left), Some(wake_up)) = (left, &wake_up) else {
            return values(&response.reply).map_err(invalid);
        };
        // The next attempt follows in either case.
        let _ = timeout(left.min(RETRY_INTERVAL), wake_up.next()).await;
        is_retry = true;
    }
}

/// The values in a reply of RESP2, without the arrays around them.
pub(crate) fn values(reply: &Bytes) -> Result<Vec<Option<Bytes>>, String> {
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

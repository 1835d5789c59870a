//! Repeated frames: a sender that tries again, or a proxy, may cause a second frame, which arrives late.
//!
//! Requests to execute, to join and to leave are left out, and messages to channels, because a connection promises to deliver those once.

use bytes::Bytes;
use slipring_wire::{Frame, Message, Request};

/// How much later than the first frame the second one arrives, in milliseconds.
pub(super) const LATER_MS: std::ops::Range<u64> = 0..400;
/// A message about a shard begins with the id of the shard, and then has the number of its kind. The first 128 buckets have
/// ids of this length.
const SHARD_ID_BYTES: usize = 3;
/// The kind with requests to execute. Peers exchange this number, so it never changes.
const REQUESTS_FOR_LEADER: u8 = 3;

/// A frame with those messages that may be repeated; `None` if there are none.
pub(super) fn echo(frame: &Bytes) -> Option<Bytes> {
    let mut frame = Frame::decode(frame.clone()).expect("a node's own frame");
    frame.messages.retain(may_be_repeated);
    (!frame.messages.is_empty()).then(|| frame.encode())
}

fn may_be_repeated(message: &Message) -> bool {
    let Message::Request { request, .. } = message else { return true };
    let has_no_jobs = |message: &[u8]| message.get(SHARD_ID_BYTES) != Some(&REQUESTS_FOR_LEADER);
    match request {
        Request::Shard(message) => return has_no_jobs(message),
        Request::Shards(messages) => return messages.rows().into_iter().flatten().flatten().all(has_no_jobs),
        _ => {}
    }
    !matches!(
        request,
        Request::Execute(_)
            | Request::ExecuteMany(_)
            | Request::TransactMany(_)
            | Request::Restore(_)
            | Request::Join(_)
            | Request::Goodbye
            | Request::Relay(_)
            | Request::Relayed(_)
            | Request::Publish(_)
            | Request::SkipEvents(_)
            | Request::SubscriberCounts(_)
    )
}

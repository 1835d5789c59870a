//! The peer that has forwarded a request, and the way of the response back to it.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{Error, ErrorKind, NodeId, limits};
use slipring_peering::Peering;
use slipring_wire::Reply;

const LARGE_RESPONSES: &str =
    "the write was run, but the responses of its pipeline do not fit into one message between nodes";

/// The receiver of one response.
#[derive(Clone)]
pub(crate) enum Forwarder {
    /// The request came in a message of its own, with this id.
    Single { node: NodeId, id: u64 },
    /// The request has this index in a group.
    Group { reply: Arc<GroupReply>, index: usize },
}

/// The reply to a forwarded group. It leaves with the last response.
pub(crate) struct GroupReply {
    node: NodeId,
    id: u64,
    responses: Mutex<Responses>,
}

struct Responses {
    all: Vec<Result<Bytes, Error>>,
    missing: usize,
    bytes: usize,
}

impl Forwarder {
    /// The receivers for the `count` requests of one message. Each of them must be answered exactly once.
    pub(crate) fn of_group(node: NodeId, id: u64, count: usize) -> impl Iterator<Item = Self> {
        let reply = Arc::new(GroupReply { node, id, responses: Mutex::new(Responses::of(count)) });
        (0..count).map(move |index| Self::Group { reply: Arc::clone(&reply), index })
    }

    /// Sends an encoded response, or an error.
    pub(crate) fn answer(&self, response: Result<Bytes, Error>, peering: &Peering) {
        match self {
            Self::Single { node, id } => {
                peering.answer(*node, *id, response.map_or_else(Reply::from, Reply::Executed));
            }
            Self::Group { reply, index } => {
                let all = reply.responses.lock().add(*index, response);
                all.into_iter()
                    .for_each(|all| peering.answer(reply.node, reply.id, Reply::ExecutedMany(all)));
            }
        }
    }
}

impl Responses {
    fn of(count: usize) -> Self {
        Self { all: vec![Ok(Bytes::new()); count], missing: count, bytes: 0 }
    }

    /// Stores a response. Returns all of them if it is the last one.
    fn add(&mut self, index: usize, response: Result<Bytes, Error>) -> Option<Vec<Result<Bytes, Error>>> {
        let bytes = self.bytes + response.as_ref().map_or(0, Bytes::len);
        *self.all.get_mut(index)? = if bytes <= limits::TRANSACTION_BYTES_MAX {
            self.bytes = bytes;
            response
        } else {
            Err(Error::new(ErrorKind::OutcomeUnknown, LARGE_RESPONSES))
        };
        self.missing -= 1;
        (self.missing == 0).then(|| std::mem::take(&mut self.all))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_has_the_order_of_the_requests_and_fits_a_frame() {
        let (mut responses, refusal) = (Responses::of(4), Error::unavailable("no"));
        let large = Bytes::from(vec![0; limits::TRANSACTION_BYTES_MAX - 1]);
        assert!(responses.add(2, Ok(large.clone())).is_none());
        assert!(responses.add(0, Err(refusal.clone())).is_none());
        assert!(responses.add(3, Ok("ab".into())).is_none());
        let unknown = Error::new(ErrorKind::OutcomeUnknown, LARGE_RESPONSES);
        assert!(
            responses.add(1, Ok("a".into()))
                == Some(vec![Err(refusal), Ok("a".into()), Ok(large), Err(unknown)])
        );
    }
}

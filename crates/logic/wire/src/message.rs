//! One message of a frame: a request or the reply to one.

use slipring_model::TraceContext;

use crate::reply::Reply;
use crate::request::Request;

/// One message in a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// A request of the sender.
    Request {
        /// The sender's number; it comes back in the reply.
        id: u64,
        /// The request.
        request: Request,
        /// The span that caused it, if its trace is recorded.
        trace: Option<TraceContext>,
    },
    /// The reply to a request.
    Reply {
        /// The number of the request.
        id: u64,
        /// The reply.
        reply: Reply,
    },
}

impl Message {
    /// A request without a trace.
    #[must_use]
    pub const fn request(id: u64, request: Request) -> Self {
        Self::Request { id, request, trace: None }
    }
}

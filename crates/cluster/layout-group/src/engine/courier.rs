//! How a group's messages travel: the node that runs the group provides it.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_model::NodeId;
use thiserror::Error;

/// Carries one request to the group's member on another node and brings its answer back.
pub trait Courier: Send + Sync + 'static {
    /// Delivers `request` to the node `to`. Returns the answer, or why there is none within `deadline`.
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CourierError>>;
}

/// Why a request has no answer.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum CourierError {
    /// There is no connection with the node: nothing was sent.
    #[error("there is no connection with the node")]
    NotSent,
    /// The connection broke; the node may have received the request.
    #[error("the node cannot be reached")]
    Unreachable,
    /// No answer came in time; the node may have received the request.
    #[error("no answer came in time")]
    TimedOut,
    /// The node refused the request.
    #[error("the node refused: {0}")]
    Refused(String),
}

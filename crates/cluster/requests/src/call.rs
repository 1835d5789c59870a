//! A request of a client and its answer, which is often available at once.

use std::future::{Future, IntoFuture, Ready, ready};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::Either;
use slipring_model::{Error, ErrorKind};
use tokio::sync::oneshot;

use crate::operation::Answer;

/// The options that a client may set for one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallOptions {
    /// The number of answers that a read waits for, in place of the bucket's; at most the number of copies.
    pub read_acks: Option<u8>,
    /// The number of acknowledgements that a write waits for, in place of the bucket's; at most the number of copies.
    pub write_acks: Option<u8>,
    /// The time after which the outcome is reported as unknown; at most the node's own limit.
    pub deadline: Option<Duration>,
    /// Whether this node must run the request, on its own copy. Without a copy, it refuses the request.
    pub stays_here: bool,
}

/// The answer to a request, now or later.
#[must_use = "a dropped call continues, but its outcome is lost"]
pub enum Call<R> {
    /// This node answered alone.
    Ready(Result<R, Error>),
    /// The answer depends on other nodes or on the disk.
    Pending(Pending<R>),
}

/// An answer that depends on other nodes or on the disk.
pub struct Pending<R> {
    answer: oneshot::Receiver<Answer<R>>,
}

impl<R> Pending<R> {
    pub(crate) fn new(answer: oneshot::Receiver<Answer<R>>) -> Self {
        Self { answer }
    }
}

impl<R> Future for Pending<R> {
    type Output = Result<R, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = std::task::ready!(Pin::new(&mut self.answer).poll(context));
        // From now on the caller counts the memory of the answer.
        Poll::Ready(answer.map_or_else(|_| Err(dropped()), |(answer, _held)| answer))
    }
}

/// The error for a client if its answer was dropped because the node is stopping.
pub(crate) fn dropped() -> Error {
    let message = "the node stopped before the request was answered; it may have happened";
    Error::new(ErrorKind::OutcomeUnknown, message)
}

impl<R> IntoFuture for Call<R> {
    type Output = Result<R, Error>;
    type IntoFuture = Either<Ready<Self::Output>, Pending<R>>;

    fn into_future(self) -> Self::IntoFuture {
        match self {
            Self::Ready(result) => Either::Left(ready(result)),
            Self::Pending(pending) => Either::Right(pending),
        }
    }
}

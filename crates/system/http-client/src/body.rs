//! The bodies of requests and responses.
//!
//! Invariant: a body that was cut never looks complete, in either direction.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{TryStreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::error::NoResponse;

pub(crate) type Frames = UnsyncBoxBody<Bytes, io::Error>;

/// The body of a request.
pub struct RequestBody(pub(crate) Frames);

impl RequestBody {
    /// A body that is in memory.
    pub fn whole(bytes: impl Into<Bytes>) -> Self {
        Self(Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync())
    }

    /// A body that ends when the channel closes. An error in the channel aborts the request.
    #[must_use]
    pub fn streaming(mut chunks: mpsc::Receiver<io::Result<Bytes>>) -> Self {
        let chunks = stream::poll_fn(move |context| chunks.poll_recv(context));
        Self(StreamBody::new(chunks.map_ok(Frame::data)).boxed_unsync())
    }
}

/// The body of a response, while it arrives.
pub struct ResponseBody {
    pub(crate) incoming: Incoming,
    /// Keeps the connection open.
    pub(crate) _driver: Option<Arc<JoinSet<()>>>,
}

impl ResponseBody {
    /// Waits for the next bytes. Returns `None` at the end of the body.
    ///
    /// # Errors
    /// The connection broke before the end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, NoResponse> {
        let frame = self.incoming.frame().await.transpose().map_err(|error| unreadable(&error))?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }

    /// Reads the body to its end.
    ///
    /// # Errors
    /// The connection broke before the end, or the body exceeds `bytes_max`.
    pub async fn collect(mut self, bytes_max: usize) -> Result<Bytes, NoResponse> {
        let body = Limited::new(&mut self.incoming, bytes_max).collect().await;
        Ok(body.map_err(|error| unreadable(&*error))?.to_bytes())
    }
}

fn unreadable(error: &dyn std::error::Error) -> NoResponse {
    NoResponse::Broken(format!("its response cannot be read: {error}"))
}

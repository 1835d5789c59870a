//! One connection, which carries one request at a time.
//!
//! Invariant: the stream closes when the connection and its response body are dropped. No request is ever repeated here.

use std::error::Error as _;
use std::sync::Arc;

use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, header};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;

use crate::body::{Frames, RequestBody, ResponseBody};
use crate::error::NoResponse;
use crate::response_first::ResponseFirst;

/// An open stream: TCP, TLS or a Unix socket.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// The future that moves the bytes of a connection.
type Driver<S> = http1::Connection<TokioIo<ResponseFirst<S>>, Frames>;

/// A connection to a server. Its methods have no timeouts.
pub struct Connection {
    sender: SendRequest<Frames>,
    host: HeaderValue,
    /// The task that polls the driver, unless the caller does.
    driver: Option<Arc<JoinSet<()>>>,
}

impl Connection {
    /// Begins HTTP on a stream to `host`, with a task on the current runtime.
    ///
    /// # Errors
    /// `host` cannot be the value of a header.
    pub fn open(stream: Box<dyn Duplex>, host: &str) -> BoxFuture<'_, Result<Self, NoResponse>> {
        Box::pin(async move {
            let (connection, driver) = Self::with_driver(stream, host).await?;
            let mut task = JoinSet::new();
            // The sender or the body reports each error of the driver.
            task.spawn(async { drop(driver.await) });
            Ok(Self { driver: Some(Arc::new(task)), ..connection })
        })
    }

    pub(crate) async fn with_driver<S: AsyncRead + AsyncWrite + Unpin>(
        stream: S,
        host: &str,
    ) -> Result<(Self, Driver<S>), NoResponse> {
        let host =
            HeaderValue::from_str(host).map_err(|error| NoResponse::NotConnected(error.to_string()))?;
        let (sender, driver) = http1::handshake(TokioIo::new(ResponseFirst(stream))).await.map_err(broken)?;
        Ok((Self { sender, host, driver: None }, driver))
    }

    /// Waits until the previous request has ended, and returns whether the server keeps the connection alive.
    pub async fn is_reusable(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends a request, and waits for the head of the response. Adds a `Host` header if the request has none.
    ///
    /// # Errors
    /// The connection broke, or the response is malformed.
    pub async fn send(
        &mut self,
        mut request: Request<RequestBody>,
    ) -> Result<Response<ResponseBody>, NoResponse> {
        request.headers_mut().entry(header::HOST).or_insert_with(|| self.host.clone());
        let response = self.sender.send_request(request.map(|body| body.0)).await.map_err(broken)?;
        Ok(response.map(|incoming| ResponseBody { incoming, _driver: self.driver.clone() }))
    }
}

fn broken(error: hyper::Error) -> NoResponse {
    NoResponse::Broken(match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    })
}

//! A single HTTP/1.1 request on its own connection, with limits for time and size.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The limits of one request.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The time for the connection.
    pub connect: Duration,
    /// The time from the request to the last byte of the response.
    pub response: Duration,
    /// The longest response, in bytes.
    pub response_bytes: usize,
}

/// The reason why a request has no response.
#[derive(Debug, Error)]
pub enum NoResponse {
    /// The request was not sent.
    #[error("{0}")]
    NotConnected(String),
    /// The response is late. The request may have taken effect.
    #[error("it did not respond within {0:?}")]
    Late(Duration),
    /// The connection broke, or the response is malformed or too long. The request may have taken effect.
    #[error("{0}")]
    Broken(String),
}

/// Sends one request to `host` (`name:port`) and reads the whole response.
///
/// # Errors
/// [`NoResponse`].
pub async fn send(
    host: &str,
    request: Request<Vec<u8>>,
    limits: &Limits,
) -> Result<Response<Bytes>, NoResponse> {
    let refused = |error: String| NoResponse::NotConnected(error);
    let stream = match timeout(limits.connect, TcpStream::connect(host)).await {
        Ok(connected) => connected.map_err(|error| refused(error.to_string()))?,
        Err(_) => return Err(refused(format!("no connection within {:?}", limits.connect))),
    };
    send_over(stream, host, request, limits).await
}

/// Sends one request to `host` over an open connection, and reads the whole response.
///
/// # Errors
/// [`NoResponse`].
pub async fn send_over(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
    mut request: Request<Vec<u8>>,
    limits: &Limits,
) -> Result<Response<Bytes>, NoResponse> {
    let name = HeaderValue::from_str(host).map_err(|error| NoResponse::NotConnected(error.to_string()))?;
    request.headers_mut().insert(header::HOST, name);
    let exchange = exchange(stream, request.map(|body| Full::new(Bytes::from(body))), limits.response_bytes);
    timeout(limits.response, exchange).await.map_err(|_| NoResponse::Late(limits.response))?
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
    bytes_max: usize,
) -> Result<Response<Bytes>, NoResponse> {
    let broken = |error: hyper::Error| NoResponse::Broken(error.to_string());
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    let responded = async {
        let (head, body) = sender.send_request(request).await.map_err(broken)?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await;
        let body =
            body.map_err(|error| NoResponse::Broken(format!("its response cannot be read: {error}")))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    tokio::pin!(responded);
    tokio::select! {
        biased;
        response = &mut responded => response,
        // The connection may end with the last byte of the response, which has then arrived.
        _ = connection => responded.await,
    }
}

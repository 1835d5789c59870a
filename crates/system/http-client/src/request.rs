//! A single HTTP/1.1 request on its own connection, with limits for time and size.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, header};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::body::RequestBody;
use crate::connection::Connection;
use crate::error::NoResponse;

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

/// Opens a TCP connection to `host` (`name:port`).
///
/// # Errors
/// [`NoResponse::NotConnected`].
pub async fn connect(host: &str, limit: Duration) -> Result<TcpStream, NoResponse> {
    match timeout(limit, TcpStream::connect(host)).await {
        Ok(connected) => connected.map_err(|error| NoResponse::NotConnected(error.to_string())),
        Err(_) => Err(NoResponse::NotConnected(format!("no connection within {limit:?}"))),
    }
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
    let stream = connect(host, limits.connect).await?;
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
    request.headers_mut().remove(header::HOST);
    // The stream may be borrowed, so no task can poll its driver.
    let (mut connection, driver) = Connection::with_driver(stream, host).await?;
    let mut response = std::pin::pin!(timeout(limits.response, async {
        let (head, body) = connection.send(request.map(RequestBody::whole)).await?.into_parts();
        Ok(Response::from_parts(head, body.collect(limits.response_bytes).await?))
    }));
    let response = tokio::select! {
        biased;
        response = &mut response => response,
        // The connection may end with the last byte of the response, which has then arrived.
        _ = driver => response.await,
    };
    response.map_err(|_| NoResponse::Late(limits.response))?
}

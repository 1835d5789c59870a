//! The interface to the network: byte streams between addresses. TLS, frames and all limits lie above it.

use std::io;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// Opens and accepts the byte streams between nodes.
///
/// A stream must deliver its bytes in order, and may break at any time. It needs no encryption or authentication: nodes run
/// mutual TLS on every stream. The node drops the transport when it stops.
pub trait StreamTransport: Send + Sync + 'static {
    /// Opens a new stream to the node at `address`, which has the form `host:port` and may come from an untrusted source.
    ///
    /// The node drops the future after a timeout, and retries with backoff.
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<PeerStream>>;

    /// Waits for the next stream that another node opens. The node logs an error, and calls again.
    ///
    /// Only one call runs at a time. So run any handshake elsewhere, or a silent peer will block all others.
    fn accept(&self) -> BoxFuture<'_, io::Result<PeerStream>>;
}

pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// One end of a stream between two nodes.
pub struct PeerStream {
    pub(crate) bytes: Box<dyn ByteStream>,
    pub(crate) host: String,
}

impl PeerStream {
    /// Wraps a stream. Dropping `stream` must close it, after the delivery of its flushed bytes.
    ///
    /// `host` names the machine at the other end, without a port. It appears in the log. If there are too many unauthenticated
    /// streams, the host with the most of them loses its oldest.
    pub fn new(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        host: impl Into<String>,
    ) -> Self {
        Self { bytes: Box::new(stream), host: host.into() }
    }
}

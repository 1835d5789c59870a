//! Streams over TCP, the default.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio::time::timeout;

use crate::streams::{PeerStream, StreamTransport};

/// The most addresses of one name that are tried.
const ADDRESSES_MAX: usize = 4;
/// The time limit for a connection. The addresses of a name share it.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Tcp {
    listener: TcpListener,
    /// The local address for outgoing connections; the system chooses one if absent.
    dials_from: Option<IpAddr>,
}

/// Accepts streams on `listener`. Outgoing connections use the same IP address, so peers and firewalls see a host with several
/// addresses under its known one.
#[must_use]
pub fn tcp(listener: TcpListener) -> Arc<dyn StreamTransport> {
    Arc::new(Tcp::new(listener))
}

impl Tcp {
    pub(crate) fn new(listener: TcpListener) -> Self {
        Self { dials_from: listener.local_addr().ok().and_then(|address| source(address.ip())), listener }
    }
}

impl StreamTransport for Tcp {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<PeerStream>> {
        Box::pin(connect(self.dials_from, address))
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<PeerStream>> {
        Box::pin(async {
            let (stream, from) = self.listener.accept().await?;
            reduce_latency(&stream);
            Ok(PeerStream::new(stream, from.ip().to_string()))
        })
    }
}

/// The local address for outgoing connections of a node that listens on `address`. `None` for the unspecified
/// address, which is no valid source, and for plain loopback, from which no other machine is reachable.
fn source(address: IpAddr) -> Option<IpAddr> {
    let is_plain = address == Ipv4Addr::LOCALHOST || address == Ipv6Addr::LOCALHOST;
    (!is_plain && !address.is_unspecified()).then_some(address)
}

/// Connects to the first address of a name that accepts.
async fn connect(from: Option<IpAddr>, address: String) -> io::Result<PeerStream> {
    let suits = |to: &SocketAddr| from.is_none_or(|from| from.is_ipv4() == to.is_ipv4());
    let found: Vec<SocketAddr> = lookup_host(address).await?.filter(suits).take(ADDRESSES_MAX).collect();
    let patience = CONNECT_TIMEOUT / found.len().max(1) as u32;
    let mut failure = io::Error::other("it has no address that this node can dial");
    for to in found {
        match timeout(patience, connect_to(from, to)).await {
            Ok(Ok(stream)) => return Ok(PeerStream::new(stream, to.ip().to_string())),
            Ok(Err(error)) => failure = error,
            Err(_) => failure = io::Error::new(io::ErrorKind::TimedOut, "no answer in time"),
        }
    }
    Err(failure)
}

async fn connect_to(from: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(from) = from {
        socket.bind(SocketAddr::new(from, 0))?;
    }
    let stream = socket.connect(to).await?;
    reduce_latency(&stream);
    Ok(stream)
}

/// Keeps the kernel from delaying short frames. Without these options a connection is slower, but works.
fn reduce_latency(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    // An urgent message cannot overtake bytes that the kernel has accepted, and it would accept megabytes.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(2 * crate::link::PIECE_BYTES as u32);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dials_from_its_own_address_unless_that_is_unroutable() {
        let from = |text: &str| source(text.parse().expect("an address")).map(|address| address.to_string());
        assert_eq!(from("127.0.0.11").as_deref(), Some("127.0.0.11"));
        assert_eq!(from("10.0.0.7").as_deref(), Some("10.0.0.7"));
        for text in ["0.0.0.0", "::", "127.0.0.1", "::1"] {
            assert_eq!(from(text), None, "{text}");
        }
    }
}

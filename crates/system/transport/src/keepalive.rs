//! TCP keepalive, which detects clients that disappeared without closing their connections.

use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// The number of unanswered probes that close a connection.
const PROBES: u32 = 3;

/// Enables probes on a connection after `silence`, if set.
pub fn keep_alive(stream: &TcpStream, silence: Option<Duration>) {
    let Some(silence) = silence else { return };
    let pause = (silence / PROBES).max(Duration::from_secs(1));
    let keepalive = TcpKeepalive::new().with_time(silence).with_interval(pause).with_retries(PROBES);
    if let Err(error) = SockRef::from(stream).set_tcp_keepalive(&keepalive) {
        tracing::debug!(%error, "cannot enable TCP keepalive: the node may notice a lost client late");
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn keepalive_follows_the_setting() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let stream = TcpStream::connect(listener.local_addr().expect("it is bound")).await.expect("accepted");
        keep_alive(&stream, None);
        assert!(!SockRef::from(&stream).keepalive().expect("an option"));
        keep_alive(&stream, Some(Duration::from_secs(30)));
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().expect("an option"));
        assert_eq!(socket.tcp_keepalive_time().expect("an option"), Duration::from_secs(30));
        assert_eq!(socket.tcp_keepalive_interval().expect("an option"), Duration::from_secs(10));
        assert_eq!(socket.tcp_keepalive_retries().expect("an option"), PROBES);
    }
}

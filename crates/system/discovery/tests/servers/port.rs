//! Free ports for the servers of a test.

use std::net::TcpListener;

/// A port that is currently unused.
pub(crate) fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a port").port()
}

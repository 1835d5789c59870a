//! The way to a node for its own user on its own machine, with any ports, TLS and users.
//!
//! The node listens on abstract Unix sockets, which leave no file behind. Its data directory gives one name, and its HTTP
//! port another. The first byte of a connection is a [`Question`].
//!
//! Invariant: the socket gives no permission. These come from the token in the data directory, because a process in another
//! container may have the same user and the same network.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The time limit for a question and its answer.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// The file in the data directory with the token of its owner.
pub const TOKEN_FILE: &str = "owner-token";

/// The purpose of a connection. A health check is answered with a byte that tells whether it has passed, and a sentence.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Question {
    /// Checks that the node runs.
    Live,
    /// Checks that the node is ready for clients.
    Ready,
    /// The check of `slipring health --whole`.
    Whole,
    /// The answer is a [`Description`] in JSON.
    Describe,
    /// The rest of the connection is HTTP.
    Http,
    /// The rest of the connection uses the Redis protocol.
    Redis,
}

/// The facts with which a command chooses between the socket and the HTTP port.
#[derive(Clone, Serialize, Deserialize)]
pub struct Description {
    /// The data directory.
    pub data: PathBuf,
    /// The address of the HTTP port, if it is open.
    pub http: Option<std::net::SocketAddr>,
    /// Whether the HTTP port requires TLS.
    pub needs_tls: bool,
    /// Whether clients must log in.
    pub needs_login: bool,
}

/// The socket of the node with this data directory.
pub fn name_by_data(data: &Path) -> io::Result<SocketAddr> {
    let folder = data.metadata()?;
    name(&format!("{}-{}", folder.dev(), folder.ino()))
}

/// The socket of the node with this HTTP port.
pub fn name_by_port(port: u16) -> io::Result<SocketAddr> {
    name(&format!("http-{port}"))
}

#[cfg(target_os = "linux")]
fn name(end: &str) -> io::Result<SocketAddr> {
    use std::os::linux::net::SocketAddrExt;

    SocketAddr::from_abstract_name(format!("slipring-{end}"))
}

#[cfg(not(target_os = "linux"))]
fn name(_: &str) -> io::Result<SocketAddr> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "this needs Linux"))
}

//! The way to a node for its own user on its own machine, with any ports, TLS and users.
//!
//! The node listens on abstract Unix sockets, which leave no file behind. Its data directory gives one name, and its HTTP
//! port another. The first byte of a connection is a [`Question`].
//!
//! Invariant: the socket gives no permission. These come from the token in the data directory, because a process in another
//! container may have the same user and the same network.

mod client;
mod server;

use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use client::{LocalNode, ask_health};
pub(crate) use server::{Gateways, serve};

/// The time limit for a question and its answer.
const PATIENCE: Duration = Duration::from_secs(30);
/// The file in the data directory with the token of its owner.
const TOKEN_FILE: &str = "owner-token";

/// The purpose of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Question {
    /// The answer to each of these three is a byte that tells whether the node is healthy, and a sentence.
    Live,
    Ready,
    Whole,
    /// The answer is a [`Description`] in JSON.
    Describe,
    /// The rest of the connection has this protocol.
    Http,
    Redis,
}

/// The facts with which a command chooses between the socket and the HTTP port.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) data: PathBuf,
    pub(crate) http: std::net::SocketAddr,
    pub(crate) needs_tls: bool,
    pub(crate) needs_login: bool,
}

fn name_by_data(data: &Path) -> io::Result<SocketAddr> {
    let folder = data.metadata()?;
    name(&format!("{}-{}", folder.dev(), folder.ino()))
}

fn name_by_port(port: u16) -> io::Result<SocketAddr> {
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

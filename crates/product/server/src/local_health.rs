//! The health of a node for its own user on its own machine, with any ports, TLS and users.
//!
//! The data directory gives the name of an abstract Unix socket, which leaves no file behind. A question is one byte. The
//! answer is a byte that tells whether the node is healthy, and a sentence.

use std::io::{self, Read, Write};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use slipring_node::Node;
use slipring_tasks::warn_limited;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The time limit for a question and its answer.
const PATIENCE: Duration = Duration::from_secs(30);
/// The pause after a connection that could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const ANSWER_BYTES_MAX: u64 = 64 * 1024;

/// The state to check for.
#[derive(Clone, Copy)]
pub(crate) enum Check {
    Live,
    Ready,
    Whole,
}

/// Answers for a node until the task is aborted.
pub(crate) async fn serve(node: Node, data: impl AsRef<Path>) {
    let listener = match listen(data.as_ref()) {
        Ok(listener) => listener,
        Err(error) => return tracing::warn!(%error, "`slipring health --local` cannot reach this node"),
    };
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                drop(tokio::spawn(tokio::time::timeout(PATIENCE, answer(node.clone(), stream))))
            }
            Err(error) => {
                warn_limited!(%error, "a local health check could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Whether the node of a data directory is healthy, and its sentence.
pub(crate) fn ask(data: &Path, check: Check) -> anyhow::Result<(bool, String)> {
    let exchange = || {
        let mut stream = UnixStream::connect_addr(&address(data)?)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(&[check as u8])?;
        let (mut verdict, mut text) = ([0], String::new());
        stream.read_exact(&mut verdict)?;
        stream.take(ANSWER_BYTES_MAX).read_to_string(&mut text)?;
        io::Result::Ok((verdict == [1], text))
    };
    exchange().with_context(|| {
        format!("no node answers this user for {}; start it, or ask as its user", data.display())
    })
}

fn listen(data: &Path) -> io::Result<tokio::net::UnixListener> {
    let listener = UnixListener::bind_addr(&address(data)?)?;
    listener.set_nonblocking(true)?;
    tokio::net::UnixListener::from_std(listener)
}

async fn answer(node: Node, mut stream: tokio::net::UnixStream) -> io::Result<()> {
    // The socket has no permissions, and the reasons name nodes.
    let user = stream.peer_cred()?.uid();
    if user != 0 && user != rustix::process::geteuid().as_raw() {
        warn_limited!(user, "a local health check of another user is refused");
        return Ok(());
    }
    let check = stream.read_u8().await?;
    let reasons = match node.is_ready() {
        _ if check == Check::Live as u8 => return stream.write_all(b"\x01ok").await,
        Ok(()) if check == Check::Whole as u8 => node.status().await.wholeness.reasons,
        ready => ready.err().into_iter().collect(),
    };
    let text = if reasons.is_empty() {
        "\x01ready".to_owned()
    } else {
        format!("\0not ready: {}", reasons.join("; "))
    };
    stream.write_all(text.as_bytes()).await
}

#[cfg(target_os = "linux")]
fn address(data: &Path) -> io::Result<SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::fs::MetadataExt;

    let folder = data.metadata()?;
    SocketAddr::from_abstract_name(format!("slipring-{}-{}", folder.dev(), folder.ino()))
}

#[cfg(not(target_os = "linux"))]
fn address(_: &Path) -> io::Result<SocketAddr> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "this needs Linux"))
}

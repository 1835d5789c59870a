//! The node's end of the local sockets.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use slipring_local::sockets::Question::{self, Describe, Http, Live, Ready, Redis, Whole};
use slipring_local::sockets::{Description, PATIENCE, TOKEN_FILE, name_by_data, name_by_port};
use slipring_node::{Internals, Node};
use slipring_tasks::warn_limited;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;

/// The pause after a connection that could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The ports that take over local connections.
#[derive(Clone)]
pub(crate) struct Gateways {
    pub(crate) http: mpsc::Sender<UnixStream>,
    pub(crate) redis: Option<slipring_redis::Port>,
}

/// Begins to listen, under the names of the data directory and of `port`. The result answers until it is dropped.
pub(crate) fn serve(
    node: Node,
    about: Description,
    port: u16,
    gateways: Gateways,
) -> impl Future<Output = ()> {
    if let Err(error) = write_token(&node, &about.data) {
        tracing::warn!(%error, "cannot write the owner's token, so commands on this machine need a login");
    }
    let by_data = listen(name_by_data(&about.data))
        .inspect_err(|error| tracing::warn!(%error, "`slipring health --local` cannot reach this node"));
    // A node at another address of this machine may have the same port.
    let by_port = listen(name_by_port(port));
    async move {
        let accept = async |listener: io::Result<UnixListener>| {
            let Ok(listener) = listener else { return };
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => {
                        let answering = answer(node.clone(), about.clone(), gateways.clone(), stream);
                        tokio::spawn(tokio::time::timeout(PATIENCE, answering));
                    }
                    Err(error) => {
                        warn_limited!(%error, "a local connection could not be accepted");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        };
        tokio::join!(accept(by_data), accept(by_port));
    }
}

fn write_token(node: &Node, data: &Path) -> io::Result<()> {
    let path = data.join(TOKEN_FILE);
    // The token of the last start is invalid. A new file follows no link, and has no earlier reader.
    let _ = std::fs::remove_file(&path);
    let token = Internals::of(node)
        .accounts()
        .create_owner_token()
        .ok_or_else(|| io::Error::other("no random numbers"))?;
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?.write_all(token.as_bytes())
}

fn listen(name: io::Result<SocketAddr>) -> io::Result<UnixListener> {
    let listener = std::os::unix::net::UnixListener::bind_addr(&name?)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

async fn answer(
    node: Node,
    about: Description,
    gateways: Gateways,
    mut stream: UnixStream,
) -> io::Result<()> {
    // The socket has no permissions, needs no TLS, and its answers name nodes.
    let user = stream.peer_cred()?.uid();
    if user != 0 && user != rustix::process::geteuid().as_raw() {
        warn_limited!(user, "a local connection of another user is refused");
        return Ok(());
    }
    let byte = stream.read_u8().await?;
    match [Live, Ready, Whole, Describe, Http, Redis].into_iter().find(|question| *question as u8 == byte) {
        Some(Describe) => {
            let needs_login =
                !Internals::of(&node).accounts().anonymous("").is_some_and(|caller| caller.is_free());
            stream.write_all(&serde_json::to_vec(&Description { needs_login, ..about })?).await
        }
        Some(Http) => gateways.http.send(stream).await.map_err(io::Error::other),
        Some(Redis) => {
            if let Some(redis) = gateways.redis {
                redis.open_local(stream);
            }
            Ok(())
        }
        Some(question) => stream.write_all(health(&node, question).await.as_bytes()).await,
        None => Ok(()),
    }
}

async fn health(node: &Node, question: Question) -> String {
    let reasons = match node.is_ready() {
        _ if question == Live => return "\x01ok".to_owned(),
        Ok(()) if question == Whole => node.status().await.stop_advice.wholeness.reasons,
        ready => ready.err().into_iter().collect(),
    };
    if reasons.is_empty() { "\x01ready".to_owned() } else { format!("\0not ready: {}", reasons.join("; ")) }
}

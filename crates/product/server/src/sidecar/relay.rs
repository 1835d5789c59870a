//! Accepts local connections, and copies their bytes to and from a node.
//!
//! Invariant: nothing is read from a client before its node is connected, so trying another node repeats nothing. With nodes of
//! several clusters, the node has also agreed by then to reject writes to its local buckets.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use slipring_client::output::note;
use slipring_http::{GLOBAL_WRITES, GLOBAL_WRITES_ACCEPTED};
use slipring_http_client::Duplex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::pool::{Endpoint, GRACE, Health, Route};
use super::probes::{LastError, Probes};
use crate::http::HttpPort;

/// The longest wait of a new connection for a node. It covers a move to another region.
const NODE_TIMEOUT: Duration = GRACE.saturating_mul(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a rejected client has to read the reason.
const REJECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a connection that could not be accepted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
const NO_NODE: &str = "the sidecar reaches no node; nothing was done: see its log, and try again";
const UNPROTECTED: &str = "the sidecar may have nodes of several clusters, and the node does not agree to protect its local buckets; \
                           nothing was done: see the sidecar's log, and upgrade the nodes, or give --node those of one cluster";
/// The most bytes that are read of the reply to [`GLOBAL_WRITES`].
const REPLY_BYTES_MAX: u64 = 256;

/// A connection to a node, and the signal that closes it.
type Upstream = (Box<dyn Duplex>, watch::Receiver<()>);

#[derive(Clone, Copy)]
pub(super) enum Protocol {
    Redis,
    Http,
}

pub(super) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    async fn accept(&self) -> std::io::Result<Box<dyn Duplex>> {
        match self {
            Self::Tcp(listener) => {
                let (client, _) = listener.accept().await?;
                // This fails only if the client has gone, which its first read shows too.
                let _ = client.set_nodelay(true);
                Ok(Box::new(client))
            }
            Self::Unix(listener) => Ok(Box::new(listener.accept().await?.0)),
        }
    }
}

/// Relays connections, as many as the limit for open files allows.
pub(super) async fn serve(listener: Listener, protocol: Protocol, probes: Arc<Probes>) {
    let mut last_error = LastError::default();
    loop {
        match listener.accept().await {
            Ok(client) => {
                let probes = Arc::clone(&probes);
                // The client learns of an error when its connection closes.
                slipring_tasks::spawn(async move { _ = relay(client, protocol, &probes).await });
            }
            Err(error) => {
                last_error.report(&anyhow::Error::new(error).context("cannot accept a connection"));
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

async fn relay(mut client: Box<dyn Duplex>, protocol: Protocol, probes: &Probes) -> std::io::Result<()> {
    // The box frees the state of the TLS handshake for the rest of the connection.
    let connected = timeout(NODE_TIMEOUT, Box::pin(connect(protocol, probes))).await;
    let (mut node, mut closed) = match connected.unwrap_or(Err(NO_NODE)) {
        Ok(upstream) => upstream,
        Err(reason) => return timeout(REJECT_TIMEOUT, reject(client, protocol, reason)).await?,
    };
    tokio::select! {
        biased;
        _ = closed.changed() => Ok(()),
        copied = copy_bidirectional(&mut client, &mut node) => copied.map(drop),
    }
}

/// Connects to the selected node, and after a failure to the next one. An error is the reason for the client.
async fn connect(protocol: Protocol, probes: &Probes) -> Result<Upstream, &'static str> {
    loop {
        let probed = probes.probed.notified();
        let route = probes.pool.lock().route();
        let Some(Route { endpoint, needs_global_writes, closed }) = route else {
            probed.await;
            continue;
        };
        let url = match protocol {
            Protocol::Redis => &endpoint.redis,
            Protocol::Http => &endpoint.http,
        };
        let port = HttpPort::new(Some(url), CONNECT_TIMEOUT);
        let opening = async {
            let (mut stream, _) = port.connect(CONNECT_TIMEOUT).await?;
            let mut refusal = None;
            if needs_global_writes {
                refusal = ask_for_global_writes(&mut stream)
                    .await
                    .with_context(|| format!("no reply from {url}"))?;
            }
            anyhow::Ok((stream, refusal))
        };
        let connected = tokio::select! {
            connected = opening => connected,
            () = deselected(&endpoint, probes) => continue,
        };
        match connected {
            Ok((stream, None)) => return Ok((stream, closed)),
            Ok((_, Some(refusal))) => {
                let error =
                    anyhow!("the node at {url} does not agree to protect its local buckets: {refusal:?}");
                probes.last_refusal.lock().report(&error);
                return Err(UNPROTECTED);
            }
            Err(error) => {
                note!("slipring: {error:#}");
                probes.record(&endpoint, Health::Down, None);
            }
        }
    }
}

/// Asks a node to reject writes to its local buckets on this connection. Returns its reply if it does not agree.
async fn ask_for_global_writes(stream: &mut Box<dyn Duplex>) -> anyhow::Result<Option<String>> {
    stream.write_all(GLOBAL_WRITES.as_bytes()).await?;
    stream.flush().await?;
    // The buffer takes no bytes from the client, because the node sends nothing more before the first request.
    let mut reply = String::new();
    BufReader::new(stream.take(REPLY_BYTES_MAX)).read_line(&mut reply).await?;
    ensure!(!reply.is_empty(), "the connection has closed");
    Ok((reply != GLOBAL_WRITES_ACCEPTED).then(|| reply.trim_end().to_owned()))
}

/// Waits until another node is selected. A probe finds a dead machine sooner than a connection times out.
async fn deselected(endpoint: &Endpoint, probes: &Probes) {
    loop {
        let probed = probes.probed.notified();
        if probes.pool.lock().selected() != Some(endpoint) {
            return;
        }
        probed.await;
    }
}

async fn reject(mut client: Box<dyn Duplex>, protocol: Protocol, reason: &str) -> std::io::Result<()> {
    let rejection = match protocol {
        Protocol::Redis => format!("-NOREPLICAS {reason}\r\n"),
        Protocol::Http => slipring_core::host::unavailable(reason),
    };
    client.write_all(rejection.as_bytes()).await?;
    client.shutdown().await?;
    // A socket that closes with unread bytes resets the connection, and the client may then lose the reason.
    tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop)
}

//! Accepts local connections, and copies their bytes to and from a node.
//!
//! Invariant: nothing is read from a client before its node is connected, so trying another node repeats nothing.

use std::sync::Arc;
use std::time::Duration;

use slipring_client::output::note;
use slipring_http_client::Duplex;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::pool::{Endpoint, GRACE, Health};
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
    let Ok((mut node, mut closed)) = timeout(NODE_TIMEOUT, Box::pin(connect(protocol, probes))).await else {
        return timeout(REJECT_TIMEOUT, reject(client, protocol)).await?;
    };
    tokio::select! {
        biased;
        _ = closed.changed() => Ok(()),
        copied = copy_bidirectional(&mut client, &mut node) => copied.map(drop),
    }
}

/// Connects to the selected node, and after a failure to the next one.
async fn connect(protocol: Protocol, probes: &Probes) -> (Box<dyn Duplex>, watch::Receiver<()>) {
    loop {
        let probed = probes.probed.notified();
        let route = probes.pool.lock().route();
        let Some((endpoint, closed)) = route else {
            probed.await;
            continue;
        };
        let url = match protocol {
            Protocol::Redis => &endpoint.redis,
            Protocol::Http => &endpoint.http,
        };
        let port = HttpPort::new(Some(url), CONNECT_TIMEOUT);
        let connected = tokio::select! {
            connected = port.connect(CONNECT_TIMEOUT) => connected,
            () = deselected(&endpoint, probes) => continue,
        };
        match connected {
            Ok((stream, _)) => return (stream, closed),
            Err(error) => {
                note!("slipring: {error:#}");
                probes.record(&endpoint, Health::Down, None);
            }
        }
    }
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

async fn reject(mut client: Box<dyn Duplex>, protocol: Protocol) -> std::io::Result<()> {
    let rejection = match protocol {
        Protocol::Redis => format!("-NOREPLICAS {NO_NODE}\r\n"),
        Protocol::Http => slipring_core::host::unavailable(NO_NODE),
    };
    client.write_all(rejection.as_bytes()).await?;
    client.shutdown().await?;
    // A socket that closes with unread bytes resets the connection, and the client may then lose the reason.
    tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop)
}

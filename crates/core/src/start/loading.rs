//! Answers clients while the node starts, so that they do not wait for a node that may wait for others.
//!
//! Each connection gets one refusal in its protocol, and is closed. The Sentinel port only closes it. No request has an effect.

use std::sync::Arc;
use std::time::Duration;

use slipring_security::{ClientStream, ClientTls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::ports::ClientPorts;
use crate::port_tls::PortTls;

/// Clients do not notice a shorter start: their connections wait in the queue of the system.
const SILENCE: Duration = Duration::from_secs(1);
/// Health checks meet every start, so only a longer one is worth a warning.
const USUAL_START: Duration = Duration::from_secs(10);
/// The most connections at a time, and the time limit of each.
const CONNECTIONS_MAX: usize = 64;
const PATIENCE: Duration = Duration::from_secs(5);
/// The first byte of a TLS connection.
const HANDSHAKE: u8 = 22;
const REASON: &str = "the node is starting, or waits for other nodes; its log has the details";

/// The ports for clients, during the start.
pub(crate) struct Loading {
    end: oneshot::Sender<()>,
    task: JoinHandle<ClientPorts>,
}

impl Loading {
    pub(crate) fn begin(ports: ClientPorts, tls: PortTls) -> Self {
        let (end, ended) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                _ = ended => {}
                () = refuse_all(&ports, &tls) => {}
                () = close_all(&ports.sentinel) => {}
            }
            ports
        });
        Self { end, task }
    }

    /// Returns the ports.
    pub(crate) async fn end(self) -> anyhow::Result<ClientPorts> {
        drop(self.end);
        Ok(self.task.await?)
    }
}

/// A whole HTTP response that rejects a request, and closes its connection.
#[must_use]
pub fn unavailable(reason: &str) -> String {
    let body = serde_json::json!({ "error": { "kind": "unavailable", "message": reason } }).to_string();
    format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nContent-Length: {}\r\nRetry-After: 1\r\n\
         Connection: close\r\n\r\n{body}",
        body.len()
    )
}

/// Closes each connection to the Sentinel port. After an error reply, Predis and redis-rb would ask no other Sentinel.
async fn close_all(sentinel: &Option<TcpListener>) {
    loop {
        if accept(sentinel).await.is_err() {
            sleep(SILENCE).await;
        }
    }
}

async fn refuse_all(ports: &ClientPorts, tls: &PortTls) {
    let ClientPorts { redis, redis_cluster, http, socket, .. } = ports;
    let socket = socket.as_ref().map(|(_, listener)| listener);
    let began = Instant::now();
    sleep(SILENCE).await;
    let for_http = unavailable(REASON);
    let (for_redis, mut connections) = (format!("-LOADING {REASON}\r\n"), JoinSet::new());
    loop {
        let has_room = connections.len() < CONNECTIONS_MAX;
        let (accepted, tls, refusal) = tokio::select! {
            Some(_) = connections.join_next() => continue,
            accepted = accept(redis), if has_room => (accepted, &tls.redis, &for_redis),
            accepted = accept(redis_cluster), if has_room => (accepted, &tls.redis, &for_redis),
            accepted = accept_local(socket), if has_room => (accepted, &tls.redis, &for_redis),
            accepted = accept(http), if has_room => (accepted, &tls.http, &for_http),
        };
        match accepted {
            Ok((stream, client)) => {
                if began.elapsed() > USUAL_START {
                    slipring_tasks::warn_limited!(%client, "a client is refused, because the node does not serve yet");
                }
                connections.spawn(timeout(PATIENCE, refuse(stream, tls.clone(), refusal.clone())));
            }
            Err(_) => sleep(SILENCE).await,
        }
    }
}

/// Waits for ever if the port is not open.
async fn accept(port: &Option<TcpListener>) -> std::io::Result<(ClientStream, String)> {
    let Some(port) = port else { return std::future::pending().await };
    let (stream, client) = port.accept().await?;
    Ok((ClientStream::Plain(stream), client.to_string()))
}

/// As [`accept`], for the Unix socket.
async fn accept_local(socket: Option<&UnixListener>) -> std::io::Result<(ClientStream, String)> {
    let Some(socket) = socket else { return std::future::pending().await };
    let (stream, _) = socket.accept().await?;
    Ok((ClientStream::Local(stream), "the Unix socket".to_owned()))
}

async fn refuse(stream: ClientStream, tls: Option<Arc<ClientTls>>, refusal: String) -> std::io::Result<()> {
    let mut stream = match (stream, tls) {
        (ClientStream::Plain(stream), Some(tls)) => tls.accept(stream, &refusal).await?,
        (stream, _) => stream,
    };
    // With `--tls auto`, the node has no certificate before it is a member.
    if stream.read_u8().await? != HANDSHAKE {
        stream.write_all(refusal.as_bytes()).await?;
    }
    stream.shutdown().await?;
    // A socket that closes with unread bytes resets the connection, and the client may then lose the refusal.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
}

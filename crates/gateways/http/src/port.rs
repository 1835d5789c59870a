//! The port for HTTP/1 and HTTP/2: accepting, the limits of each connection, stopping.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::BoxFuture;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use hyper_util::service::TowerToHyperService;
use slipring_model::limits;
use slipring_node::security::{ClientListener, ClientStream, ClientTls};
use slipring_node::{ClientLimits, ConnectionRate, Internals, Node};
use slipring_transport::keep_alive;
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::{mpsc, watch};

use super::access::ClientAddress;
use super::connections::{Connections, HTTP2_PREFACE};
use super::disconnection::{Disconnection, note_broken};
use super::guard::Guard;
use super::hosts::Hosts;
use super::refusal::Refusal;
use super::router::router;
use super::routes::Routes;
use super::stream::{TrackedStream, limit_unsent_bytes};
use super::write_scope::WriteScope;

/// The largest request head, and the most bytes that are read ahead of a body.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// An HTTP/2 connection that is silent for the first time gets a ping, and has the second time to answer.
const PING_TIMES: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(20));
/// The pause after a connection that could not be accepted.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// The response to clients that do not use TLS, if the port needs it.
const NO_TLS: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: 35\r\nConnection: close\r\n\r\n\
                      this port needs TLS: use https://\r\n";

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A connection before its handshake, the address of its client, and the address at which it has arrived.
type Accepted = (ClientStream, IpAddr, IpAddr);

/// The parts that all connections of the port share.
struct Port {
    router: Router,
    hosts: Arc<Hosts>,
    connections: Arc<Connections>,
    keepalive: Option<Duration>,
    connection_rate: Option<u32>,
    stopping: watch::Receiver<bool>,
}

/// Serves HTTP and gRPC clients on `listener` until `stopping` holds `true`, then finishes active requests. Each
/// request must name one of `hosts`. `added` are the routes of applications.
///
/// The node's limits bound the number of connections; a few more may ask for the node's health. Call this at most once
/// for a node, because it adds the metrics of the port.
pub fn serve(
    listener: impl Into<ClientListener>,
    node: Node,
    added: Vec<Routes>,
    hosts: Hosts,
    stopping: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    serve_with_local(Some(listener.into()), mpsc::channel(1).1, node, added, hosts, stopping)
}

/// As [`serve`], and also serves the connections of `local`: processes of the same machine, without TLS. They need a login as
/// any client does. Without `listener`, they are the only clients.
// Not generic and not inlined, so the code of connections is compiled once, with the settings of this crate.
#[inline(never)]
pub fn serve_with_local(
    listener: Option<ClientListener>,
    local: mpsc::Receiver<UnixStream>,
    node: Node,
    added: Vec<Routes>,
    hosts: Hosts,
    stopping: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    node.add_metrics(|registry| {
        Refusal::register(registry);
        Disconnection::register(registry);
    });
    let router = router(&node, added, stopping.clone());
    let port = Port::new(router, hosts, Internals::of(&node).client_limits(), stopping.clone());
    Box::pin(accept(listener, local, port, stopping))
}

async fn accept(
    listener: Option<ClientListener>,
    mut local: mpsc::Receiver<UnixStream>,
    port: Port,
    mut stopping: watch::Receiver<bool>,
) {
    let graceful = GracefulShutdown::new();
    loop {
        let (accepted, tls) = tokio::select! {
            biased;
            // A dropped sender means the same as `true`.
            _ = stopping.wait_for(|is_stopping| *is_stopping) => break,
            Some(stream) = local.recv() => {
                port.open((ClientStream::Local(stream), LOOPBACK, LOOPBACK), None, graceful.watcher());
                continue;
            }
            accepted = next_client(listener.as_ref()) => accepted,
        };
        match accepted.and_then(|(stream, client)| port.prepare(stream, client.ip())) {
            Ok(connection) => port.open(connection, tls, graceful.watcher()),
            Err(error) => {
                Disconnection::NotAccepted.note(error);
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop((listener, local));
    graceful.shutdown().await;
}

/// The next connection to the port, and the TLS of the port. Never ends without a port.
async fn next_client(
    listener: Option<&ClientListener>,
) -> (std::io::Result<(TcpStream, SocketAddr)>, Option<Arc<ClientTls>>) {
    match listener {
        Some(listener) => (listener.tcp.accept().await, listener.tls.clone()),
        None => std::future::pending().await,
    }
}

impl Port {
    fn new(router: Router, hosts: Hosts, limits: &ClientLimits, stopping: watch::Receiver<bool>) -> Self {
        Self {
            router,
            hosts: Arc::new(hosts),
            connections: Connections::new(limits.http_connections),
            keepalive: limits.keepalive,
            connection_rate: limits.connection_rate,
            stopping,
        }
    }

    fn prepare(&self, stream: TcpStream, client: IpAddr) -> std::io::Result<Accepted> {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "TCP_NODELAY cannot be set: small responses may be delayed");
        }
        limit_unsent_bytes(&stream);
        keep_alive(&stream, self.keepalive);
        let arrived = stream.local_addr()?.ip();
        Ok((ClientStream::Plain(stream), client, arrived))
    }

    /// Serves one connection in its own task.
    fn open(&self, (stream, client, arrived): Accepted, tls: Option<Arc<ClientTls>>, watcher: Watcher) {
        let open = self.connections.register();
        let mut guard = Guard {
            client_text: ClientAddress(client.to_string().into()),
            router: self.router.clone(),
            hosts: Arc::clone(&self.hosts),
            connection: Arc::clone(&open.connection),
            rate: self.connection_rate.map(ConnectionRate::new).map(Arc::new),
            write_scope: WriteScope::All,
            arrived,
            client,
            stopping: self.stopping.clone(),
        };
        slipring_tasks::spawn(async move {
            let begun = tokio::select! {
                biased;
                begun = async { WriteScope::negotiate(begin(stream, tls).await?).await } => begun,
                reason = open.connection.must_close() => return reason.note(client),
                // A silent client must not delay the stop.
                _ = guard.stopping.wait_for(|is_stopping| *is_stopping) => return,
            };
            let (write_scope, stream) = match begun {
                Ok(begun) => begun,
                Err(error) => return tracing::debug!(%error, "a connection has not begun"),
            };
            guard.write_scope = write_scope;
            let mut server = server(open.connection.is_reserve());
            // The server's own detection fails unless one read has the whole preface, and the first read is shorter.
            if stream.buffer().starts_with(HTTP2_PREFACE) {
                server = server.http2_only();
            }
            let stream = TokioIo::new(TrackedStream::new(stream, Arc::clone(&open.connection)));
            let serving = server.serve_connection(stream, TowerToHyperService::new(guard));
            tokio::select! {
                ended = watcher.watch(serving) => {
                    if let Err(error) = ended {
                        note_broken(client, &*error);
                    }
                }
                reason = open.connection.must_close() => reason.note(client),
            }
            drop(open);
        });
    }
}

/// Begins a connection, with TLS if the port has it.
pub(super) async fn begin(
    stream: ClientStream,
    tls: Option<Arc<ClientTls>>,
) -> std::io::Result<ClientStream> {
    match (stream, tls) {
        (ClientStream::Plain(stream), Some(tls)) => tls.accept(stream, NO_TLS).await,
        (stream, _) => Ok(stream),
    }
}

/// The HTTP server for one connection. `Connections` has the timeouts of HTTP/1, and one in the reserve serves one
/// request.
fn server(is_reserve: bool) -> Builder<TokioExecutor> {
    let mut server = Builder::new(TokioExecutor::new());
    let mut http1 = server.http1();
    http1
        .timer(TokioTimer::new())
        .header_read_timeout(None)
        .keep_alive(!is_reserve)
        .max_buf_size(HEAD_BYTES_MAX);
    let (interval, timeout) = PING_TIMES;
    server
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits::STREAMS_PER_CONNECTION_MAX)
        .keep_alive_interval(interval)
        .keep_alive_timeout(timeout);
    server
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, SocketAddr};

    use axum::body::Body;
    use axum::http::StatusCode;
    use axum::routing::{get, put};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const HALF: &[u8] = b"PUT /values HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\r\nhe";
    const CONNECTIONS_MAX: usize = 3;

    async fn connect(port: SocketAddr, said: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(port).await.expect("accepted");
        stream.write_all(said).await.expect("sent");
        stream
    }

    /// The status of the response to a request on a new connection.
    async fn status(port: SocketAddr, path: &str) -> String {
        let said = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        let mut answer = String::new();
        let mut stream = connect(port, said.as_bytes()).await;
        // The port may reset a connection that it replaces, after the response.
        let _ = stream.read_to_string(&mut answer).await;
        answer.split(' ').nth(1).unwrap_or_default().to_owned()
    }

    /// Repeats a request until it has this status; the test's own time limit ends it.
    async fn wait_for(port: SocketAddr, path: &str, expected: &str) {
        while status(port, path).await != expected {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn full_port_replaces_idle_connections_and_reports_health() {
        // The paused clock stands still while a blocking task runs, so no response can have waited for a timeout.
        let (_running, ended) = std::sync::mpsc::channel::<()>();
        let watchdog = tokio::task::spawn_blocking(move || ended.recv_timeout(Duration::from_secs(120)));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let port = listener.local_addr().expect("it is bound");
        let (entered, mut has_entered) = watch::channel(0);
        let entered = Arc::new(entered);
        let keep = move |body: Body| {
            entered.send_modify(|count| *count += 1);
            async { axum::body::to_bytes(body, 5).await.map_err(|_| StatusCode::BAD_REQUEST) }
        };
        let router = Router::new()
            .route("/healthz", get(|| async { "ok" }))
            .route("/other", get(|| async { "other" }))
            .route("/values", put(keep));
        let hosts = Hosts::new(IpAddr::V4(Ipv4Addr::LOCALHOST), &[], Vec::new());
        let (stopping, is_stopping) = watch::channel(false);
        let limits = ClientLimits { http_connections: CONNECTIONS_MAX, ..ClientLimits::default() };
        let serving = tokio::spawn(accept(
            Some(listener.into()),
            mpsc::channel(1).1,
            Port::new(router, hosts, &limits, is_stopping.clone()),
            is_stopping,
        ));
        let silent: Vec<_> =
            futures::future::join_all((0..CONNECTIONS_MAX + 2).map(|_| connect(port, b""))).await;
        assert_eq!(
            (status(port, "/other").await, status(port, "/healthz").await),
            ("200".into(), "200".into())
        );
        let mut busy = futures::future::join_all((0..CONNECTIONS_MAX).map(|_| connect(port, HALF))).await;
        let asking = async {
            has_entered.wait_for(|count| *count == CONNECTIONS_MAX).await.expect("the router lives");
            wait_for(port, "/other", "503").await;
            assert_eq!(status(port, "/healthz").await, "200");
            let _silent = futures::future::join_all((0..100).map(|_| connect(port, b""))).await;
            assert_eq!(status(port, "/healthz").await, "200", "the oldest in the reserve close");
            let mut one = busy.pop().expect("a busy one");
            one.write_all(b"llo").await.expect("sent");
            wait_for(port, "/other", "200").await;
            let mut answer = [0; 12];
            one.read_exact(&mut answer).await.expect("answered");
            assert_eq!(&answer, b"HTTP/1.1 200");
        };
        tokio::select! {
            biased;
            _ = watchdog => panic!("the port does not respond while its clock stands still"),
            () = asking => {}
        }
        drop((silent, busy));
        stopping.send_replace(true);
        serving.await.expect("no panic");
    }
}

//! A further port, for a protocol on top of HTTP/1 with logins and errors of its own.
//!
//! Its connections have the time limits of the HTTP port. The application receives every request, and limits its body.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use axum::body::Body;
use futures::future::BoxFuture;
use http::header::CONNECTION;
use http::{HeaderValue, Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use slipring_model::Error;
use slipring_node::security::{ClientListener, ClientStream};
use slipring_node::{ClientLimits, ConnectionRate};
use slipring_transport::keep_alive;
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::bodies::TrackedBody;
use super::connections::{Connection, Connections};
use super::disconnection::{Disconnection, note_broken};
use super::hosts::{Foreign, Hosts};
use super::port::{ACCEPT_PAUSE, begin};
use super::stream::{TrackedStream, limit_unsent_bytes};

/// The largest request head, and the most bytes that one read takes from a socket.
const HEAD_BYTES_MAX: usize = 32 * 1024;
const BUFFER_BYTES_MAX: usize = 256 * 1024;

/// Answers the requests of a [`SidePort`].
pub trait Protocol: Send + Sync + 'static {
    /// The response to a request.
    fn answer(self: Arc<Self>, request: Request<Body>, client: Client) -> BoxFuture<'static, Response<Body>>;
}

/// The sender of a request, as the port sees it.
#[derive(Debug)]
pub struct Client {
    /// Its address.
    pub address: IpAddr,
    /// Whether its connection has TLS.
    pub is_tls: bool,
    /// The reason to refuse the request unless it has a login: a web page may have sent it.
    pub suspicion: Option<Foreign>,
    /// The reason to refuse the request in any case: the port is full, or the connection exceeds its rate.
    pub overload: Option<Error>,
}

/// The settings of a further port.
pub struct SidePort {
    /// The socket and its TLS, which must not offer HTTP/2.
    pub listener: ClientListener,
    /// The host names of the node.
    pub hosts: Hosts,
    /// The most connections.
    pub connections_max: usize,
    /// The port accepts connections until this holds `true`.
    pub stopping: watch::Receiver<bool>,
}

/// The parts that all connections of the port share.
struct Shared {
    port: SidePort,
    limits: ClientLimits,
    connections: Arc<Connections>,
    protocol: Arc<dyn Protocol>,
}

/// The state of one connection.
struct Session {
    shared: Arc<Shared>,
    connection: Arc<Connection>,
    rate: Option<ConnectionRate>,
    client: IpAddr,
    /// The local address of the connection.
    arrived: IpAddr,
}

impl SidePort {
    /// Serves clients until the port stops, and then finishes active requests.
    #[inline(never)]
    pub fn serve(self, limits: &ClientLimits, protocol: Arc<dyn Protocol>) -> BoxFuture<'static, ()> {
        let (connections, mut stopping) = (Connections::new(self.connections_max), self.stopping.clone());
        let shared = Arc::new(Shared { port: self, limits: limits.clone(), connections, protocol });
        Box::pin(async move {
            let graceful = GracefulShutdown::new();
            loop {
                let accepted = tokio::select! {
                    biased;
                    _ = stopping.wait_for(|is_stopping| *is_stopping) => break,
                    accepted = shared.port.listener.tcp.accept() => accepted,
                };
                let opened = accepted
                    .and_then(|(stream, client)| open(&shared, stream, client.ip(), graceful.watcher()));
                if let Err(error) = opened {
                    Disconnection::NotAccepted.note(error);
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
            graceful.shutdown().await;
        })
    }
}

/// Serves one connection in its own task.
fn open(shared: &Arc<Shared>, stream: TcpStream, client: IpAddr, watcher: Watcher) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    limit_unsent_bytes(&stream);
    keep_alive(&stream, shared.limits.keepalive);
    let (arrived, open) = (stream.local_addr()?.ip(), shared.connections.register());
    let (rate, tls) =
        (shared.limits.connection_rate.map(ConnectionRate::new), shared.port.listener.tls.clone());
    let session = Session {
        shared: Arc::clone(shared),
        connection: Arc::clone(&open.connection),
        rate,
        client,
        arrived,
    };
    let serving = async move {
        let stream = match begin(ClientStream::Plain(stream), tls).await {
            Ok(stream) => stream,
            Err(error) => return tracing::debug!(%error, "a connection has not begun"),
        };
        let is_tls = matches!(stream, ClientStream::Tls(_));
        let stream = TokioIo::new(TrackedStream::new(stream, Arc::clone(&session.connection)));
        let mut server = Builder::new();
        server.header_read_timeout(None).keep_alive(!session.connection.is_reserve());
        server.max_header_size(HEAD_BYTES_MAX).max_buf_size(BUFFER_BYTES_MAX);
        let service = service_fn(move |request| session.answer(request, is_tls));
        if let Err(error) = watcher.watch(server.serve_connection(stream, service)).await {
            note_broken(client, &error);
        }
    };
    slipring_tasks::spawn(async move {
        tokio::select! {
            () = serving => {}
            reason = open.connection.must_close() => reason.note(client),
        }
        drop(open);
    });
    Ok(())
}

impl Session {
    fn answer(
        &self,
        request: Request<Incoming>,
        is_tls: bool,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        let (active, shared) = (self.connection.begin_request(), Arc::clone(&self.shared));
        let judged =
            shared.port.hosts.judge((request.version(), request.uri(), request.headers()), self.arrived);
        let full = "all connections of the port are busy; retry later, or raise `connections` on this node";
        let overload = match self.connection.is_reserve() {
            true => Some(Error::new(slipring_model::ErrorKind::Overloaded, full)),
            false => self.rate.as_ref().and_then(|rate| rate.count_request().err()),
        };
        let client = Client { address: self.client, is_tls, suspicion: judged.err(), overload };
        let answering = Arc::clone(&shared.protocol).answer(request.map(Body::new), client);
        Box::pin(async move {
            let mut response = answering.await;
            if *shared.port.stopping.borrow() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok(response.map(|body| Body::new(TrackedBody { body, _request: active })))
        })
    }
}

//! Redis ports: accept connections, from TCP or any other byte stream, and serve each in its own task.

mod demotion;

use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use slipring_node::security::{ClientListener, ClientStream, ClientTls};
use slipring_node::{Internals, Node};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;

use slipring_transport::keep_alive;

use super::commands::responder::Responder;
use super::commands::{self, InvalidCommand};
use super::connection;
use super::server::clients::Ends;
use super::server::peers;
use super::server::reports::{Closing, Reports};
use super::server::sentinel::{Knowledge, SentinelPort};
use super::server::{Changes, Server, shares_clients};
use super::session::login::end_revoked;
use super::session::{Session, View};
use demotion::Demotion;

/// The interval of the checks whether tokens have ended, or masters have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const FULL: &str = "-ERR max number of clients reached\r\n";
const NO_TLS: &str = "-ERR this port needs TLS: use rediss://, or redis-cli --tls\r\n";

/// The pause after a connection that could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A Redis port of one node. Clones share its state.
#[derive(Clone)]
pub struct Port {
    node: Node,
    server: Arc<Server>,
    _responder: Arc<Responder>,
    view: View,
    stopping: watch::Receiver<bool>,
}

impl Port {
    /// Creates a port that shows `node` as one server. Once `stopping` holds `true`, each connection answers the
    /// commands that it has read, and closes.
    ///
    /// # Errors
    /// A Redis command of the node's services cannot be offered.
    pub fn new(node: Node, stopping: watch::Receiver<bool>) -> Result<Self, InvalidCommand> {
        let catalogue = commands::catalogue(Internals::of(&node).redis_commands())?;
        let server = Arc::new(Server::new(
            (Internals::of(&node).client_limits(), Internals::of(&node).durations(), Reports::of(&node)),
            catalogue,
            None,
        ));
        Ok(Self::of_server(node, server, View::Plain, stopping))
    }

    fn of_server(node: Node, server: Arc<Server>, view: View, stopping: watch::Receiver<bool>) -> Self {
        if shares_clients(&node)
            && let Some(entry) = node.layout().nodes().get(&node.id())
        {
            server.clients.set_node_number(entry.raft_id);
        }
        Self { _responder: Responder::register(&node, &server), node, server, view, stopping }
    }

    /// Tells all ports of this node its Sentinel port, if it has one. Only the first one counts.
    #[must_use]
    pub fn with_sentinel(self, port: Option<SentinelPort>) -> Self {
        if let Some(port) = port {
            self.server.sentinel.port.get_or_init(|| port);
        }
        self
    }

    /// Logs each library of functions of which the reserved databases have different versions.
    pub fn report_differing_functions(&self) -> BoxFuture<'static, ()> {
        let node = self.node.clone();
        let server = Arc::clone(&self.server);
        Box::pin(async move { commands::functions::report_differing(&node, &server).await })
    }

    /// Allows client-side caching on this port. `changes` must report every change of the node's records.
    #[must_use]
    pub fn with_changes(self, changes: Changes) -> Self {
        let tracking = changes.clone();
        Internals::of(&self.node).observe_writes(move |bucket, key| tracking.report_write(bucket, key));
        let of = (
            Internals::of(&self.node).client_limits(),
            Internals::of(&self.node).durations(),
            Reports::of(&self.node),
        );
        let mut server = Server::new(of, self.server.catalogue, Some(changes));
        server.sentinel = Arc::clone(&self.server.sentinel);
        Self::of_server(self.node, Arc::new(server), self.view, self.stopping)
    }

    /// A port with another view of the same node. Both share the limit for connections.
    #[must_use]
    pub fn with_view(&self, view: View) -> Self {
        Self { view, ..self.clone() }
    }

    /// Sends Sentinel clients to other nodes, while this one still serves them. Call it before the port stops.
    ///
    /// It takes two seconds if the node has a Sentinel port, open connections, and a peer that can take them.
    pub async fn drain(&self) {
        let Server { sentinel, clients, .. } = &*self.server;
        let has_successor = self.node.serves() && !peers::reachable(&self.node).is_empty();
        if sentinel.port_number().is_some() && clients.count() > 0 && has_successor {
            tracing::info!("this node sends its Sentinel clients to other nodes before it stops");
            sentinel.drain.run().await;
        }
    }

    /// Serves one connection in its own task on the current runtime. CLIENT LIST shows its `ends`.
    ///
    /// # Errors
    /// Returns the stream if the port has reached its limit for connections.
    pub fn open<S>(&self, stream: S, ends: impl Into<Ends>) -> Result<(), S>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Some(registration) = self.server.clients.register(ends.into()) else { return Err(stream) };
        let client = Arc::clone(&registration.client);
        let session = Session::new(self.node.clone(), Arc::clone(&self.server), registration, self.view);
        client.served_by(slipring_tasks::spawn(run(stream, session, self.stopping.clone())).abort_handle());
        Ok(())
    }

    /// Serves a process of the same machine, without TLS. It needs a login as any client does.
    pub fn open_local(&self, stream: UnixStream) {
        self.open_unix(stream, "127.0.0.1:0".to_owned().into());
    }

    fn open_unix(&self, stream: UnixStream, ends: Ends) {
        // Tokio does not write to a new stream before it has polled it.
        if let Err(ClientStream::Local(stream)) = self.open(ClientStream::Local(stream), ends)
            && let Err(error) = stream.into_std().and_then(|mut stream| stream.write_all(FULL.as_bytes()))
        {
            tracing::debug!(%error, "a rejected client did not receive the reason");
        }
    }
}

/// Serves Redis clients on `listener` until the port stops. Connections finish the commands that they have read.
pub fn serve(listener: impl Into<ClientListener>, port: Port) -> BoxFuture<'static, ()> {
    // Not generic and not inlined, so the code of connections is compiled once, with the settings of this crate.
    #[inline(never)]
    fn boxed(listener: ClientListener, port: Port) -> BoxFuture<'static, ()> {
        Box::pin(accept(Listener::Tcp(listener), port))
    }
    boxed(listener.into(), port)
}

/// As [`serve`], for the Unix socket at the absolute `path`. It has no TLS.
pub fn serve_socket(listener: UnixListener, path: &Path, port: Port) -> BoxFuture<'static, ()> {
    let address = format!("{}:0", path.display());
    Box::pin(accept(Listener::Unix { listener, address }, port))
}

enum Listener {
    Tcp(ClientListener),
    /// As in Redis, `address` stands for both ends of each connection.
    Unix {
        listener: UnixListener,
        address: String,
    },
}

impl Listener {
    /// Waits for a connection, and starts its task. A cancellation loses no connection.
    async fn open_next(&self, port: &Port) -> std::io::Result<()> {
        match self {
            Self::Tcp(listener) => {
                let (stream, address) = listener.tcp.accept().await?;
                // Some clients ask the next Sentinel only if they cannot connect to this one.
                if port.view == View::Sentinel && Knowledge::of(&port.node) == Knowledge::Unknown {
                    slipring_tasks::warn_limited!(
                        "this node is cut off and cannot name the master, so its Sentinel port closes new connections"
                    );
                    return Ok(());
                }
                stream.set_nodelay(true)?;
                keep_alive(&stream, port.server.settings.keepalive());
                let (peer, local) = (address.to_string(), stream.local_addr()?.to_string());
                let ends = Ends { peer, local, file: stream.as_raw_fd().into() };
                if let Some(tls) = &listener.tls {
                    slipring_tasks::spawn(open_with_tls((Arc::clone(tls), stream), ends, port.clone()));
                } else if let Err(stream) = port.open(stream, ends) {
                    reject(stream);
                }
            }
            Self::Unix { listener, address } => {
                let (stream, _) = listener.accept().await?;
                let ends =
                    Ends { peer: address.clone(), local: address.clone(), file: stream.as_raw_fd().into() };
                port.open_unix(stream, ends);
            }
        }
        Ok(())
    }
}

async fn accept(listener: Listener, mut port: Port) {
    let mut stopping = port.stopping.clone();
    let mut demotion = Demotion::new();
    let replaces_sentinels = port.server.sentinel.port_number().is_some() || shares_clients(&port.node);
    let is_demotable = replaces_sentinels && port.view != View::Cluster;
    if is_demotable {
        port.stopping = demotion.signal();
    }
    let mut last_call = port.server.sentinel.drain.last_call();
    let mut revisions = Internals::of(&port.node).accounts().revisions();
    let (mut ticks, mut checked_ms) = (tokio::time::interval(CHECK_INTERVAL), port.node.wall_ms());
    loop {
        let accepted = tokio::select! {
            biased;
            _ = stopping.wait_for(|is_stopping| *is_stopping) => break,
            Ok(()) = last_call.changed(), if port.view == View::Plain => break,
            Ok(()) = revisions.changed() => {
                end_revoked(&port.server, &port.node);
                continue;
            }
            () = demotion.close_after_failure(&port.node, &port.server.sentinel, port.view), if is_demotable => {
                port.stopping = demotion.signal();
                continue;
            }
            _ = ticks.tick() => {
                let (accounts, now_ms) = (Internals::of(&port.node).accounts(), port.node.wall_ms());
                if accounts.has_ended_token(checked_ms, now_ms) {
                    end_revoked(&port.server, &port.node);
                }
                checked_ms = now_ms;
                // A master may leave and return between two commands of a connection.
                if port.view == View::Cluster {
                    port.server.masters.look(&port.node);
                }
                continue;
            }
            accepted = listener.open_next(&port) => accepted,
        };
        if let Err(error) = accepted {
            // For instance, the process has no free file descriptor. The connection waits in the queue of the system.
            port.server.clients.reports().close(Closing::NotAccepted, "", &error.to_string());
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
    }
    // After the last call, a client must not connect again, but `demotion` keeps the open connections until the stop.
    drop(listener);
    _ = stopping.wait_for(|is_stopping| *is_stopping).await;
    port.server.pause.end();
}

/// Opens a connection after its handshake, which other clients do not wait for.
async fn open_with_tls((tls, stream): (Arc<ClientTls>, TcpStream), ends: Ends, port: Port) {
    let client = ends.peer.clone();
    match tls.accept(stream, NO_TLS).await.map(|stream| port.open(stream, ends)) {
        Ok(Ok(())) => {}
        Ok(Err(mut stream)) => {
            if let Err(error) = stream.write_all(FULL.as_bytes()).await {
                tracing::debug!(%error, "a rejected client did not receive the reason");
            }
        }
        Err(error) => port.server.clients.reports().close(Closing::Tls, &client, &error.to_string()),
    }
}

fn reject(stream: TcpStream) {
    if let Err(error) = stream.into_std().and_then(|mut stream| stream.write_all(FULL.as_bytes())) {
        tracing::debug!(%error, "a rejected client did not receive the reason");
    }
}

async fn run(stream: impl AsyncRead + AsyncWrite + Unpin, session: Session, stopping: watch::Receiver<bool>) {
    let client = Arc::clone(&session.registration.client);
    if let Err(error) = connection::serve(stream, session, stopping).await {
        client.report(Closing::Broken, &error.to_string());
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, BufReader, DuplexStream};

    use super::*;
    use crate::test_node::node;

    fn connect(port: &Port) -> BufReader<DuplexStream> {
        let (ours, theirs) = tokio::io::duplex(1024);
        assert!(port.open(theirs, "memory:1".to_owned()).is_ok());
        BufReader::new(ours)
    }

    /// Returns the next line, which is empty at the end of the connection.
    async fn ask(client: &mut BufReader<DuplexStream>, commands: &str) -> String {
        client.write_all(commands.as_bytes()).await.expect("sent");
        let mut line = String::new();
        client.read_line(&mut line).await.expect("read");
        line.trim_end().to_owned()
    }

    #[tokio::test(start_paused = true)]
    async fn last_call_ends_plain_connections_only_between_requests() {
        let (_stopping, is_stopping) = watch::channel(false);
        let port = Port::new(node().await, is_stopping).expect("valid commands");
        let (mut single, mut transaction, mut divided) = (connect(&port), connect(&port), connect(&port));
        let mut of_sentinel = connect(&port.with_view(View::Sentinel));
        port.server.sentinel.drain.run().await;

        assert_eq!(ask(&mut single, "PING\r\n").await, "+PONG");
        assert_eq!(ask(&mut single, "").await, "");

        assert_eq!(ask(&mut transaction, "MULTI\r\n").await, "+OK");
        assert_eq!(ask(&mut transaction, "EXEC\r\n").await, "*0");
        assert_eq!(ask(&mut transaction, "").await, "");

        assert_eq!(ask(&mut divided, "PING\r\nPI").await, "+PONG");
        assert_eq!(ask(&mut divided, "NG\r\n").await, "+PONG");
        assert_eq!(ask(&mut divided, "").await, "");

        // A sidecar may still connect, and its client must get beyond the login.
        let mut late = connect(&port);
        for _ in 0..2 {
            assert_eq!(ask(&mut late, "PING\r\n").await, "+PONG");
            assert_eq!(ask(&mut of_sentinel, "PING\r\n").await, "+PONG");
        }
    }
}

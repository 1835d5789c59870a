//! Binds the ports of a node.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use slipring_local::socket_file::SocketFile;
use slipring_node::{SettingError, TransportFactory};
use slipring_transport::{StreamTransport, TlsTransport, tcp};
use tokio::net::{TcpListener, UdpSocket, UnixListener};

use crate::error::StartError;
use crate::machine_memory;
use crate::settings::Settings;
use crate::settings::announced::Listens;

/// The number of attempts to find a port that is free for both TCP and UDP.
const FREE_PORT_TRIES: u32 = 16;

/// The open ports that answer clients from the start on.
pub(crate) struct ClientPorts {
    pub(crate) redis: Option<TcpListener>,
    pub(crate) redis_cluster: Option<TcpListener>,
    pub(crate) http: Option<TcpListener>,
    pub(crate) sentinel: Option<TcpListener>,
    pub(crate) socket: Option<(SocketFile, UnixListener)>,
}

/// The ports, which are bound first.
pub(crate) struct Ports {
    pub(crate) clients: ClientPorts,
    pub(crate) s3: Option<TcpListener>,
    /// Absent if the program has a transport of its own.
    pub(crate) peer: Option<TcpListener>,
    /// UDP, with the same number as `peer`. Only the transport `tcp` uses it.
    pub(crate) gossip: Option<UdpSocket>,
}

impl Ports {
    pub(crate) fn listens(&self) -> io::Result<Listens> {
        Ok(Listens {
            peer: address_of(&self.peer)?,
            redis: address_of(&self.clients.redis)?,
            http: address_of(&self.clients.http)?,
            redis_cluster: address_of(&self.clients.redis_cluster)?,
        })
    }
}

/// The address of a port, if it is open.
pub(crate) fn address_of(port: &Option<TcpListener>) -> io::Result<Option<SocketAddr>> {
    port.as_ref().map(TcpListener::local_addr).transpose()
}

/// Binds all ports.
pub(crate) async fn bind(settings: &Settings) -> anyhow::Result<Ports> {
    let own = (!settings.embedding.has_own_transport).then(|| settings.peer_address());
    let mut peer = listen(settings, own, "peers", "peer-port").await?;
    let gossip = match &mut peer {
        Some(peer) if settings.transport == "tcp" => Some(bind_gossip(settings, peer).await?),
        _ => None,
    };
    let wanted = settings.client_addresses()?;
    let clients = ClientPorts {
        redis: listen(settings, wanted.redis, "Redis clients", "redis-port").await?,
        redis_cluster: listen(settings, wanted.redis_cluster, "Redis Cluster clients", "redis-cluster-port")
            .await?,
        http: listen(settings, wanted.http, "HTTP clients", "http-port").await?,
        sentinel: listen(settings, wanted.sentinel, "Sentinel clients", "sentinel-port").await?,
        socket: listen_on_socket(settings)?,
    };
    let s3 = listen(settings, wanted.s3, "S3 clients", "s3-port").await?;
    Ok(Ports { clients, s3, peer, gossip })
}

async fn listen(
    settings: &Settings,
    address: Option<SocketAddr>,
    users: &str,
    flag: &str,
) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = address else { return Ok(None) };
    TcpListener::bind(address).await.map(Some).map_err(|error| {
        if settings.embedding.is_command_line && error.kind() == io::ErrorKind::AddrNotAvailable {
            let problem = "is no address of this machine; behind NAT, set the outer one with --advertise";
            return SettingError::of_value("bind", address.ip(), problem).into();
        }
        let advice = format!("for {users}; if this node or another process uses the port, set another one with --{flag}, or 0 for any free port");
        not_bound(settings, address, error, &advice)
    })
}

fn listen_on_socket(settings: &Settings) -> anyhow::Result<Option<(SocketFile, UnixListener)>> {
    if !settings.has_unix_socket() {
        return Ok(None);
    }
    let path = &settings.unix_socket;
    let (file, listener) = SocketFile::listen(path, settings.unix_socket_mode, &settings.unix_socket_group)?;
    Ok(Some((file, UnixListener::from_std(listener)?)))
}

/// The error for a port. `advice` is for a command line.
fn not_bound(settings: &Settings, address: SocketAddr, error: io::Error, advice: &str) -> anyhow::Error {
    match settings.embedding.is_command_line {
        true => anyhow::Error::new(error).context(format!("cannot listen on {address} {advice}")),
        false => StartError::Port { address, error }.into(),
    }
}

/// Binds the UDP port with the number of `peer`. If any free port will do, it may move `peer` to another one.
async fn bind_gossip(settings: &Settings, peer: &mut TcpListener) -> anyhow::Result<UdpSocket> {
    let address = settings.peer_address();
    let mut gossip = UdpSocket::bind(peer.local_addr()?).await;
    for _ in 0..FREE_PORT_TRIES {
        if gossip.is_ok() || address.port() != 0 {
            break;
        }
        *peer = TcpListener::bind(address).await?;
        gossip = UdpSocket::bind(peer.local_addr()?).await;
    }
    let advice = "for UDP; if another process uses the port, set another one with --peer-port";
    gossip.map_err(|error| not_bound(settings, address, error, advice))
}

/// The streams on the port for peers.
pub(crate) fn streams(settings: &Settings, port: TcpListener) -> anyhow::Result<Arc<dyn StreamTransport>> {
    Ok(match settings.transport.as_str() {
        "tcp" => tcp(port),
        #[cfg(feature = "libp2p")]
        "libp2p" => Arc::new(slipring_transport::Libp2pTransport::new(port)?),
        other => unreachable!("the settings have accepted the transport {other}"),
    })
}

/// The transport that authenticates peers on `streams`.
pub(crate) fn transport(
    settings: &Settings,
    streams: Arc<dyn StreamTransport>,
    connections_max: usize,
) -> TransportFactory {
    let mut limits = slipring_transport::Settings { connections_max, ..Default::default() };
    if settings.embedding.is_command_line {
        limits.queue_bytes_max = machine_memory::peer_queue_bytes();
    }
    Box::new(move |identity, inbox| Ok(Arc::new(TlsTransport::start(limits, streams, identity, inbox))))
}

//! The ports of a node.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use slipring_node::{SettingError, TransportFactory};
use slipring_transport::{StreamTransport, TlsTransport, tcp};
use tokio::net::{TcpListener, UdpSocket};

use crate::announced::Listens;
use crate::settings::Settings;

/// The number of attempts to find a port that is free for both TCP and UDP.
const FREE_PORT_TRIES: u32 = 16;

/// The ports that answer clients from the start on.
pub(crate) struct ClientPorts {
    pub(crate) redis: TcpListener,
    pub(crate) redis_cluster: TcpListener,
    pub(crate) http: TcpListener,
    pub(crate) sentinel: Option<TcpListener>,
}

/// The ports, which are bound first.
pub(crate) struct Ports {
    pub(crate) clients: ClientPorts,
    pub(crate) s3: Option<TcpListener>,
    pub(crate) peer: TcpListener,
    /// UDP, with the same number as `peer`. Only the transport `tcp` uses it.
    pub(crate) gossip: Option<UdpSocket>,
}

impl Ports {
    pub(crate) fn listens(&self) -> std::io::Result<Listens> {
        Ok(Listens {
            peer: self.peer.local_addr()?,
            redis: self.clients.redis.local_addr()?,
            http: self.clients.http.local_addr()?,
            redis_cluster: self.clients.redis_cluster.local_addr()?,
        })
    }
}

/// Binds all ports.
pub(crate) async fn bind(settings: &Settings) -> anyhow::Result<Ports> {
    let listen = |users: &'static str, flag: &'static str, port: u16| async move {
        let address = SocketAddr::new(settings.bind, port);
        let listener = TcpListener::bind(address).await;
        if listener.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable) {
            anyhow::bail!(SettingError::of_value(
                "bind",
                address.ip(),
                "is no address of this machine; behind NAT, set the outer one with --advertise"
            ));
        }
        listener.with_context(|| {
            format!("cannot listen on {address} for {users}; if this node or another process uses the port, set another one with --{flag}, or 0 for any free port")
        })
    };
    let mut peer = listen("peers", "peer-port", settings.peer_port).await?;
    let gossip =
        if settings.transport == "tcp" { Some(bind_gossip(settings, &mut peer).await?) } else { None };
    let clients = ClientPorts {
        redis: listen("Redis clients", "redis-port", settings.redis_port).await?,
        redis_cluster: listen("Redis Cluster clients", "redis-cluster-port", settings.redis_cluster_port()?)
            .await?,
        http: listen("HTTP clients", "http-port", settings.http_port).await?,
        sentinel: match settings.sentinel_port.0 {
            Some(port) => Some(listen("Sentinel clients", "sentinel-port", port).await?),
            None => None,
        },
    };
    Ok(Ports {
        clients,
        s3: match settings.s3_port.0 {
            Some(port) => Some(listen("S3 clients", "s3-port", port).await?),
            None => None,
        },
        peer,
        gossip,
    })
}

/// Binds the UDP port with the number of `peer`. If any free port will do, it may move `peer` to another one.
async fn bind_gossip(settings: &Settings, peer: &mut TcpListener) -> anyhow::Result<UdpSocket> {
    let address = SocketAddr::new(settings.bind, settings.peer_port);
    let mut gossip = UdpSocket::bind(peer.local_addr()?).await;
    for _ in 0..FREE_PORT_TRIES {
        if gossip.is_ok() || settings.peer_port != 0 {
            break;
        }
        *peer = TcpListener::bind(address).await?;
        gossip = UdpSocket::bind(peer.local_addr()?).await;
    }
    gossip.with_context(|| {
        format!("cannot listen on {address} for UDP; if another process uses the port, set another one with --peer-port")
    })
}

/// The transport on the port for peers.
pub(crate) fn transport(
    settings: &Settings,
    port: TcpListener,
    connections_max: usize,
) -> anyhow::Result<TransportFactory> {
    let streams: Arc<dyn StreamTransport> = match settings.transport.as_str() {
        "tcp" => tcp(port),
        #[cfg(feature = "libp2p")]
        "libp2p" => Arc::new(slipring_transport::Libp2pTransport::new(port)?),
        other => unreachable!("the settings have accepted the transport {other}"),
    };
    let queue_bytes_max = crate::machine_memory::peer_queue_bytes();
    let limits = slipring_transport::Settings { connections_max, queue_bytes_max, ..Default::default() };
    Ok(Box::new(move |identity, inbox| Ok(Arc::new(TlsTransport::start(limits, streams, identity, inbox)))))
}

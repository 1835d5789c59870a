//! The S3 port of a node, which is off unless `s3_port` is set.

use slipring_ring::Addresses;
use tokio::net::TcpListener;

use crate::open_files::Connections;

/// The most connections. Each may have a large buffer.
const CONNECTIONS_MAX: usize = 1_024;

pub(crate) struct S3Port(Option<Bound>);

struct Bound {
    tcp: TcpListener,
    /// The address for clients.
    address: String,
    connections_max: usize,
}

impl S3Port {
    /// Takes its connections from those of the HTTP port, so that all ports together stay within the open files.
    pub(crate) fn new(
        tcp: Option<TcpListener>,
        addresses: &Addresses,
        connections: &mut Connections,
    ) -> std::io::Result<Self> {
        let Some(tcp) = tcp else { return Ok(Self(None)) };
        let connections_max = (connections.http / 2).min(CONNECTIONS_MAX);
        connections.http -= connections_max;
        let host = addresses.http.rsplit_once(':').map_or(addresses.http.as_str(), |(host, _)| host);
        let address = format!("{host}:{}", tcp.local_addr()?.port());
        Ok(Self(Some(Bound { tcp, address, connections_max })))
    }

    pub(crate) fn address(&self) -> Option<String> {
        self.0.as_ref().map(|bound| bound.address.clone())
    }

    /// Serves clients until `stopping` holds `true`. The metrics of S3 exist even if the port is off.
    #[cfg(feature = "s3")]
    pub(crate) fn serve(
        self,
        node: &slipring_node::Node,
        tls: &crate::port_tls::PortTls,
        hosts: slipring_http::Hosts,
        domains: Vec<String>,
        stopping: tokio::sync::watch::Receiver<bool>,
    ) -> futures::future::BoxFuture<'static, ()> {
        let protocol =
            slipring_s3::protocol(node, slipring_s3::Addressing::new(domains.clone(), hosts.names()));
        let hosts = hosts.with_domains(domains);
        let Some(Bound { tcp, connections_max, .. }) = self.0 else { return Box::pin(async {}) };
        // Unlike the TLS of the HTTP port, that of the Redis ports offers no HTTP/2.
        let listener = slipring_security::ClientListener { tcp, tls: tls.redis.clone() };
        slipring_http::SidePort { listener, hosts, connections_max, stopping }
            .serve(slipring_node::Internals::of(node).client_limits(), protocol)
    }
}

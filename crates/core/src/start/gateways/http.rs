//! Serves the ports for HTTP and S3, and the local sockets.

mod limit_files;
mod local_socket;

use slipring_http::Hosts;
use slipring_local::sockets::Description;
use slipring_node::Node;
use slipring_security::ClientListener;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

pub(super) use self::limit_files::{LimitFiles, read as read_limits};
use crate::lifecycle::Companions;
use crate::port_tls::PortTls;
use crate::settings::Settings;
use crate::start::ports::address_of;
use crate::start::s3_port::S3Port;

/// The HTTP port, and all that depends on it.
pub(super) struct HttpPort {
    /// Absent if only the local sockets serve HTTP.
    pub(super) tcp: Option<TcpListener>,
    pub(super) s3: S3Port,
    pub(super) tls: PortTls,
    pub(super) limits: LimitFiles,
    /// The port that takes over the Redis connections of the local sockets.
    pub(super) redis: Option<slipring_redis::Port>,
}

impl HttpPort {
    pub(super) fn serve(
        self,
        node: &Node,
        settings: &Settings,
        companions: &mut Companions,
    ) -> anyhow::Result<()> {
        let Self { tcp, s3, tls, limits, redis } = self;
        let address = address_of(&tcp)?;
        let bound = address.map_or(settings.bind, |address| address.ip());
        let announced = [node.addresses().peer.as_str(), &node.addresses().http];
        let hosts = Hosts::new(bound, &announced, settings.http_hosts()?).allowing(settings.http_origins()?);
        let routes = slipring_apps::routes(node, limits.domains.clone());
        #[cfg(feature = "s3")]
        let s3 = s3.serve(node, &tls, hosts.clone(), settings.s3_domains()?, companions.stopping.subscribe());
        let (to_http, local) = mpsc::channel(1);
        let http = slipring_http::serve_with_local(
            tcp.map(|tcp| ClientListener { tcp, tls: tls.http }),
            local,
            node.clone(),
            routes,
            hosts,
            companions.stopping.subscribe(),
        );
        #[cfg(feature = "s3")]
        let http = async { _ = tokio::join!(http, s3) };
        companions.http.spawn(http);
        companions.tasks.spawn(limits.watch(node.clone()));
        // Local commands find the node, and the token of its owner, through its data directory.
        let Some(folder) = settings.folder() else { return Ok(()) };
        let data = folder.canonicalize()?;
        let about =
            Description { data, http: address, needs_tls: settings.requires_tls()?, needs_login: true };
        let gateways = local_socket::Gateways { http: to_http, redis };
        // Without an HTTP port, commands still look for the node under the usual number.
        let port = address.map_or(settings.http_port, |address| address.port());
        companions.tasks.spawn(local_socket::serve(node.clone(), about, port, gateways));
        Ok(())
    }
}

//! The ports that a node opens, and who can reach them.
//!
//! Invariant: other machines reach a client port only with TLS and a login, or with `insecure`.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, bail};
use slipring_node::SettingError;

use super::{CLUSTER_PORT_OFFSET, Settings};

/// The addresses of the client ports that are open.
pub(crate) struct ClientAddresses {
    pub(crate) redis: Option<SocketAddr>,
    pub(crate) redis_cluster: Option<SocketAddr>,
    pub(crate) sentinel: Option<SocketAddr>,
    pub(crate) http: Option<SocketAddr>,
    pub(crate) s3: Option<SocketAddr>,
}

impl Settings {
    /// Whether the node opens this one of the server's usual ports.
    pub(crate) fn opens(&self, port: &str) -> bool {
        let is_closed = self.redis_conf.closes_tcp() && port != "peer_port";
        self.embedding.has_server_ports && !is_closed || self.is_set(port)
    }

    /// Whether commands on this machine reach the node through its local sockets. A server has them even without an HTTP port.
    #[cfg(feature = "http")]
    pub(crate) fn has_local_sockets(&self) -> bool {
        self.embedding.has_server_ports || self.opens("http_port")
    }

    pub(crate) fn has_unix_socket(&self) -> bool {
        !self.unix_socket.as_os_str().is_empty()
    }

    /// The address for other nodes. An embedded node that was given no address takes any free port.
    pub(crate) fn peer_address(&self) -> SocketAddr {
        let has_port = self.opens("peer_port") || self.is_set("bind");
        SocketAddr::new(self.bind, if has_port { self.peer_port } else { 0 })
    }

    fn host(&self, own: Option<IpAddr>) -> IpAddr {
        own.unwrap_or(self.bind)
    }

    pub(crate) fn client_addresses(&self) -> anyhow::Result<ClientAddresses> {
        let of_redis = |port| SocketAddr::new(self.host(self.embedding.redis_host), port);
        let of_http = |port| SocketAddr::new(self.host(self.embedding.http_host), port);
        let cluster_port = self.opens("redis_cluster_port").then(|| self.redis_cluster_port()).transpose()?;
        Ok(ClientAddresses {
            redis: self.opens("redis_port").then_some(self.redis_port).map(of_redis),
            redis_cluster: cluster_port.map(of_redis),
            sentinel: self.sentinel_port.0.map(of_redis),
            http: self.opens("http_port").then_some(self.http_port).map(of_http),
            s3: self.s3_port.0.map(of_http),
        })
    }

    /// The hosts of the open client ports that other machines can reach.
    fn public_hosts(&self) -> impl Iterator<Item = IpAddr> {
        let redis = self.host(self.embedding.redis_host);
        let http = self.host(self.embedding.http_host);
        let ports = [
            (self.opens("redis_port"), redis),
            (self.opens("http_port"), http),
            (self.is_set("redis_cluster_port") || self.sentinel_port.0.is_some(), redis),
            (self.s3_port.0.is_some(), http),
        ];
        ports.into_iter().filter(|(is_open, host)| *is_open && !host.is_loopback()).map(|(_, host)| host)
    }

    /// Whether other machines can reach any client port.
    pub(crate) fn is_reachable(&self) -> bool {
        self.public_hosts().next().is_some()
    }

    /// The address of a client port that needs TLS and a login, if there is one.
    pub(crate) fn guarded_address(&self) -> Option<IpAddr> {
        self.public_hosts().next().filter(|_| !self.insecure)
    }

    /// The port for Redis Cluster clients. 0 means any free port.
    pub(crate) fn redis_cluster_port(&self) -> anyhow::Result<u16> {
        match (self.redis_cluster_port.0, self.redis_port) {
            (Some(port), _) => Ok(port),
            (None, 0) => Ok(0),
            (None, port) => port.checked_add(CLUSTER_PORT_OFFSET).with_context(|| {
                SettingError::of_value(
                    "redis_port",
                    port,
                    format!("plus {CLUSTER_PORT_OFFSET} is not a valid port; set redis_cluster_port"),
                )
            }),
        }
    }

    pub(super) fn check_ports(&self) -> anyhow::Result<()> {
        let ClientAddresses { redis, redis_cluster, sentinel, http, s3 } = self.client_addresses()?;
        if let Some(address) = redis_cluster.filter(|address| Some(*address) == redis && address.port() != 0)
        {
            bail!(SettingError::new(
                "redis_cluster_port",
                format!("and redis_port are both {}; set different ports", address.port())
            ));
        }
        for name in ["unix_socket_mode", "unix_socket_group"] {
            if self.is_set(name) && !self.has_unix_socket() {
                bail!(SettingError::new(name, "applies only to a Unix socket; set unix_socket too"));
            }
        }
        let redis_port =
            "the Redis port, which `Builder::serve_redis` opens; in a redis.conf, set `port` above 0";
        let http_port =
            "the HTTP port, which `Builder::serve_http` opens; with `port 0` in a redis.conf, set http_port";
        for (name, is_alone, port) in [
            ("redis_cluster_port", redis_cluster.is_some() && redis.is_none(), redis_port),
            ("sentinel_port", sentinel.is_some() && redis.is_none(), redis_port),
            ("s3_port", s3.is_some() && http.is_none(), http_port),
            ("limits", !self.limits.is_empty() && http.is_none(), http_port),
        ] {
            if is_alone {
                bail!(SettingError::new(name, format!("needs {port}")));
            }
        }
        Ok(())
    }

    /// Refuses to serve clients of other machines without encryption.
    pub(super) fn check_exposure(&self) -> anyhow::Result<()> {
        let Some(address) = self.guarded_address() else { return Ok(()) };
        if self.requires_tls()? {
            return Ok(());
        }
        if !self.embedding.is_command_line {
            bail!(
                "a client port on {address} would accept clients from other machines without encryption; call \
                 `Builder::tls_auto`, set `tls_cert` and `tls_key`, use 127.0.0.1, or call `Builder::insecure` if you trust the \
                 whole network"
            );
        }
        bail!(SettingError::of_value(
            "bind",
            address,
            "would accept clients from other machines without encryption; add --tls auto, or --tls-cert \
             and --tls-key without --tls optional, use 127.0.0.1, or add --insecure if you trust the whole network"
        ))
    }

    pub(super) fn check_expected(&self) -> anyhow::Result<()> {
        if let Some(expected) = self.expect.0.filter(|expected| expected.get() > 1 && !self.has_seeds()) {
            let step = self.advice("add --join", "call `Builder::join`");
            bail!(SettingError::of_value(
                "expect",
                expected,
                format!(
                    "needs the addresses of the other nodes; {step} with the same addresses on all nodes"
                )
            ));
        }
        Ok(())
    }
}

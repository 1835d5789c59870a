//! The choices of a program for its node. `start` carries them out.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use slipring_discovery::{Discovery, InvalidAddress, StaticSeeds};
use slipring_service::Service;
use slipring_transport::StreamTransport;

use crate::node::Node;
use crate::settings::{Environment, Sources};

type AddService = Arc<dyn Fn(slipring_node::Builder) -> slipring_node::Builder + Send + Sync>;

/// The configuration of a node before its start.
///
/// A node without further calls listens only on a free port of loopback, and founds a cluster of its own.
///
/// | to | call |
/// |---|---|
/// | form a cluster | [`listen`](Self::listen), [`advertise`](Self::advertise), [`join`](Self::join), [`token`](Self::token), [`expect`](Self::expect) |
/// | run your own service | [`service`](Self::service) |
/// | serve clients | [`serve_redis`](Self::serve_redis), [`serve_http`](Self::serve_http), [`tls_auto`](Self::tls_auto), [`password`](Self::password) |
/// | let the operator decide | [`environment`](Self::environment), [`config_file`](Self::config_file) |
/// | use any other setting of `slipring start` | [`set`](Self::set) |
///
/// No method fails: [`start`](Self::start) reports the first invalid value.
pub struct Builder {
    pub(crate) sources: Sources,
    pub(crate) parts: Parts,
}

/// What a program supplies that no text can express.
#[derive(Clone, Default)]
pub(crate) struct Parts {
    /// The address of this node, and its transport in place of TCP.
    pub(crate) transport: Option<(String, Arc<dyn StreamTransport>)>,
    pub(crate) discovery: Option<Arc<dyn Discovery>>,
    pub(crate) password: Option<String>,
    pub(crate) services: Vec<AddService>,
    /// The first invalid address of `join`.
    pub(crate) invalid_address: Option<InvalidAddress>,
}

impl Node {
    /// Creates a builder for a node that keeps its data in `folder`. A new folder is created.
    #[must_use]
    pub fn builder(folder: impl Into<PathBuf>) -> Builder {
        let mut sources = Sources::default();
        sources.set_folder(folder.into());
        Builder::new(sources)
    }

    /// Creates a builder for a node without a folder. It keeps all buckets in memory, also those whose policy asks for a disk.
    ///
    /// Each start is a new member without data. In a cluster, call [`Builder::leave_on_stop`], so that its copies move first.
    #[must_use]
    pub fn in_memory() -> Builder {
        let mut sources = Sources::default();
        sources.embedding.is_in_memory = true;
        Builder::new(sources)
    }
}

/// The cluster.
impl Builder {
    pub(crate) fn new(sources: Sources) -> Self {
        Self { sources, parts: Parts::default() }
    }

    fn with(mut self, method: &'static str, name: &str, text: &str) -> Self {
        self.sources.set(method, name, text);
        self
    }

    /// Listens for other nodes on this address. By default, it is a free port of the loopback interface.
    ///
    /// An unspecified address, such as `0.0.0.0`, needs [`advertise`](Self::advertise).
    #[must_use]
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.parts.transport = None;
        self.sources.embedding.has_own_transport = false;
        self.sources.typed("listen", "bind").bind = Some(address.ip());
        self.sources.typed("listen", "peer_port").peer_port = Some(address.port());
        self
    }

    /// Tells other nodes and clients to reach this node at `host` or `host:port`, in place of the address that it listens on.
    #[must_use]
    pub fn advertise(self, address: impl Into<String>) -> Self {
        self.with("advertise", "advertise", &address.into())
    }

    /// Sends all traffic between nodes through `transport`, in place of the port of [`Self::listen`].
    ///
    /// Other nodes pass `address` to their transports to reach this node. It has the form `host:port`, and only the transport
    /// interprets it. Nodes authenticate each other as on TCP, so a node needs a [token](Self::token) to join.
    #[must_use]
    pub fn transport(mut self, address: impl Into<String>, transport: impl StreamTransport) -> Self {
        self.parts.transport = Some((address.into(), Arc::new(transport)));
        self.sources.embedding.has_own_transport = true;
        self
    }

    /// Joins the cluster of the node with this peer address (`host:port`), or of the nodes that a source such as
    /// `dns://name:port` lists. Several calls name several nodes.
    ///
    /// The node waits until one of them is a member. Nodes that all start without a cluster also need [`expect`](Self::expect).
    #[must_use]
    pub fn join(mut self, address: impl Into<String>) -> Self {
        let address = address.into();
        // The start checks sources and multiaddresses.
        if !address.contains("://")
            && !address.starts_with('/')
            && let Err(error) = StaticSeeds::new([address.clone()])
        {
            self.parts.invalid_address.get_or_insert(error);
        }
        self.with("join", "join", &address)
    }

    /// Finds the nodes of the cluster through `discovery`, in place of the addresses of [`Self::join`].
    #[must_use]
    pub fn discover(mut self, discovery: impl Discovery) -> Self {
        self.sources.embedding.has_own_discovery = !discovery.is_empty();
        self.parts.discovery = Some(Arc::new(discovery));
        self
    }

    /// Joins with a token that a member has made, or with the founding token of nodes that [start together](Self::expect).
    ///
    /// Nodes that listen on loopback need none: they share a token that only this user can read.
    #[must_use]
    pub fn token(self, token: impl Into<String>) -> Self {
        self.with("token", "token", &token.into())
    }

    /// Expects this number of nodes to start together, including this one. When they have found each other through
    /// [`join`](Self::join), one founds the cluster and the others join it. So all of them can run the same program.
    ///
    /// They need the same number and the same founding [`token`](Self::token). Later nodes may keep this call: they join the
    /// cluster that exists. It has no effect on a member.
    #[must_use]
    pub fn expect(self, nodes: u32) -> Self {
        self.with("expect", "expect", &nodes.to_string())
    }

    /// Forms the cluster of this region, in the federation of the node at [`join`](Self::join). All nodes of the federation share
    /// one founding [`token`](Self::token).
    ///
    /// Needs the feature `federation`.
    #[must_use]
    pub fn federate(self, region: impl Into<String>) -> Self {
        self.with("federate", "region", &region.into()).with("federate", "federate", "true")
    }

    /// Makes [`Node::shutdown`] hand over the data and the vote of the node, and leave the cluster. That suits a program whose
    /// instances come and go. A later start in the folder joins as a new member.
    #[must_use]
    pub fn leave_on_stop(self, leaves: bool) -> Self {
        self.with("leave_on_stop", "leave_on_stop", &leaves.to_string())
    }
}

/// Services.
impl Builder {
    /// Runs `service` on the buckets that name it in their policy.
    #[must_use]
    pub fn service<S: Service>(mut self, service: &'static S) -> Self {
        self.parts.services.push(Arc::new(|builder| builder.service(service)));
        self
    }
}

/// Ports for clients.
impl Builder {
    /// Serves Redis clients on this address. Port 0 means any free port. Needs the feature `redis`.
    ///
    /// Any address but loopback needs TLS and a login ([`tls_auto`](Self::tls_auto) and [`password`](Self::password)), or
    /// [`insecure`](Self::insecure).
    #[must_use]
    pub fn serve_redis(mut self, address: SocketAddr) -> Self {
        self.sources.embedding.redis_host = Some(address.ip());
        self.with("serve_redis", "redis_port", &address.port().to_string())
    }

    /// Serves Redis clients on a Unix socket, with or without a port. Needs the feature `redis`.
    ///
    /// Only the user of the process may connect, unless you [`set`](Self::set) `unix_socket_mode`. Clients need no TLS there.
    #[must_use]
    pub fn serve_redis_socket(mut self, path: impl Into<PathBuf>) -> Self {
        self.sources.typed("serve_redis_socket", "unix_socket").unix_socket = Some(path.into());
        self
    }

    /// Serves HTTP and gRPC clients on this address, with the rules of [`serve_redis`](Self::serve_redis). Needs the feature `http`.
    ///
    /// The port also has `/metrics`, and answers the commands of `slipring`. Those need no login if they can read the folder.
    #[must_use]
    pub fn serve_http(mut self, address: SocketAddr) -> Self {
        self.sources.embedding.http_host = Some(address.ip());
        self.with("serve_http", "http_port", &address.port().to_string())
    }

    /// Opens the ports of `slipring start`, with its default numbers, on the host of [`listen`](Self::listen).
    ///
    /// The rules of [`serve_redis`](Self::serve_redis) apply. Needs the feature `http`.
    #[must_use]
    pub fn server_ports(mut self) -> Self {
        self.sources.embedding.has_server_ports = true;
        self
    }

    /// The same as [`serve_redis`](Self::serve_redis).
    #[must_use]
    pub fn redis(self, address: SocketAddr) -> Self {
        self.serve_redis(address)
    }

    /// The same as [`serve_http`](Self::serve_http).
    #[must_use]
    pub fn http(self, address: SocketAddr) -> Self {
        self.serve_http(address)
    }

    /// Requires TLS on the client ports, with a certificate that the cluster issues. Clients check it with the file
    /// `client-authority.pem` in the folder. Nodes always use TLS among each other.
    ///
    /// For a certificate of your own, [`set`](Self::set) `tls_cert` and `tls_key` instead.
    #[must_use]
    pub fn tls_auto(self) -> Self {
        self.with("tls_auto", "tls", "auto")
    }

    /// Gives the user `default` this password before any client is served. It has no effect once the cluster requires a login.
    ///
    /// The calls of your program need no login.
    #[must_use]
    pub fn password(mut self, password: impl Into<String>) -> Self {
        let password = password.into();
        if password.is_empty() {
            self.sources.refuse("`Builder::password`: the password is empty".to_owned());
        }
        self.parts.password = Some(password);
        self
    }

    /// Serves clients of other machines even without TLS or a login. Use it only if you trust the whole network.
    #[must_use]
    pub fn insecure(self, is_insecure: bool) -> Self {
        self.with("insecure", "insecure", &is_insecure.to_string())
    }
}

/// All other settings. A variable overrides the configuration file, and both override the calls of the program.
impl Builder {
    /// Sets any setting of `slipring start`, by its name and in its grammar. For a list, each call adds an element.
    ///
    /// ```
    /// # use slipring_core::prelude::*;
    /// let builder = Node::builder("data").set("memory_limit", "512MiB").set("request_timeout_ms", 500);
    /// ```
    ///
    /// `workers`, `log` and `log_format` have no effect, because the runtime and the log belong to your program.
    #[must_use]
    pub fn set(self, name: &str, value: impl ToString) -> Self {
        self.with("set", name, &value.to_string())
    }

    /// Reads the variables of `slipring start`, such as `SLIPRING_JOIN`, and those of OpenTelemetry.
    ///
    /// It ignores `PORT` and the other variables that may be meant for your program.
    #[must_use]
    pub fn environment(mut self) -> Self {
        self.sources.read_variables(Environment::of_process());
        self
    }

    /// Reads a configuration file of `slipring start`, at the start and at each [`Node::reload`]. TOML needs the feature `toml`.
    #[must_use]
    pub fn config_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.sources.set_program_file(path.into());
        self
    }
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").finish_non_exhaustive()
    }
}

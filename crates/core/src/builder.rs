//! Starts a node: opens its folder, binds its ports, and joins its cluster.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use slipring_apps::blobs;
use slipring_apps::federation::{Federation, check_region};
use slipring_discovery::{Discovery, InvalidAddress, StaticSeeds};
use slipring_http::Hosts;
use slipring_model::BucketPolicy;
use slipring_node::{Settings, UdpDatagrams};
use slipring_redis::{InvalidCommand, Port};
use slipring_ring::Addresses;
use slipring_security::{InvalidToken, Token, local_folder, local_token};
use slipring_service::Service;
use slipring_storage::DataDir;
use slipring_transport::{StreamTransport, TlsTransport, tcp};
use thiserror::Error;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;

use crate::Node;
use crate::node::Process;

/// The number of attempts to find a port that is free for both TCP and UDP.
const FREE_PORT_TRIES: u32 = 16;

type Step = Box<dyn FnOnce(slipring_node::Builder) -> slipring_node::Builder + Send>;

/// The configuration of a node before its start.
pub struct Builder {
    folder: PathBuf,
    settings: Settings,
    peers: Peers,
    redis: Option<SocketAddr>,
    http: Option<SocketAddr>,
    seeds: Vec<String>,
    token: Option<String>,
    region: Option<String>,
    blobs: blobs::Settings,
    steps: Vec<Step>,
}

/// The way between this node and the others.
enum Peers {
    /// TCP and UDP on one port.
    Port(SocketAddr),
    Custom {
        address: String,
        streams: Arc<dyn StreamTransport>,
    },
}

/// The reason why a node did not start. Nothing of it is left running.
#[derive(Debug, Error)]
pub enum StartError {
    /// The folder cannot be used.
    #[error(transparent)]
    Folder(#[from] slipring_storage::Error),
    /// A port cannot be bound.
    #[error("cannot listen on {address}: {error}")]
    Port {
        /// The address.
        address: SocketAddr,
        /// The error of the system.
        error: io::Error,
    },
    /// An address of a node is invalid.
    #[error(transparent)]
    Join(#[from] InvalidAddress),
    /// The token is invalid.
    #[error(transparent)]
    Token(#[from] InvalidToken),
    /// The token for nodes on loopback cannot be used.
    #[error("the token in {} cannot be used: {error}", folder.display())]
    LocalToken {
        /// The folder of the token.
        folder: PathBuf,
        /// The reason.
        error: io::Error,
    },
    /// A Redis command of a service cannot be offered.
    #[error(transparent)]
    Command(#[from] InvalidCommand),
    /// The node could not found or join a cluster.
    #[error(transparent)]
    Node(#[from] slipring_node::StartError),
}

impl Builder {
    pub(crate) fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            settings: Settings::default(),
            peers: Peers::Port(SocketAddr::from(([127, 0, 0, 1], 0))),
            redis: None,
            http: None,
            seeds: Vec::new(),
            token: None,
            region: None,
            blobs: blobs::Settings::default(),
            steps: Vec::new(),
        }
    }

    /// Listens for other nodes on this address. By default, it is a free port of the loopback interface.
    #[must_use]
    pub fn listen(self, address: SocketAddr) -> Self {
        Self { peers: Peers::Port(address), ..self }
    }

    /// Sends all traffic between nodes through `transport`, in place of the port of [`Self::listen`].
    ///
    /// Other nodes pass `address` to their transports to reach this node. It has the form `host:port`, and only the transport
    /// interprets it. Nodes authenticate each other as on TCP, so a node needs a [token](Self::token) to join.
    #[must_use]
    pub fn transport(self, address: impl Into<String>, transport: impl StreamTransport) -> Self {
        Self { peers: Peers::Custom { address: address.into(), streams: Arc::new(transport) }, ..self }
    }

    /// Serves Redis clients on this address. Port 0 means any free port.
    #[must_use]
    pub fn redis(self, address: SocketAddr) -> Self {
        Self { redis: Some(address), ..self }
    }

    /// Serves HTTP and gRPC clients on this address. Port 0 means any free port.
    #[must_use]
    pub fn http(self, address: SocketAddr) -> Self {
        Self { http: Some(address), ..self }
    }

    /// Joins the cluster of the node with this peer address (`host:port`). Several calls name several nodes.
    #[must_use]
    pub fn join(mut self, address: impl Into<String>) -> Self {
        self.seeds.push(address.into());
        self
    }

    /// Joins with a token that a member has made, or founds a cluster together with nodes that have the same founding token.
    ///
    /// Nodes that listen on loopback need none: they share a token that only this user can read.
    #[must_use]
    pub fn token(self, token: impl Into<String>) -> Self {
        Self { token: Some(token.into()), ..self }
    }

    /// Names the region of the cluster, which the other clusters of a federation see. All its nodes should have the same.
    #[must_use]
    pub fn region(self, region: impl Into<String>) -> Self {
        Self { region: Some(region.into()), ..self }
    }

    fn read_token(&self) -> Result<Option<Token>, StartError> {
        match &self.token {
            Some(text) => Ok(Some(text.parse()?)),
            None if matches!(self.peers, Peers::Port(address) if address.ip().is_loopback()) => {
                local_folder()
                    .map(|folder| {
                        local_token(&folder).map_err(|error| StartError::LocalToken { folder, error })
                    })
                    .transpose()
            }
            None => Ok(None),
        }
    }

    /// Finds the nodes of the cluster through `discovery`, in place of the addresses of [`Self::join`].
    #[must_use]
    pub fn discover(self, discovery: impl Discovery) -> Self {
        self.step(|builder| builder.join(discovery))
    }

    /// Takes the place of the member with the address of [`Self::listen`], if the folder is empty because its data was lost.
    ///
    /// The node joins as a spare. When that member is down and its loss costs no data, the node gets its zone, weight and
    /// partitions.
    #[must_use]
    pub fn replace_self(self, replace_self: bool) -> Self {
        self.step(move |builder| builder.replace_self(replace_self))
    }

    /// Keeps the cluster from writing anything that the previous release cannot read, so that its nodes can return to it.
    ///
    /// The layout stores the hold, so it outlasts restarts. Only `slipring upgrade finish` ends it.
    #[must_use]
    pub fn hold_upgrade(self, holds: bool) -> Self {
        self.step(move |builder| builder.hold_upgrade(holds))
    }

    /// Runs `service` on the buckets that name it in their policy.
    #[must_use]
    pub fn service<S: Service>(self, service: &'static S) -> Self {
        self.step(|builder| builder.service(service))
    }

    /// Sets the policy of the bucket `default`, such as [`BucketPolicy::strong`], if this node founds the cluster.
    ///
    /// It has no effect on a node that joins a cluster or returns to one.
    #[must_use]
    pub fn default_policy(self, policy: BucketPolicy) -> Self {
        self.step(|builder| builder.default_policy(policy))
    }

    /// Replaces the settings of the node.
    #[must_use]
    pub fn settings(self, settings: Settings) -> Self {
        Self { settings, ..self }
    }

    /// Replaces the settings of its blobs.
    #[must_use]
    pub fn blobs(self, blobs: blobs::Settings) -> Self {
        Self { blobs, ..self }
    }

    fn step(
        mut self,
        step: impl FnOnce(slipring_node::Builder) -> slipring_node::Builder + Send + 'static,
    ) -> Self {
        self.steps.push(Box::new(step));
        self
    }

    /// Starts the node. It serves when this returns. Needs a runtime of tokio with several threads.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(self) -> Result<Node, StartError> {
        let token = self.read_token()?;
        self.region.as_deref().map(check_region).transpose().map_err(slipring_node::StartError::Settings)?;
        if let Peers::Custom { address, .. } = &self.peers {
            // Other nodes must be able to join through this address.
            StaticSeeds::new([address.clone()])?;
        }
        let folder = DataDir::claim(&self.folder)?;
        // The order matters: a folder with a meta store but without records has lost its records.
        let (disk, meta) = (Arc::new(folder.disk()?), folder.meta()?);
        folder.settle(&slipring_node::Node::storage_in(&meta)?.0)?;
        let (peer, streams, datagrams) = match self.peers {
            Peers::Port(address) => {
                let (listener, datagrams) = bind_peers(address).await?;
                let bound = listener.local_addr().map_err(|error| StartError::Port { address, error })?;
                (bound.to_string(), tcp(listener), Some(datagrams))
            }
            Peers::Custom { address, streams } => (address, streams, None),
        };
        let (redis, http) = (bind(self.redis).await?, bind(self.http).await?);
        let text = |port: &Option<(TcpListener, SocketAddr)>| {
            port.as_ref().map_or_else(String::new, |(_, address)| address.to_string())
        };
        let addresses = Addresses {
            peer,
            redis: text(&redis),
            http: text(&http),
            redis_cluster: String::new(),
            name: String::new(),
        };
        let transport = move |identity, inbox| -> Result<Arc<dyn slipring_transport::Transport>, _> {
            Ok(Arc::new(TlsTransport::start(
                slipring_transport::Settings::default(),
                streams,
                identity,
                inbox,
            )))
        };
        let builder = slipring_node::Node::builder(self.settings, meta, disk, addresses, Box::new(transport))
            .protect(token)
            .join(StaticSeeds::new(self.seeds)?);
        let builder = match datagrams {
            Some(datagrams) => builder.datagrams(Arc::new(datagrams)),
            None => builder.gossip_over_connections(),
        };
        let builder = slipring_redis::install(slipring_apps::install(builder));
        let builder =
            blobs::install(builder, Arc::new(blobs::Folder::within(folder.path(), None)), self.blobs);
        let node = self.steps.into_iter().fold(builder, |builder, step| step(builder)).start().await?;
        if let Some((region, federation)) = self.region.zip(Federation::of(&node).ok()) {
            federation.set_region(&region).expect("the region was checked");
        }
        let (stopping, is_stopping) = watch::channel(false);
        let process = Process {
            stopping,
            redis: redis.as_ref().map(|(_, address)| *address),
            http: http.as_ref().map(|(_, address)| *address),
            _folder: folder,
            node: node.clone(),
        };
        if let Some((listener, _)) = redis {
            match Port::new(node.clone(), is_stopping.clone()) {
                Ok(port) => drop(tokio::spawn(slipring_redis::serve(listener, port))),
                Err(error) => {
                    // The reason for the shutdown tells more than an error of it.
                    let _ = node.shutdown().await;
                    return Err(error.into());
                }
            }
        }
        if let Some((listener, address)) = http {
            let routes = slipring_apps::routes(&node, Vec::new());
            let hosts = Hosts::new(address.ip(), &[&address.to_string()], Vec::new());
            tokio::spawn(slipring_http::serve(listener, node, routes, hosts, is_stopping));
        }
        Ok(Node(Arc::new(process)))
    }
}

async fn bind(address: Option<SocketAddr>) -> Result<Option<(TcpListener, SocketAddr)>, StartError> {
    let Some(address) = address else { return Ok(None) };
    let bound = async {
        let listener = TcpListener::bind(address).await?;
        let bound = listener.local_addr()?;
        Ok((listener, bound))
    };
    bound.await.map(Some).map_err(|error| StartError::Port { address, error })
}

/// Binds the same port for TCP and UDP.
async fn bind_peers(address: SocketAddr) -> Result<(TcpListener, UdpDatagrams), StartError> {
    let bound = async {
        let mut tries = 0;
        loop {
            tries += 1;
            let listener = TcpListener::bind(address).await?;
            match UdpSocket::bind(listener.local_addr()?).await {
                Ok(socket) => return Ok((listener, UdpDatagrams::new(socket)?)),
                Err(error) if address.port() != 0 || tries == FREE_PORT_TRIES => return Err(error),
                Err(_) => {}
            }
        }
    };
    bound.await.map_err(|error| StartError::Port { address, error })
}

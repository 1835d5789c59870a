//! The start of every node, in a program and in the server: it locks its directory, binds its ports, enters its cluster, and serves.
//!
//! Invariant: no client is served before the cluster has the users that the settings ask for.

mod declared;
mod entering;
mod exposure;
mod former;
#[cfg(feature = "redis")]
mod gateways;
mod initial_password;
mod inputs;
mod join_token;
mod loading;
mod ports;
mod reachable;
mod s3_port;
mod schedule;
mod stores;

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_discovery::{Discovery, StaticSeeds};
use slipring_model::limits;
use slipring_node::UdpDatagrams;
use slipring_storage::{DataDir, Engine};

use self::inputs::Inputs;
use self::loading::Loading;
pub use self::loading::unavailable;
use self::reachable::GuardedSources;
use self::s3_port::S3Port;
use self::stores::Stores;
use crate::builder::{Builder, Parts};
use crate::error::StartError;
use crate::hooks::{Embedded, Hooks};
use crate::lifecycle::{Companions, Lifecycle};
use crate::node::Node;
use crate::open_files::{self, Connections};
use crate::reload::Reload;
use crate::settings::{Settings, Sources, announced};

impl Builder {
    /// Starts the node. It serves when this returns. Needs a runtime of tokio with several threads.
    ///
    /// While the nodes to join do not answer, this waits and logs its progress.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(self) -> Result<Node, StartError> {
        let launch = Launch::read(self).map_err(StartError::of)?;
        let started = launch.start(Arc::new(Embedded), Box::pin(std::future::pending())).await;
        Ok(started.map_err(StartError::of)?.expect("nothing interrupts this start").node)
    }
}

/// A builder whose settings have been read and checked.
#[derive(Clone)]
pub struct Launch {
    settings: Settings,
    sources: Sources,
    parts: Parts,
}

/// A node that serves, with the addresses that the layout does not have.
#[non_exhaustive]
pub struct Started {
    /// The node.
    pub node: Node,
    /// The address on which it listens for other nodes.
    pub peer_listens: Option<SocketAddr>,
    /// The advertised address of the S3 port.
    pub s3: Option<String>,
    /// The advertised address of the Sentinel port.
    pub sentinel: Option<String>,
    /// The path of the Unix socket.
    pub socket: Option<std::path::PathBuf>,
}

impl Launch {
    /// Reads the configuration file, and checks the settings. Needs no runtime.
    ///
    /// # Errors
    /// The first invalid setting, with its source.
    pub fn read(builder: Builder) -> anyhow::Result<Self> {
        let Builder { sources, mut parts } = builder;
        if let Some(error) = parts.invalid_address.take() {
            return Err(error.into());
        }
        if let Some((address, _)) = &parts.transport {
            // Other nodes must be able to join through this address.
            StaticSeeds::new([address.clone()])?;
        }
        Ok(Self { settings: sources.settings()?, sources, parts })
    }

    /// The effective settings.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Checks all that a start checks, besides the ports, the stores and other nodes. Changes nothing. Needs a runtime.
    ///
    /// # Errors
    /// The first reason why the start would fail.
    pub fn check(&self, hooks: &dyn Hooks) -> anyhow::Result<()> {
        let settings = &self.settings;
        settings.tls_files()?.map(|files| files.read()).transpose()?;
        settings.disk_key()?;
        let inputs = Inputs::read(settings, self.parts.password.clone(), hooks)?;
        if !settings.folder().is_some_and(DataDir::is_used) {
            join_token::given(settings)?;
            if inputs.needs_users(settings) && !settings.has_seeds() {
                return Err(slipring_node::StartError::NoUsers.into());
            }
        }
        Ok(())
    }

    /// Starts the node. Returns `None` if `interrupted` ends first. That future is polled only once the stores are open.
    ///
    /// # Errors
    /// The reason why the node did not start. [`Settings::blame`] adds the source of a setting.
    pub fn start<'a>(
        self,
        hooks: Arc<dyn Hooks>,
        mut interrupted: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, anyhow::Result<Option<Started>>> {
        Box::pin(async move {
            match start(self.clone(), Arc::clone(&hooks), Box::pin(&mut interrupted)).await {
                Err(error) if matches!(error.downcast_ref(), Some(slipring_node::StartError::GivenUp)) => {
                    hooks.note(
                        "the cluster has given up this node, so it sets its data aside, and joins again",
                    );
                    start(self, hooks, interrupted).await
                }
                started => started,
            }
        })
    }
}

async fn start(
    launch: Launch,
    hooks: Arc<dyn Hooks>,
    interrupted: BoxFuture<'_, ()>,
) -> anyhow::Result<Option<Started>> {
    let Launch { settings, sources, mut parts } = launch;
    let settings = &settings;
    let mut reload = Reload::new(settings.clone(), sources, Arc::clone(&hooks))?;
    let inputs = Inputs::read(settings, parts.password.take(), &*hooks)?;
    let mut connections = connections(settings, &*hooks)?;
    let directory = settings.folder().map(|_| hooks.claim(settings)).transpose()?;

    let ports = ports::bind(settings).await?;
    let listens = ports.listens()?;
    let mut addresses = announced::addresses(settings, &listens)?;
    let s3 = S3Port::new(ports.s3, &addresses, &mut connections)?;
    let s3_address = s3.address();
    let (redis_host, _) = addresses.redis.rsplit_once(':').unwrap_or_default();
    let sentinel =
        ports::address_of(&ports.clients.sentinel)?.map(|port| format!("{redis_host}:{}", port.port()));
    let socket = ports.clients.socket.as_ref().map(|(file, _)| file.path().to_owned());
    let loading = Loading::begin(ports.clients, reload.tls());

    let (seeds, boards) = inputs::sources(settings, settings.folder())?;
    let seeds = parts.discovery.take().unwrap_or_else(|| Arc::new(seeds));
    let rendezvous = Arc::new(inputs::rendezvous(settings, settings.folder())?);
    let Stores { disk, memory, meta, resize } = match &directory {
        Some(directory) => Stores::open(settings, directory)?,
        None => Stores::in_memory(settings)?,
    };
    let weak_disk = Arc::downgrade(&disk);
    let own_disk = Arc::clone(&disk);
    let own_meta = meta.clone();
    let engines: [Arc<dyn Engine>; 2] = [disk, memory];
    #[cfg(feature = "redis")]
    let engines = engines.map(|engine| inputs.gateways.watched(engine));
    let [disk, memory] = engines;
    let cluster = slipring_node::Node::cluster_in(&meta)?;
    let is_member = cluster.is_some();
    reachable::check_member(settings, &meta).await?;
    if !seeds.is_empty() {
        hooks.searching(settings, cluster);
    }
    let seeds = GuardedSources::new(seeds, settings, is_member);

    let streams = match (parts.transport.take(), ports.peer) {
        (Some((address, streams)), _) => {
            addresses.peer = address;
            streams
        }
        (None, port) => ports::streams(settings, port.expect("a node without a transport has a port"))?,
    };
    let transport = ports::transport(settings, streams, connections.peers);
    let builder = slipring_node::Node::builder(settings.node()?, meta, disk, addresses, transport);
    let builder = match ports.gossip {
        Some(socket) => builder.datagrams(Arc::new(UdpDatagrams::new(socket)?)),
        None => builder.gossip_over_connections(),
    };
    let token = join_token::of(settings, is_member, &*hooks)?;
    let builder = builder
        .memory(memory)
        .clients(settings.clients(connections))
        .need_users(inputs.needs_users(settings))
        .secret(inputs.secret);
    let builder = entering::configured(builder, settings, parts, directory.as_ref())?;
    let entering = async {
        if let Some(directory) = &directory {
            former::await_room(directory, &*own_disk, &own_meta).await?;
        }
        let node = entering::enter(builder, settings, &seeds, token, is_member).await?;
        let prepared = entering::prepare(&node, settings, inputs.password).await;
        anyhow::Ok((prepared.and_then(|()| exposure::check_users(settings, &node)), node))
    };
    let entered = tokio::select! {
        biased;
        () = interrupted => Ok(None),
        error = seeds.refused() => Err(error),
        entered = entering => entered.map(Some),
    };
    let Ok(Some((prepared, node))) = entered else {
        // With `expect`, a node is registered before it serves.
        seeds.withdraw().await;
        drop((loading.end().await, own_meta));
        // Another start may follow, which needs the ports and the stores.
        stores::close(own_disk).await;
        return entered.map(|_| None);
    };
    drop((own_disk, own_meta));

    let announcements: Vec<Arc<dyn Discovery>> = vec![seeds, Arc::new(boards), Arc::clone(&rendezvous) as _];
    let mut companions = Companions { announcements, ..Companions::default() };
    let serving = async {
        prepared?;
        reload.attach(&node, resize);
        if !settings.disk_key_file.as_os_str().is_empty() {
            slipring_node::Internals::of(&node).note_disk_key();
        }
        let tls = match settings.is_tls_automatic() {
            true => exposure::issued_tls(&node, settings, &mut companions)?,
            false => reload.tls(),
        };
        #[cfg(feature = "telemetry")]
        export(&node, settings, &mut companions)?;
        let ports = loading.end().await?;
        #[cfg(feature = "redis")]
        inputs.gateways.serve(&node, settings, gateways::Listeners { ports, s3, tls }, &mut companions)?;
        #[cfg(feature = "federation")]
        slipring_apps::federation::federation_of(&node)?.set_rendezvous(rendezvous);
        anyhow::Ok(())
    };
    if let Err(error) = serving.await {
        // The reason for the stop tells more than an error of it.
        let _ = companions.stop(&node).await;
        return Err(error);
    }
    let reload = Arc::new(Mutex::new(reload));
    companions.tasks.spawn(Reload::follow(Arc::clone(&reload)));
    accompany(&node, settings, &mut companions);

    let lifecycle = Lifecycle {
        node,
        companions: Mutex::new(Some(companions)),
        reload,
        hooks,
        ends_process: settings.embedding.is_command_line,
        runtime: tokio::runtime::Handle::current(),
        disk: weak_disk,
        folder: directory.map(Arc::new),
    };
    let node = Node::new(lifecycle, listens.redis, listens.http);
    Ok(Some(Started { node, peer_listens: listens.peer, s3: s3_address, sentinel, socket }))
}

/// Starts the tasks beside the ports, and announces the node.
fn accompany(node: &slipring_node::Node, settings: &Settings, companions: &mut Companions) {
    exposure::remind(node, settings, companions);
    companions.tasks.spawn(schedule::follow(node.clone()));
    // A node that leaves its cluster ends the requests of its clients while it is still a member.
    let (mut of_node, of_ports) = (node.stopping(), companions.stopping.clone());
    companions.tasks.spawn(async move {
        if of_node.wait_for(|is_stopping| *is_stopping).await.is_ok() {
            of_ports.send_replace(true);
        }
    });
    for sources in &companions.announcements {
        sources.announce(&node.addresses().peer);
    }
}

/// Sends traces and metrics to the collector, if one is set.
#[cfg(feature = "telemetry")]
fn export(
    node: &slipring_node::Node,
    settings: &Settings,
    companions: &mut Companions,
) -> anyhow::Result<()> {
    let config = settings.telemetry()?;
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    companions.exporter = Some(slipring_telemetry::Exporter::start(node, config));
    Ok(())
}

/// The connection limit of each port. Only a node that has the process to itself divides its open files.
fn connections(settings: &Settings, hooks: &dyn Hooks) -> anyhow::Result<Connections> {
    let set = settings.connections;
    if !settings.embedding.is_command_line {
        return Ok(Connections { redis: set, http: set, peers: limits::PEER_CONNECTIONS_MAX });
    }
    let limit = open_files::limit();
    let connections = open_files::share_out(limit, set)?;
    let Connections { redis, http, peers } = connections;
    tracing::info!(limit, redis, http, peers, "open files, and the connection limit of each port");
    if redis.min(http) < set {
        hooks.note(&format!(
            "the process may open {limit} files, so the limits are {redis} Redis and {http} HTTP connections \
             instead of {set}; to allow more, raise the limit for open files"
        ));
    }
    Ok(connections)
}
